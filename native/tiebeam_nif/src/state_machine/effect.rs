//! A replica's effects as Elixir terms.

use rustler::{Binary, Env, NifResult, NifTaggedEnum};
use tiebeam_core::raft::fsm::Expect;
use tiebeam_core::raft::group::Read;
use tiebeam_core::state_machine::{Effect, Question, Refusal, Request};

use super::{StoreError, millis};
use crate::shared_binary::shared_binary;
use crate::terms::binary;

#[derive(NifTaggedEnum)]
pub(super) enum EffectTerm<'a> {
    /// `{request, id, request, timeout}`
    Request(u64, RequestTerm<'a>, u64),
    /// `{apply, batch, commands}`
    Apply(Option<u64>, Binary<'a>),
    Acknowledge(Vec<u64>),
    Query(u64),
    RefuseCommands(Vec<u64>, RefusalTerm<'a>),
    RefuseQueries(Vec<u64>, RefusalTerm<'a>),
    Warn(String),
    Error(String),
    Ask(QuestionTerm<'a>),
}

#[derive(NifTaggedEnum)]
pub(super) enum RequestTerm<'a> {
    Watch(Binary<'a>),
    List(Binary<'a>),
    Keys(Binary<'a>),
    Barrier,
    Read(Binary<'a>),
    /// `{put, key, value, condition}`
    Put(Binary<'a>, Binary<'a>, Option<u64>),
    Delete(Binary<'a>, Option<u64>),
}

#[derive(NifTaggedEnum)]
pub(super) enum RefusalTerm<'a> {
    Store(Binary<'a>),
    Unknown,
    Busy(usize),
    Expired(u64),
    Restoring,
    Unreadable,
    Failed(String),
    Halted(String),
}

#[derive(NifTaggedEnum)]
pub(super) enum QuestionTerm<'a> {
    Initialize,
    /// `{restore, state, digest}`
    Restore(Binary<'a>, Binary<'a>),
    Encode,
    /// `{check, batch, commands, preceding}`
    Check(u64, Vec<Binary<'a>>, Vec<u64>),
    Estimate,
    Try(Binary<'a>),
    Observe,
}

impl EffectTerm<'_> {
    /// The number of bytes that were copied for it, roughly.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Apply(_, bytes) | Self::Request(_, RequestTerm::Put(_, bytes, _), _) => {
                bytes.len()
            }
            _ => 0,
        }
    }
}

pub(super) fn encode_effect(
    env: Env<'_>,
    effect: Effect<u64, u64, StoreError>,
) -> NifResult<EffectTerm<'_>> {
    Ok(match effect {
        Effect::Request {
            id,
            request,
            timeout,
        } => {
            let request = encode_request(env, request)?;
            EffectTerm::Request(id, request, millis(timeout.as_micros()))
        }
        Effect::Apply { batch, commands } => {
            EffectTerm::Apply(batch, binary(env, commands.as_bytes()))
        }
        Effect::Acknowledge(callers) => EffectTerm::Acknowledge(callers),
        Effect::Query(query) => EffectTerm::Query(query),
        Effect::RefuseCommands(callers, refusal) => {
            EffectTerm::RefuseCommands(callers, encode_refusal(env, refusal))
        }
        Effect::RefuseQueries(queries, refusal) => {
            EffectTerm::RefuseQueries(queries, encode_refusal(env, refusal))
        }
        Effect::Warn(text) => EffectTerm::Warn(text),
        Effect::Error(text) => EffectTerm::Error(text),
        Effect::Ask(question) => EffectTerm::Ask(match question {
            Question::Initialize => QuestionTerm::Initialize,
            Question::Restore { state, digest } => {
                QuestionTerm::Restore(shared_binary(env, &state), binary(env, &digest))
            }
            Question::Encode => QuestionTerm::Encode,
            Question::Check {
                batch,
                commands,
                preceding,
            } => {
                let commands = commands.iter().map(|command| binary(env, command));
                QuestionTerm::Check(batch, commands.collect(), preceding)
            }
            Question::Estimate => QuestionTerm::Estimate,
            Question::Try(command) => QuestionTerm::Try(binary(env, &command)),
            Question::Observe => QuestionTerm::Observe,
        }),
    })
}

/// The error for a request that only the events of a Rust host cause.
fn unsupported<T>() -> NifResult<T> {
    Err(rustler::Error::RaiseAtom("unsupported"))
}

fn encode_request(env: Env<'_>, request: Request) -> NifResult<RequestTerm<'_>> {
    let condition = |expect| match expect {
        Expect::Anything => Ok(None),
        Expect::Revision(revision) => Ok(Some(revision)),
        Expect::Value(_) => unsupported(),
    };
    Ok(match request {
        Request::Watch { prefix } => RequestTerm::Watch(binary(env, &prefix)),
        Request::List { prefix } => RequestTerm::List(binary(env, &prefix)),
        Request::Keys { prefix } => RequestTerm::Keys(binary(env, &prefix)),
        Request::Barrier => RequestTerm::Barrier,
        Request::Read {
            key,
            read: Read::Linear,
        } => RequestTerm::Read(binary(env, &key)),
        // No event asks for another kind.
        Request::Read { .. } => return unsupported(),
        Request::Put { key, value, expect } => {
            RequestTerm::Put(binary(env, &key), binary(env, &value), condition(expect)?)
        }
        Request::Delete { key, expect } => {
            RequestTerm::Delete(binary(env, &key), condition(expect)?)
        }
    })
}

fn encode_refusal(env: Env<'_>, refusal: Refusal<StoreError>) -> RefusalTerm<'_> {
    match refusal {
        Refusal::Store(error) => RefusalTerm::Store(binary(env, &error.term)),
        Refusal::Unknown => RefusalTerm::Unknown,
        Refusal::Busy { limit } => RefusalTerm::Busy(limit),
        Refusal::Expired { deadline } => RefusalTerm::Expired(millis(deadline.as_micros())),
        Refusal::Restoring => RefusalTerm::Restoring,
        Refusal::Unreadable => RefusalTerm::Unreadable,
        Refusal::Failed(text) => RefusalTerm::Failed(text),
        Refusal::Halted(text) => RefusalTerm::Halted(text),
    }
}
