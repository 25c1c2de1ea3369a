//! Serves the store requests of the local partitions.

use alloc::vec;
use alloc::vec::Vec;

use super::mutation::Mutation;
use super::peer::{HANDOFF_PROBES, Peer, WRITE_PROBES};
use super::{Effect, Entry, MAX_CHILDREN, Replica, Version};
use crate::dynamic_supervisor::partition::{
    Batch, ChildId, RequestId, Spec, StoreReply, StoreRequest,
};
use crate::dynamic_supervisor::replaces;
use crate::time::{Duration, Instant};

/// How long a new replica expects its peers to send a child that a local partition hands off.
const CATCH_UP: Duration = Duration::from_secs(2);

/// A reply that waits for acknowledgements.
#[derive(Debug)]
pub(super) struct PendingWrite {
    request: RequestId,
    reply: StoreReply,
    ids: Vec<ChildId>,
    is_handoff: bool,
}

impl PendingWrite {
    pub(super) fn new(
        id: RequestId,
        request: &StoreRequest,
        reply: StoreReply,
        ids: Vec<ChildId>,
    ) -> Self {
        Self {
            request: id,
            reply,
            ids,
            is_handoff: matches!(request, StoreRequest::Save(_)),
        }
    }

    pub(super) fn ids(&self) -> &[ChildId] {
        &self.ids
    }

    fn is_complete<'a>(
        &self,
        partition: u32,
        mut peers: impl Iterator<Item = &'a Peer> + Clone,
    ) -> bool {
        let has_acked = |peer: &Peer| peer.has_acknowledged(partition, &self.ids);
        if self.is_handoff {
            peers
                .all(|peer| peer.has_missed(HANDOFF_PROBES) || peer.has_acknowledged_all(partition))
        } else {
            peers.clone().any(has_acked) || peers.all(|peer| peer.has_missed(WRITE_PROBES))
        }
    }
}

impl Replica {
    /// Applies a request locally. Returns its reply, and the children that it changed.
    pub(super) fn apply(
        &mut self,
        now: Instant,
        partition: u32,
        request: &StoreRequest,
        wall_clock: u64,
        effects: &mut Vec<Effect>,
    ) -> (StoreReply, Vec<ChildId>) {
        let done = |entry: Option<Entry>| (StoreReply::Done, Vec::from_iter(entry));
        let (reply, entries) = match request {
            StoreRequest::Load(ids) => (self.load(now, partition, ids.as_deref()), Vec::new()),
            StoreRequest::ReadReservation(_) => (StoreReply::Reserved(Vec::new()), Vec::new()),
            StoreRequest::Reserve(_) => done(None),
            StoreRequest::Create(id, spec) => {
                let requested = match spec.generation {
                    _ if self.has_mutation(Mutation::DatesStartsLate) => wall_clock,
                    0 => wall_clock,
                    requested => requested.min(wall_clock),
                };
                let age = Duration::from_millis(wall_clock - requested + 1);
                if self.is_overtaken(now, partition, id, requested, age) {
                    effects.push(Effect::Changed(partition, vec![id.clone()]));
                    return (StoreReply::Created(requested), Vec::new());
                }
                self.create(partition, id, spec, requested)
            }
            StoreRequest::Update(id, spec) => done(self.update(partition, id, spec)),
            StoreRequest::Delete(id) => done(self.delete(partition, id, wall_clock)),
            StoreRequest::Abandon(id) if self.table.is_outdated(partition, id, None) => done(None),
            StoreRequest::Abandon(id) => done(self.abandon(partition, id)),
            StoreRequest::Finish(id, age) => done(self.finish(partition, id, *age, wall_clock)),
            StoreRequest::Restore(id, spec) => self.restore(partition, id, spec, None),
            StoreRequest::RestoreCopy(id, spec, age) => {
                self.restore(partition, id, spec, Some(origin(wall_clock, *age)))
            }
            StoreRequest::Save(batch) => {
                for peer in self.peers.values_mut() {
                    peer.expedite_repair(partition, &self.table);
                }
                self.save(now, partition, batch, wall_clock, effects)
            }
            // An entry holds a state of any size.
            StoreRequest::SavePart(..) => (StoreReply::Rejected, Vec::new()),
            StoreRequest::Prune(batches) => (StoreReply::Done, self.prune(partition, batches)),
        };
        let write = |entry| self.write(partition, entry, effects);
        let ids: Vec<_> = entries.into_iter().map(write).collect();
        if let StoreRequest::Create(..) | StoreRequest::Restore(..) | StoreRequest::RestoreCopy(..) =
            request
            && let [id] = &*ids
        {
            self.table.mark_known(partition, id);
        }
        let needs_load = match request {
            // The writer may have detached, and its successor may run on this node.
            StoreRequest::Save(_) => true,
            StoreRequest::Finish(id, _) => self.table.known_child(partition, id).is_some(),
            _ => false,
        };
        if needs_load && !ids.is_empty() {
            effects.push(Effect::Changed(partition, ids.clone()));
        }
        (reply, ids)
    }

