//! A simulated network of Raft nodes, with a virtual clock and test-controlled disks and links.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::super::{
    Answer, ClaimEvent, Command, Config, Disk, Group, Hold, LeaseUpdate, Lost, Maintenance, Policy,
    Read, Readiness, Report, Request, RequestOptions, Stored, Timing, Voters,
};
use crate::call_id::CallId;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::notice::Notice;
use crate::raft::engine::entry::{Index, MemberId, PersistToken};
use crate::raft::engine::snapshot::Write;
use crate::raft::fsm::{Expect, Kind};
use crate::random::Random;
use crate::time::{Duration, Instant};

/// The name of a node: `a` is `a@h`.
pub(super) fn node(name: char) -> NodeName {
    NodeName::parse(&format!("{name}@h")).unwrap()
}

/// The voters with these names, one for each letter.
pub(super) fn named_voters(names: &str) -> Voters {
    Voters::Named(names.chars().map(node).collect())
}

/// A scheduled event.
#[derive(Debug, Clone)]
enum Due {
    Bytes {
        from: char,
        to: char,
        bytes: Vec<u8>,
        instance_id: u64,
    },
    Written {
        at: char,
        token: PersistToken,
        instance_id: u64,
    },
    /// Notifies a node that a connection opened or closed.
    Linked { at: char, with: char, up: bool },
}

impl Due {
    /// The node that receives the event.
    fn at(&self) -> char {
        match self {
            Self::Bytes { to: at, .. } | Self::Written { at, .. } | Self::Linked { at, .. } => *at,
        }
    }
}

/// A recorded output of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Recorded {
    Report(Report),
    Reply { call: CallId, reply: Answer },
    Notice(Notice),
    Claim(ClaimEvent),
    Lease(LeaseUpdate),
    WatchEnded(u64),
    Log(Diagnostic),
}

struct Member {
    group: Group,
    instance_id: u64,
    /// Writes not yet persisted.
    unwritten: VecDeque<Disk>,
}

/// The nodes, their disks and the links between them.
pub(super) struct Net {
    pub(super) now: Instant,
    pub(super) random: Random,
    members: BTreeMap<char, Member>,
    disks: BTreeMap<char, (MemberId, Stored)>,
    due: BTreeMap<(Instant, u64), Due>,
    /// Latest arrival time per link, which keeps each connection in order.
    last: BTreeMap<(char, char), Instant>,
    sequence: u64,
    last_instance_id: u64,
    calls: u64,
    /// Directed links that drop all messages.
    pub(super) cut: BTreeSet<(char, char)>,
    /// Message loss rate, per mille.
    pub(super) loss: u64,
    /// Maximum message latency. The minimum is a tenth of it.
    pub(super) delay: Duration,
    /// Write latency of the nodes with slow disks.
    pub(super) slow: BTreeMap<char, Duration>,
    /// Nodes without a disk.
    pub(super) diskless: BTreeSet<char>,
    /// Nodes that get an empty disk at each start.
    pub(super) ephemeral: BTreeSet<char>,
    /// The upper end of the voter range.
    pub(super) max_voters: Option<usize>,
    /// The outputs of all nodes, except for messages and writes, with their times.
    pub(super) seen: Vec<(Instant, char, Recorded)>,
    pub(super) timing: Timing,
    /// Crash times, if the test records them.
    pub(super) crashes: Vec<(Instant, char)>,
    configured: BTreeMap<char, Voters>,
    /// Clock rate per node, in milliseconds per second. Defaults to 1000.
    pub(super) rates: BTreeMap<char, u64>,
    /// Paused nodes, with their queued events.
    paused: BTreeMap<char, VecDeque<Due>>,
    /// All pauses: the node, the start time, and the end time if it has resumed.
    pub(super) pauses: Vec<(char, Instant, Option<Instant>)>,
    /// The disabled rule.
    #[cfg(feature = "mutants")]
    pub(super) mutation: Option<crate::raft::Mutation>,
}

