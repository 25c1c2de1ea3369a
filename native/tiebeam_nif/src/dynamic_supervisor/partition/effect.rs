//! A partition's effects as Elixir terms.

use rustler::{Binary, Env, NifResult, NifTaggedEnum, NifUnitEnum};
use tiebeam_core::dynamic_supervisor::MAX_PENDING;
use tiebeam_core::dynamic_supervisor::partition::{DropCause, Effect, Notice, Reply};

use super::store::{RequestTerm, encode_request};
use crate::dynamic_supervisor::millis;
use crate::placement::release::ModeTerm;
use crate::terms::binary;

#[derive(NifTaggedEnum)]
pub(super) enum EffectTerm<'a> {
    Store(RequestTerm<'a>),
    /// `{start, id, spec, state, await_ready}`
    Start(Binary<'a>, Binary<'a>, Option<Binary<'a>>, bool),
    Register(Binary<'a>),
    Drain(Binary<'a>, ModeTerm),
    Forward(u64, Binary<'a>),
    ReadPeers,
    WarnLinks(Binary<'a>),
    Stop(Binary<'a>),
    Kill(Binary<'a>),
    Reply(u64, Binary<'a>, ReplyTerm<'a>),
    Notify(Binary<'a>, NoticeTerm),
    Suspend,
    Resume,
    HandOn,
    Decline,
    Movable,
    Detach,
    Exit,
    RequestTurn(usize),
    EndTurn,
    Stalled(u64),
}

#[derive(NifTaggedEnum)]
pub(super) enum ReplyTerm<'a> {
    AlreadyStarted(Binary<'a>),
    AlreadyPresent(Binary<'a>),
    Started,
    NotStarted,
    Terminated,
    Discarded,
    InUse,
    Running,
    Restarting,
    NotFound,
    Rejected,
    Busy(usize),
    NotOwner,
    Unknown,
    Forwarded,
    Ticket(Binary<'a>),
}

#[derive(NifTaggedEnum)]
pub(super) enum NoticeTerm {
    Failing(u32),
    Unreadable(u32),
    Recovered,
    HandingOn,
    GaveUp,
    TemporaryEnded,
    NotDeleted,
    CrashedWithState,
    ShutdownCutShort,
    MovePostponed,
    MovedWithoutState,
    StartedWithoutState,
    CopyStopped,
    CastsDropped,
    StateDropped(CauseTerm),
}

#[derive(NifUnitEnum)]
pub(super) enum CauseTerm {
    HandoffFailed,
    TooLarge,
    Busy,
    StoreFull,
    NotStored,
    StartFailed,
    Conflict,
    Interrupted,
    Lost,
}

pub(super) fn encode_effect(env: Env<'_>, effect: Effect) -> NifResult<EffectTerm<'_>> {
    Ok(match effect {
        Effect::Store(request) => EffectTerm::Store(encode_request(env, request)?),
        Effect::Start {
            id,
            spec,
            state,
            await_ready,
        } => {
            let state = state.map(|state| binary(env, &state));
            EffectTerm::Start(binary(env, &id), binary(env, &spec), state, await_ready)
        }
        Effect::Register(id) => EffectTerm::Register(binary(env, &id)),
        Effect::Drain(id, mode) => EffectTerm::Drain(binary(env, &id), mode.into()),
        Effect::Forward(number, id) => EffectTerm::Forward(number, binary(env, &id)),
        Effect::ReadPeers => EffectTerm::ReadPeers,
        Effect::WarnLinks(id) => EffectTerm::WarnLinks(binary(env, &id)),
        Effect::Stop(id) => EffectTerm::Stop(binary(env, &id)),
        Effect::Kill(id) => EffectTerm::Kill(binary(env, &id)),
        Effect::Reply(number, id, reply) => {
            EffectTerm::Reply(number, binary(env, &id), encode_reply(env, reply))
        }
        Effect::Notify(id, notice) => EffectTerm::Notify(binary(env, &id), encode_notice(notice)),
        Effect::Suspend => EffectTerm::Suspend,
        Effect::Resume => EffectTerm::Resume,
        Effect::HandOn => EffectTerm::HandOn,
        Effect::Decline => EffectTerm::Decline,
        Effect::Movable => EffectTerm::Movable,
        Effect::Detach => EffectTerm::Detach,
        Effect::Exit => EffectTerm::Exit,
        Effect::RequestTurn(children) => EffectTerm::RequestTurn(children),
        Effect::EndTurn => EffectTerm::EndTurn,
        Effect::Stalled(total) => EffectTerm::Stalled(millis(total)),
    })
}

fn encode_reply(env: Env<'_>, reply: Reply) -> ReplyTerm<'_> {
    match reply {
        Reply::AlreadyStarted(spec) => ReplyTerm::AlreadyStarted(binary(env, &spec)),
        Reply::AlreadyPresent(spec) => ReplyTerm::AlreadyPresent(binary(env, &spec)),
        Reply::Started => ReplyTerm::Started,
        Reply::NotStarted => ReplyTerm::NotStarted,
        Reply::Terminated => ReplyTerm::Terminated,
        Reply::Discarded => ReplyTerm::Discarded,
        Reply::InUse => ReplyTerm::InUse,
        Reply::Running => ReplyTerm::Running,
        Reply::Restarting => ReplyTerm::Restarting,
        Reply::NotFound => ReplyTerm::NotFound,
        Reply::Rejected => ReplyTerm::Rejected,
        Reply::Busy => ReplyTerm::Busy(MAX_PENDING),
        Reply::NotOwner => ReplyTerm::NotOwner,
        Reply::Unknown => ReplyTerm::Unknown,
        Reply::Forwarded => ReplyTerm::Forwarded,
        Reply::Ticket(ticket) => ReplyTerm::Ticket(binary(env, &ticket.to_bytes())),
    }
}

fn encode_notice(notice: Notice) -> NoticeTerm {
    match notice {
        Notice::Failing(failures) => NoticeTerm::Failing(failures),
        Notice::Unreadable(failures) => NoticeTerm::Unreadable(failures),
        Notice::Recovered => NoticeTerm::Recovered,
        Notice::HandingOn => NoticeTerm::HandingOn,
        Notice::GaveUp => NoticeTerm::GaveUp,
        Notice::TemporaryEnded => NoticeTerm::TemporaryEnded,
        Notice::CrashedWithState => NoticeTerm::CrashedWithState,
        Notice::NotDeleted => NoticeTerm::NotDeleted,
        Notice::ShutdownCutShort => NoticeTerm::ShutdownCutShort,
        Notice::MovePostponed => NoticeTerm::MovePostponed,
        Notice::MovedWithoutState => NoticeTerm::MovedWithoutState,
        Notice::StartedWithoutState => NoticeTerm::StartedWithoutState,
        Notice::CopyStopped => NoticeTerm::CopyStopped,
        Notice::CastsDropped => NoticeTerm::CastsDropped,
        Notice::StateDropped(cause) => NoticeTerm::StateDropped(match cause {
            DropCause::HandoffFailed => CauseTerm::HandoffFailed,
            DropCause::TooLarge => CauseTerm::TooLarge,
            DropCause::Busy => CauseTerm::Busy,
            DropCause::StoreFull => CauseTerm::StoreFull,
            DropCause::NotStored => CauseTerm::NotStored,
            DropCause::StartFailed => CauseTerm::StartFailed,
            DropCause::Conflict => CauseTerm::Conflict,
            DropCause::Interrupted => CauseTerm::Interrupted,
            DropCause::Lost => CauseTerm::Lost,
        }),
    }
}
