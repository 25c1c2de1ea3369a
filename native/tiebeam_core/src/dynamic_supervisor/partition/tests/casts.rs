//! A child stops by itself with acknowledged casts in its mailbox.

use super::*;

fn dropped() -> Effect {
    Effect::Notify(id(0), Notice::CastsDropped)
}

impl Host {
    fn exit_with_casts(&mut self, exit: Exit, made_progress: bool) -> Vec<Effect> {
        let id = id(0);
        self.send(Event::CastsLeft {
            id: id.clone(),
            made_progress,
        });
        self.send(Event::Exited(id, exit))
    }

    fn running_as(restart: Restart) -> Self {
        let mut host = Self::running(0, restart);
        host.send(Event::Request(0, id(0), Request::Start(spec(restart))));
        host.started(0);
        host.send(Event::Store(StoreReply::Created(0)));
        host
    }
}

#[test]
fn child_starts_again_without_using_up_restarts() {
    for restart in [Restart::Permanent, Restart::Transient, Restart::Temporary] {
        let mut host = Host::running_as(restart);
        for exit in [Exit::Normal, Exit::Shutdown].repeat(10) {
            let effects = host.exit_with_casts(exit, true);
            assert!(matches!(effects[..], [Effect::Start { .. }]), "{effects:?}");
            host.started(0);
        }
    }
}

#[test]
fn release_lets_child_handle_them_first() {
    let mut host = Host::running_as(Restart::Transient);
    host.send(Event::Release(Mode::Drain));
    host.send(Event::Suspend);
    assert_eq!(host.exit_with_casts(Exit::Normal, true), []);
    assert_eq!(starts_with_state(&host.send(Event::Resume)), Some(false));
    let effects = host.started(0);
    assert!(effects.iter().any(|it| matches!(it, Effect::Drain(..))));
}

#[test]
fn slow_start_for_them_is_not_aborted() {
    let mut host = Host::running_as(Restart::Transient);
    host.send(Event::Release(Mode::Drain));
    host.exit_with_casts(Exit::Normal, true);
    assert!(!host.pass(60).contains(&Effect::Kill(id(0))));
}

#[test]
fn failed_start_does_not_prolong_release() {
    let mut host = Host::running_as(Restart::Transient);
    host.send(Event::Release(STOP));
    host.exit_with_casts(Exit::Normal, true);
    let effects = host.send(Event::Exited(id(0), Exit::StartFailed));
    assert!(effects.contains(&dropped()));
    assert_eq!(starts_with_state(&effects), None);
}

#[test]
fn outage_keeps_them_for_the_restart() {
    for is_releasing in [false, true] {
        let mut host = Host::running_as(Restart::Permanent);
        if is_releasing {
            host.send(Event::Release(Mode::Drain));
            host.pass(1);
        }
        host.send(Event::Suspend);
        host.send(Event::Drained(id(0), Handoff::State([7].into())));
        let mut effects = host.exit_with_casts(Exit::Interrupted, true);
        effects.extend(host.send(Event::Resume));
        effects.extend(host.pass(1));
        assert!(!effects.contains(&dropped()));
        assert_eq!(store_request(&effects), None);
        assert_eq!(starts_with_state(&effects), Some(true));
    }
}

#[test]
fn crash_drops_them() {
    let mut host = Host::running_as(Restart::Transient);
    assert!(
        host.exit_with_casts(Exit::Crashed, true)
            .contains(&dropped())
    );
}

#[test]
fn child_that_takes_none_is_not_started_forever() {
    let mut host = Host::running_as(Restart::Transient);
    for _ in 0..4 {
        assert!(
            !host
                .exit_with_casts(Exit::Normal, false)
                .contains(&dropped())
        );
        host.started(0);
    }
    let delete = Effect::Store(StoreRequest::Delete(id(0)));
    assert_eq!(
        host.exit_with_casts(Exit::Normal, false),
        [dropped(), delete]
    );
}
