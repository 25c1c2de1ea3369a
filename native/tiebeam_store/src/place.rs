//! The data directory of a node.
//!
//! A log only grows, so each snapshot begins a new one, which has only the data that is still needed. The new file takes the old one's
//! name in a single step: a process that is killed leaves one or the other, and perhaps a part of the new one, which the next one
//! replaces.

use std::fmt::Debug;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use redb::backends::FileBackend;

use crate::error::StoreError;
use crate::log::Medium;
use crate::store::{EARLIER_NAME, FILE_NAME};

/// The name of a new log before it replaces the present one.
const NEXT_NAME: &str = "leadership.log.next";

/// The same of format 2.
const EARLIER_NEXT_NAME: &str = "leadership.redb.next";

/// A place that has one log, and may have a second, new one.
pub(crate) trait Place: Debug + Send + Sync {
    /// Opens the log; `None` if there is none.
    fn log(&self) -> io::Result<Option<Box<dyn Medium>>>;

    /// Creates a new, empty log.
    fn begin(&self) -> io::Result<Box<dyn Medium>>;

    /// Replaces the present log by the one that was begun last, which is already on disk.
    fn replace(&self) -> io::Result<()>;
}

/// A directory that no other process uses.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    /// The file of the earlier formats, which is locked. Earlier releases lock it, too.
    earlier: File,
    /// The locked directory, which still keeps others out if that file is removed.
    lock: Option<File>,
}

impl Directory {
    /// Makes the directory, if there is none, and locks it. Only its owner has access to a new
    /// directory. An existing one may be shared, and keeps its permissions.
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let mut builder = DirBuilder::new();
        builder.recursive(true);
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.create(path).map_err(StoreError::io_at(path))?;
        // The files may come from an earlier release, or be copies, so their permissions are checked.
        let files = [path.join(EARLIER_NAME), path.join(FILE_NAME)];
        files.iter().for_each(|file| own(file, 0o600));
        let directory = Self {
            path: path.to_owned(),
            earlier: lock(&files[0])?,
            lock: lock_directory(path)?,
        };
        for name in [NEXT_NAME, EARLIER_NEXT_NAME] {
            let _none = std::fs::remove_file(path.join(name));
        }
        // The file's name must be as durable as its bytes.
        directory.sync().map_err(StoreError::io_at(path))?;
        // An interrupted start may have created some of the parents, so all of them are synced.
        if !files[1].exists() {
            sync_parents(path).map_err(StoreError::io_at(path))?;
        }
        Ok(directory)
    }

    /// Returns the file of the earlier formats. The directory stays locked when it is closed.
    pub(crate) fn earlier(&self) -> Result<FileBackend, StoreError> {
        let path = self.path.join(EARLIER_NAME);
        let file = self.earlier.try_clone().map_err(StoreError::io_at(&path))?;
        FileBackend::new(file).map_err(|error| StoreError::damaged(&path, error))
    }

    /// Syncs the directory, so that created, renamed and removed names are durable.
    #[cfg(unix)]
    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }

    /// Other systems do not open a directory as a file.
    #[cfg(not(unix))]
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing the file is not enough: a child that another thread starts shares the lock until it runs its program.
        for file in self.lock.iter().chain([&self.earlier]) {
            let _closed_anyway = file.unlock();
        }
    }
}

impl Place for Directory {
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
}

/// Opens and locks a file, and makes it if there is none.
fn lock(path: &Path) -> Result<File, StoreError> {
    loop {
        let file = options().open(path).map_err(StoreError::io_at(path))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => StoreError::InUse {
                path: path.to_owned(),
            },
            TryLockError::Error(error) => StoreError::io_at(path)(error),
        })?;
        // A process of an earlier release may have replaced the file before it let go of the lock.
        if is_at(&file, path).map_err(StoreError::io_at(path))? {
            return Ok(file);
        }
    }
}

/// Locks a directory. Returns `None` if the file system cannot do that.
fn lock_directory(path: &Path) -> Result<Option<File>, StoreError> {
    let Ok(directory) = File::open(path) else {
        return Ok(None);
    };
    match directory.try_lock() {
        Ok(()) => Ok(Some(directory)),
        Err(TryLockError::Error(_)) => Ok(None),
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

/// Takes a file's access rights from all but its owner. A process that may not change them got the file from another owner,
/// who decided otherwise.
#[cfg(unix)]
fn own(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt as _;
    if let Ok(metadata) = path.metadata()
        && metadata.permissions().mode() & 0o077 != 0
    {
        let _refused = std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode));
    }
}

#[cfg(not(unix))]
fn own(_path: &Path, _mode: u32) {}

/// Whether the file still has this name: it may have been replaced since it was opened.
#[cfg(unix)]
fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt as _;
    let own = file.metadata()?;
    match std::fs::metadata(path) {
        Ok(named) => Ok((named.dev(), named.ino()) == (own.dev(), own.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(not(unix))]
fn is_at(_file: &File, _path: &Path) -> io::Result<bool> {
    Ok(true)
}
