//! A simulated disk, which holds values instead of bytes.

use tiebeam_core::raft::group::{Disk, Stored};
use tiebeam_core::raft::{PersistToken, Restored, Write};

/// Applies a write of a Raft group member, and returns its token.
pub(crate) fn persist(stored: &mut Stored, disk: Disk) -> PersistToken {
    if disk.clear {
        stored.restored = Restored::default();
    }
    stored.bootstrap = disk.bootstrap.or(stored.bootstrap.take());
    let token = disk.write.token;
    write(&mut stored.restored, disk.write);
    token
}

/// Applies a write to the state that a member would restore.
pub(crate) fn write(disk: &mut Restored, write: Write) {
    disk.snapshot = write.snapshot.or(disk.snapshot.take());
    let replaced = write.entries.first().map(|first| first.index);
    for first in write.truncate.into_iter().chain(replaced) {
        let keep = disk.entries.partition_point(|entry| entry.index < first);
        disk.entries.truncate(keep);
    }
    let purged = disk
        .entries
        .partition_point(|entry| entry.index <= write.purge);
    disk.entries.drain(..purged);
    disk.entries.extend(write.entries);
    disk.hard = write.hard.unwrap_or(disk.hard);
    disk.committed = write.committed;
}
