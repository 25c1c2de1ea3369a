//! Tests each rule of `supervisor(3)` against a trace of the state machine's actions.

use super::*;
use crate::resilience::Jitter;

/// A state machine, its action trace, and simulated children that are well-behaved unless listed
/// below.
struct Harness {
    machine: Machine,
    now: Duration,
    /// Children that fail to start while they are listed here.
    broken: Vec<u64>,
    /// The reason with which they fail.
    failure: &'static str,
    ignores_shutdown: Vec<u64>,
    trace: Vec<String>,
    next: u64,
}

fn rules(restart: Restart) -> Rules {
    Rules {
        restart,
        shutdown: Shutdown::Timeout(Duration::from_secs(5)),
        is_replaceable: false,
    }
}

fn settings(strategy: Strategy) -> Settings {
    Settings {
        strategy,
        intensity: 3,
        period: Duration::from_secs(5),
        backoff: Backoff::none(),
    }
}

fn reason(reason: &'static str) -> Term {
    Term::parse(reason).unwrap()
}

impl Harness {
    fn new(settings: Settings, children: &[Restart]) -> Self {
        Self::with(settings, children, &[])
    }

    fn with(settings: Settings, children: &[Restart], broken: &[u64]) -> Self {
        let keyed = (0..)
            .map(Key)
            .zip(children.iter().map(|restart| rules(*restart)));
        let machine = Machine::new(settings, keyed, Random::from_seed(1));
        let mut harness = Self {
            machine,
            now: Duration::ZERO,
            broken: broken.to_vec(),
            failure: "broken",
            ignores_shutdown: Vec::new(),
            trace: Vec::new(),
            next: children.len() as u64,
        };
        harness.event(Event::Woke);
        harness
    }

    /// Creates a supervisor with three permanent children.
    fn three(strategy: Strategy) -> Self {
        let mut harness = Self::new(settings(strategy), &[Restart::Permanent; 3]);
        assert_eq!(harness.take_actions(), "start 0, start 1, start 2, ready");
        harness
    }

    fn event(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            self.machine.step(self.now, event, &mut actions);
            for action in actions {
                self.trace.push(match &action {
                    Action::Start(key) => format!("start {}", key.0),
                    Action::Shutdown(key) => format!("shut {}", key.0),
                    Action::Kill(key) => format!("kill {}", key.0),
                    Action::Forget(key) => format!("forget {}", key.0),
                    Action::Reply(call, reply) => format!("answer {} {reply:?}", call.0),
                    Action::Ready => "ready".to_owned(),
                    Action::Exit(end) => format!("end {end:?}"),
                });
                match action {
                    Action::Start(key) if self.broken.contains(&key.0) => {
                        events.push_back(Event::Exited(key, reason(self.failure)));
                    }
                    Action::Start(key) => events.push_back(Event::Started(key)),
                    Action::Shutdown(key) if !self.ignores_shutdown.contains(&key.0) => {
                        events.push_back(Event::Exited(key, reason("shutdown")));
                    }
                    Action::Kill(key) => events.push_back(Event::Exited(key, reason("killed"))),
                    _ => {}
                }
            }
        }
    }

    fn exit(&mut self, key: u64, cause: &'static str) {
        self.event(Event::Exited(Key(key), reason(cause)));
    }

    fn request(&mut self, request: ChildRequest) -> String {
        self.event(Event::Request(CallId(7), request));
        self.take_actions()
    }

    fn after(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
        self.event(Event::Woke);
    }

    /// Returns the actions since the last call.
    fn take_actions(&mut self) -> String {
        std::mem::take(&mut self.trace).join(", ")
    }
}

#[test]
fn each_strategy_restarts_its_group_in_order() {
    for (strategy, expected) in [
        (Strategy::OneForOne, "start 1"),
        (Strategy::RestForOne, "shut 2, start 1, start 2"),
        (
            Strategy::OneForAll,
            "shut 2, shut 0, start 0, start 1, start 2",
        ),
    ] {
        let mut harness = Harness::three(strategy);
        harness.exit(1, "crash");
        assert_eq!(harness.take_actions(), expected, "{strategy:?}");
    }
}

#[test]
fn exit_reason_determines_restart() {
    use Restart::{Permanent, Temporary, Transient};
    let expected = ["normal", "shutdown", "{shutdown, done}"];
    let abnormal = [
        "crash",
        "killed",
        "{shutdown, done, twice}",
        "{panic, <<>>}",
    ];
    for reason in expected.iter().chain(&abnormal) {
        let is_abnormal = abnormal.contains(reason);
        for (restart, expected) in [
            (Permanent, "start 0"),
            (Transient, if is_abnormal { "start 0" } else { "" }),
            (Temporary, "forget 0"),
        ] {
            let mut harness = Harness::new(settings(Strategy::OneForOne), &[restart]);
            harness.take_actions();
            harness.exit(0, reason);
            assert_eq!(
                harness.take_actions(),
                expected,
                "{restart:?} ends for {reason}"
            );
        }
    }
}

