//! An uncordon undoes a drain, and a cordon that outlasts a crash leaves no slot unowned.

use super::*;

const UNCORDON: AdminRequest = AdminRequest::Cordon(false);

/// Drains a node, and returns the slots that it claims after these requests.
fn claims_after_drain(during: &[AdminRequest], after: &[AdminRequest]) -> Vec<usize> {
    let mut driver = Driver::with_slots(settings(1));
    assert_eq!(released(&driver.admin_request(AdminRequest::Drain)), [0]);
    for request in during {
        driver.admin_request(request.clone());
    }
    driver.handle(Event::Exited(0));
    let (slot, token, done) = (0, 1, true);
    let actions = driver.handle(Event::ClaimReleased { slot, token, done });
    assert!(actions.contains(&reply(Ok(()))));
    for request in after {
        assert_eq!(driver.admin_request(request.clone()), [reply(Ok(()))]);
    }
    claimed(&driver.wait(Duration::from_secs(1)))
}

#[test]
fn last_request_wins() {
    assert_eq!(claims_after_drain(&[], &[UNCORDON]), [0]);
    assert_eq!(claims_after_drain(&[UNCORDON], &[]), [0]);
    assert!(claims_after_drain(&[], &[]).is_empty());
    assert!(claims_after_drain(&[UNCORDON, AdminRequest::Drain], &[]).is_empty());
    assert!(claims_after_drain(&[UNCORDON, AdminRequest::Cordon(true)], &[]).is_empty());
}

#[test]
fn exit_is_not_undone() {
    for is_stop in [true, false] {
        let mut driver = Driver::with_slots(settings(1));
        driver.reconciler.end_when_drained();
        match is_stop {
            true => driver.stop(),
            false => driver.admin_request(AdminRequest::Drain),
        };
        driver.admin_request(UNCORDON);
        driver.handle(Event::Exited(0));
        let (slot, token, done) = (0, 1, true);
        let actions = driver.handle(Event::ClaimReleased { slot, token, done });
        assert_eq!(actions.last(), Some(&Action::End));
        assert!(driver.reconciler.participant.draining);
    }
}

/// Creates the successor of a cordoned participant.
fn restarted_with_cordon(mut settings: Settings) -> Driver {
    settings.participant.cordoned = true;
    Driver::new(settings)
}

#[test]
fn inherited_cordon_reclaims_slots_that_no_other_node_takes() {
    let mut driver = restarted_with_cordon(settings(2));
    let mut slots = claimed(&driver.wait(Duration::from_secs(1)));
    slots.sort_unstable();
    assert_eq!(slots, [0, 1]);
    for slot in slots {
        driver.grant(slot, 1);
        driver.snapshot.holders[slot] = Some(node("a@h"));
    }
    driver.handle(Event::Changed);
    driver.wait(Duration::from_secs(1));
    assert!(driver.reconciler.participant.cordoned);
}

#[test]
fn inherited_cordon_holds_beside_an_open_node() {
    let mut driver = restarted_with_cordon(settings(2));
    driver
        .snapshot
        .participants
        .get_mut(&node("a@h"))
        .unwrap()
        .cordoned = true;
    driver
        .snapshot
        .participants
        .insert(node("b@h"), Participant::default());
    assert!(claimed(&driver.wait(Duration::from_secs(1))).is_empty());
    assert!(driver.reconciler.participant.cordoned);
}

/// Returns how many replicas a restarted node claims, beside peers that hold this many each.
fn reclaimed(replicas: usize, most: usize, peers: &[usize]) -> usize {
    let mut driver = restarted_with_cordon(Settings {
        most,
        ..settings(replicas)
    });
    let mut holders = driver.snapshot.holders.iter_mut();
    for (name, held) in ["b@h", "c@h"].into_iter().zip(peers) {
        let participants = &mut driver.snapshot.participants;
        participants.insert(node(name), Participant::default());
        for holder in holders.by_ref().take(*held) {
            *holder = Some(node(name));
        }
    }
    let slots = claimed(&driver.wait(Duration::from_secs(1)));
    for slot in &slots {
        driver.grant(*slot, 1);
    }
    driver.handle(Event::Changed);
    assert!(claimed(&driver.wait(Duration::from_secs(1))).is_empty());
    assert!(driver.reconciler.participant.cordoned);
    slots.len()
}

#[test]
fn inherited_cordon_reclaims_replicas_that_no_other_node_has_room_for() {
    assert_eq!(reclaimed(2, 1, &[1]), 1);
    assert_eq!(reclaimed(2, 1, &[0]), 1);
    assert_eq!(reclaimed(3, 1, &[1, 0]), 1);
    assert_eq!(reclaimed(4, 2, &[2]), 2);
    assert_eq!(reclaimed(2, 1, &[1, 0]), 0);
    assert_eq!(reclaimed(2, 1, &[1, 1]), 0);
    assert_eq!(reclaimed(2, 2, &[1]), 0);
}

#[test]
fn inherited_cordon_restarts_the_local_worker() {
    let mut driver = restarted_with_cordon(Settings {
        sharing: Sharing::Local,
        ..settings(1)
    });
    let start = Action::Start {
        slot: 0,
        token: None,
    };
    assert_eq!(driver.wait(Duration::from_secs(1)), [start]);
    driver.handle(Event::Started(0));
    assert!(driver.reconciler.participant.cordoned);
}
