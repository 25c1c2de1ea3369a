//! A partition's store with voters: local reads, and fenced writes to the Raft group.

use tiebeam_core::dynamic_supervisor::MAX_RESERVATIONS;
use tiebeam_core::dynamic_supervisor::partition::{Batch, ChildId, StoreReply, StoreRequest};
use tiebeam_core::raft::fsm::{Expect, Kind};
use tiebeam_core::raft::group::{self, Command, Fence, RequestOptions, Retention};
use tiebeam_core::{Answer, Duration};

use super::codec::{
    child_id, decode_batch, decode_claim, decode_spec, encode_batch, encode_claim, encode_spec,
};
use super::{Key, Message, Pid};
use crate::ownership::World;

const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a bulk write waits for room.
const BULK_TIMEOUT: Duration = Duration::from_secs(1);

/// The distance between the numbers of a partition's locks.
const LOCK_STRIDE: usize = 16;

pub(super) struct RaftStore {
    runner: Pid,
    slot: u8,
    /// The partition's claim, or the reservation once that is held.
    fence: Fence,
    /// The lock for the reservation.
    lock: u8,
    pending: Option<StoreRequest>,
}

impl RaftStore {
    pub(super) fn new(runner: Pid, slot: usize, token: u64) -> Self {
        let slot = slot as u8;
        let fence = Fence::new(Kind::Singleton, vec![slot], token);
        Self {
            runner,
            slot,
            fence,
            lock: slot,
            pending: None,
        }
    }

    pub(super) fn token(&self) -> u64 {
        self.fence.token
    }

    fn has_reservation(&self) -> bool {
        self.fence.kind == Kind::Lock
    }

    /// Adopts the token of the partition's claim.
    pub(super) fn resume(&mut self, world: &mut World, token: u64) {
        if !self.has_reservation() && token != self.fence.token {
            world.check_session_end(self.runner.node);
            self.fence.token = token;
        }
    }

    pub(super) fn request(&mut self, world: &mut World, request: StoreRequest) {
        let (node, slot) = (self.runner.node, self.slot.into());
        let reply = match request {
            StoreRequest::Load(ids) => world.load_keys(node, slot, ids.as_deref()),
            StoreRequest::ReadReservation(_) => StoreReply::Reserved(world.reservation(node, slot)),
            StoreRequest::Prune(batches) if batches.is_empty() => StoreReply::Done,
            write => return self.write(world, write),
        };
        world.send(self.runner, Message::Stored(reply));
    }

    fn write(&mut self, world: &mut World, request: StoreRequest) {
        let mut options = RequestOptions::default().fenced(self.fence.clone());
        let (mut timeout, expect) = (TIMEOUT, Expect::Anything);
        let command = match &request {
            StoreRequest::Create(id, spec) | StoreRequest::Update(id, spec) => {
                let (key, value) = (Key::Child.with(id), encode_spec(spec));
                Command::Put { key, value, expect }
            }
            StoreRequest::Delete(id) | StoreRequest::Abandon(id) => {
                let key = Key::Child.with(id);
                Command::Delete { key, expect }
            }
            StoreRequest::Save(batch) => {
                (options, timeout) = (options.bulk(Key::Handoff.with(&[])), BULK_TIMEOUT);
                self.replace_batch(batch)
            }
            StoreRequest::SavePart(batch, following) => {
                options = options.bulk(Key::Handoff.with(&[])).followed_by(*following);
                timeout = BULK_TIMEOUT;
                self.replace_batch(batch)
            }
            StoreRequest::Prune(batches) => self.replace_batch(&batches[0]),
            StoreRequest::Reserve(ids) if self.has_reservation() => Command::Update {
                kind: Kind::Lock,
                name: vec![self.lock],
                token: self.fence.token,
                value: encode_claim(world, self.runner, &ids.concat()),
            },
            StoreRequest::Reserve(ids) => {
                self.lock = self.free_lock(world) as u8;
                options = options.retained(Retention::Session);
                Command::Acquire {
                    kind: Kind::Lock,
                    name: vec![self.lock],
                    value: encode_claim(world, self.runner, &ids.concat()),
                    ttl: None,
                    pid: self.runner.encode(),
                    wait: false,
                }
            }
            other => unreachable!("unexpected request with voters: {other:?}"),
        };
        self.pending = Some(request);
        world.submit(self.runner, group::Request { command, timeout }, options);
    }

