//! State machine tests: apply commands, then check the replies and changes.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use std::string::String;

use super::*;
use crate::bytes::tests::{assert_unchanged, values};
use crate::random::Random;

/// A machine, and the state that its clients keep.
struct Harness {
    machine: Machine,
    index: Index,
    number: u64,
    now: Instant,
    changes: Vec<Change>,
}

const TTL: Duration = Duration::from_secs(10);

impl Harness {
    fn new() -> Self {
        Self {
            machine: Machine::new(),
            index: 0,
            number: 0,
            now: Instant::from_millis(1000),
            changes: Vec::new(),
        }
    }

    fn apply(&mut self, command: &Command) -> Reply {
        self.index += 1;
        self.changes.clear();
        self.machine
            .apply(self.index, &command.encode().unwrap(), &mut self.changes)
    }

    fn command(&mut self, session: SessionId, operation: Operation) -> Command {
        self.number += 1;
        Command {
            session,
            number: self.number,
            known: 0,
            time: self.now,
            operation,
        }
    }

    fn run(&mut self, session: SessionId, operation: Operation) -> Reply {
        let command = self.command(session, operation);
        self.apply(&command)
    }

    fn open(&mut self) -> SessionId {
        match self.run(SessionId(0), Operation::Open { ttl: TTL }) {
            Reply::Done(index) => SessionId(index),
            other => panic!("{other:?}"),
        }
    }

    fn pass(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
    }
}

fn put(key: &str, value: &str, expect: Expect) -> Operation {
    Operation::Put {
        key: key.into(),
        value: Arc::from(value.as_bytes()),
        expect,
    }
}

fn acquire(kind: Kind, name: &str, ttl: Option<u64>) -> Operation {
    let ttl = ttl.map(Duration::from_millis);
    Operation::Acquire {
        kind,
        name: name.into(),
        value: Arc::from(*b"pid"),
        ttl,
    }
}

#[test]
fn revision_equals_entry_index() {
    let mut harness = Harness::new();
    let session = harness.open();
    assert_eq!(
        harness.run(session, put("a", "1", Expect::Anything)),
        Reply::Done(2)
    );
    assert_eq!(
        harness.changes,
        [Change::Put {
            key: vec![b'a'],
            revision: 2
        }]
    );
    let mismatch = Reply::Differs { revision: 2 };
    assert_eq!(
        harness.run(session, put("a", "2", Expect::Revision(0))),
        mismatch
    );
    assert_eq!(
        harness.run(session, put("a", "2", Expect::Value(Arc::from(*b"x")))),
        mismatch
    );
    assert_eq!(harness.changes, []);
    assert_eq!(
        harness.run(session, put("a", "2", Expect::Value(Arc::from(*b"1")))),
        Reply::Done(5)
    );
    let delete = |expect| Operation::Delete {
        key: vec![b'a'],
        expect,
    };
    assert_eq!(
        harness.run(session, delete(Expect::Revision(2))),
        Reply::Differs { revision: 5 }
    );
    assert_eq!(
        harness.run(session, delete(Expect::Revision(5))),
        Reply::Done(7)
    );
    assert_eq!(
        harness.changes,
        [Change::Deleted {
            key: vec![b'a'],
            revision: 7
        }]
    );
    assert_eq!(
        (
            harness.machine.store().get(b"a"),
            harness.machine.store().bytes()
        ),
        (None, 0)
    );
    assert_eq!(
        harness.run(session, put("a", "3", Expect::Revision(0))),
        Reply::Done(8)
    );
}

#[test]
fn keys_are_listed_by_prefix() {
    let mut harness = Harness::new();
    let session = harness.open();
    for key in ["b", "a/2", "a/1", "a", "a/3"] {
        harness.run(session, put(key, key, Expect::Anything));
    }
    let text = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
    let store = harness.machine.store();
    let listed: Vec<String> = store.list(b"a/").map(|(key, _)| text(key)).collect();
    assert_eq!(listed, ["a/1", "a/2", "a/3"]);
}

