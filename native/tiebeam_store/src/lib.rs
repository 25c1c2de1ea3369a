//! Durable Raft state: a member's ID, bootstrap record, term, vote, snapshot and log.
//!
//! A [`Store`] is a write-ahead log in a node's data directory. It makes no decisions: the core
//! specifies each write ([`Disk`](tiebeam_core::raft::group::Disk)), which is durable when
//! the call returns. Only then does the driver notify the core. Raft's safety depends on this order
//! (Ongaro's dissertation, 3.8).
//!
//! # Failure modes
//!
//! | failure | effect |
//! |---|---|
//! | the process or machine crashes during a write | the write is persisted entirely or not at all; the core was not notified either way |
//! | it crashes during log compaction | either the old or the new log remains |
//! | the disk is full, or a sync fails | [`StoreError::Write`], then [`StoreError::Failed`] for all later writes: the disk's state is unknown after a failed sync, so the member must stop |
//! | file descriptors run out | compaction is postponed, with a [warning](Store::take_warnings); a write that needs a new file fails with [`StoreError::Shortage`], and can be repeated |
//! | the first start is interrupted, or finds the disk full | the next start completes it |
//! | the log is truncated, or has a flipped bit | [`StoreError::Damaged`] on the next start; a member never runs on partial state |
//! | after a power failure, the last record is truncated or has a zeroed sector | indistinguishable from a torn write, so it is dropped with a [warning](Store::warnings) |
//! | `leadership.log` is missing | [`StoreError::Missing`] |
//! | `leadership.redb` is missing or empty | it holds no data and is recreated, with a warning |
//! | both files are missing | a new store is created with a new [`MemberId`](tiebeam_core::raft::MemberId), because a member that lost its vote must not reuse its ID |
//! | a write clears a log that has entries or a snapshot | the log is kept as `leadership.log.former-N`, with a warning |
//! | two processes use one directory | [`StoreError::InUse`] for the second one |
//! | an older release wrote the store | it is migrated to the current format |
//! | a newer release wrote the store | [`StoreError::Version`] |
#![forbid(unsafe_code)]

mod compaction;
mod error;
mod fields;
mod legacy;
mod log;
mod record;
mod storage;
mod store;

pub use error::StoreError;
pub use store::{FILE_NAME, Opened, Store};
