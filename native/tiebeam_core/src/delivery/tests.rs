mod shutdown;

use std::collections::{BTreeMap, BTreeSet};
use std::vec::Vec;

use super::{Action, Event, Full, Inbox, Loss, MAX_KEPT, MAX_KEPT_BYTES, Outbox, Rejection};
use crate::{Duration, Instant, Random};

type Actions = Vec<Action<&'static str, u32>>;

const ID: [u8; 12] = [7; 12];
const HOUR: Duration = Duration::from_secs(3600);

/// Steps the outbox, with these members of each group, and returns the copies that are sent, in
/// order: `(copy, receiver)`.
fn step(
    outbox: &mut Outbox<&'static str, u32>,
    now: Instant,
    event: Event<&'static str, u32>,
    members: &[u32],
) -> Vec<(u64, u32)> {
    let (mut events, mut sent) = (Vec::from([event]), Vec::new());
    while let Some(event) = events.pop() {
        let mut actions = Actions::new();
        outbox.step(now, event, &mut actions);
        for action in actions {
            match action {
                Action::Look(target) => {
                    let receivers = members.to_vec();
                    events.push(Event::Found { target, receivers });
                }
                Action::Send { copy, receiver, .. } => sent.push((copy, receiver)),
                _ => {}
            }
        }
    }
    sent
}

#[test]
fn message_reaches_replacement_receiver_once() {
    let (mut outbox, now) = (Outbox::new(ID), Instant::ZERO);
    outbox.keep(now, "group", 2, 1, None).unwrap();
    let sent = step(&mut outbox, now, Event::Woke, &[7, 8]);
    assert_eq!(sent, [(0, 7), (1, 8)]);
    assert_eq!(step(&mut outbox, now, Event::Answered(0), &[]), []);
    assert_eq!(step(&mut outbox, now, Event::Failed(1), &[]), []);
    // Member 8 is gone, and member 7 has replied.
    let later = outbox.deadline().unwrap();
    assert_eq!(step(&mut outbox, later, Event::Woke, &[7]), []);
    let later = outbox.deadline().unwrap();
    assert_eq!(step(&mut outbox, later, Event::Woke, &[7, 9]), [(1, 9)]);
    assert_eq!(step(&mut outbox, later, Event::Answered(1), &[]), []);
    assert!(outbox.is_empty() && outbox.deadline().is_none());
}

/// The backlog exceeds one step's budget. The receiver appears between lookups, and then another
/// message is sent.
#[test]
fn queued_messages_stay_ordered() {
    let (mut outbox, mut now) = (Outbox::new(ID), Instant::ZERO);
    const WAITING: u64 = 1200;
    for _ in 0..WAITING {
        outbox.keep(now, "name", 1, 1, None).unwrap();
    }
    for _ in 0..8 {
        assert_eq!(step(&mut outbox, now, Event::Woke, &[]), []);
        now = outbox.deadline().unwrap();
    }
    now = Instant::from_micros(now.as_micros() - 1);
    outbox.keep(now, "name", 1, 1, None).unwrap();
    let mut sent = Vec::new();
    while outbox.deadline().unwrap() <= now {
        sent.extend(step(&mut outbox, now, Event::Woke, &[7]));
    }
    let all: Vec<_> = (0..=WAITING).map(|copy| (copy, 7)).collect();
    assert_eq!(sent, all);
}

/// Each message to the group has a copy for a member that never returns.
#[test]
fn undeliverable_message_blocks_no_others() {
    let (mut outbox, mut now) = (Outbox::new(ID), Instant::ZERO);
    for message in 0..2000 {
        outbox.keep(now, "group", 2, 1, None).unwrap();
        let sent = step(&mut outbox, now, Event::Woke, &[7]);
        assert_eq!(sent, [(message, 7)]);
        now = now + Duration::from_millis(1);
    }
}

#[test]
fn message_expires_after_retention() {
    let mut outbox = Outbox::<&str, u32>::new(ID);
    let message = outbox
        .keep(Instant::ZERO, "nobody", 3, 1, Some(HOUR))
        .unwrap();
    let mut actions = Actions::new();
    outbox.step(Instant::ZERO + HOUR, Event::Woke, &mut actions);
    let loss = Some(Loss::Expired);
    assert_eq!(actions, [Action::Forget { message, loss }]);
    assert!(outbox.is_empty() && outbox.deadline().is_none());
}

