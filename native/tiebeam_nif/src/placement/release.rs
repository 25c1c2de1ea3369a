//! Bindings for [`tiebeam_core::placement::release`]. All times are in milliseconds. The typespecs
//! are in `lib/tiebeam/native.ex`.

use std::sync::Mutex;

use rustler::{Error, NifMap, NifResult, NifTaggedEnum, ResourceArc};
use tiebeam_core::placement::release::{Action, Event, Mode, Release, Settings};
use tiebeam_core::{Duration, Instant};

use crate::dynamic_supervisor::millis;
use crate::shutdown::PlanTerm;

pub(crate) struct Releasing(Mutex<Release>);

impl rustler::Resource for Releasing {}

#[derive(NifMap)]
struct SettingsTerm {
    has_state: bool,
    timeout: Option<u64>,
    exit_timeout: Option<u64>,
}

#[derive(NifTaggedEnum)]
pub(crate) enum ModeTerm {
    Optional,
    Drain,
    Stop(PlanTerm),
}

impl From<ModeTerm> for Mode {
    fn from(term: ModeTerm) -> Self {
        match term {
            ModeTerm::Optional => Self::Optional,
            ModeTerm::Drain => Self::Drain,
            ModeTerm::Stop(plan) => Self::Stop(plan.into()),
        }
    }
}

impl From<Mode> for ModeTerm {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Optional => Self::Optional,
            Mode::Drain => Self::Drain,
            Mode::Stop(plan) => Self::Stop(plan.into()),
        }
    }
}

#[derive(NifTaggedEnum)]
enum EventTerm {
    Woke,
    Progress,
    Waiting,
    Finished,
    Taken,
    Stored,
    Failed,
    Escalated(ModeTerm),
}

#[derive(NifTaggedEnum)]
enum ActionTerm {
    Hold,
    Admit,
    PassOn,
    Shed,
    Abandon,
    TakeState,
    Store,
    Stop,
    Kill,
    Resume,
    GiveUp,
    Stalled(u64),
}

/// The actions, and the next deadline.
type Stepped = (Vec<ActionTerm>, Option<u64>);

/// `release_new(settings, mode) :: {release, {actions, deadline | nil}}`. Its clock starts at 0.
#[rustler::nif]
fn release_new(settings: SettingsTerm, mode: ModeTerm) -> (ResourceArc<Releasing>, Stepped) {
    let exit_timeout = settings.exit_timeout.map(Duration::from_millis);
    let settings = Settings {
        has_state: settings.has_state,
        timeout: settings.timeout.map(Duration::from_millis),
        exit_timeout: exit_timeout.unwrap_or(Duration::MAX),
    };
    let mut actions = Vec::new();
    let release = Release::new(Instant::ZERO, settings, mode.into(), &mut actions);
    let stepped = stepped(&release, actions);
    (ResourceArc::new(Releasing(Mutex::new(release))), stepped)
}

/// `release_step(release, now, event) :: {actions, deadline | nil}`
#[rustler::nif]
fn release_step(release: ResourceArc<Releasing>, now: u64, event: EventTerm) -> NifResult<Stepped> {
    let event = match event {
        EventTerm::Woke => Event::Woke,
        EventTerm::Progress => Event::Progress,
        EventTerm::Waiting => Event::Waiting,
        EventTerm::Finished => Event::Finished,
        EventTerm::Taken => Event::Taken,
        EventTerm::Stored => Event::Stored,
        EventTerm::Failed => Event::Failed,
        EventTerm::Escalated(mode) => Event::Escalated(mode.into()),
    };
    let release = release.0.lock();
    let mut release = release.map_err(|_| Error::RaiseAtom("panicked_before"))?;
    let mut actions = Vec::new();
    release.step(Instant::from_millis(now), event, &mut actions);
    Ok(stepped(&release, actions))
}

fn stepped(release: &Release, actions: Vec<Action>) -> Stepped {
    let term = |action| match action {
        Action::Hold => ActionTerm::Hold,
        Action::Admit => ActionTerm::Admit,
        Action::PassOn => ActionTerm::PassOn,
        Action::Shed => ActionTerm::Shed,
        Action::Abandon => ActionTerm::Abandon,
        Action::TakeState => ActionTerm::TakeState,
        Action::Store => ActionTerm::Store,
        Action::Stop => ActionTerm::Stop,
        Action::Kill => ActionTerm::Kill,
        Action::Resume => ActionTerm::Resume,
        Action::GiveUp => ActionTerm::GiveUp,
        Action::Stalled(total) => ActionTerm::Stalled(millis(total)),
    };
    let deadline = release.deadline().map(|at| at.as_micros().div_ceil(1000));
    (actions.into_iter().map(term).collect(), deadline)
}
