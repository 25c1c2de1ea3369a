//! Deterministic simulation of whole Tiebeam clusters in virtual time.
//!
//! A [`World`] runs any number of real cores ([`tiebeam_core::Cluster`]) on simulated machines.
//! Connections have delay, random and burst loss, and partitions that are detected late. Datagrams
//! are duplicated and reordered. Nodes crash, vanish, restart, leave, and stall entirely or only in
//! their driver. The seed determines the run, so any violation can be replayed:
//!
//! ```text
//! cargo run -p tiebeam_sim -- --seed 42
//! ```
//!
//! A run has two phases. During the fault phase, invariants are checked after each step. Then the
//! network heals, and after a quiet period all views must agree. The crate's `README.md` explains
//! how to read a run, and lists the measurements.
#![forbid(unsafe_code)]

mod check;
mod disk;
mod faults;
pub mod figures;
mod machine;
mod network;
pub mod ownership;
mod plan;
pub mod platform;
pub mod raft;
mod record;
pub mod ring;
mod world;

pub use check::Violation;
pub use faults::{Fault, Script};
pub use network::{Burst, Conditions, Lane};
pub use plan::{ConfigHook, Detail, Host, Plan};
pub use record::{Core, Counters, Record, RecordKind};
pub use world::World;

use tiebeam_core::NodeName;

/// The name of node `number` in a simulated world.
pub fn node(number: usize) -> NodeName {
    NodeName::parse(&format!("n{number}@sim")).expect("it is of the form name@host")
}

/// Runs `count` random worlds on all CPUs. Returns the violations in seed order, each with its
/// replay command, and the summed counters.
pub fn run_seeds(first: u64, count: u64) -> (Vec<String>, Counters) {
    let results = figures::seeds(count, |number| {
        let seed = first + number;
        let mut world = World::new(Plan::random(seed));
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run()));
        let violation = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(violation)) => Some(violation.to_string()),
            Err(_) => Some("a panic, printed above".to_owned()),
        };
        let now = world.now();
        let violation = violation.map(|violation| {
            format!(
                "seed {seed}, at {now}: {violation}\nreplay: cargo run -p tiebeam_sim -- --seed \
                 {seed}"
            )
        });
        (violation, world.counters())
    });
    let mut all = Counters::default();
    for (_, counters) in &results {
        all.add(counters);
    }
    (
        results
            .into_iter()
            .filter_map(|(violation, _)| violation)
            .collect(),
        all,
    )
}
