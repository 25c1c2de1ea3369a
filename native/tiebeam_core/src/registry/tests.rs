//! Tests of one registry and of pairs, rule by rule. `simulation` tests whole clusters.

mod flow_control;
mod initial_sync;
mod purge;
mod replacement;
mod rivals;

use alloc::format;
use alloc::vec;
use alloc::vec::Vec;

use super::message::{MAX_NUMBER, Message, Operation, decode, encode};
use super::*;
use crate::ready::{Question::Check, Task};

struct Node {
    registry: Registry,
    now: Instant,
    calls: u64,
}

fn name(text: &str) -> NodeName {
    NodeName::parse(text).unwrap()
}

impl Node {
    fn new(node: &str, limits: Limits) -> Self {
        Self {
            registry: Registry::new(Config {
                node: name(node),
                creation: 1,
                epoch: 1,
                limits,
            }),
            now: Instant::from_millis(1),
            calls: 0,
        }
    }

    fn submit(&mut self, command: Command) -> Ready {
        self.calls += 1;
        let mut ready = Ready::default();
        self.registry
            .asked(self.now, CallId(self.calls), command, &mut ready);
        ready
    }

    fn register(&mut self, name: &str, pid: &str) -> Ready {
        self.submit(registration(name, pid))
    }

    fn wake(&mut self) -> Ready {
        let mut ready = Ready::default();
        self.registry.wake(self.now, &mut ready);
        ready
    }

    fn up(&mut self, node: &str) -> Ready {
        let mut ready = Ready::default();
        self.registry.up(self.now, &name(node), 1, &mut ready);
        ready
    }

    fn deliver(&mut self, from: &str, message: &Message) -> Ready {
        self.receive(from, &encode(message))
    }

    fn receive(&mut self, from: &str, bytes: &[u8]) -> Ready {
        let mut ready = Ready::default();
        self.registry
            .received(self.now, &name(from), bytes, &mut ready);
        ready
    }

    /// Answers the checks of local processes in `ready`.
    fn check(&mut self, mut ready: Ready, alive: bool) -> Ready {
        while let Some(Check { id, .. }) = ready.questions.pop() {
            self.registry.checked(self.now, id, alive, &mut ready);
        }
        ready
    }

    /// Answers the liveness queries in `ready` as `from` would if its processes were alive.
    fn confirm(&mut self, from: &str, mut ready: Ready) -> Ready {
        for message in sent(&ready) {
            if let Message::Query { request_id, .. } = message {
                let held = true;
                ready.append(self.deliver(from, &Message::Reply { request_id, held }));
            }
        }
        ready
    }

    fn pid(&self, name: &str) -> Option<Vec<u8>> {
        let row = self.registry.row(&Key::name_in("s", name.as_bytes()))?;
        Some(row.1.to_vec())
    }
}

fn registration(name: &str, pid: &str) -> Command {
    Command::Register {
        scope: "s".into(),
        name: name.as_bytes().into(),
        pid: pid.as_bytes().into(),
        meta: b""[..].into(),
        on_conflict: OnConflict::Notify,
        resolve: false,
        claimed: false,
        replace: Replace::No,
    }
}

fn replies(ready: &Ready) -> Vec<&Answer> {
    let replies = ready.answers.iter().map(|(_, reply)| match reply {
        crate::Answer::Registry(reply) => reply,
        other => panic!("{other}"),
    });
    replies.collect()
}

fn sent(ready: &Ready) -> Vec<Message> {
    let sent = ready.messages.iter();
    sent.map(|(_, bytes)| decode(bytes).unwrap()).collect()
}

fn item(pid: &str, stamp: u64) -> entry::Item {
    entry::Item::new(pid.as_bytes().into(), b""[..].into(), stamp)
}

fn operations(from: u64, head: u64, operations: Vec<Operation>) -> Message {
    Message::Operations {
        instance_id: InstanceId {
            creation: 1,
            epoch: 1,
        },
        from,
        head,
        has_more: false,
        operations,
    }
}

