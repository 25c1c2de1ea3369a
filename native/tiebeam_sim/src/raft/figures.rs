//! Failover time, by cause.

use tiebeam_core::Duration;

use super::engine::Engine;
use super::plan::Plan;
use super::world::World;

/// Cause of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailoverCause {
    /// The leader is killed, and the other members get no hint.
    Killed,
    /// The leader is killed, and the others get a hint within 5 ms. One hint in ten may be up to 2
    /// s late.
    KilledWithHint,
    /// The leader transfers leadership.
    SteppedDown,
}

impl FailoverCause {
    /// All causes.
    pub const ALL: [Self; 3] = [Self::Killed, Self::KilledWithHint, Self::SteppedDown];
}

/// Runs `count` failovers with `members` members each. Returns the sorted times in microseconds
/// until the next election is won, and until the next write is acknowledged.
pub fn failover<E: Engine>(
    cause: FailoverCause,
    members: usize,
    count: u64,
) -> (Vec<u64>, Vec<u64>) {
    let (mut elected, mut served) = (Vec::new(), Vec::new());
    for seed in 0..count {
        let plan = Plan {
            hints: cause == FailoverCause::KilledWithHint,
            quiet: Duration::ZERO,
            ..Plan::quiet(seed, members)
        };
        let mut world = World::<E>::new(plan);
        let mut now = 2_000_000 + seed * 977 % 50_000;
        if world.run_until(now).is_err() {
            continue;
        }
        let (begin, term) = (now, world.leader_term());
        let triggered = match cause {
            FailoverCause::Killed | FailoverCause::KilledWithHint => world.kill_leader(),
            FailoverCause::SteppedDown => world.step_down(),
        };
        if !triggered {
            continue;
        }
        let before = world.counters().changes;
        let mut found = None;
        while now < begin + 10_000_000 {
            now += 200;
            if world.run_until(now).is_err() {
                break;
            }
            if found.is_none() && world.leader_term() > term {
                found = Some(now - begin);
            }
            // Only count writes acknowledged by the new leader, not those already in flight.
            if found.is_some() && world.counters().changes > before {
                served.push(now - begin);
                break;
            }
        }
        elected.extend(found);
    }
    elected.sort_unstable();
    served.sort_unstable();
    (elected, served)
}

/// Returns a percentile of the sorted `values`, or 0 if they are empty.
pub fn percentile(values: &[u64], percent: usize) -> u64 {
    let last = values.len().saturating_sub(1);
    values.get(last * percent / 100).copied().unwrap_or(0)
}
