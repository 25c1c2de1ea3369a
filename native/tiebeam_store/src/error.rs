//! Errors of a store.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::record::Malformed;

/// The reason why a store cannot be opened or written. A member must not run without its stored state.
#[derive(Debug)]
#[non_exhaustive]
pub enum StoreError {
    /// The directory or the file cannot be made or read.
    Io {
        /// The directory or the file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// Another process has the store open.
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// Another node wrote the store, or this node for another cluster.
    Foreign {
        /// The file.
        path: PathBuf,
        /// The owner of the store: `node in cluster`.
        owner: String,
        /// The node that tried to open it: `node in cluster`.
        wanted: String,
    },
    /// A later version of Tiebeam wrote the store, in a format that this version does not know.
    Version {
        /// The file.
        path: PathBuf,
        /// The version of the store's format.
        found: u32,
        /// The latest version that this release knows.
        known: u32,
    },
    /// The store is damaged: a bit was flipped, or a part is missing.
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        why: String,
    },
    /// The log is missing from a directory that had one.
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// A write failed. It may be on disk or not, and the store writes nothing more.
    Write {
        /// The file.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// An earlier write failed, so this one was not tried.
    Failed {
        /// The reason why the earlier write failed.
        why: String,
    },
}

impl StoreError {
    /// Adds the path to an error of the system.
    pub(crate) fn io_at(path: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |error| Self::Io {
            path: path.to_owned(),
            error,
        }
    }

    pub(crate) fn damaged(path: &Path, why: impl ToString) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            why: why.to_string(),
        }
    }

    /// Says that a file could not be written.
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
        StoreError::damaged(path, format!("its {} makes no sense", self.0))
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { path, error } => write!(
                f,
                "{}: {error}; the data directory must exist or be one that can be made, and this process must be allowed to write there",
                path.display()
            ),
            Self::InUse { path } => write!(
                f,
                "{} is in use by another process; end that one, or give this node a data directory of its own",
                path.display()
            ),
            Self::Foreign {
                path,
                owner,
                wanted,
            } => write!(
                f,
                "{} belongs to {owner}, this is {wanted}; give this node a data directory of its own, or remove leadership.log \
                 and leadership.redb if that node will never run again",
                path.display()
            ),
            Self::Version { path, found, known } => write!(
                f,
                "{} has format {found}, and this version of Tiebeam knows {known}; start the version that wrote it",
                path.display()
            ),
            Self::Damaged { path, why } => write!(
                f,
                "{} is damaged: {why}; if a majority of the voters is healthy, remove leadership.log \
                 and leadership.redb: this node then rejoins as a new member and copies their data",
                path.display()
            ),
            Self::Missing { path } => write!(
                f,
                "{} is missing, and it holds this node's keys and votes; move it back, or remove \
                 leadership.redb too to start as a new member without data",
                path.display()
            ),
            Self::Write { path, why } => write!(
                f,
                "{} could not be written: {why}; mend the disk and start the node again",
                path.display()
            ),
            Self::Failed { why } => write!(f, "an earlier write failed: {why}"),
        }
    }
}

impl std::error::Error for StoreError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { error, .. } => Some(error),
            _ => None,
        }
    }
}