#[test]
fn operations_in_one_step_are_batched() {
    let mut a = Node::new("a@h", Limits::default());
    a.up("b@h");
    for number in 0..100 {
        let out = a.register(&format!("n{number}"), "p");
        assert_eq!(replies(&out), [&Answer::Done], "answers do not wait");
        assert_eq!(sent(&out), []);
    }
    assert_eq!(a.registry.deadline(), Some(a.now));
    let messages = sent(&a.wake());
    assert!(
        matches!(&messages[..], [Message::Operations { operations, .. }] if operations.len() == 100)
    );
    assert!(a.registry.deadline() > Some(a.now));
}

#[test]
fn exited_process_frees_name_for_successor() {
    let mut a = Node::new("a@h", Limits::default());
    a.register("n", "old");
    let out = a.register("n", "new");
    let [Check { id, .. }] = out.questions[..] else {
        panic!("{out:?}");
    };
    assert!(sent(&out).is_empty());
    let mut out = Ready::default();
    a.registry.checked(a.now, id, false, &mut out);
    assert_eq!(replies(&out), [&Answer::Done]);
    assert_eq!(a.pid("n"), Some(b"new".to_vec()));
    // The old process's late exit notification changes nothing.
    let mut out = Ready::default();
    a.registry.exited(a.now, &b"old"[..].into(), &mut out);
    assert!(out.is_empty());
}

#[test]
fn taken_name_queries_owner_with_timeout() {
    let mut a = Node::new("a@h", Limits::default());
    a.up("b@h");
    let key = Key::name_in("s", b"n");
    a.deliver(
        "b@h",
        &operations(0, 1, vec![Operation::Put(key, item("p", 1))]),
    );
    let out = a.register("n", "q");
    assert_eq!(replies(&out), [] as [&Answer; 0]);
    assert!(matches!(sent(&out)[..], [Message::Query { .. }]));
    a.now = a.now + Duration::from_secs(1);
    let conflict = Answer::Taken {
        pid: b"p"[..].into(),
        node: name("b@h"),
    };
    assert_eq!(replies(&a.wake()), [&conflict]);
    // Until the owner responds, further callers do not wait for it.
    a.register("n", "q");
    assert_eq!(replies(&a.wake()), [&conflict]);
    a.deliver("b@h", &operations(1, 1, vec![]));
    // The owner's reply that the name is free suffices, even before the removal arrives.
    let Message::Query { request_id, .. } = sent(&a.register("n", "q")).remove(0) else {
        panic!();
    };
    assert_eq!(replies(&a.wake()), [] as [&Answer; 0]);
    let out = a.deliver(
        "b@h",
        &Message::Reply {
            request_id,
            held: false,
        },
    );
    assert_eq!(replies(&out), [&Answer::Done]);
}

/// A remote registration may race with a caller that claims the same name in the driver's table.
#[test]
fn concurrent_claim_and_registration_conflict() {
    let claim = |name: &str, pid: &str| {
        let mut command = registration(name, pid);
        if let Command::Register { claimed, .. } = &mut command {
            *claimed = true;
        }
        command
    };
    let mut a = Node::new("a@h", Limits::default());
    a.up("b@h");
    assert_eq!(replies(&a.submit(claim("free", "p"))), [&Answer::Done]);
    assert_eq!(a.pid("free"), Some(b"p".to_vec()));

    // A claim succeeds immediately, and then the older registration wins.
    let put = Operation::Put(Key::name_in("s", b"n"), item("other", 1));
    a.deliver("b@h", &operations(0, 1, vec![put]));
    let out = a.submit(claim("n", "p"));
    assert_eq!(replies(&out), [&Answer::Done]);
    let out = a.confirm("b@h", out);
    let [Task::Lost(loss)] = &out.tasks[..] else {
        panic!("{out:?}");
    };
    assert_eq!(
        (&*loss.pid, loss.kept.as_deref()),
        (&b"p"[..], Some(&b"other"[..]))
    );
    assert_eq!(a.pid("n"), Some(b"other".to_vec()));

    // Another local process holds the name, so nothing changes.
    let out = a.submit(claim("free", "q"));
    assert!(out.names.is_empty() && out.tasks.is_empty());
    assert!(matches!(&replies(&out)[..], [Answer::Taken { pid, .. }] if **pid == b"p"[..]));
    a.registry.check();
}

