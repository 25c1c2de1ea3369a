//! Simulates Raft groups in virtual time.
//!
//! A [`World`] runs the members of one Raft group, each an engine that implements
//! [`Consensus`](tiebeam_core::raft::Consensus).
//!
//! - The network drops, duplicates, delays and reorders messages, and partitions in either
//!   direction.
//! - Disks lose unsynced data, fill up, or take seconds per write. A machine that loses its disk
//!   returns as a new member.
//! - Clocks drift, processes stall, members crash mid-write, and leader failure hints are accurate,
//!   late or wrong.
//! - Logs are compacted into snapshots, and two operators change the membership.
//! - Clients put, compare-and-set and read, retry with the same request number, and give up.
//!
//! The properties in `check/`, one per file, are checked after every event. Once the faults are
//! healed, the Raft group must serve requests again. The seed determines the whole run:
//!
//! ```text
//! cargo run --release -p tiebeam_sim --bin raft -- --seed 42
//! ```
//!
//! The same scenarios run on two engines: [`Replica`](tiebeam_core::raft::Replica), and
//! TiKV's `raft` with the cargo feature `judge`.

mod check;
mod engine;
pub mod figures;
mod history;
mod plan;
#[cfg(feature = "judge")]
mod reference;
mod store;
mod world;

pub use engine::Engine;
pub use plan::{ConfigHook, Kind, Plan};
#[cfg(feature = "judge")]
pub use reference::ReferenceEngine;
pub use world::{Counters, World};

/// A property violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The name of the property.
    pub property: &'static str,
    /// The observation that contradicts it.
    pub seen: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.property, self.seen)
    }
}

/// Runs `count` seeds starting at `first`, on `threads` threads. Returns the violations by seed,
/// and the summed counters.
pub fn run_seeds<E: Engine>(
    first: u64,
    count: u64,
    threads: u64,
    plan: impl Fn(u64) -> Plan + Sync,
) -> (Vec<(u64, Violation)>, Counters) {
    let plan = &plan;
    let run = |thread: u64| {
        let (mut violation, mut all) = (Vec::new(), Counters::default());
        for seed in (first + thread..first + count).step_by(threads.max(1) as usize) {
            let mut world = World::<E>::new(plan(seed));
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run()));
            let panicked = || {
                let seen = "printed above".to_owned();
                Err(Violation {
                    property: "nothing panics",
                    seen,
                })
            };
            if let Err(property) = outcome.unwrap_or_else(|_| panicked()) {
                violation.push((seed, property));
            }
            all.add(world.counters());
        }
        (violation, all)
    };
    std::thread::scope(|scope| {
        let run = &run;
        let workers: Vec<_> = (0..threads.max(1))
            .map(|thread| scope.spawn(move || run(thread)))
            .collect();
        let (mut violation, mut all) = (Vec::new(), Counters::default());
        for worker in workers {
            let (failures, counters) = worker
                .join()
                .expect("a worker reports what broke instead of panicking");
            violation.extend(failures);
            all.add(&counters);
        }
        violation.sort_by_key(|(seed, _)| *seed);
        (violation, all)
    })
}
