//! Carries out a partition's store requests, in the format of `Tiebeam.DynamicSupervisor.Store`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tiebeam_core::dynamic_supervisor::MAX_RESERVATIONS;
use tiebeam_core::dynamic_supervisor::partition::{
    Batch, ChildId, Spec, State, StoreReply, StoreRequest,
};
use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{Fence, RequestOptions, Retention};
use tiebeam_wire::{Atom, Pid, Term, value};

use super::child::Child;
use super::partitions::Settings;
use super::{PARTITIONS, prefix};
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::{ClaimRequest, Consistency, Kv, KvEntry, LeadershipError, Token};
use crate::placement::lease::Lease;
use crate::term::name::{Name, term_of};
use crate::util::sync::Mutex;

/// The format number of a stored child. Other formats, which a later release may write, are
/// skipped.
const FORMAT: u32 = 1;

/// The prefix of all supervisors' states, which share the room for bulk writes.
const STATES: &[u8] = b"tiebeam/handoff/";

/// How long a request waits for a leader, or for room in the store. The partition then retries it.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Value of a handoff key: child ids with the argument lists for their next start.
type StoredBatch = Vec<(Term, Term)>;

pub(super) struct Store {
    cluster: ClusterHandle,
    lease: Arc<Lease>,
    child_prefix: Vec<u8>,
    batch_prefix: Vec<u8>,
    claim: Name,
    /// The locks that can reserve children of the partition.
    locks: Vec<Name>,
    /// The process that holds the reservation.
    claimant: Pid,
    /// The index of its lock, and the token.
    reservation: Mutex<Option<(usize, Token)>>,
    /// The revision of the latest write.
    revision: AtomicU64,
}

impl Store {
    pub(super) fn new(settings: &Settings, slot: u32, lease: Arc<Lease>, claimant: Pid) -> Self {
        let lock = |index: u32| {
            let [tiebeam, tag] = ["tiebeam", "reservation"].map(|tag| Atom::of(tag).into());
            let number = slot + index * PARTITIONS;
            Name::tuple(&[tiebeam, tag, settings.name.clone(), number.into()])
        };
        Self {
            cluster: settings.ring_spec.cluster.clone(),
            lease,
            child_prefix: prefix("child", &settings.name, Some(slot)),
            batch_prefix: prefix("handoff", &settings.name, Some(slot)),
            claim: settings.ring_spec.slot(slot),
            locks: (0..MAX_RESERVATIONS).map(lock).collect(),
            claimant,
            reservation: Mutex::default(),
            revision: AtomicU64::new(0),
        }
    }

    /// If it `fills`, a state may use all free space.
    pub(super) async fn execute(
        &self,
        request: StoreRequest,
        fills: bool,
    ) -> Result<StoreReply, LeadershipError> {
        let bulk = || self.fenced().bulk(STATES).filling(fills);
        match request {
            StoreRequest::Load(ids) => return self.load(ids).await,
            StoreRequest::ReadReservation(_) => return self.reserved().map(StoreReply::Reserved),
            StoreRequest::Create(id, spec) => {
                self.put_child(&id, &spec).await?;
                return Ok(StoreReply::Created(0));
            }
            StoreRequest::Update(id, spec) => self.put_child(&id, &spec).await?,
            StoreRequest::Delete(id) | StoreRequest::Abandon(id) => {
                self.record(self.kv(self.fenced()).delete(self.child_key(&id)).await?);
            }
            StoreRequest::Save(batch) => self.put_batch(batch, bulk()).await?,
            StoreRequest::SavePart(batch, following) => {
                self.put_batch(batch, bulk().followed_by(following)).await?
            }
            StoreRequest::Prune(batches) => {
                for batch in batches {
                    self.put_batch(batch, self.fenced()).await?;
                }
            }
            StoreRequest::Reserve(ids) => self.reserve(&ids).await?,
            // Only a partition without voters sends these.
            StoreRequest::Restore(..)
            | StoreRequest::RestoreCopy(..)
            | StoreRequest::Finish(..) => {
                return Ok(StoreReply::Rejected);
            }
        }
        Ok(StoreReply::Done)
    }

    fn child_key(&self, id: &[u8]) -> Vec<u8> {
        [&self.child_prefix, id].concat()
    }

    // ---- reads

    async fn load(&self, ids: Option<Vec<ChildId>>) -> Result<StoreReply, LeadershipError> {
        // A token is the revision of its grant.
        let revision = self
            .revision
            .load(Ordering::Relaxed)
            .max(self.lease.token().0);
        let kv = self
            .cluster
            .kv()
            .consistency(Consistency::AtLeast(revision));
        let reserved = self.reserved()?;
        let mut children = Vec::new();
        // An encoded id is not a prefix of any other.
        for id in ids.unwrap_or_else(|| vec![ChildId::default()]) {
            children.extend(
                kv.list(self.child_key(&id))
                    .await?
                    .iter()
                    .filter_map(parse_child),
            );
        }
        let mut rows = kv.list(&self.batch_prefix).await?;
        rows.sort_by_key(|row| row.revision);
        let batches = rows.iter().map(|row| self.parse_batch(row)).collect();
        Ok(StoreReply::Loaded {
            reserved,
            children,
            batches,
        })
    }

