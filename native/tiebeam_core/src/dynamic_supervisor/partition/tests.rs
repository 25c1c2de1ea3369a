//! Scenarios for one partition. The simulator runs whole clusters.

mod casts;
mod deadline;
mod handoff;
mod large;
mod lives;
mod stay;
mod unreadable;

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::dynamic_supervisor::parts::{MAX_STATE_BYTES, PART_BYTES};
use crate::dynamic_supervisor::{Exit, Restart};
use crate::placement::release::Mode;
use crate::shutdown::{DEFAULT_GRACE_PERIOD, StopPlan};

const STOP: Mode = Mode::Stop(StopPlan::new(DEFAULT_GRACE_PERIOD));

struct Host {
    partition: Partition,
    now: Instant,
}

fn id(number: u8) -> ChildId {
    [number].into()
}

fn spec(restart: Restart) -> Spec {
    Spec::new([0].into(), restart)
}

fn batch() -> Batch {
    Batch::new(vec![0], vec![(id(0), State::new([7].into(), None))])
}

fn store_request(effects: &[Effect]) -> Option<&StoreRequest> {
    effects.iter().find_map(|effect| match effect {
        Effect::Store(request) => Some(request),
        _ => None,
    })
}

/// Whether the first start among the effects has a state.
fn starts_with_state(effects: &[Effect]) -> Option<bool> {
    effects.iter().find_map(|effect| match effect {
        Effect::Start { state, .. } => Some(state.is_some()),
        _ => None,
    })
}

impl Host {
    /// Loads `count` children, which are then starting.
    fn load(count: u8, restart: Restart, batches: Vec<Batch>) -> Self {
        let limits = Limits::new(3, Duration::from_secs(5));
        let me = NodeName::parse("a@host").unwrap();
        let mut host = Self {
            partition: Partition::new(Settings::new(me, limits, None, 1)),
            now: Instant::ZERO,
        };
        host.send(Event::Timer);
        host.send(Event::Store(StoreReply::Loaded {
            reserved: Vec::new(),
            children: (0..count).map(|n| (id(n), spec(restart))).collect(),
            batches,
        }));
        host
    }

    /// Runs `count` children with handoff states, beside another node.
    fn running(count: u8, restart: Restart) -> Self {
        let mut host = Self::load(count, restart, Vec::new());
        for number in 0..count {
            host.started(number);
        }
        host.send(Event::Peers(vec![NodeName::parse("b@host").unwrap()]));
        host
    }

    fn send(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.partition.handle(self.now, event, &mut effects);
        effects
    }

    fn started(&mut self, number: u8) -> Vec<Effect> {
        let (id, hands_off) = (id(number), true);
        self.send(Event::Started { id, hands_off })
    }

    fn wake(&mut self) -> Vec<Effect> {
        self.now = self.partition.deadline().expect("a timer is set");
        self.send(Event::Timer)
    }

    /// Passes time, with a store that accepts everything.
    fn pass(&mut self, seconds: u64) -> Vec<Effect> {
        let end = self.now + Duration::from_secs(seconds);
        let mut effects = Vec::new();
        while self.partition.deadline().is_some_and(|due| due <= end) {
            let mut new = self.wake();
            while store_request(&new).is_some() {
                effects.append(&mut new);
                new = self.send(Event::Store(StoreReply::Done));
            }
            effects.append(&mut new);
        }
        self.now = end;
        effects
    }

    /// Reports the exit of child 0, and returns the effects up to its next start.
    fn fail(&mut self, exit: Exit) -> Vec<Effect> {
        let mut effects = self.send(Event::Exited(id(0), exit));
        if let Some(request) = store_request(&effects) {
            assert!(matches!(
                request,
                StoreRequest::Update(..) | StoreRequest::Prune(_)
            ));
            effects.extend(self.send(Event::Store(StoreReply::Done)));
        }
        while starts_with_state(&effects).is_none() {
            effects.extend(self.wake());
        }
        effects
    }
}

#[test]
fn crashing_child_retries_without_moving_sibling() {
    let mut host = Host::running(2, Restart::Permanent);
    let mut effects = Vec::new();
    for _ in 0..100 {
        let failed_at = host.now;
        effects.extend(host.fail(Exit::Crashed));
        assert!(host.now.since(failed_at) <= Duration::from_secs(15));
        host.started(0);
    }
    let gave_up = Effect::Notify(id(0), Notice::GaveUp);
    assert_eq!(effects.iter().filter(|e| **e == gave_up).count(), 1);
    assert!(!effects.contains(&Effect::Relocate));
    assert!(
        host.wake()
            .contains(&Effect::Notify(id(0), Notice::Recovered))
    );
}

