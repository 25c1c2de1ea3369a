//! Replicas with far more tombstones than children, while children start and end.

use alloc::collections::BTreeSet;

use super::*;

const FEW_PARTITIONS: usize = 64;
const ENDED: usize = 20_000;
const LIVE: usize = 1_000;

/// Delivers each message one round after it was sent.
struct Cluster {
    net: Network,
    /// The number of entries that each node has received.
    received: [usize; 3],
    next_child: usize,
}

impl Cluster {
    /// Nodes 0 and 1 have the children and the tombstones. Node 2 has not joined.
    fn aged() -> Self {
        let mut cluster = Self::with_one_node();
        cluster.link(0, 1);
        cluster.run(1_000);
        cluster.received = [0; 3];
        cluster
    }

    fn new() -> Self {
        Self {
            net: Network::disconnected(),
            received: [0; 3],
            next_child: ENDED + LIVE,
        }
    }

    fn with_one_node() -> Self {
        let mut cluster = Self::new();
        for number in 0..ENDED + LIVE {
            cluster.request(0, number, create(number));
        }
        for number in 0..ENDED {
            cluster.request(0, number, Delete(id(number)));
        }
        cluster
    }

    fn request(&mut self, at: usize, number: usize, request: StoreRequest) {
        let event = Event::Request {
            id: 0,
            partition: (number % FEW_PARTITIONS) as u32,
            request,
            wall_clock: self.net.now.as_micros() / 1000,
        };
        self.net.handle(at, event);
    }

    fn link(&mut self, a: usize, b: usize) {
        self.net.handle(a, Event::PeerUp(node(b)));
        self.net.handle(b, Event::PeerUp(node(a)));
    }

    fn join(&mut self) {
        self.link(0, 2);
        self.link(1, 2);
    }

    fn isolate(&mut self, isolated: usize) {
        self.net.isolated = Some(isolated);
        for other in (0..3).filter(|at| *at != isolated) {
            self.net.handle(other, Event::PeerDown(node(isolated)));
            self.net.handle(isolated, Event::PeerDown(node(other)));
        }
    }

    fn heal(&mut self) {
        let isolated = self.net.isolated.take().unwrap();
        for other in (0..3).filter(|at| *at != isolated) {
            self.net.handle(other, Event::PeerExpected(node(isolated)));
            self.net.handle(isolated, Event::PeerExpected(node(other)));
            self.link(other, isolated);
        }
    }

    fn round(&mut self) {
        self.net.now = self.net.now + Duration::from_millis(5);
        for (from, to, message) in core::mem::take(&mut self.net.messages) {
            let pair = [Some(from), Some(to)];
            if pair.contains(&self.net.isolated) {
                continue;
            }
            if let Message::Merge(_, _, entries) = &message {
                self.received[to] += entries.len();
            }
            self.net.handle(to, Event::Message(node(from), message));
        }
        for at in 0..3 {
            if self.net.replicas[at].deadline() <= self.net.now {
                self.net.handle(at, Event::Timer);
            }
        }
    }

    fn run(&mut self, rounds: usize) {
        (0..rounds).for_each(|_| self.round());
    }

    /// In each round, node 0 starts a child and node 1 ends an earlier one. Returns the writes.
    fn run_with_traffic(&mut self, rounds: usize) -> usize {
        for _ in 0..rounds {
            let number = self.next_child;
            self.next_child += 1;
            self.request(0, number, create(number));
            self.request(1, number - LIVE, Delete(id(number - LIVE)));
            self.round();
        }
        2 * rounds
    }

    fn entries(&self, at: usize) -> impl Iterator<Item = &Entry> {
        (0..FEW_PARTITIONS as u32)
            .flat_map(move |partition| self.net.replicas[at].entries(partition))
    }

    fn assert_converged(&mut self) {
        self.run(1_000);
        assert!(self.entries(0).eq(self.entries(2)));
        assert!(self.entries(1).eq(self.entries(2)));
    }

    fn is_behind(&self, at: usize) -> bool {
        (0..3).any(|other| self.net.replicas[at].catch_up.is_behind(&node(other)))
    }

    fn run_until_caught_up(&mut self, at: usize) {
        for _ in 0..1_000 {
            if !self.is_behind(at) {
                return;
            }
            self.run_with_traffic(1);
        }
        panic!("node {at} has not caught up");
    }
}

#[test]
fn new_replica_receives_each_entry_about_once_and_children_first() {
    let mut cluster = Cluster::aged();
    cluster.join();
    cluster.run_until_caught_up(2);
    assert!(cluster.net.replicas[2].table.child_count() > LIVE - 5);
    assert!(cluster.received[2] < ENDED / 4, "{:?}", cluster.received);
    cluster.run_with_traffic(500);
    cluster.assert_converged();
    let [first, second, new] = cluster.received;
    assert!(new < cluster.entries(2).count() * 5 / 4, "{new}");
    assert!(first.max(second) < ENDED / 8, "{first}, {second}");
}

#[test]
fn established_replicas_do_not_wait_for_a_new_one() {
    let mut cluster = Cluster::aged();
    for at in [0, 1] {
        cluster.request(at, 0, Load(None));
    }
    cluster.join();
    for _ in 0..300 {
        cluster.round();
        assert_eq!(cluster.net.is_complete, [true; 3]);
    }
}

