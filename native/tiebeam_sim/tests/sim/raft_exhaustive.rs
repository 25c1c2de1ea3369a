//! Bounded model checking of a three-member Raft group, using the real engine.
//!
//! The events are message deliveries, write completions, timeouts, crashes with restart, proposals,
//! reads and membership changes. A lost message is one that is never delivered, so the
//! interleavings cover all losses. The bounds limit the events of each kind, and their total.
//!
//! For wider bounds: `cargo test --release -p tiebeam_sim raft_exhaustive::manual_ --
//! --ignored --nocapture`

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use stateright::{Checker, Model, Property};
use tiebeam_core::raft::{
    Configuration, Consensus, Effect, Entry, Index, MemberId, Mutation, RaftTerm, Replica,
    RequestId, Requester, Restored, Role, Settings, Write,
};
use tiebeam_core::{Duration, Instant};

/// Longer than every timeout.
const LONG: Duration = Duration::from_secs(1);

/// Maximum number of events of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Bounds {
    /// Number of timeouts.
    timeouts: u8,
    proposals: u8,
    crashes: u8,
    reads: u8,
    changes: u8,
    /// Whether write completions are separate events rather than immediate.
    writes: bool,
}

/// Three members, and their initial state.
#[derive(Debug, Clone)]
struct Group {
    bounds: Bounds,
    /// The disabled rule.
    mutation: Option<Mutation>,
    /// Whether member 1 starts as leader, with its first entry replicated to all.
    starts_with_leader: bool,
    bootstrap: Configuration,
    /// Configurations that may be proposed.
    targets: Vec<Configuration>,
}

#[derive(Debug, Clone)]
struct Member {
    engine: Replica,
    now: Instant,
    disk: Restored,
    writes: VecDeque<Write>,
    /// The log, including pending writes.
    log: Vec<Entry>,
    applied: Index,
    /// A digest of the engine.
    digest: u64,
}

#[derive(Debug, Clone)]
struct State {
    members: Vec<Arc<Member>>,
    /// In-flight messages and their receivers.
    in_flight: BTreeSet<(MemberId, Vec<u8>)>,
    /// In-flight requests for a read index, which may reach any leader.
    read_requests: BTreeSet<(Requester, RequestId)>,
    has_served_read: bool,
    remaining: Bounds,
    leaders: BTreeMap<RaftTerm, MemberId>,
    /// Each applied index, with the term of the first member that applied it, and the entry.
    committed: BTreeMap<Index, (RaftTerm, Entry)>,
    violation: Option<&'static str>,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        for member in &self.members {
            member.digest.hash(state);
        }
        (
            &self.in_flight,
            &self.read_requests,
            self.has_served_read,
            self.remaining,
            &self.leaders,
            self.violation,
        )
            .hash(state);
        for (index, (term, entry)) in &self.committed {
            (index, term, entry.term).hash(state);
        }
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        let number = |state: &Self| {
            let mut hasher = DefaultHasher::new();
            state.hash(&mut hasher);
            hasher.finish()
        };
        number(self) == number(other)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    /// Delivers the message at this index.
    Deliver(usize),
    Written(usize),
    Timeout(usize),
    Crash(usize),
    Propose(usize),
    /// Begins a read. Its request ID is the highest index that any member has applied.
    Read(usize),
    /// Delivers a request for a read index: `(its position, member index)`.
    RequestRead(usize, usize),
    /// Proposes a membership change: `(member index, target index)`.
    Changes(usize, usize),
}

impl Member {
    fn start(number: usize, now: Instant, group: &Group, disk: Restored) -> Self {
        let id = MemberId(number as u64 + 1);
        let settings = Settings {
            mutation: group.mutation,
            ..Settings::lan(id, 7, 1)
        };
        let engine = Replica::new(now, settings, group.bootstrap.clone(), disk.clone()).unwrap();
        Self {
            engine,
            now,
            log: disk.entries.clone(),
            applied: 0,
            disk,
            writes: VecDeque::new(),
            digest: 0,
        }
    }

    /// Hashes all state that affects the engine's behaviour. The RNG and the election deadline are
    /// excluded, because a timeout event always passes that deadline.
    fn digest(&self) -> u64 {
        let text = format!("{:?}", self.engine);
        let mut hasher = DefaultHasher::new();
        let mut rest = text.as_str();
        for field in ["random: ", "election_at: "] {
            let (before, from) = rest.split_once(field).expect("the engine has that field");
            let end = from.find(", ").expect("and others behind it");
            before.hash(&mut hasher);
            rest = &from[end..];
        }
        rest.hash(&mut hasher);
        format!("{:?}{:?}", self.disk, self.writes).hash(&mut hasher);
        hasher.finish()
    }
}