#[test]
fn group_restart_drops_temporary_children() {
    use Restart::{Permanent, Temporary, Transient};
    let mut harness = Harness::new(
        settings(Strategy::OneForAll),
        &[Transient, Temporary, Permanent],
    );
    harness.exit(0, "normal");
    harness.take_actions();
    harness.exit(2, "crash");
    assert_eq!(
        harness.take_actions(),
        "shut 1, forget 1, start 0, start 2",
        "one that has done its work is of the group, too"
    );
}

#[test]
fn exceeding_intensity_stops_supervisor() {
    let mut harness = Harness::three(Strategy::OneForOne);
    for _ in 0..3 {
        harness.exit(1, "crash");
        harness.after(1_500);
    }
    assert_eq!(harness.take_actions(), "start 1, start 1, start 1");
    // The first restart was 4.5 seconds ago.
    harness.exit(0, "crash");
    assert_eq!(harness.take_actions(), "shut 2, shut 1, end Intensity");
    harness.exit(1, "crash");
    harness.after(10_000);
    assert_eq!(harness.take_actions(), "", "it is over");
}

#[test]
fn restarts_outside_period_are_ignored() {
    let mut harness = Harness::three(Strategy::OneForOne);
    for _ in 0..50 {
        harness.exit(1, "crash");
        assert_eq!(harness.take_actions(), "start 1");
        harness.after(2_000);
    }
}

#[test]
fn zero_intensity_allows_no_restart() {
    let settings = Settings {
        intensity: 0,
        ..settings(Strategy::OneForOne)
    };
    let mut harness = Harness::new(settings, &[Restart::Permanent]);
    harness.take_actions();
    harness.exit(0, "crash");
    assert_eq!(harness.take_actions(), "end Intensity");
}

#[test]
fn initial_start_failure_stops_earlier_children() {
    let three = [Restart::Permanent; 3];
    let mut harness = Harness::with(settings(Strategy::OneForOne), &three, &[2]);
    assert_eq!(
        harness.take_actions(),
        "start 0, start 1, start 2, shut 1, shut 0, end Failed(Key(2), broken)"
    );
}

#[test]
fn failed_restart_counts_and_retries() {
    let mut harness = Harness::three(Strategy::RestForOne);
    harness.broken = vec![1];
    harness.exit(1, "crash");
    assert_eq!(
        harness.take_actions(),
        "shut 2, start 1, start 1, start 1, shut 0, end Intensity",
        "three restarts, and one too many"
    );
}

#[test]
fn waiting_children_start_with_predecessor() {
    let delay = Duration::from_secs(1);
    let settings = Settings {
        backoff: Backoff::constant(delay),
        ..settings(Strategy::RestForOne)
    };
    let mut harness = Harness::new(settings, &[Restart::Permanent; 3]);
    harness.take_actions();
    harness.broken = vec![1];
    harness.exit(1, "crash");
    assert_eq!(harness.take_actions(), "shut 2");
    harness.after(1_000);
    assert_eq!(harness.take_actions(), "start 1");
    assert_eq!(harness.machine.state(Key(2)), Some(State::Restarting));
    harness.broken.clear();
    harness.after(999);
    assert_eq!(harness.take_actions(), "");
    harness.after(1);
    assert_eq!(harness.take_actions(), "start 1, start 2");
}

#[test]
fn backoff_grows_and_resets() {
    let backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_millis(400));
    let settings = Settings {
        intensity: 100,
        backoff: backoff.jitter(Jitter::None),
        ..settings(Strategy::OneForOne)
    };
    let mut harness = Harness::new(settings, &[Restart::Permanent; 2]);
    harness.take_actions();
    for delay in [100, 200, 400, 400] {
        harness.exit(0, "crash");
        let remaining = harness.machine.deadline().unwrap() - harness.now;
        assert_eq!(remaining, Duration::from_millis(delay));
        // Other children are handled meanwhile, each with its own backoff.
        assert_eq!(harness.take_actions(), "");
        harness.after(delay);
        assert_eq!(harness.take_actions(), "start 0");
    }
    harness.exit(1, "crash");
    let remaining = harness.machine.deadline().unwrap() - harness.now;
    assert_eq!(remaining, Duration::from_millis(100));
    harness.after(100);
    assert_eq!(harness.take_actions(), "start 1");
    harness.after(400);
    harness.exit(0, "crash");
    let remaining = harness.machine.deadline().unwrap() - harness.now;
    assert_eq!(remaining, Duration::from_millis(100));
}

