//! Children that stay behind in a move for balance.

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

/// Both children have stayed for three seconds.
fn settled() -> Host {
    let mut host = mixed();
    let trial = Effect::Drain(id(0), Mode::Optional);
    assert_eq!(host.send(Event::Release(Mode::Optional)), [trial]);
    host.send(Event::Drained(id(0), Handoff::Kept));
    let mut effects = host.pass(3);
    effects.retain(|effect| *effect != Effect::ReadPeers);
    let reserve = Effect::Store(StoreRequest::Reserve(vec![id(0), id(1)]));
    assert_eq!(effects, [reserve, Effect::Detach]);
    assert!(host.partition.is_settled());
    host
}

#[test]
fn children_stay_until_a_release_that_is_not_for_balance() {
    for mode in [Mode::Drain, STOP] {
        let effects = settled().send(Event::Release(mode));
        let drain = |number| Effect::Drain(id(number), mode);
        assert_eq!(effects, [drain(0), drain(1)]);
    }
}

#[test]
fn child_that_stayed_leaves_when_it_exits_or_is_terminated() {
    let mut host = settled();
    let reserve = Effect::Store(StoreRequest::Reserve(vec![id(1)]));
    let loss = Effect::Notify(id(0), Notice::CrashedWithState);
    assert_eq!(
        host.send(Event::Exited(id(0), Exit::Crashed)),
        [loss, reserve]
    );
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
    let effects = host.send(Event::Release(Mode::Optional));
    assert!(effects.contains(&Effect::Drain(id(1), Mode::Optional)));
}

#[test]
fn partition_stays_without_a_peer_or_a_reservation() {
    let mut host = mixed();
    host.send(Event::Peers(Vec::new()));
    assert_eq!(host.send(Event::Release(Mode::Optional)), [Effect::Decline]);
    assert_eq!(host.wake(), [Effect::ReadPeers]);
    host.send(Event::Peers(vec![NodeName::parse("b@host").unwrap()]));
    assert_eq!(host.wake(), [Effect::Movable]);

    host.send(Event::Release(Mode::Optional));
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
fn declined_child_tries_again_with_backoff() {
    let mut host = settled();
    let mut attempts = Vec::new();
    for second in 4..=1_000 {
        let effects = host.pass(1);
        assert!(!effects.contains(&Effect::Drain(id(1), Mode::Optional)));
        if effects.contains(&Effect::Drain(id(0), Mode::Optional)) {
            attempts.push(second);
            host.send(Event::Drained(id(0), Handoff::Kept));
        }
    }
    assert_eq!(attempts, [5, 15, 35, 70, 135, 265, 525, 825]);
}
