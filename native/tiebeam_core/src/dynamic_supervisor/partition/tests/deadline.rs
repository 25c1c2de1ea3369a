//! Only a stop gives up, and only without progress or at its plan's limits.

use super::*;

fn stopping(count: u8) -> Host {
    let mut host = Host::running(count, Restart::Permanent);
    host.send(Event::Release(STOP));
    host.pass(1);
    host
}

/// The second in which an effect occurs, if this event is sent in each.
fn second_of(host: &mut Host, event: &Event, effect: &Effect) -> Option<u64> {
    (0..1_000).find_map(|_| {
        let mut effects = host.send(event.clone());
        effects.extend(host.pass(1));
        let second = host.now.as_micros() / 1_000_000;
        effects.contains(effect).then_some(second)
    })
}

#[test]
fn drain_waits_for_a_hung_child_which_can_be_terminated() {
    let mut host = Host::running(1, Restart::Permanent);
    host.send(Event::Release(Mode::Drain));
    let reserve = Effect::Store(StoreRequest::Reserve(vec![id(0)]));
    assert_eq!(host.pass(3_600), [reserve, Effect::Detach]);
    assert!(!host.partition.is_settled());
    host.send(Event::Request(1, id(0), Request::Terminate));
    let effects = host.send(Event::Store(StoreReply::Done));
    assert_eq!(effects, [Effect::Stop(id(0))]);
}

#[test]
fn escalation_reaches_the_children_that_drain() {
    let mut host = Host::running(1, Restart::Permanent);
    for mode in [Mode::Optional, Mode::Drain, STOP] {
        assert_eq!(
            host.send(Event::Release(mode)),
            [Effect::Drain(id(0), mode)]
        );
        assert_eq!(host.send(Event::Release(Mode::Optional)), []);
    }
    // This answers the optional drain.
    let effects = host.send(Event::Drained(id(0), Handoff::Kept));
    assert_eq!(effects, [Effect::Drain(id(0), STOP)]);
}

#[test]
fn stop_waits_for_the_store_while_anything_makes_progress() {
    let dropped = Effect::Notify(id(0), Notice::StateDropped(DropCause::NotStored));
    for (event, second) in [(Event::Timer, 19), (Event::StoreProgress, 92)] {
        let mut host = stopping(1);
        host.send(Event::Drained(id(0), Handoff::State([7].into())));
        host.send(Event::Exited(id(0), Exit::Shutdown));
        assert_eq!(second_of(&mut host, &event, &dropped), Some(second));
    }
}

#[test]
fn hung_children_give_up_together() {
    let mut host = Host::running(250, Restart::Permanent);
    let mut effects = host.send(Event::Release(STOP));
    effects.extend(host.pass(7));
    let drains = effects.iter().filter_map(|effect| match effect {
        Effect::Drain(_, Mode::Stop(plan)) => Some(plan.stalled == plan.elapsed),
        _ => None,
    });
    assert_eq!(drains.collect::<Vec<_>>(), [true; 250]);
}

#[test]
fn shutdown_keeps_its_effect_within_the_limits() {
    let cut = Effect::Notify(id(0), Notice::ShutdownCutShort);
    for (handoff, release_timeout, shutdown, second) in [
        (Handoff::Stateless, None, 30, 32),
        (Handoff::Stateless, None, 1_000, 96),
        (Handoff::Stateless, Some(3), 30, 4),
        (Handoff::GaveUp, None, 30, 32),
        (Handoff::GaveUp, None, 8, 6),
    ] {
        let mut host = Host::running(1, Restart::Permanent);
        host.partition.settings.release_timeout = release_timeout.map(Duration::from_secs);
        host.send(Event::Release(STOP));
        host.pass(1);
        let dropped = Effect::Notify(id(0), Notice::StateDropped(DropCause::Busy));
        let effects = host.send(Event::Drained(id(0), handoff.clone()));
        assert_eq!(effects.contains(&dropped), handoff == Handoff::GaveUp);
        host.send(Event::Stopping(id(0), Duration::from_secs(shutdown)));
        assert_eq!(second_of(&mut host, &Event::Timer, &cut), Some(second));
    }
}

#[test]
fn stop_without_a_quorum_reports_its_stall() {
    let mut host = stopping(1);
    host.send(Event::Suspend);
    let expected = [
        Effect::Stalled(Duration::from_secs(18)),
        Effect::Notify(id(0), Notice::StateDropped(DropCause::NotStored)),
        Effect::Exit,
    ];
    assert_eq!(host.pass(17), expected);
}
