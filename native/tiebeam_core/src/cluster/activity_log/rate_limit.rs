//! Limits the log per topic, so that a burst of members cannot hide a lost quorum.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::activity::Activity;
use crate::time::{Duration, Instant};

/// Maximum number of messages per topic and [`WINDOW`]: enough for a rolling restart of 15 nodes.
/// Further ones are counted, and the count is logged when the window ends.
const MAX_MESSAGES: u64 = 30;

const WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct RateLimit {
    /// Start of the current window and number of messages in it, by topic.
    windows: BTreeMap<&'static str, (Instant, u64)>,
    admitted: Vec<Activity>,
}

impl RateLimit {
    pub(super) fn push(&mut self, now: Instant, activity: Activity) {
        self.advance(now);
        let (_, count) = self.windows.entry(topic(&activity)).or_insert((now, 0));
        *count += 1;
        if *count <= MAX_MESSAGES {
            self.admitted.push(activity);
        }
    }

    /// Closes the windows that have ended.
    pub(super) fn advance(&mut self, now: Instant) {
        self.windows.retain(|topic, (start, count)| {
            let open = now.since(*start) < WINDOW;
            if !open && *count > MAX_MESSAGES {
                let count = *count - MAX_MESSAGES;
                self.admitted.push(Activity::Suppressed { topic, count });
            }
            open
        });
    }

    pub(super) fn take(&mut self) -> Vec<Activity> {
        core::mem::take(&mut self.admitted)
    }
}

fn topic(activity: &Activity) -> &'static str {
    match activity {
        Activity::MemberUp(_) | Activity::MemberLeft(_) => "members that join or leave",
        Activity::MemberDown(_) => "members that are down",
        Activity::LinkDown { .. } => "links that are down",
        Activity::DuplicateName(_) => "duplicate node names",
        Activity::LeaderElected { .. } => "leaders",
        Activity::QuorumLost { .. } | Activity::VotersMissing(_) | Activity::QuorumRestored => {
            "the quorum"
        }
        Activity::SingletonActive { .. } | Activity::SingletonLost(_) => "singletons",
        Activity::Unowned(_) | Activity::Owned(_) => "work without an owner",
        Activity::Restarted { .. } => "work that restarted without its state",
        Activity::Suppressed { topic, .. } => topic,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeName;

    #[test]
    fn burst_is_suppressed_per_topic() {
        let mut limit = RateLimit::default();
        let up = Activity::MemberUp(NodeName::parse("a@h").unwrap());
        for _ in 0..100 {
            limit.push(Instant::ZERO, up.clone());
        }
        limit.push(Instant::ZERO, Activity::QuorumRestored);
        let admitted = limit.take();
        assert_eq!(admitted.len(), 31);
        assert_eq!(admitted.last(), Some(&Activity::QuorumRestored));

        limit.push(Instant::ZERO + WINDOW, up.clone());
        let (topic, count) = (topic(&up), 70);
        assert_eq!(limit.take(), [Activity::Suppressed { topic, count }, up]);
    }
}
