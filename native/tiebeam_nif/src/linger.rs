//! The last phase of a stopping manager. Times are in microseconds.

use rustler::NifMap;
use tiebeam_core::placement::{Linger, LingerWakeup};
use tiebeam_core::{Duration, Instant};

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
