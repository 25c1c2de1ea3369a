//! Membership measurements. Each figure has a scenario, a bound and a result.
//!
//! Both `Down` and `Contested` count as verdicts. Eviction also depends on the traffic counters of
//! connections, which drivers cannot read here unless the figure enables them.

mod accuracy;
mod costs;
mod detection;
mod dissemination;
mod edge_cases;
mod joining;
mod partitions;
mod plain;
mod stalls;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use tiebeam_core::{Duration, Instant};

use crate::record::RecordKind;
use crate::{Plan, Record, World};

/// Scale of a measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// Runs for seconds: few seeds, small clusters.
    Short,
    /// Runs for minutes, with the documented cluster sizes and seed counts.
    Full,
}

impl Size {
    fn select<T>(self, short: T, full: T) -> T {
        match self {
            Self::Short => short,
            Self::Full => full,
        }
    }
}

/// One row of the results table.
#[derive(Debug, Clone)]
pub struct Figure {
    /// The figure's number in the table of `README.md`.
    pub number: u32,
    /// The scenario.
    pub setting: String,
    /// The bound.
    pub pass: String,
    /// The result.
    pub measured: String,
    /// Whether the result is within the bound.
    pub holds: bool,
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            number,
            setting,
            pass,
            measured,
            holds,
        } = self;
        let verdict = if *holds { "holds" } else { "MISSED" };
        write!(
            f,
            "| {number} | {setting} | {pass} | {measured} | {verdict} |"
        )
    }
}

/// Measures one figure and returns its rows.
pub type Run = fn(Size) -> Vec<Figure>;

/// All figures, by number.
pub const ALL: [(u32, Run); 38] = [
    (1, detection::formula),
    (2, detection::kill_of_50),
    (3, detection::kill_of_200),
    (4, detection::kill_of_1000),
    (5, detection::first_suspicion),
    (6, detection::fast),
    (7, accuracy::loss),
    (8, accuracy::loss_fast),
    (9, accuracy::no_trace),
    (10, accuracy::stale_dead),
    (11, accuracy::missed_refutation),
    (12, stalls::many),
    (13, stalls::single_stall),
    (14, stalls::wedged),
    (15, joining::join_200),
    (16, joining::join_1000),
    (17, joining::hard_joins),
    (18, joining::leave),
    (19, joining::restart),
    (20, joining::mass_restart),
    (21, partitions::halves),
    (22, partitions::isolated),
    (23, partitions::one_way),
    (24, partitions::bursts),
    (25, detection::many_at_once),
    (26, stalls::flapping),
    (27, edge_cases::collision),
    (28, edge_cases::duplicates),
    (29, edge_cases::hostile),
    (30, edge_cases::message_limit),
    (31, dissemination::metadata),
    (32, dissemination::broadcast),
    (34, edge_cases::extremes),
    (35, costs::idle),
    (36, costs::lossy),
    (37, plain::hung),
    (38, plain::busy),
    (40, plain::refused),
];

/// Runs `work` for each seed on all CPUs. Returns the results in seed order.
pub(crate) fn seeds<T: Send>(count: u64, work: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let next = AtomicU64::new(0);
    let threads = std::thread::available_parallelism().map_or(4, usize::from);
    let mut done: Vec<(u64, T)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads)
            .map(|_| {
                scope.spawn(|| {
                    let mut done = Vec::new();
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= count {
                            return done;
                        }
                        done.push((seed, work(seed)));
                    }
                })
            })
            .collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined
            .flat_map(|done| done.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    done.sort_by_key(|&(seed, _)| seed);
    done.into_iter().map(|(_, result)| result).collect()
}

/// Returns a world whose membership has converged.
fn settled(plan: Plan) -> World {
    let count = plan.hosts.len();
    let mut world = World::new(plan);
    let elapsed = run(world.run_while(secs(600), |world| !world.all_see(count)));
    assert!(
        elapsed.is_some(),
        "{count} nodes did not find each other in ten minutes"
    );
    // Wait for the join gossip to die down.
    run(world.run_for(secs(20)));
    world.forget_records();
    world
}

/// Unwraps a result, since measured worlds check no properties.
fn run<T>(outcome: Result<T, crate::Violation>) -> T {
    outcome.expect("this world checks no property")
}

const fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Converts a duration to seconds for display.
fn seconds(span: Duration) -> f64 {
    span.as_micros() as f64 / 1e6
}

/// Whether this is a verdict: SWIM considers the member failed.
fn verdict(kind: RecordKind) -> bool {
    matches!(kind, RecordKind::Down | RecordKind::Contested(_))
}

/// Counts verdicts on running members (false positives), except those matching `excused`.
fn false_positives(world: &World, excused: impl Fn(usize) -> bool) -> usize {
    let is_false_positive =
        |record: &&Record| verdict(record.kind) && record.running && !excused(record.subject);
    world.records().iter().filter(is_false_positive).count()
}

/// Returns the times from `since` until the first and the last of `nodes` reached a verdict on
/// `subject`. Each is `None` if that never happened.
fn known(
    world: &World,
    subject: usize,
    since: Instant,
    nodes: &[usize],
) -> (Option<Duration>, Option<Duration>) {
    let mut first_detections: Vec<Option<Duration>> = vec![None; nodes.len()];
    for record in world.records() {
        if record.subject == subject
            && verdict(record.kind)
            && record.at >= since
            && let Some(position) = nodes.iter().position(|&node| node == record.node)
        {
            first_detections[position].get_or_insert(record.at.since(since));
        }
    }
    let first = first_detections.iter().flatten().min().copied();
    let last = first_detections.into_iter().collect::<Option<Vec<_>>>();
    (first, last.and_then(|all| all.into_iter().max()))
}

/// Returns the nearest-rank percentile.
fn percentile(values: &[Duration], percent: usize) -> Duration {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let position = (sorted.len() * percent).div_ceil(100).max(1) - 1;
    sorted.get(position).copied().unwrap_or(Duration::ZERO)
}

fn median(values: &[Duration]) -> Duration {
    percentile(values, 50)
}
