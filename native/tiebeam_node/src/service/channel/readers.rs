//! The threads that read the channel, in the leader/followers pattern.
//!
//! The leader reads a request and runs its method, which saves a wakeup. Before a slow method, it
//! [steps down](step_down), and a follower continues reading. If a quick method blocks after all, a
//! watchdog promotes the follower, and does so sooner after an [`alert`].

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::service::dispatcher::timing::Speed;
use crate::util::log::error;
use crate::util::sync::{Condvar, Mutex, ThreadBuilder, user_stack_size};

/// Time between two checks of the watchdog. Each costs about as much CPU time as ten calls.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// How long a call may continue after a check has found it, before the leader is replaced.
const GRACE: Duration = Duration::from_millis(1);

/// Time between two checks after an [`alert`]. A call that both find loses the lead.
const ALERT_INTERVAL: Duration = Duration::from_micros(400);

/// How long a follower waits before it exits, as in the pool. The last one stays, so that a slow
/// call need not start a thread.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

thread_local! {
    /// The call that this thread has started as the leader.
    static CALL: Cell<Option<(&'static Readers, u64)>> = const { Cell::new(None) };
}

pub(crate) struct Readers {
    lead: Box<dyn Fn(&'static Self) + Send + Sync>,
    /// Total number of calls started.
    calls: AtomicU64,
    /// The number of the call that the leader is running, or 0. Whoever resets it owns the lead.
    running: AtomicU64,
    followers: Mutex<Followers>,
    vacancy: Condvar,
    watchdog: OnceLock<Thread>,
    is_watched: AtomicBool,
    /// The number of the last call that has asked for an [`alert`].
    alerted: AtomicU64,
    is_alert: AtomicBool,
}

#[derive(Default)]
struct Followers {
    idle: usize,
    is_vacant: bool,
}

/// Ensures that reading continues if the current call takes long.
pub(crate) fn prepare(speed: Speed) {
    match speed {
        Speed::Quick => {}
        Speed::MostlyQuick => alert(),
        Speed::Slow => step_down(),
    }
}

/// Has another thread continue reading, if this one is the leader.
pub(crate) fn step_down() {
    if let Some((readers, call)) = CALL.get() {
        readers.replace_leader(call);
    }
}

/// Has the watchdog replace this leader within a millisecond, unless the current call returns.
fn alert() {
    if let Some((readers, call)) = CALL.get() {
        readers.alerted.fetch_max(call, SeqCst);
        if !readers.is_alert.swap(true, SeqCst) {
            readers.watchdog.wait().unpark();
        }
    }
}

impl Readers {
    /// Starts the watchdog and the first leader. Each new leader calls `lead`, which must return
    /// once [`Readers::run`] has returned `false`.
    pub(crate) fn start(lead: impl Fn(&'static Self) + Send + Sync + 'static) -> io::Result<()> {
        let readers: &Self = Box::leak(Box::new(Self {
            lead: Box::new(lead),
            calls: AtomicU64::new(0),
            running: AtomicU64::new(0),
            followers: Mutex::default(),
            vacancy: Condvar::new(),
            watchdog: OnceLock::new(),
            is_watched: AtomicBool::new(false),
            alerted: AtomicU64::new(0),
            is_alert: AtomicBool::new(false),
        }));
        let thread = ThreadBuilder::new().name("tiebeam-watch".to_owned());
        let watchdog = thread.spawn(|| readers.watch())?;
        readers.watchdog.get_or_init(|| watchdog.thread().clone());
        readers.promote()
    }

    /// Runs a call on the leader's thread. Returns whether that thread is still the leader.
    pub(crate) fn run(&'static self, work: impl FnOnce()) -> bool {
        let call = self.calls.fetch_add(1, Relaxed) + 1;
        self.running.store(call, SeqCst);
        if !self.is_watched.load(SeqCst) {
            self.watchdog.wait().unpark();
        }
        CALL.set(Some((self, call)));
        work();
        CALL.set(None);
        self.take_lead(call)
    }

    fn take_lead(&self, call: u64) -> bool {
        let reset = self.running.compare_exchange(call, 0, SeqCst, SeqCst);
        reset.is_ok()
    }

    /// Does nothing if the call has returned, or its thread is already replaced.
    fn replace_leader(&'static self, call: u64) {
        // After an error, the first thread whose call returns fills the vacancy.
        if self.take_lead(call)
            && let Err(error) = self.promote()
        {
            error!("failed to spawn a reader thread, calls may be delayed: {error}");
        }
    }

    fn promote(&'static self) -> io::Result<()> {
        let mut followers = self.followers.lock();
        followers.is_vacant = true;
        let has_idle = followers.idle > 0;
        drop(followers);
        if has_idle {
            self.vacancy.notify_one();
            return Ok(());
        }
        let thread = ThreadBuilder::new().name("tiebeam-reader".to_owned());
        thread
            .stack_size(user_stack_size())
            .spawn(|| self.follow())
            .map(drop)
    }

    fn follow(&'static self) {
        while self.await_vacancy() {
            (self.lead)(self);
        }
    }

    /// Returns whether this thread has become the leader. Otherwise it is no longer needed.
    fn await_vacancy(&self) -> bool {
        let start = Instant::now();
        let mut followers = self.followers.lock();
        followers.idle += 1;
        while !followers.is_vacant {
            followers = match KEEP_ALIVE.checked_sub(start.elapsed()) {
                _ if followers.idle == 1 => self.vacancy.wait(followers),
                Some(rest) => self.vacancy.wait_timeout(followers, rest),
                None => break,
            };
        }
        followers.idle -= 1;
        std::mem::take(&mut followers.is_vacant)
    }

    /// The watchdog loop. It sleeps while no calls arrive.
    fn watch(&'static self) {
        loop {
            self.is_watched.store(true, SeqCst);
            let calls = self.calls.load(Relaxed);
            if !self.sleep(CHECK_INTERVAL) {
                self.watch_closely();
            } else if let call @ 1.. = self.running.load(SeqCst) {
                if self.sleep(GRACE) {
                    self.replace_leader(call);
                }
            } else if self.calls.load(Relaxed) == calls {
                // The leader either sees the flag, or its call is seen here.
                self.is_watched.store(false, SeqCst);
                if self.running.load(SeqCst) == 0 {
                    thread::park();
                }
            }
        }
    }

    /// Returns `false` if an alert has interrupted the sleep.
    fn sleep(&self, duration: Duration) -> bool {
        let start = Instant::now();
        while !self.is_alert.load(SeqCst) {
            match duration.checked_sub(start.elapsed()) {
                Some(rest) => thread::park_timeout(rest),
                None => return true,
            }
        }
        false
    }

    /// Makes one check at the short interval. The alert ends unless another call has renewed it.
    fn watch_closely(&'static self) {
        let alerted = self.alerted.load(SeqCst);
        let call = self.running.load(SeqCst);
        thread::sleep(ALERT_INTERVAL);
        if call > 0 {
            self.replace_leader(call);
        }
        // A concurrent alert either sets the flag again, or its call is seen here.
        self.is_alert.store(false, SeqCst);
        if self.alerted.load(SeqCst) != alerted {
            self.is_alert.store(true, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::service::dispatcher::timing::Timing;

    fn start() -> crossbeam_channel::Sender<Box<dyn FnOnce() + Send>> {
        let (send, calls) = crossbeam_channel::unbounded::<Box<dyn FnOnce() + Send>>();
        let lead = move |readers: &'static Readers| {
            while calls.recv().is_ok_and(|call| readers.run(call)) {}
        };
        Readers::start(lead).unwrap();
        send
    }

    /// Runs calls that return only once all have started.
    fn meet(count: usize, before: fn()) {
        let send = start();
        let barrier = Arc::new(std::sync::Barrier::new(count + 1));
        for barrier in std::iter::repeat_n(Arc::clone(&barrier), count) {
            let call = move || {
                before();
                barrier.wait();
            };
            send.send(Box::new(call)).unwrap();
        }
        barrier.wait();
    }

    #[test]
    fn follower_reads_while_call_blocks() {
        meet(4, || (0..2).for_each(|_| step_down()));
        meet(4, alert);
        meet(4, || ());
    }

    #[test]
    fn quick_calls_keep_lead_after_slow_call() {
        let send = start();
        let timing = Arc::new(Timing::default());
        timing.record(Duration::from_millis(20));
        let (report, reports) = crossbeam_channel::unbounded();
        for (timing, report) in std::iter::repeat_n((timing, report), 1_000) {
            let call = move || {
                prepare(timing.speed());
                timing.record(Duration::ZERO);
                let (readers, call) = CALL.get().unwrap();
                let is_leader = readers.running.load(SeqCst) == call;
                report.send((readers, is_leader)).unwrap();
            };
            send.send(Box::new(call)).unwrap();
        }
        let reports = Vec::from_iter(reports);
        // The average takes a few calls to recover, and the watchdog replaces a preempted leader.
        assert!(reports.iter().filter(|(_, is_leader)| *is_leader).count() > 500);
        let readers = reports[0].0;
        assert!(readers.alerted.load(SeqCst) > 500);
        let start = Instant::now();
        while readers.is_watched.load(SeqCst) {
            assert!(start.elapsed().as_secs() < 60, "the watchdog stays awake");
            thread::sleep(CHECK_INTERVAL);
        }
    }
}
