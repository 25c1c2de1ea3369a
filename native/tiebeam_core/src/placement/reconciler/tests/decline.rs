use super::*;
use crate::placement::MAX_PINS;

const SECOND: Duration = Duration::from_secs(1);

impl Driver {
    fn decline(&mut self, slot: usize) -> Vec<Action> {
        self.call(|reconciler, now, actions| reconciler.decline(now, slot, actions))
    }

    fn movable(&mut self, slot: usize) -> Vec<Action> {
        self.call(|reconciler, now, actions| reconciler.movable(now, slot, actions))
    }
}

/// Creates a node that has declined to move each of its slots to a new peer.
fn all_declined(slots: usize) -> Driver {
    let mut driver = Driver::new(settings(slots));
    driver.wait(SETTLE);
    for slot in 0..slots {
        driver.grant(slot, slot as u64 + 1);
    }
    let (mut offered, mut declined) = (driver.join(Participant::default()), BTreeSet::new());
    while !offered.is_empty() {
        for slot in offered {
            assert!(driver.reconciler.is_optional(slot) && declined.insert(slot));
            assert_eq!(driver.decline(slot), []);
        }
        offered = released(&driver.wait(SECOND));
    }
    assert_eq!(declined.len(), slots);
    driver
}

#[test]
fn declined_slots_stay_and_view_settles() {
    let mut driver = all_declined(4);
    assert_eq!(driver.wait(SECOND.times(60)), []);
    let reconciler = &driver.reconciler;
    assert!(!reconciler.is_moving());
    assert_eq!(
        reconciler
            .settings
            .view(reconciler.snapshot.as_ref().unwrap())
            .unsettled(),
        0
    );
    driver.movable(2);
    assert_eq!(released(&driver.wait(SECOND.times(5))), [2]);
}

#[test]
fn declined_slots_beyond_pin_limit_stay() {
    let mut driver = all_declined(MAX_PINS + 10);
    assert_eq!(
        driver.admin_request(AdminRequest::Pin(MAX_PINS + 1)),
        [reply(Ok(()))]
    );
    assert_eq!(driver.reconciler.participant.pinned.len(), MAX_PINS);
}

#[test]
fn operator_move_overrides_decline() {
    let mut driver = all_declined(4);
    let pinned = BTreeSet::from([1]);
    assert_eq!(
        driver.join(Participant {
            pinned,
            ..Participant::default()
        }),
        [1]
    );
    assert!(!driver.reconciler.is_optional(1));
}

#[test]
fn drain_overrides_later_decline() {
    let mut driver = Driver::with_slots(settings(2));
    let slot = driver.join(Participant::default())[0];
    driver.admin_request(AdminRequest::Drain);
    assert_eq!(driver.decline(slot), [release(slot, Reason::Drain)]);
    assert!(!driver.reconciler.is_optional(slot));
}

#[test]
fn suspended_and_lost_slots_are_not_pinned() {
    let mut driver = all_declined(2);
    driver.suspend(0, 1);
    driver.handle(Event::Lost { slot: 1, token: 2 });
    assert!(driver.reconciler.participant.pinned.is_empty());
    driver.resume(0, 1);
    assert_eq!(driver.reconciler.participant.pinned, BTreeSet::from([0]));
}

#[test]
fn repeated_declines_back_off() {
    let (mut driver, mut offers) = (all_declined(2), 0);
    for _ in 0..120 {
        driver.movable(0);
        for slot in released(&driver.wait(SECOND)) {
            driver.decline(slot);
            offers += 1;
        }
    }
    assert!((4..6).contains(&offers), "{offers}");
}