#[test]
fn shutdown_timeout_kills_child() {
    let mut harness = Harness::three(Strategy::OneForOne);
    harness.ignores_shutdown = vec![1];
    harness.event(Event::Stop);
    assert_eq!(harness.take_actions(), "shut 2, shut 1");
    harness.after(4_999);
    assert_eq!(harness.take_actions(), "");
    harness.after(1);
    assert_eq!(harness.take_actions(), "kill 1, shut 0, end Stopped");
}

#[test]
fn shutdown_honors_brutal_kill_and_infinity() {
    let keyed = [
        (
            Key(0),
            Rules {
                shutdown: Shutdown::Infinity,
                ..rules(Restart::Permanent)
            },
        ),
        (
            Key(1),
            Rules {
                shutdown: Shutdown::Brutal,
                ..rules(Restart::Permanent)
            },
        ),
    ];
    let mut harness = Harness::new(settings(Strategy::OneForOne), &[]);
    harness.machine = Machine::new(settings(Strategy::OneForOne), keyed, Random::from_seed(1));
    harness.event(Event::Woke);
    harness.take_actions();
    harness.ignores_shutdown = vec![0];
    harness.event(Event::Stop);
    assert_eq!(harness.take_actions(), "kill 1, shut 0");
    harness.after(1_000_000_000);
    assert_eq!(harness.take_actions(), "");
    harness.exit(0, "shutdown");
    assert_eq!(harness.take_actions(), "end Stopped");
}

#[test]
fn exit_during_group_stop_restarts_once() {
    let mut harness = Harness::three(Strategy::OneForAll);
    harness.ignores_shutdown = vec![2];
    harness.exit(1, "crash");
    harness.exit(0, "crash");
    assert_eq!(harness.take_actions(), "shut 2");
    harness.exit(2, "shutdown");
    assert_eq!(
        harness.take_actions(),
        "start 0, start 1, start 2",
        "and not once more"
    );
}

#[test]
fn children_are_added_and_removed_dynamically() {
    let mut harness = Harness::three(Strategy::OneForOne);
    let key = Key(harness.next);
    let added = harness.request(ChildRequest::Add(key, rules(Restart::Transient)));
    assert_eq!(added, "start 3, answer 7 Started(Key(3))");
    assert_eq!(
        harness.request(ChildRequest::Restart(key)),
        "answer 7 Running"
    );
    assert_eq!(
        harness.request(ChildRequest::Delete(key)),
        "answer 7 Running"
    );
    assert_eq!(
        harness.request(ChildRequest::Terminate(key)),
        "shut 3, answer 7 Done"
    );
    assert_eq!(
        harness.request(ChildRequest::Terminate(key)),
        "answer 7 Done"
    );
    let restarted = harness.request(ChildRequest::Restart(key));
    assert_eq!(restarted, "start 3, answer 7 Started(Key(3))");
    harness.exit(3, "normal");
    assert_eq!(harness.machine.state(key), Some(State::Down));
    assert_eq!(
        harness.request(ChildRequest::Delete(key)),
        "forget 3, answer 7 Done"
    );
    for request in [
        ChildRequest::Terminate,
        ChildRequest::Restart,
        ChildRequest::Delete,
    ] {
        assert_eq!(harness.request(request(key)), "answer 7 NotFound");
    }
}

#[test]
fn failed_dynamic_start_returns_error() {
    let mut harness = Harness::three(Strategy::OneForOne);
    harness.broken = vec![1, 3];
    let added = harness.request(ChildRequest::Add(Key(3), rules(Restart::Permanent)));
    assert_eq!(added, "start 3, forget 3, answer 7 Failed(broken)");
    harness.request(ChildRequest::Terminate(Key(1)));
    let restarted = harness.request(ChildRequest::Restart(Key(1)));
    assert_eq!(restarted, "start 1, answer 7 Failed(broken)");
    assert_eq!(harness.machine.state(Key(1)), Some(State::Down));
}

#[test]
fn terminated_temporary_child_is_removed() {
    let mut harness = Harness::new(settings(Strategy::OneForOne), &[Restart::Temporary]);
    harness.take_actions();
    assert_eq!(
        harness.request(ChildRequest::Terminate(Key(0))),
        "shut 0, forget 0, answer 7 Done"
    );
}