    fn parse_batch(&self, row: &KvEntry) -> Batch {
        let parse = |(id, arguments): (Term, Term)| {
            let state = State::new(value::to_vec(&arguments).ok()?.into(), None);
            Some((Name::try_from(id).ok()?.bytes().clone(), state))
        };
        let states = row.value::<StoredBatch>().unwrap_or_default().into_iter();
        Batch::new(
            row.key[self.batch_prefix.len()..].to_vec(),
            states.filter_map(parse).collect(),
        )
    }

    /// Returns the children that a previous owner still runs.
    fn reserved(&self) -> Result<Vec<ChildId>, LeadershipError> {
        // A table that shows the grant also shows a reservation that preceded it.
        let holder = self.cluster.claims().holder(&self.claim);
        if holder.is_none_or(|holder| holder.token != self.lease.token()) {
            return Err(LeadershipError::NotHeld);
        }
        Ok(self.holders().flat_map(|(_, ids)| ids).collect())
    }

    /// Returns the holder of each reservation, with its children.
    pub(super) fn holders(&self) -> impl Iterator<Item = (Pid, Vec<ChildId>)> {
        let claims = self.cluster.reservations();
        self.locks.iter().filter_map(move |lock| {
            let held = claims.holder(lock)?;
            let ids = held.meta.as_list()?.iter();
            let ids = ids.filter_map(|id| Some(id.as_binary()?.to_vec().into()));
            Some((held.pid.clone(), ids.collect()))
        })
    }

    // ---- writes

    fn fenced(&self) -> RequestOptions {
        let (kind, name, token) = match *self.reservation.lock() {
            Some((index, token)) => (Kind::Lock, &self.locks[index], token),
            None => (Kind::Singleton, &self.claim, self.lease.token()),
        };
        RequestOptions::default().fenced(Fence::new(kind, name.bytes().to_vec(), token.0))
    }

    fn kv(&self, options: RequestOptions) -> Kv {
        self.cluster.kv().timeout(TIMEOUT).with_options(options)
    }

    fn record(&self, revision: u64) {
        self.revision.fetch_max(revision, Ordering::Relaxed);
    }

    async fn put_child(&self, id: &[u8], spec: &Spec) -> Result<(), LeadershipError> {
        let row = (
            FORMAT,
            Child::from_spec(spec).map_err(LeadershipError::Value)?,
        );
        self.record(self.kv(self.fenced()).put(self.child_key(id), &row).await?);
        Ok(())
    }

    /// Stores a batch, or deletes it if it is empty.
    async fn put_batch(
        &self,
        batch: Batch,
        options: RequestOptions,
    ) -> Result<(), LeadershipError> {
        let (kv, key) = (
            self.kv(options),
            [&self.batch_prefix[..], &batch.key].concat(),
        );
        let decode = |(id, state): (ChildId, State)| (term_of(&id), term_of(&state.bytes));
        let states: StoredBatch = batch.states.into_iter().map(decode).collect();
        self.record(match states.is_empty() {
            true => kv.delete(key).await?,
            false => kv.put(key, &states).await?,
        });
        Ok(())
    }

    async fn reserve(&self, ids: &[ChildId]) -> Result<(), LeadershipError> {
        let ids = Term::list(
            ids.iter()
                .map(|id| Term::binary(&id[..]))
                .collect::<Vec<_>>(),
        );
        let holder = (&self.claimant, ids);
        let claims = self.cluster.reservations();
        let reservation = *self.reservation.lock();
        if let Some((index, token)) = reservation {
            let claims = claims.with_options(self.fenced());
            return claims
                .update(&self.locks[index], token, holder, TIMEOUT)
                .await;
        }
        let index = self.free_lock();
        let name = &self.locks[index];
        let claims = claims.with_options(self.fenced().retained(Retention::Session));
        let request = ClaimRequest {
            name,
            holder,
            ttl: None,
            wait: false,
        };
        let token = claims.acquire(request, &self.claimant, TIMEOUT).await?;
        *self.reservation.lock() = Some((index, token));
        Ok(())
    }

    /// Prefers a lock that an attempt with an unknown outcome has acquired. If none is free, the
    /// first one is refused.
    fn free_lock(&self) -> usize {
        let claims = self.cluster.reservations();
        let holder = |lock| claims.holder(lock).map(|held| held.pid);
        let position = |pid: Option<&Pid>| {
            let mut locks = self.locks.iter();
            locks.position(|lock| holder(lock).as_ref() == pid)
        };
        position(Some(&self.claimant))
            .or_else(|| position(None))
            .unwrap_or(0)
    }

    /// Releases the reservation, if there is one, before the node can stop.
    pub(super) async fn release_reservation(&self) {
        let reservation = *self.reservation.lock();
        if let Some((index, token)) = reservation {
            // If this fails, the claimant's exit releases it.
            let _ = self
                .cluster
                .reservations()
                .release(&self.locks[index], token, TIMEOUT)
                .await;
        }
    }
}

fn parse_child(row: &KvEntry) -> Option<(ChildId, Spec)> {
    let (FORMAT, child) = row.value::<(u32, Child)>().ok()? else {
        return None;
    };
    Some((
        Name::from_term(&child.id).ok()?.bytes().clone(),
        child.to_spec().ok()?,
    ))
}

/// Whether a write exceeded a limit, or another node holds the reservation.
pub(super) fn is_rejection(error: &LeadershipError) -> bool {
    use LeadershipError::{Full, Held, TooLong, Value};
    matches!(error, Full(_) | Held { .. } | TooLong { .. } | Value(_))
}
