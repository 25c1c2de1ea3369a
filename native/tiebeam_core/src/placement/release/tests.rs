use alloc::vec;
use alloc::vec::Vec;

use super::Action::{
    Abandon, Admit, AdmitUrgent, GiveUp, Hold, Kill, PassOn, Resume, Shed, Stalled, Stop, Store,
    TakeState,
};
use super::Event::{Escalated, Failed, Finished, Progress, Stored, Taken, Waiting};
use super::*;

const STOP: Mode = Mode::Stop(StopPlan::new(crate::shutdown::DEFAULT_GRACE_PERIOD));
const HOUR: u64 = 3_600_000;
const CHILD: Settings = Settings {
    has_state: true,
    timeout: None,
    exit_timeout: Duration::from_secs(5),
};

/// Plays events at their times in milliseconds, and returns the actions of the first hour.
fn play(settings: Settings, mode: Mode, events: &[(u64, Event)]) -> Vec<(u64, Action)> {
    let mut actions = Vec::new();
    let mut release = Release::new(Instant::ZERO, settings, mode, &mut actions);
    let mut log: Vec<_> = actions.drain(..).map(|action| (0, action)).collect();
    let mut events = events.iter().copied().peekable();
    loop {
        let woke = release.deadline().map(|at| at.as_micros().div_ceil(1000));
        let event = events.next_if(|(at, _)| woke.is_none_or(|woke| *at <= woke));
        let next = event.or(woke.map(|at| (at, Event::Woke)));
        let Some((at, event)) = next.filter(|(at, _)| *at <= HOUR) else {
            return log;
        };
        release.step(Instant::from_millis(at), event, &mut actions);
        log.extend(actions.drain(..).map(|action| (at, action)));
    }
}

fn time_of(log: &[(u64, Action)], action: Action) -> Option<u64> {
    log.iter().find(|it| it.1 == action).map(|it| it.0)
}

#[test]
fn every_mode_takes_the_same_steps() {
    for mode in [Mode::Optional, Mode::Drain, STOP] {
        let log = play(CHILD, mode, &[(1, Finished), (2, Taken), (3, Stored)]);
        let steps = [(0, Hold), (1, TakeState), (2, Store), (3, Stop)];
        assert_eq!(log, [&steps[..], &[(5003, Kill)]].concat());
    }
}

#[test]
fn a_slow_or_failed_step_declines_an_optional_move() {
    for (events, resumed) in [
        (vec![], 2000),
        (vec![(1, Waiting)], 2000),
        (vec![(1, Finished)], 3500),
        (vec![(1, Finished), (2, Failed)], 2),
        (vec![(1, Finished), (2, Taken), (3000, Progress)], 3500),
        (vec![(1, Finished), (2, Taken), (3, Failed)], 3),
    ] {
        let log = play(CHILD, Mode::Optional, &events);
        assert_eq!(log.last(), Some(&(resumed, Resume)), "{events:?}");
    }
}

#[test]
fn a_drain_never_gives_up_whatever_the_timeout() {
    let steps = [(1, Finished), (2, Taken), (3, Failed)];
    for timeout in [None, Some(Duration::ZERO), Some(Duration::from_secs(1))] {
        for count in 0..=steps.len() {
            let settings = Settings { timeout, ..CHILD };
            let log = play(settings, Mode::Drain, &steps[..count]);
            let is_harmful = |it: &(u64, Action)| matches!(it.1, GiveUp | Stop | Kill | Shed);
            assert!(!log.iter().any(is_harmful), "{log:?}");
        }
    }
}

#[test]
fn a_failed_drain_serves_until_it_is_retried_or_becomes_a_stop() {
    let mut events = vec![(1, Finished), (2, Failed)];
    let log = play(CHILD, Mode::Drain, &events);
    assert_eq!(log[2..4], [(2, Admit), (4002, Hold)]);
    events.extend([(10, Escalated(STOP)), (11, Finished), (12, Failed)]);
    let log = play(CHILD, Mode::Drain, &events);
    let steps = [(10, Hold), (11, TakeState), (12, GiveUp), (12, Stop)];
    assert_eq!(log[3..7], steps);
}

#[test]
fn an_escalated_move_is_not_declined() {
    for mode in [Mode::Drain, STOP] {
        for events in [vec![], vec![(1, Finished)], vec![(1, Finished), (2, Taken)]] {
            let events = [events, vec![(3, Escalated(mode))]].concat();
            assert_eq!(time_of(&play(CHILD, Mode::Optional, &events), Resume), None);
        }
    }
}