#[test]
fn writes_in_flight_cause_no_repair() {
    let mut cluster = Cluster::aged();
    cluster.join();
    cluster.run(1_000);
    cluster.received = [0; 3];
    let writes = cluster.run_with_traffic(4_000);
    assert!(cluster.received[2] <= writes, "{:?}", cluster.received);
}

#[test]
fn check_repairs_what_a_failed_writer_left_unsent() {
    let mut cluster = Cluster::aged();
    cluster.join();
    cluster.run(1_000);
    cluster.net.isolated = Some(2);
    cluster.request(0, 3, create(3));
    cluster.run(10);
    cluster.isolate(0);
    cluster.run(1_100);
    assert!(cluster.entries(1).eq(cluster.entries(2)));
}

#[test]
fn short_netsplit_resends_no_history() {
    let mut cluster = Cluster::aged();
    cluster.join();
    cluster.run(1_000);
    cluster.isolate(2);
    cluster.run_with_traffic(200);
    cluster.received = [0; 3];
    cluster.heal();
    cluster.assert_converged();
    let most = cluster.received.into_iter().max().unwrap();
    assert!(most < ENDED / 4, "{:?}", cluster.received);
}

#[test]
fn long_netsplit_ends_children_before_the_history_arrives() {
    let mut cluster = Cluster::aged();
    cluster.join();
    cluster.run(1_000);
    cluster.isolate(2);
    cluster.run_with_traffic(4 * LIVE);
    cluster.run(10);
    cluster.heal();
    cluster.run(30);
    assert_eq!(cluster.net.replicas[2].table.child_count(), LIVE);
    assert!(cluster.entries(2).count() < cluster.entries(0).count());
    cluster.assert_converged();
}

#[test]
fn history_keeps_its_order_of_eviction() {
    let mut cluster = Cluster::aged();
    cluster.join();
    cluster.run(1_000);
    let oldest = |at: usize| {
        let tombstones = cluster.net.replicas[at].table.tombstones_from(0);
        let keys = tombstones.map(|(_, key)| key.1.clone());
        keys.take(ENDED / 4).collect::<BTreeSet<_>>()
    };
    assert!(oldest(2).iter().all(|ended| *ended < id(ENDED / 2)));
}

#[test]
fn history_survives_the_loss_of_its_source() {
    let mut cluster = Cluster::aged();
    cluster.join();
    cluster.run(30);
    assert!(cluster.entries(2).count() < ENDED / 2);
    cluster.isolate(0);
    cluster.assert_converged();
}

#[test]
fn history_is_passed_on_whole_by_a_replica_that_is_still_receiving_it() {
    for delay in [3, 10, 30] {
        let mut cluster = Cluster::with_one_node();
        cluster.link(0, 1);
        cluster.run(delay);
        cluster.link(1, 2);
        cluster.link(0, 2);
        cluster.assert_converged();
    }
}

#[test]
fn stalled_source_is_replaced() {
    let mut cluster = Cluster::aged();
    cluster.net.isolated = Some(0);
    cluster.join();
    cluster.run(300);
    assert_eq!(cluster.net.replicas[2].table.child_count(), LIVE);
}

#[test]
fn child_that_starts_before_the_history_arrives_follows_its_predecessor() {
    let last = ENDED + LIVE - 1;
    for ending in [Delete(id(last)), Finish(id(last), Duration::ZERO)] {
        let mut cluster = Cluster::aged();
        let generation = cluster.net.replicas[0]
            .table
            .get((last % FEW_PARTITIONS) as u32, &id(last))
            .map(|entry| entry.version.generation);
        cluster.request(0, last, ending);
        let younger_copy = cluster.net.now.as_micros() / 1000 + 1;
        for number in 0..ENDED {
            cluster.request(0, last + 1 + number, Delete(id(last + 1 + number)));
        }
        cluster.run(1_000);
        cluster.join();
        cluster.run(20);
        assert!(!cluster.is_behind(2));
        assert!(cluster.entries(2).all(|entry| entry.id != id(last)));
        cluster.request(2, last, create(last));
        cluster.run(3);
        for at in 0..3 {
            let entry = cluster.entries(at).find(|entry| entry.id == id(last));
            assert!(
                entry
                    .unwrap()
                    .follows(generation.unwrap(), Some(younger_copy))
            );
        }
    }
}

#[test]
fn returning_replica_learns_of_children_that_started_and_ended_in_its_absence() {
    for count in [20, 2_000] {
        let mut cluster = Cluster::aged();
        cluster.join();
        cluster.run(1_000);
        cluster.isolate(2);
        for number in (ENDED + LIVE..).take(count) {
            cluster.request(0, number, create(number));
            cluster.request(0, number, Delete(id(number)));
        }
        cluster.run(10);
        cluster.heal();
        cluster.assert_converged();
    }
}

#[test]
fn new_replica_receives_the_history_of_a_single_partition() {
    let mut cluster = Cluster::new();
    for number in (0..FEW_PARTITIONS).chain((1..100).map(|n| n * FEW_PARTITIONS)) {
        cluster.request(0, number, Delete(id(number)));
    }
    cluster.link(0, 1);
    cluster.run(100);
    assert!(cluster.entries(0).eq(cluster.entries(1)));
}