#[test]
fn capacity_tracks_registrations() {
    let limits = Limits {
        entries_per_scope: 10,
        ..Limits::default()
    };
    let mut a = Node::new("a@h", limits);
    assert_eq!(a.registry.capacity(), 10);
    for number in 0..4 {
        a.register(&format!("n{number}"), "p");
    }
    assert_eq!(a.registry.capacity(), 6);
    for number in 4..11 {
        a.register(&format!("n{number}"), "p");
    }
    assert_eq!(a.registry.capacity(), 0);
}

#[test]
fn replayed_dead_registration_evicts_no_name() {
    let mut a = Node::new("a@h", Limits::default());
    a.register("m", "mine");
    a.register("n", "mine");
    a.up("b@h");
    let put = |name: &[u8]| Operation::Put(Key::name_in("s", name), item("other", 1));
    // With equal stamps, the order of node names would make this node's registrations the older
    // ones, so b's stamp is 0.
    let older = |name: &[u8]| match put(name) {
        Operation::Put(key, item) => Operation::Put(key, entry::Item { stamp: 0, ..item }),
        other => other,
    };
    let removal = Operation::Drop(Key::name_in("s", b"n"), Gone::Unregistered);
    let out = a.deliver("b@h", &operations(0, 3, vec![older(b"n"), older(b"m")]));
    assert_eq!(out.tasks, []);
    let out = a.deliver("b@h", &operations(2, 3, vec![removal]));
    let out = a.confirm("b@h", out);
    assert_eq!(a.pid("n"), Some(b"mine".to_vec()));
    assert_eq!(a.pid("m"), Some(b"other".to_vec()));
    assert!(matches!(&out.tasks[..], [Task::Lost(loss)] if loss.key.name() == b"m"));
}

/// Two nodes register a name before they connect. One has run for a day and registered many names;
/// the other has just started.
#[test]
fn new_node_cannot_steal_names() {
    const DAY: u64 = 86_400_000_000;
    let started = |node: &str, at: u64| {
        let mut node = Node::new(node, Limits::default());
        node.registry.set_wall_clock(Instant::ZERO, at);
        node
    };
    let mut old = started("b@h", DAY);
    for number in 0..10 {
        old.register(&format!("n{number}"), "p");
    }
    old.now = Instant::from_micros(DAY);
    old.register("db", "old");
    let mut new = started("a@h", 2 * DAY + 1_000_000);
    new.register("db", "new");

    let messages = [old.up("a@h"), new.up("b@h")].map(|ready| sent(&ready));
    let [mut to_new, mut to_old] = messages;
    let mut lost = Vec::new();
    while !(to_new.is_empty() && to_old.is_empty()) {
        let deliver = |node: &mut Node, from: &str, messages: &mut Vec<Message>| {
            let mut out = Ready::default();
            for message in messages.drain(..) {
                out.append(node.deliver(from, &message));
            }
            out.append(node.wake());
            node.check(out, true)
        };
        let at_new = deliver(&mut new, "b@h", &mut to_new);
        let at_old = deliver(&mut old, "a@h", &mut to_old);
        (to_old, to_new) = (sent(&at_new), sent(&at_old));
        lost.extend([at_old.tasks, at_new.tasks].concat());
    }
    for node in [&old, &new] {
        assert_eq!(node.pid("db"), Some(b"old".to_vec()));
    }
    assert!(matches!(&lost[..], [Task::Lost(loss)] if *loss.pid == *b"new"));
}

