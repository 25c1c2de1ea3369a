//! The state that a member of a group must never forget, on disk: its identity, its founding, term, vote, snapshot and log.
//!
//! A [`Store`] is a log in a node's own directory. It makes no decisions: the core says what to write
//! ([`Disk`](tiebeam_core::leadership::group::Disk)), and when a write returns, all of it is on disk. The driver tells the
//! core only then; Raft's safety rests on this order (Ongaro's dissertation, 3.8).
//!
//! # Failures and their effects
//!
//! | | |
//! |---|---|
//! | the process or the machine stops during a write | the whole write is on disk, or no part of it; the core was not told either way |
//! | it stops while a snapshot begins a new log | the old log is there, or the new one |
//! | the disk is full, or a sync fails | [`StoreError::Write`], then [`StoreError::Failed`] for all later writes: after a failed sync the state of the disk is unknown, so the member must stop |
//! | the first start is interrupted, or finds the disk full | the next start completes it |
//! | the log is shortened, or has a flipped bit | [`StoreError::Damaged`] at the next start. The member does not run on a part of its promises |
//! | after a power cut, the last record is cut short or has a sector of zeros | that cannot be told from an unfinished write: it is dropped, with a [warning](Store::warnings) |
//! | `leadership.log` is missing | [`StoreError::Missing`] |
//! | `leadership.redb` is missing or empty | it holds no data and is recreated, with a warning |
//! | both files are missing | the store is new, with a new [`MemberId`](tiebeam_core::leadership::MemberId): a member that forgot its vote does not return under its old name |
//! | two processes use one directory | [`StoreError::InUse`] for the second one |
//! | an earlier version wrote the store | the store reads it and writes it anew in the present format |
//! | a later version wrote the store | [`StoreError::Version`] |
#![forbid(unsafe_code)]

mod earlier;
mod error;
mod facts;
mod head;
mod log;
mod place;
mod record;
mod renewal;
mod store;

pub use error::StoreError;
pub use store::{FILE_NAME, Opened, Store};
