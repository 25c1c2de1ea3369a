//! A replica's events and answers as Elixir terms.

use rustler::{Binary, Error, NifResult, NifTaggedEnum, ResourceArc};
use tiebeam_core::raft::group::Read;
use tiebeam_core::state_machine::{Answer, Event, Failure, Reply};

use super::{StoreError, instant};
use crate::listing::Listing;
use crate::mirror::mirror;

mirror!(FailureTerm, Failure: Differs, Full, Unknown, Other);

#[derive(NifTaggedEnum)]
pub(super) enum EventTerm<'a> {
    /// `{command, caller, bytes, deadline}`
    Command(u64, Binary<'a>, u64),
    /// `{query, caller, linear?, deadline}`
    Query(u64, bool, u64),
    /// `{changed, key, value, revision}`
    Changed(Binary<'a>, Option<Binary<'a>>, u64),
    Replied(u64, ReplyTerm<'a>),
    Unwatched,
    ServerExited,
}

#[derive(NifTaggedEnum)]
pub(super) enum ReplyTerm<'a> {
    Done(u64),
    Rows(ResourceArc<Listing>),
    Keys(ResourceArc<Listing>),
    /// `{failed, failure, error, text}`
    Failed(FailureTerm, Binary<'a>, Binary<'a>),
}

#[derive(NifTaggedEnum)]
pub(super) enum AnswerTerm<'a> {
    /// `{encoded, state, digest}`
    Encoded(Binary<'a>, Binary<'a>),
    Restored(bool),
    Applied,
    /// `{rejected, index, reason}`
    Rejected(usize, Binary<'a>),
    Checked(Vec<(usize, Binary<'a>)>),
    Estimated(Option<usize>),
    Observed(usize),
    Failed(Binary<'a>),
}

impl From<EventTerm<'_>> for Event<u64, u64, StoreError> {
    fn from(term: EventTerm<'_>) -> Self {
        match term {
            EventTerm::Command(caller, bytes, deadline) => Self::Command {
                caller,
                bytes: bytes.to_vec(),
                deadline: instant(deadline),
            },
            EventTerm::Query(query, is_linear, deadline) => Self::Query {
                query,
                read: if is_linear { Read::Linear } else { Read::Local },
                deadline: instant(deadline),
            },
            EventTerm::Changed(key, value, revision) => Self::Changed {
                key: key.to_vec(),
                value: value.map(|value| value.as_slice().into()),
                revision,
            },
            EventTerm::Replied(request, reply) => Self::Replied {
                request,
                reply: reply.into(),
            },
            EventTerm::Unwatched => Self::Unwatched,
            EventTerm::ServerExited => Self::ServerExited,
        }
    }
}

impl From<ReplyTerm<'_>> for Reply<StoreError> {
    fn from(term: ReplyTerm<'_>) -> Self {
        match term {
            ReplyTerm::Done(revision) => Self::Done(revision),
            ReplyTerm::Rows(listing) => Self::Rows(listing.take_all()),
            ReplyTerm::Keys(listing) => {
                let rows = listing.take_all().into_iter();
                Self::Keys(rows.map(|(key, stored)| (key, stored.revision)).collect())
            }
            ReplyTerm::Failed(failure, term, text) => {
                let term = term.as_slice().into();
                let text = String::from_utf8_lossy(&text).into();
                Self::Failed(failure.into(), StoreError { term, text })
            }
        }
    }
}

/// An exception's message need not be UTF-8.
fn text(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks
        .map(|chunk| [chunk.valid(), &chunk.invalid().escape_ascii().to_string()].concat())
        .collect()
}

impl TryFrom<AnswerTerm<'_>> for Answer {
    type Error = Error;

    fn try_from(term: AnswerTerm<'_>) -> NifResult<Self> {
        Ok(match term {
            AnswerTerm::Encoded(state, digest) => Self::Encoded {
                state: state.as_slice().into(),
                digest: digest.as_slice().try_into().map_err(|_| Error::BadArg)?,
            },
            AnswerTerm::Restored(is_reproduced) => Self::Restored { is_reproduced },
            AnswerTerm::Applied => Self::Applied,
            AnswerTerm::Rejected(index, reason) => Self::Rejected(index, text(&reason)),
            AnswerTerm::Checked(failures) => {
                let failures = failures
                    .iter()
                    .map(|(index, reason)| (*index, text(reason)));
                Self::Checked(failures.collect())
            }
            AnswerTerm::Estimated(size) => Self::Estimated(size),
            AnswerTerm::Observed(store_bytes) => Self::Observed {
                store_bytes,
                has_beam: true,
            },
            AnswerTerm::Failed(reason) => Self::Failed(text(&reason)),
        })
    }
}
