//! Children that stay behind in a move for balance, and busy ones in a stop.

use super::*;

/// Child 0 has a handoff, and child 1 has none.
fn mixed() -> Host {
    let mut host = Host::load(2, Restart::Permanent, Vec::new());
    host.started(0);
    let (id, hands_off) = (id(1), false);
    host.send(Event::Started { id, hands_off });
    host.send(Event::Peers(vec![NodeName::parse("b@host").unwrap()]));
    host
}

/// Passes time, with a store that accepts everything.
fn pass(host: &mut Host, seconds: u64) -> Vec<Effect> {
    let end = host.now + Duration::from_secs(seconds);
    let mut effects = Vec::new();
    while host.partition.deadline().is_some_and(|due| due <= end) {
        let mut new = host.wake();
        while store_request(&new).is_some() {
            effects.append(&mut new);
            new = host.send(Event::Store(StoreReply::Done));
        }
        effects.append(&mut new);
    }
    host.now = end;
    effects
}

/// Both children have stayed for a minute.
fn settled() -> Host {
    let mut host = mixed();
    let trial = Effect::TryDrain(id(0), Duration::from_millis(2_500));
    assert_eq!(host.send(Event::Release(Release::Balance)), [trial]);
    host.send(Event::Drained(id(0), Handoff::Kept));
    let mut effects = pass(&mut host, 60);
    effects.retain(|effect| *effect != Effect::ReadPeers);
    let reserve = Effect::Store(StoreRequest::Reserve(vec![id(0), id(1)]));
    assert_eq!(effects, [reserve, Effect::Detach]);
    assert!(host.partition.is_settled());
    host
}

#[test]
fn children_stay_until_a_release_that_is_not_for_balance() {
    for reason in [Release::Move, Release::Shutdown] {
        let effects = settled().send(Event::Release(reason));
        let drain = |number| Effect::Drain(id(number), Duration::from_secs(5));
        assert_eq!(effects, [drain(0), drain(1)]);
    }
}

#[test]
fn child_that_stayed_leaves_when_it_exits_or_is_terminated() {
    let mut host = settled();
    let reserve = Effect::Store(StoreRequest::Reserve(vec![id(1)]));
    assert_eq!(host.send(Event::Exited(id(0), Exit::Crashed)), [reserve]);
    host.send(Event::Store(StoreReply::Done));
    let refusal = Effect::Reply(1, id(0), Reply::NotOwner);
    assert_eq!(
        host.send(Event::Request(1, id(0), Request::Terminate)),
        [refusal]
    );

    host.send(Event::Request(2, id(1), Request::Terminate));
    assert_eq!(
        host.send(Event::Store(StoreReply::Done)),
        [Effect::Stop(id(1))]
    );
    let last = [Effect::Reply(2, id(1), Reply::Terminated), Effect::Exit];
    assert_eq!(host.send(Event::Exited(id(1), Exit::Shutdown)), last);
}

#[test]
fn stateless_child_moves_only_on_request() {
    let mut host = mixed();
    host.partition.settings.moves_stateless = true;
    let effects = host.send(Event::Release(Release::Balance));
    assert!(effects.contains(&Effect::Drain(id(1), Duration::from_secs(5))));
}

#[test]
fn partition_stays_beside_an_old_peer_or_without_a_reservation() {
    let mut host = mixed();
    host.send(Event::OldPeers(true));
    assert_eq!(
        host.send(Event::Release(Release::Balance)),
        [Effect::Decline]
    );
    assert_eq!(host.wake(), [Effect::ReadPeers]);
    host.send(Event::OldPeers(false));
    assert_eq!(host.wake(), [Effect::Movable]);

    host.send(Event::Release(Release::Balance));
    host.send(Event::Drained(id(0), Handoff::Kept));
    host.wake();
    assert!(
        host.send(Event::Store(StoreReply::Rejected))
            .contains(&Effect::Decline)
    );
}

#[test]
fn owner_forwards_a_request_until_it_is_answered() {
    let mut host = Host::running(0, Restart::Permanent);
    host.send(Event::Changed(None));
    host.send(Event::Store(StoreReply::Loaded {
        reserved: vec![id(0)],
        children: vec![(id(0), spec(Restart::Permanent))],
        batches: Vec::new(),
    }));
    let forward = [Effect::Forward(1, id(0))];
    assert_eq!(
        host.send(Event::Request(1, id(0), Request::Terminate)),
        forward
    );
    let poll = |host: &mut Host| {
        host.wake();
        host.send(Event::Store(StoreReply::Reserved(vec![id(0)])))
    };
    assert_eq!(poll(&mut host), []);
    host.send(Event::Forwarded(1, id(0), false));
    assert_eq!(poll(&mut host), forward);
    let reply = Effect::Reply(1, id(0), Reply::Forwarded);
    assert_eq!(host.send(Event::Forwarded(1, id(0), true)), [reply]);

    // A quiet reservation is read once a second, and sooner for a caller.
    for _ in 0..400 {
        poll(&mut host);
    }
    assert_eq!(
        host.partition.deadline(),
        Some(host.now + Duration::from_secs(1))
    );
    host.send(Event::Request(2, id(0), Request::Locate));
    assert_eq!(
        host.partition.deadline(),
        Some(host.now + Duration::from_millis(50))
    );
}

#[test]
fn stop_waits_while_a_mailbox_shrinks_but_within_its_limit() {
    for (handled_per_second, stopped_in) in [(0, 8), (1, 20)] {
        let mut host = Host::running(1, Restart::Permanent);
        host.send(Event::Release(Release::Shutdown));
        let is_stopped = |second: &usize| {
            let messages = 1_000 - handled_per_second * second;
            host.send(Event::Backlog(id(0), messages));
            pass(&mut host, 1).contains(&Effect::Notify(id(0), Notice::MessagesDropped(messages)))
        };
        assert_eq!((1..60).find(is_stopped), Some(stopped_in));
    }
}

#[test]
fn many_busy_children_do_not_prolong_a_stop() {
    let mut host = Host::running(250, Restart::Permanent);
    host.send(Event::Release(Release::Shutdown));
    let effects = pass(&mut host, 20);
    let stops = effects.iter().filter(|it| matches!(it, Effect::Stop(_)));
    assert_eq!(stops.count(), 250);
}