#[test]
fn duplicate_command_is_not_reapplied() {
    let mut harness = Harness::new();
    let session = harness.open();
    let first = harness.command(session, put("a", "1", Expect::Anything));
    assert_eq!(harness.apply(&first), Reply::Done(2));
    harness.run(session, put("a", "2", Expect::Anything));
    assert_eq!(
        harness.apply(&first),
        Reply::Done(2),
        "the answer of the first time"
    );
    assert_eq!(harness.machine.store().get(b"a").unwrap().revision, 3);
    let mut next = harness.command(session, put("b", "1", Expect::Anything));
    next.known = first.number + 1;
    harness.apply(&next);
    assert_eq!(
        harness.apply(&first),
        Reply::Stale,
        "the client has that answer"
    );
}

#[test]
fn pending_requests_are_bounded() {
    let mut harness = Harness::new();
    let session = harness.open();
    for _ in 0..MAX_OUTSTANDING {
        assert!(matches!(
            harness.run(session, Operation::KeepAlive),
            Reply::Done(_)
        ));
    }
    assert_eq!(
        harness.run(session, Operation::KeepAlive),
        Reply::Full(Limit::Outstanding)
    );
    let mut command = harness.command(session, Operation::KeepAlive);
    command.known = command.number;
    assert!(matches!(harness.apply(&command), Reply::Done(_)));
}

#[test]
fn lock_is_exclusive_with_increasing_tokens() {
    let mut harness = Harness::new();
    let (a, b) = (harness.open(), harness.open());
    let Reply::Done(first) = harness.run(a, acquire(Kind::Lock, "x", Some(5000))) else {
        panic!("it was free");
    };
    let held = Reply::Held {
        by: a,
        token: first,
    };
    assert_eq!(harness.run(b, acquire(Kind::Lock, "x", Some(5000))), held);
    assert!(matches!(
        harness.run(b, acquire(Kind::Name, "x", None)),
        Reply::Done(_)
    ));
    let release = |token| Operation::Release {
        kind: Kind::Lock,
        name: vec![b'x'],
        token,
    };
    assert_eq!(
        harness.run(b, release(first)),
        Reply::NotHeld,
        "not its own"
    );
    assert_eq!(
        harness.run(a, release(first + 1)),
        Reply::NotHeld,
        "not its token"
    );
    assert_eq!(harness.run(a, release(first)), Reply::Done(first));
    let Reply::Done(second) = harness.run(b, acquire(Kind::Lock, "x", Some(5000))) else {
        panic!("it is free");
    };
    assert!(second > first);
    assert_eq!(
        harness.run(a, release(first)),
        Reply::NotHeld,
        "it is another's now"
    );
}

#[test]
fn identical_claim_value_is_noop() {
    let mut harness = Harness::new();
    let session = harness.open();
    let Reply::Done(token) = harness.run(session, acquire(Kind::Name, "x", None)) else {
        panic!("the name is free");
    };
    let mut update = |value: &[u8]| {
        let operation = Operation::Update {
            kind: Kind::Name,
            name: b"x".to_vec(),
            token,
            value: Arc::from(value),
        };
        assert_eq!(harness.run(session, operation), Reply::Done(token));
        harness.changes.len()
    };
    assert_eq!(
        [update(b"pid"), update(b"other"), update(b"other")],
        [0, 1, 0]
    );
}

#[test]
fn lock_expiry_is_deterministic() {
    let mut harness = Harness::new();
    let (a, b) = (harness.open(), harness.open());
    let Reply::Done(token) = harness.run(a, acquire(Kind::Lock, "x", Some(5000))) else {
        panic!("it was free");
    };
    assert_eq!(
        harness.machine.deadline(),
        Some(harness.now + Duration::from_secs(5))
    );
    harness.pass(4000);
    let ttl = Duration::from_secs(5);
    let renew = Operation::Renew {
        kind: Kind::Lock,
        name: vec![b'x'],
        token,
        ttl,
    };
    assert_eq!(harness.run(a, renew.clone()), Reply::Done(token));
    harness.pass(4999);
    harness.run(b, Operation::KeepAlive);
    assert!(harness.machine.claims().get(Kind::Lock, b"x").is_some());
    harness.pass(1);
    harness.run(b, Operation::Tick);
    assert!(matches!(
        &harness.changes[..],
        [Change::Freed {
            kind: Kind::Lock,
            ..
        }]
    ));
    assert_eq!(harness.run(a, renew), Reply::NotHeld);
    assert!(
        harness.machine.sessions().contains(a),
        "the session lives on"
    );
}

