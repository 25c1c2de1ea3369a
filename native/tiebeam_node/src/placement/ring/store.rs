//! Keeps the state of a partition in the Raft group while it moves, in the format of
//! `Tiebeam.Ring.Store`. Requests are fenced by the claim, and retried until the store answers.
//!
//! Part 0 is written first, and deleting it invalidates the state. The other parts are then
//! *leftovers*, which are deleted in the background, or else by the next load or save.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use tiebeam_core::dynamic_supervisor::parts::{self, Part};
use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{Fence, RequestOptions};
use tiebeam_wire::Term;
use tokio::time::sleep;

use crate::cluster::raft::{Consistency, Expected, Kv, KvEntry, LeadershipError};
use crate::placement::lease::Lease;
use crate::placement::spec::Spec;
use crate::term::name::Name;
use crate::util::log::debug;

/// The prefix of all handed-off states, which share the room for bulk writes.
const STATES: &[u8] = b"tiebeam/handoff/";

/// How long a request waits for a leader, or for room in the store.
const TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_DELAY: Duration = Duration::from_millis(20);

/// What the store has for a partition.
pub(super) enum Stored {
    Nothing,
    Incomplete,
    State {
        bytes: Vec<u8>,
        is_from_beam: bool,
    },
    /// The ring has states that were stored with this partition count.
    OtherCount(u32),
}

pub(super) struct Store {
    spec: Arc<Spec>,
    partition: u32,
    kv: Kv,
    lease: Arc<Lease>,
    written: AtomicU64,
    /// Whether the state may use all free space.
    pub(super) fills: AtomicBool,
    /// Whether the last write has found no room.
    pub(super) is_full: AtomicBool,
}

fn ring_prefix(ring: &Name) -> Vec<u8> {
    [STATES, ring.bytes(), b"/"].concat()
}

pub(super) fn prefix(ring: &Name, partition: u32) -> Vec<u8> {
    [ring_prefix(ring), format!("{partition}/part/").into_bytes()].concat()
}

/// The key that exists once a partition has had a state, so that a start without one is a loss.
pub(super) fn started_key(ring: &Name, partition: u32) -> Vec<u8> {
    let end = format!("/{partition}/started");
    let name: &[u8] = ring.bytes();
    [b"tiebeam/ring/", name, end.as_bytes()].concat()
}

pub(super) fn is_first(row: &KvEntry) -> bool {
    row.key.ends_with(b"/part/0")
}

/// Deletes a part, and returns whether a later one has replaced it. This needs no fence, because a
/// later state has other revisions.
pub(super) async fn delete_unchanged(
    kv: &Kv,
    key: &[u8],
    revision: u64,
) -> Result<bool, LeadershipError> {
    match kv.delete_if(key, Expected::Revision(revision)).await {
        Ok(_) => Ok(false),
        Err(LeadershipError::Differs { revision }) => Ok(revision != 0),
        Err(error) => Err(error),
    }
}

