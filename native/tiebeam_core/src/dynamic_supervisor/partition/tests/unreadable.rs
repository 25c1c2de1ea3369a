//! States that children cannot start with.

use super::*;

/// Runs child 0 for a minute, or until it has started for good. Returns the notices.
fn run(host: &mut Host, tally: Tally, starts_without_state: bool) -> Vec<Notice> {
    let end = host.now + Duration::from_secs(60);
    let mut notices = Vec::new();
    let mut has_state = true;
    while host.now < end {
        let is_counted = notices.contains(&Notice::Unreadable);
        let unreadable = tally.unreadable + u64::from(is_counted);
        host.send(Event::Tally(Tally {
            unreadable,
            ..tally
        }));
        let effects = if has_state || !starts_without_state {
            host.fail(Exit::StartFailed)
        } else if host.started(0) == [Effect::Kill(id(0))] {
            host.fail(Exit::Crashed)
        } else {
            break;
        };
        has_state = starts_with_state(&effects) == Some(true);
        notices.extend(effects.iter().filter_map(|effect| match effect {
            Effect::Notify(_, notice) => Some(*notice),
            _ => None,
        }));
    }
    notices
}

#[test]
fn only_an_exceptional_state_is_dropped() {
    let dropped = Notice::StateDropped(DropCause::StartFailed);
    // The good states, the other unreadable ones, and whether this one is an exception.
    let rows = [(1, 0, true), (19, 3, true), (0, 0, false), (10, 9, false)];
    for delete_failing in [false, true] {
        for (good, unreadable, is_exception) in rows {
            let mut host = Host::load(1, Restart::Permanent, vec![batch()]);
            host.partition.settings.delete_failing = delete_failing;
            let notices = run(&mut host, Tally { good, unreadable }, true);
            assert_eq!(notices.contains(&dropped), is_exception, "{notices:?}");
            let awaits_rollback = |notice: &Notice| matches!(notice, Notice::AwaitsRollback(_));
            assert_eq!(notices.iter().any(awaits_rollback), !is_exception);
        }
    }
}

#[test]
fn outage_blames_neither_state_nor_release() {
    for good in [0, 19] {
        let mut host = Host::load(1, Restart::Permanent, vec![batch()]);
        let unreadable = 0;
        let mut notices = run(&mut host, Tally { good, unreadable }, false);
        notices.retain(|notice| !matches!(notice, Notice::Failing(_)));
        assert_eq!(notices, [Notice::GaveUp]);
    }
}

#[test]
fn start_does_not_replace_child_that_awaits_rollback() {
    let mut host = Host::load(1, Restart::Permanent, vec![batch()]);
    assert!(run(&mut host, Tally::default(), true).contains(&Notice::GaveUp));
    host.send(Event::Exited(id(0), Exit::StartFailed));
    let start = Request::Start(spec(Restart::Permanent));
    let present = Effect::Reply(1, id(0), Reply::AlreadyPresent([0].into()));
    assert_eq!(host.send(Event::Request(1, id(0), start)), [present]);
}
