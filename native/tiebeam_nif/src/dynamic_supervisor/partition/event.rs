//! A partition's events as Elixir terms.

use rustler::{Binary, NifTaggedEnum, Term};
use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::partition::{Event, Handoff, Request, Ticket};

use super::store::{
    ReplyTerm, SpecTerm, decode_id, decode_ids, decode_nodes, decode_reply, decode_spec,
};
use crate::dynamic_supervisor::ExitTerm;
use crate::placement::release::ModeTerm;

#[derive(NifTaggedEnum)]
pub(super) enum EventTerm<'a> {
    Timer,
    Request(u64, Binary<'a>, RequestTerm<'a>),
    Store(ReplyTerm<'a>),
    Changed(Option<Vec<Binary<'a>>>),
    Peers(Term<'a>),
    Forwarded(u64, Binary<'a>, bool),
    Progress(Binary<'a>),
    StoreProgress,
    Started(Binary<'a>, bool),
    RunsElsewhere(Binary<'a>),
    Drained(Binary<'a>, HandoffTerm<'a>),
    Stopping(Binary<'a>, u64),
    CastsLeft(Binary<'a>, bool),
    Exited(Binary<'a>, ExitTerm),
    Suspend,
    Resume,
    Lost,
    Turn,
    Complete(bool),
    Release(ModeTerm),
}

#[derive(NifTaggedEnum)]
pub(super) enum RequestTerm<'a> {
    Start(SpecTerm<'a>),
    Terminate,
    TerminateProcess,
    DiscardState,
    Locate,
    Ticket,
    /// `{expiring, ticket, validity, request}`
    Expiring(Binary<'a>, u64, Box<RequestTerm<'a>>),
}

#[derive(NifTaggedEnum)]
pub(super) enum HandoffTerm<'a> {
    State(Binary<'a>),
    Stateless,
    Failed,
    Kept,
    GaveUp,
}

impl From<EventTerm<'_>> for Event {
    fn from(term: EventTerm<'_>) -> Self {
        match term {
            EventTerm::Timer => Self::Timer,
            EventTerm::Request(number, id, kind) => {
                Self::Request(number, decode_id(id), kind.into())
            }
            EventTerm::Store(reply) => Self::Store(decode_reply(reply)),
            EventTerm::Changed(ids) => Self::Changed(ids.map(decode_ids)),
            EventTerm::Peers(nodes) => Self::Peers(decode_nodes(nodes)),
            EventTerm::Forwarded(number, id, is_answered) => {
                Self::Forwarded(number, decode_id(id), is_answered)
            }
            EventTerm::Progress(id) => Self::Progress(decode_id(id)),
            EventTerm::StoreProgress => Self::StoreProgress,
            EventTerm::Started(id, hands_off) => Self::Started {
                id: decode_id(id),
                hands_off,
            },
            EventTerm::RunsElsewhere(id) => Self::RunsElsewhere(decode_id(id)),
            EventTerm::Drained(id, handoff) => Self::Drained(decode_id(id), handoff.into()),
            EventTerm::Stopping(id, timeout) => {
                Self::Stopping(decode_id(id), Duration::from_millis(timeout))
            }
            EventTerm::CastsLeft(id, made_progress) => Self::CastsLeft {
                id: decode_id(id),
                made_progress,
            },
            EventTerm::Exited(id, exit) => Self::Exited(decode_id(id), exit.into()),
            EventTerm::Suspend => Self::Suspend,
            EventTerm::Resume => Self::Resume,
            EventTerm::Lost => Self::Lost,
            EventTerm::Turn => Self::Turn,
            EventTerm::Complete(is_complete) => Self::Complete(is_complete),
            EventTerm::Release(mode) => Self::Release(mode.into()),
        }
    }
}

impl From<RequestTerm<'_>> for Request {
    fn from(term: RequestTerm<'_>) -> Self {
        match term {
            RequestTerm::Start(spec) => Self::Start(decode_spec(spec)),
            RequestTerm::Terminate => Self::Terminate,
            RequestTerm::TerminateProcess => Self::TerminateProcess,
            RequestTerm::DiscardState => Self::DiscardState,
            RequestTerm::Locate => Self::Locate,
            RequestTerm::Ticket => Self::Ticket,
            RequestTerm::Expiring(ticket, validity, request) => Self::Expiring(
                Ticket::from_bytes(&ticket),
                Duration::from_millis(validity),
                Box::new((*request).into()),
            ),
        }
    }
}

impl From<HandoffTerm<'_>> for Handoff {
    fn from(term: HandoffTerm<'_>) -> Self {
        match term {
            HandoffTerm::State(bytes) => Self::State(bytes.as_slice().into()),
            HandoffTerm::Stateless => Self::Stateless,
            HandoffTerm::Failed => Self::Failed,
            HandoffTerm::Kept => Self::Kept,
            HandoffTerm::GaveUp => Self::GaveUp,
        }
    }
}
