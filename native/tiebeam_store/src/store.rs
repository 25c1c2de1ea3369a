//! The store: a log with the data, and a file that records the format and serves as the lock.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use redb::StorageBackend;
use tiebeam_core::NodeName;
use tiebeam_core::leadership::MemberId;
use tiebeam_core::leadership::group::{Disk, Stored};

use crate::earlier::{Earlier, FORMAT, Found};
use crate::error::StoreError;
use crate::facts::{Facts, MemberState};
use crate::log::Log;
use crate::place::{Directory, Place};
use crate::renewal::{PART_BYTES, Renewal};

/// The name of the log in the data directory.
pub const FILE_NAME: &str = "leadership.log";

/// The name of the file that had the data before format 3. Now it only records the format.
pub(crate) const EARLIER_NAME: &str = "leadership.redb";

/// An open store, and the state that was in it.
#[derive(Debug)]
pub struct Opened {
    /// The store for all further writes.
    pub store: Store,
    /// The identity of this node in its group.
    pub member: MemberId,
    /// The stored state; [`Stored::is_empty`] tells whether the member never wrote any.
    pub stored: Stored,
}

/// The disk of a member. Open for one process at a time; closed when it is dropped.
#[derive(Debug)]
pub struct Store {
    log: Log,
    member_state: MemberState,
    place: Box<dyn Place>,
    /// The next log, while it is being written.
    renewal: Option<Renewal>,
    path: PathBuf,
    /// The reason why nothing is written any more.
    failed: Option<String>,
    warnings: Vec<String>,
}

impl Store {
    /// Opens the store of `node` in `cluster`. Creates the store and its directory if there is none; then they belong to
    /// this node and cluster, and `fresh` gives the node's new identity, a random number.
    ///
    /// The whole store is checked and read, which takes about a second for a store at its limits. Blocks.
    ///
    /// # Errors
    ///
    /// Each [`StoreError`] but [`StoreError::Failed`]: the node must not take part in its group.
    pub fn open(
        directory: &Path,
        node: &NodeName,
        cluster: &str,
        fresh: impl FnOnce() -> MemberId,
    ) -> Result<Opened, StoreError> {
        let place = Directory::open(directory)?;
        let earlier = place.earlier()?;
        let owner = format!("{node} in {cluster:?}");
        Self::open_in(directory, owner, fresh, earlier, Box::new(place))
    }

