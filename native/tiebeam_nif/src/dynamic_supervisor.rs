//! Bindings for [`tiebeam_core::dynamic_supervisor`]. All times are in milliseconds. The
//! typespecs are in `lib/tiebeam/native.ex`.

pub(crate) mod partition;
pub(crate) mod replica;

use rustler::types::tuple::get_tuple;
use rustler::{NifMap, NifResult, Term};
use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::partition::Ticket;
use tiebeam_core::dynamic_supervisor::parts::MAX_STATE_BYTES;
use tiebeam_core::dynamic_supervisor::{self, CallFailure, Exit, ExitFacts, ExitReason, Phase};

use crate::mirror::{ToTerm, mirror};

mirror!(FailureTerm, CallFailure: NotDelivered, NoReceipt, Exited, Killed, Disconnected);
mirror!(PhaseTerm, Phase: Start, Continue, Run);

mirror! {
    both Exit {
        Normal, Shutdown, Aborted, Crashed, Displaced, NameTaken, Ignored, StartFailed, MissingCode,
        Interrupted,
    }
}

/// Maximum depth of the supervision tree in which a failed start's cause is looked for.
const MAX_TREE_DEPTH: usize = 32;

#[derive(NifMap)]
struct FactsTerm {
    phase: PhaseTerm,
    has_state: bool,
    interrupted: bool,
    displaced: bool,
    missing_code: bool,
    link_warned: bool,
}

/// `classify_exit(reason, facts) :: exit`
#[rustler::nif]
fn classify_exit(reason: Term<'_>, term: FactsTerm) -> NifResult<Term<'_>> {
    let phase = Phase::from(term.phase);
    let depth = if phase == Phase::Start {
        MAX_TREE_DEPTH
    } else {
        1
    };
    let causes = std::iter::successors(Some(reason), |reason| start_failure_cause(*reason));
    let reason = causes.take(depth).last().unwrap_or(reason);
    let pair = reason.decode::<(Term<'_>, Term<'_>)>().ok();
    let tag = pair.map_or(reason, |(tag, _)| tag).atom_to_string().ok();
    let detail = pair.map(|(_, detail)| leading_atom(detail).unwrap_or_default());
    let shape = match (&tag, &detail) {
        (Some(tag), Some(detail)) => ExitReason::Tagged(tag, detail),
        (Some(atom), None) => ExitReason::Atom(atom),
        (None, _) => ExitReason::Other,
    };
    let mut facts = ExitFacts::new(shape, phase);
    facts.has_state = term.has_state;
    (facts.is_interrupted, facts.is_displaced) = (term.interrupted, term.displaced);
    (facts.is_code_missing, facts.is_link_warned) = (term.missing_code, term.link_warned);
    facts.classify().to_term(reason.get_env())
}

/// Unwraps a supervisor's `{shutdown, {failed_to_start_child, Id, Cause}}`.
fn start_failure_cause(reason: Term<'_>) -> Option<Term<'_>> {
    let (_, (tag, _, cause)): (Term<'_>, (Term<'_>, Term<'_>, Term<'_>)) = reason.decode().ok()?;
    (tag.atom_to_string().ok()? == "failed_to_start_child").then_some(cause)
}

/// Returns the name of an atom, or of the atom that a tuple starts with.
fn leading_atom(term: Term<'_>) -> Option<String> {
    let first = get_tuple(term)
        .ok()
        .and_then(|tuple| tuple.first().copied());
    first.unwrap_or(term).atom_to_string().ok()
}

/// `ticket_validity(round_trip, remaining) :: validity`
#[rustler::nif]
fn ticket_validity(round_trip: u64, remaining: u64) -> u64 {
    let [round_trip, remaining] = [round_trip, remaining].map(Duration::from_millis);
    millis(Ticket::validity(round_trip, remaining))
}

#[derive(NifMap)]
struct LimitsTerm {
    max_state_bytes: usize,
    max_reservations: u32,
}

/// `child_limits() :: limits`
#[rustler::nif]
fn child_limits() -> LimitsTerm {
    LimitsTerm {
        max_state_bytes: MAX_STATE_BYTES,
        max_reservations: dynamic_supervisor::MAX_RESERVATIONS,
    }
}

/// `call_retry(failure, attempt) :: delay | nil`
#[rustler::nif]
fn call_retry(failure: FailureTerm, attempt: u32) -> Option<u64> {
    let retry = CallFailure::from(failure).is_retryable();
    retry.then(|| millis(dynamic_supervisor::retry_delay(attempt)))
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_micros() / 1000
}
