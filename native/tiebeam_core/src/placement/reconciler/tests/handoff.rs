use super::*;

fn keeper() -> Participant {
    Participant {
        keeps_states: true,
        ..Participant::default()
    }
}

#[test]
fn no_slot_moves_to_a_node_that_would_drop_its_state() {
    let mut settings = settings(4);
    settings.participant = keeper();
    let mut driver = Driver::with_slots(settings);
    let pinned = Participant {
        pinned: BTreeSet::from([0]),
        ..Participant::default()
    };
    assert_eq!(driver.join(pinned), []);
    assert!(!driver.reconciler.has_successor());
    assert_eq!(driver.join(keeper()).len(), 2);
}

#[test]
fn node_without_a_handoff_claims_only_once_no_other_has_one() {
    for cordoned in [false, true] {
        let mut driver = Driver::new(settings(4));
        let mut peer = Participant {
            cordoned,
            ..keeper()
        };
        driver
            .snapshot
            .participants
            .insert(node("b@h"), peer.clone());
        assert_eq!(driver.wait(Duration::from_secs(60)), []);
        let pin = Event::AdminRequest {
            request: AdminRequest::Pin(0),
            call: 1,
        };
        let refused = Action::Answer {
            call: 1,
            result: Err(Refusal::Cordoned),
        };
        assert_eq!(driver.handle(pin), [refused]);

        peer.draining = true;
        driver.snapshot.participants.insert(node("b@h"), peer);
        driver.handle(Event::Changed);
        assert_eq!(claimed(&driver.wait(Duration::from_secs(1))).len(), 4);
    }
}
