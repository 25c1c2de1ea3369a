//! Calls to the witness, their replies and its status as Elixir terms.

use rustler::{Atom, Encoder, Env, NifMap, NifResult, NifTaggedEnum, Term};
use tiebeam_core::Duration;
use tiebeam_core::raft::group::{WitnessCall, WitnessReply, WitnessStatus};

mod atoms {
    rustler::atoms! { witness, read, swap }
}

#[derive(NifTaggedEnum)]
enum ReplyTerm {
    Empty,
    /// The record, and its age in milliseconds.
    Found(String, u64),
    Swapped,
    Conflict,
    Failed(String),
}

#[derive(NifMap)]
struct StatusMap {
    state: Atom,
    error: Option<String>,
    /// Milliseconds.
    lease: Option<u64>,
    can_take_over: bool,
}

/// `{:witness, id, timeout, :read | {:swap, expected, record}}`
pub(crate) fn call(env: Env<'_>, call: WitnessCall) -> Term<'_> {
    let operation = match call.swap {
        Some(swap) => (atoms::swap(), swap.expected, swap.record).encode(env),
        None => atoms::read().encode(env),
    };
    let timeout = call.timeout.as_micros() / 1_000;
    (atoms::witness(), call.id, timeout, operation).encode(env)
}

/// The reply in `{:witness, id, reply}`; `None` for any other event.
pub(crate) fn reply(event: Term<'_>) -> NifResult<Option<(u64, WitnessReply)>> {
    let (id, reply) = match event.decode::<(Atom, u64, Term<'_>)>() {
        Ok((tag, id, reply)) if tag == atoms::witness() => (id, reply.decode()?),
        _ => return Ok(None),
    };
    let reply = match reply {
        ReplyTerm::Empty => WitnessReply::Empty,
        ReplyTerm::Found(record, age) => WitnessReply::Found(record, Duration::from_millis(age)),
        ReplyTerm::Swapped => WitnessReply::Swapped,
        ReplyTerm::Conflict => WitnessReply::Conflict,
        ReplyTerm::Failed(reason) => WitnessReply::Failed(reason),
    };
    Ok(Some((id, reply)))
}

/// Adds the witness, if there is one, to the health map.
pub(crate) fn put_status(health: Term<'_>, status: Option<WitnessStatus>) -> NifResult<Term<'_>> {
    let Some(status) = status else {
        return Ok(health);
    };
    let status = StatusMap {
        state: Atom::from_str(health.get_env(), status.state.name())?,
        error: status.error,
        lease: status.lease.map(|lease| lease.as_micros() / 1_000),
        can_take_over: status.can_take_over,
    };
    health.map_put(atoms::witness(), status)
}
