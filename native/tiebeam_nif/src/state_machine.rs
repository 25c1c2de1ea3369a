//! A state machine's replica as a resource. Times are in milliseconds. The typespecs are in
//! `lib/tiebeam/state_machine/core.ex`.

mod canonical;
mod effect;
mod event;

use std::fmt;
use std::sync::{Arc, Mutex};

use rustler::{Binary, Env, Error, NifMap, NifResult, ResourceArc};
use tiebeam_core::state_machine::{Refusal, Replica, Settings};
use tiebeam_core::{Instant, Kind};

use crate::terms::binary;
use effect::{EffectTerm, encode_effect};
use event::{AnswerTerm, EventTerm};

/// The cost of the effects at which a step ends, in bytes. Encoding them takes less than a
/// millisecond.
const STEP_BYTES: usize = 1 << 20;

/// Cost of an effect beside its binaries, in bytes.
const EFFECT_BYTES: usize = 2 << 10;

/// Callers and queries are ids.
pub(crate) struct MachineResource(Mutex<Replica<u64, u64, StoreError>>);

impl rustler::Resource for MachineResource {}

/// Why a request to the cluster's server failed.
#[derive(Clone)]
struct StoreError {
    /// What callers get, in the external term format.
    term: Arc<[u8]>,
    text: Arc<str>,
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[derive(NifMap)]
struct StatusTerm {
    revision: u64,
    commands: u64,
    snapshot: Option<u64>,
    size: u64,
    reloads: u64,
    last_error: Option<String>,
    failure: Option<String>,
    has_run: bool,
    loading: bool,
    unreadable: bool,
    serves_local: bool,
    saturated: bool,
    pending: bool,
    deadline: Option<u64>,
    more: bool,
}

type Stepped<'a> = (Vec<EffectTerm<'a>>, StatusTerm);

/// `machine_new(name, node, snapshot_every, allow_data_loss?, seed) :: machine`
#[rustler::nif]
fn machine_new(
    name: Binary<'_>,
    node: String,
    snapshot_every: u64,
    allow_data_loss: bool,
    seed: u64,
) -> ResourceArc<MachineResource> {
    let settings = Settings {
        node,
        snapshot_every,
        allow_data_loss,
        ..Settings::new(name.as_slice(), Kind::Beam, seed)
    };
    ResourceArc::new(MachineResource(Mutex::new(Replica::new(settings))))
}

/// `machine_step(machine, now, answer | nil, events) :: {effects, status}`
#[rustler::nif]
fn machine_step<'a>(
    env: Env<'a>,
    machine: ResourceArc<MachineResource>,
    now: u64,
    answer: Option<AnswerTerm<'a>>,
    events: Vec<EventTerm<'a>>,
) -> NifResult<Stepped<'a>> {
    step(env, &machine, now, answer, events)
}

/// Like `machine_step/4`, for a large input.
#[rustler::nif(schedule = "DirtyIo")]
fn machine_step_long<'a>(
    env: Env<'a>,
    machine: ResourceArc<MachineResource>,
    now: u64,
    answer: Option<AnswerTerm<'a>>,
    events: Vec<EventTerm<'a>>,
) -> NifResult<Stepped<'a>> {
    step(env, &machine, now, answer, events)
}

fn step<'a>(
    env: Env<'a>,
    resource: &MachineResource,
    now: u64,
    answer: Option<AnswerTerm<'a>>,
    events: Vec<EventTerm<'a>>,
) -> NifResult<Stepped<'a>> {
    let poisoned = |_| Error::RaiseAtom("panicked_before");
    let mut replica = resource.0.lock().map_err(poisoned)?;
    if let Some(answer) = answer {
        replica.answer(answer.try_into()?);
    }
    for event in events {
        replica.handle(event.into());
    }
    let (mut effects, mut cost) = (Vec::new(), 0);
    while cost < STEP_BYTES
        && let Some(effect) = replica.poll(instant(now))
    {
        let effect = encode_effect(env, effect)?;
        cost += EFFECT_BYTES + effect.size();
        effects.push(effect);
    }
    let status = replica.status();
    let status = StatusTerm {
        revision: status.revision,
        commands: status.commands,
        snapshot: status.snapshot,
        size: status.size,
        reloads: status.reloads,
        last_error: status.last_error,
        failure: status.failure,
        has_run: status.has_run,
        loading: replica.is_loading(),
        unreadable: matches!(replica.refusal(), Some(Refusal::Unreadable)),
        serves_local: replica.serves_local(),
        saturated: replica.is_saturated(),
        pending: replica.has_pending_commands(),
        deadline: replica.deadline().map(|at| millis(at.as_micros())),
        more: cost >= STEP_BYTES,
    };
    Ok((effects, status))
}

fn instant(millis: u64) -> Instant {
    Instant::from_micros(millis.saturating_mul(1_000))
}

fn millis(micros: u64) -> u64 {
    micros.div_ceil(1_000)
}

/// `machine_encode(term) :: {:ok, binary} | {:error, offset}`
#[rustler::nif]
fn machine_encode<'a>(env: Env<'a>, term: Binary<'a>) -> Result<Binary<'a>, usize> {
    canonical::rewrite(&term).map(|bytes| binary(env, &bytes))
}

/// Like `machine_encode/1`, for a large state.
#[rustler::nif(schedule = "DirtyIo")]
fn machine_encode_long<'a>(env: Env<'a>, term: Binary<'a>) -> Result<Binary<'a>, usize> {
    canonical::rewrite(&term).map(|bytes| binary(env, &bytes))
}
