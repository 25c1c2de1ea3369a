//! The store: a log with the data, and a file that records the format and serves as the lock.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use redb::StorageBackend;
use tiebeam_core::NodeName;
use tiebeam_core::raft::group::{Disk, Stored};
use tiebeam_core::raft::{Index, MemberId, Snapshot};

use crate::compaction::{Compaction, PART_BYTES};
use crate::error::StoreError;
use crate::fields::{MemberState, RecordFields};
use crate::legacy::{Contents, FORMAT, LegacyFile};
use crate::log::Log;
use crate::storage::{Directory, LogStorage, is_shortage};

/// The name of the log in the data directory.
pub const FILE_NAME: &str = "leadership.log";

/// Name of the legacy file, which holds the data in formats 1 and 2, and only the format version
/// since.
pub(crate) const LEGACY_NAME: &str = "leadership.redb";

/// An open store and its recovered state.
#[derive(Debug)]
pub struct Opened {
    /// The store for all further writes.
    pub store: Store,
    /// This node's Raft member ID.
    pub member: MemberId,
    /// The recovered state. [`Stored::is_empty`] is true if the member never wrote any.
    pub stored: Stored,
}

/// A Raft member's durable storage. Only one process can open it at a time. Closed on drop.
#[derive(Debug)]
pub struct Store {
    log: Log,
    member_state: MemberState,
    storage: Box<dyn LogStorage>,
    /// Whether the log has entries or a snapshot that are not set aside.
    has_data: bool,
    /// The next log, while it is being written.
    compaction: Option<Compaction>,
    /// A local snapshot whose compaction has yet to begin, and the last log index to discard.
    due: Option<(Snapshot, Index)>,
    /// Whether the last attempt to create a file met a shortage, which is reported only once.
    has_shortage: bool,
    path: PathBuf,
    /// The error that disabled further writes.
    failed: Option<String>,
    warnings: Vec<String>,
}

impl Store {
    /// Opens the store for `node` in `cluster`, creating it and its directory if needed. A new
    /// store is bound to this cluster, and `fresh` supplies its random member ID. The node name may
    /// differ at each start.
    ///
    /// Blocks while it reads and verifies the whole store, which takes about a second at maximum
    /// size.
    ///
    /// # Errors
    ///
    /// Any [`StoreError`] except [`StoreError::Failed`] and [`StoreError::Shortage`]. The node must
    /// then not join its Raft group.
    pub fn open(
        directory: &Path,
        node: &NodeName,
        cluster: &str,
        fresh: impl FnOnce() -> MemberId,
    ) -> Result<Opened, StoreError> {
        let storage = Directory::open(directory)?;
        let legacy = storage.legacy()?;
        let owner = format!("{node} in {cluster:?}");
        Self::open_in(directory, owner, fresh, legacy, Box::new(storage))
    }