    fn open_in(
        directory: &Path,
        owner: String,
        fresh: impl FnOnce() -> MemberId,
        earlier: impl StorageBackend,
        place: Box<dyn Place>,
    ) -> Result<Opened, StoreError> {
        let path = directory.join(FILE_NAME);
        let earlier_path = directory.join(EARLIER_NAME);
        let mut earlier = Earlier::open(&earlier_path, earlier)?;
        let found = earlier.read(&owner)?;
        let is_marked = matches!(found, Found::Format3);
        let file = place.log().map_err(StoreError::io_at(&path))?;
        let existing = file.map(Log::read).transpose();
        let existing = existing.map_err(|error| error.at(&path))?;
        let mut warnings = Vec::new();
        let create = |member_state: MemberState, stored: Stored| {
            let log =
                begin(&*place, &member_state, &stored).map_err(StoreError::unwritten(&path))?;
            Ok::<_, StoreError>((log, member_state, stored))
        };
        let (log, member_state, stored) = match (found, existing) {
            (Found::Format3, None) => return Err(StoreError::Missing { path }),
            (Found::Nothing, None) => create(MemberState::new(owner, fresh()), Stored::default())?,
            (Found::Data(data), Some((_, other, _))) if other.member != data.0.member => {
                let why = format!(
                    "an earlier release created a second store beside {FILE_NAME}, and only one of \
                     the two files can be kept"
                );
                return Err(StoreError::damaged(&earlier_path, why));
            }
            // A log of the same member is left from an interrupted upgrade.
            (Found::Data(data), _) => create(data.0, data.1)?,
            (Found::Format3 | Found::Nothing, Some((log, member_state, stored))) => {
                member_state.check_owner(&path, &owner)?;
                if !is_marked && !stored.is_empty() {
                    warnings.push(format!(
                        "{} was missing or empty and has been recreated; the data in {FILE_NAME} is intact",
                        earlier_path.display()
                    ));
                }
                if let dropped @ 1.. = log.dropped() {
                    warnings.push(format!(
                        "dropped {dropped} bytes of an unfinished write from the end of {}; this is \
                         expected after a crash or a power cut",
                        path.display()
                    ));
                }
                (log, member_state, stored)
            }
        };
        if !is_marked {
            earlier.retire(FORMAT)?;
        }
        let member = member_state.member;
        let store = Self {
            log,
            member_state,
            place,
            renewal: None,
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

    /// Makes a write durable: when this returns, this write and all earlier ones are on disk. Blocks for as long as the disk
    /// takes.
    ///
    /// # Errors
    ///
    /// [`StoreError::Write`], and from then on [`StoreError::Failed`]: the member must stop.
    pub fn write(&mut self, disk: &Disk) -> Result<(), StoreError> {
        self.write_all([disk])
    }

    /// Makes several writes durable at once, in this order: all of them or none. Together they cost about as much as one.
    ///
    /// # Errors
    ///
    /// The same as for [`Store::write`].
    pub fn write_all<'a>(
        &mut self,
        disks: impl IntoIterator<Item = &'a Disk>,
    ) -> Result<(), StoreError> {
        if let Some(why) = &self.failed {
            return Err(StoreError::Failed { why: why.clone() });
        }
        let disks: Vec<&Disk> = disks.into_iter().collect();
        self.try_write(&disks).map_err(|error| {
            self.failed = Some(error.to_string());
            StoreError::unwritten(&self.path)(error)
        })
    }

    fn try_write(&mut self, disks: &[&Disk]) -> io::Result<()> {
        for disk in disks {
            self.member_state.replace(disk);
        }
        // Of what was written before the state was cleared, only the standing counts.
        let cleared = disks.iter().rposition(|disk| disk.clear);
        let disks = &disks[cleared.unwrap_or(0)..];
        let mut facts = Facts::default();
        disks.iter().for_each(|disk| facts.put_write(disk));

        let mut snapshots = disks.iter().filter_map(|disk| disk.write.snapshot.as_ref());
        let snapshot = snapshots.next_back();
        let purge = disks.iter().map(|disk| disk.write.purge).max().unwrap_or(0);
        // A snapshot from another member has no log behind it on this disk, so it must be written at once.
        let foreign = disks.iter().any(|disk| disk.write.truncate.is_some());
        let at_once = snapshot.is_some_and(|new| foreign || new.state.len() <= PART_BYTES);
        if cleared.is_some() || at_once {
            self.renewal = None;
            let mut renewal = Renewal::begin(&*self.place, snapshot.cloned(), purge)?;
            renewal.write_snapshot()?;
            if cleared.is_none() {
                renewal.keep(&mut self.log)?;
            }
            return self.replace(renewal, facts);
        }
        self.log.append(&facts)?;
        self.log.sync()?;
        if let Some(snapshot) = snapshot {
            // The previous snapshot is finished first: it is still being written although the next one is due.
            while self.renewal.is_some() {
                self.go_on()?;
            }
            let renewal = Renewal::begin(&*self.place, Some(snapshot.clone()), purge)?;
            self.renewal = Some(renewal);
        }
        self.go_on()
    }

    /// Writes a part of the new log, if there is one. After the last part it replaces the old one.
    fn go_on(&mut self) -> io::Result<()> {
        let Some(renewal) = &mut self.renewal else {
            return Ok(());
        };
        if renewal.advance()? {
            return renewal.sync();
        }
        if let Some(mut renewal) = self.renewal.take() {
            renewal.keep(&mut self.log)?;
            self.replace(renewal, Facts::default())?;
        }
        Ok(())
    }

    fn replace(&mut self, renewal: Renewal, facts: Facts) -> io::Result<()> {
        let next = renewal.finish(facts, &self.member_state)?;
        self.place.replace()?;
        self.log = next;
        Ok(())
    }
}

/// Begins the log of a member with this state.
fn begin(place: &dyn Place, member_state: &MemberState, stored: &Stored) -> io::Result<Log> {
    let mut renewal = Renewal::begin(place, stored.restored.snapshot.clone(), 0)?;
    renewal.write_snapshot()?;
    let mut facts = Facts::default();
    for entry in &stored.restored.entries {
        facts.put_entry(entry);
    }
    let log = renewal.finish(facts, member_state)?;
    place.replace()?;
    Ok(log)
}
