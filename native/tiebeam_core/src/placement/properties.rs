//! Property tests: invariants of placement under any order of events.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use std::println;

use super::{Moves, Participant, Policy, Rebalance, RebalancePlan, Task, View};
use crate::identity::NodeName;
use crate::random::Random;
use crate::time::{Duration, Instant};

const SEED: u64 = 4;

/// Runs a property with many seeds, and prints the failing one.
fn always(property: impl Fn(&mut Random)) {
    for seed in SEED..SEED + 50 {
        println!("seed {seed}: replay by setting SEED to it");
        property(&mut Random::from_seed(seed));
    }
}

fn node(number: u64) -> NodeName {
    NodeName::parse(&format!("n{number}@host")).unwrap()
}

fn label(key: &str, value: u64) -> (Vec<u8>, Vec<u8>) {
    (key.into(), format!("{value}").into_bytes())
}

/// A task on nodes that follow their turns.
#[derive(Debug, Clone)]
struct World {
    max_per_node: usize,
    policy: Policy,
    holders: Vec<Option<NodeName>>,
    participants: BTreeMap<NodeName, Participant>,
    moves: BTreeMap<NodeName, Moves>,
    now: Instant,
}

impl World {
    fn new(slots: usize, max_per_node: usize) -> Self {
        Self {
            max_per_node,
            policy: Policy::default(),
            holders: vec![None; slots],
            participants: BTreeMap::new(),
            moves: BTreeMap::new(),
            now: Instant::ZERO,
        }
    }

    /// Creates a random ring or pool.
    fn any(random: &mut Random) -> Self {
        let slots = 1 + random.below(120) as usize;
        let max_per_node = if random.below(3) == 0 { 1 } else { slots };
        let mut world = Self::new(slots, max_per_node);
        for number in 0..1 + random.below(9) {
            world.join(number, Participant::default());
        }
        world
    }

    fn join(&mut self, number: u64, participant: Participant) {
        self.participants.insert(node(number), participant);
    }

    fn leave(&mut self, leaver: &NodeName) {
        self.participants.remove(leaver);
        self.moves.remove(leaver);
        for holder in &mut self.holders {
            holder.take_if(|at| at == leaver);
        }
    }

    fn view<'a>(&'a self, holders: &'a [Option<NodeName>]) -> View<'a> {
        View {
            task: Task {
                name: b"task",
                most: self.max_per_node,
            },
            policy: &self.policy,
            holders,
            participants: &self.participants,
        }
    }

    /// Runs one turn on a node whose view is `seen`, corrected for its own slots.
    fn act(&mut self, me: &NodeName, seen: &[Option<NodeName>], manual: bool) -> RebalancePlan {
        let is_local = |at: &Option<NodeName>| at.as_ref() == Some(me);
        let holders: Vec<Option<NodeName>> = seen
            .iter()
            .zip(&self.holders)
            .map(|(seen, is)| {
                if is_local(seen) || is_local(is) {
                    is
                } else {
                    seen
                }
            })
            .cloned()
            .collect();
        let moves = self.moves.remove(me).unwrap_or_default();
        let turn = self.view(&holders).turn(me, self.now, &moves, manual);
        for &slot in &turn.release {
            assert!(is_local(&self.holders[slot]), "slot {slot} is not of {me}");
            self.holders[slot] = None;
        }
        for &slot in &turn.acquire {
            // The claim is granted if no other node was faster.
            self.holders[slot].get_or_insert_with(|| me.clone());
        }
        self.moves.insert(me.clone(), turn.moves.clone());
        turn
    }

    fn shuffled_nodes(&self, random: &mut Random) -> Vec<NodeName> {
        let mut nodes: Vec<(u64, NodeName)> = self
            .participants
            .keys()
            .map(|node| (random.below(u64::MAX), node.clone()))
            .collect();
        nodes.sort();
        nodes.into_iter().map(|(_, node)| node).collect()
    }