/// The wall clock is corrected while the node runs.
#[test]
fn registration_age_uses_wall_clock() {
    const DAY: u64 = 86_400_000_000;
    let mut a = Node::new("a@h", Limits::default());
    a.registry.set_wall_clock(Instant::ZERO, DAY);
    a.register("first", "p");
    a.now = Instant::from_micros(DAY);
    a.registry.set_wall_clock(a.now, 9 * DAY);
    a.register("second", "p");
    let days = [&b"first"[..], b"second"].map(|name| {
        let item = a.registry.items.get(&Key::name_in("s", name));
        item.unwrap().stamp / DAY
    });
    assert_eq!(days, [1, 9]);
}

/// A process of a plain node joined the group through two members.
#[test]
fn group_membership_lasts_while_any_node_holds_it() {
    let mut a = Node::new("a@h", Limits::default());
    let key = Key::member_of("s", b"g", b"p");
    let put = |node: &str| vec![Operation::Put(key.clone(), item(node, 1))];
    for node in ["b@h", "c@h", "d@h"] {
        a.up(node);
        a.deliver(node, &operations(0, 1, put("p")));
    }
    let removal = Operation::Drop(key.clone(), Gone::Unregistered);
    let out = a.deliver("b@h", &operations(1, 2, vec![removal.clone()]));
    assert!(matches!(&out.names[..], [Change::Rejoined(entry)] if entry.node == name("c@h")));

    let mut out = Ready::default();
    a.registry
        .down(a.now, &name("c@h"), Departure::Down, &mut out);
    out.append(a.wake());
    assert!(
        matches!(&out.names[..], [Change::Rejoined(entry), Change::Purged { .. }] if entry.node == name("d@h"))
    );
    let out = a.deliver("d@h", &operations(1, 2, vec![removal]));
    assert!(matches!(&out.names[..], [Change::Left { .. }]));
}

/// The first member's name is a prefix of the name of the process's plain node. In a pid, the node
/// name is length-prefixed.
#[test]
fn group_membership_ignores_similar_node_names() {
    let mut a = Node::new("a@h", Limits::default());
    let key = Key::member_of("s", b"g", b"\x05b@h10");
    for node in ["b@h", "c@h"] {
        a.up(node);
        let put = Operation::Put(key.clone(), item("p", 1));
        a.deliver(node, &operations(0, 1, vec![put]));
    }
    let removal = Operation::Drop(key, Gone::Unregistered);
    let out = a.deliver("b@h", &operations(1, 2, vec![removal]));
    assert!(matches!(&out.names[..], [Change::Rejoined(entry)] if entry.node == name("c@h")));
}