#[test]
fn session_end_releases_claims() {
    let mut harness = Harness::new();
    let (a, b) = (harness.open(), harness.open());
    harness.run(a, acquire(Kind::Singleton, "db", None));
    harness.run(a, acquire(Kind::Name, "cache", None));
    harness.run(b, acquire(Kind::Lock, "x", Some(60_000)));
    harness.pass(9999);
    harness.run(b, Operation::KeepAlive);
    harness.pass(1);
    harness.run(b, Operation::Tick);
    assert_eq!(harness.changes.len(), 3);
    assert_eq!(harness.changes[2], Change::Ended { session: a });
    assert_eq!(harness.run(a, Operation::KeepAlive), Reply::NoSession);
    assert!(matches!(harness.run(b, Operation::Close), Reply::Done(_)));
    assert_eq!(harness.machine.claims().iter().count(), 0);
    assert_eq!(
        (
            harness.machine.deadline(),
            harness.machine.sessions().count()
        ),
        (None, 0)
    );
}

#[test]
fn time_is_monotonic() {
    let mut harness = Harness::new();
    let session = harness.open();
    harness.pass(5000);
    harness.run(session, Operation::KeepAlive);
    let late = harness.machine.time();
    harness.now = Instant::ZERO;
    harness.run(session, Operation::KeepAlive);
    assert_eq!(harness.machine.time(), late);
}

#[test]
fn new_leader_resumes_machine_time() {
    let stamp = Stamp::new(Instant::from_millis(7000), Instant::from_millis(100));
    assert_eq!(
        stamp.at(Instant::from_millis(100)),
        Instant::from_millis(7000)
    );
    assert_eq!(
        stamp.at(Instant::from_millis(350)),
        Instant::from_millis(7250)
    );
    assert_eq!(
        stamp.due(Instant::from_millis(7250)),
        Instant::from_millis(350)
    );
    assert_eq!(
        stamp.due(Instant::from_millis(6000)),
        Instant::from_millis(100)
    );
}

#[test]
fn watches_filter_by_prefix() {
    let mut watches = Watches::default();
    assert!(watches.insert(WatchId(1), b"a/".to_vec()));
    assert!(watches.insert(WatchId(2), Vec::new()));
    let change = |key: &str| Change::Put {
        key: key.into(),
        revision: 1,
    };
    let notified = |watches: &Watches, change: &Change| watches.of(change).collect::<Vec<_>>();
    assert_eq!(notified(&watches, &change("a/1")), [WatchId(1), WatchId(2)]);
    assert_eq!(notified(&watches, &change("b")), [WatchId(2)]);
    assert_eq!(
        notified(
            &watches,
            &Change::Ended {
                session: SessionId(1)
            }
        ),
        []
    );
    watches.remove(WatchId(2));
    for id in 2..MAX_WATCHES as u64 + 1 {
        assert!(watches.insert(WatchId(id), Vec::new()));
    }
    assert!(!watches.insert(WatchId(9999), Vec::new()) && watches.insert(WatchId(1), Vec::new()));
}

#[test]
fn oversized_command_is_rejected_before_proposal() {
    let mut harness = Harness::new();
    let long = "x".repeat(MAX_VALUE_BYTES + 1);
    let command = harness.command(SessionId(1), put("a", &long, Expect::Anything));
    let (bytes, limit) = (MAX_VALUE_BYTES + 1, MAX_VALUE_BYTES);
    assert_eq!(
        command.encode(),
        Err(CommandError::TooLong {
            part: "value",
            bytes,
            limit
        })
    );
    let command = harness.command(SessionId(1), put(&"x".repeat(1025), "", Expect::Anything));
    let error = CommandError::TooLong {
        part: "key",
        bytes: 1025,
        limit: 1024,
    };
    assert_eq!(command.encode(), Err(error));
    let largest = put(
        "a",
        &long[1..],
        Expect::Value(Arc::from(&long.as_bytes()[1..])),
    );
    let encoded = harness.command(SessionId(1), largest).encode().unwrap();
    assert!(encoded.len() <= crate::raft::MAX_COMMAND_BYTES);
}

