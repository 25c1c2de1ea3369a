//! Simulates placed work in virtual time, with and without voters: a cluster-wide supervisor, a
//! singleton, a pool or a ring.
//!
//! A [`World`] runs the real state machines of each node: the [cluster](crate::World) with its Raft
//! group, membership and registry, the slot reconciler, the partitions, and the replica. Simulated
//! processes stand in for the host. The [`Pattern`] and the seed determine the run:
//!
//! ```text
//! cargo run -p tiebeam_sim --bin ownership -- --pattern ring --seed 42
//! ```
//!
//! | module | job |
//! |---|---|
//! | `plan` | the settings that a seed selects |
//! | `world` | the clock, the processes and their mailboxes |
//! | `host` | the processes that drive the state machines, the workers, the children, their callers, the holders of strong names, and the witness |
//! | `workload` | the application's requests |
//! | `faults`, `scenario` | the faults, their order, and what each may cost |
//! | `churn` | the scenario for the slot reconciler's own rules |
//! | `platform` | the scenarios of [`World::on_platform`] |
//! | `check` | the [rules](Rule) |

mod check;
mod churn;
mod counters;
mod faults;
mod host;
mod plan;
mod platform;
mod scenario;
mod workload;
mod world;

pub use check::{Rule, Violation};
pub use counters::Counters;
pub use plan::{Mutant, Pattern};
pub use scenario::CYCLE;
pub use world::World;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `count` seeds starting at `first`, on all CPUs. Returns the violations, each with its
/// replay command, and the summed counters.
pub fn run_seeds(pattern: Pattern, first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::new, "", pattern, first, count)
}

/// Like [`run_seeds`], for [`World::on_platform`].
pub fn run_platform_seeds(pattern: Pattern, first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::on_platform, " --platform", pattern, first, count)
}

/// Like [`run_seeds`], for [`World::with_lives`].
pub fn run_lives_seeds(pattern: Pattern, first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::with_lives, " --lives", pattern, first, count)
}

/// Like [`run_seeds`], for [`World::with_half_links`].
pub fn run_link_seeds(pattern: Pattern, first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::with_half_links, " --links", pattern, first, count)
}

/// Like [`run_seeds`], for [`World::with_releases`].
pub fn run_release_seeds(pattern: Pattern, first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::with_releases, " --releases", pattern, first, count)
}

/// Like [`run_seeds`], for [`World::with_latency`].
pub fn run_latency_seeds(pattern: Pattern, first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::with_latency, " --latency", pattern, first, count)
}

fn run_worlds(
    world: fn(Pattern, u64) -> World,
    flags: &str,
    pattern: Pattern,
    first: u64,
    count: u64,
) -> (Vec<String>, Counters) {
    let results = crate::figures::seeds(count, |number| {
        let seed = first + number;
        let mut world = world(pattern, seed);
        let failure = match catch_unwind(AssertUnwindSafe(|| world.run())) {
            Ok(result) => result.err().map(|violation| violation.to_string()),
            Err(_) => Some("a panic, printed above".to_owned()),
        };
        let failure = failure.map(|failure| {
            format!(
                "seed {seed} ({:?}, {:?}): {failure}\n\
                 replay: cargo run -p tiebeam_sim --bin ownership --{flags} --pattern {} \
                 --seed {seed}",
                world.plan.scenario,
                world.plan.promise,
                format!("{pattern:?}").to_lowercase()
            )
        });
        (failure, world.counters)
    });
    let mut sum = Counters::default();
    results.iter().for_each(|(_, counters)| sum.merge(counters));
    let failures = results.into_iter().filter_map(|(failure, _)| failure);
    (failures.collect(), sum)
}
