//! Recent local operations, retained for lagging peers.

use alloc::collections::VecDeque;

use super::message::{Operation, size_of};

/// Maximum number of retained operations; the settings may lower it. A peer that lags further
/// compares tables instead, at a similar cost.
pub const MAX_LOG: usize = 32_768;

/// Approximate maximum log size, in bytes. Needed because the log also retains overwritten
/// metadata.
pub(crate) const MAX_LOG_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub(crate) struct Log {
    limit: usize,
    operations: VecDeque<Operation>,
    bytes: usize,
    head: u64,
}

impl Log {
    /// Creates a log that retains `limit` operations.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            operations: VecDeque::new(),
            bytes: 0,
            head: 0,
        }
    }

    /// Sequence number of the latest operation, or 0 before the first.
    pub(crate) fn head(&self) -> u64 {
        self.head
    }

    /// Whether the next appends may reallocate a large log.
    pub(crate) fn may_reallocate(&self) -> bool {
        crate::growth::is_due(&self.operations)
    }

    /// Appends an operation with sequence number `head() + 1`.
    pub(crate) fn push(&mut self, operation: Operation) {
        self.bytes += size(&operation);
        self.operations.push_back(operation);
        self.head += 1;
        while self.operations.len() > self.limit || self.bytes > MAX_LOG_BYTES {
            let Some(oldest) = self.operations.pop_front() else {
                break;
            };
            self.bytes -= size(&oldest);
        }
    }

    /// Returns the operations after `seq`, or `None` if some were truncated or `seq` is beyond the
    /// head.
    pub(crate) fn after(&self, seq: u64) -> Option<impl Iterator<Item = &Operation>> {
        let missing = usize::try_from(self.head.checked_sub(seq)?).ok()?;
        let skipped = self.operations.len().checked_sub(missing)?;
        Some(self.operations.range(skipped..))
    }
}

/// Approximate encoded size of an operation. It is slightly larger in memory.
pub(crate) fn size(operation: &Operation) -> usize {
    match operation {
        Operation::Put(key, item) => size_of(key, item),
        Operation::Drop(key, _) => key.bytes().len() + 8,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::change::Gone;
    use crate::registry::key::Key;
    use alloc::format;

    #[test]
    fn oldest_operations_are_evicted() {
        let mut log = Log::new(MAX_LOG);
        assert_eq!(log.after(0).map(Iterator::count), Some(0));
        for n in 0..MAX_LOG + 10 {
            log.push(Operation::Drop(
                Key::name_in("s", format!("{n}").as_bytes()),
                Gone::Exited,
            ));
        }
        let head = log.head();
        assert_eq!(head, MAX_LOG as u64 + 10);
        assert!(log.after(9).is_none(), "number 10 is forgotten");
        assert_eq!(log.after(10).map(Iterator::count), Some(MAX_LOG));
        assert_eq!(log.after(head).map(Iterator::count), Some(0));
        assert!(
            log.after(head + 1).is_none(),
            "nobody can have more than there is"
        );
    }

    #[test]
    fn log_size_is_bounded() {
        let mut log = Log::new(MAX_LOG);
        let long = [7; 1000];
        for _ in 0..20_000 {
            log.push(Operation::Drop(Key::name_in("s", &long), Gone::Exited));
        }
        assert!(log.bytes <= MAX_LOG_BYTES);
        assert!(log.after(log.head() - 8000).is_some());
        assert!(log.after(log.head() - 9000).is_none());
    }
}
