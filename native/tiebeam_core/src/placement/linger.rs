//! Decides how long a participant that has released its slots keeps refusing calls.
//!
//! Calls arrive until all nodes have seen the released claims. A refusal makes the caller retry at
//! the next owner, whereas an exit leaves the outcome unknown.

use crate::time::{Duration, Instant};

/// The longest single wait. A stall counts as no more than this: after a pause of 3 s, the calls
/// that queued up meanwhile are still refused.
const PERIOD: Duration = Duration::from_millis(10);

/// No more calls are expected after this long without one. It exceeds the callers' retry delay.
const IDLE_TIMEOUT: Duration = Duration::from_millis(50);

/// Maximum time to wait for further calls.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Maximum total time, including queued calls and unsent replies, so that neither a flood nor a
/// busy connection prevents the exit.
const MAX_TOTAL: Duration = Duration::from_millis(1500);

/// The last phase of a stopping participant. Its host polls the mailbox, and then waits for a
/// message for as long as [`Linger::next_timeout`] says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Linger {
    /// When the previous wait ended. The phase begins at [`Instant::ZERO`].
    pub woke_at: Instant,
    /// Time since the last message, without stalls.
    pub idle: Duration,
    /// Time since the phase began, without stalls.
    pub total: Duration,
}

/// What a lingering participant observes after a wait.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LingerWakeup {
    /// A message ended the wait.
    pub has_received: bool,
    /// Calls pass through the participant, as in a ring.
    pub routes_calls: bool,
    /// Another node is connected.
    pub has_peers: bool,
    /// The exit signal could still overtake a reply.
    pub has_unsent_replies: bool,
}

impl Linger {
    /// Returns the timeout of the next wait, or `None` if the participant should exit.
    pub fn next_timeout(&mut self, now: Instant, wakeup: LingerWakeup) -> Option<Duration> {
        let waited = now.since(self.woke_at).min(PERIOD);
        self.woke_at = now;
        self.total = self.total.plus(waited);
        self.idle = match wakeup.has_received {
            true => Duration::ZERO,
            false => self.idle.plus(waited),
        };
        let expects_calls = wakeup.routes_calls
            && wakeup.has_peers
            && self.idle < IDLE_TIMEOUT
            && self.total < MAX_WAIT;
        if self.total >= MAX_TOTAL {
            None
        } else if expects_calls || wakeup.has_unsent_replies {
            Some(PERIOD)
        } else {
            wakeup.has_received.then_some(Duration::ZERO)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET_RING: LingerWakeup = LingerWakeup {
        has_received: false,
        routes_calls: true,
        has_peers: true,
        has_unsent_replies: false,
    };

    /// Wakes up every `interval` milliseconds. Returns the time of the exit.
    fn exit_time(interval: usize, change: impl Fn(&mut LingerWakeup, u64)) -> Option<u64> {
        let mut linger = Linger::default();
        (0..60_000).step_by(interval).find(|&now| {
            let mut wakeup = QUIET_RING;
            change(&mut wakeup, now);
            let timeout = linger.next_timeout(Instant::from_millis(now), wakeup);
            timeout.is_none()
        })
    }

    #[test]
    fn only_a_ring_with_peers_waits_for_calls() {
        assert_eq!(exit_time(10, |_, _| {}), Some(50));
        assert_eq!(exit_time(10, |it, _| it.has_peers = false), Some(0));
        assert_eq!(exit_time(10, |it, _| it.routes_calls = false), Some(0));
    }

    #[test]
    fn calls_extend_the_wait_up_to_a_limit() {
        let one_call = exit_time(10, |it, now| it.has_received = now == 40);
        let steady_calls = exit_time(10, |it, now| it.has_received = now % 30 == 0);
        assert_eq!((one_call, steady_calls), (Some(90), Some(1000)));
    }

    #[test]
    fn queued_calls_and_unsent_replies_outlast_the_wait() {
        for (until, exit) in [(1200, Some(1200)), (u64::MAX, Some(1500))] {
            let queued = exit_time(10, |it, now| it.has_received = now < until);
            let unsent = exit_time(10, |it, now| it.has_unsent_replies = now < until);
            assert_eq!((queued, unsent), (exit, exit));
        }
    }

    #[test]
    fn a_stall_counts_as_one_period() {
        assert_eq!(exit_time(3000, |_, _| {}), Some(5 * 3000));
    }
}
