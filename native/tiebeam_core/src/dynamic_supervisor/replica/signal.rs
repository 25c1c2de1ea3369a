//! Control messages between replicas.
//!
//! A signal travels as a [`Message::Merge`](super::Message::Merge) without entries, for a partition
//! that no supervisor has.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Signal {
    /// Ends a handshake: the receiver has all children that the sender had at its start.
    ChildrenSent = 0xFFFF,
    /// Requests all tombstones.
    SendHistory = 0xFFFE,
    /// Ends a transfer of tombstones: all, or the latest after a handshake.
    HistorySent = 0xFFFD,
    /// Requests a second [`Message::Check`](super::Message::Check).
    RepeatCheck = 0xFFFC,
}

impl Signal {
    pub(super) fn partition(self) -> u32 {
        self as u32
    }

    pub(super) fn from_partition(partition: u32) -> Option<Self> {
        use Signal::*;
        [ChildrenSent, SendHistory, HistorySent, RepeatCheck]
            .into_iter()
            .find(|signal| signal.partition() == partition)
    }
}