    fn open_in(
        directory: &Path,
        owner: String,
        fresh: impl FnOnce() -> MemberId,
        legacy: impl StorageBackend,
        storage: Box<dyn LogStorage>,
    ) -> Result<Opened, StoreError> {
        let path = directory.join(FILE_NAME);
        let legacy_path = directory.join(LEGACY_NAME);
        let mut legacy = LegacyFile::open(&legacy_path, legacy)?;
        let found = legacy.read(&owner)?;
        let is_marked = matches!(found, Contents::Format3);
        let file = storage.log().map_err(StoreError::io_at(&path))?;
        let existing = file.map(Log::read).transpose();
        let existing = existing.map_err(|error| error.at(&path))?;
        let mut warnings = Vec::new();
        let create = |member_state: MemberState, stored: Stored| {
            let log =
                begin(&*storage, &member_state, &stored).map_err(StoreError::unwritten(&path))?;
            Ok::<_, StoreError>((log, member_state, stored))
        };
        let (mut log, mut member_state, stored) = match (found, existing) {
            (Contents::Format3, None) => return Err(StoreError::Missing { path }),
            (Contents::Nothing, None) => {
                create(MemberState::new(owner.clone(), fresh()), Stored::default())?
            }
            (Contents::Data(data), Some((_, other, _))) if other.member != data.0.member => {
                let reason = format!(
                    "an earlier release created a second store beside {FILE_NAME}, and only one of \
                     the two files can be kept"
                );
                return Err(StoreError::damaged(&legacy_path, reason));
            }
            // A log with the same member ID is left over from an interrupted upgrade.
            (Contents::Data(data), _) => create(data.0, data.1)?,
            (Contents::Format3 | Contents::Nothing, Some((log, member_state, stored))) => {
                member_state.check_owner(&path, &owner)?;
                if !is_marked && !stored.is_empty() {
                    warnings.push(format!(
                        "{} was missing or empty and has been recreated; the data in {FILE_NAME} \
                         is intact",
                        legacy_path.display()
                    ));
                }
                if let dropped @ 1.. = log.dropped() {
                    warnings.push(format!(
                        "dropped {dropped} bytes of an unfinished write from the end of {}; this \
                         is expected after a crash or a power cut",
                        path.display()
                    ));
                }
                (log, member_state, stored)
            }
        };
        if !is_marked {
            legacy.retire(FORMAT)?;
        }
        // After a downgrade, the store only opens under the name that it records.
        if member_state.owner != owner {
            member_state.owner = owner;
            let mut fields = RecordFields::default();
            fields.put_identity(&member_state);
            let written = log.append(&fields).and_then(|()| log.sync());
            written.map_err(StoreError::unwritten(&path))?;
        }
        let member = member_state.member;
        let store = Self {
            log,
            member_state,
            storage,
            has_data: stored.restored.snapshot.is_some() || !stored.restored.entries.is_empty(),
            compaction: None,
            due: None,
            has_shortage: false,
            path,
            failed: None,
            warnings,
        };
        Ok(Opened {
            store,
            member,
            stored,
        })
    }

    /// Describes what [`Store::open`] repaired or dropped. Drivers log each entry as a warning.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Removes and returns the [warnings](Self::warnings). A write adds one when file descriptors
    /// run out, or when it sets a log aside.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    /// Persists a write. Blocks until it and all earlier writes are durable.
    ///
    /// # Errors
    ///
    /// [`StoreError::Write`], and [`StoreError::Failed`] from then on. The member must stop. After
    /// [`StoreError::Shortage`], it repeats the write instead.
    pub fn write(&mut self, disk: &Disk) -> Result<(), StoreError> {
        self.write_all([disk])
    }

