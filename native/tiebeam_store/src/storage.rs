//! A node's data directory.
//!
//! The log is append-only, so each snapshot starts a new file with only the live data. An atomic
//! rename replaces the old file. A killed process leaves one or the other, and possibly a partial
//! temporary file, which the next start discards.

use std::fmt::Debug;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use redb::backends::FileBackend;

use crate::error::StoreError;
use crate::log::Medium;
use crate::store::{FILE_NAME, LEGACY_NAME};

/// Temporary name of a new log, before it replaces the current one.
const NEXT_NAME: &str = "leadership.log.next";

/// The corresponding name in format 2.
const LEGACY_NEXT_NAME: &str = "leadership.redb.next";

/// Storage for the current log and its pending replacement.
pub(crate) trait LogStorage: Debug + Send + Sync {
    /// Opens the log; `None` if there is none.
    fn log(&self) -> io::Result<Option<Box<dyn Medium>>>;

    /// Creates a new, empty log.
    fn begin(&self) -> io::Result<Box<dyn Medium>>;

    /// Replaces the current log with the most recently created one, which must already be durable.
    fn replace(&self) -> io::Result<()>;

    /// Keeps the current log under a new name, which is durable on return, so that it outlasts its
    /// replacement. Returns that path.
    fn set_aside(&self) -> io::Result<PathBuf>;
}

/// An exclusively locked data directory.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    /// The locked legacy file. Older releases lock it too.
    legacy: File,
    /// The directory itself, on Unix. It stays open, so that a sync needs no new descriptor. Its
    /// lock still excludes other processes if that file is removed.
    handle: Option<File>,
}

impl Directory {
    /// Creates the directory if needed, and locks it. A new directory is accessible only to its
    /// owner. An existing one may be shared, and keeps its permissions.
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let mut builder = DirBuilder::new();
        builder.recursive(true);
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.create(path).map_err(StoreError::io_at(path))?;
        // The files may come from an earlier release, or be copies, so their permissions are
        // checked.
        let files = [path.join(LEGACY_NAME), path.join(FILE_NAME)];
        files
            .iter()
            .for_each(|file| restrict_permissions(file, 0o600));
        let directory = Self {
            path: path.to_owned(),
            legacy: lock(&files[0])?,
            handle: lock_directory(path)?,
        };
        for name in [NEXT_NAME, LEGACY_NEXT_NAME] {
            let _none = std::fs::remove_file(path.join(name));
        }
        // The directory entry must be as durable as the file's contents.
        directory.sync().map_err(StoreError::io_at(path))?;
        // An interrupted start may have created some of the parents, so all of them are synced.
        if !files[1].exists() {
            sync_parents(path).map_err(StoreError::io_at(path))?;
        }
        Ok(directory)
    }

    /// Returns a handle to the legacy file. Closing it does not unlock the directory.
    pub(crate) fn legacy(&self) -> Result<FileBackend, StoreError> {
        let path = self.path.join(LEGACY_NAME);
        let file = self.legacy.try_clone().map_err(StoreError::io_at(&path))?;
        FileBackend::new(file).map_err(|error| StoreError::damaged(&path, error))
    }

    /// Syncs the directory, so that created, renamed and removed names are durable.
    fn sync(&self) -> io::Result<()> {
        self.handle.as_ref().map_or(Ok(()), File::sync_all)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing the file is not enough: a child forked by another thread shares the lock until it
        // calls `exec`.
        for file in self.handle.iter().chain([&self.legacy]) {
            let _closed_anyway = file.unlock();
        }
    }
}

impl LogStorage for Directory {
    fn log(&self) -> io::Result<Option<Box<dyn Medium>>> {
        match File::options()
            .read(true)
            .write(true)
            .open(self.path.join(FILE_NAME))
        {
            Ok(file) => Ok(Some(Box::new(file))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn begin(&self) -> io::Result<Box<dyn Medium>> {
        let next = self.path.join(NEXT_NAME);
        Ok(Box::new(options().truncate(true).open(next)?))
    }

    fn replace(&self) -> io::Result<()> {
        std::fs::rename(self.path.join(NEXT_NAME), self.path.join(FILE_NAME))?;
        self.sync()
    }

    fn set_aside(&self) -> io::Result<PathBuf> {
        let log = self.path.join(FILE_NAME);
        let former = |number: u64| self.path.join(format!("{FILE_NAME}.former-{number}"));
        let mut number = 1;
        while former(number).try_exists()? {
            number += 1;
        }
        // Some network file systems have no hard links.
        if std::fs::hard_link(&log, former(number)).is_err() {
            let next = self.path.join(NEXT_NAME);
            let mut copy = options().truncate(true).open(&next)?;
            io::copy(&mut File::open(&log)?, &mut copy)?;
            copy.sync_all()?;
            std::fs::rename(next, former(number))?;
        }
        self.sync()?;
        Ok(former(number))
    }
}

/// Whether a file could not be opened for lack of descriptors or kernel memory, which says nothing
/// about the disk.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    // The numbers are the same on every Unix.
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    error.kind() == io::ErrorKind::OutOfMemory
        || (cfg!(unix) && matches!(error.raw_os_error(), Some(ENFILE | EMFILE)))
}

/// Opens and locks a file, creating it if needed.
fn lock(path: &Path) -> Result<File, StoreError> {
    let file = options().open(path).map_err(StoreError::io_at(path))?;
    file.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => StoreError::InUse {
            path: path.to_owned(),
        },
        TryLockError::Error(error) => StoreError::io_at(path)(error),
    })?;
    Ok(file)
}

/// Opens a directory, and locks it if the file system can do that.
fn lock_directory(path: &Path) -> Result<Option<File>, StoreError> {
    // Other platforms cannot open a directory as a file.
    if cfg!(not(unix)) {
        return Ok(None);
    }
    let directory = File::open(path).map_err(StoreError::io_at(path))?;
    match directory.try_lock() {
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(directory)),
        Err(TryLockError::WouldBlock) => Err(StoreError::InUse {
            path: path.to_owned(),
        }),
    }
}

/// Makes the path to a directory durable. Parents that cannot be opened or synced are skipped: this
/// process did not create them.
fn sync_parents(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    for parent in path.canonicalize()?.ancestors().skip(1) {
        if let Ok(parent) = File::open(parent)
            && let Err(error) = parent.sync_all()
            && ![
                InvalidInput,
                PermissionDenied,
                ReadOnlyFilesystem,
                Unsupported,
            ]
            .contains(&error.kind())
        {
            return Err(error);
        }
    }
    Ok(())
}

fn options() -> OpenOptions {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Restricts a file's permissions to its owner. Failure is ignored: the file then belongs to
/// another user, who chose its permissions.
#[cfg(unix)]
fn restrict_permissions(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt as _;
    if let Ok(metadata) = path.metadata()
        && metadata.permissions().mode() & 0o077 != 0
    {
        let _refused = std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
    }
}

#[cfg(not(unix))]
fn restrict_permissions(_path: &Path, _mode: u32) {}