    /// Runs turns on all nodes until they converge.
    fn settle(&mut self, random: &mut Random) {
        for _ in 0..2_000 {
            let before = self.holders.clone();
            let mut idle = true;
            for me in self.shuffled_nodes(random) {
                let seen = self.holders.clone();
                let turn = self.act(&me, &seen, false);
                idle &= turn.release.is_empty() && turn.acquire.is_empty() && turn.again.is_none();
            }
            self.now = self.now + Duration::from_millis(100);
            if idle {
                return;
            }
            assert!(
                before != self.holders || self.policy.rebalance.cooldown > Duration::ZERO,
                "asked for, but nothing changed: {self:#?}"
            );
        }
        panic!("the nodes never agree: {self:#?}");
    }

    /// Runs some turns on all nodes with a stale view.
    fn run_stale_turns(&mut self, random: &mut Random) {
        let mut seen = self.holders.clone();
        for _ in 0..random.below(6) {
            for me in self.shuffled_nodes(random) {
                if random.below(3) == 0 {
                    seen = self.holders.clone();
                }
                self.act(&me, &seen, random.below(10) == 0);
            }
        }
    }

    fn held(&self, node: &NodeName) -> BTreeSet<usize> {
        let holds = |slot: &usize| self.holders[*slot].as_ref() == Some(node);
        (0..self.holders.len()).filter(holds).collect()
    }

    fn all_held(&self) -> BTreeMap<NodeName, BTreeSet<usize>> {
        let held = |node: &NodeName| (node.clone(), self.held(node));
        self.participants.keys().map(held).collect()
    }

    fn eligible(&self) -> BTreeSet<NodeName> {
        self.view(&self.holders).eligible().cloned().collect()
    }

    /// Changes the cluster at random. Pins and cordons change only if `with_admin_requests` is set.
    fn change(&mut self, random: &mut Random, with_admin_requests: bool) {
        let number = random.below(10);
        let slot = random.below(self.holders.len() as u64) as usize;
        let (weight, zone) = (1 + random.below(300) as u32, random.below(3));
        let Some(participant) = self.participants.get_mut(&node(number)) else {
            let participant = Participant {
                weight,
                labels: [label("zone", zone)].into(),
                ..Participant::default()
            };
            return self.join(number, participant);
        };
        match random.below(if with_admin_requests { 7 } else { 4 }) {
            0 => self.leave(&node(number)),
            1 => participant.weight = weight,
            2 => participant.labels = [label("zone", zone)].into(),
            3 => participant.draining = !participant.draining,
            4 => participant.cordoned = !participant.cordoned,
            5 => participant.pinned.clear(),
            _ => {
                participant.pinned.insert(slot);
            }
        }
    }
}

fn any_policy(random: &mut Random) -> Policy {
    let chance = |random: &mut Random| random.below(3) == 0;
    let mut policy = Policy::default();
    if chance(random) {
        policy.on = Some((0..3 + random.below(8)).map(node).collect());
    }
    for list in [&mut policy.label, &mut policy.avoid, &mut policy.prefer] {
        if chance(random) {
            list.push(label("zone", random.below(3)));
        }
    }
    if chance(random) {
        policy.rebalance = Rebalance {
            threshold: random.below(8) as usize,
            max_concurrent: 1 + random.below(4) as usize,
            cooldown: Duration::from_millis(random.below(500)),
        };
    }
    policy
}

#[test]
fn placement_converges_within_constraints() {
    always(|random| {
        let mut world = World::any(random);
        world.policy = any_policy(random);
        for _ in 0..12 {
            world.change(random, true);
            world.run_stale_turns(random);
        }
        world.settle(random);
        let eligible = world.eligible();
        for holder in world.holders.iter().flatten() {
            assert!(eligible.contains(holder), "{holder} may hold nothing");
        }
        let accepts_slots = |node: &&NodeName| !world.participants[*node].cordoned;
        if eligible.iter().any(|node| accepts_slots(&node)) {
            let capacity = eligible.len() * world.max_per_node;
            let held = world.holders.iter().flatten().count();
            let cordoned = eligible.iter().filter(|node| !accepts_slots(node));
            let retained: usize = cordoned.map(|node| world.held(node).len()).sum();
            let open = eligible.iter().filter(accepts_slots).count();
            let max_per_node = (retained + open * world.max_per_node).min(capacity);
            assert_eq!(
                held,
                world.holders.len().min(max_per_node),
                "free slots are taken"
            );
        }
        assert!(
            eligible
                .iter()
                .all(|node| world.held(node).len() <= world.max_per_node),
            "no node has more than it may"
        );
    });
}