#[test]
fn a_long_poll_holds_no_request_for_its_default_timeout() {
    let events = [(1, Waiting), (9000, Finished), (9001, Finished)];
    let drain = play(CHILD, Mode::Drain, &events);
    let first = [(0, Hold), (2000, PassOn), (3500, Admit)];
    let last = [(9001, Hold), (9001, PassOn), (11_001, Abandon)];
    assert_eq!(
        drain,
        [&first[..], &[(9000, AdmitUrgent)], &last[..]].concat()
    );
    let endless = play(CHILD, Mode::Drain, &[(1, Waiting)]);
    assert_eq!(endless.last(), Some(&(20_000, Abandon)));
    let handler = play(CHILD, Mode::Drain, &[(1, Waiting), (18_001, Waiting)]);
    assert_eq!(handler.last(), Some(&(21_500, Admit)));

    let stop = play(CHILD, STOP, &[(1, Waiting)]);
    assert_eq!(stop[..3], first);
    assert_eq!(stop[3], (12_000, Hold));
    assert_eq!(time_of(&stop, Abandon), Some(14_000));
    assert_eq!(time_of(&stop, GiveUp), Some(19_500));
    assert!(stop.contains(&(19_500, Stalled(Duration::from_millis(19_500)))));
}

#[test]
fn long_polls_cost_a_stop_no_state() {
    let events = [(1, Waiting), (14_000, Finished), (31_000, Taken)];
    let log = play(CHILD, STOP, &events);
    let early = log.iter().take_while(|it| it.1 != Store);
    assert!(!early.clone().any(|it| matches!(it.1, Stalled(_) | GiveUp)));
    assert_eq!(time_of(&log, Store), Some(31_000));
    let unanswered = [(1, Waiting), (14_000, Finished), (14_000, Taken)];
    assert_eq!(
        time_of(&play(CHILD, STOP, &unanswered), GiveUp),
        Some(21_500)
    );
}

#[test]
fn a_reply_of_ten_seconds_is_awaited_late_in_a_stop_too() {
    let later = Mode::Stop(StopPlan {
        elapsed: Duration::from_secs(30),
        ..StopPlan::default()
    });
    let events = [
        (1, Waiting),
        (10_000, Finished),
        (20_000, Finished),
        (20_001, Finished),
    ];
    for mode in [Mode::Drain, STOP, later] {
        let log = play(CHILD, mode, &events);
        let times = [AdmitUrgent, Abandon, TakeState].map(|action| time_of(&log, action));
        assert_eq!(times, [Some(10_000), None, Some(20_001)], "{mode:?}");
    }
}

#[test]
fn long_polls_cost_a_stop_their_time_once() {
    let later = Mode::Stop(StopPlan {
        elapsed: Duration::from_secs(14),
        ..StopPlan::default()
    });
    let events = [(1, Waiting), (3501, Event::Stale)];
    for (mode, abandoned) in [(Mode::Drain, 20_000), (STOP, 14_000), (later, 5701)] {
        let log = play(CHILD, mode, &events);
        assert_eq!(time_of(&log, Abandon), Some(abandoned), "{mode:?}");
    }
}

#[test]
fn a_unit_that_was_busy_serves_as_soon_as_it_can() {
    let log = play(CHILD, Mode::Drain, &[(9000, Waiting)]);
    assert_eq!(time_of(&log, Admit), Some(9000));
}

#[test]
fn a_stop_awaits_a_long_callback_but_not_a_hung_one() {
    let log = play(CHILD, STOP, &[(12_000, Finished), (24_000, Taken)]);
    assert_eq!(time_of(&log, Store), Some(24_000));
    let log = play(CHILD, STOP, &[]);
    assert_eq!(time_of(&log, GiveUp), Some(18_000));
    assert_eq!(time_of(&log, Kill), Some(18_500));
}

#[test]
fn a_backlog_gives_way_before_the_state() {
    let mut events: Vec<_> = (1..=71).map(|second| (second * 1000, Progress)).collect();
    events.extend([(71_001, Finished), (71_002, Taken)]);
    events.extend((72..200).map(|second| (second * 1000, Progress)));
    let log = play(CHILD, STOP, &events);
    let times = [Shed, Store, GiveUp, Kill].map(|action| time_of(&log, action));
    assert_eq!(times, [70_000, 71_002, 92_000, 97_000].map(Some));
}

#[test]
fn cleanup_has_its_own_timeout_within_the_grace_period() {
    let killed = |exit_timeout, mode| {
        let settings = Settings {
            has_state: false,
            exit_timeout,
            ..CHILD
        };
        time_of(&play(settings, mode, &[(0, Finished)]), Kill)
    };
    assert_eq!(killed(Duration::from_secs(40), STOP), Some(40_000));
    assert_eq!(killed(Duration::MAX, STOP), Some(96_000));
    assert_eq!(killed(Duration::MAX, Mode::Drain), None);
}
