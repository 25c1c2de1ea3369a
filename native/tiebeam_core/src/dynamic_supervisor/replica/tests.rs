//! Replicas on a network that the test controls.

mod absences;
mod catch_up;
mod copies;
mod history;

use alloc::collections::VecDeque;
use alloc::{format, vec};

use super::*;
use crate::dynamic_supervisor::Restart;
use crate::dynamic_supervisor::partition::StoreRequest::*;
use crate::dynamic_supervisor::partition::{Batch, ChildId, Spec, State, StoreReply, StoreRequest};

struct Network {
    now: Instant,
    replicas: Vec<Replica>,
    messages: VecDeque<(usize, usize, Message)>,
    /// The node whose messages are lost, in both directions.
    isolated: Option<usize>,
    replies: Vec<StoreReply>,
    /// The nodes that have reported a change.
    changed: Vec<usize>,
    conflicts: usize,
    /// The last `Effect::Complete` of each node.
    is_complete: [bool; 3],
    stopped: Option<Vec<NodeName>>,
}

fn node(index: usize) -> NodeName {
    NodeName::parse(&format!("{index}@host")).unwrap()
}

fn id(number: usize) -> ChildId {
    number.to_be_bytes().into()
}

fn create(number: usize) -> StoreRequest {
    Create(id(number), Spec::new([].into(), Restart::Permanent))
}

fn save(number: usize, age: u64) -> StoreRequest {
    let state = State::new([age as u8; 1024].into(), Some(Duration::from_secs(age)));
    Save(Batch::new(vec![], vec![(id(number), state)]))
}

impl Network {
    fn disconnected() -> Self {
        let replica = |index| Replica::new(node(index), Instant::ZERO, index as u64);
        Self {
            now: Instant::from_millis(1),
            replicas: (0..3).map(replica).collect(),
            messages: VecDeque::new(),
            isolated: None,
            replies: Vec::new(),
            changed: Vec::new(),
            conflicts: 0,
            is_complete: [true; 3],
            stopped: None,
        }
    }

    fn connected() -> Self {
        let mut network = Self::disconnected();
        network.connect();
        network
    }

