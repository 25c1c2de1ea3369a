//! Exports and imports the keys. The format and the rules are in [`backup`].

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tiebeam_core::raft::backup::{self, Plan};
use tiebeam_core::raft::fsm::Expect;
use tiebeam_core::raft::group::{self, Command};
use tiebeam_wire::Term;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::{Consistency, Kv};
use crate::cluster::membership::handle::{DriverRequest, Requester};
use crate::cluster::raft::{LeadershipError, granted};
use crate::resilience::Failure;
use crate::util::private_file::write_private;
use crate::util::time::core_duration;

pub use tiebeam_core::raft::backup::ImportError as BackupError;

/// Maximum number of concurrent writes during an import. They share Raft log syncs.
const MAX_CONCURRENCY: usize = 64;

/// Written and deleted after an import. Running supervisors watch it, and load their children.
const IMPORTED: &str = "tiebeam/imported";

/// What [`Kv::restore`] has done.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The number of keys written.
    pub written: usize,
    /// The keys whose former values are gone, in order. A state machine is listed as
    /// `tiebeam/machine/NAME/`.
    pub replaced: Vec<Vec<u8>>,
}

/// Error returned by [`Kv::import`] and [`Kv::restore`].
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The backup is invalid, or conflicts with an existing key.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A read or write failed. The import can be retried.
    #[error(transparent)]
    Leadership(#[from] LeadershipError),
}

impl Failure for ImportError {
    fn is_retryable(&self) -> bool {
        matches!(self, Self::Leadership(error) if error.is_retryable())
    }

    fn is_outage(&self) -> bool {
        matches!(self, Self::Leadership(error) if error.is_outage())
    }
}

impl ImportError {
    /// Returns the error reason that `Tiebeam.KV.import/3` uses.
    pub(in crate::cluster) fn reason(&self) -> Term {
        match self {
            Self::Backup(BackupError::Conflict(key)) => {
                Term::tuple([Term::atom("conflict"), Term::binary(key)])
            }
            Self::Backup(BackupError::Format(format)) => {
                let format = Term::from(u32::from(*format));
                Term::tuple([Term::atom("unsupported_format"), format])
            }
            Self::Backup(_) => Term::atom("invalid_backup"),
            Self::Leadership(error) => error.reason(),
        }
    }
}

