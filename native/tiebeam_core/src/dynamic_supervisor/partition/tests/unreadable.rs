//! States that children cannot start with.

use super::*;

/// Child 0 has failed to start with its state for an hour, and is starting again.
fn failing() -> Host {
    let mut host = Host::load(1, Restart::Permanent, vec![batch()]);
    host.partition.settings.delete_failing = true;
    let mut is_listed = false;
    while host.now < Instant::from_millis(3_600_000) {
        let effects = host.fail(Exit::StartFailed);
        assert_eq!(starts_with_state(&effects), Some(true));
        let is_notice = |it: &Effect| matches!(it, Effect::Notify(_, Notice::Unreadable(_)));
        is_listed |= effects.iter().any(is_notice);
    }
    assert!(is_listed);
    host
}

#[test]
fn start_does_not_replace_a_child_that_has_a_state() {
    let mut host = failing();
    host.send(Event::Exited(id(0), Exit::StartFailed));
    let start = Request::Start(spec(Restart::Permanent));
    let present = Effect::Reply(1, id(0), Reply::AlreadyPresent([0].into()));
    assert_eq!(host.send(Event::Request(1, id(0), start)), [present]);
}

#[test]
fn discard_awaits_the_attempt_and_starts_the_child_without_its_state() {
    let mut host = failing();
    assert_eq!(
        host.send(Event::Request(1, id(0), Request::DiscardState)),
        []
    );
    let effects = host.send(Event::Exited(id(0), Exit::StartFailed));
    for expected in [
        Effect::Notify(id(0), Notice::StateDropped(DropCause::StartFailed)),
        Effect::Notify(id(0), Notice::Recovered),
        Effect::Reply(1, id(0), Reply::Discarded),
        Effect::Store(StoreRequest::Prune(vec![Batch::new(vec![0], Vec::new())])),
    ] {
        assert!(effects.contains(&expected), "{expected:?} in {effects:?}");
    }
    assert_eq!(starts_with_state(&effects), Some(false));
}

#[test]
fn discard_refuses_a_child_that_runs_or_does_not_exist() {
    let mut host = failing();
    host.started(0);
    for (child, reply) in [(0, Reply::InUse), (1, Reply::NotFound)] {
        let effects = host.send(Event::Request(1, id(child), Request::DiscardState));
        assert_eq!(effects, [Effect::Reply(1, id(child), reply)]);
    }
}

#[test]
fn normal_exit_in_a_start_consumes_the_state() {
    for exit in [Exit::Normal, Exit::Shutdown] {
        let mut host = Host::load(1, Restart::Permanent, vec![batch()]);
        let effects = host.fail(exit);
        let prune = StoreRequest::Prune(vec![Batch::new(vec![0], Vec::new())]);
        assert_eq!(store_request(&effects), Some(&prune));
        assert_eq!(starts_with_state(&effects), Some(false));
        assert!(effects.contains(&Effect::Notify(id(0), Notice::StateConsumed)));
    }
}

#[test]
fn start_reports_a_state_that_should_have_been_there() {
    let is_missing = |host: &mut Host, hands_off| {
        let effects = host.send(Event::Started {
            id: id(0),
            hands_off,
        });
        effects.contains(&Effect::Notify(id(0), Notice::StateMissing))
    };
    for (batches, hands_off, expected) in [
        (vec![], true, true),
        (vec![], false, false),
        (vec![batch()], true, false),
    ] {
        let mut host = Host::load(1, Restart::Permanent, batches);
        assert_eq!(is_missing(&mut host, hands_off), expected);
    }
    for (exit, expected) in [(Exit::Crashed, true), (Exit::Normal, false)] {
        let mut host = Host::running(1, Restart::Permanent);
        host.fail(exit);
        assert_eq!(is_missing(&mut host, true), expected);
    }
    let mut host = failing();
    host.send(Event::Request(1, id(0), Request::DiscardState));
    host.send(Event::Exited(id(0), Exit::StartFailed));
    assert!(!is_missing(&mut host, true));
}
