//! Checks the guarantees under random faults and random calls.
//!
//! Links are cut in one or both directions, with or without notification. Messages are lost. Nodes
//! crash, and some lose their disk. Nodes are paused (SIGSTOP), sometimes also isolated, and
//! processes may call a resumed node before it does anything else. Clocks drift by up to 10%. Disks
//! are slow. Processes write, read, lock, renew, release (even claims that they have lost) and
//! exit.
//!
//! Each run is determined by its seed, which is printed.
//!
//! To replay, set `TIEBEAM_SEED=42` and run `cargo test -p tiebeam_core
//! group::tests::chaos::manual_replay -- --ignored --nocapture`. Add `TIEBEAM_SEEDS=1000` to run
//! the next 999 seeds too.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::leader::assert_one_leader;
use super::net::{
    Net, Recorded, acquire, acquire_for, get, named_voters, node, pid, put, release, wait_for,
};
use super::seeds;
use crate::call_id::CallId;
#[cfg(feature = "mutants")]
use crate::raft::Mutation;
use crate::raft::engine::entry::{Index, RaftTerm};
use crate::raft::fsm::Kind;
use crate::raft::group::{Answer, Command, Read, Report, Row};
use crate::time::{Duration, Instant};

const SEEDS: u64 = 80;

/// How long the faults last, in milliseconds.
const STORM: u64 = 20_000;

/// A call, with the data needed to check its reply.
enum PendingCall {
    /// A write to a key that was already observed at revision `min_revision`.
    Put {
        key: String,
        value: String,
        min_revision: Index,
    },
    /// A read of a key that was already observed at revision `min_revision`.
    Get {
        key: String,
        min_revision: Index,
    },
    Acquire {
        name: String,
        holder: String,
    },
    /// A release or renewal with a stale token.
    Stale {
        token: Index,
    },
    Other,
}

/// The interval during which a process held a claim, in its node's view.
#[derive(Debug, Clone)]
struct Span {
    node: char,
    name: String,
    holder: String,
    token: Index,
    from: Instant,
    to: Option<Instant>,
}

struct Simulation {
    seed: u64,
    net: Net,
    pending: BTreeMap<CallId, (char, PendingCall)>,
    replied: BTreeSet<CallId>,
    /// The greatest revision of each key that a caller has written or read.
    acknowledged: BTreeMap<String, Index>,
    /// Values that were certainly not written.
    never: BTreeSet<String>,
    /// The revision of each value that a caller saw.
    revisions: BTreeMap<String, Index>,
    spans: Vec<Span>,
    terms: BTreeMap<char, RaftTerm>,
    /// Number of outputs checked so far.
    checked: usize,
    down: BTreeSet<char>,
    count: u64,
}

