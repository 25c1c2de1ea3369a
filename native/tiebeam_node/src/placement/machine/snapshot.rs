//! Writes a snapshot and deletes the commands that it covers. The writer can crash at any point,
//! and the next one cleans up. If two nodes write concurrently, one wins the `snapshot` key and the
//! other deletes its parts.
//!
//! In a full store, the next writer has no room until the leftovers are deleted. A part that is
//! older than the `snapshot` key is safe to delete, because its writer can no longer win that key.
//! Rewriting the key therefore fences all current writers. Before the first snapshot there is no
//! key to rewrite, so abandoned parts stay until that snapshot is written.
//! `tests/vectors/machine_leftovers.txt` has the shared test vectors.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::{Binary, Term};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::log::{Digest, Snapshot, prefixes};
use super::writer;
use crate::cluster::leadership::{Consistency, Expected, Kv, LeadershipError, Limit};

/// Maximum state size, in bytes. Two snapshots plus the uncovered commands fill half of the store.
pub(super) const MAX_BYTES: usize = 8 * 1024 * 1024;

/// Size of each part, which is stored as one value.
const PART_BYTES: usize = 100 * 1024;

/// Maximum number of concurrent writes.
const IN_FLIGHT: usize = 16;

/// Write timeout, long enough for a leader change.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A checkpoint that can be written as a snapshot. It covers `count` commands, up to the batch at
/// `revision`.
#[derive(Debug, Clone)]
pub(super) struct Point {
    pub(super) revision: u64,
    pub(super) count: u64,
    pub(super) bytes: Arc<[u8]>,
    pub(super) digest: Digest,
}

/// Writes a checkpoint as the new snapshot, replacing `latest`.
pub(super) async fn write(
    kv: Kv,
    name: String,
    point: Point,
    latest: Option<Snapshot>,
) -> Result<(), LeadershipError> {
    let kv = kv.timeout(TIMEOUT);
    let result = write_once(&kv, &name, &point, latest.as_ref()).await;
    let is_full = matches!(result, Err(LeadershipError::Full(Limit::Store)));
    let Some(mut latest) = latest.filter(|_| is_full) else {
        return result;
    };
    if leftovers(&kv, &name, &latest).await?.is_empty() {
        return result;
    }
    let (expected, value) = (Expected::Revision(latest.at), latest.to_term());
    latest.at = kv.cas(snapshot_key(&name), expected, &value).await?;
    clean_up(kv.clone(), name.clone(), latest.clone()).await?;
    write_once(&kv, &name, &point, Some(&latest)).await
}

/// Deletes the commands and parts that `latest` supersedes, in case its writer has crashed. Does
/// not disturb a current writer.
pub(super) async fn clean_up(
    kv: Kv,
    name: String,
    latest: Snapshot,
) -> Result<(), LeadershipError> {
    let kv = kv.timeout(TIMEOUT);
    let mut keys = leftovers(&kv, &name, &latest).await?;
    keys.retain(|(key, at)| fate(&name, &latest, key, *at) == Fate::Delete);
    if keys.is_empty() {
        return Ok(());
    }
    // A restore or a forced recovery may have undone the snapshot.
    let linearizable = kv.consistency(Consistency::Linearizable);
    match linearizable.get_term(snapshot_key(&name)).await? {
        Some(stored) if stored.revision == latest.at => delete(&kv, keys).await,
        _ => Ok(()),
    }
}

/// Lists the batches that a snapshot covers, and the parts of all other snapshots.
async fn leftovers(
    kv: &Kv,
    name: &str,
    snapshot: &Snapshot,
) -> Result<Vec<(Vec<u8>, u64)>, LeadershipError> {
    let (prefix, parts) = prefixes(name);
    let mut found = keys(kv, &format!("{prefix}c/")).await?;
    found.extend(keys(kv, &parts).await?);
    found.retain(|(key, at)| fate(name, snapshot, key, *at) != Fate::Keep);
    Ok(found)
}

/// What a snapshot means for a stored key.
#[derive(Debug, PartialEq, Eq)]
enum Fate {
    Keep,
    Delete,
    /// A part whose writer may be running. Delete it only after rewriting the `snapshot` key.
    Fence,
}

fn fate(name: &str, snapshot: &Snapshot, key: &[u8], revision: u64) -> Fate {
    let (prefix, parts) = prefixes(name);
    let is_under = |prefix: &str| key.starts_with(prefix.as_bytes());
    if is_under(&format!("{prefix}c/")) && revision <= snapshot.revision {
        Fate::Delete
    } else if !is_under(&parts) || is_under(&format!("{parts}{}/", snapshot.id)) {
        Fate::Keep
    } else if revision < snapshot.at {
        Fate::Delete
    } else {
        Fate::Fence
    }
}

fn snapshot_key(name: &str) -> String {
    format!("{}snapshot", prefixes(name).0)
}

