//! The replica of a supervisor without voters as a resource. Instants are in microseconds, and ages
//! in milliseconds. The typespecs are in `lib/tiebeam/dynamic_supervisor/replica/core.ex`.

use std::sync::Mutex;

use rustler::{Atom, Binary, Env, Error, NifResult, NifTaggedEnum, ResourceArc, Term};
use tiebeam_core::dynamic_supervisor::partition::{State, StoreReply, StoreRequest};
use tiebeam_core::dynamic_supervisor::replica::{
    Digests, Effect, Entry, Event, Message, Replica, Version,
};
use tiebeam_core::{Duration, Instant};

use crate::dynamic_supervisor::millis;
use crate::dynamic_supervisor::partition::store::{
    ReplyTerm, RequestTerm, SpecTerm, decode_batch, decode_id, decode_ids, decode_nodes,
    decode_spec, encode_batch, encode_ids, encode_spec,
};
use crate::placement::atoms_of;
use crate::terms::{binary, node_atom, node_name};

pub(crate) struct ReplicaResource(Mutex<Replica>);

impl rustler::Resource for ReplicaResource {}

/// `{id, {generation, counter, node}, {supersedes, max_age, origin, exits}, spec, {state, age}}`
type EntryTerm<'a> = (
    Binary<'a>,
    (u64, u64, Term<'a>),
    (u64, u64, Option<u64>, Vec<(u64, u64)>),
    Option<SpecTerm<'a>>,
    Option<(Binary<'a>, Option<u64>)>,
);

/// `{with_tombstones, [{partition, digest}]}`
type DigestsTerm = (bool, Vec<(u32, u64)>);

#[derive(NifTaggedEnum)]
enum MessageTerm<'a> {
    Merge(u64, u32, Vec<EntryTerm<'a>>),
    Ack(u64),
    Check(DigestsTerm),
    SyncRequest(DigestsTerm),
    SyncReply(DigestsTerm),
}

#[derive(NifTaggedEnum)]
enum EventTerm<'a> {
    Timer,
    Request(u64, u32, RequestTerm<'a>, u64),
    Members(Vec<(Term<'a>, bool)>),
    PeerUp(Term<'a>),
    PeerSilent(Term<'a>, u64),
    PeerDown(Term<'a>),
    Message(Term<'a>, MessageTerm<'a>),
    Recover(u32, Vec<EntryTerm<'a>>),
    Stop,
    PeerExpected(Term<'a>),
    FirstSync(Term<'a>, bool),
    KeepInPlace,
}

#[derive(NifTaggedEnum)]
#[allow(clippy::large_enum_variant, reason = "`Stored` is the most frequent")]
enum EffectTerm<'a> {
    Send(Atom, MessageTerm<'a>),
    Reply(u64, ReplyTerm<'a>),
    Changed(u32, Vec<Binary<'a>>),
    Conflict(u32, Binary<'a>),
    Stored(u32, EntryTerm<'a>),
    Evicted(u32, Binary<'a>),
    Stopped(Vec<Atom>),
    Complete(u32, bool),
    FirstSyncDone(bool),
}

/// `{effects, deadline, backlog?}`, or `nil` if the event is malformed, as a peer's may be.
type Stepped<'a> = Option<(Vec<EffectTerm<'a>>, u64, bool)>;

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
    let Ok(event) = term.decode().and_then(decode_event) else {
        return Ok(None);
    };
    let poisoned = |_| Error::RaiseAtom("panicked_before");
    let mut replica = resource.0.lock().map_err(poisoned)?;
    let mut effects = Vec::new();
    replica.handle(Instant::from_micros(now), event, &mut effects);
    let encode = |effect| encode_effect(term.get_env(), effect);
    let effects = effects.into_iter().map(encode).collect::<NifResult<_>>()?;
    Ok(Some((
        effects,
        replica.deadline().as_micros(),
        replica.has_backlog(),
    )))
}

fn decode_event(event: EventTerm<'_>) -> NifResult<Event> {
    Ok(match event {
        EventTerm::Timer => Event::Timer,
        EventTerm::Request(id, partition, request, wall_clock) => Event::Request {
            id,
            partition,
            request: decode_request(request),
            wall_clock,
        },
        EventTerm::Members(members) => {
            let decode = |(node, is_connected)| Some((node_name(node).ok()?, is_connected));
            Event::Members(members.into_iter().filter_map(decode).collect())
        }
        EventTerm::PeerUp(node) => Event::PeerUp(node_name(node)?),
        EventTerm::PeerSilent(node, timeout) => {
            Event::PeerSilent(node_name(node)?, Duration::from_millis(timeout))
        }
        EventTerm::PeerDown(node) => Event::PeerDown(node_name(node)?),
        EventTerm::Message(node, term) => Event::Message(node_name(node)?, decode_message(term)?),
        EventTerm::Recover(partition, terms) => Event::Recover(partition, decode_entries(terms)?),
        EventTerm::Stop => Event::Stop,
        EventTerm::PeerExpected(node) => Event::PeerExpected(node_name(node)?),
        EventTerm::FirstSync(replicas, all_answered) => Event::FirstSync {
            replicas: decode_nodes(replicas),
            all_answered,
        },
        EventTerm::KeepInPlace => Event::KeepInPlace,
    })
}

fn encode_effect(env: Env<'_>, effect: Effect) -> NifResult<EffectTerm<'_>> {
    Ok(match effect {
        Effect::Send(node, message) => {
            EffectTerm::Send(node_atom(env, &node)?, encode_message(env, message)?)
        }
        Effect::Reply(id, reply) => EffectTerm::Reply(id, encode_reply(env, reply)?),
        Effect::Changed(partition, ids) => EffectTerm::Changed(partition, encode_ids(env, &ids)),
        Effect::Conflict(partition, id) => EffectTerm::Conflict(partition, binary(env, &id)),
        Effect::Stored(partition, entry) => {
            EffectTerm::Stored(partition, encode_entry(env, entry)?)
        }
        Effect::Evicted(partition, id) => EffectTerm::Evicted(partition, binary(env, &id)),
        Effect::Stopped(nodes) => EffectTerm::Stopped(atoms_of(env, &nodes)?),
        Effect::Complete(partition, is_complete) => EffectTerm::Complete(partition, is_complete),
        Effect::FirstSyncDone { timed_out } => EffectTerm::FirstSyncDone(timed_out),
    })
}

fn decode_request(request: RequestTerm<'_>) -> StoreRequest {
    match request {
        RequestTerm::Load(ids) => StoreRequest::Load(ids.map(decode_ids)),
        RequestTerm::ReadReservation(ids) => StoreRequest::ReadReservation(decode_ids(ids)),
        RequestTerm::Create(id, spec) => StoreRequest::Create(decode_id(id), decode_spec(spec)),
        RequestTerm::Update(id, spec) => StoreRequest::Update(decode_id(id), decode_spec(spec)),
        RequestTerm::Delete(id) => StoreRequest::Delete(decode_id(id)),
        RequestTerm::Abandon(id) => StoreRequest::Abandon(decode_id(id)),
        RequestTerm::Restore(id, spec) => StoreRequest::Restore(decode_id(id), decode_spec(spec)),
        RequestTerm::Finish(id, age) => {
            StoreRequest::Finish(decode_id(id), Duration::from_millis(age))
        }
        RequestTerm::RestoreCopy(id, spec, age) => {
            StoreRequest::RestoreCopy(decode_id(id), decode_spec(spec), Duration::from_millis(age))
        }
        RequestTerm::Save(batch) => StoreRequest::Save(decode_batch(batch)),
        RequestTerm::Prune(all) => StoreRequest::Prune(all.into_iter().map(decode_batch).collect()),
        RequestTerm::Reserve(ids) => StoreRequest::Reserve(decode_ids(ids)),
        RequestTerm::SavePart(batch, rest) => StoreRequest::SavePart(decode_batch(batch), rest),
    }
}

fn encode_reply(env: Env<'_>, reply: StoreReply) -> NifResult<ReplyTerm<'_>> {
    Ok(match reply {
        StoreReply::Done => ReplyTerm::Done,
        StoreReply::Created(generation) => ReplyTerm::Created(generation),
        StoreReply::Loaded {
            reserved,
            children,
            batches,
        } => {
            let children = children
                .iter()
                .map(|(id, spec)| Ok((binary(env, id), encode_spec(env, spec)?)));
            let batches = batches.iter().map(|batch| encode_batch(env, batch));
            ReplyTerm::Loaded(
                encode_ids(env, &reserved),
                children.collect::<NifResult<_>>()?,
                batches.collect(),
            )
        }
        StoreReply::Reserved(ids) => ReplyTerm::Reserved(encode_ids(env, &ids)),
        StoreReply::Rejected => ReplyTerm::Rejected,
        StoreReply::Unavailable => ReplyTerm::Unavailable,
    })
}

fn decode_message(message: MessageTerm<'_>) -> NifResult<Message> {
    let digests = |term: DigestsTerm| Digests::new(term.0, term.1.into_iter().collect());
    Ok(match message {
        MessageTerm::Merge(sequence, partition, entries) => {
            Message::Merge(sequence, partition, decode_entries(entries)?)
        }
        MessageTerm::Ack(sequence) => Message::Ack(sequence),
        MessageTerm::Check(term) => Message::Check(digests(term)),
        MessageTerm::SyncRequest(term) => Message::SyncRequest(digests(term)),
        MessageTerm::SyncReply(term) => Message::SyncReply(digests(term)),
    })
}

fn encode_message(env: Env<'_>, message: Message) -> NifResult<MessageTerm<'_>> {
    let term = |digests: Digests| (digests.with_tombstones, Vec::from_iter(digests.partitions));
    Ok(match message {
        Message::Merge(sequence, partition, entries) => {
            let entries = entries.into_iter().map(|entry| encode_entry(env, entry));
            MessageTerm::Merge(sequence, partition, entries.collect::<NifResult<_>>()?)
        }
        Message::Ack(sequence) => MessageTerm::Ack(sequence),
        Message::Check(digests) => MessageTerm::Check(term(digests)),
        Message::SyncRequest(digests) => MessageTerm::SyncRequest(term(digests)),
        Message::SyncReply(digests) => MessageTerm::SyncReply(term(digests)),
    })
}

fn decode_entries(terms: Vec<EntryTerm<'_>>) -> NifResult<Vec<Entry>> {
    terms.into_iter().map(decode_entry).collect()
}

fn decode_entry(term: EntryTerm<'_>) -> NifResult<Entry> {
    let (id, (generation, counter, node), (supersedes, max_age, origin, exits), spec, state) = term;
    let version = Version::new(generation, counter, node_name(node)?);
    let mut entry = Entry::new(decode_id(id), version, spec.map(decode_spec));
    (entry.supersedes, entry.max_age) = (supersedes, Duration::from_millis(max_age));
    (entry.origin, entry.exits) = (origin, exits);
    entry.state = state
        .map(|(bytes, age)| State::new(bytes.as_slice().into(), age.map(Duration::from_millis)));
    Ok(entry)
}

fn encode_entry(env: Env<'_>, entry: Entry) -> NifResult<EntryTerm<'_>> {
    let node = node_atom(env, &entry.version.node)?.to_term(env);
    let encode_state = |state: State| (binary(env, &state.bytes), state.age.map(millis));
    Ok((
        binary(env, &entry.id),
        (entry.version.generation, entry.version.counter, node),
        (
            entry.supersedes,
            millis(entry.max_age),
            entry.origin,
            entry.exits,
        ),
        entry.spec.map(|spec| encode_spec(env, &spec)).transpose()?,
        entry.state.map(encode_state),
    ))
}