const VOTERS: [char; 3] = ['a', 'b', 'c'];
const ALL: [char; 4] = ['a', 'b', 'c', 'd'];

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut net = Net::new(seed);
        // One voter and the learner lose their data at each restart.
        net.ephemeral.extend(['c', 'd']);
        net.loss = net.random.below(150);
        net.delay = Duration::from_millis(1 + net.random.below(15));
        for name in ['a', 'b'] {
            let millis = net.random.below(15);
            net.slow.insert(name, Duration::from_millis(millis));
        }
        net.timing.session = Duration::from_millis(1_000 + net.random.below(14_000));
        if net.random.below(2) == 0 {
            for name in ALL {
                let rate = 900 + net.random.below(201);
                net.rates.insert(name, rate);
            }
        }
        Self {
            seed,
            net,
            pending: BTreeMap::new(),
            replied: BTreeSet::new(),
            acknowledged: BTreeMap::new(),
            never: BTreeSet::new(),
            revisions: BTreeMap::new(),
            spans: Vec::new(),
            terms: BTreeMap::new(),
            checked: 0,
            down: BTreeSet::new(),
            count: 0,
        }
    }

    fn one_of(&mut self, names: &[char]) -> char {
        names[self.net.random.below(names.len() as u64) as usize]
    }

    /// Starts all nodes.
    fn start(&mut self) {
        for name in ALL {
            self.net.start(name, named_voters("abc"));
        }
    }

    /// Makes a random process call its node.
    fn call(&mut self) {
        let names: Vec<char> = self.running();
        if !names.is_empty() {
            let name = self.one_of(&names);
            self.call_at(name);
        }
    }

    fn running(&self) -> Vec<char> {
        let paused = self.net.paused();
        let names = self.net.names().into_iter();
        names.filter(|name| !paused.contains(name)).collect()
    }

    fn call_at(&mut self, name: char) {
        self.count += 1;
        let unique = format!("{name}{}", self.count);
        let key = format!("k{}", self.net.random.below(3));
        let lock = format!("l{}", self.net.random.below(2));
        let (command, pending) = match self.net.random.below(9) {
            0..=2 => {
                let pending = PendingCall::Put {
                    key: key.clone(),
                    value: unique.clone(),
                    min_revision: self.acknowledged.get(&key).copied().unwrap_or(0),
                };
                (put(&key, &unique), pending)
            }
            3 => {
                let min_revision = self.acknowledged.get(&key).copied().unwrap_or(0);
                (
                    get(&key, Read::Linear),
                    PendingCall::Get { key, min_revision },
                )
            }
            4 => {
                let min_revision = self.acknowledged.get(&key).copied().unwrap_or(0);
                let command = get(&key, Read::AtLeast(min_revision));
                (command, PendingCall::Get { key, min_revision })
            }
            5 => {
                let pending = PendingCall::Acquire {
                    name: lock.clone(),
                    holder: unique.clone(),
                };
                (wait_for(&lock, &unique), pending)
            }
            6 => {
                let pending = PendingCall::Acquire {
                    name: lock.clone(),
                    holder: unique.clone(),
                };
                (
                    acquire_for(&lock, &unique, 600 + self.net.random.below(2000)),
                    pending,
                )
            }
            7 => {
                let pending = PendingCall::Acquire {
                    name: lock.clone(),
                    holder: unique.clone(),
                };
                (acquire(&lock, &unique), pending)
            }
            _ => (Command::StepDown { to: None }, PendingCall::Other),
        };
        let millis = 200 + self.net.random.below(3_000);
        self.submit(name, command, millis, pending);
    }

    fn submit(&mut self, name: char, command: Command, millis: u64, pending: PendingCall) {
        // The reply may be synchronous, so record the call first.
        let next = self.net.next_call();
        self.pending.insert(next, (name, pending));
        let timeout = Duration::from_millis(millis);
        let call = self.net.request_with_timeout(name, command, timeout);
        assert_eq!(next, call);
    }

    /// Makes a claim holder release, renew or exit. Sometimes picks a process that has lost its
    /// claim instead.
    fn release(&mut self) {
        let running = self.running();
        let stale = self.net.random.below(4) == 0;
        let mut spans = self.spans.iter().enumerate().rev();
        let is_candidate = |span: &Span| running.contains(&span.node) && span.to.is_some() == stale;
        let found: Vec<usize> = if stale {
            // The process lost this claim if a later one of the same name was granted.
            let last = self.spans.iter().rev().take(3);
            let last: BTreeSet<(&str, Index)> =
                last.map(|span| (&span.name[..], span.token)).collect();
            let is_superseded = |span: &Span| {
                let mut last = last.iter();
                last.any(|&(name, token)| name == span.name && token > span.token)
            };
            let found = spans.find(|(_, span)| is_candidate(span) && is_superseded(span));
            found.map(|(n, _)| n).into_iter().collect()
        } else {
            spans
                .filter(|(_, span)| is_candidate(span))
                .map(|(n, _)| n)
                .collect()
        };
        if found.is_empty() {
            return;
        }
        let n = found[self.net.random.below(found.len() as u64) as usize];
        let span = self.spans[n].clone();
        let renewal = Command::Renew {
            kind: Kind::Lock,
            name: span.name.as_bytes().to_vec(),
            token: span.token,
            ttl: Duration::from_millis(600 + self.net.random.below(2000)),
        };
        let returned = release(&span.name, span.token);
        match self.net.random.below(3) {
            choice if stale => {
                let command = if choice == 0 { renewal } else { returned };
                let pending = PendingCall::Stale { token: span.token };
                self.submit(span.node, command, 2_000, pending);
            }
            0 => self.submit(span.node, renewal, 2_000, PendingCall::Other),
            1 => {
                self.spans[n].to = Some(self.net.now);
                self.submit(span.node, returned, 2_000, PendingCall::Other);
            }
            _ => {
                self.spans[n].to = Some(self.net.now);
                self.net.with_group(span.node, |group, now| {
                    group.exited(now, &pid(&span.holder))
                });
            }
        }
    }

    /// Resumes a node. Its processes may run first.
    fn thaw(&mut self, name: char) {
        for _ in 0..self.net.random.below(4) {
            self.call_at(name);
        }
        self.net.thaw(name);
    }

    fn fault(&mut self) {
        match self.net.random.below(12) {
            8 | 9 => {
                let name = self.one_of(&ALL);
                self.net.pause(name);
            }
            10 => {
                // The leader is paused, and perhaps cut off.
                if let Some(name) = self.net.leader() {
                    self.net.pause(name);
                    if self.net.random.below(2) == 0 {
                        self.net.isolate(name);
                    }
                }
            }
            11 => {
                for name in self.net.paused() {
                    self.thaw(name);
                }
            }
            0 | 1 => {
                let (a, b) = (self.one_of(&ALL), self.one_of(&ALL));
                if a != b {
                    self.net.partition(a, b);
                }
            }
            2 => {
                // Cut the link in one direction, without notifying either node.
                let (a, b) = (self.one_of(&ALL), self.one_of(&ALL));
                self.net.cut.insert((a, b));
            }
            3 => {
                let name = self.one_of(&ALL);
                self.net.isolate(name);
            }
            4 | 5 => self.net.heal(),
            6 => {
                let name = self.one_of(&ALL);
                if self.down.insert(name) {
                    self.check();
                    self.net.crash(name);
                    let now = self.net.now;
                    self.net.crashes.push((now, name));
                    for span in self.spans.iter_mut().filter(|span| span.node == name) {
                        span.to.get_or_insert(now);
                    }
                    self.terms.remove(&name);
                    self.pending
                        .retain(|call, (caller, _)| *caller != name || self.replied.contains(call));
                }
            }
            _ => {
                if let Some(name) = self.down.pop_first() {
                    self.net.restart(name);
                }
            }
        }
    }

    /// Checks the outputs since the last check.
    fn check(&mut self) {
        let seed = self.seed;
        let seen: Vec<(Instant, char, Recorded)> = self.net.seen[self.checked..].to_vec();
        self.checked = self.net.seen.len();
        for (at, name, output) in seen {
            match output {
                Recorded::Reply { call, reply } => {
                    assert!(
                        self.replied.insert(call),
                        "seed {seed}: {call:?} is answered twice"
                    );
                    if let Some((caller, pending)) = self.pending.remove(&call) {
                        assert_eq!(caller, name);
                        self.on_reply(at, name, pending, reply);
                    }
                }
                Recorded::Report(Report::Lost(lost)) => {
                    let holder = String::from_utf8(lost.pid.to_vec()).unwrap();
                    let span = self
                        .spans
                        .iter_mut()
                        .find(|span| span.token == lost.token && span.node == name);
                    let span =
                        span.unwrap_or_else(|| panic!("seed {seed}: {lost:?} was never granted"));
                    assert_eq!(span.holder, holder, "seed {seed}");
                    span.to.get_or_insert(at);
                }
                Recorded::Report(Report::Row(Row::Put { stored, .. })) => {
                    let value = String::from_utf8(stored.value.to_vec()).unwrap();
                    assert!(
                        !self.never.contains(&value),
                        "seed {seed}: {value} was done after all"
                    );
                    let known = *self
                        .revisions
                        .entry(value.clone())
                        .or_insert(stored.revision);
                    assert_eq!(
                        known, stored.revision,
                        "seed {seed}: {value} was done twice (P10)"
                    );
                }
                Recorded::Report(Report::Led(leadership)) => {
                    let before = self.terms.insert(name, leadership.term).unwrap_or(0);
                    assert!(
                        before <= leadership.term,
                        "seed {seed}: terms go back on {name} (P16)"
                    );
                }
                Recorded::Report(Report::Stopped(reason)) => {
                    panic!("seed {seed}: {name} stopped: {reason}")
                }
                _ => {}
            }
        }
    }

    fn on_reply(&mut self, at: Instant, name: char, pending: PendingCall, reply: Answer) {
        let seed = self.seed;
        match (pending, reply) {
            (
                PendingCall::Put {
                    key,
                    value,
                    min_revision,
                },
                Answer::Done(revision),
            ) => {
                let known = *self.revisions.entry(value.clone()).or_insert(revision);
                assert_eq!(known, revision, "seed {seed}: {value} was done twice (P10)");
                assert!(
                    revision > min_revision,
                    "seed {seed}: {value} was written as {revision}, {min_revision} was seen \
                     before (P9)"
                );
                self.observe(key, revision);
            }
            (PendingCall::Put { value, .. }, Answer::NoLeader | Answer::Unfounded(_)) => {
                assert!(
                    !self.revisions.contains_key(&value),
                    "seed {seed}: {value} was done after all"
                );
                self.never.insert(value);
            }
            (PendingCall::Get { key, min_revision }, Answer::Value(stored)) => {
                let revision = stored.as_ref().map_or(0, |stored| stored.revision);
                assert!(
                    revision >= min_revision,
                    "seed {seed}: read {revision}, {min_revision} was seen before (P9, P11)"
                );
                if let Some(stored) = stored {
                    let value = String::from_utf8(stored.value.to_vec()).unwrap();
                    let known = *self.revisions.entry(value).or_insert(revision);
                    assert_eq!(known, revision, "seed {seed}: nobody wrote that (P9)");
                }
                self.observe(key, revision);
            }
            (PendingCall::Stale { token }, Answer::Done(_)) => {
                panic!("seed {seed}: a token that is over was accepted: {token} (P13)")
            }
            (PendingCall::Acquire { name: lock, holder }, Answer::Done(token)) => {
                self.spans.push(Span {
                    node: name,
                    name: lock,
                    holder,
                    token,
                    from: at,
                    to: None,
                })
            }
            (
                _,
                Answer::Unknown
                | Answer::NoLeader
                | Answer::Unfounded(_)
                | Answer::Held { .. }
                | Answer::Done(_)
                | Answer::NotHeld
                | Answer::Refused(_)
                | Answer::Unsafe(_),
            ) => {}
            (_, other) => panic!("seed {seed}: {other:?} is no answer to that"),
        }
    }

    /// Records an observed revision. Later reads must not return an older one.
    fn observe(&mut self, key: String, revision: Index) {
        let latest = self.acknowledged.entry(key).or_default();
        *latest = (*latest).max(revision);
    }

    fn run(mut self) {
        self.start();
        let end = self.net.now + Duration::from_millis(STORM);
        // In some runs a fault lasts for a few elections, in others for longer than a session.
        let quiet_period = 10 + self.net.random.below(150);
        while self.net.now < end {
            let pause = 1 + self.net.random.below(60);
            self.net.pass(pause);
            self.check();
            if self.net.random.below(quiet_period) == 0 {
                self.fault();
            }
            // Pauses are short: a long one has the same effect as a crash.
            for name in self.net.paused() {
                if self.net.random.below(30) == 0 {
                    self.thaw(name);
                }
            }
            match self.net.random.below(10) {
                0 => self.release(),
                _ => self.call(),
            }
        }
        for name in self.net.paused() {
            self.thaw(name);
        }
        self.net.heal();
        self.net.loss = 0;
        while let Some(name) = self.down.pop_first() {
            self.net.restart(name);
        }
        self.net.pass(20_000);
        self.check();
        self.check_final_state();
    }

    /// Whether two holders of one claim overlap while both nodes are running. A paused node does
    /// nothing. It learns of the loss when it resumes, and fencing protects the resource until
    /// then.
    fn holders_overlap(&self, a: &Span, b: &Span) -> bool {
        let end = self.net.now;
        let from = a.from.max(b.from);
        let to = a.to.unwrap_or(end).min(b.to.unwrap_or(end));
        let pauses = self.net.pauses.iter();
        let mut pauses: Vec<(Instant, Instant)> = pauses
            .filter(|(name, ..)| *name == a.node || *name == b.node)
            .map(|&(_, from, to)| (from, to.unwrap_or(end)))
            .collect();
        pauses.sort_unstable();
        let mut at = from;
        for (from, to) in pauses {
            if from > at {
                break;
            }
            at = at.max(to);
        }
        at < to
    }

    /// Checks the state after all faults have ended.
    fn check_final_state(mut self) {
        let seed = self.seed;
        let open = self.pending.keys().next();
        assert_eq!(open, None, "seed {seed}: a call is not answered");
        assert_one_leader(&self.net);
        for (n, a) in self.spans.iter().enumerate() {
            for b in self.spans[n + 1..].iter().filter(|b| b.name == a.name) {
                assert!(
                    !self.holders_overlap(a, b),
                    "seed {seed}: both hold it (P13, P15): {a:?} and {b:?}"
                );
                assert_eq!(
                    a.from < b.from,
                    a.token < b.token,
                    "seed {seed}: tokens go back (P12): {a:?} {b:?}"
                );
            }
        }
        for name in VOTERS {
            let next = self.net.next_call();
            self.pending.insert(next, (name, PendingCall::Other));
            let reply = self.net.call(name, put("last", &name.to_string()));
            assert!(matches!(reply, Answer::Done(_)), "seed {seed}: {reply:?}");
        }
        self.net.until("all have the same (P17)", |net| {
            let machine = &net.group('a').cx.copy.machine;
            ALL.iter()
                .all(|name| net.group(*name).cx.copy.machine == *machine)
                .then_some(())
        });
        for (_, name, claim) in self.net.group('a').cx.copy.machine.claims().iter() {
            // A claim may still be held if its release timed out, which was reported to the caller.
            let granted = self.spans.iter().any(|span| span.token == claim.token);
            assert!(
                granted,
                "seed {seed}: nobody was told of {name:?} {claim:?}"
            );
        }
        let members = self.net.group('a').state.member().unwrap().configuration();
        assert_eq!(members.voters().count(), 3, "seed {seed}");
        for name in VOTERS {
            let member = self.net.group(name).cx.member;
            assert!(
                members.votes(member) && members.node(member) == Some(&node(name)),
                "seed {seed}: {name} does not vote"
            );
        }
        assert!(
            self.acknowledged.values().sum::<u64>() > 0,
            "seed {seed}: nothing was done at all"
        );
    }
}

