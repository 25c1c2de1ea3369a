//! Log rate limiting: a recurring message is logged at most once every ten minutes.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Minimum interval between identical messages: long enough to keep the log readable, and short
/// enough to survive log rotation.
const MIN_INTERVAL: Duration = Duration::from_secs(600);

/// Maximum number of tracked messages. Beyond it, new messages are suppressed, so that peers cannot
/// flood the log by varying their names.
const MAX_MESSAGES: usize = 256;

/// The recently logged messages.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(HashMap<String, Instant>);

impl LogThrottle {
    /// Whether this text is due to be logged.
    pub(crate) fn is_due(&mut self, text: &str) -> bool {
        self.is_due_at(text, Instant::now())
    }

    fn is_due_at(&mut self, text: &str, now: Instant) -> bool {
        self.0
            .retain(|_, logged| now.duration_since(*logged) < MIN_INTERVAL);
        let due = !self.0.contains_key(text) && self.0.len() < MAX_MESSAGES;
        if due {
            self.0.insert(text.to_owned(), now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_repeats_after_interval() {
        let (mut throttle, start) = (LogThrottle::default(), Instant::now());
        assert!(throttle.is_due_at("a", start) && throttle.is_due_at("b", start));
        assert!(!throttle.is_due_at("a", start + MIN_INTERVAL / 2));
        assert!(throttle.is_due_at("a", start + MIN_INTERVAL));
    }

    #[test]
    fn distinct_messages_are_bounded() {
        let (mut throttle, start) = (LogThrottle::default(), Instant::now());
        let logged = (0..10 * MAX_MESSAGES).filter(|n| throttle.is_due_at(&n.to_string(), start));
        assert_eq!(logged.count(), MAX_MESSAGES);
    }
}
