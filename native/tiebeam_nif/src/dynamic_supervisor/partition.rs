//! A supervisor's partition as a resource. Durations are in milliseconds. The typespecs are in
//! `lib/tiebeam/dynamic_supervisor/partition/core.ex`.

mod effect;
mod event;
pub(crate) mod store;

use std::sync::Mutex;

use rustler::{Env, Error, NifMap, NifResult, ResourceArc, Term};
use tiebeam_core::dynamic_supervisor::Limits;
use tiebeam_core::dynamic_supervisor::partition::{Event, Partition, Settings};
use tiebeam_core::{Duration, Instant};

use crate::mirror::{FromTerm, ToTerm};
use crate::terms::node_name;

pub(crate) struct PartitionResource(Mutex<Partition>);

impl rustler::Resource for PartitionResource {}

#[derive(NifMap)]
struct SettingsTerm<'a> {
    node: Term<'a>,
    max_restarts: usize,
    max_seconds: u64,
    release_timeout: Option<u64>,
    seed: u64,
    eventual: bool,
    delete_failing: bool,
    moves_stateless: bool,
}

/// `{effects, deadline | nil, child_count}`. Instants are in microseconds.
type Stepped<'a> = (Term<'a>, Option<u64>, usize);

/// `partition_new(settings) :: partition`
#[rustler::nif]
fn partition_new(term: SettingsTerm<'_>) -> NifResult<ResourceArc<PartitionResource>> {
    let limits = Limits::new(term.max_restarts, Duration::from_secs(term.max_seconds));
    let timeout = term.release_timeout.map(Duration::from_millis);
    let mut settings = Settings::new(node_name(term.node)?, limits, timeout, term.seed);
    (settings.eventual, settings.delete_failing) = (term.eventual, term.delete_failing);
    settings.takes_turns = term.eventual;
    settings.moves_stateless = term.moves_stateless;
    let partition = Mutex::new(Partition::new(settings));
    Ok(ResourceArc::new(PartitionResource(partition)))
}

/// `partition_step(partition, now, event) :: stepped`
#[rustler::nif]
fn partition_step<'a>(
    env: Env<'a>,
    partition: ResourceArc<PartitionResource>,
    now: u64,
    event: Term<'a>,
) -> NifResult<Stepped<'a>> {
    step(env, &partition, now, event)
}

/// Like `partition_step/3`, for an event that concerns many children.
#[rustler::nif(schedule = "DirtyIo")]
fn partition_step_long<'a>(
    env: Env<'a>,
    partition: ResourceArc<PartitionResource>,
    now: u64,
    event: Term<'a>,
) -> NifResult<Stepped<'a>> {
    step(env, &partition, now, event)
}

fn step<'a>(
    env: Env<'a>,
    resource: &PartitionResource,
    now: u64,
    event: Term<'a>,
) -> NifResult<Stepped<'a>> {
    let event = Event::from_term(event)?;
    let poisoned = |_| Error::RaiseAtom("panicked_before");
    let mut partition = resource.0.lock().map_err(poisoned)?;
    let mut effects = Vec::new();
    partition.handle(Instant::from_micros(now), event, &mut effects);
    let deadline = partition.deadline().map(Instant::as_micros);
    Ok((effects.to_term(env)?, deadline, partition.child_count()))
}