impl State {
    fn dispatch(&mut self, at: usize, group: &Group, action: impl FnOnce(&mut Replica, Instant)) {
        let mut member = (*self.members[at]).clone();
        action(&mut member.engine, member.now);
        while let Some(effect) = member.engine.poll() {
            match effect {
                Effect::Send { to, bytes } => {
                    self.in_flight.insert((to, bytes));
                }
                Effect::Persist(write) => {
                    if let Some(first) = write.entries.first() {
                        member.log.truncate(first.index as usize - 1);
                    }
                    member.log.extend(write.entries.iter().cloned());
                    member.writes.push_back(write);
                    if !group.bounds.writes {
                        Self::written(&mut member);
                    }
                }
                Effect::Apply { entry, .. } => {
                    let term = member.engine.status().term;
                    member.applied = entry.index;
                    let known = self.committed.entry(entry.index);
                    let (_, known) = known.or_insert_with(|| (term, entry.clone()));
                    if *known != entry {
                        self.violation = Some("state-machine safety");
                    }
                }
                Effect::Read { request } => {
                    self.has_served_read = true;
                    if member.applied < request.0 {
                        self.violation = Some("linearizable reads");
                    }
                }
                Effect::Stopped(_) => self.violation = Some("no member stops"),
                _ => {}
            }
        }
        let status = member.engine.status();
        if status.role == Role::Leader {
            let me = MemberId(at as u64 + 1);
            let before = self.leaders.insert(status.term, me);
            if before.is_some_and(|before| before != me) {
                self.violation = Some("election safety");
            }
            let complete = self.committed.iter().all(|(&index, (term, entry))| {
                *term >= status.term || member.log.get(index as usize - 1) == Some(entry)
            });
            if !complete {
                self.violation = Some("leader completeness");
            }
        }
        member.digest = member.digest();
        self.members[at] = Arc::new(member);
        if !self.logs_match() {
            self.violation = Some("log matching");
        }
    }

    fn written(member: &mut Member) {
        let Some(write) = member.writes.pop_front() else {
            return;
        };
        let disk = &mut member.disk;
        disk.hard = write.hard.unwrap_or(disk.hard);
        disk.committed = write.committed;
        if let Some(first) = write.entries.first() {
            disk.entries.truncate(first.index as usize - 1);
        }
        disk.entries.extend(write.entries);
        member.engine.persisted(member.now, write.token);
    }

    /// Log matching: two logs that share an entry also share all earlier entries.
    fn logs_match(&self) -> bool {
        let logs: Vec<&[Entry]> = self.members.iter().map(|member| &*member.log).collect();
        (0..logs.len()).all(|a| {
            (0..a).all(|b| {
                let (a, b) = (logs[a], logs[b]);
                let both = a.iter().zip(b).rposition(|(a, b)| a.term == b.term);
                both.is_none_or(|last| a[..=last] == b[..=last])
            })
        })
    }

    fn is_leader(&self, at: usize) -> bool {
        self.members[at].engine.status().role == Role::Leader
    }
}

