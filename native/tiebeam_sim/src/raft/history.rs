//! Client history and a linearizability checker for registers (Herlihy and Wing, "Linearizability",
//! 1990).
//!
//! Uses Wing and Gong's search with Lowe's memoization ("Testing for linearizability", 2017): pick
//! any operation that started before the earliest remaining one completed, check its outcome, and
//! continue with the rest. Each pair of remaining operations and value is visited once. Keys are
//! independent, so they are checked separately.

use std::collections::HashSet;

use super::store::{Operation, Outcome};

/// An operation with its invocation and completion times.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) key: u8,
    pub(super) operation: Operation,
    pub(super) invoked_at: u64,
    /// Completion time and outcome. `None` while indeterminate: the operation may take effect at
    /// any time, or never.
    pub(super) completed: Option<(u64, Outcome)>,
}

/// Maximum number of search steps. An undecided search counts as a violation, so that no run passes
/// unchecked.
const MAX_STEPS: usize = 2_000_000;

/// The operations of all clients.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
}

impl History {
    /// Returns an error that names the first key whose history is not linearizable.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut keys: Vec<u8> = self.calls.iter().map(|call| call.key).collect();
        keys.sort_unstable();
        keys.dedup();
        for key in keys {
            let mut calls: Vec<&Call> = self
                .calls
                .iter()
                .filter(|call| call.key == key)
                .filter(|call| call.completed.is_some() || call.operation != Operation::Read)
                .collect();
            calls.sort_by_key(|call| call.invoked_at);
            if !linearizable(&calls)? {
                return Err(format!(
                    "key {key}: no order of {} operations explains what was read",
                    calls.len()
                ));
            }
        }
        Ok(())
    }
}

/// Returns the value after the operation, if its outcome is consistent with `value`.
fn fits(call: &Call, value: u64) -> Option<u64> {
    let outcome = call.completed.map(|(_, outcome)| outcome);
    match (call.operation, outcome) {
        (Operation::Put(new), _) => Some(new),
        (Operation::Cas { expected, new }, None) => {
            Some(if value == expected { new } else { value })
        }
        (Operation::Cas { expected, new }, Some(Outcome::Swapped(swapped))) => {
            ((value == expected) == swapped).then_some(if swapped { new } else { value })
        }
        (Operation::Read, Some(Outcome::Value(read))) => (read == value).then_some(value),
        (Operation::Cas { .. } | Operation::Read, _) => None,
    }
}

fn linearizable(calls: &[&Call]) -> Result<bool, String> {
    let completion_times: Vec<u64> = calls
        .iter()
        .map(|call| call.completed.map_or(u64::MAX, |(at, _)| at))
        .collect();
    let determinate = calls.iter().filter(|call| call.completed.is_some()).count();
    let mut linearized = vec![0_u64; calls.len().div_ceil(64)];
    let mut seen: HashSet<(Vec<u64>, u64)> = HashSet::new();
    // Operations linearized so far, each with the preceding value, for backtracking.
    let mut path: Vec<(usize, u64)> = Vec::new();
    let (mut value, mut from, mut done, mut first) = (0, 0, 0, 0);
    for _ in 0..MAX_STEPS {
        if done == determinate {
            return Ok(true);
        }
        while first < calls.len() && linearized[first / 64] >> (first % 64) & 1 == 1 {
            first += 1;
        }
        // An operation cannot be next if it started after a remaining one completed.
        let mut limit = u64::MAX;
        for at in first..calls.len() {
            if calls[at].invoked_at > limit {
                break;
            }
            if linearized[at / 64] >> (at % 64) & 1 == 0 {
                limit = limit.min(completion_times[at]);
            }
        }
        let mut next = None;
        for at in from.max(first)..calls.len() {
            if calls[at].invoked_at > limit {
                break;
            }
            if linearized[at / 64] >> (at % 64) & 1 == 1 {
                continue;
            }
            if let Some(after) = fits(calls[at], value) {
                linearized[at / 64] |= 1 << (at % 64);
                if seen.insert((linearized.clone(), after)) {
                    next = Some((at, after));
                    break;
                }
                linearized[at / 64] &= !(1 << (at % 64));
            }
        }
        if let Some((at, after)) = next {
            path.push((at, value));
            done += usize::from(calls[at].completed.is_some());
            (value, from) = (after, 0);
        } else {
            let Some((at, before)) = path.pop() else {
                return Ok(false);
            };
            linearized[at / 64] &= !(1 << (at % 64));
            done -= usize::from(calls[at].completed.is_some());
            (value, from, first) = (before, at + 1, 0);
        }
    }
    Err(format!(
        "undecided after {MAX_STEPS} steps over {} operations",
        calls.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(operation: Operation, invoked_at: u64, completed: Option<(u64, Outcome)>) -> Call {
        Call {
            key: 0,
            operation,
            invoked_at,
            completed,
        }
    }

    fn check(calls: Vec<Call>) -> bool {
        History { calls }.check().is_ok()
    }

    #[test]
    fn read_observes_earlier_write() {
        let put = call(Operation::Put(1), 0, Some((5, Outcome::Done)));
        let read = |invoked_at, value| {
            call(
                Operation::Read,
                invoked_at,
                Some((invoked_at + 2, Outcome::Value(value))),
            )
        };
        assert!(check(vec![put.clone(), read(6, 1)]));
        assert!(!check(vec![put.clone(), read(6, 0)]), "stale");
        assert!(check(vec![put.clone(), read(3, 0)]) && check(vec![put.clone(), read(3, 1)]));
        assert!(
            !check(vec![put, read(1, 1), read(4, 0)]),
            "once seen, always seen"
        );
    }

    #[test]
    fn unknown_outcome_may_apply_late_or_never() {
        let put = call(Operation::Put(1), 0, None);
        let read = |invoked_at, value| {
            call(
                Operation::Read,
                invoked_at,
                Some((invoked_at + 1, Outcome::Value(value))),
            )
        };
        assert!(check(vec![put.clone(), read(5, 0), read(9, 1)]));
        assert!(check(vec![put.clone(), read(5, 0), read(9, 0)]));
        assert!(!check(vec![put, read(5, 1), read(9, 0)]));
    }

    #[test]
    fn only_one_competing_swap_succeeds() {
        let swap = |new, swapped| {
            let operation = Operation::Cas { expected: 0, new };
            call(operation, 0, Some((9, Outcome::Swapped(swapped))))
        };
        assert!(check(vec![swap(1, true), swap(2, false)]));
        assert!(!check(vec![swap(1, true), swap(2, true)]));
        assert!(!check(vec![swap(1, false), swap(2, false)]));
    }
}