#[test]
fn message_without_retention_waits_and_is_reported() {
    let mut outbox = Outbox::<&str, u32>::new(ID);
    let message = outbox.keep_ordered(Instant::ZERO, "name", 1, None).unwrap();
    let age = HOUR.times(24 * 365);
    let mut actions = Actions::new();
    outbox.step(Instant::ZERO + age, Event::Woke, &mut actions);
    outbox.step(Instant::ZERO + age, Event::Woke, &mut actions);
    assert_eq!(
        actions,
        [Action::Overdue { message, age }, Action::Look("name")]
    );
}

#[test]
fn full_outbox_evicts_only_old_messages_without_retention() {
    let mut outbox = Outbox::<&str, u32>::new(ID);
    let half = MAX_KEPT_BYTES / 2;
    outbox
        .keep(Instant::ZERO, "kept", 1, half, Some(HOUR.times(2)))
        .unwrap();
    let message = outbox.keep(Instant::ZERO, "gone", 1, half, None).unwrap();
    assert_eq!(
        outbox.keep(Instant::from_millis(3_599_000), "new", 1, 1, None),
        Err(Full.into())
    );
    let now = Instant::ZERO + HOUR;
    outbox.keep(now, "new", 1, half, None).unwrap();
    assert_eq!(outbox.keep(now, "new", 1, 1, None), Err(Full.into()));
    let mut actions = Actions::new();
    outbox.step(now, Event::Woke, &mut actions);
    let loss = Some(Loss::Evicted);
    assert_eq!(
        (&actions[0], outbox.len()),
        (&Action::Forget { message, loss }, 2)
    );
}

#[test]
fn full_outbox_rejects_until_delivery() {
    let (mut outbox, now) = (Outbox::new(ID), Instant::ZERO);
    for _ in 0..MAX_KEPT {
        outbox.keep(now, "name", 1, 1, None).unwrap();
    }
    assert_eq!(outbox.keep(now, "name", 1, 1, None), Err(Full.into()));
    step(&mut outbox, now, Event::Woke, &[1]);
    step(&mut outbox, now, Event::Answered(1), &[]);
    assert_eq!(outbox.keep(now, "name", 2, 1, None), Err(Full.into()));
    outbox.keep(now, "name", 1, 1, None).unwrap();

    let mut outbox = Outbox::<&str, u32>::new(ID);
    let bytes = MAX_KEPT_BYTES + 1;
    let oversized = outbox.keep(now, "name", 1, bytes, None);
    assert_eq!(oversized, Err(Rejection::TooLong { bytes }));
    outbox.keep(now, "name", 1, MAX_KEPT_BYTES, None).unwrap();
    assert_eq!(outbox.keep(now, "name", 1, 1, None), Err(Full.into()));
}

/// Sends a responsive receiver more messages than fit in its deduplication window. Returns the
/// messages dropped meanwhile.
fn send_many(outbox: &mut Outbox<&'static str, u32>, now: Instant) -> Vec<u64> {
    let mut abandoned = Vec::new();
    for _ in 0..=MAX_KEPT {
        outbox.keep(now, "name", 1, 1, None).unwrap();
        let mut events = Vec::from([Event::Woke]);
        while let Some(event) = events.pop() {
            let mut actions = Actions::new();
            outbox.step(now, event, &mut actions);
            events.extend(actions.into_iter().filter_map(|action| match action {
                Action::Look(target) => {
                    let receivers = Vec::from_iter((target == "name").then_some(7));
                    Some(Event::Found { target, receivers })
                }
                Action::Send { copy, .. } => Some(Event::Answered(copy)),
                Action::Forget { message, loss } => {
                    abandoned.extend(loss.map(|_| message));
                    None
                }
                _ => None,
            }));
        }
    }
    abandoned
}

#[test]
fn message_without_receiver_waits_without_blocking() {
    let (mut outbox, now) = (Outbox::new(ID), Instant::ZERO);
    outbox.keep(now, "nobody yet", 1, 1, None).unwrap();
    assert_eq!(send_many(&mut outbox, now), []);
    assert_eq!(outbox.len(), 1);
    let later = now + Duration::from_secs(5);
    let sent = step(&mut outbox, later, Event::Woke, &[8]);
    assert_eq!(sent, [(MAX_KEPT + 1, 8)]);
}