#[test]
fn invariants_hold_under_random_faults() {
    seeds::run_each(0..SEEDS, |seed| Simulation::new(seed).run());
}

/// The first seed whose run fails without the rule, and the failure.
#[cfg(feature = "mutants")]
fn missed(mutation: Mutation) -> Option<(u64, String)> {
    (0..SEEDS).find_map(|seed| {
        let mut simulation = Simulation::new(seed);
        simulation.net.mutation = Some(mutation);
        let broken = std::panic::catch_unwind(|| simulation.run()).err()?;
        let message = broken.downcast_ref::<String>().cloned();
        Some((seed, message.unwrap_or_else(|| "a panic".into())))
    })
}

/// Disabling any rule of the Raft group or its state machine must fail some run. The same holds for
/// two engine rules that the group layer could mask. One rule has a dedicated test in `claims`.
#[cfg(feature = "mutants")]
#[test]
fn every_mutant_is_caught() {
    let engine = [Mutation::RoleIsLease, Mutation::LocalReads];
    let scripted = |mutation: &Mutation| *mutation == Mutation::ClaimFromArrival;
    let rules = Mutation::GROUP.into_iter().filter(|rule| !scripted(rule));
    for mutation in rules.chain(engine) {
        let (seed, reason) = missed(mutation)
            .unwrap_or_else(|| panic!("{mutation:?}: none of {SEEDS} runs misses it"));
        std::println!("{mutation:?}: seed {seed}: {reason}");
    }
}

#[test]
#[ignore = "runs the seeds from TIEBEAM_SEED on, as many as TIEBEAM_SEEDS says"]
fn manual_replay() {
    seeds::replay(|seed| Simulation::new(seed).run());
}
