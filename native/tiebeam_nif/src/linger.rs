//! The last phases of a stopping manager. Times are in microseconds, unless noted.

use rustler::NifMap;
use tiebeam_core::placement::casts::{self, BacklogPlan};
use tiebeam_core::placement::{Linger, LingerWakeup};
use tiebeam_core::{Duration, Instant};

use crate::dynamic_supervisor::millis;

/// `{woke_at, idle, total}`
type LingerTerm = (u64, u64, u64);

#[derive(NifMap)]
struct WakeupTerm {
    has_received: bool,
    routes_calls: bool,
    has_peers: bool,
    has_unsent_replies: bool,
}

/// `linger_timeout(linger | nil, now, wakeup) :: {timeout, linger} | nil`
#[rustler::nif]
fn linger_timeout(
    state: Option<LingerTerm>,
    now: u64,
    observed: WakeupTerm,
) -> Option<(u64, LingerTerm)> {
    let (woke_at, idle, total) = state.unwrap_or_default();
    let mut linger = Linger::default();
    linger.woke_at = Instant::from_micros(woke_at);
    linger.idle = Duration::from_micros(idle);
    linger.total = Duration::from_micros(total);

    let mut wakeup = LingerWakeup::default();
    wakeup.has_received = observed.has_received;
    wakeup.routes_calls = observed.routes_calls;
    wakeup.has_peers = observed.has_peers;
    wakeup.has_unsent_replies = observed.has_unsent_replies;

    let timeout = linger.next_timeout(Instant::from_micros(now), wakeup)?;
    let state = (now, linger.idle.as_micros(), linger.total.as_micros());
    Some((timeout.as_micros(), state))
}

/// Durations are in milliseconds.
#[derive(NifMap)]
struct CastLimitsTerm {
    backlog_poll: u64,
    pass_on: u64,
    backlog: u64,
    worker_quiet: u64,
    worker_late: u64,
    poll: u64,
    quiet: u64,
    fetch: u64,
    exit: u64,
    idle_exit: u64,
    batch_bytes: usize,
}

/// `cast_limits(release_timeout) :: limits`
#[rustler::nif]
fn cast_limits(release_timeout: u64) -> CastLimitsTerm {
    let plan = BacklogPlan::new(Duration::from_millis(release_timeout));
    CastLimitsTerm {
        backlog_poll: millis(plan.poll),
        pass_on: millis(plan.pass_on),
        backlog: millis(plan.limit),
        worker_quiet: millis(plan.quiet),
        worker_late: millis(plan.late),
        poll: millis(casts::POLL_INTERVAL),
        quiet: millis(casts::QUIET_PERIOD),
        fetch: millis(casts::FETCH_TIMEOUT),
        exit: millis(casts::EXIT_TIMEOUT),
        idle_exit: millis(casts::IDLE_EXIT_TIMEOUT),
        batch_bytes: casts::BATCH_BYTES,
    }
}
