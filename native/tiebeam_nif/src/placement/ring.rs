//! Bindings for [`tiebeam_core::placement::ring`]. All times are in milliseconds. The typespecs are
//! in `lib/tiebeam/native.ex`.

use rustler::{Binary, Env, NifMap, NifUnitEnum, Term};
use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::parts::{self, MAX_STATE_BYTES, Part};
use tiebeam_core::placement::PartitionCounts;
use tiebeam_core::placement::ring::{FailedRequests, FailedStart, HandoffPlan, StartVerdict};

use crate::dynamic_supervisor::millis;
use crate::terms::binary;

#[derive(NifMap)]
struct LimitsTerm {
    replies: u64,
    balance: u64,
    store: u64,
    prolong: u64,
    max_state_bytes: usize,
}

/// `ring_limits(release_timeout) :: limits`
#[rustler::nif]
fn ring_limits(release_timeout: u64) -> LimitsTerm {
    let plan = HandoffPlan::new(Duration::from_millis(release_timeout));
    LimitsTerm {
        replies: millis(plan.replies),
        balance: millis(plan.balance),
        store: millis(plan.store),
        prolong: millis(plan.prolong),
        max_state_bytes: MAX_STATE_BYTES,
    }
}

/// `ring_count([{pid, count}], owners) :: count | nil`
#[rustler::nif]
fn ring_count<'a>(counts: Vec<(Term<'a>, u32)>, owners: Vec<Term<'a>>) -> Option<u32> {
    let mut needs_more = false;
    let count = PartitionCounts::new(counts)?.routing_count(|partition| {
        let owner = owners.get(partition as usize).copied();
        needs_more |= owner.is_none();
        owner
    });
    (!needs_more).then_some(count)
}

#[derive(NifMap)]
struct StartTerm {
    attempts: u32,
    max_restarts: u32,
    unreadable_for: Option<u64>,
    unreadable: usize,
    restored: usize,
}

#[derive(NifUnitEnum)]
enum VerdictTerm {
    Retry,
    HandOn,
    DropState,
}

/// `ring_start_verdict(facts) :: verdict`
#[rustler::nif]
fn ring_start_verdict(facts: StartTerm) -> VerdictTerm {
    let start = FailedStart {
        attempts: facts.attempts,
        max_restarts: facts.max_restarts,
        unreadable_for: facts.unreadable_for.map(Duration::from_millis),
        unreadable: facts.unreadable,
        restored: facts.restored,
    };
    match start.verdict() {
        StartVerdict::Retry => VerdictTerm::Retry,
        StartVerdict::HandOn => VerdictTerm::HandOn,
        StartVerdict::DropState => VerdictTerm::DropState,
    }
}

#[derive(NifMap)]
struct RequestsTerm {
    count: u32,
    span: u64,
    has_connection: bool,
    is_closed: bool,
    is_stateless: bool,
}

/// `ring_needs_restart(facts) :: boolean`
#[rustler::nif]
fn ring_needs_restart(facts: RequestsTerm) -> bool {
    let requests = FailedRequests {
        count: facts.count,
        span: Duration::from_millis(facts.span),
        has_connection: facts.has_connection,
        is_closed: facts.is_closed,
        is_stateless: facts.is_stateless,
    };
    requests.needs_restart()
}

/// `state_part(write, state, index) :: {part, following} | nil`
#[rustler::nif]
fn state_part<'a>(
    env: Env<'a>,
    write: u64,
    state: Binary<'_>,
    index: usize,
) -> Option<(Binary<'a>, usize)> {
    let part = Part::of(&[], write, state.as_slice(), index)?;
    Some((binary(env, &part.encode()), part.following()))
}

/// `state_join(parts) :: state | nil`
#[rustler::nif(schedule = "DirtyIo")]
fn state_join<'a>(env: Env<'a>, values: Vec<Binary<'_>>) -> Option<Binary<'a>> {
    let decoded = values.iter().filter_map(|it| Part::decode(it.as_slice()));
    parts::join(&decoded.collect::<Vec<_>>()).map(|state| binary(env, &state))
}
