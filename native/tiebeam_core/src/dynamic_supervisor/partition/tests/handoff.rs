//! The writes of a handoff.

use super::*;

/// A host whose children take `step` for each drain or start, one after the other, and whose store
/// replies immediately.
struct SlowHost {
    host: Host,
    step: Duration,
    handoff: Handoff,
    is_store_full: bool,
    pending: VecDeque<Event>,
    effects: Vec<Effect>,
}

impl SlowHost {
    fn new(host: Host) -> Self {
        Self {
            host,
            step: Duration::from_millis(20),
            handoff: Handoff::State([7].into()),
            is_store_full: false,
            pending: VecDeque::new(),
            effects: Vec::new(),
        }
    }

    fn send(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for effect in self.host.send(event) {
                self.effects.push(effect.clone());
                match effect {
                    Effect::Store(StoreRequest::Save(_)) if self.is_store_full => {
                        events.push_back(Event::Store(StoreReply::Rejected));
                    }
                    Effect::Store(_) => events.push_back(Event::Store(StoreReply::Done)),
                    Effect::Stop(id) | Effect::Kill(id) => {
                        events.push_back(Event::Exited(id, Exit::Shutdown));
                    }
                    Effect::Admit(id) => events.push_back(Event::Drained(id, Handoff::Kept)),
                    Effect::Start { id, .. } => self.pending.push_back(started(id)),
                    Effect::Drain(id, _) => {
                        let drained = Event::Drained(id, self.handoff.clone());
                        self.pending.push_back(drained);
                    }
                    _ => {}
                }
            }
        }
    }

    fn run_for(&mut self, seconds: u64) {
        let end = self.host.now + Duration::from_secs(seconds);
        while self.host.now < end {
            self.host.now = self.host.now + self.step;
            let event = self.pending.pop_front().unwrap_or(Event::Timer);
            self.send(event);
        }
    }

    fn count(&self, matches: fn(&Effect) -> bool) -> usize {
        self.effects.iter().filter(|effect| matches(effect)).count()
    }

    fn writes(&self) -> usize {
        self.count(|effect| matches!(effect, Effect::Store(_)))
    }
}

fn started(id: ChildId) -> Event {
    let hands_off = true;
    Event::Started { id, hands_off }
}

/// Loads `count` children, whose states are in one batch.
fn receiver(count: u8) -> Host {
    let states = (0..count).map(|n| (id(n), State::new([7].into(), None)));
    let batch = Batch::new(vec![0], states.collect());
    Host::load(count, Restart::Permanent, vec![batch])
}

#[test]
fn slow_node_hands_off_in_batches() {
    for handoff in [Handoff::State([7].into()), Handoff::Stateless] {
        let mut host = SlowHost::new(Host::running(250, Restart::Permanent));
        host.handoff = handoff;
        host.send(Event::Release(STOP));
        host.run_for(6);
        assert_eq!(host.effects.last(), Some(&Effect::Exit));
        assert!(host.writes() <= 30, "{} writes", host.writes());
    }
}

#[test]
fn incomplete_batch_is_not_held_back_for_long() {
    let mut host = SlowHost::new(Host::running(250, Restart::Permanent));
    host.step = Duration::from_millis(90);
    host.send(Event::Release(STOP));
    for _ in 0..10 {
        let before = host.host.partition.child_count();
        host.run_for(2);
        assert!(host.host.partition.child_count() < before);
    }
}

#[test]
fn next_owner_prunes_a_batch_once() {
    let mut host = SlowHost::new(receiver(16));
    host.pending.extend((0..16).map(|n| started(id(n))));
    host.run_for(1);
    assert_eq!(host.writes(), 1);
}

#[test]
fn slow_start_delays_no_prune_that_matters() {
    let terminate = Event::Request(1, id(0), Request::Terminate);
    for event in [Some(terminate), Some(Event::Release(Mode::Drain)), None] {
        let mut host = receiver(2);
        assert_eq!(store_request(&host.started(0)), None);
        let effects = match event {
            Some(event) => host.send(event),
            None => host.wake(),
        };
        assert!(matches!(
            store_request(&effects),
            Some(StoreRequest::Prune(_))
        ));
    }
}

/// A release that detached 20 s ago, just before the store filled up.
fn postponed(mode: Mode) -> SlowHost {
    let mut host = SlowHost::new(Host::running(200, Restart::Permanent));
    host.send(Event::Release(mode));
    host.run_for(1);
    assert!(host.effects.contains(&Effect::Detach));
    host.is_store_full = true;
    host.run_for(19);
    host
}

fn is_drop(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::Notify(_, Notice::StateDropped(_) | Notice::TemporaryEnded)
    )
}

#[test]
fn full_store_postpones_detached_release() {
    for mode in [Mode::Optional, Mode::Drain] {
        let mut host = postponed(mode);
        // Between two attempts.
        host.run_for(2);
        let mut children = host.host.partition.children.values();
        assert!(children.len() > 100);
        assert!(children.all(|child| child.process == child::Process::Running));

        let is_admission = |effect: &Effect| matches!(effect, Effect::Admit(_));
        let before = host.count(is_admission);
        host.run_for(30);
        assert!(host.count(is_admission) > before);

        host.is_store_full = false;
        host.run_for(45);
        assert_eq!(host.effects.last(), Some(&Effect::Exit));
        assert_eq!(host.count(is_drop), 0);
        assert_eq!(host.count(|e| matches!(e, Effect::Start { .. })), 0);
    }
}

#[test]
fn child_is_held_until_its_state_is_stored_or_its_node_stops() {
    let stop = Effect::Stop(id(0));
    let drained = Event::Drained(id(0), Handoff::State([7].into()));
    for event in [Event::Store(StoreReply::Done), Event::Release(STOP)] {
        let mut host = Host::running(1, Restart::Permanent);
        host.send(Event::Release(Mode::Drain));
        assert!(!host.send(drained.clone()).contains(&stop));
        assert!(host.send(event).contains(&stop));
    }
    let mut host = Host::running(1, Restart::Permanent);
    host.send(Event::Release(STOP));
    assert!(host.send(drained).contains(&stop));
}

#[test]
fn child_that_exits_instead_of_serving_again_keeps_its_state() {
    let mut host = Host::running(1, Restart::Permanent);
    host.send(Event::Release(Mode::Optional));
    host.send(Event::Drained(id(0), Handoff::State([7].into())));
    let effects = host.send(Event::Store(StoreReply::Rejected));
    assert!(effects.contains(&Effect::Admit(id(0))));
    host.send(Event::Exited(id(0), Exit::Interrupted));
    let mut effects = host.send(Event::Store(StoreReply::Loaded {
        reserved: Vec::new(),
        children: vec![(id(0), spec(Restart::Permanent))],
        batches: Vec::new(),
    }));
    effects.extend(host.pass(1));
    assert_eq!(starts_with_state(&effects), Some(true));
}

#[test]
fn shutdown_ends_postponed_release() {
    for is_store_full in [false, true] {
        let mut host = postponed(Mode::Optional);
        let remaining = host.host.partition.child_count();
        host.is_store_full = is_store_full;
        host.send(Event::Release(STOP));
        host.run_for(20);
        assert_eq!(host.effects.last(), Some(&Effect::Exit));
        assert_eq!(
            host.count(is_drop),
            if is_store_full { remaining } else { 0 }
        );
    }
}