#[test]
fn limit_errors_are_specific_and_atomic() {
    let mut a = Node::new(
        "a@h",
        Limits {
            entries_per_scope: 2,
            ..Limits::default()
        },
    );
    let long = |name: usize, pid: usize, meta: usize, scope: usize| Command::Register {
        scope: "s".repeat(scope),
        name: vec![1; name].into(),
        pid: vec![2; pid].into(),
        meta: vec![3; meta].into(),
        on_conflict: OnConflict::Notify,
        resolve: false,
        claimed: false,
        replace: Replace::No,
    };
    for (command, part, bytes, limit) in [
        (long(0, 1, 0, 1), "name", 0, MAX_NAME_BYTES),
        (
            long(MAX_NAME_BYTES + 1, 1, 0, 1),
            "name",
            MAX_NAME_BYTES + 1,
            MAX_NAME_BYTES,
        ),
        (long(1, 0, 0, 1), "pid", 0, MAX_PID_BYTES),
        (
            long(1, MAX_PID_BYTES + 1, 0, 1),
            "pid",
            MAX_PID_BYTES + 1,
            MAX_PID_BYTES,
        ),
        (
            long(1, 1, MAX_META_BYTES + 1, 1),
            "metadata",
            MAX_META_BYTES + 1,
            MAX_META_BYTES,
        ),
        (long(1, 1, 0, 0), "scope", 0, MAX_SCOPE_BYTES),
        (
            long(1, 1, 0, MAX_SCOPE_BYTES + 1),
            "scope",
            MAX_SCOPE_BYTES + 1,
            MAX_SCOPE_BYTES,
        ),
    ] {
        let refusal = Refusal::Length { part, bytes, limit };
        assert_eq!(replies(&a.submit(command)), [&Answer::Refused(refusal)]);
    }
    a.register("n1", "p");
    a.submit(Command::Join {
        scope: "s".into(),
        group: b"g"[..].into(),
        pid: b"p"[..].into(),
        meta: b""[..].into(),
    });
    let full = Answer::Refused(Refusal::ScopeFull { limit: 2 });
    let out = a.register("n2", "p");
    assert_eq!(replies(&out), [&full]);
    assert!(out.names.is_empty(), "nothing but the answer: {out:?}");
    assert_eq!(
        replies(&a.register("n1", "p")),
        [&Answer::Done],
        "what is there can be changed"
    );
    assert_eq!(a.registry.rows().count(), 2);
    a.registry.check();
}

#[test]
fn exit_cleanup_runs_in_bounded_batches() {
    let limits = Limits {
        work_per_step: 10,
        ..Limits::default()
    };
    let mut a = Node::new("a@h", limits);
    for number in 0..25 {
        a.register(&format!("n{number}"), "p");
    }
    let mut out = Ready::default();
    a.registry.exited(a.now, &b"p"[..].into(), &mut out);
    assert_eq!(out.names.len(), 10);
    assert_eq!(a.registry.deadline(), Some(a.now));
    // An exited process's name is free even before its entry is dropped.
    let (remaining, ..) = (0..25)
        .map(|number| format!("n{number}"))
        .filter(|name| a.pid(name).is_some())
        .collect::<Vec<_>>()
        .split_first()
        .map(|(first, _)| (first.clone(),))
        .unwrap();
    assert_eq!(replies(&a.register(&remaining, "next")), [&Answer::Done]);
    a.wake();
    a.wake();
    let rows: Vec<_> = a.registry.rows().map(|row| row.pid.to_vec()).collect();
    assert_eq!(rows, [b"next".to_vec()]);
    a.registry.check();
}

#[test]
fn stale_registry_instance_is_ignored() {
    let mut a = Node::new("a@h", Limits::default());
    a.up("b@h");
    let key = |name: &str| Key::name_in("s", name.as_bytes());
    let at = |epoch, creation, name: &str| Message::Operations {
        instance_id: InstanceId { creation, epoch },
        from: 0,
        head: 1,
        has_more: false,
        operations: vec![Operation::Put(key(name), item("p", 1))],
    };
    a.deliver("b@h", &at(2, 1, "two"));
    let previous = a.deliver("b@h", &at(1, 1, "one"));
    let other = a.deliver("b@h", &at(9, 7, "other"));
    assert!(previous.is_empty(), "an earlier registry");
    assert!(other.is_empty(), "another life of the node");
    assert!(a.pid("two").is_some() && a.pid("one").is_none());
    let out = a.deliver("b@h", &at(3, 1, "three"));
    let restarted = Departure::Restarted;
    assert!(matches!(out.names[0], Change::Purged { departure, .. } if departure == restarted));
    assert!(a.pid("two").is_none() && a.pid("three").is_some());
    a.deliver("c@h", &at(1, 1, "stranger"));
    assert!(a.pid("stranger").is_none(), "c is not up");
}

