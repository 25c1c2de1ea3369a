use super::*;

const SLOTS: usize = 200;
const MILLISECOND: Duration = Duration::from_millis(1);

impl Driver {
    fn saving(&mut self, slots: &[usize]) {
        for &slot in slots {
            self.reconciler.saving(self.now, slot);
        }
    }

    /// Lets each release take `time`. Returns how many began in each round.
    fn save_in_rounds(&mut self, mut active: Vec<usize>, time: Duration) -> Vec<usize> {
        let mut rounds = Vec::new();
        while !active.is_empty() {
            rounds.push(active.len());
            let (mut next, end) = (Vec::new(), self.now + time);
            while self.now < end {
                self.saving(&active);
                next.extend(released(&self.wait(MILLISECOND.times(100))));
            }
            for slot in active {
                next.extend(released(&self.handle(Event::Exited(slot))));
            }
            active = next;
        }
        rounds
    }
}

#[test]
fn quick_releases_widen_the_window_and_slow_ones_do_not() {
    let rounds = |time| {
        let mut driver = Driver::with_slots(settings(SLOTS));
        let first = released(&driver.admin_request(AdminRequest::Drain));
        driver.save_in_rounds(first, time)
    };
    assert_eq!(rounds(MILLISECOND.times(100)), [16, 32, 64, 88]);
    let slow = rounds(Duration::from_secs(5));
    assert_eq!((slow.iter().max(), slow.iter().sum()), (Some(&16), SLOTS));
}

#[test]
fn busy_slots_delay_no_others() {
    let mut driver = Driver::with_slots(settings(SLOTS));
    let mut actions = driver.stop();
    actions.extend(driver.wait(Duration::from_secs(1)));
    assert_eq!(released(&actions).len(), SLOTS);
}

#[test]
fn slow_stop_widens_the_window_and_skips_no_slot() {
    let mut driver = Driver::with_slots(settings(SLOTS));
    let mut active = released(&driver.stop());
    for second in 0..92 {
        assert!(second < 70 || active.len() == 128);
        driver.saving(&active);
        active.extend(released(&driver.wait(Duration::from_secs(1))));
        active.extend(released(&driver.handle(Event::Woke)));
    }
    assert_eq!(active.len(), SLOTS);
}

#[test]
fn moves_that_have_not_begun_end_with_their_reason() {
    let mut driver = Driver::with_slots(settings(SLOTS));
    let begun = driver.join(Participant::default());
    assert!(begun.len() < SLOTS / 2);
    driver.saving(&begun);
    driver.snapshot.participants.remove(&node("b@h"));
    driver.handle(Event::Changed);
    assert_eq!(released(&driver.wait(Duration::from_secs(60))), []);
}

#[test]
fn runner_that_fails_before_its_turn_is_not_restarted() {
    let mut driver = Driver::with_slots(settings(SLOTS));
    driver.stop();
    let actions = driver.handle(Event::Exited(SLOTS - 1));
    assert_eq!(
        (released_claims(&actions), actions.len()),
        (vec![SLOTS - 1], 1)
    );
}
