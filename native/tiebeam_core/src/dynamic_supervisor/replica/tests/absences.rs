//! Children that end while a peer is absent, before more deletions than a replica remembers.

use super::*;
use crate::dynamic_supervisor::replica::absences::{MAX_ABSENCE, RETURN_GRACE};
use crate::dynamic_supervisor::replica::table::MAX_TOMBSTONES;

/// Ends the children 0 to 2 while node 2 is away: before that is noticed, by a deletion, and by an
/// exit. Then forgets all other tombstones on node 0.
fn busy_netsplit() -> Network {
    let mut net = Network::connected();
    for child in 0..5 {
        net.request(0, create(child));
    }
    net.request(0, Delete(id(4)));
    net.run(10_000);
    net.isolated = Some(2);
    net.request(0, Delete(id(0)));
    net.run(10);
    for (at, peer) in [(0, 2), (1, 2), (2, 0), (2, 1)] {
        net.handle(at, Event::PeerDown(node(peer)));
    }
    net.request(1, Delete(id(1)));
    net.request(0, Finish(id(2), Duration::from_secs(60)));
    net.run(10);
    for (at, peer) in [(0, 1), (1, 0)] {
        net.handle(at, Event::PeerDown(node(peer)));
    }
    for child in 10..=10 + MAX_TOMBSTONES {
        net.request(0, Delete(id(child)));
    }
    net
}

fn remembered(net: &Network) -> Vec<usize> {
    let is_stored = |child: &usize| net.replicas[0].table.get(7, &id(*child)).is_some();
    (0..=10).filter(is_stored).collect()
}

#[test]
fn ended_children_stay_ended_however_many_others_end() {
    let mut net = busy_netsplit();
    assert_eq!(remembered(&net), [0, 1, 2, 3]);

    net.isolated = Some(1);
    for (at, peer) in [(0, 2), (2, 0)] {
        net.handle(at, Event::PeerUp(node(peer)));
    }
    net.run(RETURN_GRACE.as_micros() / 1000 + 10_000);
    for at in [0, 2] {
        let children: Vec<_> = net.load(at).0.into_iter().map(|(id, _)| id).collect();
        assert_eq!(children, [id(3)]);
    }

    net.now = net.now + MAX_ABSENCE;
    net.run(10);
    // The peer has brought back the tombstone of child 4.
    assert_eq!(remembered(&net), [3, 4]);
}
