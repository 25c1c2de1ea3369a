//! The slot reconciler as a resource, with its events and actions as Elixir terms. The typespecs
//! are in `lib/tiebeam/native.ex`.

use std::sync::Mutex;

use rustler::{
    Binary, Env, Error, NifMap, NifResult, NifTaggedEnum, NifUnitEnum, ResourceArc, Term,
};
use tiebeam_core::placement::reconciler::{
    Action, AdminRequest, Event, Limits, Reason, Reconciler, Refused, Settings, Sharing, Snapshot,
    Warning,
};
use tiebeam_core::placement::{MAX_SLOTS, Participant};
use tiebeam_core::{Duration, Instant};

use crate::placement::{LabelTerm, ParticipantTerm, PolicyTerm, labels, participant, policy};
use crate::shutdown::PlanTerm;
use crate::terms::{binary, node_name};

pub(crate) struct Slots(Mutex<Reconciler>);

impl rustler::Resource for Slots {}

/// The argument of `reconciler_new/1`. Durations are milliseconds.
#[derive(NifMap)]
struct SettingsTerm<'a> {
    name: Binary<'a>,
    slots: usize,
    most: usize,
    sharing: SharingTerm,
    supervising: bool,
    policy: PolicyTerm<'a>,
    participant: ParticipantTerm<'a>,
    followers: usize,
    settle: u64,
    start_timeout: Option<u64>,
    release_timeout: Option<u64>,
    lost_timeout: u64,
    max_restarts: u32,
    max_seconds: u64,
}

#[derive(NifTaggedEnum)]
enum SharingTerm {
    Spread,
    /// Like `Spread`, with an eager reconciler.
    Eager,
    EagerWithoutVoters,
    Local,
    /// `{standby, cooldown}`
    Standby(u64),
    /// `{eventual, cooldown}`
    Eventual(u64),
}

#[derive(NifTaggedEnum)]
enum EventTerm<'a> {
    Woke,
    Changed,
    /// `{snapshot, participants, held, suspects, led, able, alike}`
    Snapshot(
        Vec<ParticipantTerm<'a>>,
        Vec<(Term<'a>, Vec<usize>)>,
        Vec<Term<'a>>,
        bool,
        bool,
        bool,
    ),
    Published(bool),
    Granted(usize, u64),
    Refused(usize, RefusedTerm),
    ClaimReleased(usize, u64, bool),
    Lost(usize, u64),
    ServerGone,
    Started(usize),
    Exited(usize),
    FollowerExited,
    AdminRequest(AdminRequestTerm<'a>, u64),
    Relocate(usize),
    Suspend(usize, u64),
    Resume(usize, u64),
    Decline(usize),
    Movable(usize),
    Saving(usize),
    Reclaim(usize),
    StopBy(PlanTerm),
}

#[derive(NifUnitEnum)]
enum RefusedTerm {
    Held,
    Unanswered,
    Denied,
}

#[derive(NifTaggedEnum)]
enum AdminRequestTerm<'a> {
    Rebalance,
    Cordon,
    Uncordon,
    Drain,
    Pin(usize),
    Unpin(usize),
    Weight(u32),
    Labels(Vec<LabelTerm<'a>>),
    StepDown(u64),
}

#[derive(NifTaggedEnum)]
enum ActionTerm<'a> {
    ReadView,
    /// `{publish, {weight, labels, draining, cordoned, pinned}}`
    Publish((u32, Vec<LabelTerm<'a>>, bool, bool, Vec<usize>)),
    /// `{claim, slot, milliseconds, in_line}`
    Claim(usize, u64, bool),
    ReleaseClaim(usize, u64, u64),
    Start(usize, Option<u64>),
    Release(usize, ReasonTerm),
    Kill(usize, bool),
    Follow(Vec<usize>),
    /// `{answer, call, ok | reason}`
    Answer(u64, rustler::Atom),
    WarnUnlike,
    WarnNoHandoff,
    WarnDenied(usize),
    GiveUp,
    Withdraw,
    End,
}

#[derive(NifUnitEnum)]
enum ReasonTerm {
    /// A rebalance that the runner may decline.
    Balance,
    Rebalance,
    Drain,
    StepDown,
    Shutdown,
    Lost,
}

/// `reconciler_new(settings) :: reconciler`
#[rustler::nif]
fn reconciler_new(settings: SettingsTerm<'_>) -> NifResult<ResourceArc<Slots>> {
    let (me, participant) = participant(settings.participant)?;
    let is_supervising = settings.supervising;
    let eagerness = match settings.sharing {
        SharingTerm::Eager => Reconciler::eager,
        SharingTerm::EagerWithoutVoters => Reconciler::eager_without_voters,
        _ => std::convert::identity,
    };
    let settings = Settings {
        most: settings.most,
        sharing: match settings.sharing {
            SharingTerm::Spread | SharingTerm::Eager | SharingTerm::EagerWithoutVoters => {
                Sharing::Spread
            }
            SharingTerm::Local => Sharing::Local,
            SharingTerm::Standby(cooldown) => {
                let cooldown = Duration::from_millis(cooldown);
                Sharing::Standby { cooldown }
            }
            SharingTerm::Eventual(cooldown) => {
                let cooldown = Duration::from_millis(cooldown);
                Sharing::Eventual { cooldown }
            }
        },
        policy: policy(settings.policy)?,
        participant,
        followers: settings.followers,
        settle: Duration::from_millis(settings.settle),
        limits: Limits {
            start: settings.start_timeout.map(Duration::from_millis),
            release: settings
                .release_timeout
                .map_or(Duration::from_micros(u64::MAX), Duration::from_millis),
            lost: Duration::from_millis(settings.lost_timeout),
        },
        restarts: (
            settings.max_restarts,
            Duration::from_secs(settings.max_seconds),
        ),
        ..Settings::new(me, settings.name.as_slice().to_vec(), settings.slots)
    };
    let mut reconciler = eagerness(Reconciler::new(settings));
    if is_supervising {
        reconciler = reconciler.supervising();
    }
    Ok(ResourceArc::new(Slots(Mutex::new(reconciler))))
}

/// The actions and the next deadline.
type Stepped<'a> = (Vec<ActionTerm<'a>>, Option<u64>);

/// `reconciler_step(reconciler, now, event) :: {actions, deadline | nil}`. Times are microseconds.
#[rustler::nif]
fn reconciler_step<'a>(
    env: Env<'a>,
    slots: ResourceArc<Slots>,
    now: u64,
    event: EventTerm<'a>,
) -> NifResult<Stepped<'a>> {
    step(env, &slots, now, event)
}

