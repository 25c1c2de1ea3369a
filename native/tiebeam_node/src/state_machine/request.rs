//! Requests to the local replica, from handles or from processes using the `Tiebeam.StateMachine`
//! protocol.

use std::time::Duration;

use tiebeam_wire::Term;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{DEFAULT_TIMEOUT, MAX_MACHINE_COMMAND_BYTES, MachineInfo, StateMachine};
use crate::cluster::raft::{Consistency, LeadershipError};
use crate::node::process::{Call, ReplyTo};
use crate::term::typed;
use crate::util::time::deadline_in;

/// A caller awaiting a reply.
pub(super) enum Caller<M: StateMachine> {
    Handle(oneshot::Sender<Result<M::Reply, LeadershipError>>),
    Process(ReplyTo),
}

impl<M: StateMachine> Caller<M> {
    pub(super) fn reply(self, reply: Result<M::Reply, LeadershipError>) {
        match self {
            // The caller may be gone.
            Self::Handle(waiting) => drop(waiting.send(reply)),
            Self::Process(from) => {
                let encoded = |reply| match typed::to_term(&reply) {
                    Ok(term) => ok(term),
                    Err(reason) => invalid(&reason.to_string()),
                };
                send_reply(from, reply.map(encoded));
            }
        }
    }
}

pub(super) type Query<M> = Box<dyn FnOnce(Result<&M, LeadershipError>) + Send>;

/// Receives the replica's progress.
pub(super) type InfoCallback = Box<dyn FnOnce(Result<MachineInfo, LeadershipError>) + Send>;

/// A request to the local replica.
pub(super) enum ReplicaRequest<M: StateMachine> {
    Command {
        caller: Caller<M>,
        bytes: Vec<u8>,
        until: Instant,
    },
    Query {
        query: Query<M>,
        consistency: Consistency,
        until: Instant,
    },
    Info(InfoCallback),
    /// Exit once no command is in flight.
    Stop,
}

impl<M: StateMachine> ReplicaRequest<M> {
    pub(super) fn command(
        bytes: Vec<u8>,
        timeout: Duration,
        caller: Caller<M>,
    ) -> Result<Self, LeadershipError> {
        if bytes.len() > MAX_MACHINE_COMMAND_BYTES {
            return Err(LeadershipError::TooLong {
                part: "command",
                bytes: bytes.len(),
                limit: MAX_MACHINE_COMMAND_BYTES,
            });
        }
        Ok(Self::Command {
            caller,
            bytes,
            until: deadline_in(timeout),
        })
    }

    /// Parses a call from another process. Replies to invalid requests immediately.
    pub(super) fn from_call(call: Call) -> Option<Self> {
        let (request, from) = call.into_parts();
        match Self::read(&request, from.clone()) {
            Ok(request) => Some(request),
            Err(refusal) => {
                // The caller may be gone.
                let _ = from.reply_term(refusal);
                None
            }
        }
    }

    fn read(request: &Term, from: ReplyTo) -> Result<Self, Term> {
        let timeout = |term: &Term| {
            let millis = u64::try_from(term.as_integer()?).ok()?;
            Some(Duration::from_millis(millis))
        };
        match request.as_tuple().unwrap_or_default() {
            [tag, Term::Binary(bytes), time] if tag.is_atom("command") => {
                let time = timeout(time)
                    .ok_or_else(|| invalid("invalid timeout: expected milliseconds"))?;
                Self::command(bytes.as_slice().to_vec(), time, Caller::Process(from))
                    .map_err(|error| refused(&error))
            }
            [tag, query, consistency, time] if tag.is_atom("query") => {
                let query = query.clone();
                let run_query = move |state: &M| {
                    let reply = state.handle_query(&query);
                    reply.map_or_else(|| invalid("unknown query"), ok)
                };
                Ok(Self::Query {
                    query: Box::new(move |state| send_reply(from, state.map(run_query))),
                    consistency: if consistency.is_atom("local") {
                        Consistency::Local
                    } else {
                        Consistency::Linearizable
                    },
                    until: deadline_in(timeout(time).unwrap_or(DEFAULT_TIMEOUT)),
                })
            }
            _ if request.is_atom("info") => Ok(Self::Info(Box::new(move |info| {
                send_reply(from, info.map(|info| info.to_term()));
            }))),
            _ => Err(invalid("unknown request")),
        }
    }
}

fn send_reply(to: ReplyTo, reply: Result<Term, LeadershipError>) {
    // The caller may be gone.
    let _ = to.reply_term(reply.unwrap_or_else(|error| refused(&error)));
}

fn ok(term: Term) -> Term {
    Term::tuple([Term::atom("ok"), term])
}

fn invalid(reason: &str) -> Term {
    let reason = Term::tuple([Term::atom("invalid"), Term::from(reason)]);
    Term::tuple([Term::atom("error"), reason])
}

fn refused(error: &LeadershipError) -> Term {
    Term::tuple([Term::atom("error"), error.reason()])
}