    pub(super) fn complete_writes(&mut self, partition: u32, effects: &mut Vec<Effect>) {
        for write in self.writes.remove(&partition).unwrap_or_default() {
            if write.is_complete(partition, self.peers.values())
                || self.has_mutation(Mutation::RepliesEarly)
            {
                effects.push(Effect::Reply(write.request, write.reply));
            } else {
                self.writes.entry(partition).or_default().push(write);
            }
        }
    }

    pub(super) fn complete_all_writes(&mut self, effects: &mut Vec<Effect>) {
        for partition in self.writes.keys().copied().collect::<Vec<_>>() {
            self.complete_writes(partition, effects);
        }
    }

    fn load(&mut self, now: Instant, partition: u32, ids: Option<&[ChildId]>) -> StoreReply {
        let has_late_peer = self.late_peers.is_waiting(now);
        let mut reserved = Vec::new();
        let mut child = |entry: &Entry| {
            let mut spec = entry.spec.clone()?;
            // A child with a stored state has stopped.
            if has_late_peer && entry.state.is_none() {
                reserved.push(entry.id.clone());
            }
            (spec.generation, spec.supersedes) = (entry.version.generation, entry.supersedes);
            Some((entry.id.clone(), spec))
        };
        let by_id = |id: &ChildId| child(self.table.get(partition, id)?);
        let children: Vec<_> = match ids {
            Some(ids) => ids.iter().filter_map(by_id).collect(),
            None => self.table.entries(partition).filter_map(child).collect(),
        };
        for (id, _) in &children {
            self.table.mark_known(partition, id);
        }
        let is_revocable = |id: &ChildId| {
            self.table
                .get(partition, id)
                .is_some_and(Entry::is_revocable)
        };
        let disputed = self.disputes.ids(now, partition);
        reserved.extend(disputed.filter(|id| is_revocable(id)).cloned());
        StoreReply::Loaded {
            reserved,
            children,
            batches: self.table.batches(partition),
        }
    }

    /// Whether a child that was requested later has been started elsewhere and has ended, while
    /// this start was under way. The start then loses, as if it had been stored in time.
    fn is_overtaken(
        &self,
        now: Instant,
        partition: u32,
        id: &ChildId,
        requested: u64,
        age: Duration,
    ) -> bool {
        let merged = self.table.merged(partition, id);
        merged.is_some_and(|(entry, arrived)| {
            let has_ended = entry.version.counter == Version::DELETED || entry.is_finished();
            let is_deleted = has_ended && entry.version.generation >= requested;
            now.since(arrived) <= age && (is_deleted || entry.is_successor_of(requested))
        })
    }

    /// A child's generation dates from its request, so that a stall does not make it newer.
    fn create(
        &self,
        partition: u32,
        id: &ChildId,
        spec: &Spec,
        requested: u64,
    ) -> (StoreReply, Vec<Entry>) {
        let stored = self.table.get(partition, id);
        let is_new = stored.is_none_or(|entry| entry.spec.is_none());
        if is_new && self.table.child_count() >= MAX_CHILDREN {
            return (StoreReply::Rejected, Vec::new());
        }
        let previous = stored.map_or(0, |entry| entry.version.generation);
        let generation = requested.max(previous.saturating_add(1));
        let version = Version::new(generation, 0, self.me.clone());
        let mut entry = Entry::new(id.clone(), version, Some(spec.clone()));
        match stored.filter(|entry| entry.version.counter != Version::DELETED) {
            _ if self.has_mutation(Mutation::LaterStartWins) => {}
            // This is no replacement: the entry arrived while the partition started its own copy,
            // or is a tombstone that an older copy may have outlived.
            Some(copy) if spec.supersedes < previous => {
                (entry.supersedes, entry.max_age) = (copy.supersedes, copy.max_age);
                if !self.has_mutation(Mutation::ForgetsExits) {
                    entry.exits = copy.next_exits();
                }
                entry.state.clone_from(&copy.state);
                entry.origin = copy.origin.filter(|_| copy.state.is_some());
            }
            _ => entry.supersedes = previous,
        }
        (StoreReply::Created(generation), vec![entry])
    }

    fn update(&self, partition: u32, id: &ChildId, spec: &Spec) -> Option<Entry> {
        let stored = self.table.known_child(partition, id)?;
        let mut entry = stored.next(stored.state.clone(), &self.me);
        entry.spec.as_mut()?.failed_on.clone_from(&spec.failed_on);
        Some(entry)
    }