/// Like `reconciler_step`, for a snapshot: hashing thousands of slots for a hundred
/// nodes takes on the order of 10 ms.
#[rustler::nif(schedule = "DirtyIo")]
fn reconciler_step_long<'a>(
    env: Env<'a>,
    slots: ResourceArc<Slots>,
    now: u64,
    event: EventTerm<'a>,
) -> NifResult<Stepped<'a>> {
    step(env, &slots, now, event)
}

/// `reconciler_cordon_reason(reconciler) :: reason | nil`
#[rustler::nif]
fn reconciler_cordon_reason(env: Env<'_>, slots: ResourceArc<Slots>) -> NifResult<rustler::Atom> {
    let reconciler = slots.0.lock();
    let reason = reconciler
        .map_err(|_| Error::RaiseAtom("panicked_before"))?
        .cordon_reason();
    rustler::Atom::from_str(env, reason.map_or("nil", |reason| reason.as_str()))
}

fn step<'a>(env: Env<'a>, slots: &Slots, now: u64, event: EventTerm<'a>) -> NifResult<Stepped<'a>> {
    let mut reconciler = slots
        .0
        .lock()
        .map_err(|_| Error::RaiseAtom("panicked_before"))?;
    let mut actions = Vec::new();
    let now = Instant::from_micros(now);
    match event {
        EventTerm::Relocate(slot) => reconciler.relocate(now, slot, &mut actions),
        EventTerm::Suspend(slot, token) => reconciler.suspend(now, slot, token, &mut actions),
        EventTerm::Resume(slot, token) => reconciler.resume(now, slot, token, &mut actions),
        EventTerm::Decline(slot) => reconciler.decline(now, slot, &mut actions),
        EventTerm::Movable(slot) => reconciler.movable(now, slot, &mut actions),
        EventTerm::Saving(slot) => reconciler.saving(now, slot),
        EventTerm::Reclaim(slot) => reconciler.reclaim(now, slot, &mut actions),
        EventTerm::StopBy(plan) => reconciler.stop(now, plan.into(), &mut actions),
        event => reconciler.step(now, event_of(event)?, &mut actions),
    }
    let actions = actions
        .into_iter()
        .map(|action| action_term(env, &reconciler, action));
    let deadline = reconciler.deadline().map(Instant::as_micros);
    Ok((actions.collect::<NifResult<_>>()?, deadline))
}

