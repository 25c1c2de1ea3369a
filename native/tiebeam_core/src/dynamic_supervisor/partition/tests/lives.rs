//! Without voters: after a netsplit, the store has a later life of a child that still runs here.

use super::*;

fn loaded(generation: u64, restart: Restart, reserved: &[ChildId], batches: Vec<Batch>) -> Event {
    let spec = Spec {
        generation,
        ..spec(restart)
    };
    Event::Store(StoreReply::Loaded {
        reserved: reserved.to_vec(),
        children: vec![(id(0), spec)],
        batches,
    })
}

/// The old process exits before the next load, whose view of the names it still masks.
fn replaced(restart: Restart) -> Host {
    let mut host = Host::load(1, restart, vec![batch()]);
    host.partition.settings.eventual = true;
    host.started(0);
    host.send(Event::Store(StoreReply::Done));
    host.send(Event::Changed(Some(vec![id(0)])));
    host.send(loaded(9, restart, &[], Vec::new()));
    host.send(Event::Store(StoreReply::Rejected));
    host.send(Event::Exited(id(0), Exit::Shutdown));
    let mut effects = host.send(loaded(9, restart, &[], Vec::new()));
    while let Some(StoreRequest::Load(_)) = store_request(&effects) {
        assert_eq!(starts_with_state(&effects), None);
        effects = host.send(loaded(9, restart, &[], Vec::new()));
    }
    assert_eq!(effects, []);
    host
}

#[test]
fn later_life_starts_with_its_state() {
    for restart in [Restart::Permanent, Restart::Transient, Restart::Temporary] {
        let mut host = replaced(restart);
        host.send(Event::Changed(Some(vec![id(0)])));
        let effects = host.send(loaded(9, restart, &[], vec![batch()]));
        assert_eq!(starts_with_state(&effects), Some(true));
    }
}

#[test]
fn temporary_child_is_abandoned_only_if_it_runs_nowhere() {
    let abandon = StoreRequest::Abandon(id(0));
    for reserved in [vec![], vec![id(0)]] {
        let mut host = replaced(Restart::Temporary);
        while let Some(StoreRequest::ReadReservation(_)) = store_request(&host.wake()) {
            host.send(Event::Store(StoreReply::Reserved(Vec::new())));
        }
        let effects = host.send(loaded(9, Restart::Temporary, &reserved, Vec::new()));
        assert_eq!(
            store_request(&effects) == Some(&abandon),
            reserved.is_empty()
        );
    }
}
