//! Tests of key placement, and of turns among equal nodes.

use super::*;
use crate::random::Random;
use crate::time::Instant;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec;
use std::println;

fn node(number: u64) -> NodeName {
    NodeName::parse(&format!("n{number}@host")).unwrap()
}

fn nodes(numbers: impl IntoIterator<Item = u64>) -> BTreeSet<NodeName> {
    numbers.into_iter().map(node).collect()
}

fn turn(
    task: Task<'_>,
    holders: &[Option<NodeName>],
    nodes: &BTreeSet<NodeName>,
    me: &NodeName,
) -> RebalancePlan {
    let with_defaults = |node: &NodeName| (node.clone(), Participant::default());
    let view = View {
        task,
        policy: &Policy::default(),
        holders,
        participants: &nodes.iter().map(with_defaults).collect(),
    };
    view.turn(me, Instant::ZERO, &Moves::default(), false)
}

/// Applies each node's turn until they converge. Returns the number of slots that changed
/// holder.
fn settle(task: Task<'_>, holders: &mut [Option<NodeName>], nodes: &BTreeSet<NodeName>) -> usize {
    let before = holders.to_vec();
    for _ in 0..16 {
        let mut idle = true;
        for me in nodes {
            let turn = turn(task, holders, nodes, me);
            idle &= turn.release.is_empty() && turn.acquire.is_empty();
            for slot in turn.release {
                assert_eq!(holders[slot].as_ref(), Some(me), "slot {slot} is its own");
                holders[slot] = None;
            }
            for slot in turn.acquire {
                assert_eq!(holders[slot], None, "slot {slot} is free");
                holders[slot] = Some(me.clone());
            }
        }
        if idle {
            let moved = before.iter().zip(holders.iter()).filter(|(a, b)| a != b);
            return moved.count();
        }
    }
    panic!("the nodes never agree: {holders:?}");
}

fn counts(holders: &[Option<NodeName>], nodes: &BTreeSet<NodeName>) -> Vec<usize> {
    let count = |node| holders.iter().flatten().filter(|at| *at == node).count();
    nodes.iter().map(count).collect()
}

const RING: Task<'static> = Task {
    name: b"ring",
    most: MAX_SLOTS,
};

#[test]
fn slots_spread_evenly_and_survivors_keep_theirs() {
    let mut holders = vec![None; 12];
    let three = nodes(1..=3);
    settle(RING, &mut holders, &three);
    assert_eq!(counts(&holders, &three), [4, 4, 4]);
    let before = holders.clone();
    let two = nodes(1..=2);
    for slot in holders.iter_mut().filter(|slot| **slot == Some(node(3))) {
        *slot = None;
    }
    settle(RING, &mut holders, &two);
    assert_eq!(counts(&holders, &two), [6, 6]);
    for (was, is) in before.iter().zip(&holders) {
        assert!(was == is || *was == Some(node(3)));
    }
}

#[test]
fn join_moves_only_its_share() {
    for n in 2..=9 {
        let mut holders = vec![None; 256];
        settle(RING, &mut holders, &nodes(1..n));
        let all = nodes(1..=n);
        let moved = settle(RING, &mut holders, &all);
        let share = 256_usize.div_ceil(n as usize);
        assert!(moved <= share, "{moved} slots moved when node {n} came");
        let counts = counts(&holders, &all);
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1);
    }
}

#[test]
fn replicas_require_distinct_nodes() {
    let pool = Task {
        name: b"pool",
        most: 1,
    };
    let mut holders = vec![None; 3];
    settle(pool, &mut holders, &nodes(1..=2));
    assert_eq!(counts(&holders, &nodes(1..=2)), [1, 1]);
    let five = nodes(1..=5);
    assert_eq!(settle(pool, &mut holders, &five), 1, "only the missing one");
    assert_eq!(counts(&holders, &five).iter().sum::<usize>(), 3);
    assert!(counts(&holders, &five).iter().all(|&count| count <= 1));
}

#[test]
fn ineligible_node_releases_slots() {
    let mut holders = vec![None; 8];
    settle(RING, &mut holders, &nodes(1..=2));
    let local = counts(&holders, &nodes([1]))[0];
    let turn = turn(RING, &holders, &nodes([2]), &node(1));
    assert_eq!((turn.release.len(), turn.acquire.len()), (local, 0));
}

#[test]
fn churn_converges_to_even_spread() {
    let seed = 20;
    println!("seed {seed}");
    let mut random = Random::from_seed(seed);
    for _ in 0..40 {
        let slots = 1 + random.below(300) as usize;
        let mut holders = vec![None; slots];
        for _ in 0..10 {
            let present: Vec<u64> = (0..12).filter(|_| random.below(2) == 0).collect();
            let present = nodes(present);
            if present.is_empty() {
                continue;
            }
            for slot in &mut holders {
                slot.take_if(|at| !present.contains(at));
            }
            settle(RING, &mut holders, &present);
            let counts = counts(&holders, &present);
            assert_eq!(counts.iter().sum::<usize>(), slots);
            assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1);
        }
    }
}

#[test]
fn key_hashing_is_even_and_consistent() {
    let mut count = [0; 16];
    let keys = || (0..16_000_u32).map(u32::to_be_bytes);
    keys().for_each(|key| count[partition(&key, 16) as usize] += 1);
    assert!(
        count.iter().all(|count| (850..1150).contains(count)),
        "{count:?}"
    );
    assert_eq!(partition(b"key", 0), 0);
    let (three, two) = (nodes(1..=3), nodes(1..=2));
    for key in keys().take(1000) {
        let owner = rank(&key, three.clone())[0].clone();
        let next_owner = rank(&key, two.clone())[0].clone();
        assert!(owner == node(3) || owner == next_owner);
    }
}

/// Golden values, because other releases and languages must agree. Computed with another SipHash
/// implementation.
#[test]
fn hashes_are_stable() {
    assert_eq!(partition(b"", 256), 30);
    assert_eq!(partition(b"user:1", 256), 35);
    assert_eq!(score(b"user:1", &node(1)), 0x70c7_228a_99c6_ea5b);
}
