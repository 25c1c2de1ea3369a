use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn keeper(draining: bool) -> Participant {
    Participant {
        keeps_states: true,
        draining,
        ..Participant::default()
    }
}

/// Holds four slots, beside a node without a handoff.
fn beside_a_port() -> Driver {
    let mut settings = settings(4);
    settings.participant = keeper(false);
    let mut driver = Driver::with_slots(settings);
    driver.join(Participant::default());
    driver
}

fn request(driver: &mut Driver, request: AdminRequest, call: u64) -> Vec<Action> {
    driver.handle(Event::AdminRequest { request, call })
}

fn put_peer(driver: &mut Driver, peer: Participant) {
    driver.snapshot.participants.insert(node("c@h"), peer);
}

/// Returns the number of slots that are released after a change.
fn releases(driver: &mut Driver) -> usize {
    let mut actions = driver.handle(Event::Changed);
    actions.extend(driver.wait(MINUTE));
    released(&actions).len()
}

#[test]
fn drain_waits_for_a_node_with_a_handoff() {
    let mut driver = beside_a_port();
    let actions = request(&mut driver, AdminRequest::Drain, 1);
    assert_eq!(actions, [Action::Warn(Warning::NoHandoff)]);
    assert_eq!(releases(&mut driver), 0);
    assert!(!driver.reconciler.participant.draining);
    put_peer(&mut driver, keeper(false));
    assert_eq!(releases(&mut driver), 4);
}

#[test]
fn simultaneous_drains_do_not_rely_on_each_other() {
    let mut driver = beside_a_port();
    let cordoned = Participant {
        cordoned: true,
        ..keeper(false)
    };
    put_peer(&mut driver, cordoned);
    assert_eq!(releases(&mut driver), 0);
    request(&mut driver, AdminRequest::Drain, 1);
    assert!(driver.reconciler.participant.draining);
    put_peer(&mut driver, keeper(true));
    assert_eq!(releases(&mut driver), 0);
    assert!(!driver.reconciler.participant.draining);
}

#[test]
fn uncordon_cancels_a_held_drain() {
    let mut driver = beside_a_port();
    request(&mut driver, AdminRequest::Drain, 1);
    let answers = [(1, Err(Refusal::Cancelled)), (2, Ok(()))];
    let answers = answers.map(|(call, result)| Action::Answer { call, result });
    assert_eq!(
        request(&mut driver, AdminRequest::Cordon(false), 2),
        answers
    );
    driver.snapshot.participants.remove(&node("b@h"));
    assert_eq!(releases(&mut driver), 0);
}

#[test]
fn stop_does_not_wait_for_a_handoff() {
    let mut driver = beside_a_port();
    request(&mut driver, AdminRequest::Drain, 1);
    assert_eq!(released(&driver.stop()).len(), 4);
}