impl Net {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: Instant::from_millis(1000),
            random: Random::from_seed(seed),
            members: BTreeMap::new(),
            disks: BTreeMap::new(),
            due: BTreeMap::new(),
            last: BTreeMap::new(),
            sequence: 0,
            last_instance_id: 0,
            calls: 0,
            cut: BTreeSet::new(),
            loss: 0,
            delay: Duration::from_millis(1),
            slow: BTreeMap::new(),
            diskless: BTreeSet::new(),
            ephemeral: BTreeSet::new(),
            max_voters: None,
            seen: Vec::new(),
            timing: Timing::LAN,
            crashes: Vec::new(),
            configured: BTreeMap::new(),
            rates: BTreeMap::new(),
            paused: BTreeMap::new(),
            pauses: Vec::new(),
            #[cfg(feature = "mutants")]
            mutation: None,
        }
    }

    fn rate(&self, name: char) -> u64 {
        self.rates.get(&name).copied().unwrap_or(1000)
    }

    /// The time on a node's clock.
    fn local(&self, name: char) -> Instant {
        Instant::from_micros(self.now.as_micros() * self.rate(name) / 1000)
    }

    /// The moment at which a node's clock shows `local`.
    fn global(&self, name: char, local: Instant) -> Instant {
        let (local, rate) = (u128::from(local.as_micros()), u128::from(self.rate(name)));
        let micros = u64::try_from((local * 1000).div_ceil(rate)).unwrap_or(u64::MAX);
        Instant::from_micros(micros)
    }

    /// Starts a network of nodes that name each other as voters.
    pub(super) fn with_voters(names: &str) -> Self {
        let mut net = Self::new(1);
        for name in names.chars() {
            net.start(name, named_voters(names));
        }
        net
    }

    /// Like [`Net::with_voters`], but waits for a leader and returns it too.
    pub(super) fn with_leader(names: &str) -> (Self, char) {
        let mut net = Self::with_voters(names);
        let leader = net.until("there is a leader", Net::leader);
        (net, leader)
    }

    /// Starts a node from its persisted state.
    pub(super) fn start(&mut self, name: char, voters: Voters) {
        self.start_with(name, voters, |_| {});
    }

    /// Starts a node that could bootstrap alone, but waits for a group that discovery has found.
    pub(super) fn start_beside_group(&mut self, name: char) {
        self.start_with(name, Voters::Expect(1), |group| {
            group.hold_bootstrap(Instant::ZERO, Hold::Local);
        });
    }

    /// Replaces a node's core with one that inherits its session. Returns the forfeited claims.
    pub(super) fn restart_driver(&mut self, name: char) -> Vec<Lost> {
        let mut previous = self.members.remove(&name).unwrap().group;
        self.crash(name);
        let forfeited = previous.forfeit(false);
        self.start_with(name, self.configured[&name].clone(), |group| {
            group.inherit(&mut previous, Duration::ZERO);
        });
        forfeited
    }

    pub(super) fn start_with(
        &mut self,
        name: char,
        voters: Voters,
        prepare: impl FnOnce(&mut Group),
    ) {
        self.configured.insert(name, voters.clone());
        self.last_instance_id += 1;
        let fresh = MemberId(self.random.bits());
        if self.diskless.contains(&name) || self.ephemeral.contains(&name) {
            self.disks.remove(&name);
        }
        let (member, stored) = self
            .disks
            .entry(name)
            .or_insert((fresh, Stored::default()))
            .clone();
        let config = Config {
            member,
            voters,
            timing: self.timing,
            stored,
        };
        let seed = self.random.bits();
        let mut group = Group::new(node(name), "test", seed, config)
            .unwrap()
            .with_policy(Policy {
                max_voters: self.max_voters,
                ..Policy::default()
            })
            .unwrap()
            .with_maintenance(Maintenance {
                durable: !self.diskless.contains(&name),
                ..Maintenance::default()
            });
        #[cfg(feature = "mutants")]
        if let Some(mutation) = self.mutation {
            group.switch_off(mutation);
        }
        prepare(&mut group);
        let instance_id = self.last_instance_id;
        let unwritten = VecDeque::new();
        self.members.insert(
            name,
            Member {
                group,
                instance_id,
                unwritten,
            },
        );
        for other in self.names() {
            if other != name && !self.cut.contains(&(name, other)) {
                self.link(name, other, true);
                self.link(other, name, true);
            }
        }
    }

    /// Wipes the disk of a stopped node.
    pub(super) fn wipe(&mut self, name: char) {
        self.disks.remove(&name);
    }

    /// Crashes a node, losing its unpersisted data.
    pub(super) fn crash(&mut self, name: char) {
        self.members.remove(&name);
        if self.paused.remove(&name).is_some() {
            self.close_pause(name);
        }
        for other in self.names() {
            self.link(other, name, false);
        }
    }

    /// Makes a node leave gracefully, then stops it.
    pub(super) fn stop(&mut self, name: char) {
        self.with_group(name, |group, now| group.leave(now));
        self.until("it has left", |net| {
            net.group(name).is_stopped().then_some(())
        });
        self.crash(name);
    }

    /// Whether a node reports that it is ready.
    pub(super) fn is_ready(&self, name: char) -> bool {
        let member = self.members.get(&name);
        member.is_some_and(|member| member.group.readiness() == Readiness::Ready)
    }

    /// Pauses a node (SIGSTOP). Its clock keeps running, and its events are queued.
    pub(super) fn pause(&mut self, name: char) {
        if self.members.contains_key(&name) && !self.paused.contains_key(&name) {
            self.paused.insert(name, VecDeque::new());
            self.pauses.push((name, self.now, None));
        }
    }

    /// Resumes a node, randomly running either its timers or its queued events first.
    pub(super) fn thaw(&mut self, name: char) {
        let Some(waiting) = self.paused.remove(&name) else {
            return;
        };
        self.close_pause(name);
        if self.random.below(2) == 0 {
            self.with_group(name, |group, now| group.wake(now));
        }
        for due in waiting {
            self.deliver(due);
        }
    }

    fn close_pause(&mut self, name: char) {
        let open = self.pauses.iter_mut().rev();
        if let Some((.., end)) = open.into_iter().find(|(member, ..)| *member == name) {
            *end = Some(self.now);
        }
    }

    /// The paused nodes.
    pub(super) fn paused(&self) -> Vec<char> {
        self.paused.keys().copied().collect()
    }

    fn link(&mut self, at: char, with: char, up: bool) {
        self.handle_event(Due::Linked { at, with, up });
    }

    /// Restarts a node with the same configuration.
    pub(super) fn restart(&mut self, name: char) {
        let voters = self.configured[&name].clone();
        self.start(name, voters);
    }

    /// Cuts the link between two nodes in both directions, and closes their connection.
    pub(super) fn partition(&mut self, a: char, b: char) {
        self.cut.extend([(a, b), (b, a)]);
        self.link(a, b, false);
        self.link(b, a, false);
    }

    pub(super) fn isolate(&mut self, name: char) {
        for other in self.names() {
            if other != name {
                self.partition(name, other);
            }
        }
    }

    /// Restores all links.
    pub(super) fn heal(&mut self) {
        for (a, b) in core::mem::take(&mut self.cut) {
            self.link(a, b, true);
        }
    }

    pub(super) fn names(&self) -> Vec<char> {
        self.members.keys().copied().collect()
    }

    pub(super) fn group(&self, name: char) -> &Group {
        &self.members[&name].group
    }

    /// Calls a node and performs its effects.
    pub(super) fn with_group(&mut self, name: char, action: impl FnOnce(&mut Group, Instant)) {
        let now = self.local(name);
        let Some(member) = self.members.get_mut(&name) else {
            return;
        };
        action(&mut member.group, now);
        let ready = member.group.ready();
        let claims = ready.claim_events.into_iter().map(Recorded::Claim);
        let leases = ready.lease_updates.into_iter();
        let claims = leases.map(Recorded::Lease).chain(claims);
        let logs = ready.diagnostics.into_iter().map(Recorded::Log);
        for report in ready.reports {
            let report = match report {
                Report::Lease { term, until } => {
                    let until = until.map(|until| self.global(name, until));
                    Report::Lease { term, until }
                }
                other => other,
            };
            self.seen.push((self.now, name, Recorded::Report(report)));
        }
        for watch in ready.ended_watches {
            let ended = Recorded::WatchEnded(watch.0);
            self.seen.push((self.now, name, ended));
        }
        for notice in ready.notices {
            self.seen.push((self.now, name, Recorded::Notice(notice)));
        }
        for disk in ready.writes {
            self.persist(name, disk);
        }
        for (to, bytes) in ready.messages {
            self.send(name, &to, bytes);
        }
        for (call, reply) in ready.answers {
            if let crate::Answer::Raft(reply) = reply {
                let reply = Recorded::Reply { call, reply };
                self.seen.push((self.now, name, reply));
            }
        }
        self.seen
            .extend(claims.chain(logs).map(|seen| (self.now, name, seen)));
    }

    fn send(&mut self, name: char, to: &NodeName, bytes: Vec<u8>) {
        let to = to.as_str().chars().next().unwrap();
        let lost = self.cut.contains(&(name, to)) || self.random.below(1000) < self.loss;
        // A message is lost if either node stops before it arrives.
        if let Some(receiver) = self.members.get(&to).filter(|_| !lost) {
            let instance_id = self.instance_id(name) + receiver.instance_id;
            let min = self.delay.as_micros() / 10;
            let spread = self.random.below(self.delay.as_micros() - min + 1);
            let at = self.now + Duration::from_micros(min + spread);
            let last = self.last.entry((name, to)).or_default();
            *last = at.max(*last);
            let at = *last;
            let from = name;
            self.plan(
                at,
                Due::Bytes {
                    from,
                    to,
                    bytes,
                    instance_id,
                },
            );
        }
    }

    fn persist(&mut self, name: char, disk: Disk) {
        let token = disk.write.token;
        let instance_id = self.instance_id(name);
        if let Some(member) = self.members.get_mut(&name) {
            member.unwritten.push_back(disk);
        }
        let delay = self.slow.get(&name).copied().unwrap_or(Duration::ZERO);
        self.plan(
            self.now + delay,
            Due::Written {
                at: name,
                token,
                instance_id,
            },
        );
    }

    fn instance_id(&self, name: char) -> u64 {
        self.members
            .get(&name)
            .map_or(0, |member| member.instance_id)
    }

    fn plan(&mut self, at: Instant, due: Due) {
        self.sequence += 1;
        self.due.insert((at, self.sequence), due);
    }

    /// Handles an event, unless its node or link is gone. A paused node gets it later.
    fn handle_event(&mut self, due: Due) {
        let instance_of = |name| {
            self.members
                .get(&name)
                .map_or(0, |member: &Member| member.instance_id)
        };
        let is_deliverable = match &due {
            Due::Bytes {
                from,
                to,
                instance_id,
                ..
            } => {
                instance_of(*from) + instance_of(*to) == *instance_id
                    && !self.cut.contains(&(*from, *to))
            }
            Due::Written {
                at, instance_id, ..
            } => instance_of(*at) == *instance_id,
            Due::Linked { .. } => true,
        };
        if !is_deliverable {
            return;
        }
        if let Due::Written { at, token, .. } = due {
            self.write(at, token);
        }
        match self.paused.get_mut(&due.at()) {
            Some(waiting) => waiting.push_back(due),
            None => self.deliver(due),
        }
    }

    fn deliver(&mut self, due: Due) {
        match due {
            Due::Bytes {
                from, to, bytes, ..
            } => self.with_group(to, |group, now| group.received(now, &node(from), &bytes)),
            Due::Written { at, token, .. } => {
                self.with_group(at, |group, now| group.persisted(now, token))
            }
            Due::Linked { at, with, up: true } => {
                self.with_group(at, |group, now| group.up(now, &node(with)))
            }
            Due::Linked { at, with, .. } => {
                self.with_group(at, |group, now| group.down(now, &node(with)))
            }
        }
    }

    /// Persists a node's writes up to this token.
    fn write(&mut self, at: char, token: PersistToken) {
        let Some(member) = self.members.get_mut(&at) else {
            return;
        };
        let is_due = |disk: &&Disk| disk.write.token <= token;
        let count = member.unwritten.iter().take_while(is_due).count();
        for disk in member.unwritten.drain(..count) {
            if let Some((_, stored)) = self.disks.get_mut(&at) {
                write(stored, disk);
            }
        }
    }

    /// Handles the next event, if it comes before `end`. Returns whether there was one.
    fn step(&mut self, end: Instant) -> bool {
        let first = self.due.keys().next().map(|&(at, _)| at);
        let woken = self
            .members
            .iter()
            .filter(|(name, _)| !self.paused.contains_key(name))
            .filter_map(|(&name, member)| Some((self.global(name, member.group.deadline()?), name)))
            .min();
        let woken = woken.map(|(at, name)| (at.max(self.now), name));
        match (first, woken) {
            (Some(at), woken) if at <= end && woken.is_none_or(|(wake, _)| at <= wake) => {
                self.now = self.now.max(at);
                if let Some((_, due)) = self.due.pop_first() {
                    self.handle_event(due);
                }
                true
            }
            (_, Some((at, name))) if at <= end => {
                self.now = at;
                self.with_group(name, |group, now| group.wake(now));
                true
            }
            _ => {
                self.now = end;
                false
            }
        }
    }

    pub(super) fn pass(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        while self.step(end) {}
    }

    /// Runs the network until `found` returns a value, for at most a minute.
    pub(super) fn until<T>(
        &mut self,
        description: &str,
        mut found: impl FnMut(&Self) -> Option<T>,
    ) -> T {
        let end = self.now + Duration::from_secs(60);
        loop {
            if let Some(found) = found(self) {
                return found;
            }
            assert!(
                self.step(end),
                "in a minute it was not so that {description}"
            );
        }
    }

    /// The node with a lease.
    pub(super) fn leader(&self) -> Option<char> {
        let mut leases = BTreeMap::new();
        for (_, name, output) in &self.seen {
            if let Recorded::Report(Report::Lease { until, .. }) = output {
                leases.insert(*name, *until);
            }
        }
        let now = self.now;
        let holds = |(&name, until): (&char, &Option<Instant>)| {
            (until.is_some_and(|until| until > now) && self.members.contains_key(&name))
                .then_some(name)
        };
        leases.iter().find_map(holds)
    }

    /// ID of the next call.
    pub(super) fn next_call(&self) -> CallId {
        CallId(self.calls + 1)
    }

    pub(super) fn request(&mut self, name: char, command: Command) -> CallId {
        self.request_with_timeout(name, command, Duration::from_secs(5))
    }

    pub(super) fn request_with_timeout(
        &mut self,
        name: char,
        command: Command,
        timeout: Duration,
    ) -> CallId {
        self.submit(
            name,
            Request { command, timeout },
            RequestOptions::default(),
        )
    }

    pub(super) fn submit(
        &mut self,
        name: char,
        request: Request,
        options: RequestOptions,
    ) -> CallId {
        self.calls += 1;
        let call = CallId(self.calls);

        self.with_group(name, |group, now| group.submit(now, call, request, options));
        call
    }

    pub(super) fn reply_to(&self, call_id: CallId) -> Option<Answer> {
        self.seen.iter().find_map(|(_, _, output)| match output {
            Recorded::Reply { call, reply } if *call == call_id => Some(reply.clone()),
            _ => None,
        })
    }

    /// Makes a call and waits for the reply.
    pub(super) fn call(&mut self, name: char, command: Command) -> Answer {
        let call = self.request(name, command);
        self.until("the call is answered", |net| net.reply_to(call))
    }

    pub(super) fn outputs(&self, name: char) -> impl Iterator<Item = &Recorded> {
        self.seen
            .iter()
            .filter(move |(_, member, _)| *member == name)
            .map(|(_, _, output)| output)
    }

    pub(super) fn stored_mut(&mut self, name: char) -> &mut Stored {
        &mut self.disks.get_mut(&name).unwrap().1
    }

    pub(super) fn stored(&self, name: char) -> &Stored {
        &self.disks[&name].1
    }
}