    fn connect(&mut self) {
        for (at, peer) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            self.handle(at, Event::PeerUp(node(peer)));
        }
        self.run(10);
    }

    fn handle(&mut self, at: usize, event: Event) {
        let mut effects = Vec::new();
        self.replicas[at].handle(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Send(to, message) => {
                    let to = to.as_str()[..1].parse().unwrap();
                    self.messages.push_back((at, to, message));
                }
                Effect::Reply(_, reply) => self.replies.push(reply),
                Effect::Changed(..) => self.changed.push(at),
                Effect::Conflict(..) => self.conflicts += 1,
                Effect::Complete(_, is_complete) => self.is_complete[at] = is_complete,
                Effect::Stopped(lagging) => self.stopped = Some(lagging),
                _ => {}
            }
        }
    }

    /// Returns the reply if it is immediate.
    fn request(&mut self, at: usize, request: StoreRequest) -> Option<StoreReply> {
        self.replies.clear();
        self.now = self.now + Duration::from_millis(2);
        let wall_clock = self.now.as_micros() / 1000;
        self.handle(
            at,
            Event::Request {
                id: 0,
                partition: 7,
                request,
                wall_clock,
            },
        );
        self.replies.pop()
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.now = self.now + Duration::from_millis(10);
            for at in 0..3 {
                if self.replicas[at].deadline() <= self.now {
                    self.handle(at, Event::Timer);
                }
            }
            while let Some((from, to, message)) = self.messages.pop_front() {
                if ![Some(from), Some(to)].contains(&self.isolated) {
                    self.handle(to, Event::Message(node(from), message));
                }
            }
        }
    }

    fn load(&mut self, at: usize) -> (Vec<(ChildId, Spec)>, Vec<Batch>) {
        match self.request(at, Load(None)) {
            Some(StoreReply::Loaded {
                children, batches, ..
            }) => (children, batches),
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    /// Node 2 has a child of node 0 through node 1, but has not discovered node 0.
    fn with_late_peer() -> Self {
        let mut net = Self::disconnected();
        net.request(0, create(1));
        for (a, b) in [(0, 1), (1, 2)] {
            net.handle(a, Event::PeerUp(node(b)));
            net.handle(b, Event::PeerUp(node(a)));
            net.run(10);
        }
        net
    }

    /// Passes the latest writes of node 0 on to node 2.
    fn relay(&mut self) {
        self.run(10);
        self.handle(2, Event::PeerUp(node(1)));
        self.run(10);
    }

    /// What node 2 reserves if node 0 is connected, disconnected, or (`None`) not a live member.
    fn reserved(&mut self, is_connected: Option<bool>) -> Vec<ChildId> {
        let member = is_connected.map(|is_connected| (node(0), is_connected));
        self.handle(2, Event::Members(Vec::from_iter(member)));
        match self.request(2, Load(None)) {
            Some(StoreReply::Loaded { reserved, .. }) => reserved,
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    fn ids(&mut self, at: usize) -> Vec<ChildId> {
        self.load(at).0.into_iter().map(|(id, _)| id).collect()
    }

    fn ages(&mut self, at: usize) -> Vec<u64> {
        let age = |batch: &Batch| batch.states[0].1.age.unwrap().as_micros() / 1_000_000;
        self.load(at).1.iter().map(age).collect()
    }

    fn prune_request(&mut self, at: usize) -> StoreRequest {
        let batches = self.load(at).1.into_iter();
        Prune(batches.map(|batch| Batch::new(batch.key, vec![])).collect())
    }
}

#[test]
fn write_awaits_one_peer_and_handoff_all() {
    let mut net = Network::connected();
    net.isolated = Some(2);
    assert_eq!(net.request(0, create(1)), None);
    net.run(10);
    assert_eq!(net.replies.len(), 1);
    net.request(0, save(1, 5));
    net.run(2_000);
    assert_eq!(net.replies, []);
    net.run(1_000);
    assert_eq!(net.replies, [StoreReply::Done]);
    net.request(0, save(1, 6));
    net.run(10);
    assert_eq!(net.replies, [StoreReply::Done]);
    net.isolated = None;
    net.run(300);
    assert_eq!(net.ages(2), [6]);
}

#[test]
fn local_stall_does_not_count_against_peers() {
    let mut net = Network::connected();
    net.request(0, create(1));
    net.now = net.now + Duration::from_secs(60);
    net.handle(0, Event::Timer);
    assert_eq!(net.replies, []);
}

#[test]
fn partitioned_writes_flush_on_reconnect_or_stop() {
    for event in [Event::PeerUp(node(1)), Event::Stop] {
        let mut net = Network::connected();
        net.request(0, create(1));
        net.run(10);
        net.isolated = Some(0);
        net.request(0, Delete(id(1)));
        net.request(0, create(2));
        net.run(3_000);
        assert_eq!(net.replies.len(), 2);
        net.isolated = None;
        net.handle(0, event.clone());
        assert_eq!(net.stopped, None);
        net.run(300);
        assert_eq!(net.ids(1), [id(2)]);
        assert_eq!(net.stopped, (event == Event::Stop).then(Vec::new));
    }
}

#[test]
fn stop_reports_hung_peer() {
    let mut net = Network::connected();
    net.isolated = Some(2);
    net.handle(0, Event::Stop);
    net.run(3_000);
    assert_eq!(net.stopped, Some(vec![node(2)]));
}

#[test]
fn large_handoff_is_paced() {
    let mut net = Network::connected();
    for number in 0..2_000 {
        net.request(0, create(number));
        net.run(10);
    }
    for number in 0..2_000 {
        net.request(0, save(number, 1));
    }
    assert!(net.messages.len() <= 2 * peer::WINDOW_BYTES / 1024);
    net.run(10);
    assert_eq!(net.ages(2).len(), 2_000);
}

#[test]
fn concurrent_starts_keep_oldest_state() {
    for ages in [[9, 5, 1], [1, 9, 5], [5, 1, 9]] {
        let mut net = Network::disconnected();
        let mut late = Vec::new();
        for (at, age) in ages.into_iter().enumerate() {
            net.request(at, create(1));
            net.request(at, save(1, age));
            late.extend(net.replicas[at].entries(7).cloned());
        }
        net.connect();
        assert_eq!([0, 1, 2].map(|at| net.ages(at)), [[9]; 3]);
        let prune = net.prune_request(0);
        net.request(0, prune);
        net.handle(0, Event::Message(node(1), Message::Merge(0, 7, late)));
        net.run(10);
        assert!((0..3).all(|at| net.ages(at).is_empty()));
    }
}

#[test]
fn start_replaces_only_superseded_child() {
    for (is_loaded, supersedes) in [(false, false), (true, false), (true, true)] {
        let mut net = Network::connected();
        net.request(0, create(1));
        net.request(0, save(1, 9));
        net.run(10);
        let mut spec = Spec::new([].into(), Restart::Permanent);
        if is_loaded {
            let generation = net.load(1).0[0].1.generation;
            spec.supersedes = if supersedes { generation } else { 0 };
        }
        net.request(1, Create(id(1), spec));
        net.run(10);
        assert_eq!(net.ages(2).is_empty(), supersedes);
    }
}

#[test]
fn former_owner_cannot_change_successor() {
    for request in [Delete(id(1)), Abandon(id(1)), save(1, 9)] {
        let mut net = Network::connected();
        net.request(0, create(1));
        net.run(10);
        net.request(1, Delete(id(1)));
        net.request(1, create(1));
        net.run(10);
        let before = net.load(1);
        net.request(0, request);
        net.run(10);
        assert_eq!(net.load(1), before);
    }
}

#[test]
fn prune_spares_newer_state() {
    let mut net = Network::disconnected();
    net.request(0, create(1));
    net.request(0, save(1, 1));
    let prune = net.prune_request(0);
    net.request(0, save(1, 2));
    net.request(0, prune);
    assert_eq!(net.ages(0), [2]);
}

#[test]
fn running_child_is_restored_unless_deleted() {
    for (request, remaining) in [(Abandon(id(1)), 1), (Delete(id(1)), 0)] {
        let mut net = Network::disconnected();
        net.request(0, create(1));
        let restore = Restore(id(1), net.load(0).0.remove(0).1);
        assert_eq!(net.request(2, restore.clone()), Some(StoreReply::Done));
        net.request(1, create(1));
        net.request(1, request);
        net.connect();
        net.request(0, restore);
        net.run(10);
        assert_eq!(net.ids(1).len(), remaining);
    }
}

#[test]
fn oldest_tombstone_is_evicted() {
    let mut net = Network::disconnected();
    net.request(0, Delete(id(0)));
    net.request(0, create(0));
    for number in 1..=table::MAX_TOMBSTONES + 1 {
        net.request(0, Delete(id(number)));
    }
    let ids = net.replicas[0].entries(7).map(|entry| entry.id.clone());
    assert!(ids.take(2).eq([id(0), id(2)]));
}

#[test]
fn replicas_converge_over_unreliable_network() {
    for seed in 0..300 {
        let (mut net, mut random) = (Network::connected(), Random::from_seed(seed));
        let mut below = |bound: usize| random.below(bound as u64) as usize;
        let mut deleted = Vec::new();
        for _ in 0..40 {
            let (at, child) = (below(3), below(3));
            let request = match below(7) {
                0 => Delete(id(child)),
                1 => Abandon(id(child)),
                2 => net.prune_request(at),
                3 => create(child),
                4 => Finish(id(child), Duration::from_millis(below(100) as u64)),
                _ => save(child, below(100) as u64),
            };
            net.request(at, request);
            let entries = net.replicas[at].entries(7);
            let tombstones = entries.filter(|entry| entry.version.counter == Version::DELETED);
            deleted.extend(tombstones.map(|entry| (entry.id.clone(), entry.version.generation)));
            if let Some((from, to, message)) = net.messages.remove(below(8)) {
                for _ in 0..below(3) {
                    net.handle(to, Event::Message(node(from), message.clone()));
                }
            }
        }
        net.run(1_000);
        let [a, b, c] = [0, 1, 2].map(|at| net.load(at));
        assert_eq!((&a, &a), (&b, &c), "seed {seed}");
        for replica in &net.replicas {
            assert!(replica.writes.is_empty(), "seed {seed}");
            assert_eq!(replica.table.child_count(), a.0.len(), "seed {seed}");
        }
        for (id, spec) in a.0 {
            assert!(!deleted.contains(&(id, spec.generation)), "seed {seed}");
        }
    }
}

#[test]
fn handoff_notifies_local_owner() {
    let mut net = Network::connected();
    net.request(0, create(1));
    net.request(0, save(1, 5));
    assert_eq!(net.changed, [0]);
}

#[test]
fn younger_conflicting_state_is_reported_once() {
    for (first, second, delay) in [(5, 9, 0), (9, 5, 0), (5, 9, 10), (9, 5, 10)] {
        let mut net = Network::connected();
        net.request(0, create(1));
        net.run(10);
        net.load(1);
        net.request(0, save(1, first));
        net.run(delay);
        net.request(1, save(1, second));
        net.run(10);
        assert_eq!((net.ages(2), net.conflicts), (vec![9], 1));
    }
}

#[test]
fn lost_state_is_reported_after_writer_leaves() {
    let mut net = Network::connected();
    net.request(0, create(1));
    net.run(10);
    net.isolated = Some(2);
    net.request(0, save(1, 5));
    net.run(10);
    net.isolated = Some(0);
    net.handle(1, Event::PeerDown(node(0)));
    net.load(2);
    net.request(2, save(1, 9));
    net.run(10);
    assert_eq!((net.ages(1), net.conflicts), (vec![9], 1));
}

#[test]
fn third_replica_reports_dropped_state() {
    let mut net = Network::disconnected();
    for (at, age) in [(0, 9), (1, 5)] {
        net.request(at, create(1));
        net.request(at, save(1, age));
        net.handle(2, Event::PeerUp(node(at)));
        let entries = net.replicas[at].entries(7).cloned().collect();
        net.handle(2, Event::Message(node(at), Message::Merge(0, 7, entries)));
    }
    assert_eq!((net.ages(2), net.conflicts), (vec![9], 1));
}

#[test]
fn start_that_ends_after_its_retry_was_terminated_loses() {
    for has_merged_first in [false, true] {
        let mut network = Network::connected();
        let mut slow = Spec::new([].into(), Restart::Permanent);
        slow.generation = network.now.as_micros() / 1000;
        network.isolated = Some(0);
        network.request(1, create(1));
        network.request(1, Delete(id(1)));
        network.run(1_000);
        if has_merged_first {
            network.isolated = None;
            network.run(1_000);
        }
        network.request(0, Create(id(1), slow));
        network.isolated = None;
        network.run(10_000);
        for at in 0..3 {
            assert_eq!(network.ids(at), [], "merged first: {has_merged_first}");
        }
    }
}

#[test]
fn slow_clock_does_not_prevent_a_new_start() {
    let mut network = Network::connected();
    let ahead = |request| Event::Request {
        id: 0,
        partition: 7,
        request,
        wall_clock: 600_000,
    };
    network.handle(1, ahead(create(1)));
    network.handle(1, ahead(Delete(id(1))));
    network.run(1_000);
    network.request(0, create(1));
    network.run(1_000);
    assert_eq!(network.ids(2), [id(1)]);
}

#[test]
fn late_peer_reserves_children_until_grace_ends() {
    for (delay, grace) in [(100, 100), (6_000, 1_000)] {
        let mut net = Network::with_late_peer();
        net.request(1, create(2));
        net.run(delay);
        assert_eq!(net.reserved(Some(false)), [id(1), id(2)]);
        net.handle(2, Event::PeerUp(node(0)));
        net.run(grace - 20);
        assert_eq!(net.reserved(Some(true)), [id(1), id(2)]);
        net.run(40);
        assert_eq!(net.reserved(Some(true)), []);
    }
}

#[test]
fn wait_for_late_peer_is_bounded() {
    for (is_connected, limit) in [(true, 3_000), (false, 10_000)] {
        let mut net = Network::with_late_peer();
        net.run(limit - 100);
        assert_eq!(net.reserved(Some(is_connected)), [id(1)]);
        net.run(100);
        assert_eq!(net.reserved(Some(is_connected)), []);
    }
}

#[test]
fn writes_do_not_renew_wait_for_late_peer() {
    let mut net = Network::with_late_peer();
    assert_eq!(net.reserved(Some(false)), [id(1)]);
    net.run(20_000);
    net.request(0, create(2));
    net.relay();
    assert_eq!(net.ids(2), [id(1), id(2)]);
    assert_eq!(net.reserved(Some(false)), []);
}

#[test]
fn former_member_reserves_nothing() {
    assert_eq!(Network::with_late_peer().reserved(None), []);
}

#[test]
fn fetches_states_of_late_peer_that_left() {
    let mut net = Network::with_late_peer();
    // Node 2 would fetch the state anyway while it catches up.
    net.run(100);
    net.request(0, save(1, 5));
    net.run(1_000);
    assert_eq!(net.reserved(Some(false)), [id(1)]);
    assert_eq!(net.reserved(None), [id(1)]);
    net.run(10);
    assert_eq!(net.ages(2), [5]);
    assert_eq!(net.reserved(None), []);
}
