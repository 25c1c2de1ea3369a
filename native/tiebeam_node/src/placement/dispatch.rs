//! Runs a partition's requests as its [`Schedule`] allows.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiebeam_wire::Term;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::yield_now;

use super::callbacks::Callbacks;
use super::lease::Lease;
use super::queue::{self, Backlog, Queued};
use super::reentry;
use super::schedule::{Job, Schedule};
use super::task::Task;
use crate::node::runtime::Jobs;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::panic::caught;
use crate::util::sync::Mutex;

/// A worker yields at this interval, so that it can be cancelled even if its handler never awaits.
const TIME_SLICE: Duration = Duration::from_micros(200);

/// What the runner of a partition shares with its jobs.
pub(crate) struct Partition {
    pub(crate) ring: Name,
    number: u32,
    lease: Arc<Lease>,
    schedule: Mutex<Schedule>,
    wake_runner: Notify,
    backlog: Arc<Backlog>,
    /// Limits the running casts of all partitions of the ring.
    permits: Arc<Semaphore>,
}

impl Partition {
    /// Accesses the schedule from a job, and wakes the runner if that leaves it work.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Schedule) -> T) -> T {
        let mut schedule = self.schedule.lock();
        let result = change(&mut schedule);
        if schedule.needs_runner() {
            self.wake_runner.notify_one();
        }
        result
    }

    /// Waits until another cast may run. Returns `None` if the backlog is cut off first.
    async fn permit(&self) -> Option<SemaphorePermit<'_>> {
        tokio::select! {
            biased;
            permit = self.permits.acquire() => permit.ok().filter(|_| !self.backlog.is_cut_off()),
            () = self.backlog.wait_for_cut_off() => None,
        }
    }

    async fn handle<W: Callbacks>(&self, work: &W, queued: Queued) {
        let (request, unhandled) = queued.start();
        let handler = pin!(caught(work.request(self.number, &self.lease, request)));
        if let Err(reason) = self.lease.run(handler).await {
            warn!(slot = self.number, "a request failed: {reason}");
        }
        unhandled.disarm();
    }
}

/// Handles requests until `released` completes, and then finishes the accepted work, unless that is
/// [cut off](Backlog::cut_off).
pub(crate) async fn serve<W: Callbacks>(
    work: &Arc<W>,
    (number, lease): (u32, &Arc<Lease>),
    (requests, released): (&mut queue::Receiver, impl Future<Output = ()>),
    jobs: &mut Jobs<()>,
    task: &Task,
) {
    let partition = Arc::new(Partition {
        ring: task.name.clone(),
        number,
        lease: Arc::clone(lease),
        schedule: Mutex::new(Schedule::new(task.orders_by_partition)),
        wake_runner: Notify::new(),
        backlog: Arc::clone(&requests.backlog),
        permits: Arc::clone(&task.cast_permits),
    });
    let mut released = pin!(released);
    let mut is_released = false;
    let mut is_cut_off = false;
    loop {
        let is_full = {
            let mut schedule = partition.schedule.lock();
            let due: Vec<_> = std::iter::from_fn(|| schedule.next_job()).collect();
            let has_new_backlog = schedule.take_new_backlog();
            let overtaking = schedule.take_overtaking();
            let is_full = schedule.is_full();
            drop(schedule);
            for job in due {
                spawn(jobs, job, Arc::clone(work), Arc::clone(&partition));
            }
            if has_new_backlog {
                requests.warn_of_backlog(number);
            }
            if let Some(callee) = overtaking {
                requests.warn_of_overtaking(number, &callee);
            }
            is_full
        };
        let queued = tokio::select! {
            biased;
            () = &mut released, if !is_released => {
                is_released = true;
                requests.close();
                continue;
            }
            () = partition.backlog.wait_for_cut_off(),
                if is_released && !is_cut_off && jobs.len() > 0 =>
            {
                is_cut_off = true;
                requests.discard();
                partition.schedule.lock().cut_off();
                continue;
            }
            () = partition.wake_runner.notified(), if jobs.len() > 0 => continue,
            Some(_) = jobs.join_next() => continue,
            Some(queued) = requests.recv(), if !is_full => queued,
            else => return,
        };
        let mut schedule = partition.schedule.lock();
        match queued.request.from {
            // The caller retries at the next owner, whereas nobody sends a cast again.
            Some(_) if is_released => {}
            Some(_) => schedule.add_call(queued),
            None if task.has_concurrent_casts => schedule.add_concurrent(queued),
            None => schedule.add_cast(queued),
        }
    }
}

fn spawn<W: Callbacks>(jobs: &mut Jobs<()>, job: Job, work: Arc<W>, partition: Arc<Partition>) {
    match job {
        Job::Concurrent(request) => jobs.spawn(async move {
            if request.request.from.is_some() {
                let is_marked = request.request.is_marked();
                reentry::call_scope(is_marked, partition.handle(&*work, request)).await;
            } else if let Some(_permit) = partition.permit().await {
                partition.handle(&*work, request).await;
            }
            // The end of the job wakes the runner.
            partition.schedule.lock().concurrent_finished();
        }),
        Job::Worker(reserved) => jobs.spawn(run_worker(work, partition, reserved)),
    }
}

async fn run_worker<W: Callbacks>(work: Arc<W>, partition: Arc<Partition>, reserved: Option<Term>) {
    let permit = match reserved {
        Some(_) => None,
        None => partition.permit().await,
    };
    if reserved.is_none() && permit.is_none() {
        return;
    }
    let mut next = partition.update(|schedule| schedule.first_cast(reserved));
    let mut yielded = Instant::now();
    while let Some((key, cast)) = next {
        reentry::cast_scope(&partition, key.clone(), partition.handle(&*work, cast)).await;
        // Other keys and partitions get their turn once the permits have run out.
        let may_continue = permit.is_some() && partition.permits.available_permits() > 0;
        next = partition.update(|schedule| schedule.next_cast(&key, may_continue));
        if next.is_some() && yielded.elapsed() >= TIME_SLICE {
            yield_now().await;
            yielded = Instant::now();
        }
    }
}