impl Model for Group {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let now = Instant::from_millis(1000);
        let start = |at| {
            let mut member = Member::start(at, now, self, Restored::default());
            member.digest = member.digest();
            Arc::new(member)
        };
        let mut state = State {
            members: (0..3).map(start).collect(),
            in_flight: BTreeSet::new(),
            read_requests: BTreeSet::new(),
            has_served_read: false,
            remaining: self.bounds,
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
            violation: None,
        };
        if self.starts_with_leader {
            state.remaining.timeouts += 1;
            state = self.next_state(&state, Event::Timeout(0)).unwrap();
            loop {
                let mut events = Vec::new();
                self.actions(&state, &mut events);
                let quiet = |event: &Event| matches!(event, Event::Deliver(_) | Event::Written(_));
                let Some(event) = events.into_iter().find(quiet) else {
                    break;
                };
                state = self.next_state(&state, event).unwrap();
            }
            assert!(state.is_leader(0) && state.committed.len() == 1);
        }
        vec![state]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        events.extend((0..state.in_flight.len()).map(Event::Deliver));
        for at in 0..state.members.len() {
            let (member, remaining) = (&state.members[at], &state.remaining);
            if !member.writes.is_empty() {
                events.push(Event::Written(at));
            }
            if remaining.timeouts > 0 {
                events.push(Event::Timeout(at));
            }
            if remaining.crashes > 0 {
                events.push(Event::Crash(at));
            }
            if remaining.proposals > 0 && state.is_leader(at) {
                events.push(Event::Propose(at));
            }
            if remaining.reads > 0 {
                events.push(Event::Read(at));
            }
            if state.is_leader(at) {
                let positions = 0..state.read_requests.len();
                events.extend(positions.map(|position| Event::RequestRead(position, at)));
            }
            if remaining.changes > 0 && state.is_leader(at) {
                events.extend((0..self.targets.len()).map(|to| Event::Changes(at, to)));
            }
        }
    }

    fn next_state(&self, before: &State, event: Event) -> Option<State> {
        let mut state = before.clone();
        match event {
            Event::Deliver(position) => {
                let (to, bytes) = before.in_flight.iter().nth(position)?.clone();
                state.in_flight.remove(&(to, bytes.clone()));
                state.dispatch(to.0 as usize - 1, self, |engine, now| {
                    engine.receive(now, &bytes).expect("an engine encoded it");
                });
            }
            Event::Written(at) => {
                let mut member = (*state.members[at]).clone();
                State::written(&mut member);
                state.members[at] = Arc::new(member);
                state.dispatch(at, self, |_, _| {});
            }
            Event::Timeout(at) => {
                state.remaining.timeouts -= 1;
                let mut member = (*state.members[at]).clone();
                member.now = member.now + LONG;
                state.members[at] = Arc::new(member);
                state.dispatch(at, self, |engine, now| engine.wake(now));
            }
            Event::Crash(at) => {
                state.remaining.crashes -= 1;
                let old = &state.members[at];
                let member = Member::start(at, old.now, self, old.disk.clone());
                state.members[at] = Arc::new(member);
                state.dispatch(at, self, |_, _| {});
            }
            Event::Propose(at) => {
                state.remaining.proposals -= 1;
                let request = RequestId(u64::from(state.remaining.proposals));
                let command = vec![at as u8, state.remaining.proposals];
                let mut refused = false;
                state.dispatch(at, self, |engine, now| {
                    refused = engine.propose(now, request, command).is_err();
                });
                if refused {
                    return None;
                }
            }
            Event::Read(at) => {
                state.remaining.reads -= 1;
                let request = RequestId(state.committed.len() as Index);
                if state.is_leader(at) {
                    state.dispatch(at, self, |engine, now| engine.read(now, request).unwrap());
                } else {
                    let member = MemberId(at as u64 + 1);
                    let term = state.members[at].engine.status().term;
                    state
                        .read_requests
                        .insert((Requester { member, term }, request));
                }
            }
            Event::RequestRead(position, at) => {
                let (requester, request) = *before.read_requests.iter().nth(position)?;
                state.read_requests.remove(&(requester, request));
                state.dispatch(at, self, |engine, now| {
                    engine.read_for(now, request, requester).unwrap();
                });
            }
            Event::Changes(at, to) => {
                state.remaining.changes -= 1;
                let request = RequestId(100 + u64::from(state.remaining.changes));
                let mut refused = false;
                state.dispatch(at, self, |engine, now| {
                    refused = engine
                        .change(now, request, self.targets[to].clone())
                        .is_err();
                });
                if refused {
                    return None;
                }
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always("nothing is broken", |_, state| match state.violation {
                Some(property) => {
                    println!("{property} is broken: {state:?}");
                    false
                }
                None => true,
            }),
            Property::<Self>::sometimes("another leader is elected", |group, state| {
                state.leaders.len() > usize::from(group.starts_with_leader)
            }),
        ];
        if self.bounds.proposals > 0 {
            properties.push(Property::<Self>::sometimes(
                "an entry is committed",
                |group, state| state.committed.len() > 1 + usize::from(!group.starts_with_leader),
            ));
        }
        if self.bounds.reads > 0 {
            properties.push(Property::<Self>::sometimes(
                "a read is served",
                |_, state| state.has_served_read,
            ));
        }
        if self.bounds.changes > 0 {
            properties.push(Property::<Self>::sometimes(
                "the members are others",
                |group, state| {
                    let mut members = state.members.iter();
                    members.any(|member| {
                        let now = member.engine.configuration();
                        *now != group.bootstrap && !now.is_joint()
                    })
                },
            ));
        }
        properties
    }
}

