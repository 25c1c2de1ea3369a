//! Simulates a hosting platform in virtual time.
//!
//! A [`World`] runs real cores on machines whose names and addresses change or are swapped at any
//! restart. Volumes are kept or lost, any subset of the nodes stops at once, a stop ends with a kill
//! after five seconds, zones fail, and round trips take up to 300 ms. DNS is late, or empty, stale
//! or down for a minute. VMs listen long before their application starts, releases die in their
//! boot, and a neighbouring cluster reuses addresses. Each node competes for one singleton and
//! writes keys. The seed determines the run:
//!
//! ```text
//! cargo run -p tiebeam_sim --bin platform -- --seed 42
//! ```
//!
//! | module | job |
//! |---|---|
//! | `plan` | the settings that a seed selects |
//! | `world` | the clock, the machines and their volumes |
//! | `network` | connections, DNS and discovery |
//! | `node` | the driver of a core, and the application |
//! | `operations`, `scenario` | what the platform does, and in which order |
//! | `transitions` | the scenarios in which the voters change under faults |
//! | `applications` | the scenario of [`World::mixed`] |
//! | `accidents` | the scenarios of [`World::accident`] |
//! | `workload`, `operators` | Kubernetes' controllers, and the scenarios of [`World::kubernetes`] |
//! | `starts`, `restarts`, `workers` | the sweep of [`World::first_start`] |
//! | `stops` | the sweep of [`World::stopping`] |
//! | `witness` | the database, and the scenarios of [`World::witnessed`] |
//! | `machines` | the state machine and the scenarios of [`World::machines`] |
//! | `check` | the [rules](Rule) |

mod accidents;
mod applications;
mod check;
mod machines;
mod network;
mod node;
mod operations;
mod operators;
mod plan;
mod pods;
mod restarts;
mod scenario;
mod starts;
mod stops;
mod transitions;
pub(crate) mod witness;
mod workers;
mod workload;
mod world;

pub use check::{Rule, Violation};
pub use machines::MachineReplica;
pub use plan::{CYCLE, MACHINE_CYCLE};
pub use starts::STARTS;
pub use stops::{critical_stops, saving_stops, stop_count};
pub use world::World;

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::ownership::Counters;

/// Runs `count` seeds starting at `first`, on all CPUs. Returns the violations, each with its
/// replay command, and the summed counters.
pub fn run_seeds(first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::new, "", first, count)
}

/// Like [`run_seeds`], with a witness.
pub fn run_witnessed_seeds(first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::witnessed, " --witness", first, count)
}

/// Like [`run_seeds`], with two applications.
pub fn run_mixed_seeds(first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::mixed, " --mixed", first, count)
}

/// Like [`run_seeds`], with an accident.
pub fn run_accident_seeds(first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::accident, " --accident", first, count)
}

/// Like [`run_seeds`], with a StatefulSet or a Deployment.
pub fn run_kubernetes_seeds(first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::kubernetes, " --kubernetes", first, count)
}

/// Like [`run_seeds`], with a replicated state machine.
pub fn run_machine_seeds(first: u64, count: u64) -> (Vec<String>, Counters) {
    run_worlds(World::machines, " --machine", first, count)
}

/// Runs every `step`-th first start, beginning with the seed `first`. Returns the violations, and a
/// line for each start that says when its nodes got ready, in milliseconds.
pub fn sweep_starts(first: u64, step: u64) -> (Vec<String>, Vec<String>) {
    sweep(STARTS.div_ceil(step), |number| {
        let seed = first + number * step;
        let mut world = World::first_start(seed);
        let failure = run_world(&mut world, " --start", seed);
        let (start, times) = (world.plan.scenario, world.history.ready_times);
        (failure, format!("{seed} {start:?} ready:{times}"))
    })
}

/// Runs every `step`-th stop, beginning with the seed `first`. Returns the violations, and a line
/// for each stop with its longest leave and its times without a leader, in milliseconds.
pub fn sweep_stops(first: u64, step: u64) -> (Vec<String>, Vec<String>) {
    let seeds = (0..stop_count().div_ceil(step)).map(|number| first + number * step);
    run_stops(&seeds.collect::<Vec<_>>())
}

/// Like [`sweep_stops`], with these seeds.
pub fn run_stops(seeds: &[u64]) -> (Vec<String>, Vec<String>) {
    sweep(seeds.len() as u64, |number| {
        let seed = seeds[number as usize];
        let mut world = World::stopping(seed);
        let failure = run_world(&mut world, " --stop", seed);
        let (stop, voters) = (world.plan.scenario, world.plan.voters);
        let costs = world.history.stop_costs;
        (failure, format!("{seed} {stop:?} {voters:?} {costs}"))
    })
}

fn sweep(
    count: u64,
    run: impl Fn(u64) -> (Option<String>, String) + Sync,
) -> (Vec<String>, Vec<String>) {
    let (failures, lines): (Vec<_>, _) = crate::figures::seeds(count, run).into_iter().unzip();
    (failures.into_iter().flatten().collect(), lines)
}

fn run_worlds(
    world: fn(u64) -> World,
    flags: &str,
    first: u64,
    count: u64,
) -> (Vec<String>, Counters) {
    let results = crate::figures::seeds(count, |number| {
        let seed = first + number;
        let mut world = world(seed);
        (run_world(&mut world, flags, seed), world.counters)
    });
    let mut sum = Counters::default();
    results.iter().for_each(|(_, counters)| sum.merge(counters));
    let failures = results.into_iter().filter_map(|(failure, _)| failure);
    (failures.collect(), sum)
}

/// Returns the world's violation with its replay command, if it has one.
fn run_world(world: &mut World, flags: &str, seed: u64) -> Option<String> {
    let failure = match catch_unwind(AssertUnwindSafe(|| world.run())) {
        Ok(result) => result.err()?.to_string(),
        Err(_) => "a panic, printed above".to_owned(),
    };
    Some(format!(
        "seed {seed} ({:?}): {failure}\n\
         replay: cargo run -p tiebeam_sim --bin platform --{flags} --seed {seed}",
        world.plan.scenario
    ))
}