#[test]
fn release_awaits_finished_child_deletion() {
    let mut host = Host::running(1, Restart::Transient);
    let delete = [Effect::Store(StoreRequest::Delete(id(0)))];
    assert_eq!(host.send(Event::Exited(id(0), Exit::Normal)), delete);
    assert_eq!(host.send(Event::Release(STOP)), []);
    assert_eq!(host.send(Event::Store(StoreReply::Unavailable)), []);
    assert_eq!(host.wake(), delete);
    assert_eq!(host.send(Event::Store(StoreReply::Done)), [Effect::Exit]);
}

#[test]
fn full_store_cancels_rebalance_move() {
    let mut host = Host::running(1, Restart::Permanent);
    host.send(Event::Release(Mode::Optional));
    host.send(Event::Drained(id(0), Handoff::State([7].into())));
    host.send(Event::Exited(id(0), Exit::Shutdown));
    let effects = host.send(Event::Store(StoreReply::Rejected));
    assert!(effects.contains(&Effect::Decline));
    let effects = host.send(Event::Store(StoreReply::Loaded {
        reserved: Vec::new(),
        children: vec![(id(0), spec(Restart::Permanent))],
        batches: Vec::new(),
    }));
    assert_eq!(starts_with_state(&effects), Some(true));
}

#[test]
fn store_that_fills_up_cancels_rebalance_move() {
    let mut host = Host::running(2, Restart::Permanent);
    host.send(Event::Release(Mode::Optional));
    for number in 0..2 {
        let whole_batch = Handoff::State(vec![7; PART_BYTES].into());
        host.send(Event::Drained(id(number), whole_batch));
        host.send(Event::Exited(id(number), Exit::Shutdown));
    }
    host.send(Event::Store(StoreReply::Done));
    let effects = host.send(Event::Store(StoreReply::Rejected));
    assert!(effects.contains(&Effect::Decline));
    let effects = host.send(Event::Store(StoreReply::Loaded {
        reserved: Vec::new(),
        children: (0..2).map(|n| (id(n), spec(Restart::Permanent))).collect(),
        batches: vec![batch()],
    }));
    let has_state = |effect: &&Effect| matches!(effect, Effect::Start { state: Some(_), .. });
    assert_eq!(effects.iter().filter(has_state).count(), 2);
}

#[test]
fn stall_does_not_count_against_release() {
    let mut host = Host::running(1, Restart::Permanent);
    host.send(Event::Release(STOP));
    host.now = host.now + Duration::from_secs(30);
    let reserve = Effect::Store(StoreRequest::Reserve(vec![id(0)]));
    assert_eq!(host.send(Event::Timer), [reserve]);
}

#[test]
fn loss_reports_states_and_replies_to_callers() {
    let mut host = Host::running(2, Restart::Permanent);
    host.send(Event::Request(1, id(1), Request::Terminate));
    host.send(Event::Request(2, id(1), Request::Terminate));
    let expected = [
        Effect::Reply(2, id(1), Reply::NotOwner),
        Effect::Notify(id(0), Notice::StateDropped(DropCause::Lost)),
        Effect::Reply(1, id(1), Reply::Unknown),
        Effect::Exit,
    ];
    assert_eq!(host.send(Event::Lost), expected);
}

#[test]
fn request_for_loading_child_is_retried() {
    let mut host = Host::running(0, Restart::Permanent);
    for number in [0, 1] {
        host.send(Event::Changed(Some(vec![id(number)])));
        let effects = host.send(Event::Request(1, id(number), Request::Terminate));
        assert_eq!(effects, [Effect::Reply(1, id(number), Reply::NotOwner)]);
    }
}

#[test]
fn eventual_release_flushes_writes_even_without_states() {
    let mut host = Host::running(0, Restart::Permanent);
    host.partition.settings.eventual = true;
    let effects = host.send(Event::Release(Mode::Drain));
    assert!(matches!(&*effects, [Effect::Store(StoreRequest::Save(_))]));
    assert_eq!(host.send(Event::Store(StoreReply::Done)), [Effect::Exit]);
}

#[test]
fn first_report_counts_the_earlier_failures() {
    let mut host = Host::running(1, Restart::Permanent);
    let mut effects = host.fail(Exit::Crashed);
    let limit = host.partition.settings.limits.max_restarts as u32;
    for _ in 0..limit {
        effects = host.fail(Exit::StartFailed);
    }
    assert!(effects.contains(&Effect::Notify(id(0), Notice::Failing(limit + 1))));
}

