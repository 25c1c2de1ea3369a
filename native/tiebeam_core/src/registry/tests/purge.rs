//! A large node departs: no step grows with its entries, and no row is left behind or lost.

use super::*;

const ENTRIES: usize = 3_000;

/// The keys of one wake-up: a batch, and as many as the sweep removes ahead of the purge.
const MAX_KEYS: usize = (8 + 1) * 10;

/// A node whose driver deletes purged rows only by their keys, as on the BEAM.
struct Survivor {
    node: Node,
    rows: BTreeMap<Key, NodeName>,
    unfinished: usize,
}

/// Names, the members of one large group, and many groups with one member.
fn key(number: usize) -> Key {
    let text = format!("{number}");
    match number % 3 {
        0 => Key::name_in("s", text.as_bytes()),
        1 => Key::member_of("s", b"large", text.as_bytes()),
        _ => Key::member_of("s", text.as_bytes(), b"p"),
    }
}

impl Survivor {
    fn new(peers: &[(&str, core::ops::Range<usize>)]) -> Self {
        let limits = Limits {
            work_per_step: 10,
            ..Limits::default()
        };
        let mut survivor = Self {
            node: Node::new("a@h", limits),
            rows: BTreeMap::new(),
            unfinished: 0,
        };
        for (peer, numbers) in peers {
            survivor.node.up(peer);
            survivor.put(peer, 1, numbers.clone());
        }
        survivor
    }

    fn put(&mut self, peer: &str, epoch: u64, numbers: core::ops::Range<usize>) {
        for (from, number) in (0..).zip(numbers) {
            let put = Operation::Put(key(number), item("p", 1));
            self.receive(peer, epoch, from, put);
        }
    }

    fn receive(&mut self, peer: &str, epoch: u64, from: u64, operation: Operation) {
        let message = Message::Operations {
            instance_id: InstanceId { creation: 1, epoch },
            from,
            head: from + 1,
            has_more: false,
            operations: vec![operation],
        };
        let ready = self.node.deliver(peer, &message);
        self.apply(ready);
    }

    fn down(&mut self, peer: &str, departure: Departure) {
        let (now, mut ready) = (self.node.now, Ready::default());
        let registry = &mut self.node.registry;
        registry.down(now, &name(peer), departure, &mut ready);
        self.apply(ready);
    }

    fn wake(&mut self, times: usize) {
        for _ in 0..times {
            let ready = self.node.wake();
            self.apply(ready);
        }
    }

    fn apply(&mut self, mut ready: Ready) {
        self.node.registry.drain_purges(&mut ready);
        assert!(ready.names.len() <= MAX_KEYS);
        for change in ready.names {
            match change {
                Change::Registered(entry) | Change::Joined(entry) | Change::Rejoined(entry) => {
                    self.rows.insert(entry.key, entry.node);
                }
                Change::Purged { keys, .. } if keys.is_empty() => self.unfinished += 1,
                other => panic!("{other:?}"),
            }
        }
        let batches = ready.purge_batches;
        assert!(batches.iter().map(|it| it.keys.len()).sum::<usize>() <= MAX_KEYS);
        for batch in batches {
            for key in &batch.keys {
                if self.rows.get(key) == Some(&batch.node) {
                    self.rows.remove(key);
                }
            }
            self.unfinished -= usize::from(batch.is_last);
        }
    }

    /// Runs all deferred work, and returns the number of rows.
    fn finish(&mut self) -> usize {
        while self.node.registry.deadline() == Some(self.node.now) {
            self.wake(1);
        }
        let registry = &self.node.registry;
        let rows: BTreeMap<_, _> = registry.rows().map(|row| (row.key, row.node)).collect();
        assert!(self.rows == rows, "{} rows in the table", self.rows.len());
        assert!(self.unfinished == 0 && registry.retired.is_empty());
        rows.len()
    }
}

#[test]
fn every_departure_is_purged_in_batches() {
    for departure in [Departure::Down, Departure::Left, Departure::Restarted] {
        let mut a = Survivor::new(&[("b@h", 0..ENTRIES)]);
        a.down("b@h", departure);
        assert_eq!(a.node.registry.rows().count(), 0);
        assert_eq!(a.finish(), 0);
    }
}

#[test]
fn name_is_free_before_its_row_is_deleted() {
    let mut a = Survivor::new(&[("b@h", 0..ENTRIES)]);
    a.down("b@h", Departure::Down);
    let ready = a.node.register("0", "successor");
    assert_eq!(replies(&ready), [&Answer::Done]);
    a.apply(ready);
    assert_eq!(a.finish(), 1);
}

#[test]
fn returning_node_keeps_its_remaining_entries() {
    for wakes in [0, 10, 100] {
        let mut a = Survivor::new(&[("b@h", 0..ENTRIES)]);
        a.down("b@h", Departure::Down);
        a.wake(wakes);
        a.node.up("b@h");
        for number in 0..100 {
            let drop = Operation::Drop(key(number), Gone::Exited);
            a.receive("b@h", 1, (ENTRIES + number) as u64, drop);
        }
        assert_eq!(a.finish(), ENTRIES - 100);
    }
}

#[test]
fn restarted_node_keeps_its_new_entries() {
    for wakes in [0, 10, 100] {
        let mut a = Survivor::new(&[("b@h", 0..ENTRIES)]);
        a.down("b@h", Departure::Down);
        a.wake(wakes);
        a.node.up("b@h");
        a.put("b@h", 2, 0..1_000);
        a.wake(3);
        a.put("b@h", 3, 500..700);
        assert_eq!(a.finish(), 200);
    }
}

#[test]
fn purges_take_turns() {
    let mut a = Survivor::new(&[("b@h", 0..ENTRIES), ("c@h", ENTRIES..ENTRIES + 30)]);
    a.down("b@h", Departure::Left);
    a.down("c@h", Departure::Left);
    a.wake(2);
    assert!(a.rows.values().all(|node| *node == name("b@h")));
    assert_eq!(a.finish(), 0);
}

/// A driver may hide all of a node's rows immediately.
#[test]
fn shared_membership_is_reassigned_before_the_purge() {
    let mut a = Survivor::new(&[("c@h", 1..2), ("b@h", 0..ENTRIES)]);
    a.down("b@h", Departure::Down);
    assert_eq!(a.rows[&key(1)], name("c@h"));
    assert_eq!(a.finish(), 1);
    let removal = Operation::Drop(key(1), Gone::Exited);
    a.node.deliver("c@h", &operations(1, 2, vec![removal]));
    assert!(a.node.registry.shared.is_empty());
}