#[test]
fn full_store_rejects_growth_but_allows_replacement() {
    let mut harness = Harness::new();
    let session = harness.open();
    let value = "x".repeat(MAX_VALUE_BYTES);
    let mut command = harness.command(session, Operation::Tick);
    for key in 0..MAX_STORE_BYTES / MAX_VALUE_BYTES + 1 {
        command = harness.command(
            session,
            put(&std::format!("{key}"), &value, Expect::Anything),
        );
        command.known = command.number;
        let fits = harness.machine.store().bytes() + MAX_VALUE_BYTES + 80 < MAX_STORE_BYTES;
        assert_eq!(matches!(harness.apply(&command), Reply::Done(_)), fits);
    }
    let full = harness.machine.store().bytes();
    assert_eq!(
        harness.apply(&command),
        Reply::Full(Limit::Store),
        "also when it is repeated"
    );
    assert!(matches!(
        harness.run(session, put("0", &value, Expect::Anything)),
        Reply::Done(_)
    ));
    assert_eq!(harness.machine.store().bytes(), full);
}

/// For arbitrary command bytes, all members must reach the same state, and none may panic.
#[test]
fn arbitrary_commands_apply_deterministically() {
    let mut random = Random::from_seed(3);
    let mut harness = Harness::new();
    let mut replica = Machine::new();
    let mut session = harness.open();
    let opened = Command {
        session: SessionId(0),
        number: 1,
        known: 0,
        time: Instant::from_millis(1000),
        operation: Operation::Open { ttl: TTL },
    };
    replica.apply(1, &opened.encode().unwrap(), &mut Vec::new());
    for index in 2..20_000 {
        harness.pass(random.below(2000));
        let name = ["a", "b", "c"][random.below(3) as usize];
        let token = index - random.below(20).min(index);
        let kind = [Kind::Lock, Kind::Singleton, Kind::Name][random.below(3) as usize];
        let ttl = Duration::from_millis(random.below(20_000));
        let operation = match random.below(11) {
            0 => Operation::Tick,
            1 => Operation::Open { ttl },
            2 => Operation::KeepAlive,
            3 if random.below(20) == 0 => Operation::Close,
            4 => put(name, "v", Expect::Revision(token)),
            5 => put(name, "w", Expect::Anything),
            6 => Operation::Delete {
                key: name.into(),
                expect: Expect::Value(Arc::from(*b"v")),
            },
            7 => Operation::Renew {
                kind,
                name: name.into(),
                token,
                ttl,
            },
            8 => Operation::Release {
                kind,
                name: name.into(),
                token,
            },
            9 => Operation::Update {
                kind,
                name: name.into(),
                token,
                value: Arc::from(vec![7; random.below(20) as usize]),
            },
            _ => acquire(kind, name, (random.below(2) == 0).then_some(3000)),
        };
        let mut command = harness.command(session, operation);
        command.known = command.number.saturating_sub(random.below(5));
        let mut bytes = command.encode().unwrap();
        if random.below(4) == 0 {
            let at = random.below(bytes.len() as u64) as usize;
            // Skip the timestamp: a random one would expire every session and claim.
            if !(26..34).contains(&at) {
                bytes[at] = random.bits() as u8;
            }
        }
        let (mut local, mut remote) = (Vec::new(), Vec::new());
        let reply = harness.machine.apply(index, &bytes, &mut local);
        assert_eq!(
            (reply, local),
            (replica.apply(index, &bytes, &mut remote), remote)
        );
        if let (
            Reply::Done(at),
            Ok(Command {
                operation: Operation::Open { .. },
                ..
            }),
        ) = (reply, Command::decode(&bytes))
        {
            session = SessionId(at);
        }
        if let Ok(read) = Command::decode(&bytes) {
            assert_eq!(read.encode().unwrap(), bytes);
        }
    }
    assert_eq!(harness.machine, replica);
    assert!(harness.machine.sessions().count() > 0 && harness.machine.claims().iter().count() > 0);
}

