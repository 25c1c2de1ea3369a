//! Scripted partitions. Clients must be served whenever possible. The world checks after each event
//! that at most one member holds a lease.

use tiebeam_core::Duration;
use tiebeam_core::raft::Replica;
use tiebeam_sim::raft::{Plan, World};

fn seeds() -> u64 {
    if std::env::var_os("TIEBEAM_FULL").is_some() {
        8
    } else {
        1
    }
}

const SECOND: u64 = 1_000_000;

/// Returns a world with an elected leader, that leader, and the other members.
fn with_leader(seed: u64, members: usize) -> (World<Replica>, usize, Vec<usize>) {
    let plan = Plan {
        quiet: Duration::ZERO,
        ..Plan::quiet(seed, members)
    };
    let mut world = World::new(plan);
    world.run_until(2 * SECOND).unwrap();
    let leader = world.leader().unwrap();
    let others = (0..members).filter(|&member| member != leader).collect();
    (world, leader, others)
}

/// Allows one second for an election, then returns the number of writes acknowledged in the next
/// nine.
fn served(world: &mut World<Replica>) -> u64 {
    world.run_until(3 * SECOND).unwrap();
    let before = world.counters().changes;
    world.run_until(12 * SECOND).unwrap();
    world.counters().changes - before
}

/// A system that elects by connectivity would have two leaders for all ten seconds.
#[test]
fn isolated_leader_is_replaced_once() {
    for seed in 0..seeds() {
        let (mut world, leader, others) = with_leader(seed, 5);
        let elections = world.counters().elections;
        for &other in &others {
            world.cut(leader, other);
            world.cut(other, leader);
        }
        assert!(served(&mut world) > 1000, "seed {seed}");
        let now = world.leader().unwrap();
        assert!(
            now != leader && world.counters().elections == elections + 1,
            "seed {seed}"
        );
        world.heal_partitions();
        world.run_until(14 * SECOND).unwrap();
        assert_eq!(
            (world.leader(), world.counters().elections),
            (Some(now), elections + 1),
            "seed {seed}"
        );
    }
}

#[test]
fn leader_with_majority_stays() {
    for seed in 0..seeds() {
        let (mut world, leader, others) = with_leader(seed, 5);
        let elections = world.counters().elections;
        for &lost in &others[..2] {
            for member in [leader, others[2], others[3]] {
                world.cut(member, lost);
                world.cut(lost, member);
            }
        }
        assert!(served(&mut world) > 1000, "seed {seed}");
        world.heal_partitions();
        world.run_until(14 * SECOND).unwrap();
        assert_eq!(
            (world.leader(), world.counters().elections),
            (Some(leader), elections),
            "seed {seed}"
        );
    }
}

#[test]
fn one_way_partition_replaces_leader() {
    for seed in 0..seeds() {
        for inbound in [false, true] {
            let (mut world, leader, others) = with_leader(seed, 3);
            for &other in &others {
                if inbound {
                    world.cut(other, leader)
                } else {
                    world.cut(leader, other)
                }
            }
            assert!(served(&mut world) > 1000, "seed {seed}, deaf: {inbound}");
            assert_ne!(world.leader(), Some(leader), "seed {seed}, deaf: {inbound}");
        }
    }
}

/// The leader is cut off from one follower, and the third member reaches both. No further election
/// follows.
#[test]
fn chain_topology_makes_progress() {
    for seed in 0..seeds() {
        let (mut world, leader, others) = with_leader(seed, 3);
        let elections = world.counters().elections;
        world.cut(leader, others[0]);
        world.cut(others[0], leader);
        assert!(served(&mut world) > 1000, "seed {seed}");
        assert_eq!(
            (world.leader(), world.counters().elections),
            (Some(leader), elections),
            "seed {seed}"
        );
    }
}

/// Star topology: only one of five members, a follower, reaches the others. It is elected, although
/// all others have lost their quorum.
#[test]
fn fully_connected_member_is_elected() {
    for seed in 0..seeds() {
        let (mut world, _, others) = with_leader(seed, 5);
        let hub = others[0];
        for a in (0..5).filter(|&member| member != hub) {
            for b in (0..5).filter(|&member| member != hub && member != a) {
                world.cut(a, b);
            }
        }
        assert!(served(&mut world) > 500, "seed {seed}");
        assert_eq!(world.leader(), Some(hub), "seed {seed}");
    }
}

/// A member with flapping links starts no election: its pre-vote (9.6) fails, because the others
/// still hear from the leader.
#[test]
fn flapping_member_raises_no_terms() {
    for seed in 0..seeds() {
        let (mut world, leader, others) = with_leader(seed, 5);
        let (elections, term, flaps) = (world.counters().elections, world.leader_term(), others[0]);
        for round in 0..30 {
            for member in (0..5).filter(|&member| member != flaps) {
                world.cut(flaps, member);
                world.cut(member, flaps);
            }
            let downtime = 100_000 + (seed + round) * 37_000 % 700_000;
            world.run_until(world.now() + downtime).unwrap();
            world.heal_partitions();
            let uptime = 10_000 + (seed + round) * 53_000 % 400_000;
            world.run_until(world.now() + uptime).unwrap();
        }
        assert_eq!(
            (
                world.leader(),
                world.leader_term(),
                world.counters().elections
            ),
            (Some(leader), term, elections),
            "seed {seed}"
        );
    }
}

/// A member that was removed during a partition, and does not know it, causes no disruption on its
/// return (4.2.3).
#[test]
fn unaware_removed_member_raises_no_terms() {
    for seed in 0..seeds() {
        let (mut world, leader, others) = with_leader(seed, 3);
        let (elections, term, removed) =
            (world.counters().elections, world.leader_term(), others[0]);
        for member in [leader, others[1]] {
            world.cut(removed, member);
            world.cut(member, removed);
        }
        assert!(world.remove(removed), "seed {seed}");
        world.run_until(6 * SECOND).unwrap();
        world.heal_partitions();
        world.run_until(12 * SECOND).unwrap();
        assert_eq!(
            (
                world.leader(),
                world.leader_term(),
                world.counters().elections
            ),
            (Some(leader), term, elections),
            "seed {seed}"
        );
    }
}
