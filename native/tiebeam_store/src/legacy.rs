//! The redb database of the legacy formats 1 and 2.
//!
//! | table | key | value |
//! |---|---|---|
//! | `facts` | a name | the scalar records: `format`, `owner`, `member`, `founding`, `hard`, `committed` |
//! | `entries` | log index and chunk number | the chunk |
//! | `snapshot` | chunk number | the chunk |
//!
//! In format 1, each entry is a single value in the table `log`, keyed by index, and the snapshot
//! is a value in `facts`.
//!
//! In format 3, the data is in the log file, and this file holds only the format version, which
//! older releases reject. Without this file they would create a new store, so downgrading all nodes
//! would lose the Raft group's data.

pub(crate) mod header;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use redb::{
    Database, DatabaseError, Durability, ReadTransaction, ReadableDatabase, ReadableTable,
    StorageBackend, TableDefinition,
};
use tiebeam_core::raft::group::Stored;
use tiebeam_core::raft::{Entry, MemberId};

use self::header::{PAGE, RedundantHeader};
use crate::error::StoreError;
use crate::fields::MemberState;
use crate::record::{self, Malformed};

/// The format version that this release writes.
pub(crate) const FORMAT: u32 = 3;

/// The length of the magic number at the start of a redb file.
const MAGIC_BYTES: usize = 9;

const METADATA: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("facts");
const ENTRIES: TableDefinition<'_, (u64, u32), &[u8]> = TableDefinition::new("entries");
const SNAPSHOT: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("snapshot");

const FORMAT_KEY: &str = "format";
const OWNER_KEY: &str = "owner";
const MEMBER_KEY: &str = "member";
const BOOTSTRAP_KEY: &str = "founding";
const HARD_KEY: &str = "hard";
const COMMITTED_KEY: &str = "committed";

/// The log of format 1.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const SNAPSHOT_KEY: &str = "snapshot";

/// Contents of the legacy file.
pub(crate) enum Contents {
    /// The file is new.
    Nothing,
    /// The file holds data in a legacy format.
    Data(Box<(MemberState, Stored)>),
    /// The data is in the log file.
    Format3,
}

pub(crate) struct LegacyFile {
    database: Database,
    path: PathBuf,
}

impl LegacyFile {
    /// Opens the file, which may be empty, and checks its integrity.
    pub(crate) fn open(path: &Path, file: impl StorageBackend) -> Result<Self, StoreError> {
        let file = RedundantHeader::new(file).map_err(StoreError::io_at(path))?;
        if is_unfinished(&file).map_err(StoreError::io_at(path))? {
            file.set_len(0).map_err(StoreError::unwritten(path))?;
        }
        // redb panics on some bit flips that it does not check for.
        let opened = catch_unwind(AssertUnwindSafe(|| {
            let mut database = Database::builder().create_with_backend(file)?;
            // redb itself checks the pages only after a crash.
            let is_intact = database.check_integrity()?;
            Ok::<_, DatabaseError>((database, is_intact))
        }));
        match opened {
            Ok(Ok((database, true))) => Ok(Self {
                database,
                path: path.to_owned(),
            }),
            Ok(Ok((_, false))) | Err(_) => Err(StoreError::damaged(path, "integrity check failed")),
            Ok(Err(error)) => Err(ReadError::from(error).at(path)),
        }
    }

    /// Reads everything in the file, which must belong to `owner`.
    pub(crate) fn read(&self, owner: &str) -> Result<Contents, StoreError> {
        let found = self
            .database
            .begin_read()
            .map_err(ReadError::from)
            .and_then(|transaction| read(&transaction))
            .map_err(|error| error.at(&self.path))?;
        if let Contents::Data(data) = &found {
            data.0.check_owner(&self.path, owner)?;
        }
        Ok(found)
    }

    /// Clears the file, leaving only the format version.
    pub(crate) fn retire(&mut self, format: u32) -> Result<(), StoreError> {
        retire(&mut self.database, format).map_err(StoreError::unwritten(&self.path))
    }
}

/// Whether the creation of the file was interrupted. redb writes its magic number last, and until
/// then nothing but the first page, so such a file never held data.
fn is_unfinished(file: &impl StorageBackend) -> io::Result<bool> {
    let length = file.len()?;
    let mut buffer = [0; PAGE];
    for offset in (0..length).step_by(PAGE) {
        let page = &mut buffer[..(length - offset).min(PAGE as u64) as usize];
        file.read(offset, page)?;
        let checked = if offset == 0 { MAGIC_BYTES } else { PAGE };
        if page.iter().take(checked).any(|&byte| byte != 0) {
            return Ok(false);
        }
    }
    Ok(length > 0)
}

/// An error while reading the file.
enum ReadError {
    Database(redb::Error),
    Malformed(Malformed),
    Version(u32),
}