fn members(voters: &[u64], learners: &[u64]) -> Configuration {
    let ids = |numbers: &[u64]| numbers.iter().copied().map(MemberId).collect::<Vec<_>>();
    Configuration::new(ids(voters), ids(learners)).unwrap()
}

/// Explores all states that are at most `depth` events away.
fn explore(name: &str, group: Group, depth: usize) {
    let checker = group
        .checker()
        .threads(2)
        .target_max_depth(depth)
        .spawn_bfs()
        .join();
    println!(
        "{name}: {} different states within {} events, {} ways to them",
        checker.unique_state_count(),
        checker.max_depth(),
        checker.state_count()
    );
    checker.assert_properties();
}

fn elections(timeouts: u8, crashes: u8, writes: bool) -> Group {
    Group {
        bounds: Bounds {
            timeouts,
            proposals: 0,
            crashes,
            reads: 0,
            changes: 0,
            writes,
        },
        mutation: None,
        starts_with_leader: false,
        bootstrap: members(&[1, 2, 3], &[]),
        targets: Vec::new(),
    }
}

fn logs(timeouts: u8, proposals: u8, writes: bool) -> Group {
    Group {
        bounds: Bounds {
            timeouts,
            proposals,
            crashes: 0,
            reads: 0,
            changes: 0,
            writes,
        },
        mutation: None,
        starts_with_leader: true,
        bootstrap: members(&[1, 2, 3], &[]),
        targets: Vec::new(),
    }
}

/// One of two voters is replaced or removed, or the learner joins them.
fn changes(timeouts: u8, changes: u8) -> Group {
    Group {
        bounds: Bounds {
            timeouts,
            proposals: 0,
            crashes: 0,
            reads: 0,
            changes,
            writes: false,
        },
        mutation: None,
        starts_with_leader: true,
        bootstrap: members(&[1, 2], &[3]),
        targets: vec![
            members(&[1, 2, 3], &[]),
            members(&[2, 3], &[1]),
            members(&[1], &[3]),
            members(&[2], &[3]),
        ],
    }
}

#[test]
fn elections_are_safe() {
    explore("elections", elections(2, 0, false), 14);
}

#[test]
fn logs_are_safe() {
    explore("logs", logs(2, 1, false), 12);
}

#[test]
fn membership_changes_are_safe() {
    explore("members", changes(2, 1), 12);
}

fn with_read(mut group: Group) -> Group {
    group.bounds.reads = 1;
    group
}

/// The depth at which a second leader has committed an entry, and the first gets a request.
const STALE_READ_DEPTH: usize = 12;

#[test]
fn reads_are_linearizable() {
    explore("reads", with_read(logs(2, 0, false)), STALE_READ_DEPTH);
}

#[test]
fn reads_are_linearizable_across_membership_changes() {
    explore("reads and members", with_read(changes(2, 1)), 10);
}

#[test]
fn read_that_ignores_the_term_of_its_requester_is_stale() {
    let group = Group {
        mutation: Some(Mutation::ReadIgnoresTerm),
        ..with_read(logs(2, 0, false))
    };
    let checker = group
        .checker()
        .threads(2)
        .target_max_depth(STALE_READ_DEPTH);
    let path = checker.spawn_bfs().join().discovery("nothing is broken");
    assert_eq!(
        path.unwrap().last_state().violation,
        Some("linearizable reads")
    );
}

/// Returns `RAFT_DEPTH`, or `events` by default. Each extra event multiplies time and memory
/// severalfold.
fn depth(events: usize) -> usize {
    let selected = std::env::var("RAFT_DEPTH").ok();
    selected.map_or(events, |depth| {
        depth.parse().expect("RAFT_DEPTH is a number")
    })
}

#[test]
#[ignore = "takes minutes and gigabytes"]
fn manual_elections_are_safe_with_wider_bounds() {
    explore("elections", elections(3, 1, true), depth(12));
}

#[test]
#[ignore = "takes minutes and gigabytes"]
fn manual_logs_are_safe_with_wider_bounds() {
    explore("logs", logs(3, 2, true), depth(11));
}

#[test]
#[ignore = "takes minutes and gigabytes"]
fn manual_membership_is_safe_with_wider_bounds() {
    explore("members", changes(3, 2), depth(11));
}
