//! Bindings for [`tiebeam_core::placement::crash_loop`]. All times are in milliseconds. The
//! typespecs are in `lib/tiebeam/native.ex`.

use rustler::NifMap;
use tiebeam_core::placement::crash_loop::{CrashLoop, Event, Phase};
use tiebeam_core::{Duration, Instant};

use crate::mirror::mirror;

mirror!(EventTerm, Event: Starting, Started, Failed, Exceeded, Finished, Stopped, Woke);
mirror!(PhaseTerm, Phase: Down, Starting, Running);

#[derive(NifMap)]
struct CrashLoopTerm {
    failures: u32,
    is_failing: bool,
    has_failed_start: bool,
    phase: PhaseTerm,
    deadline: Option<u64>,
}

/// `crash_loop_step(crash_loop | nil, now, event, cooldown) :: crash_loop | nil`
#[rustler::nif]
fn crash_loop_step(
    term: Option<CrashLoopTerm>,
    now: u64,
    event: EventTerm,
    cooldown: u64,
) -> Option<CrashLoopTerm> {
    let mut state = term.map_or_else(CrashLoop::default, |term| CrashLoop {
        failures: term.failures,
        is_failing: term.is_failing,
        has_failed_start: term.has_failed_start,
        phase: term.phase.into(),
        deadline: term.deadline.map(Instant::from_millis),
    });
    let cooldown = Duration::from_millis(cooldown);
    state.step(Instant::from_millis(now), event.into(), cooldown);
    (state.failures > 0).then(|| CrashLoopTerm {
        failures: state.failures,
        is_failing: state.is_failing,
        has_failed_start: state.has_failed_start,
        phase: match state.phase {
            Phase::Down => PhaseTerm::Down,
            Phase::Starting => PhaseTerm::Starting,
            Phase::Running => PhaseTerm::Running,
        },
        deadline: state.deadline.map(|at| at.as_micros() / 1_000),
    })
}
