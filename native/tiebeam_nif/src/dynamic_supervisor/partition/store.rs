//! A partition's store requests and replies as Elixir terms.

use rustler::{Binary, Encoder, Env, NifResult, NifTaggedEnum, NifUnitEnum, Term};
use tiebeam_core::dynamic_supervisor::Restart;
use tiebeam_core::dynamic_supervisor::partition::{
    Batch, ChildId, Spec, State, StoreReply, StoreRequest,
};
use tiebeam_core::{Duration, NodeName};

use crate::dynamic_supervisor::millis;
use crate::placement::atoms_of;
use crate::terms::{binary, node_name};

#[derive(NifUnitEnum)]
pub(crate) enum RestartTerm {
    Permanent,
    Transient,
    Temporary,
}

/// `{bytes, restart, failed_on, generation, supersedes}`
pub(crate) type SpecTerm<'a> = (Binary<'a>, RestartTerm, Term<'a>, u64, u64);

/// `{key, [{id, bytes, age}]}`
pub(crate) type BatchTerm<'a> = (Binary<'a>, Vec<(Binary<'a>, Binary<'a>, Option<u64>)>);

#[derive(NifTaggedEnum)]
pub(crate) enum RequestTerm<'a> {
    Load(Option<Vec<Binary<'a>>>),
    ReadReservation(Vec<Binary<'a>>),
    Create(Binary<'a>, SpecTerm<'a>),
    Update(Binary<'a>, SpecTerm<'a>),
    Delete(Binary<'a>),
    Abandon(Binary<'a>),
    Restore(Binary<'a>, SpecTerm<'a>),
    Finish(Binary<'a>, u64),
    RestoreCopy(Binary<'a>, SpecTerm<'a>, u64),
    Save(BatchTerm<'a>),
    SavePart(BatchTerm<'a>, usize),
    Prune(Vec<BatchTerm<'a>>),
    Reserve(Vec<Binary<'a>>),
}

#[derive(NifTaggedEnum)]
pub(crate) enum ReplyTerm<'a> {
    Done,
    Created(u64),
    /// `{loaded, reserved, children, batches}`
    Loaded(
        Vec<Binary<'a>>,
        Vec<(Binary<'a>, SpecTerm<'a>)>,
        Vec<BatchTerm<'a>>,
    ),
    Reserved(Vec<Binary<'a>>),
    Rejected,
    Unavailable,
}

pub(crate) fn decode_id(id: Binary<'_>) -> ChildId {
    id.as_slice().into()
}

pub(crate) fn decode_ids(ids: Vec<Binary<'_>>) -> Vec<ChildId> {
    ids.into_iter().map(decode_id).collect()
}

pub(crate) fn encode_ids<'a>(env: Env<'a>, ids: &[ChildId]) -> Vec<Binary<'a>> {
    ids.iter().map(|id| binary(env, id)).collect()
}

/// Skips anything invalid, because these terms come from other nodes.
pub(crate) fn decode_nodes(list: Term<'_>) -> Vec<NodeName> {
    let terms: Vec<Term<'_>> = list.decode().unwrap_or_default();
    terms.into_iter().flat_map(node_name).collect()
}

pub(crate) fn decode_spec(term: SpecTerm<'_>) -> Spec {
    let (bytes, restart, failed_on, generation, supersedes) = term;
    let restart = match restart {
        RestartTerm::Permanent => Restart::Permanent,
        RestartTerm::Transient => Restart::Transient,
        RestartTerm::Temporary => Restart::Temporary,
    };
    let mut spec = Spec::new(bytes.as_slice().into(), restart);
    spec.failed_on = decode_nodes(failed_on);
    (spec.generation, spec.supersedes) = (generation, supersedes);
    spec
}

pub(crate) fn encode_spec<'a>(env: Env<'a>, spec: &Spec) -> NifResult<SpecTerm<'a>> {
    let restart = match spec.restart {
        Restart::Permanent => RestartTerm::Permanent,
        Restart::Transient => RestartTerm::Transient,
        Restart::Temporary => RestartTerm::Temporary,
    };
    let failed_on = atoms_of(env, &spec.failed_on)?.encode(env);
    let bytes = binary(env, &spec.bytes);
    Ok((bytes, restart, failed_on, spec.generation, spec.supersedes))
}

pub(crate) fn decode_batch((key, states): BatchTerm<'_>) -> Batch {
    let states = states.into_iter().map(|(id, bytes, age)| {
        let age = age.map(Duration::from_millis);
        (decode_id(id), State::new(bytes.as_slice().into(), age))
    });
    Batch::new(key.to_vec(), states.collect())
}

pub(crate) fn encode_batch<'a>(env: Env<'a>, batch: &Batch) -> BatchTerm<'a> {
    let states = batch.states.iter().map(|(id, state)| {
        let age = state.age.map(millis);
        (binary(env, id), binary(env, &state.bytes), age)
    });
    (binary(env, &batch.key), states.collect())
}

pub(super) fn encode_request(env: Env<'_>, request: StoreRequest) -> NifResult<RequestTerm<'_>> {
    let (id_term, spec_term) = (|id: ChildId| binary(env, &id), |s| encode_spec(env, &s));
    Ok(match request {
        StoreRequest::Load(ids) => RequestTerm::Load(ids.map(|ids| encode_ids(env, &ids))),
        StoreRequest::ReadReservation(ids) => RequestTerm::ReadReservation(encode_ids(env, &ids)),
        StoreRequest::Create(id, spec) => RequestTerm::Create(id_term(id), spec_term(spec)?),
        StoreRequest::Update(id, spec) => RequestTerm::Update(id_term(id), spec_term(spec)?),
        StoreRequest::Delete(id) => RequestTerm::Delete(id_term(id)),
        StoreRequest::Abandon(id) => RequestTerm::Abandon(id_term(id)),
        StoreRequest::Restore(id, spec) => RequestTerm::Restore(id_term(id), spec_term(spec)?),
        StoreRequest::Finish(id, age) => RequestTerm::Finish(id_term(id), millis(age)),
        StoreRequest::RestoreCopy(id, spec, age) => {
            RequestTerm::RestoreCopy(id_term(id), spec_term(spec)?, millis(age))
        }
        StoreRequest::Save(batch) => RequestTerm::Save(encode_batch(env, &batch)),
        StoreRequest::SavePart(batch, following) => {
            RequestTerm::SavePart(encode_batch(env, &batch), following)
        }
        StoreRequest::Prune(all) => {
            RequestTerm::Prune(all.iter().map(|batch| encode_batch(env, batch)).collect())
        }
        StoreRequest::Reserve(ids) => RequestTerm::Reserve(encode_ids(env, &ids)),
    })
}

pub(super) fn decode_reply(reply: ReplyTerm<'_>) -> StoreReply {
    let child = |(id, spec)| (decode_id(id), decode_spec(spec));
    match reply {
        ReplyTerm::Done => StoreReply::Done,
        ReplyTerm::Created(generation) => StoreReply::Created(generation),
        ReplyTerm::Loaded(reserved, children, batches) => StoreReply::Loaded {
            reserved: decode_ids(reserved),
            children: children.into_iter().map(child).collect(),
            batches: batches.into_iter().map(decode_batch).collect(),
        },
        ReplyTerm::Reserved(ids) => StoreReply::Reserved(decode_ids(ids)),
        ReplyTerm::Rejected => StoreReply::Rejected,
        ReplyTerm::Unavailable => StoreReply::Unavailable,
    }
}
