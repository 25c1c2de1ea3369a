//! A replica that may lack children.

use super::*;

/// Whether the first sync of node 2 has timed out, or `None` while it lasts.
fn first_sync(net: &mut Network, replicas: &[usize], all_answered: bool) -> Option<bool> {
    let replicas = replicas.iter().copied().map(node).collect();
    let mut effects = Vec::new();
    net.replicas[2].handle(
        net.now,
        Event::FirstSync {
            replicas,
            all_answered,
        },
        &mut effects,
    );
    effects.iter().find_map(|effect| match effect {
        Effect::FirstSyncDone { timed_out } => Some(*timed_out),
        _ => None,
    })
}

#[test]
fn first_sync_awaits_every_confirmed_replica() {
    let mut net = Network::disconnected();
    net.request(0, create(1));
    assert_eq!(first_sync(&mut net, &[], false), None);
    net.isolated = Some(0);
    net.connect();
    assert_eq!(first_sync(&mut net, &[0, 1], true), None);
    net.isolated = None;
    net.run(500);
    assert_eq!(first_sync(&mut net, &[0, 1], false), Some(false));
    assert_eq!(net.ids(2), [id(1)]);
}

#[test]
fn first_sync_ends_without_replicas_or_at_its_timeout() {
    let mut net = Network::disconnected();
    assert_eq!(first_sync(&mut net, &[], true), Some(false));
    assert_eq!(first_sync(&mut net, &[0], true), None);
    net.run(60_000);
    assert_eq!(first_sync(&mut net, &[0], true), Some(true));
}

#[test]
fn first_sync_keeps_partitions_waiting_while_the_node_of_a_slow_replica_answers() {
    let mut net = Network::disconnected();
    net.isolated = Some(2);
    net.load(2);
    net.handle(2, Event::PeerUp(node(0)));
    for _ in 0..30 {
        assert_eq!(first_sync(&mut net, &[0], true), None);
        net.run(1_000);
        assert!(!net.is_complete[2]);
    }
    net.run(2_100);
    assert!(net.is_complete[2]);
}

#[test]
fn partition_awaits_returning_peer_for_a_limited_time() {
    for (isolated, wait, children) in [(None, 500, 1), (Some(0), 3_100, 0)] {
        let mut net = Network::connected();
        net.load(2);
        net.isolated = Some(0);
        net.request(0, create(1));
        net.run(10);
        net.handle(2, Event::PeerExpected(node(0)));
        net.handle(2, Event::PeerUp(node(0)));
        assert!(!net.is_complete[2]);
        net.isolated = isolated;
        net.run(wait);
        assert!(net.is_complete[2]);
        assert_eq!(net.ids(2).len(), children);
    }
}

#[test]
fn unresponsive_newcomer_delays_nothing() {
    let mut net = Network::connected();
    net.load(2);
    net.handle(2, Event::PeerUp(node(3)));
    assert!(net.is_complete[2]);
}

#[test]
fn unresponsive_first_peer_delays_less_than_a_call_may_take() {
    let digests = Digests::new(true, [(7, 1)].into());
    let listed = Event::PeerUp(node(0));
    let compared = Event::Message(node(0), Message::SyncRequest(digests));
    let both = [listed, compared];
    for events in [&both[..1], &both[1..], &both] {
        let mut net = Network::disconnected();
        net.isolated = Some(2);
        net.load(2);
        for event in events {
            net.handle(2, event.clone());
        }
        net.run(2_900);
        assert!(!net.is_complete[2], "{events:?}");
        net.run(200);
        assert!(net.is_complete[2], "{events:?}");
    }
}

#[test]
fn only_partition_of_silent_peer_waits_and_only_without_rebalancing() {
    let mut net = Network::connected();
    net.handle(2, Event::KeepInPlace);
    net.load(2);
    for at in [1, 2] {
        net.handle(at, Event::PeerSilent(node(0), Duration::from_secs(20)));
        assert!(net.is_complete[at]);
        net.load(at);
    }
    net.run(19_900);
    assert_eq!(net.is_complete, [true, true, false]);
    net.run(200);
    assert!(net.is_complete[2]);
}

#[test]
fn children_wait_for_the_last_link_of_a_netsplit() {
    let mut net = Network::connected();
    for (at, peer) in [(0, 2), (2, 0)] {
        net.handle(at, Event::PeerDown(node(peer)));
    }
    net.request(0, create(1));
    net.handle(2, Event::PeerExpected(node(1)));
    net.relay();
    assert_eq!(net.reserved(None), [id(1)]);
    net.run(5_000);
    assert_eq!(net.reserved(None), []);
}

/// Node 2 has abandoned a child of node 0 during a netsplit, and reaches node 1 again.
fn heal_one_link(is_listed_there: bool, tombstone_arrives_first: bool) -> Network {
    let mut net = Network::connected();
    net.request(0, create(1));
    net.run(10);
    for (at, peer) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        net.handle(at, Event::PeerDown(node(peer)));
    }
    net.request(2, Abandon(id(1)));
    if !is_listed_there {
        net.request(1, Abandon(id(1)));
    }
    for (at, peer) in [(1, 2), (2, 1)] {
        net.handle(at, Event::PeerExpected(node(peer)));
        net.handle(at, Event::PeerUp(node(peer)));
    }
    if tombstone_arrives_first {
        let entries = net.replicas[2].entries(7).cloned().collect();
        net.handle(1, Event::Message(node(2), Message::Merge(0, 7, entries)));
    }
    net.run(10);
    net
}

#[test]
fn abandoned_child_waits_for_the_last_link_if_the_other_side_lists_it() {
    for tombstone_arrives_first in [false, true] {
        let mut net = heal_one_link(true, tombstone_arrives_first);
        net.run(4_900);
        assert_eq!(net.reserved(None), [id(1)]);
        net.run(100);
        assert_eq!(net.reserved(None), []);
    }
    assert_eq!(heal_one_link(false, false).reserved(None), []);
}

#[test]
fn abandoned_child_waits_briefly_once_its_node_is_back() {
    let mut net = heal_one_link(true, false);
    net.handle(2, Event::PeerUp(node(0)));
    net.run(900);
    assert_eq!(net.reserved(Some(true)), [id(1)]);
    net.run(100);
    assert_eq!(net.reserved(Some(true)), []);
}

#[test]
fn exit_of_a_copy_waits_for_the_last_link_unlike_that_of_the_original() {
    for (host, reserved) in [(0, vec![id(1)]), (2, vec![])] {
        let mut net = Network::connected();
        net.request(host, create(1));
        net.run(10);
        for (at, peer) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
            net.handle(at, Event::PeerDown(node(peer)));
        }
        net.request(2, Finish(id(1), Duration::ZERO));
        for (at, peer) in [(1, 2), (2, 1)] {
            net.handle(at, Event::PeerExpected(node(peer)));
            net.handle(at, Event::PeerUp(node(peer)));
        }
        net.run(2_000);
        assert_eq!(net.reserved(None), reserved);
    }
}