    fn delete(&self, partition: u32, id: &ChildId, wall_clock: u64) -> Option<Entry> {
        let generation = match self.table.get(partition, id) {
            Some(_) => self.table.known(partition, id)?.version.generation,
            // This replica has restarted, and its peers may still have the child.
            None => wall_clock,
        };
        let version = Version::new(generation, Version::DELETED, self.me.clone());
        let stored = self.table.get(partition, id);
        // A repeated request waits for acknowledgements too.
        let tombstone = stored.filter(|entry| entry.version >= version).cloned();
        tombstone.or_else(|| Some(Entry::new(id.clone(), version, None)))
    }

    fn finish(
        &self,
        partition: u32,
        id: &ChildId,
        age: Duration,
        wall_clock: u64,
    ) -> Option<Entry> {
        let origin = origin(wall_clock, age);
        if self.table.is_outdated(partition, id, Some(origin)) {
            return None;
        }
        let stored = self.table.known(partition, id).filter(|entry| {
            entry.version.counter != Version::DELETED
                && !self.has_mutation(Mutation::ExitEndsOlderCopy)
        });
        match stored {
            Some(entry) if entry.is_finished() && !entry.yields_to(Some(origin)) => {
                Some(entry.clone())
            }
            // An older copy has handed off its state, and the child continues with that.
            Some(entry) if replaces(entry.state.as_ref().and_then(|state| state.age), age) => {
                Some(entry.clone())
            }
            Some(entry) => Some(entry.finish(origin, &self.me)),
            None => self.delete(partition, id, wall_clock),
        }
    }

    fn abandon(&self, partition: u32, id: &ChildId) -> Option<Entry> {
        let stored = self.table.known_child(partition, id)?;
        // A copy has handed off its state since the owner's decision, and continues with that.
        stored.state.is_none().then(|| Entry {
            spec: None,
            ..stored.next(None, &self.me)
        })
    }

    fn restore(
        &mut self,
        partition: u32,
        id: &ChildId,
        spec: &Spec,
        origin: Option<u64>,
    ) -> (StoreReply, Vec<Entry>) {
        let stored = self.table.get(partition, id);
        let mut entry = match stored.filter(|entry| entry.version.generation >= spec.generation) {
            Some(entry)
                if entry.version.counter == Version::DELETED
                    || entry.follows(spec.generation, origin)
                    || (entry.is_finished() && !entry.yields_to(origin)) =>
            {
                self.table.mark_outdated(partition, id, spec.generation);
                return (StoreReply::Rejected, Vec::new());
            }
            Some(entry) if entry.spec.is_some() => return (StoreReply::Done, Vec::new()),
            Some(abandoned) => abandoned.next(None, &self.me),
            None => {
                let version = Version::new(spec.generation, 0, self.me.clone());
                Entry {
                    supersedes: spec.supersedes,
                    ..Entry::new(id.clone(), version, None)
                }
            }
        };
        entry.spec = Some(spec.clone());
        (StoreReply::Done, vec![entry])
    }

    fn save(
        &self,
        now: Instant,
        partition: u32,
        batch: &Batch,
        wall_clock: u64,
        effects: &mut Vec<Effect>,
    ) -> (StoreReply, Vec<Entry>) {
        let mut ids = batch.states.iter().map(|(id, _)| id);
        if now < self.started + CATCH_UP && ids.any(|id| self.table.get(partition, id).is_none()) {
            return (StoreReply::Unavailable, Vec::new());
        }
        let mut entries = Vec::new();
        for (id, state) in &batch.states {
            let Some(stored) = self.table.known(partition, id) else {
                continue;
            };
            let origin = state.age.map(|age| origin(wall_clock, age));
            let is_outdated = self.table.is_outdated(partition, id, origin);
            let is_live = !is_outdated && (stored.spec.is_some() || stored.yields_to(origin));
            let Some(spec) = self.table.spec(partition, id).filter(|_| is_live) else {
                if is_outdated || stored.is_finished() {
                    effects.push(Effect::Conflict(partition, id.clone()));
                }
                continue;
            };
            let competitor = stored.state.as_ref().and_then(|state| state.age);
            if stored
                .state
                .as_ref()
                .is_some_and(|competitor| competitor.bytes != state.bytes)
            {
                effects.push(Effect::Conflict(partition, id.clone()));
            }
            if !replaces(competitor, state.age.unwrap_or(Duration::ZERO)) {
                entries.push(Entry {
                    spec: Some(spec.clone()),
                    origin,
                    ..stored.next(Some(state.clone()), &self.me)
                });
            }
        }
        (StoreReply::Done, entries)
    }

    fn prune(&self, partition: u32, batches: &[Batch]) -> Vec<Entry> {
        let emptied = batches.iter().filter(|batch| batch.states.is_empty());
        let stored = emptied.filter_map(|batch| self.table.by_batch_key(partition, &batch.key));
        stored.map(|entry| entry.next(None, &self.me)).collect()
    }
}

/// The [`Entry::origin`] of a copy of this age.
fn origin(wall_clock: u64, age: Duration) -> u64 {
    wall_clock.saturating_sub(age.as_micros() / 1000)
}
