//! Store errors.

use std::io;
use std::path::{Path, PathBuf};

use crate::record::Malformed;

/// Error returned when opening or writing a store fails. A member must not run without its stored
/// state.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Failed to create or read the directory or a file.
    #[error(
        "failed to access {}: {error}; the data directory must exist or be creatable, and be \
         writable by this process",
        .path.display()
    )]
    Io {
        /// The directory or the file.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        error: io::Error,
    },
    /// Another process has the store open.
    #[error(
        "{} is in use by another process; stop that process, or give this node its own data \
         directory",
        .path.display()
    )]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// The store belongs to another cluster, or the node has no name.
    #[error(
        "{} belongs to {owner}, not to {wanted}; start this node with a name and the same cluster \
         identity, or give it another data directory",
        .path.display()
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The owner of the store: `node in cluster`.
        owner: String,
        /// The node that tried to open it: `node in cluster`.
        wanted: String,
    },
    /// A newer Tiebeam release wrote the store in an unsupported format.
    #[error(
        "unsupported format {found} in {}: this Tiebeam version supports up to {known}; run the \
         version that wrote it",
        .path.display()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The version of the store's format.
        found: u32,
        /// The latest format version that this release supports.
        known: u32,
    },
    /// The store is corrupt, for example by a bit flip or truncation.
    #[error(
        "{} is damaged: {why}; if a majority of the voters is healthy, remove leadership.log and \
         leadership.redb: this node then rejoins as a new member and copies their data",
        .path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        why: String,
    },
    /// The log is missing from a directory that had one.
    #[error(
        "{} is missing, and it holds this node's keys and votes; move it back, or remove \
         leadership.redb too to start as a new member without data",
        .path.display()
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// A write failed, and may or may not be durable. The store rejects further writes.
    #[error(
        "failed to write {}: {why}; fix the disk and restart the node",
        .path.display()
    )]
    Write {
        /// The file.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// An earlier write failed, so this one was not attempted.
    #[error("an earlier write failed: {why}")]
    Failed {
        /// Why the earlier write failed.
        why: String,
    },
    /// The write needs a new file, but the process has run out of file descriptors. Nothing was
    /// written, and the store stays usable: repeat the write before any later one.
    #[error("failed to open a new log file for lack of file descriptors; retry the write")]
    Shortage,
}

impl StoreError {
    /// Adds the path to an I/O error.
    pub(crate) fn io_at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io {
            path: path.to_owned(),
            error,
        }
    }

    pub(crate) fn damaged(path: &Path, reason: impl ToString) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            why: reason.to_string(),
        }
    }

    /// Wraps an error as a failed write to `path`.
    pub(crate) fn unwritten<E: ToString>(path: &Path) -> impl Fn(E) -> Self {
        move |error| Self::Write {
            path: path.to_owned(),
            why: error.to_string(),
        }
    }
}

impl Malformed {
    /// Adds the path of the file.
    pub(crate) fn at(self, path: &Path) -> StoreError {
        StoreError::damaged(path, format!("malformed {}", self.0))
    }
}