fn event_of(event: EventTerm<'_>) -> NifResult<Event> {
    Ok(match event {
        EventTerm::Woke => Event::Woke,
        EventTerm::Changed => Event::Changed,
        EventTerm::Snapshot(participants, held, suspects, led, able, alike) => {
            let mut holders = vec![None; MAX_SLOTS];
            for (node, slots) in held {
                let node = node_name(node)?;
                for slot in slots.into_iter().filter(|slot| *slot < MAX_SLOTS) {
                    holders[slot] = Some(node.clone());
                }
            }
            let participants = participants.into_iter().map(participant);
            let suspects: NifResult<Vec<_>> = suspects.into_iter().map(node_name).collect();
            let snapshot = Snapshot {
                participants: participants.collect::<NifResult<_>>()?,
                holders,
                led,
                able,
                alike,
            };
            Event::Snapshot(snapshot.without_idle_suspects(&suspects?))
        }
        EventTerm::Published(known) => Event::Published(known),
        EventTerm::Granted(slot, token) => Event::Granted { slot, token },
        EventTerm::Refused(slot, reason) => {
            let reason = match reason {
                RefusedTerm::Held => Refused::Held,
                RefusedTerm::Unanswered => Refused::Unanswered,
                RefusedTerm::Denied => Refused::Denied,
            };
            Event::Refused { slot, why: reason }
        }
        EventTerm::ClaimReleased(slot, token, done) => Event::ClaimReleased { slot, token, done },
        EventTerm::Lost(slot, token) => Event::Lost { slot, token },
        EventTerm::ServerGone => Event::ServerGone,
        EventTerm::Started(slot) => Event::Started(slot),
        EventTerm::Exited(slot) => Event::Exited(slot),
        EventTerm::FollowerExited => Event::FollowerExited,
        EventTerm::AdminRequest(request, call) => {
            let request = match request {
                AdminRequestTerm::Rebalance => AdminRequest::Rebalance,
                AdminRequestTerm::Cordon => AdminRequest::Cordon(true),
                AdminRequestTerm::Uncordon => AdminRequest::Cordon(false),
                AdminRequestTerm::Drain => AdminRequest::Drain,
                AdminRequestTerm::Pin(slot) => AdminRequest::Pin(slot),
                AdminRequestTerm::Unpin(slot) => AdminRequest::Unpin(slot),
                AdminRequestTerm::Weight(weight) => AdminRequest::Weight(weight),
                AdminRequestTerm::StepDown(token) => AdminRequest::StepDown(token),
                AdminRequestTerm::Labels(pairs) => {
                    AdminRequest::Labels(labels(pairs).into_iter().collect())
                }
            };
            Event::AdminRequest { request, call }
        }
        EventTerm::Relocate(_)
        | EventTerm::Suspend(..)
        | EventTerm::Resume(..)
        | EventTerm::Decline(_)
        | EventTerm::Saving(_)
        | EventTerm::Reclaim(_)
        | EventTerm::StopBy(_)
        | EventTerm::Movable(_) => return Err(Error::BadArg),
    })
}

fn action_term<'a>(
    env: Env<'a>,
    reconciler: &Reconciler,
    action: Action,
) -> NifResult<ActionTerm<'a>> {
    let millis = |span: Duration| span.as_micros() / 1000;
    Ok(match action {
        Action::ReadView => ActionTerm::ReadView,
        Action::Publish(Participant {
            weight,
            labels,
            draining,
            cordoned,
            pinned,
            ..
        }) => {
            let labels = labels.iter();
            let labels = labels.map(|(key, value)| (binary(env, key), binary(env, value)));
            let (labels, pinned) = (labels.collect(), pinned.into_iter().collect());
            ActionTerm::Publish((weight, labels, draining, cordoned, pinned))
        }
        Action::Claim {
            slot,
            wait,
            in_line,
        } => ActionTerm::Claim(slot, millis(wait), in_line),
        Action::ReleaseClaim { slot, token, wait } => {
            ActionTerm::ReleaseClaim(slot, token, millis(wait))
        }
        Action::Start { slot, token } => ActionTerm::Start(slot, token),
        Action::Release { slot, reason } => {
            let reason = match reason {
                Reason::Rebalance if reconciler.is_optional(slot) => ReasonTerm::Balance,
                Reason::Rebalance => ReasonTerm::Rebalance,
                Reason::Drain => ReasonTerm::Drain,
                Reason::StepDown => ReasonTerm::StepDown,
                Reason::Shutdown => ReasonTerm::Shutdown,
                Reason::Lost => ReasonTerm::Lost,
            };
            ActionTerm::Release(slot, reason)
        }
        Action::Kill { slot, ending } => ActionTerm::Kill(slot, ending),
        Action::Follow(slots) => ActionTerm::Follow(slots.into_iter().collect()),
        Action::Answer { call, result } => {
            let reply = result.err().map_or("ok", |reason| reason.as_str());
            ActionTerm::Answer(call, rustler::Atom::from_str(env, reply)?)
        }
        Action::Warn(Warning::Unlike) => ActionTerm::WarnUnlike,
        Action::Warn(Warning::NoHandoff) => ActionTerm::WarnNoHandoff,
        Action::Warn(Warning::Denied(slot)) => ActionTerm::WarnDenied(slot),
        Action::GiveUp => ActionTerm::GiveUp,
        Action::Withdraw => ActionTerm::Withdraw,
        Action::End => ActionTerm::End,
    })
}