async fn write_once(
    kv: &Kv,
    name: &str,
    point: &Point,
    latest: Option<&Snapshot>,
) -> Result<(), LeadershipError> {
    let (prefix, parts) = prefixes(name);
    let id = format!("{:016x}-{}", rand::random::<u64>(), writer::OWN);
    let chunks: Vec<Term> = point.bytes.chunks(PART_BYTES).map(Term::binary).collect();
    let snapshot = Snapshot {
        at: 0,
        revision: point.revision,
        count: point.count,
        id: id.clone(),
        parts: chunks.len() as u64,
        bytes: point.bytes.len() as u64,
        digest: point.digest,
    };
    let expected = latest.map_or(Expected::Absent, |latest| Expected::Revision(latest.at));
    let puts = chunks.into_iter().enumerate().map(|(index, chunk)| {
        let (kv, key) = (kv.clone(), format!("{parts}{id}/{index:04}"));
        async move { kv.put_term(key, &chunk).await.map(drop) }
    });
    let own = format!("{parts}{id}/");
    let commit = async {
        all(puts).await?;
        let mut batches = keys(kv, &format!("{prefix}c/")).await?;
        batches.retain(|(_, at)| *at <= point.revision);
        let (own_parts, old_parts): (Vec<_>, Vec<_>) = (keys(kv, &parts).await?.into_iter())
            .partition(|(key, _)| key.starts_with(own.as_bytes()));
        // A forced recovery may have undone either, or another snapshot has covered the batch.
        if own_parts.len() as u64 != snapshot.parts
            || batches.iter().all(|(_, at)| *at != point.revision)
        {
            return Err(LeadershipError::Differs { revision: 0 });
        }
        kv.cas(snapshot_key(name), expected, &snapshot.to_term())
            .await?;
        Ok([batches, old_parts])
    };
    match commit.await {
        Ok([batches, old_parts]) => {
            delete(kv, batches).await?;
            delete(kv, old_parts).await
        }
        Err(error) => {
            // After `Unknown`, the snapshot may have been written, so leave its parts for the next
            // writer to check.
            if !matches!(error, LeadershipError::Unknown) {
                delete(kv, keys(kv, &own).await?).await?;
            }
            Err(error)
        }
    }
}

/// Lists keys and their revisions, including all that this node has written.
async fn keys(kv: &Kv, prefix: &str) -> Result<Vec<(Vec<u8>, u64)>, LeadershipError> {
    let listed = kv.consistency(Consistency::AtLeast(0)).list(prefix).await?;
    Ok(listed
        .into_iter()
        .map(|entry| (entry.key, entry.revision))
        .collect())
}

async fn delete(kv: &Kv, keys: Vec<(Vec<u8>, u64)>) -> Result<(), LeadershipError> {
    all(keys.into_iter().map(|(key, _)| {
        let kv = kv.clone();
        async move { kv.delete(key).await.map(drop) }
    }))
    .await
}

/// Runs all futures with bounded concurrency, and returns the first error.
async fn all<F>(work: impl Iterator<Item = F>) -> Result<(), LeadershipError>
where
    F: Future<Output = Result<(), LeadershipError>> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(IN_FLIGHT));
    let mut tasks = JoinSet::new();
    for future in work {
        let permits = Arc::clone(&permits);
        tasks.spawn(async move {
            let _turn = permits.acquire().await;
            future.await
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.map_err(|_| LeadershipError::Ended)??;
    }
    Ok(())
}

/// Reads a snapshot's state. Returns `None` if parts are missing.
pub(super) async fn read(
    kv: &Kv,
    name: &str,
    snapshot: &Snapshot,
) -> Result<Option<Vec<u8>>, LeadershipError> {
    let (_, parts) = prefixes(name);
    let local = kv.consistency(Consistency::Local);
    let rows = local.list(format!("{parts}{}/", snapshot.id)).await?;
    let mut bytes = Vec::new();
    for row in &rows {
        match row.value_term() {
            Ok(Term::Binary(part)) => bytes.extend_from_slice(Binary::as_slice(&part)),
            _ => return Ok(None),
        }
    }
    let complete = rows.len() as u64 == snapshot.parts && digest(&bytes) == snapshot.digest;
    Ok(complete.then_some(bytes))
}

/// Returns the digest of a state.
pub(super) fn digest(bytes: &[u8]) -> Digest {
    use md5::Digest as _;
    md5::Md5::digest(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftovers_match_shared_vectors() {
        let mut latest = None;
        let number = |word: &str| word.parse().unwrap();
        let vectors = include_str!("../../../tests/vectors/machine_leftovers.txt");
        crate::vectors::replay(vectors, |words| match *words {
            ["snapshot", at, revision, id] => {
                latest = Some(Snapshot {
                    at: number(at),
                    revision: number(revision),
                    count: 1,
                    id: id.into(),
                    parts: 1,
                    bytes: 1,
                    digest: [1; 16],
                });
                "ok".into()
            }
            [key, revision] => {
                let latest = latest.as_ref().unwrap();
                let fate = fate("m", latest, key.as_bytes(), number(revision));
                format!("{fate:?}").to_lowercase()
            }
            _ => panic!("invalid operation: {words:?}"),
        });
    }
}