/// Calls `read` with the parts in these rows.
fn with_parts<'a, T>(
    rows: impl Iterator<Item = &'a KvEntry>,
    read: impl FnOnce(&[Part<'_>]) -> T,
) -> T {
    let values: Vec<Term> = rows.flat_map(KvEntry::value_term).collect();
    let values = values.iter().filter_map(Term::as_binary);
    let parts: Vec<_> = values.flat_map(|it| Part::decode(it.as_slice())).collect();
    read(&parts)
}

impl Store {
    pub(super) fn new(spec: &Arc<Spec>, partition: u32, lease: Arc<Lease>) -> Self {
        Self {
            spec: Arc::clone(spec),
            partition,
            kv: spec.cluster.kv().timeout(TIMEOUT),
            lease,
            written: AtomicU64::new(0),
            fills: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
        }
    }

    /// The number of writes so far.
    pub(super) fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    fn key(&self, partition: u32, index: usize) -> Vec<u8> {
        let prefix = prefix(&self.spec.name, partition);
        [prefix, index.to_string().into_bytes()].concat()
    }

    /// The key of the partition count with which a state was last stored.
    fn count_key(&self) -> Vec<u8> {
        let name: &[u8] = self.spec.name.bytes();
        [b"tiebeam/ring/", name, b"/partitions"].concat()
    }

    /// With `checks_ring`, a state of any partition can show another count.
    pub(super) async fn load(&self, checks_ring: bool) -> Stored {
        let rows = self.rows(self.current()).await;
        let mut other_count = self.other_count_in(&rows);
        if other_count.is_none() && checks_ring {
            other_count = self.other_count().await;
        }
        if let Some(count) = other_count {
            return Stored::OtherCount(count);
        }
        if !rows.iter().any(is_first) {
            self.delete_leftovers(rows);
            return Stored::Nothing;
        }
        with_parts(rows.iter(), |parts| match parts::join(parts) {
            Some(bytes) => Stored::State {
                bytes,
                is_from_beam: parts.iter().any(|it| it.write & parts::BEAM_WRITE != 0),
            },
            None => Stored::Incomplete,
        })
    }

    /// The keys of a partition may be in the state of any other that was stored with another count.
    /// The ring's states are all read only if a sample has no such count.
    async fn other_count(&self) -> Option<u32> {
        let last = self.last_count().await;
        let last = last.filter(|last| *last != self.spec.slots)?;
        let sample = self.key(self.partition.checked_rem(last)?, 0);
        for prefix in [sample, ring_prefix(&self.spec.name)] {
            let count = self.other_count_in(&self.list(&prefix, self.current()).await);
            if count.is_some() {
                return count;
            }
        }
        None
    }

    /// A part's owner is the count. Release 0.2.0 leaves it empty.
    fn other_count_in(&self, rows: &[KvEntry]) -> Option<u32> {
        with_parts(rows.iter().filter(|row| is_first(row)), |parts| {
            let counts = parts.iter().flat_map(|part| part.owner.try_into());
            let mut counts = counts.map(u32::from_be_bytes);
            counts.find(|count| *count != self.spec.slots)
        })
    }

    async fn last_count(&self) -> Option<u32> {
        let (kv, key) = (self.kv.consistency(self.current()), self.count_key());
        let count = self.retry(|| kv.get_term(&key)).await?;
        u32::try_from(count.value.as_integer()?).ok()
    }

    /// Stores a state. If the future is dropped, [`invalidate`](Self::invalidate) must precede any
    /// request.
    pub(super) async fn save(&self, state: &[u8]) {
        for row in self.rows(Consistency::Linearizable).await {
            self.delete(&row.key).await;
        }
        let count = self.spec.slots;
        if self.last_count().await != Some(count) {
            self.put(&self.count_key(), &count.into(), |it| it).await;
        }
        let write = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (owner, write) = (count.to_be_bytes(), write.as_micros() as u64);
        let parts = (0..).map_while(|index| Part::of(&owner, write, state, index));
        for (index, part) in parts.enumerate() {
            let (key, value) = (self.key(self.partition, index), Term::binary(part.encode()));
            let bulk = |it: RequestOptions| it.bulk(STATES).followed_by(part.following());
            self.put(&key, &value, bulk).await;
        }
    }

    /// Records that the partition has a state, if there is room. Returns whether it had one before.
    pub(super) async fn mark_started(&self) -> bool {
        let key = started_key(&self.spec.name, self.partition);
        let is_marked = !self.list(&key, self.current()).await.is_empty();
        let put = || async {
            let kv = self.kv.with_options(self.fenced());
            match kv.put_term(&key, &Term::atom("true")).await {
                Ok(_) | Err(LeadershipError::Full(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        if !is_marked {
            self.retry(put).await;
        }
        is_marked
    }

    /// Invalidates the state, and does not wait for the leftovers to be deleted.
    pub(super) async fn invalidate(&self) {
        let revision = self.delete(&self.key(self.partition, 0)).await;
        self.delete_leftovers(self.rows(Consistency::AtLeast(revision)).await);
    }

    fn delete_leftovers(&self, rows: Vec<KvEntry>) {
        if rows.is_empty() {
            return;
        }
        let keys: Vec<_> = rows.into_iter().map(|it| (it.key, it.revision)).collect();
        let kv = self.spec.cluster.kv();
        self.spec.node().runtime().services().spawn(async move {
            for (key, revision) in keys {
                if let Err(error) = delete_unchanged(&kv, &key, revision).await {
                    return debug!("failed to delete the parts of a restored state: {error}");
                }
            }
        });
    }

    async fn put(&self, key: &[u8], value: &Term, set: impl Fn(RequestOptions) -> RequestOptions) {
        let put = || async {
            let options = set(self.fenced()).filling(self.fills.load(Relaxed));
            let result = self.kv.with_options(options).put_term(key, value).await;
            let is_full = matches!(result, Err(LeadershipError::Full(_)));
            self.is_full.store(is_full, Relaxed);
            result
        };
        self.retry(put).await;
        self.written.fetch_add(1, Relaxed);
    }

    async fn delete(&self, key: &[u8]) -> u64 {
        let delete = || async { self.kv.with_options(self.fenced()).delete(key).await };
        let revision = self.retry(delete).await;
        self.written.fetch_add(1, Relaxed);
        revision
    }

    /// The token is the revision of the claim, and the previous owner's writes precede it.
    fn current(&self) -> Consistency {
        Consistency::AtLeast(self.lease.token().0)
    }

    async fn rows(&self, read: Consistency) -> Vec<KvEntry> {
        let prefix = prefix(&self.spec.name, self.partition);
        self.list(&prefix, read).await
    }

    async fn list(&self, prefix: &[u8], read: Consistency) -> Vec<KvEntry> {
        let kv = self.kv.consistency(read);
        self.retry(|| kv.list(prefix)).await
    }

    fn fenced(&self) -> RequestOptions {
        let claim = self.spec.slot(self.partition).bytes().to_vec();
        RequestOptions::default().fenced(Fence::new(Kind::Singleton, claim, self.lease.token().0))
    }

    async fn retry<T, F>(&self, request: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, LeadershipError>>,
    {
        loop {
            self.lease.valid().await;
            match request().await {
                Ok(result) => return result,
                Err(error) => debug!("retrying a request for a partition's state: {error}"),
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
