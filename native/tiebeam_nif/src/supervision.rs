//! Bindings for [`tiebeam_core::placement::supervision`]. All times are in milliseconds. The
//! typespecs are in `lib/tiebeam/native.ex`.

use rustler::{Atom, Env, NifMap, NifResult, NifTaggedEnum, NifUnitEnum, Term};
use tiebeam_core::placement::supervision::{
    self, CallFailure, Context, Exit, History, Limits, Ownership, ReleasePlan, Restart, Verdict,
};
use tiebeam_core::{Duration, Instant, NodeName};

use crate::placement::atoms_of;
use crate::terms::node_name;

/// Declares an atom enum that mirrors a core enum.
macro_rules! mirror {
    ($term:ident, $core:ident: $($variant:ident),+) => {
        #[derive(NifUnitEnum)]
        enum $term {
            $($variant),+
        }

        impl From<$term> for $core {
            fn from(term: $term) -> Self {
                match term {
                    $($term::$variant => Self::$variant),+
                }
            }
        }
    };
}

mirror!(RestartTerm, Restart: Permanent, Transient, Temporary);
mirror!(OwnershipTerm, Ownership: Owned, Releasing, Lost);
mirror!(FailureTerm, CallFailure: NotDelivered, NoReceipt, Exited, Killed, Disconnected);
mirror!(
    ExitTerm,
    Exit: Normal, Shutdown, Crashed, Displaced, NameTaken, Ignored, StartFailed, MissingCode
);

#[derive(NifMap)]
struct ContextTerm<'a> {
    restart: RestartTerm,
    max_restarts: usize,
    period: u64,
    me: Term<'a>,
    peers: Vec<Term<'a>>,
    failed_on: Vec<Term<'a>>,
    ownership: OwnershipTerm,
    uptime: u64,
    has_siblings: bool,
    has_state: bool,
}

/// A [`History`] without its nodes: `{restarts, failed_starts, exceeded, conflict, exited_here}`.
type HistoryTerm = (Vec<u64>, u32, Option<u64>, Option<(u64, u32)>, bool);

#[derive(NifTaggedEnum)]
enum VerdictTerm {
    Restart(u64),
    BackOff(u64),
    HandOn(u64),
    DropState,
    Keep,
    Delete,
    Abandon,
    GiveUp,
}

#[derive(NifMap)]
struct LimitsTerm {
    max_starts: usize,
    max_pending: usize,
    starts: u64,
    replies: u64,
    states: u64,
    store: u64,
}

/// `child_decide(history | nil, now, exit, context) :: {verdict, history, failed_on}`
#[rustler::nif]
fn child_decide<'a>(
    env: Env<'a>,
    history: Option<HistoryTerm>,
    now: u64,
    exit: ExitTerm,
    about: ContextTerm<'a>,
) -> NifResult<(VerdictTerm, HistoryTerm, Vec<Atom>)> {
    let (restarts, failed_starts, exceeded, conflict, exited_here) = history.unwrap_or_default();
    let mut history = History::new(node_names(about.failed_on));
    history.restarts = restarts.into_iter().map(Instant::from_millis).collect();
    history.failed_starts = failed_starts;
    history.exceeded = exceeded.map(Instant::from_millis);
    history.conflict = conflict.map(|(since, attempts)| (Instant::from_millis(since), attempts));
    history.exited_here = exited_here;

    let (me, peers) = (node_name(about.me)?, node_names(about.peers));
    let limits = Limits::new(about.max_restarts, Duration::from_millis(about.period));
    let mut context = Context::new(about.restart.into(), limits, &me);
    context.peers = &peers;
    context.ownership = about.ownership.into();
    context.uptime = Duration::from_millis(about.uptime);
    context.has_siblings = about.has_siblings;
    context.has_state = about.has_state;

    let verdict = match history.decide(Instant::from_millis(now), exit.into(), &context) {
        Verdict::Restart(delay) => VerdictTerm::Restart(millis(delay)),
        Verdict::BackOff(delay) => VerdictTerm::BackOff(millis(delay)),
        Verdict::HandOn(delay) => VerdictTerm::HandOn(millis(delay)),
        Verdict::DropState => VerdictTerm::DropState,
        Verdict::Keep => VerdictTerm::Keep,
        Verdict::Delete => VerdictTerm::Delete,
        Verdict::Abandon => VerdictTerm::Abandon,
        Verdict::GiveUp => VerdictTerm::GiveUp,
    };
    let time = |at: Instant| millis(at.since(Instant::ZERO));
    let term = (
        history.restarts.into_iter().map(time).collect(),
        history.failed_starts,
        history.exceeded.map(time),
        history.conflict.map(|(at, attempts)| (time(at), attempts)),
        history.exited_here,
    );
    Ok((verdict, term, atoms_of(env, &history.failed_on)?))
}

/// `child_limits(release_timeout) :: limits`
#[rustler::nif]
fn child_limits(release_timeout: u64) -> LimitsTerm {
    let plan = ReleasePlan::new(Duration::from_millis(release_timeout));
    LimitsTerm {
        max_starts: supervision::MAX_STARTS,
        max_pending: supervision::MAX_PENDING,
        starts: millis(plan.starts),
        replies: millis(plan.replies),
        states: millis(plan.states),
        store: millis(plan.store),
    }
}

/// `child_replaces(offered | nil, current) :: boolean`
#[rustler::nif]
fn child_replaces(offered: Option<u64>, current: u64) -> bool {
    let age = Duration::from_millis;
    supervision::replaces(offered.map(age), age(current))
}

/// `call_retry(failure, attempt) :: delay | nil`
#[rustler::nif]
fn call_retry(failure: FailureTerm, attempt: u32) -> Option<u64> {
    let retry = CallFailure::from(failure).is_retryable();
    retry.then(|| millis(supervision::retry_delay(attempt)))
}

/// Skips invalid node names, because these terms come from the store.
fn node_names(terms: Vec<Term<'_>>) -> Vec<NodeName> {
    terms.into_iter().flat_map(node_name).collect()
}

fn millis(duration: Duration) -> u64 {
    duration.as_micros() / 1000
}
