//! A new log that is written a part at a time, beside the old one.
//!
//! The log on disk holds the same data as a new snapshot of this member, so no write waits for the snapshot: each write of
//! the member takes a part of it along. A large snapshot that is written at once would hold the whole group up, because its
//! members take theirs at about the same time. If the process ends meanwhile, the old file is still there, with an older
//! snapshot and a longer log.

use std::io;

use tiebeam_core::leadership::{Index, Snapshot};

use crate::facts::{Facts, MemberState};
use crate::log::Log;
use crate::place::Place;
use crate::record;

/// The length of the part that goes along with one write.
pub(crate) const PART_BYTES: usize = 2 * 1024 * 1024;

/// A new log that is being written.
#[derive(Debug)]
pub(crate) struct Renewal {
    log: Log,
    snapshot: Option<Snapshot>,
    /// The last entry that is no longer needed.
    purge: Index,
    /// The length of the snapshot's state that is written.
    written: usize,
}

impl Renewal {
    pub(crate) fn begin(
        place: &dyn Place,
        snapshot: Option<Snapshot>,
        purge: Index,
    ) -> io::Result<Self> {
        Ok(Self {
            log: Log::begin(place.begin()?),
            snapshot,
            purge,
            written: 0,
        })
    }

    /// Writes the next part of the snapshot. Returns whether there are more.
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        let Some(snapshot) = &self.snapshot else {
            return Ok(false);
        };
        let mut facts = Facts::default();
        if self.written == 0 {
            facts.put_snapshot(&record::snapshot_head(snapshot));
        }
        let left = &snapshot.state[self.written..];
        let part = &left[..left.len().min(PART_BYTES)];
        facts.put_snapshot(part);
        self.log.append(&facts)?;
        self.written += part.len();
        Ok(part.len() < left.len())
    }

    /// Makes the parts durable that are written, so that the end does not have to wait for all of them.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.log.sync()
    }

    /// Writes the rest of the snapshot.
    pub(crate) fn write_snapshot(&mut self) -> io::Result<()> {
        while self.advance()? {}
        Ok(())
    }

    /// Adds what is still needed of the old log.
    pub(crate) fn keep(&mut self, old: &mut Log) -> io::Result<()> {
        self.log.append_end_of(old, self.purge)
    }

    /// Adds the last facts, and returns the log, which can now replace the old one.
    pub(crate) fn finish(
        mut self,
        mut facts: Facts,
        member_state: &MemberState,
    ) -> io::Result<Log> {
        facts.put_member_state(member_state, self.purge);
        self.log.append(&facts)?;
        self.log.finish()?;
        Ok(self.log)
    }
}