/// The call fails before or after the other messages are sent. Their receivers share a node with
/// this message's next receiver.
#[test]
fn slow_receiver_causes_no_blocking_or_duplicates() {
    for (exited, handled) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut outbox, now) = (Outbox::new(ID), Instant::ZERO);
        let mut inbox = Inbox::default();
        outbox.keep(now, "slow", 1, 1, None).unwrap();
        assert_eq!(step(&mut outbox, now, Event::Woke, &[8]), [(0, 8)]);
        if handled {
            assert!(inbox.is_new(0, 0, 0));
            inbox.handled(&0, 0);
        }
        if exited {
            step(&mut outbox, now, Event::Failed(0), &[]);
        }
        assert_eq!(send_many(&mut outbox, now), []);
        outbox.keep(now, "name", 1, 1, None).unwrap();
        let mut actions = Actions::new();
        outbox.step(now, Event::Woke, &mut actions);
        let (target, receivers) = ("name", Vec::from([7]));
        outbox.step(now, Event::Found { target, receivers }, &mut actions);
        let Some(&Action::Send { copy, id, .. }) = actions.last() else {
            panic!("the next message waits: {actions:?}");
        };
        assert!(inbox.is_new(copy >> 32, id.copy, id.oldest));
        step(&mut outbox, now, Event::Answered(copy), &[]);

        if !exited {
            step(&mut outbox, now, Event::Failed(0), &[]);
        }
        let later = outbox.deadline().unwrap();
        assert_eq!(step(&mut outbox, later, Event::Woke, &[9]), [(0, 9)]);
        assert_eq!(inbox.is_new(0, 0, 0), !handled);
        step(&mut outbox, later, Event::Answered(0), &[]);
        assert!(outbox.is_empty() && outbox.deadline().is_none());
    }
}

#[test]
fn inbox_history_is_bounded_by_retention() {
    let mut inbox = Inbox::default();
    for copy in 0..3 * MAX_KEPT {
        assert!(inbox.is_new("sender", copy, 0));
        inbox.handled(&"sender", copy);
    }
    assert!(inbox.remembered() <= MAX_KEPT as usize + 1);
    assert!(!inbox.is_new("sender", 0, 0));
    assert!(inbox.is_new("sender", 3 * MAX_KEPT, 3 * MAX_KEPT));
    assert_eq!(inbox.remembered(), 0);
}

/// Calls fail before or after their message is handled, and receivers restart on the same node.
/// Each copy is handled exactly once.
#[test]
fn messages_are_handled_once_under_faults() {
    for seed in 0..200 {
        let mut random = Random::from_seed(seed);
        let mut outbox = Outbox::new(ID);
        let mut inbox = Inbox::default();
        let (mut now, mut sent, mut retained) = (Instant::ZERO, 0, 0_u64);
        let mut handled = BTreeMap::<u64, u32>::new();
        let mut in_flight = BTreeSet::new();
        let mut members: Vec<u32> = (0..3).collect();
        while sent < 40 || !outbox.is_empty() {
            if sent < 40 && random.below(2) == 0 {
                let copies = 1 + random.below(3) as u32;
                outbox.keep(now, "group", copies, 1, None).unwrap();
                (sent, retained) = (sent + 1, retained + u64::from(copies));
            }
            if random.below(4) == 0 {
                // A member restarts under another pid.
                let position = random.below(3) as usize;
                members[position] += 3;
            }
            if let Some(due) = outbox.deadline() {
                now = now.max(due);
                in_flight.extend(step(&mut outbox, now, Event::Woke, &members));
            }
            while let Some((copy, _)) = in_flight.pop_first() {
                let fails = random.below(3);
                let arrives = fails != 1;
                if arrives && inbox.is_new("sender", copy, 0) {
                    *handled.entry(copy).or_default() += 1;
                    inbox.handled(&"sender", copy);
                }
                let event = if fails == 0 {
                    Event::Answered(copy)
                } else {
                    Event::Failed(copy)
                };
                step(&mut outbox, now, event, &members);
            }
        }
        let once = handled.len() as u64 == retained && handled.values().all(|times| *times == 1);
        assert!(once, "seed {seed}: {retained} copies, {handled:?}");
    }
}

/// Wakes the outbox until `until`, while `holder` has the name. Returns the copies that are sent.
fn run_until(outbox: &mut Outbox<&'static str, u32>, until: u64, holder: u32) -> Vec<(u64, u32)> {
    let mut sent = Vec::new();
    let until = Instant::from_millis(until);
    while let Some(now) = outbox.deadline().filter(|at| *at <= until) {
        sent.extend(step(outbox, now, Event::Woke, &[holder]));
    }
    sent
}