#[test]
fn child_within_its_restart_limit_is_failing_until_a_stable_run() {
    let notices = |effects: Vec<Effect>| -> Vec<Notice> {
        let notice = |effect| match effect {
            Effect::Notify(_, notice) if notice != Notice::CrashedWithState => Some(notice),
            _ => None,
        };
        effects.into_iter().filter_map(notice).collect()
    };
    for (exit, seconds, is_failing) in [
        (Exit::Crashed, 1, true),
        (Exit::Crashed, 4, true),
        (Exit::Aborted, 3, true),
        (Exit::Crashed, 5, false),
        (Exit::Shutdown, 3, false),
        (Exit::Normal, 3, false),
    ] {
        let mut host = Host::running(1, Restart::Permanent);
        let mut seen = Vec::new();
        for _ in 0..4 {
            seen.extend(notices(host.pass(seconds)));
            seen.extend(notices(host.fail(exit)));
            host.started(0);
        }
        seen.extend(notices(host.pass(4)));
        let expected = [Notice::Failing(3), Notice::Failing(4)];
        assert_eq!(seen, expected[..2 * usize::from(is_failing)], "{exit:?}");
        let recovered = Vec::from_iter(is_failing.then_some(Notice::Recovered));
        assert_eq!(notices(host.pass(2)), recovered, "{exit:?}");
    }
}

#[test]
fn moved_child_is_failing_after_one_failure() {
    let mut host = Host::running(0, Restart::Permanent);
    let mut spec = spec(Restart::Permanent);
    spec.failed_on.push(NodeName::parse("b@host").unwrap());
    host.send(Event::Changed(None));
    host.send(Event::Store(StoreReply::Loaded {
        reserved: Vec::new(),
        children: vec![(id(0), spec)],
        batches: Vec::new(),
    }));
    let effects = host.fail(Exit::StartFailed);
    assert!(effects.contains(&Effect::Notify(id(0), Notice::Failing(1))));
}

#[test]
fn slow_drains_throttle_release() {
    let mut host = Host::running(200, Restart::Permanent);
    let mut effects = host.send(Event::Release(STOP));
    effects.extend(host.send(Event::Drained(id(0), Handoff::State([7].into()))));
    while host.now < Instant::from_millis(3_000) {
        effects.extend(host.wake());
    }
    let drains = effects.iter().filter(|e| matches!(e, Effect::Drain(..)));
    assert!((10..20).contains(&drains.count()));
}

fn ticket(host: &mut Host) -> Ticket {
    match &host.send(Event::Request(0, id(0), Request::Ticket))[..] {
        [Effect::Reply(0, _, Reply::Ticket(ticket))] => Ticket::from_bytes(&ticket.to_bytes()),
        other => panic!("no ticket in {other:?}"),
    }
}

fn expiring(ticket: Ticket, request: Request) -> Request {
    Request::Expiring(ticket, Duration::from_secs(1), Box::new(request))
}

#[test]
fn late_request_does_nothing() {
    let start = Request::Start(spec(Restart::Permanent));
    for (child, request) in [(0, Request::Terminate), (1, start)] {
        let mut host = Host::running(1, Restart::Permanent);
        let refused = [Effect::Reply(1, id(child), Reply::NotOwner)];
        let send = |host: &mut Host, ticket| {
            host.send(Event::Request(
                1,
                id(child),
                expiring(ticket, request.clone()),
            ))
        };
        let expired = ticket(&mut host);
        host.now = host.now + Duration::from_secs(1);
        assert_eq!(send(&mut host, expired), refused);

        let predecessors = ticket(&mut host);
        host.partition.settings.seed += 1;
        assert_eq!(send(&mut host, predecessors), refused);
        assert_eq!(send(&mut host, Ticket::from_bytes(b"junk")), refused);

        let valid = ticket(&mut host);
        assert_ne!(send(&mut host, valid), refused);
    }
}

#[test]
fn request_expires_while_it_waits() {
    let mut host = Host::running(1, Restart::Permanent);
    host.send(Event::Request(1, id(0), Request::Terminate));
    let start = expiring(ticket(&mut host), Request::Start(spec(Restart::Permanent)));
    assert_eq!(host.send(Event::Request(2, id(0), start)), []);
    // The application caused this stop, so its exit may end linked children.
    assert_eq!(
        host.send(Event::Store(StoreReply::Done)),
        [Effect::Stop(id(0))]
    );
    host.now = host.now + Duration::from_secs(5);
    let expected = [
        Effect::Reply(1, id(0), Reply::Terminated),
        Effect::Reply(2, id(0), Reply::NotOwner),
    ];
    assert_eq!(host.send(Event::Exited(id(0), Exit::Shutdown)), expected);
}

