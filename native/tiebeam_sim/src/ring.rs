//! Simulates how a ring's partitions move, with their states and casts, in virtual time.
//!
//! A [`World`] runs the real slot reconciler, release protocol, stop plan and cast rules. The Raft
//! group, the tables and the network are simple models, so that a ring can have thousands of
//! partitions. [`crate::ownership`] runs claims on the real cluster instead. The seed determines
//! the run:
//!
//! ```text
//! cargo run -p tiebeam_sim --bin ring -- --seed 42
//! ```
//!
//! | module | job |
//! |---|---|
//! | `plan` | the sizes and the steps that a seed selects |
//! | `scenario` | performs those steps |
//! | `world` | the clock and the network |
//! | `tables` | what each node knows about the others |
//! | `store` | the Raft group: claims, and states in parts |
//! | `manager`, `casts`, `partition` | a participant's host |
//! | `clients` | the application's requests |
//! | `check` | the [rules](Rule) |

mod casts;
mod check;
mod clients;
mod manager;
mod partition;
mod plan;
mod scenario;
mod store;
mod tables;
mod world;

pub use check::{Rule, Violation};
pub use plan::{Mutant, Scenario};
pub use world::World;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::ownership::Counters;

/// Runs `count` seeds starting at `first`, on all CPUs. Returns the violations, each with its
/// replay command, and the summed counters. `is_large` selects [`World::large`].
pub fn run_seeds(is_large: bool, first: u64, count: u64) -> (Vec<String>, Counters) {
    let results = crate::figures::seeds(count, |number| {
        let seed = first + number;
        let (mut world, flag) = match is_large {
            true => (World::large(seed), " --large"),
            false => (World::new(seed), ""),
        };
        let failure = match catch_unwind(AssertUnwindSafe(|| world.run())) {
            Ok(result) => result.err().map(|violation| violation.to_string()),
            Err(_) => Some("a panic, printed above".to_owned()),
        };
        let failure = failure.map(|failure| {
            format!(
                "seed {seed} ({:?}): {failure}\n\
                 replay: cargo run -p tiebeam_sim --bin ring --{flag} --seed {seed}",
                world.scenario()
            )
        });
        (failure, world.counters)
    });
    let mut sum = Counters::default();
    results.iter().for_each(|(_, counters)| sum.merge(counters));
    let failures = results.into_iter().filter_map(|(failure, _)| failure);
    (failures.collect(), sum)
}