/// Applies a write to a disk.
fn write(stored: &mut Stored, disk: Disk) {
    if disk.clear {
        stored.restored = Default::default();
    }
    if disk.bootstrap.is_some() {
        stored.bootstrap = disk.bootstrap;
    }
    let Write {
        hard,
        committed,
        snapshot,
        purge,
        truncate,
        entries,
        ..
    } = disk.write;
    let restored = &mut stored.restored;
    restored.hard = hard.unwrap_or(restored.hard);
    restored.committed = committed;
    if snapshot.is_some() {
        restored.snapshot = snapshot;
    }
    restored.entries.retain(|entry| entry.index > purge);
    let from = entries
        .first()
        .map(|entry| entry.index)
        .into_iter()
        .chain(truncate)
        .min();
    if let Some(from) = from {
        restored.entries.retain(|entry| entry.index < from);
    }
    restored.entries.extend(entries);
}

/// The followers among `a`, `b` and `c`.
pub(super) fn followers(leader: char) -> [char; 2] {
    match leader {
        'a' => ['b', 'c'],
        'b' => ['a', 'c'],
        _ => ['a', 'b'],
    }
}

pub(super) fn put(key: &str, value: &str) -> Command {
    Command::Put {
        key: key.as_bytes().to_vec(),
        value: value.as_bytes().into(),
        expect: Expect::Anything,
    }
}

