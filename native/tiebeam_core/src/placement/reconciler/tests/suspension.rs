use super::*;

const SECOND: Duration = Duration::from_secs(1);

impl Driver {
    pub(super) fn suspend(&mut self, slot: usize, token: u64) -> Vec<Action> {
        self.call(|reconciler, now, actions| reconciler.suspend(now, slot, token, actions))
    }

    pub(super) fn resume(&mut self, slot: usize, token: u64) -> Vec<Action> {
        self.call(|reconciler, now, actions| reconciler.resume(now, slot, token, actions))
    }
}

fn start(token: u64) -> Action {
    let token = Some(token);
    Action::Start { slot: 0, token }
}

#[test]
fn rebalance_waits_for_resumption() {
    let mut driver = Driver::with_slots(settings(2));
    driver.suspend(0, 1);
    assert!(driver.join(Participant::default()).is_empty());
    driver.resume(0, 1);
    assert_eq!(released(&driver.wait(SECOND)).len(), 1);
}

#[test]
fn members_hidden_during_suspension_keep_slots() {
    let mut driver = Driver::with_slots(settings(1));
    driver.suspend(0, 1);
    let participants = core::mem::take(&mut driver.snapshot.participants);
    assert_eq!(driver.wait(SECOND.times(10)), []);
    assert_eq!(driver.resume(0, 1), []);
    assert_eq!(driver.wait(Duration::from_millis(200)), []);
    driver.snapshot.participants = participants;
    assert_eq!(driver.wait(SECOND.times(10)), []);
}

#[test]
fn suspended_runner_is_killed_only_after_a_loss_or_in_a_stop() {
    let draining = || {
        let mut driver = Driver::with_slots(settings(1));
        driver.admin_request(AdminRequest::Drain);
        driver.suspend(0, 1);
        assert_eq!(driver.wait(SECOND.times(300)), []);
        driver
    };
    let (mut resumed, mut lost, mut stopped) = (draining(), draining(), draining());
    resumed.resume(0, 9);
    assert_eq!(resumed.wait(SECOND.times(300)), []);
    lost.handle(Event::Lost { slot: 0, token: 1 });
    stopped.stop();
    for (mut driver, seconds) in [(lost, 5), (stopped, 96)] {
        assert_eq!(driver.wait(SECOND.times(seconds - 1)), []);
        assert_eq!(driver.wait(SECOND), [kill(0, true)]);
    }
}

#[test]
fn stop_without_a_quorum_does_not_await_the_claim() {
    let mut driver = Driver::with_slots(settings(1));
    driver.suspend(0, 1);
    driver.stop();
    let actions = driver.handle(Event::Exited(0));
    assert_eq!(released_claims(&actions), [0]);
    assert_eq!(actions.last(), Some(&Action::End));

    // It repeats the request for as long as that times out.
    let (slot, token, done) = (0, 1, false);
    for (seconds, repeated) in [(2, 1), (2, 1), (0, 0)] {
        driver.wait(SECOND.times(seconds));
        let actions = driver.handle(Event::ClaimReleased { slot, token, done });
        assert_eq!(released_claims(&actions).len(), repeated);
    }
}

#[test]
fn failed_runner_resumes_with_new_token() {
    let mut driver = Driver::with_slots(settings(1));
    driver.suspend(0, 1);
    assert_eq!(driver.handle(Event::Exited(0)), []);
    assert_eq!(driver.wait(SECOND.times(10)), []);
    assert_eq!(driver.resume(0, 9), [start(9)]);
}

#[test]
fn suspension_before_grant_delays_start() {
    let mut driver = Driver::new(settings(1));
    driver.wait(SETTLE);
    driver.suspend(0, 1);
    assert_eq!(driver.grant(0, 1), []);
    assert_eq!(driver.resume(0, 9), [start(9)]);
}

#[test]
fn pending_release_survives_token_change() {
    let mut driver = Driver::with_slots(settings(1));
    driver.admin_request(AdminRequest::Drain);
    driver.suspend(0, 1);
    driver.handle(Event::Exited(0));
    driver.resume(0, 9);
    let (slot, token, done) = (0, 1, true);
    assert_eq!(
        driver.handle(Event::ClaimReleased { slot, token, done }),
        [reply(Ok(()))]
    );
}

#[test]
fn stall_extends_timeout_once_unless_lost() {
    let stall = |driver: &mut Driver| {
        driver.now = driver.now + SECOND.times(10);
        driver.handle(Event::Woke)
    };
    let mut settings = settings(2);
    settings.limits.start = Some(SECOND);
    let mut driver = Driver::new(settings);
    driver.wait(SETTLE);
    driver.grant(0, 1);
    driver.grant(1, 2);
    driver.handle(Event::Lost { slot: 0, token: 1 });
    assert_eq!(stall(&mut driver), [kill(0, true)]);
    assert_eq!(stall(&mut driver), [kill(1, false)]);
}

#[test]
fn drain_awaits_killed_runner_after_stall_in_shutdown() {
    let mut driver = Driver::with_slots(settings(1));
    driver.admin_request(AdminRequest::Drain);
    driver.stop();
    driver.now = driver.now + SECOND.times(600);
    assert_eq!(driver.handle(Event::Woke), [kill(0, true)]);
    assert_eq!(released_claims(&driver.handle(Event::Exited(0))), [0]);
    let end = [Action::Withdraw, reply(Ok(())), Action::End];
    assert_eq!(driver.wait(SECOND.times(2)), end);
}

#[test]
fn progress_does_not_delay_the_kill_after_a_loss() {
    let mut driver = Driver::with_slots(settings(1));
    driver.admin_request(AdminRequest::Drain);
    driver.handle(Event::Lost { slot: 0, token: 1 });
    driver.call(|reconciler, now, _| reconciler.saving(now, 0));
    assert_eq!(driver.wait(Duration::from_millis(50)), [kill(0, true)]);
}