impl Kv {
    /// Returns a point-in-time backup of all keys, for [`Kv::import`]. With [`Consistency::Local`]
    /// it needs no quorum, but may be stale.
    ///
    /// The backup includes state machines and the children of dynamic supervisors, which are stored
    /// as keys. It excludes locks, singletons and names.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn export(&self) -> Result<Vec<u8>, LeadershipError> {
        let (key, read) = (Vec::new(), self.read.into());
        let (sender, receiver) = oneshot::channel();
        let request = DriverRequest {
            command: tiebeam_core::Command::Raft(group::Request {
                command: Command::Get { key, read },
                timeout: core_duration(self.shared.timeout),
            }),
            requester: Requester::Export(sender),
        };
        let sent = self.shared.requests.send(request).await;
        sent.map_err(|_| LeadershipError::Ended)?;
        let (reply, backup) = receiver.await.map_err(|_| LeadershipError::Ended)?;
        granted(reply)?;
        let backup = backup.ok_or(LeadershipError::NoQuorum)?;
        Ok(Arc::unwrap_or_clone(backup))
    }

    /// Writes [a backup](Kv::export) to a file that only its owner can read. An existing file is
    /// replaced once the backup is complete.
    ///
    /// # Errors
    /// A [`LeadershipError`] is wrapped as [`io::ErrorKind::Other`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the file may still be written, but never in part.
    pub async fn export_file(&self, path: impl Into<PathBuf>) -> io::Result<()> {
        let path = path.into();
        let backup = self.export().await.map_err(io::Error::other)?;
        tokio::task::spawn_blocking(move || write_private(&path, &backup)).await?
    }

    /// Imports a backup from [`Kv::export`] or `tiebeam kv export`, and returns the number of keys
    /// written. Keys get new revisions. [`Kv::timeout`] applies to each key.
    ///
    /// No key is overwritten: one that exists with another value is a [`BackupError::Conflict`].
    /// Running dynamic supervisors start the imported children.
    ///
    /// # Cancel safety
    /// The import is not atomic. After an error or a dropped future it can be repeated. Until it is
    /// complete, its state machines fail with [`LeadershipError::Restoring`].
    pub async fn import(&self, backup: &[u8]) -> Result<usize, ImportError> {
        let imported = self.load(backup, backup::plan, Expect::Revision(0));
        Ok(imported.await?.written)
    }

    /// Like [`Kv::import`], for an application that has already written keys. Those of the backup
    /// replace them, and each state machine in the backup replaces the one with its name, also if
    /// that is running. Keys that the backup lacks stay.
    ///
    /// # Cancel safety
    /// See [`Kv::import`].
    pub async fn restore(&self, backup: &[u8]) -> Result<Restored, ImportError> {
        self.load(backup, backup::plan_overwrite, Expect::Anything)
            .await
    }

    async fn load(
        &self,
        backup: &[u8],
        plan: fn(&[u8], &[u8]) -> Result<Plan, BackupError>,
        expect: Expect,
    ) -> Result<Restored, ImportError> {
        let backup = Arc::<[u8]>::from(backup);
        let make_plan = async || {
            let current = self.consistency(Consistency::Linearizable).export().await?;
            let backup = Arc::clone(&backup);
            // Planning reads up to twice the size of a full store.
            let plan = tokio::task::spawn_blocking(move || plan(&backup, &current));
            Ok::<_, ImportError>(plan.await.map_err(|_| LeadershipError::Ended)??)
        };
        let replace = |(key, value)| self.clone().put_key(key, value, Expect::Anything);
        let mut plan = make_plan().await?;
        while expect == Expect::Anything && !plan.suspend.is_empty() {
            run_all(plan.suspend, MAX_CONCURRENCY, replace).await?;
            plan = make_plan().await?;
        }
        let delete = |key| self.clone().delete_key(key);
        let put = |(key, value)| self.clone().put_key(key, value, expect.clone());
        let restored: BTreeSet<_> = plan.ordered.iter().map(|(key, _)| key.clone()).collect();
        let written = async {
            run_all(plan.suspend, MAX_CONCURRENCY, replace).await?;
            run_all(plan.deleted, MAX_CONCURRENCY, delete).await?;
            run_all(plan.unordered, MAX_CONCURRENCY, put).await?;
            run_all(plan.ordered, 1, put).await?;
            for prefix in plan.sweep {
                let rows = self
                    .consistency(Consistency::Linearizable)
                    .list(prefix)
                    .await?;
                let keys = rows.into_iter().map(|row| row.key);
                let strays = keys.filter(|key| !restored.contains(key)).collect();
                run_all(strays, MAX_CONCURRENCY, delete).await?;
            }
            run_all(plan.resume, MAX_CONCURRENCY, replace).await
        };
        let written = written.await;
        // A failed import may have written some children.
        let announced = self.announce_import().await;
        written.and(announced).map(|()| Restored {
            written: plan.written,
            replaced: plan.replaced,
        })
    }

    async fn announce_import(&self) -> Result<(), ImportError> {
        self.put(IMPORTED, &true).await?;
        self.delete(IMPORTED).await?;
        Ok(())
    }

    async fn delete_key(self, key: Vec<u8>) -> Result<(), ImportError> {
        self.delete(key).await?;
        Ok(())
    }

    async fn put_key(
        self,
        key: Vec<u8>,
        value: Vec<u8>,
        expect: Expect,
    ) -> Result<(), ImportError> {
        match self.put_bytes(&key, value.into(), expect).await {
            Ok(_revision) => Ok(()),
            Err(LeadershipError::Differs { .. }) => Err(BackupError::Conflict(key).into()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Runs `write` for each item, and stops at the first error.
async fn run_all<T, F>(
    items: Vec<T>,
    concurrency: usize,
    write: impl Fn(T) -> F,
) -> Result<(), ImportError>
where
    F: Future<Output = Result<(), ImportError>> + Send + 'static,
{
    let (mut items, mut writes) = (items.into_iter(), JoinSet::new());
    loop {
        for item in items.by_ref().take(concurrency - writes.len()) {
            writes.spawn(write(item));
        }
        match writes.join_next().await {
            Some(written) => written.map_err(|_| LeadershipError::Unknown)??,
            None => return Ok(()),
        }
    }
}
