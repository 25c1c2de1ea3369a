use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::identity::NodeName;
use crate::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
const EXITS: [Exit; 9] = [
    Exit::Normal,
    Exit::Shutdown,
    Exit::Aborted,
    Exit::Crashed,
    Exit::Displaced,
    Exit::NameTaken,
    Exit::Ignored,
    Exit::StartFailed,
    Exit::MissingCode,
];

fn nodes<const N: usize>(names: [&str; N]) -> [NodeName; N] {
    names.map(|name| NodeName::parse(name).unwrap())
}

fn context<'a>(me: &'a NodeName, peers: &'a [NodeName]) -> Context<'a> {
    let limits = Limits::new(3, Duration::from_secs(5));
    Context {
        peers,
        ..Context::new(Restart::Permanent, limits, me)
    }
}

/// Repeats an exit for up to an hour. Returns the first verdict that is no plain retry, and the
/// seconds until then.
fn repeat(history: &mut History, exit: Exit, context: &Context<'_>) -> Option<(Verdict, u64)> {
    let mut now = Instant::ZERO;
    while now < Instant::from_millis(3_600_000) {
        match history.decide(now, exit, context) {
            Verdict::Restart(delay) | Verdict::BackOff(delay) => now = now + delay,
            verdict => return Some((verdict, now.as_micros() / 1_000_000)),
        }
    }
    None
}

fn first(exit: Exit, context: &Context<'_>) -> Option<(Verdict, u64)> {
    repeat(&mut History::default(), exit, context)
}

#[test]
fn restart_types_follow_otp() {
    let [me] = nodes(["a@h"]);
    let restart = Verdict::Restart(Duration::ZERO);
    for (restart, expected) in [
        (Restart::Permanent, [restart; 3]),
        (
            Restart::Transient,
            [Verdict::Delete, Verdict::Delete, restart],
        ),
        (Restart::Temporary, [Verdict::Delete; 3]),
    ] {
        let mut context = context(&me, &[]);
        context.restart = restart;
        let verdicts = [Exit::Normal, Exit::Shutdown, Exit::Crashed]
            .map(|exit| History::default().decide(Instant::ZERO, exit, &context));
        assert_eq!(verdicts, expected, "{restart:?}");
    }
}

#[test]
fn move_deletes_only_finished_children() {
    let [me] = nodes(["a@h"]);
    let mut context = context(&me, &[]);
    context.restart = Restart::Transient;
    for exit in EXITS {
        context.ownership = Ownership::Lost;
        assert_eq!(first(exit, &context), Some((Verdict::Keep, 0)));
        context.ownership = Ownership::Releasing;
        let expected = match exit {
            Exit::Normal => Verdict::Delete,
            _ => Verdict::Keep,
        };
        assert_eq!(first(exit, &context), Some((expected, 0)));
    }
}

#[test]
fn conflicts_and_missing_code_never_delete_child() {
    let [me] = nodes(["a@h"]);
    let mut context = context(&me, &[]);
    context.restart = Restart::Transient;
    for exit in [Exit::Displaced, Exit::NameTaken, Exit::MissingCode] {
        assert_eq!(first(exit, &context), None, "{exit:?}");
    }
}

#[test]
fn ignore_is_final_without_name_conflict() {
    let [me] = nodes(["a@h"]);
    let context = context(&me, &[]);
    assert_eq!(first(Exit::Ignored, &context), Some((Verdict::Abandon, 30)));

    let mut history = History::default();
    history.decide(Instant::ZERO, Exit::Crashed, &context);
    let ignored = |history: &History| repeat(&mut history.clone(), Exit::Ignored, &context);
    assert_eq!(ignored(&history), Some((Verdict::Abandon, 0)));
    history.decide(Instant::ZERO, Exit::Displaced, &context);
    assert_eq!(ignored(&history), Some((Verdict::Abandon, 30)));
}

#[test]
fn child_is_abandoned_after_failing_everywhere() {
    let [a, b, c] = nodes(["a@h", "b@h", "c@h"]);
    for (exit, seconds) in [(Exit::Crashed, 2), (Exit::StartFailed, 35)] {
        let mut failed_on = Vec::new();
        for (me, peers, expected) in [
            (&a, [b.clone(), c.clone()], (Verdict::Relocate(SECOND), 2)),
            (&b, [a.clone(), c.clone()], (Verdict::Relocate(SECOND), 2)),
            (&c, [a.clone(), b.clone()], (Verdict::GiveUp, seconds)),
        ] {
            let mut history = History::new(failed_on);
            let outcome = repeat(&mut history, exit, &context(me, &peers));
            assert_eq!(outcome, Some(expected), "{exit:?} on {me:?}");
            failed_on = history.failed_on;
        }
    }
}

#[test]
fn slow_failing_starts_exceed_limit() {
    let [me, peer] = nodes(["a@h", "b@h"]);
    let peers = [peer];
    let (mut history, context) = (History::default(), context(&me, &peers));
    let verdicts = [0, 10_000, 20_000, 30_000]
        .map(|at| history.decide(Instant::from_millis(at), Exit::StartFailed, &context));
    assert_eq!(verdicts[2], Verdict::Restart(Duration::ZERO));
    assert_eq!(verdicts[3], Verdict::Relocate(SECOND));
}

#[test]
fn crashing_child_moves_siblings_after_grace_period() {
    let [me, peer] = nodes(["a@h", "b@h"]);
    let peers = [peer];
    let mut context = context(&me, &peers);
    context.has_siblings = true;
    let late = Verdict::Relocate(Duration::from_secs(5));
    assert_eq!(first(Exit::Crashed, &context), Some((late, 35)));
    let early = Verdict::Relocate(SECOND);
    assert_eq!(first(Exit::StartFailed, &context), Some((early, 2)));
    assert_eq!(first(Exit::MissingCode, &context), Some((early, 0)));
}

#[test]
fn unstartable_child_stops_moving_its_partition() {
    let [me, peer] = nodes(["a@h", "b@h"]);
    let peers = [peer];
    let mut history = History::new(vec![me.clone(); 100]);
    let outcome = repeat(&mut history, Exit::StartFailed, &context(&me, &peers));
    assert_eq!((outcome, history.failed_on.len()), (None, 9));
}

#[test]
fn healthy_run_clears_history() {
    let [me, peer] = nodes(["a@h", "b@h"]);
    let mut history = History::new(vec![peer]);
    let mut context = context(&me, &[]);
    repeat(&mut history, Exit::Crashed, &context);
    context.uptime = context.limits.period;
    let verdict = history.decide(Instant::from_millis(9_000), Exit::Crashed, &context);
    assert_eq!(verdict, Verdict::Restart(Duration::ZERO));
    assert_eq!(history.failed_on, []);
}

#[test]
fn older_copy_stays() {
    assert!(replaces(Some(SECOND), Duration::ZERO));
    assert!(!replaces(Some(SECOND), SECOND));
    assert!(!replaces(Some(Duration::ZERO), SECOND));
    assert!(!replaces(None, Duration::ZERO));
}

#[test]
fn only_unhandled_calls_are_retried() {
    use CallFailure::*;
    let failures = [NotDelivered, NoReceipt, Exited, Killed, Disconnected];
    let expected = [true, true, false, false, false];
    assert_eq!(failures.map(CallFailure::is_retryable), expected);
    assert_eq!(retry_delay(20), Duration::from_millis(25));
    assert_eq!(retry_delay(u32::MAX), Duration::from_millis(100));
}