    /// Prefers a lock that an attempt with an unknown outcome has acquired.
    fn free_lock(&self, world: &World) -> usize {
        let claims = &world.nodes[self.runner.node].tables.claims;
        let holder = |lock| {
            claims
                .get(&(Kind::Lock, lock))
                .map(|it| decode_claim(&it.value).0)
        };
        let find = |pid| locks(self.slot.into()).find(|lock| holder(*lock) == pid);
        (find(Some(self.runner)).or_else(|| find(None))).unwrap_or(self.slot.into())
    }

    fn replace_batch(&self, batch: &Batch) -> Command {
        let key = [Key::Handoff.with(&[self.slot]), batch.key.clone()].concat();
        let (value, expect) = (encode_batch(batch), Expect::Anything);
        match batch.states.is_empty() {
            true => Command::Delete { key, expect },
            false => Command::Put { key, value, expect },
        }
    }

    /// Returns the reply to the pending request, once it is complete.
    pub(super) fn on_server_reply(
        &mut self,
        world: &mut World,
        reply: Answer,
    ) -> Option<StoreReply> {
        let request = self.pending.take().expect("a write is in flight");
        let index = match reply {
            Answer::Raft(group::Answer::Done(index)) => index,
            Answer::Raft(group::Answer::Held { .. }) => return Some(StoreReply::Rejected),
            Answer::Raft(group::Answer::Full(_)) => {
                world.counters.count("writes to a full store");
                return Some(StoreReply::Rejected);
            }
            _ => return Some(StoreReply::Unavailable),
        };
        match request {
            StoreRequest::Create(..) => return Some(StoreReply::Created(0)),
            StoreRequest::Prune(mut batches) => {
                self.request(world, StoreRequest::Prune(batches.split_off(1)));
                return None;
            }
            StoreRequest::Reserve(_) if !self.has_reservation() => {
                self.fence = Fence::new(Kind::Lock, vec![self.lock], index);
            }
            _ => {}
        }
        Some(StoreReply::Done)
    }
}

fn locks(slot: usize) -> impl Iterator<Item = usize> {
    (0..MAX_RESERVATIONS as usize).map(move |index| slot + index * LOCK_STRIDE)
}

impl World {
    /// The holders of a partition's reservations, with their children.
    pub(super) fn reservers(&self, node: usize, slot: usize) -> impl Iterator<Item = (Pid, &[u8])> {
        let claims = &self.nodes[node].tables.claims;
        let held = locks(slot).filter_map(|lock| claims.get(&(Kind::Lock, lock)));
        held.map(|claim| decode_claim(&claim.value))
    }

    fn reservation(&self, node: usize, slot: usize) -> Vec<ChildId> {
        let ids = self.reservers(node, slot).flat_map(|(_, ids)| ids);
        ids.copied().map(child_id).collect()
    }

    pub(crate) fn load_keys(
        &self,
        node: usize,
        slot: usize,
        ids: Option<&[ChildId]>,
    ) -> StoreReply {
        let (mut children, mut batches) = (Vec::new(), Vec::new());
        for (key, stored) in &self.nodes[node].tables.keys {
            if key[0] == Key::Child as u8 && self.plan.slot(key[1]) == slot {
                children.push((
                    child_id(key[1]),
                    decode_spec(&self.plan, key[1], &stored.value),
                ));
            } else if let Some(key) = key.strip_prefix(&[Key::Handoff as u8, slot as u8]) {
                batches.push((stored.revision, decode_batch(key, &stored.value)));
            }
        }
        children.retain(|(id, _)| ids.is_none_or(|ids| ids.contains(id)));
        batches.sort_by_key(|(revision, _)| *revision);
        StoreReply::Loaded {
            reserved: self.reservation(node, slot),
            children,
            batches: batches.into_iter().map(|(_, batch)| batch).collect(),
        }
    }
}