    /// Persists a batch of writes atomically and in order, at about the cost of one.
    ///
    /// # Errors
    ///
    /// The same as for [`Store::write`].
    pub fn write_all<'a>(
        &mut self,
        disks: impl IntoIterator<Item = &'a Disk>,
    ) -> Result<(), StoreError> {
        if let Some(reason) = &self.failed {
            return Err(StoreError::Failed {
                why: reason.clone(),
            });
        }
        let disks: Vec<&Disk> = disks.into_iter().collect();
        let is_written = self.try_write(&disks).map_err(|error| {
            self.failed = Some(error.to_string());
            StoreError::unwritten(&self.path)(error)
        })?;
        is_written.then_some(()).ok_or(StoreError::Shortage)
    }

    /// Returns false if a shortage prevents the write.
    fn try_write(&mut self, disks: &[&Disk]) -> io::Result<bool> {
        for disk in disks {
            self.member_state.replace(disk);
        }
        // Writes before the last clear affect only the member state.
        let cleared = disks.iter().rposition(|disk| disk.clear);
        if cleared.is_some() && !self.set_aside()? {
            return Ok(false);
        }
        let disks = &disks[cleared.unwrap_or(0)..];
        let has_data =
            |disk: &&Disk| disk.write.snapshot.is_some() || !disk.write.entries.is_empty();
        let has_data = self.has_data || disks.iter().any(has_data);
        let mut fields = RecordFields::default();
        disks.iter().for_each(|disk| fields.put_write(disk));

        let mut snapshots = disks.iter().filter_map(|disk| disk.write.snapshot.as_ref());
        let snapshot = snapshots.next_back();
        let purge = disks.iter().map(|disk| disk.write.purge).max().unwrap_or(0);
        // The local log does not cover a snapshot from another member, so it must be written
        // immediately.
        let foreign = disks.iter().any(|disk| disk.write.truncate.is_some());
        let needs_file = cleared.is_some() || (snapshot.is_some() && foreign);
        if needs_file || snapshot.is_some_and(|new| new.state.len() <= PART_BYTES) {
            (self.compaction, self.due) = (None, None);
            if let Some(mut compaction) = self.begin_compaction(snapshot.cloned(), purge)? {
                compaction.write_snapshot()?;
                if cleared.is_none() {
                    compaction.copy_tail(&mut self.log)?;
                }
                self.replace(compaction, fields)?;
                self.has_data = has_data;
                return Ok(true);
            }
            if needs_file {
                return Ok(false);
            }
        }
        self.log.append(&fields)?;
        self.log.sync()?;
        self.has_data = has_data;
        if let Some(snapshot) = snapshot {
            // Finish the previous snapshot first, if it is still being written.
            while self.compaction.is_some() {
                self.advance_compaction()?;
            }
            self.due = Some((snapshot.clone(), purge));
        }
        if let Some((snapshot, purge)) = self.due.clone()
            && let Some(compaction) = self.begin_compaction(Some(snapshot), purge)?
        {
            (self.compaction, self.due) = (Some(compaction), None);
        }
        self.advance_compaction()?;
        Ok(true)
    }

    /// Keeps a log with data before it is cleared. Returns false during a shortage.
    fn set_aside(&mut self) -> io::Result<bool> {
        if !self.has_data {
            return Ok(true);
        }
        (self.compaction, self.due) = (None, None);
        let path = match self.storage.set_aside() {
            Err(error) if is_shortage(&error) => return Ok(false),
            path => path?,
        };
        self.has_data = false;
        self.warnings.push(format!(
            "this node enters another Raft group, and has kept the log of its former one as {}; \
             delete that file if no keys or children are missing",
            path.display()
        ));
        Ok(true)
    }

    /// Creates the next log. Returns `None` during a shortage.
    fn begin_compaction(
        &mut self,
        snapshot: Option<Snapshot>,
        purge: Index,
    ) -> io::Result<Option<Compaction>> {
        let begun = Compaction::begin(&*self.storage, snapshot, purge);
        let is_reported = std::mem::replace(&mut self.has_shortage, begun.is_err());
        match begun {
            Err(error) if is_shortage(&error) => {
                if !is_reported {
                    self.warnings.push(format!(
                        "postponed writing a snapshot to {}: {error}; if this recurs, raise the \
                         limit on open files (`ulimit -n`)",
                        self.path.display()
                    ));
                }
                Ok(None)
            }
            begun => begun.map(Some),
        }
    }

    /// Writes one chunk of a pending compaction, and switches to the new log after the last one.
    fn advance_compaction(&mut self) -> io::Result<()> {
        let Some(compaction) = &mut self.compaction else {
            return Ok(());
        };
        if compaction.advance()? {
            return compaction.sync();
        }
        if let Some(mut compaction) = self.compaction.take() {
            compaction.copy_tail(&mut self.log)?;
            self.replace(compaction, RecordFields::default())?;
        }
        Ok(())
    }

    fn replace(&mut self, compaction: Compaction, fields: RecordFields) -> io::Result<()> {
        let next = compaction.finish(fields, &self.member_state)?;
        self.storage.replace()?;
        self.log = next;
        Ok(())
    }
}

/// Creates a log with this initial state.
fn begin(storage: &dyn LogStorage, member_state: &MemberState, stored: &Stored) -> io::Result<Log> {
    let mut compaction = Compaction::begin(storage, stored.restored.snapshot.clone(), 0)?;
    compaction.write_snapshot()?;
    let mut fields = RecordFields::default();
    for entry in &stored.restored.entries {
        fields.put_entry(entry);
    }
    let log = compaction.finish(fields, member_state)?;
    storage.replace()?;
    Ok(log)
}
