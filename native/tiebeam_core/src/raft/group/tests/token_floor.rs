//! The minimum token of the children that start in a partition that is older than a merge.

use super::super::{Command, RequestOptions, Retention};
use super::net::{Net, done, followers, pid, put};
use super::ownership::{covers, reply, submit};
use super::stray::announce_yield;
use crate::raft::fsm::Kind;

const STRAY_TOKEN: u64 = 1 << 50;

fn acquire_partition(net: &mut Net, name: char) -> u64 {
    acquire(net, name, Retention::Reacquire)
}

fn acquire(net: &mut Net, name: char, retention: Retention) -> u64 {
    let partition = Command::Acquire {
        kind: Kind::Singleton,
        name: b"\x83h\x03w\x04ringa\0a\0".to_vec(),
        value: [].into(),
        ttl: None,
        pid: pid("p"),
        wait: false,
    };
    let options = RequestOptions::default().retained(retention);
    let call = submit(net, name, partition, options);
    done(reply(net, call))
}

/// Three voters, of which a follower owns a partition.
struct Scenario {
    net: Net,
    leader: char,
    owner: char,
    token: u64,
}

impl Scenario {
    fn new() -> Self {
        let (mut net, leader) = Net::with_leader("abc");
        let [owner, _] = followers(leader);
        let token = acquire_partition(&mut net, owner);
        Self {
            net,
            leader,
            owner,
            token,
        }
    }

    fn floor(&self) -> u64 {
        self.net.group(self.owner).session_lease().token_floor
    }

    /// Makes the leader compact its log.
    fn write_ballast(&mut self) {
        let value = "x".repeat(100_000);
        for _ in 0..50 {
            done(self.net.call(self.leader, put("ballast", &value)));
        }
    }

    /// Asserts that the owner keeps its claim, with a floor between `former` and the next owner.
    fn assert_floor_exceeds(mut self, former: u64) {
        let floor = self.floor();
        assert!(covers(&self.net, self.owner, self.token));
        assert!(self.token < former && former < floor, "{former}, {floor}");
        (self.net).with_group(self.owner, |group, now| group.exited(now, &pid("p")));
        self.net.pass(200);
        assert!(acquire_partition(&mut self.net, self.leader) > floor);
    }
}

#[test]
fn there_is_no_floor_without_a_merge() {
    let mut it = Scenario::new();
    it.net.isolate(it.owner);
    it.write_ballast();
    it.net.heal();
    it.net.pass(1_000);
    it.net.restart_driver(it.owner);
    it.net.pass(5_000);
    assert!(covers(&it.net, it.owner, it.token));
    assert_eq!(it.floor(), 0);
}

#[test]
fn advance_raises_the_floor_of_a_node_that_never_met_the_stray() {
    let mut it = Scenario::new();
    announce_yield(&mut it.net, it.leader, STRAY_TOKEN);
    it.net.pass(5_000);
    let floor = it.floor();
    it.write_ballast();
    assert_eq!(it.floor(), floor);
    it.assert_floor_exceeds(STRAY_TOKEN);
}

#[test]
fn advance_ends_the_claims_of_a_ring() {
    let (mut net, leader) = Net::with_leader("abc");
    let [owner, _] = followers(leader);
    acquire(&mut net, owner, Retention::UntilAdvance);
    announce_yield(&mut net, leader, STRAY_TOKEN);
    net.pass(15_000);
    assert!(acquire_partition(&mut net, leader) > STRAY_TOKEN);
}

#[test]
fn floor_waits_for_the_advance() {
    let mut it = Scenario::new();
    announce_yield(&mut it.net, it.owner, STRAY_TOKEN);
    assert_eq!(it.floor(), 0);
}

#[test]
fn snapshot_that_covers_the_advance_raises_the_floor() {
    let mut it = Scenario::new();
    it.net.isolate(it.owner);
    announce_yield(&mut it.net, it.leader, STRAY_TOKEN);
    while done(it.net.call(it.leader, put("key", ""))) < STRAY_TOKEN {}
    it.write_ballast();
    it.net.heal();
    it.net.pass(5_000);
    it.assert_floor_exceeds(STRAY_TOKEN);
}

#[test]
fn floor_rises_if_the_revisions_need_no_advance() {
    let mut it = Scenario::new();
    let former = done(it.net.call(it.leader, put("key", "")));
    done(it.net.call(it.leader, put("key", "")));
    for name in it.net.names() {
        announce_yield(&mut it.net, name, former);
    }
    it.net.pass(5_000);
    it.assert_floor_exceeds(former);
}

#[test]
fn floor_outlasts_a_crash_of_the_driver() {
    let mut it = Scenario::new();
    announce_yield(&mut it.net, it.leader, STRAY_TOKEN);
    it.net.pass(5_000);
    it.write_ballast();
    it.net.restart_driver(it.owner);
    assert!(it.floor() > STRAY_TOKEN);
    it.net.pass(5_000);
    it.assert_floor_exceeds(STRAY_TOKEN);
}