#[test]
fn peer_cannot_exhaust_clock() {
    let mut a = Node::new("a@h", Limits::default());
    a.up("b@h");
    let put = Operation::Put(Key::name_in("s", b"n"), item("p", MAX_NUMBER));
    a.deliver("b@h", &operations(0, 1, vec![put]));
    a.register("m", "q");
    let messages = sent(&a.wake());
    assert!(
        matches!(messages[..], [Message::Operations { .. }]),
        "what it sends can be read"
    );
}

/// An empty peer receives a large table in bounded messages at its own pace, interleaved with new
/// operations.
#[test]
fn live_operations_overtake_chunked_sync() {
    let limits = Limits {
        log: 100,
        ..Limits::default()
    };
    let (mut a, mut b) = (Node::new("a@h", limits.clone()), Node::new("b@h", limits));
    for number in 0..20_000 {
        a.register(&format!("a name of usual length {number}"), "p");
    }
    a.wake();
    let mut to_a = b.up("a@h").messages;
    let mut to_b = a.up("b@h").messages;
    let (mut rounds, mut seen, mut max) = (0, None, 0);
    while !(to_a.is_empty() && to_b.is_empty()) {
        rounds += 1;
        let mut in_flight = 0;
        for (_, bytes) in core::mem::take(&mut to_b) {
            assert!(bytes.len() <= 64 * 1024);
            in_flight += bytes.len();
            to_a.extend(b.receive("a@h", &bytes).messages);
        }
        max = max.max(in_flight);
        for (_, bytes) in core::mem::take(&mut to_a) {
            to_b.extend(a.receive("b@h", &bytes).messages);
        }
        if rounds == 4 {
            a.register("late", "p");
        }
        if seen.is_none() && b.pid("late").is_some() {
            seen = Some((rounds, b.registry.rows().count()));
        }
        to_b.extend(a.wake().messages);
        to_a.extend(b.wake().messages);
    }
    let (round, rows) = seen.expect("it arrived");
    assert!(
        round <= 6 && rows < 10_000,
        "seen in round {round}, after {rows} rows"
    );
    assert!(rounds < 40, "{rounds} round trips");
    assert!(max <= 200 * 1024, "{max} bytes at a time");
    assert_eq!(b.registry.rows().count(), 20_001);
    assert!(b.registry.is_quiet());
}

/// A peer may send any valid messages in any order: nothing panics, the state stays consistent, and
/// this node loses its own names only by conflicts that it reports.
#[test]
fn arbitrary_peer_messages_are_harmless() {
    for seed in 0..200 {
        let mut random = Random::from_seed(seed);
        let limits = Limits {
            log: [0, 4, 1000][random.below(3) as usize],
            work_per_step: 1 + random.below(5) as usize,
            ..Limits::default()
        };
        let mut a = Node::new("a@h", limits);
        let mut request_ids = vec![0];
        for _ in 0..600 {
            a.now = a.now + Duration::from_micros(random.below(400_000));
            let out = match random.below(12) {
                0 => a.up("b@h"),
                1 => {
                    let mut out = Ready::default();
                    let departure = [Departure::Down, Departure::Left][random.below(2) as usize];
                    a.registry.down(a.now, &name("b@h"), departure, &mut out);
                    out
                }
                2 => a.register(&format!("n{}", random.below(6)), "mine"),
                3 => a.wake(),
                _ => {
                    let message = anything(&mut random, &request_ids);
                    a.deliver("b@h", &message)
                }
            };
            for message in sent(&out) {
                match message {
                    Message::Compare { request_id, .. } | Message::Query { request_id, .. } => {
                        request_ids.push(request_id)
                    }
                    _ => {}
                }
            }
            if request_ids.len() > 8 {
                request_ids.remove(0);
            }
            for query in out.questions {
                if let Check { id, .. } = query {
                    let alive = random.below(2) == 0;
                    a.registry.checked(a.now, id, alive, &mut Ready::default());
                }
            }
        }
        let mut out = Ready::default();
        a.registry
            .down(a.now, &name("b@h"), Departure::Left, &mut out);
        while a
            .registry
            .deadline()
            .is_some_and(|deadline| deadline <= a.now)
        {
            a.wake();
        }
        a.registry.check();
        assert!(
            a.registry.rows().all(|row| row.node == name("a@h")),
            "seed {seed}"
        );
    }
}

