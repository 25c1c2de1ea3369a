//! The replica of a supervisor without voters as a resource. Instants are in microseconds, and ages
//! in milliseconds. The typespecs are in `lib/tiebeam/dynamic_supervisor/replica/core.ex`.

use std::sync::Mutex;

use rustler::{Env, Error, NifResult, ResourceArc, Term};
use tiebeam_core::dynamic_supervisor::partition::State;
use tiebeam_core::dynamic_supervisor::replica::{
    Digests, Effect, Entry, Event, Message, Replica, Version,
};
use tiebeam_core::{Instant, NodeName};

use crate::dynamic_supervisor::partition::store::valid_nodes;
use crate::mirror::{FromTerm, ToTerm, mirror};
use crate::terms::node_name;

pub(crate) struct ReplicaResource(Mutex<Replica>);

impl rustler::Resource for ReplicaResource {}

mirror! {
    both Message {
        Merge(sequence, partition, entries),
        Ack(sequence),
        Check(digests),
        SyncRequest(digests),
        SyncReply(digests),
    }
}

mirror! {
    decode Event {
        Timer,
        Request { id, partition, request, wall_clock },
        Members(members = valid_members),
        PeerUp(node),
        PeerSilent(node, timeout),
        PeerDown(node),
        Message(node, message),
        Recover(partition, entries),
        Stop,
        PeerExpected(node),
        FirstSync { replicas = valid_nodes, all_answered },
        KeepInPlace,
    }
}

mirror! {
    encode Effect {
        Send(node, message),
        Reply(id, reply),
        Changed(partition, ids),
        Conflict(partition, id),
        Stored(partition, entry),
        Evicted(partition, id),
        Stopped(nodes),
        Complete(partition, is_complete),
        FirstSyncDone { timed_out },
    }
}

/// `{effects, deadline, backlog?}`, or `nil` if the event is malformed, as a peer's may be.
type Stepped<'a> = Option<(Term<'a>, u64, bool)>;

/// `replica_new(node, now, seed) :: replica`
#[rustler::nif]
fn replica_new(node: Term<'_>, now: u64, seed: u64) -> NifResult<ResourceArc<ReplicaResource>> {
    let replica = Replica::new(node_name(node)?, Instant::from_micros(now), seed);
    Ok(ResourceArc::new(ReplicaResource(Mutex::new(replica))))
}

/// `replica_step(replica, now, event) :: stepped`
#[rustler::nif]
fn replica_step<'a>(
    replica: ResourceArc<ReplicaResource>,
    now: u64,
    event: Term<'a>,
) -> NifResult<Stepped<'a>> {
    step(&replica, now, event)
}

/// Like `replica_step/3`, for an event that concerns many children.
#[rustler::nif(schedule = "DirtyIo")]
fn replica_step_long<'a>(
    replica: ResourceArc<ReplicaResource>,
    now: u64,
    event: Term<'a>,
) -> NifResult<Stepped<'a>> {
    step(&replica, now, event)
}

fn step<'a>(resource: &ReplicaResource, now: u64, term: Term<'a>) -> NifResult<Stepped<'a>> {
    let Ok(event) = Event::from_term(term) else {
        return Ok(None);
    };
    let poisoned = |_| Error::RaiseAtom("panicked_before");
    let mut replica = resource.0.lock().map_err(poisoned)?;
    let mut effects = Vec::new();
    replica.handle(Instant::from_micros(now), event, &mut effects);
    Ok(Some((
        effects.to_term(term.get_env())?,
        replica.deadline().as_micros(),
        replica.has_backlog(),
    )))
}

/// Decodes `[{node, connected?}]`, and skips names that no member can have.
fn valid_members(list: Term<'_>) -> NifResult<Vec<(NodeName, bool)>> {
    let members: Vec<(Term<'_>, bool)> = list.decode()?;
    let decode = |(node, is_connected)| Some((node_name(node).ok()?, is_connected));
    Ok(members.into_iter().filter_map(decode).collect())
}

/// `{with_tombstones, [{partition, digest}]}`
impl FromTerm for Digests {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        let (with_tombstones, partitions): (bool, Vec<(u32, u64)>) = term.decode()?;
        Ok(Self::new(with_tombstones, partitions.into_iter().collect()))
    }
}

impl ToTerm for Digests {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        (self.with_tombstones, Vec::from_iter(&self.partitions)).to_term(env)
    }
}

/// `{id, {generation, counter, node}, {supersedes, max_age, origin, exits}, spec, {state, age}}`
impl FromTerm for Entry {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        let (id, (generation, counter, node), history, spec, state) = FromTerm::from_term(term)?;
        let mut entry = Self::new(id, Version::new(generation, counter, node), spec);
        (entry.supersedes, entry.max_age, entry.origin, entry.exits) = history;
        entry.state = Option::map(state, |(bytes, age)| State::new(bytes, age));
        Ok(entry)
    }
}

impl ToTerm for Entry {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        let version = &self.version;
        let version = (version.generation, version.counter, &version.node);
        let history = (self.supersedes, self.max_age, self.origin, &self.exits);
        let state = self.state.as_ref().map(|state| (&state.bytes, state.age));
        (&self.id, version, history, &self.spec, state).to_term(env)
    }
}
