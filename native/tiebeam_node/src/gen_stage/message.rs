//! The GenStage message protocol.
//!
//! ```text
//! {'$gen_producer', {Consumer, Tag}, {subscribe, nil | {Tag, Reason}, Options}}
//!     {Tag, Reason} identifies a subscription to replace
//! {'$gen_producer', {Consumer, Tag}, {ask, Count}}
//! {'$gen_producer', {Consumer, Tag}, {cancel, Reason}}
//! {'$gen_consumer', {Producer, Tag}, [Event]}
//! {'$gen_consumer', {Producer, Tag}, {cancel, Reason}}
//! ```
//!
//! `Tag` is any term unique to the subscription, usually the consumer's monitor on the producer.

use tiebeam_wire::{Pid, Term};

/// A message from a consumer.
#[derive(Debug, PartialEq)]
pub(super) struct ToProducer {
    pub(super) consumer: Pid,
    pub(super) tag: Term,
    pub(super) request: ConsumerRequest,
}

#[derive(Debug, PartialEq)]
pub(super) enum ConsumerRequest {
    Subscribe {
        /// The subscription to cancel first, and the reason.
        replaces: Option<(Term, Term)>,
    },
    Ask(u64),
    Cancel(Term),
}

/// A message from a producer, about the subscription with this tag.
#[derive(Debug, PartialEq)]
pub(super) struct ToConsumer {
    pub(super) tag: Term,
    pub(super) content: Content,
}

#[derive(Debug, PartialEq)]
pub(super) enum Content {
    Events(Vec<Term>),
    Cancel(Term),
}

impl ToProducer {
    pub(super) fn from_term(message: Term) -> Option<Self> {
        let (consumer, tag, request) = opened("$gen_producer", message)?;
        let Term::Tuple(request) = request else {
            return None;
        };
        let request = match <[Term; 2]>::try_from(request) {
            Ok([kind, count]) if kind.is_atom("ask") => {
                ConsumerRequest::Ask(count.as_integer()?.try_into().ok()?)
            }
            Ok([kind, reason]) if kind.is_atom("cancel") => ConsumerRequest::Cancel(reason),
            Ok(_) => return None,
            Err(request) => match <[Term; 3]>::try_from(request).ok()? {
                [kind, current, _options] if kind.is_atom("subscribe") => {
                    ConsumerRequest::Subscribe {
                        replaces: pair(current),
                    }
                }
                _ => return None,
            },
        };
        Some(Self {
            consumer,
            tag,
            request,
        })
    }
}

impl ToConsumer {
    pub(super) fn from_term(message: Term) -> Option<Self> {
        let (_, tag, content) = opened("$gen_consumer", message)?;
        let content = match content {
            Term::List(events) => Content::Events(events),
            other => match pair(other)? {
                (kind, reason) if kind.is_atom("cancel") => Content::Cancel(reason),
                _ => return None,
            },
        };
        Some(Self { tag, content })
    }
}

/// Returns a message to a producer.
pub(super) fn to_producer(consumer: &Pid, tag: Term, request: impl Into<Vec<Term>>) -> Term {
    envelope("$gen_producer", consumer, tag, Term::tuple(request))
}

/// Builds the cancellation message for a consumer.
pub(super) fn cancelled(producer: &Pid, tag: Term, reason: Term) -> Term {
    let cancel = Term::tuple([Term::atom("cancel"), reason]);
    envelope("$gen_consumer", producer, tag, cancel)
}

/// Returns a message with events.
pub(super) fn events(producer: &Pid, tag: Term, events: Vec<Term>) -> Term {
    envelope("$gen_consumer", producer, tag, Term::list(events))
}

fn envelope(kind: &'static str, from: &Pid, tag: Term, content: Term) -> Term {
    let from = Term::tuple([Term::from(from), tag]);
    Term::tuple([Term::atom(kind), from, content])
}

fn opened(kind: &str, message: Term) -> Option<(Pid, Term, Term)> {
    let Term::Tuple(message) = message else {
        return None;
    };
    match <[Term; 3]>::try_from(message).ok()? {
        [name, from, content] if name.is_atom(kind) => match pair(from)? {
            (Term::Pid(from), tag) => Some((from, tag, content)),
            _ => None,
        },
        _ => None,
    }
}

fn pair(term: Term) -> Option<(Term, Term)> {
    let Term::Tuple(elements) = term else {
        return None;
    };
    <[Term; 2]>::try_from(elements).ok().map(Into::into)
}