#[test]
fn shares_follow_weights() {
    always(|random| {
        let slots = 1 + random.below(400) as usize;
        let mut world = World::new(slots, slots);
        for _ in 0..8 {
            for _ in 0..3 {
                world.change(random, false);
            }
            world.settle(random);
            let eligible = world.eligible();
            let weight = |node: &NodeName| u64::from(world.participants[node].weight);
            let all: u64 = eligible.iter().map(weight).sum();
            for node in &eligible {
                let fair = slots as f64 * weight(node) as f64 / all as f64;
                let held = world.held(node).len() as f64;
                assert!(
                    (held - fair).abs() < 1.0,
                    "{node}: {held}, and fair is {fair}"
                );
            }
        }
    });
}

#[test]
fn nodes_never_both_release_and_acquire() {
    always(|random| {
        let mut world = World::any(random);
        world.settle(random);
        for _ in 0..8 {
            world.change(random, false);
            let before = world.all_held();
            world.settle(random);
            for (node, after) in world.all_held() {
                let before = before.get(&node).cloned().unwrap_or_default();
                assert!(
                    before.is_subset(&after) || after.is_subset(&before),
                    "{node} had {before:?} and has {after:?}"
                );
            }
        }
    });
}

#[test]
fn pinned_slots_stay_on_their_node() {
    always(|random| {
        let mut world = World::any(random);
        world.settle(random);
        let mut pinned: BTreeMap<usize, NodeName> = BTreeMap::new();
        for slot in 0..world.holders.len().min(20) {
            let number = random.below(world.participants.len() as u64);
            let capacity = world.participants[&node(number)].pinned.len() < world.max_per_node;
            if random.below(2) == 0 && capacity {
                let pins = &mut world.participants.get_mut(&node(number)).unwrap().pinned;
                pins.insert(slot);
                pinned.insert(slot, node(number));
            }
        }
        for _ in 0..6 {
            world.settle(random);
            for (slot, node) in &pinned {
                assert_eq!(world.holders[*slot].as_ref(), Some(node), "slot {slot}");
            }
            // Other nodes join and leave, with varying weights.
            let number = 20 + random.below(5);
            if world.participants.contains_key(&node(number)) {
                world.leave(&node(number));
            } else {
                let weight = 1 + random.below(300) as u32;
                let other = Participant {
                    weight,
                    ..Participant::default()
                };
                world.join(number, other);
            }
        }
        // The holder keeps a slot that another node pins as well.
        let others: Vec<NodeName> = world.participants.keys().cloned().collect();
        for slot in pinned.keys() {
            let other = &others[random.below(others.len() as u64) as usize];
            let pins = &mut world.participants.get_mut(other).unwrap().pinned;
            if pins.len() < world.max_per_node {
                pins.insert(*slot);
            }
        }
        world.settle(random);
        for (slot, node) in &pinned {
            assert_eq!(world.holders[*slot].as_ref(), Some(node), "slot {slot}");
        }
    });
}

#[test]
fn cordoned_node_keeps_but_gains_no_slots() {
    always(|random| {
        let mut world = World::any(random);
        world.settle(random);
        let number = random.below(world.participants.len() as u64);
        let cordoned = node(number);
        world.participants.get_mut(&cordoned).unwrap().cordoned = true;
        let held_before = world.held(&cordoned);
        for _ in 0..8 {
            let other = 20 + random.below(5);
            if world.participants.contains_key(&node(other)) {
                world.leave(&node(other));
            } else {
                world.join(other, Participant::default());
            }
            world.run_stale_turns(random);
            assert_eq!(world.held(&cordoned), held_before);
        }
        // Slots that are pinned to a cordoned node do not move to it either.
        let pins = &mut world.participants.get_mut(&cordoned).unwrap().pinned;
        pins.insert(0);
        world.settle(random);
        assert_eq!(world.held(&cordoned), held_before);
    });
}

