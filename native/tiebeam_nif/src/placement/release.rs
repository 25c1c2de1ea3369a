//! Bindings for [`tiebeam_core::placement::release`]. All times are in milliseconds. The typespecs
//! are in `lib/tiebeam/native.ex`.

use std::sync::Mutex;

use rustler::{Env, Error, NifMap, NifResult, ResourceArc, Term};
use tiebeam_core::placement::release::{Action, Event, Mode, Release, Settings};
use tiebeam_core::{Duration, Instant};

use crate::mirror::{FromTerm, ToTerm, mirror};

pub(crate) struct Releasing(Mutex<Release>);

impl rustler::Resource for Releasing {}

#[derive(NifMap)]
struct SettingsTerm {
    has_state: bool,
    timeout: Option<u64>,
    exit_timeout: Option<u64>,
}

mirror! {
    both Mode { Optional, Drain, Stop(plan), }
}

mirror! {
    decode Event {
        Woke, Progress, Waiting, Finished, Stale, Taken, Stored, Failed, Escalated(mode),
    }
}

mirror! {
    encode Action {
        Hold, Admit, AdmitUrgent, PassOn, Shed, Abandon, TakeState, Store, Stop, Kill, Resume,
        GiveUp, Stalled(total),
    }
}

/// The actions, and the next deadline.
type Stepped<'a> = (Term<'a>, Option<u64>);

/// `release_new(settings, mode) :: {release, {actions, deadline | nil}}`. Its clock starts at 0.
#[rustler::nif]
fn release_new<'a>(
    env: Env<'a>,
    settings: SettingsTerm,
    mode: Term<'a>,
) -> NifResult<(ResourceArc<Releasing>, Stepped<'a>)> {
    let mode = Mode::from_term(mode)?;
    let exit_timeout = settings.exit_timeout.map(Duration::from_millis);
    let settings = Settings {
        has_state: settings.has_state,
        timeout: settings.timeout.map(Duration::from_millis),
        exit_timeout: exit_timeout.unwrap_or(Duration::MAX),
    };
    let mut actions = Vec::new();
    let release = Release::new(Instant::ZERO, settings, mode, &mut actions);
    let stepped = stepped(env, &release, actions)?;
    Ok((ResourceArc::new(Releasing(Mutex::new(release))), stepped))
}

/// `release_step(release, now, event) :: {actions, deadline | nil}`
#[rustler::nif]
fn release_step<'a>(
    env: Env<'a>,
    release: ResourceArc<Releasing>,
    now: u64,
    event: Term<'a>,
) -> NifResult<Stepped<'a>> {
    let event = Event::from_term(event)?;
    let release = release.0.lock();
    let mut release = release.map_err(|_| Error::RaiseAtom("panicked_before"))?;
    let mut actions = Vec::new();
    release.step(Instant::from_millis(now), event, &mut actions);
    stepped(env, &release, actions)
}

fn stepped<'a>(env: Env<'a>, release: &Release, actions: Vec<Action>) -> NifResult<Stepped<'a>> {
    let deadline = release.deadline().map(|at| at.as_micros().div_ceil(1000));
    Ok((actions.to_term(env)?, deadline))
}
