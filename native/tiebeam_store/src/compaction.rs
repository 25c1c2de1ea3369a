//! Incremental log compaction: a new log file is written in chunks beside the old one.
//!
//! A locally taken snapshot holds no data that the persisted log lacks, so no write waits for it.
//! Instead, each write also copies one chunk. Writing a large snapshot in one step would stall the
//! whole Raft group, because its members take theirs at about the same time. If the process exits
//! meanwhile, the old file remains, with an older snapshot and a longer log.

use std::io;

use tiebeam_core::raft::{Index, Snapshot};

use crate::fields::{MemberState, RecordFields};
use crate::log::Log;
use crate::record;
use crate::storage::LogStorage;

/// Size of the chunk copied with each write, in bytes.
pub(crate) const PART_BYTES: usize = 2 * 1024 * 1024;

/// A compaction in progress.
#[derive(Debug)]
pub(crate) struct Compaction {
    log: Log,
    snapshot: Option<Snapshot>,
    /// The last log index to discard.
    purge: Index,
    /// Bytes of snapshot state written so far.
    written: usize,
}

impl Compaction {
    pub(crate) fn begin(
        storage: &dyn LogStorage,
        snapshot: Option<Snapshot>,
        purge: Index,
    ) -> io::Result<Self> {
        Ok(Self {
            log: Log::begin(storage.begin()?),
            snapshot,
            purge,
            written: 0,
        })
    }

    /// Writes the next snapshot chunk. Returns whether more remain.
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        let Some(snapshot) = &self.snapshot else {
            return Ok(false);
        };
        let mut fields = RecordFields::default();
        if self.written == 0 {
            fields.put_snapshot(&record::snapshot_head(snapshot));
        }
        let remaining = &snapshot.state[self.written..];
        let part = &remaining[..remaining.len().min(PART_BYTES)];
        fields.put_snapshot(part);
        self.log.append(&fields)?;
        self.written += part.len();
        Ok(part.len() < remaining.len())
    }

    /// Syncs the chunks written so far, so that the final sync stays short.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.log.sync()
    }

    /// Writes the rest of the snapshot.
    pub(crate) fn write_snapshot(&mut self) -> io::Result<()> {
        while self.advance()? {}
        Ok(())
    }

    /// Copies the live tail of the old log.
    pub(crate) fn copy_tail(&mut self, old: &mut Log) -> io::Result<()> {
        self.log.append_end_of(old, self.purge)
    }

    /// Adds the last fields, and returns the log, which can now replace the old one.
    pub(crate) fn finish(
        mut self,
        mut fields: RecordFields,
        member_state: &MemberState,
    ) -> io::Result<Log> {
        fields.put_member_state(member_state, self.purge);
        self.log.append(&fields)?;
        self.log.finish()?;
        Ok(self.log)
    }
}