#[test]
fn oversized_state_serves_a_restart_but_no_move() {
    for moves in [false, true] {
        let mut host = Host::running(1, Restart::Permanent);
        let state = Handoff::State(vec![7; MAX_STATE_BYTES + 1].into());
        host.send(Event::Suspend);
        host.send(Event::Drained(id(0), state));
        host.send(Event::Exited(id(0), Exit::Interrupted));
        let mut effects = Vec::new();
        if moves {
            effects = host.send(Event::Release(STOP));
        }
        effects.extend(host.send(Event::Resume));
        let dropped = Effect::Notify(id(0), Notice::StateDropped(DropCause::TooLarge));
        assert_eq!(effects.contains(&dropped), moves);
        while !moves && !effects.iter().any(|it| matches!(it, Effect::Start { .. })) {
            effects.extend(host.wake());
        }
        let has_state = |it: &Effect| matches!(it, Effect::Start { state: Some(_), .. });
        assert_eq!(effects.iter().any(has_state), !moves);
    }
}

#[test]
fn release_detaches_before_its_turn_and_drains_after() {
    let is_drain = |effect: &Effect| matches!(effect, Effect::Drain(..));
    for is_granted in [true, false] {
        let mut host = Host::running(1, Restart::Permanent);
        host.partition.settings.takes_turns = true;
        let effects = host.send(Event::Release(STOP));
        assert_eq!(effects, [Effect::RequestTurn(1)]);
        host.wake();
        assert_eq!(host.send(Event::Store(StoreReply::Done)), [Effect::Detach]);
        if is_granted {
            assert!(host.send(Event::Turn).iter().any(is_drain));
        } else {
            while !host.wake().iter().any(is_drain) {}
            assert!((4..=9).contains(&(host.now.as_micros() / 1_000_000)));
        }
        // A busy child does not hold up the other partitions.
        assert_eq!(host.pass(1), [Effect::EndTurn]);
    }
}

#[test]
fn stop_without_handoff_is_reported_unless_node_is_last() {
    let stop = Event::Release(STOP);
    for (event, peers, expected) in [
        (stop.clone(), 1, Some(Notice::MovedWithoutState)),
        (stop, 0, None),
        (Event::Lost, 1, Some(Notice::CopyStopped)),
    ] {
        let mut host = Host::load(1, Restart::Permanent, Vec::new());
        host.partition.settings.eventual = true;
        let effects = host.send(Event::Started {
            id: id(0),
            hands_off: false,
        });
        assert!(effects.contains(&Effect::Notify(id(0), Notice::StartedWithoutState)));
        host.send(Event::Peers(vec![
            NodeName::parse("b@host").unwrap();
            peers
        ]));
        host.send(event);
        host.send(Event::Drained(id(0), Handoff::Stateless));
        let expected = Vec::from_iter(expected.map(|notice| Effect::Notify(id(0), notice)));
        assert_eq!(host.send(Event::Exited(id(0), Exit::Shutdown)), expected);
    }
}

#[test]
fn child_that_finishes_in_a_lost_partition_is_deleted() {
    let mut host = Host::running(1, Restart::Transient);
    host.partition.settings.eventual = true;
    host.send(Event::Lost);
    let effects = host.send(Event::Exited(id(0), Exit::Normal));
    let finish = StoreRequest::Finish(id(0), Duration::ZERO);
    assert_eq!(store_request(&effects), Some(&finish));
}

#[test]
fn release_saves_no_state_over_a_later_life() {
    let mut host = Host::running(1, Restart::Transient);
    host.partition.settings.eventual = true;
    host.send(Event::Changed(Some(vec![id(0)])));
    host.send(Event::Lost);
    host.send(Event::Drained(id(0), Handoff::State([7].into())));
    let mut later = spec(Restart::Transient);
    later.generation = 9;
    let effects = host.send(Event::Store(StoreReply::Loaded {
        reserved: Vec::new(),
        children: vec![(id(0), later)],
        batches: Vec::new(),
    }));
    let confirmation = StoreRequest::Restore(id(0), spec(Restart::Transient));
    assert_eq!(store_request(&effects), Some(&confirmation));
    let effects = host.send(Event::Store(StoreReply::Rejected));
    assert!(effects.contains(&Effect::Stop(id(0))));
    let flush = store_request(&effects);
    assert!(matches!(flush, Some(StoreRequest::Save(batch)) if batch.states.is_empty()));
}

#[test]
fn crash_does_not_make_the_original_younger() {
    let mut host = Host::running(1, Restart::Transient);
    host.partition.settings.eventual = true;
    let age = Duration::from_secs(60);
    host.now = host.now + age;
    host.fail(Exit::Crashed);
    host.started(0);
    let effects = host.send(Event::Exited(id(0), Exit::Normal));
    assert_eq!(
        store_request(&effects),
        Some(&StoreRequest::Finish(id(0), age))
    );
}
