//! Runs a partition's requests as its [`Schedule`] allows.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;

use super::Partitions;
use super::reentry::Running;
use super::schedule::{Job, Lane, Schedule, Turn};
use crate::node::runtime::Jobs;
use crate::placement::lease::Lease;
use crate::placement::queue::{self, Queued};
use crate::placement::request::OWN_LANE;
use crate::placement::spec::Spec;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::panic::caught;
use crate::util::sync::Mutex;

/// A worker yields at this interval, so that it can be cancelled even if its handler never awaits.
const TIME_SLICE: Duration = Duration::from_micros(200);

/// The value of [`Partition::polled`] from which no further handler is polled.
const FROZEN: usize = usize::MAX / 2;

/// What the runner of a partition shares with its jobs.
pub(super) struct Partition {
    pub(super) ring: Name,
    pub(super) number: u32,
    lease: Arc<Lease>,
    schedule: Mutex<Schedule>,
    wake_runner: Notify,
    /// The number of unfinished handlers that have been polled, and may have changed the state.
    polled: AtomicUsize,
    /// Limits the running casts of all partitions of the ring.
    permits: Arc<Semaphore>,
}

impl Partition {
    /// Accesses the schedule from a job, and wakes the runner if that leaves it work.
    fn update<T>(&self, change: impl FnOnce(&mut Schedule) -> T) -> T {
        let mut schedule = self.schedule.lock();
        let result = change(&mut schedule);
        if schedule.needs_runner() {
            self.wake_runner.notify_one();
        }
        result
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Schedule) -> T) -> T {
        read(&self.schedule.lock())
    }

    /// Treats the requests that have not had their turn as if they had arrived during the
    /// [hold](Dispatcher::hold).
    pub(super) fn pass_on(&self) {
        self.schedule.lock().cut_off();
        self.wake_runner.notify_one();
    }

    /// Returns the lane and the number of the request, once it has finished.
    async fn handle(self: &Arc<Self>, ring: &Partitions, turn: Turn) -> (Lane, u64) {
        let (running, number) = (Running::new(self, &turn), turn.request.number);
        // Until its first poll, the request is still queued.
        let handler = pin!(running.scope(async {
            if self.polled.fetch_add(1, SeqCst) >= FROZEN {
                return pending().await;
            }
            let (request, unhandled) = turn.request.start();
            if let Err(reason) = caught(ring.request(self.number, &self.lease, request)).await {
                warn!(slot = self.number, "a request failed: {reason}");
            }
            unhandled.disarm();
            self.polled.fetch_sub(1, SeqCst);
        }));
        self.lease.run(handler).await;
        (turn.lane, number)
    }

    async fn run_worker(self: Arc<Self>, ring: &Partitions, lane: Option<Lane>) {
        let permit = match lane {
            Some(_) => None,
            None => self.permits.acquire().await.ok(),
        };
        let mut next = self.update(|schedule| schedule.first_cast(lane));
        let mut yielded = Instant::now();
        while let Some(turn) = next {
            let (lane, number) = self.handle(ring, turn).await;
            // Other keys and partitions get their turn once the permits have run out.
            let may_continue = permit.is_some() && self.permits.available_permits() > 0;
            next = self.update(|schedule| schedule.next_cast(lane, number, may_continue));
            if next.is_some() && yielded.elapsed() >= TIME_SLICE {
                yield_now().await;
                yielded = Instant::now();
            }
        }
    }
}

/// Moves requests from a partition's queue to its schedule, and spawns their jobs.
pub(super) struct Dispatcher {
    ring: Arc<Partitions>,
    pub(super) partition: Arc<Partition>,
    pub(super) requests: queue::Receiver,
    jobs: Jobs<()>,
    is_holding: bool,
}

impl Dispatcher {
    pub(super) fn new(
        ring: Arc<Partitions>,
        spec: &Spec,
        number: u32,
        lease: Arc<Lease>,
        requests: queue::Receiver,
    ) -> Self {
        let partition = Arc::new(Partition {
            ring: spec.name.clone(),
            number,
            lease,
            schedule: Mutex::new(Schedule::new(ring.ordering)),
            wake_runner: Notify::new(),
            polled: AtomicUsize::new(0),
            permits: Arc::clone(&ring.cast_permits),
        });
        Self {
            ring,
            partition,
            requests,
            jobs: spec.node().runtime().jobs(),
            is_holding: false,
        }
    }

    /// Serves requests until the schedule satisfies `is_done`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn serve_until(&mut self, is_done: impl Fn(&Schedule) -> bool) {
        loop {
            let is_full = {
                let mut schedule = self.partition.schedule.lock();
                if is_done(&schedule) {
                    return;
                }
                let due: Vec<_> = std::iter::from_fn(|| schedule.next_job()).collect();
                let has_new_backlog = schedule.take_new_backlog();
                let is_full = schedule.is_full();
                drop(schedule);
                due.into_iter().for_each(|job| self.spawn(job));
                if has_new_backlog {
                    self.ring.warn_of_backlog(self.partition.number);
                }
                is_full
            };
            tokio::select! {
                biased;
                () = self.partition.wake_runner.notified() => {}
                Some(_) = self.jobs.join_next() => {}
                Some(request) = self.requests.recv(), if !is_full => self.add(request),
            }
        }
    }

    fn add(&mut self, request: Queued) {
        let mut schedule = self.partition.schedule.lock();
        // The requests that a hold waits for may be waiting for this call. It must not overtake its
        // caller's casts, nor prolong the hold.
        let may_pass = || {
            let call = &request.request;
            call.has_mark(OWN_LANE)
                || (call.is_marked()
                    && schedule.open().has_early()
                    && !self.requests.has_returned(&call.key))
        };
        if !self.is_holding || may_pass() {
            schedule.add(request);
        }
    }

    fn spawn(&mut self, job: Job) {
        let (ring, partition) = (Arc::clone(&self.ring), Arc::clone(&self.partition));
        match job {
            Job::Call(turn) => self.jobs.spawn(async move {
                let (lane, number) = partition.handle(&ring, turn).await;
                // The end of the job wakes the runner.
                partition.schedule.lock().call_finished(lane, number);
            }),
            Job::Worker(lane) => {
                (self.jobs).spawn(async move { partition.run_worker(&ring, lane).await });
            }
        }
    }

    /// Admits no requests beyond those that have arrived. Callers then retry, and casts wait for
    /// [`admit`](Self::admit) or for the next owner.
    pub(super) fn hold(&mut self) {
        if std::mem::replace(&mut self.is_holding, true) {
            return;
        }
        let mut schedule = self.partition.schedule.lock();
        for request in self.requests.take_arrived() {
            schedule.add(request);
        }
        schedule.mark();
    }

    /// Ends a hold.
    pub(super) fn admit(&mut self) {
        self.is_holding = false;
        let mut schedule = self.partition.schedule.lock();
        schedule.mark();
        for cast in self.requests.take_returned() {
            schedule.add(cast);
        }
    }

    /// Keeps further handlers from being polled, unless one is in the middle of a request. Returns
    /// whether it did. [`cancel`](Self::cancel) must follow, and then loses no request.
    pub(super) fn freeze(&self) -> bool {
        let polled = &self.partition.polled;
        polled.compare_exchange(0, FROZEN, SeqCst, SeqCst).is_ok()
    }

    /// Cancels the running requests, and holds all others.
    pub(super) async fn cancel(&mut self) {
        self.is_holding = true;
        self.partition.pass_on();
        self.jobs.shutdown().await;
        *self.partition.schedule.lock() = Schedule::new(self.ring.ordering);
        self.partition.polled.store(0, SeqCst);
    }
}