/// Returns an outbox that has sent two ordered messages to process 7, and queued a third.
fn two_in_flight() -> Outbox<&'static str, u32> {
    let (mut outbox, now) = (Outbox::new(ID), Instant::ZERO);
    outbox.keep_ordered(now, "name", 1, None).unwrap();
    outbox.keep_ordered(now, "name", 1, None).unwrap();
    assert_eq!(run_until(&mut outbox, 0, 7), [(0, 7), (1, 7)]);
    outbox.keep_ordered(now, "name", 1, None).unwrap();
    outbox
}

#[test]
fn order_survives_name_move() {
    let mut outbox = two_in_flight();
    // The new holder is visible before the failures, which arrive in any order.
    assert_eq!(run_until(&mut outbox, 10, 8), []);
    for (at, copy) in [(10, 1), (20, 0)] {
        let now = Instant::from_millis(at);
        assert_eq!(step(&mut outbox, now, Event::Failed(copy), &[8]), []);
    }
    assert_eq!(run_until(&mut outbox, 1020, 8), [(0, 8), (1, 8), (2, 8)]);
}

#[test]
fn previous_holder_replies_release_later_messages() {
    let mut outbox = two_in_flight();
    assert_eq!(run_until(&mut outbox, 10, 8), []);
    for copy in [0, 1] {
        let now = Instant::from_millis(10);
        step(&mut outbox, now, Event::Answered(copy), &[8]);
    }
    assert_eq!(run_until(&mut outbox, 10, 8), [(2, 8)]);
}

#[test]
fn hung_holder_fails_over_in_order() {
    let mut outbox = two_in_flight();
    assert_eq!(run_until(&mut outbox, 4999, 8), []);
    assert_eq!(run_until(&mut outbox, 5000, 8), [(0, 8), (1, 8), (2, 8)]);
}

#[test]
fn poison_message_stops_blocking_queue() {
    let mut outbox = two_in_flight();
    let (mut holder, mut handled) = (7, Vec::new());
    let mut sent = Vec::from([(0, 7), (1, 7)]);
    for now in (0..10_000).step_by(100) {
        let crashes = sent.iter().any(|&(copy, _)| copy == 0);
        holder += u32::from(crashes);
        for (copy, _) in sent {
            let event = match crashes {
                true => Event::Failed(copy),
                false => Event::Answered(copy),
            };
            handled.extend((!crashes).then_some(copy));
            step(&mut outbox, Instant::from_millis(now), event, &[holder]);
        }
        sent = run_until(&mut outbox, now + 100, holder);
    }
    assert_eq!(handled, [1, 2]);
}

/// Runs ten messages past a receiver that passes each through its inbox, and then declines it if
/// `declines(now, message)`. Returns the others.
fn handled_despite(declines: impl Fn(Instant, u64) -> bool) -> Vec<u64> {
    let mut outbox = Outbox::new(ID);
    let mut inbox = Inbox::default();
    let mut handled = Vec::new();
    for _ in 0..10 {
        outbox.keep_ordered(Instant::ZERO, "name", 1, None).unwrap();
    }
    while let Some(now) = outbox.deadline().filter(|at| *at < Instant::ZERO + HOUR) {
        let mut actions = Actions::new();
        outbox.step(now, Event::Woke, &mut actions);
        if actions.contains(&Action::Look("name")) {
            let (target, receivers) = ("name", Vec::from([7]));
            outbox.step(now, Event::Found { target, receivers }, &mut actions);
        }
        for action in actions {
            let Action::Send {
                copy, message, id, ..
            } = action
            else {
                continue;
            };
            assert!(inbox.is_new(id.sender, id.copy, id.oldest));
            inbox.handled(&id.sender, id.copy);
            let event = if declines(now, message) {
                Event::Declined(copy)
            } else {
                handled.push(message);
                Event::Answered(copy)
            };
            outbox.step(now, event, &mut Actions::new());
        }
    }
    assert_eq!(outbox.len() + handled.len(), 10);
    handled
}

#[test]
fn order_survives_errors_of_any_duration() {
    for seconds in 1..200 {
        let handled = handled_despite(|now, _| now < Instant::from_millis(seconds * 1000));
        assert_eq!(handled, Vec::from_iter(0..10), "{seconds} s");
    }
}

#[test]
fn declined_messages_block_no_others() {
    assert_eq!(
        handled_despite(|_, message| message < 3),
        Vec::from_iter(3..10)
    );
}
