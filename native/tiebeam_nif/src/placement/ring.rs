//! Bindings for [`tiebeam_core::placement::ring`]. All times are in milliseconds. The typespecs are
//! in `lib/tiebeam/native.ex`.

use rustler::{Binary, Env, NifMap, Term};
use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::parts::{self, MAX_STATE_BYTES, Part};
use tiebeam_core::placement::PartitionCounts;
use tiebeam_core::placement::ring::FailedRequests;

use crate::terms::binary;

/// `max_state_bytes() :: bytes`
#[rustler::nif]
fn max_state_bytes() -> usize {
    MAX_STATE_BYTES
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

/// `state_part(count, write, state, index) :: {part, following} | nil`
#[rustler::nif]
fn state_part<'a>(
    env: Env<'a>,
    count: u32,
    write: u64,
    state: Binary<'_>,
    index: usize,
) -> Option<(Binary<'a>, usize)> {
    let owner = count.to_be_bytes();
    let part = Part::of(&owner, write | parts::BEAM_WRITE, state.as_slice(), index)?;
    Some((binary(env, &part.encode()), part.following()))
}

/// `state_count(part) :: count | nil`
#[rustler::nif]
fn state_count(part: Binary<'_>) -> Option<u32> {
    let owner = Part::decode(part.as_slice())?.owner;
    owner.try_into().ok().map(u32::from_be_bytes)
}

/// `state_join(parts) :: state | nil`
#[rustler::nif(schedule = "DirtyIo")]
fn state_join<'a>(env: Env<'a>, values: Vec<Binary<'_>>) -> Option<Binary<'a>> {
    let decoded = values.iter().filter_map(|it| Part::decode(it.as_slice()));
    parts::join(&decoded.collect::<Vec<_>>()).map(|state| binary(env, &state))
}