/// A machine that has applied commands of many kinds.
fn populated(seed: u64) -> Harness {
    let (mut random, mut harness) = (Random::from_seed(seed), Harness::new());
    let mut sessions: Vec<SessionId> = (0..3).map(|_| harness.open()).collect();
    for _ in 0..200 {
        harness.now = harness.now + Duration::from_millis(random.below(400));
        let session = sessions[random.below(sessions.len() as u64) as usize];
        let name = vec![b'a' + random.below(8) as u8];
        let operation = match random.below(6) {
            0 => Operation::KeepAlive,
            1 | 2 => Operation::Put {
                key: name,
                value: Arc::from(vec![7; random.below(20) as usize]),
                expect: Expect::Anything,
            },
            3 => Operation::Delete {
                key: name,
                expect: Expect::Anything,
            },
            4 => Operation::Acquire {
                kind: [Kind::Lock, Kind::Singleton, Kind::Name][random.below(3) as usize],
                name,
                value: Arc::from(&b"p"[..]),
                ttl: (random.below(2) == 0).then_some(Duration::from_secs(1)),
            },
            _ => Operation::Release {
                kind: Kind::Lock,
                name,
                token: random.below(harness.index),
            },
        };
        if harness.run(session, operation) == Reply::NoSession {
            sessions.push(harness.open());
        }
    }
    harness
}

/// One operation of each kind, with each of its optional fields.
fn operations() -> Vec<Operation> {
    let (name, token, ttl) = (Vec::from(*b"n"), 9, Duration::from_secs(3));
    let kinds = [Kind::Lock, Kind::Singleton, Kind::Name];
    let mut all = vec![
        Operation::Tick,
        Operation::Open { ttl },
        Operation::KeepAlive,
        Operation::Close,
        put("k", "v", Expect::Anything),
        put("k", "v", Expect::Revision(7)),
        put("k", "v", Expect::Value(Arc::from(*b"u"))),
        Operation::Delete {
            key: name.clone(),
            expect: Expect::Anything,
        },
        acquire(Kind::Lock, "n", None),
        Operation::Update {
            kind: Kind::Name,
            name: name.clone(),
            token,
            value: Arc::from(*b"w"),
        },
    ];
    for kind in kinds {
        all.push(acquire(kind, "n", Some(500)));
        let name = name.clone();
        all.push(Operation::Renew {
            kind,
            name: name.clone(),
            token,
            ttl,
        });
        all.push(Operation::Release { kind, name, token });
    }
    all
}

#[test]
fn commands_are_backward_compatible() {
    let encoded = |operation| Command {
        session: SessionId(2),
        number: 3,
        known: 1,
        time: Instant::from_millis(4),
        operation,
    };
    let commands = operations()
        .into_iter()
        .map(|operation| encoded(operation).encode().unwrap());
    assert_unchanged(include_str!("../../../vectors/commands.txt"), commands);
}

#[test]
fn legacy_snapshots_decode() {
    for bytes in values(include_str!("../../../vectors/machines.txt")) {
        let machine = Machine::decode(&bytes).unwrap();
        assert!(!machine.store().is_empty() && machine.claims().count() > 0);
        assert_eq!(machine.encode(), bytes);
    }
}

#[test]
fn snapshot_round_trips() {
    for seed in 0..50 {
        let mut harness = populated(seed);
        let bytes = harness.machine.encode();
        let mut decoded = Machine::decode(&bytes).unwrap();
        assert_eq!(decoded, harness.machine, "seed {seed}");
        assert_eq!(decoded.encode(), bytes);
        // The decoded machine must also behave identically, including deadlines and duplicates.
        harness.now = harness.now + Duration::from_secs(3);
        let tick = harness.command(SessionId(0), Operation::Tick);
        let mut changes = Vec::new();
        let reply = decoded.apply(harness.index + 1, &tick.encode().unwrap(), &mut changes);
        assert_eq!(harness.apply(&tick), reply, "seed {seed}");
        assert_eq!(harness.changes, changes);
        assert_eq!(decoded, harness.machine);
    }
}

#[test]
fn invalid_snapshot_is_rejected() {
    let bytes = populated(7).machine.encode();
    for end in 0..bytes.len() {
        assert!(Machine::decode(&bytes[..end]).is_err(), "{end}");
    }
    assert!(Machine::decode(&[&bytes[..], &[0]].concat()).is_err());
    let mut random = Random::from_seed(7);
    for _ in 0..2000 {
        let mut broken = bytes.clone();
        let at = random.below(bytes.len() as u64) as usize;
        broken[at] = random.bits() as u8;
        // Any snapshot that decodes must survive a round trip.
        if let Ok(machine) = Machine::decode(&broken) {
            assert_eq!(Machine::decode(&machine.encode()), Ok(machine));
        }
    }
}