#[test]
fn threshold_suppresses_automatic_moves() {
    always(|random| {
        let threshold = 2 + random.below(6) as usize;
        let mut world = World::new(20 + random.below(100) as usize, usize::MAX);
        world.policy.rebalance.threshold = threshold;
        for number in 0..2 + random.below(5) {
            world.join(number, Participant::default());
        }
        world.settle(random);
        // The first node gets as many more slots than the second as the threshold allows.
        let (first, second) = (node(0), node(1));
        let count = |world: &World, node: &NodeName| world.held(node).len();
        while count(&world, &first) < count(&world, &second) + threshold - 1 {
            let Some(slot) = world.held(&second).first().copied() else {
                return;
            };
            world.holders[slot] = Some(first.clone());
        }
        let shares = |world: &World| -> Vec<usize> {
            world.all_held().values().map(BTreeSet::len).collect()
        };
        let difference =
            |shares: &[usize]| shares.iter().max().unwrap() - shares.iter().min().unwrap();
        if difference(&shares(&world)) > threshold {
            return;
        }
        let before = world.holders.clone();
        assert_eq!(world.view(&before).unsettled(), 0);
        world.settle(random);
        assert_eq!(world.holders, before);

        for me in world.shuffled_nodes(random) {
            let seen = world.holders.clone();
            world.act(&me, &seen, true);
        }
        world.settle(random);
        assert!(difference(&shares(&world)) <= 1, "{:?}", shares(&world));
    });
}

#[test]
fn moves_respect_concurrency_and_interval() {
    always(|random| {
        let max_per_node = 1 + random.below(5) as usize;
        let cooldown = Duration::from_millis(1 + random.below(1_000));
        let slots = 50 + random.below(50) as usize;
        let mut world = World::new(slots, slots);
        world.policy.rebalance = Rebalance {
            threshold: 1,
            max_concurrent: max_per_node,
            cooldown,
        };
        world.join(0, Participant::default());
        world.settle(random);
        world.join(1, Participant::default());
        let (old, new) = (node(0), node(1));
        let (mut last, mut turns): (Option<Instant>, usize) = (None, 0);
        while world.held(&new).len() < slots / 2 {
            turns += 1;
            assert!(turns < 10_000, "{world:#?}");
            let seen = world.holders.clone();
            let turn = world.act(&old, &seen, false);
            let free = world
                .holders
                .iter()
                .filter(|holder| holder.is_none())
                .count();
            assert!(free <= max_per_node, "{free} slots are on their way");
            if !turn.release.is_empty() {
                assert!(last.is_none_or(|last| world.now >= last + cooldown));
                last = Some(world.now);
            }
            if let Some(replan_at) = turn.again {
                assert!(replan_at > world.now, "it is said when to look again");
            }
            if random.below(3) == 0 {
                let seen = world.holders.clone();
                world.act(&new, &seen, false);
            }
            world.now = world.now + Duration::from_millis(random.below(400));
        }
        world.settle(random);
        assert_eq!(world.view(&world.holders).unsettled(), 0);
    });
}

#[test]
fn requested_rebalance_runs_to_completion() {
    always(|random| {
        let mut world = World::new(60, 60);
        world.policy.rebalance = Rebalance {
            threshold: 60,
            max_concurrent: 2,
            cooldown: Duration::ZERO,
        };
        world.join(0, Participant::default());
        world.settle(random);
        world.join(1, Participant::default());
        world.settle(random);
        assert_eq!(world.held(&node(0)).len(), 60, "within the threshold");
        let seen = world.holders.clone();
        assert_eq!(world.act(&node(0), &seen, true).release.len(), 2);
        world.settle(random);
        assert_eq!(world.held(&node(0)).len(), 30);
    });
}
