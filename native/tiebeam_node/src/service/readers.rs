//! The threads that read the channel, in the leader/followers pattern.
//!
//! The leader reads a request and runs its method, which saves a wakeup. Before a slow method, it
//! [steps down](step_down), and a follower continues reading. If a quick method blocks after all, a
//! watchdog promotes the follower.

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::util::log::error;
use crate::util::sync::{Condvar, Mutex, ThreadBuilder, user_stack_size};

/// Time between two checks of the watchdog. Each costs about as much CPU time as ten calls.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// How long a call may continue after a check has found it, before the leader is replaced.
const GRACE: Duration = Duration::from_millis(1);

thread_local! {
    /// The call that this thread has started as the leader.
    static CALL: Cell<Option<(&'static Readers, u64)>> = const { Cell::new(None) };
}

pub(super) struct Readers {
    lead: Box<dyn Fn(&'static Self) + Send + Sync>,
    /// Total number of calls started.
    calls: AtomicU64,
    /// The number of the call that the leader is running, or 0. Whoever resets it owns the lead.
    running: AtomicU64,
    followers: Mutex<Followers>,
    vacancy: Condvar,
    watchdog: OnceLock<Thread>,
    is_watched: AtomicBool,
}

#[derive(Default)]
struct Followers {
    idle: usize,
    is_vacant: bool,
}

/// Has another thread continue reading, if this one is the leader. Returns whether this thread is
/// one of the readers, in which case the current call may now block it.
pub(super) fn step_down() -> bool {
    let call = CALL.get();
    call.inspect(|(readers, call)| readers.replace_leader(*call))
        .is_some()
}

impl Readers {
    /// Starts the threads, which last as long as the process. Each new leader calls `lead`, which
    /// must return once [`Readers::run`] has returned `false`.
    pub(super) fn start(lead: impl Fn(&'static Self) + Send + Sync + 'static) -> io::Result<()> {
        let readers: &Self = Box::leak(Box::new(Self {
            lead: Box::new(lead),
            calls: AtomicU64::new(0),
            running: AtomicU64::new(0),
            followers: Mutex::default(),
            vacancy: Condvar::new(),
            watchdog: OnceLock::new(),
            is_watched: AtomicBool::new(false),
        }));
        let thread = ThreadBuilder::new().name("tiebeam-watch".to_owned());
        let watchdog = thread.spawn(|| readers.watch())?;
        readers.watchdog.get_or_init(|| watchdog.thread().clone());
        readers.promote()
    }

    /// Runs a call on the leader's thread. Returns whether that thread is still the leader.
    pub(super) fn run(&'static self, work: impl FnOnce()) -> bool {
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
        loop {
            let mut followers = self.followers.lock();
            followers.idle += 1;
            while !std::mem::take(&mut followers.is_vacant) {
                followers = self.vacancy.wait(followers);
            }
            followers.idle -= 1;
            drop(followers);
            (self.lead)(self);
        }
    }

    /// The watchdog loop. It sleeps while no calls arrive.
    fn watch(&'static self) {
        loop {
            self.is_watched.store(true, SeqCst);
            let calls = self.calls.load(Relaxed);
            thread::sleep(CHECK_INTERVAL);
            if let call @ 1.. = self.running.load(SeqCst) {
                thread::sleep(GRACE);
                self.replace_leader(call);
            } else if self.calls.load(Relaxed) == calls {
                // The leader either sees the flag, or its call is seen here.
                self.is_watched.store(false, SeqCst);
                if self.running.load(SeqCst) == 0 {
                    thread::park();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Runs calls that return only once all have started.
    fn meet(count: usize, before: fn()) {
        let (send, calls) = crossbeam_channel::unbounded::<Box<dyn FnOnce() + Send>>();
        let lead = move |readers: &'static Readers| {
            while calls.recv().is_ok_and(|call| readers.run(call)) {}
        };
        Readers::start(lead).unwrap();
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
        assert!(!step_down());
        meet(4, || assert!(step_down() && step_down()));
        meet(4, || ());
    }
}