pub(super) fn get(key: &str, read: Read) -> Command {
    Command::Get {
        key: key.as_bytes().to_vec(),
        read,
    }
}

pub(super) fn acquire(name: &str, pid: &str) -> Command {
    Command::Acquire {
        kind: Kind::Lock,
        name: name.as_bytes().to_vec(),
        value: pid.as_bytes().into(),
        ttl: None,
        pid: pid.as_bytes().into(),
        wait: false,
    }
}

/// A request for a lock that waits until the lock is free.
pub(super) fn wait_for(name: &str, pid: &str) -> Command {
    let mut command = acquire(name, pid);
    if let Command::Acquire { wait, .. } = &mut command {
        *wait = true;
    }
    command
}

/// A lock request with a TTL of `millis` milliseconds.
pub(super) fn acquire_for(name: &str, pid: &str, millis: u64) -> Command {
    let mut command = acquire(name, pid);
    if let Command::Acquire { ttl, .. } = &mut command {
        *ttl = Some(Duration::from_millis(millis));
    }
    command
}

pub(super) fn release(name: &str, token: Index) -> Command {
    Command::Release {
        kind: Kind::Lock,
        name: name.as_bytes().to_vec(),
        token,
    }
}

pub(super) fn holder(name: &str) -> Command {
    Command::Holder {
        kind: Kind::Lock,
        name: name.as_bytes().to_vec(),
        read: Read::Linear,
    }
}

pub(super) fn pid(text: &str) -> Arc<[u8]> {
    text.as_bytes().into()
}

/// Extracts the index from a successful reply.
pub(super) fn done(reply: Answer) -> Index {
    match reply {
        Answer::Done(index) => index,
        other => panic!("not done: {other:?}"),
    }
}

/// Extracts the value from a reply, as text.
pub(super) fn text(reply: Answer) -> Option<alloc::string::String> {
    match reply {
        Answer::Value(stored) => {
            stored.map(|stored| alloc::string::String::from_utf8(stored.value.to_vec()).unwrap())
        }
        other => panic!("no value: {other:?}"),
    }
}
