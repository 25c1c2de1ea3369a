//! Runs the source files of the process scheduler under Shuttle, which explores thread
//! interleavings. A lost wakeup shows as a deadlock, or as a watchdog that exceeds the step limit.
//! The seed is fixed, and a failure prints its schedule.
#![cfg(test)]

// The scheduler's imports of `tokio` and `crate::util` resolve to the shims.
extern crate self as tokio;
#[macro_use]
mod shims;
use shims::{runtime, task, util};

#[allow(dead_code)]
#[path = "../../native/tiebeam_node/src/node/runtime/run_queue.rs"]
mod run_queue;
#[allow(dead_code)]
#[path = "../../native/tiebeam_node/src/node/runtime/scheduler.rs"]
mod scheduler;

use std::sync::Arc;

use scheduler::{Poller, Schedulers};
use shuttle::scheduler::RandomScheduler;
use shuttle::sync::{Barrier, mpsc};
use shuttle::{Config, Runner, thread};

const SEED: u64 = 1;
const ITERATIONS: usize = 2_000;

/// Runs a scenario with one and two schedulers. All threads must exit afterwards.
fn check(scenario: fn(&Schedulers)) {
    for count in [1, 2] {
        let random = RandomScheduler::new_from_seed(SEED, ITERATIONS);
        Runner::new(random, Config::new()).run(move || {
            let schedulers = Schedulers::start(runtime::Handle, count).unwrap();
            scenario(&schedulers);
            schedulers.close();
        });
    }
}

/// Spawns a task, and blocks until it has run.
fn run(schedulers: &Schedulers, task: impl FnOnce() + Send + 'static) {
    let (sender, done) = mpsc::channel();
    let task = async move {
        task();
        sender.send(()).unwrap();
    };
    schedulers.spawn(task).detach();
    done.recv().unwrap();
}

#[test]
fn tasks_from_several_threads_all_run() {
    check(|schedulers| {
        let other = schedulers.clone();
        let other = thread::spawn(move || run(&other, || ()));
        run(schedulers, || ());
        run(schedulers, || ());
        other.join().unwrap();
    });
}

#[test]
fn blocked_schedulers_are_replaced() {
    check(|schedulers| {
        let barrier = Arc::new(Barrier::new(4));
        for _ in 0..3 {
            let barrier = Arc::clone(&barrier);
            schedulers.spawn(async move { barrier.wait() }).detach();
        }
        barrier.wait();
        run(schedulers, || ());
    });
}

#[test]
fn task_runs_while_its_waker_blocks() {
    check(|schedulers| {
        let inner = schedulers.clone();
        run(schedulers, move || run(&inner, || ()));
    });
}

#[test]
fn task_runs_during_close() {
    check(|schedulers| {
        let other = schedulers.clone();
        thread::spawn(move || other.close());
        run(schedulers, || ());
    });
}

/// Spawns a task for each request, which replies. Uninstalls itself when the channel closes.
struct Socket(Schedulers, mpsc::Receiver<mpsc::Sender<()>>);

impl Poller for Socket {
    fn poll(&mut self) -> bool {
        let Ok(reply) = self.1.recv() else {
            return false;
        };
        self.0.spawn(async move { reply.send(()) }).detach();
        true
    }
}

#[test]
fn poller_and_other_tasks_both_run() {
    check(|schedulers| {
        let (socket, requests) = mpsc::channel();
        assert!(schedulers.install(Box::new(Socket(schedulers.clone(), requests))));
        let (reply, replied) = mpsc::channel();
        socket.send(reply).unwrap();
        replied.recv().unwrap();
        run(schedulers, || ());
        drop(socket);
        run(schedulers, || ());
    });
}