impl ReadError {
    /// Adds the path of the file.
    fn at(self, path: &Path) -> StoreError {
        match self {
            // Without an OS error code, the cause is malformed data rather than I/O.
            Self::Database(redb::Error::Io(error)) if error.raw_os_error().is_some() => {
                StoreError::io_at(path)(error)
            }
            Self::Database(error) => StoreError::damaged(path, error),
            Self::Malformed(malformed) => malformed.at(path),
            Self::Version(found) => StoreError::Version {
                path: path.to_owned(),
                found,
                known: FORMAT,
            },
        }
    }
}

impl<E: Into<redb::Error>> From<E> for ReadError {
    fn from(error: E) -> Self {
        Self::Database(error.into())
    }
}

impl From<Malformed> for ReadError {
    fn from(malformed: Malformed) -> Self {
        Self::Malformed(malformed)
    }
}

fn retire(database: &mut Database, format: u32) -> Result<(), redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    transaction.set_two_phase_commit(true);
    transaction.delete_table(METADATA)?;
    transaction.delete_table(ENTRIES)?;
    transaction.delete_table(SNAPSHOT)?;
    transaction.delete_table(LOG)?;
    let mut metadata = transaction.open_table(METADATA)?;
    metadata.insert(FORMAT_KEY, &format.to_be_bytes()[..])?;
    drop(metadata);
    transaction.commit()?;
    database.compact()?;
    Ok(())
}

fn read(transaction: &ReadTransaction) -> Result<Contents, ReadError> {
    if transaction.list_tables()?.next().is_none() {
        return Ok(Contents::Nothing);
    }
    let metadata = transaction.open_table(METADATA)?;
    let field = |key| -> Result<Option<Vec<u8>>, ReadError> {
        Ok(metadata.get(key)?.map(|value| value.value().to_vec()))
    };
    let format = field(FORMAT_KEY)?.and_then(|bytes| bytes.try_into().ok());
    let (snapshot, entries) = match u32::from_be_bytes(format.ok_or(Malformed("format"))?) {
        1 => (field(SNAPSHOT_KEY)?, read_log(transaction)?),
        2 => (read_snapshot(transaction)?, read_entries(transaction)?),
        FORMAT => return Ok(Contents::Format3),
        unsupported => return Err(ReadError::Version(unsupported)),
    };
    let owner = field(OWNER_KEY)?.ok_or(Malformed("owner"))?;
    let member = field(MEMBER_KEY)?.and_then(|bytes| bytes.try_into().ok());
    let member = u64::from_be_bytes(member.ok_or(Malformed("member"))?);
    let committed = field(COMMITTED_KEY)?.map(|bytes| record::read_index(&bytes));
    let bootstrap = field(BOOTSTRAP_KEY)?.map(|bytes| record::read_bootstrap(&bytes));
    let hard_state = field(HARD_KEY)?.map(|bytes| record::read_hard(&bytes));
    let snapshot = snapshot.map(|bytes| record::read_snapshot(&bytes));
    let member_state = MemberState {
        owner: String::from_utf8_lossy(&owner).into_owned(),
        member: MemberId(member),
        bootstrap: bootstrap.transpose()?,
        hard_state: hard_state.transpose()?.unwrap_or_default(),
        committed: committed.transpose()?.unwrap_or_default(),
    };
    let stored = member_state.with(snapshot.transpose()?, entries);
    Ok(Contents::Data(Box::new((member_state, stored))))
}

/// Reads the snapshot and concatenates its chunks.
fn read_snapshot(transaction: &ReadTransaction) -> Result<Option<Vec<u8>>, ReadError> {
    let mut bytes = Vec::new();
    for row in transaction.open_table(SNAPSHOT)?.iter()? {
        bytes.extend_from_slice(row?.1.value());
    }
    Ok((!bytes.is_empty()).then_some(bytes))
}

fn read_entries(transaction: &ReadTransaction) -> Result<Vec<Entry>, ReadError> {
    let table = transaction.open_table(ENTRIES)?;
    let (mut entries, mut rows) = (Vec::new(), table.iter()?);
    let mut next = rows.next().transpose()?;
    while let Some((key, part)) = next {
        let (index, mut bytes) = (key.value().0, part.value().to_vec());
        next = rows.next().transpose()?;
        while let Some((key, part)) = &next
            && key.value().0 == index
        {
            bytes.extend_from_slice(part.value());
            next = rows.next().transpose()?;
        }
        entries.push(record::read_entry(index, &bytes)?);
    }
    Ok(entries)
}

fn read_log(transaction: &ReadTransaction) -> Result<Vec<Entry>, ReadError> {
    let mut entries = Vec::new();
    for row in transaction.open_table(LOG)?.iter()? {
        let (index, bytes) = row?;
        entries.push(record::read_entry(index.value(), bytes.value())?);
    }
    Ok(entries)
}