fn anything(random: &mut Random, request_ids: &[u64]) -> Message {
    let number = |random: &mut Random| match random.below(5) {
        0 => MAX_NUMBER,
        1 => random.below(MAX_NUMBER),
        _ => random.below(12),
    };
    let key = |random: &mut Random| {
        let name = format!("n{}", random.below(6));
        match random.below(3) {
            0 => Key::member_of("s", name.as_bytes(), b"p"),
            _ => Key::name_in("s", name.as_bytes()),
        }
    };
    let any_item = |random: &mut Random, key: &Key, seq: u64| {
        let claimant = entry::Claimant {
            node: name(["a@h", "b@h"][random.below(2) as usize]),
            creation: 1,
            stamp: random.below(20),
        };
        let verdict = entry::Verdict {
            tombstone: random.below(2) == 0,
            losers: vec![claimant],
        };
        entry::Item {
            pid: key.member().unwrap_or(b"q").into(),
            seq,
            resolve: random.below(3) == 0,
            verdict: (random.below(4) == 0).then(|| alloc::boxed::Box::new(verdict)),
            ..item("q", number(random))
        }
    };
    let instance_id = InstanceId {
        creation: 1 + (random.below(20) / 19) as u32,
        epoch: 1 + random.below(40) / 39,
    };
    let local = InstanceId {
        creation: 1,
        epoch: 1,
    };
    let request_id = request_ids[random.below(request_ids.len() as u64) as usize];
    match random.below(8) {
        0..=2 => {
            let from = number(random).min(MAX_NUMBER - 10);
            let operations: Vec<_> = (1..=random.below(4))
                .map(|next| match (key(random), random.below(3)) {
                    (key, 0) => Operation::Drop(key, Gone::Lost),
                    (key, _) => Operation::Put(key.clone(), any_item(random, &key, from + next)),
                })
                .collect();
            let head = number(random)
                .max(from + operations.len() as u64)
                .min(MAX_NUMBER);
            Message::Operations {
                instance_id,
                from,
                head,
                has_more: random.below(2) == 0,
                operations,
            }
        }
        3 => Message::Truncated {
            instance_id,
            head: number(random),
        },
        4 => Message::Ack {
            instance_id: Some(local).filter(|_| random.below(4) > 0),
            seq: number(random),
            digest: random.below(2),
            wants_more: random.below(2) == 0,
        },
        5 => {
            let (low, high) = (random.bits(), random.bits());
            let complete = random.below(2) == 0;
            let span = if complete {
                (0, u64::MAX)
            } else {
                (low.min(high), low.max(high))
            };
            let range = message::Range {
                span,
                digest: random.below(3),
                empty: random.below(2) == 0,
            };
            Message::Compare {
                instance_id: local,
                request_id,
                ranges: vec![range; random.below(5) as usize],
            }
        }
        6 => {
            let parts = (0..random.below(6)).map(|_| match random.below(4) {
                0 => message::RangeReply::Same,
                1 => message::RangeReply::Split,
                _ => {
                    let key = key(random);
                    let seq = number(random);
                    message::RangeReply::Fill {
                        up_to: [0, random.bits(), u64::MAX][random.below(3) as usize],
                        items: vec![(key.clone(), any_item(random, &key, seq))],
                    }
                }
            });
            let parts = parts.collect();
            Message::Compared {
                instance_id,
                request_id,
                at: number(random),
                parts,
            }
        }
        _ => match random.below(2) {
            0 => Message::Reply {
                request_id,
                held: random.below(2) == 0,
            },
            _ => Message::Query {
                instance_id: local,
                request_id,
                key: key(random),
                stamp: random.below(20),
            },
        },
    }
}
