//! Messages between registries. `codec` defines the wire format.

mod codec;

use alloc::vec::Vec;

use super::change::Gone;
use super::entry::{InstanceId, Item};
use super::key::Key;

pub use crate::bytes::DecodeError as Malformed;
pub(crate) use codec::{begin_operations, decode, encode, put_operation, size_of};

/// Version and tag (see `membership/message/codec.rs`) that prefix every registry message.
pub(crate) const PREFIX: [u8; 2] = [1, 16];

/// Target size of a message with entries: half the limit. A receiver applies one in under a
/// millisecond, which bounds head-of-line blocking.
pub(crate) const CHUNK_BYTES: usize = 32 * 1024;

/// Maximum message size, in bytes. Fits an almost full chunk plus the largest item.
pub(crate) const MAX_BYTES: usize = 64 * 1024;

/// Maximum number of ranges per comparison request.
pub(crate) const MAX_RANGES: usize = 64;

/// Maximum timestamp or sequence number in a message, so that no peer can overflow a clock.
pub(crate) const MAX_NUMBER: u64 = 1 << 62;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    /// The sender's own operations after number `from`, in order. An empty list only announces the
    /// sender's `head`.
    Operations {
        instance_id: InstanceId,
        from: u64,
        head: u64,
        /// Whether the receiver must request the remaining operations.
        has_more: bool,
        operations: Vec<Operation>,
    },
    /// The sender cannot or will not replay the requested operations, so the receiver must compare
    /// tables as of `head`.
    Truncated { instance_id: InstanceId, head: u64 },
    /// Acknowledges the receiver's operations up to `seq`.
    Ack {
        instance_id: Option<InstanceId>,
        seq: u64,
        digest: u64,
        /// Whether the sender also requests the operations after `seq`.
        wants_more: bool,
    },
    /// The digests of the sender's copy of the receiver's table.
    Compare {
        instance_id: InstanceId,
        request_id: u64,
        ranges: Vec<Range>,
    },
    /// Reply to a comparison, covering as many ranges as fit.
    Compared {
        instance_id: InstanceId,
        request_id: u64,
        /// The owner's head when it replied.
        at: u64,
        parts: Vec<RangeReply>,
    },
    /// Liveness query: whether the process registered at `stamp` still holds the name.
    Query {
        instance_id: InstanceId,
        request_id: u64,
        key: Key,
        stamp: u64,
    },
    /// Reply to a liveness query. If the registration was removed, that operation is sent first.
    Reply { request_id: u64, held: bool },
}

/// A change to one of an owner's items.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Inserts or updates an item. Its position in the message implies its sequence number.
    Put(Key, Item),
    /// Removes an item.
    Drop(Key, Gone),
}

/// A hash range, with the digest of the requester's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range {
    /// The first and the last hash.
    pub(crate) span: (u64, u64),
    pub(crate) digest: u64,
    pub(crate) empty: bool,
}

/// An owner's reply for one range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RangeReply {
    /// Both sides have the same items.
    Same,
    /// The digests differ and the range is too large to send: compare its subranges.
    Split,
    /// All items from the start of the range to `up_to`, which falls short of its end if the
    /// message was full.
    Fill { up_to: u64, items: Vec<(Key, Item)> },
}