#[test]
fn restarting_child_can_be_terminated() {
    let settings = Settings {
        backoff: Backoff::constant(Duration::from_secs(1)),
        ..settings(Strategy::OneForOne)
    };
    let mut harness = Harness::new(settings, &[Restart::Permanent]);
    harness.exit(0, "crash");
    harness.take_actions();
    assert_eq!(
        harness.request(ChildRequest::Restart(Key(0))),
        "answer 7 Restarting"
    );
    assert_eq!(
        harness.request(ChildRequest::Delete(Key(0))),
        "answer 7 Restarting"
    );
    assert_eq!(
        harness.request(ChildRequest::Terminate(Key(0))),
        "answer 7 Done"
    );
    harness.after(10_000);
    assert_eq!(harness.take_actions(), "");
    assert_eq!(harness.machine.deadline(), None);
}

/// Stopping a supervisor also terminates a child that is still starting.
#[test]
fn shutdown_interrupts_pending_start() {
    let keyed = (0..2).map(|key| (Key(key), rules(Restart::Permanent)));
    let mut machine = Machine::new(settings(Strategy::OneForOne), keyed, Random::from_seed(1));
    let mut actions = Vec::new();
    machine.step(Duration::ZERO, Event::Woke, &mut actions);
    machine.step(Duration::ZERO, Event::Started(Key(0)), &mut actions);
    machine.step(Duration::ZERO, Event::Stop, &mut actions);
    let started_late = Event::Started(Key(1));
    machine.step(Duration::ZERO, started_late, &mut actions);
    for key in [1, 0] {
        let exited = Event::Exited(Key(key), reason("shutdown"));
        machine.step(Duration::ZERO, exited, &mut actions);
    }
    assert_eq!(
        actions,
        [
            Action::Start(Key(0)),
            Action::Start(Key(1)),
            Action::Shutdown(Key(1)),
            Action::Shutdown(Key(0)),
            Action::Exit(ExitCause::Stopped),
        ]
    );
}

#[test]
fn name_loss_does_not_count_toward_intensity() {
    let conflict = "{shutdown,{name_conflict,db,nil}}";
    let mut harness = Harness::three(Strategy::OneForAll);
    for _ in 0..10 {
        harness.exit(1, conflict);
        assert_eq!(harness.take_actions(), "start 1");
    }
    // Another process has the name, so the child stays down until a request starts it.
    (harness.broken, harness.failure) = (vec![1], "{already_started,other}");
    harness.exit(1, conflict);
    harness.after(60_000);
    assert_eq!(harness.take_actions(), "start 1");
    assert_eq!(harness.machine.state(Key(1)), Some(State::Down));
    harness.broken.clear();
    assert_eq!(
        harness.request(ChildRequest::Restart(Key(1))),
        "start 1, answer 7 Started(Key(1))"
    );
}

#[test]
fn name_loss_matches_shared_vectors() {
    let vectors = include_str!("../../../../tests/vectors/lost_name.txt");
    crate::vectors::replay(vectors, |words| {
        let restart = match words[0] {
            "permanent" => Restart::Permanent,
            "transient" => Restart::Transient,
            _ => Restart::Temporary,
        };
        let mut harness = Harness::new(settings(Strategy::OneForOne), &[restart]);
        match words[2] {
            "ok" => {}
            "taken" => (harness.broken, harness.failure) = (vec![0], "{already_started,other}"),
            _ => harness.broken = vec![0],
        }
        let reason = match words[1] {
            "nil" => "{shutdown,{name_conflict,db,nil}}",
            _ => "{shutdown,{name_conflict,db,winner}}",
        };
        harness.exit(0, reason);
        let outcome = match (harness.machine.state(Key(0)), harness.machine.deadline()) {
            (Some(State::Up), _) => "running",
            (_, Some(_)) => "failed",
            (_, None) => "down",
        };
        outcome.to_owned()
    });
}

#[test]
fn child_is_retried_while_its_name_is_free() {
    for is_terminated in [false, true] {
        let mut harness = Harness::three(Strategy::OneForAll);
        harness.broken = vec![1];
        harness.exit(1, "{shutdown,{name_conflict,db,nil}}");
        for _ in 0..10 {
            assert_eq!(harness.take_actions(), "start 1");
            harness.now = harness.machine.deadline().unwrap();
            harness.after(0);
        }
        assert_eq!(harness.take_actions(), "start 1");
        harness.broken.clear();
        if is_terminated {
            harness.request(ChildRequest::Terminate(Key(1)));
        }
        harness.after(60_000);
        let expected = if is_terminated { "" } else { "start 1" };
        assert_eq!(harness.take_actions(), expected);
        assert_eq!(harness.machine.deadline(), None);
    }
}
