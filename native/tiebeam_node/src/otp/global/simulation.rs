//! Simulates a cluster of state machines in virtual time, modelling connections, processes and
//! monitors without sockets.
//!
//! The seed determines all latencies, dials and faults. `TIEBEAM_SEED` replays one run. Nothing is
//! logged, so `RUST_LOG` has no effect; [`World::trace`] prints each node's events.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use tiebeam_core::{Instant, Random};
use tiebeam_wire::{Atom, Pid, Term};

use super::machine::{Action, Actor, CallId, Event, Machine, RequestId, Settings, Watch};
use super::messages::{Message, NameEntry, NameServerRequest, VERSION, default_method};
use super::names::{Conflict, Verdict};
use super::registrar::{Change, Outcome};

/// The pids of each node's three `global` processes. Other processes have higher numbers.
const NAME_SERVER: u32 = 1;
const LOCKER: u32 = 2;
const REGISTRAR: u32 = 3;

/// Maximum message latency, in milliseconds.
const LATENCY: u64 = 5;

/// A packet on a link.
#[derive(Clone, Debug)]
enum Packet {
    /// A message to the name server.
    Named(Term),
    /// A message to a process.
    Direct(Pid, Term),
    Call(Actor, CallId, NameServerRequest),
    Reply(Actor, CallId, Term),
    Monitor(Watch, Pid),
    Demonitor(Watch),
    Down(Watch),
}

#[derive(Debug)]
enum SimEvent {
    /// A node handles an event, if it is still alive.
    Step(usize, Event),
    /// A packet arrives, if the link is still the one it was sent over.
    Arrive {
        from: usize,
        to: usize,
        link: u64,
        packet: Packet,
    },
    /// A dial has succeeded.
    LinkUp(usize, usize),
    /// One side detects that a link has closed.
    SideDown {
        at: usize,
        other: usize,
        link: u64,
    },
    DialFailed(usize, usize),
    Resolve(usize, Atom, i64, Vec<Conflict>),
    Fault(Fault),
}

/// An event from outside the cluster.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    Dial(usize, usize),
    Register(usize, Term),
    /// A node crashes, dropping all its connections.
    Kill(usize),
    /// A node stops gracefully.
    Stop(usize),
    /// A connection closes.
    Cut(usize, usize),
    /// The process with this name exits.
    KillNamed(Term),
    /// A node receives a stale hello from an earlier connection.
    LateHello(usize, usize),
}

#[derive(Debug, Default)]
struct Link {
    number: u64,
    /// Arrival time of the last packet in each direction, used to preserve ordering.
    last: [u64; 2],
    /// Whether each side still considers the link up.
    sides: [bool; 2],
    /// Whether the link has closed. Each side detects this after a delay.
    closing: bool,
}

struct Member {
    machine: Machine,
    alive: bool,
    processes: BTreeSet<u32>,
    /// This node's monitors and their targets.
    watching: BTreeMap<Watch, Pid>,
    /// Other nodes' monitors on local processes.
    watched: Vec<(usize, Watch, Pid)>,
    calls: BTreeMap<CallId, (Actor, usize)>,
    callers: BTreeMap<RequestId, (usize, Actor, CallId)>,
    /// Packets queued until a link is up.
    queued: BTreeMap<usize, Vec<Packet>>,
    dialling: BTreeSet<usize>,
    connect_requests: Vec<usize>,
    last_request_id: u64,
    next_process: u32,
    woken_at: Option<u64>,
    pub(super) outcomes: Vec<Outcome>,
}

/// A cluster.
pub(super) struct World {
    pub(super) now: u64,
    random: Random,
    members: Vec<Member>,
    links: BTreeMap<(usize, usize), Link>,
    last_link: u64,
    queue: BinaryHeap<Reverse<(u64, u64)>>,
    events: BTreeMap<u64, SimEvent>,
    sequence: u64,
    pub(super) trace: bool,
}

fn key(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

fn side(a: usize, b: usize) -> usize {
    usize::from(a > b)
}

impl World {
    pub(super) fn new(seed: u64, count: usize, rejoin: bool) -> Self {
        let mut random = Random::from_seed(seed);
        let mut names: Vec<usize> = (0..count).collect();
        // The names are in random order, so that the coordinator is not always the same member.
        for i in (1..count).rev() {
            names.swap(i, random.below(i as u64 + 1) as usize);
        }
        let members = names.into_iter().enumerate().map(|(index, name)| {
            let node = Atom::new(&format!("n{name}@sim")).expect("short");
            let pid = |id| Pid {
                node: node.clone(),
                id,
                serial: 0,
                creation: 7,
            };
            let machine = Machine::new(Settings {
                name_server: pid(NAME_SERVER),
                locker: pid(LOCKER),
                registrar: pid(REGISTRAR),
                connect_all: true,
                prevent_overlapping_partitions: true,
                rejoin,
                creation: index as i64,
                seed: random.bits(),
                node,
            });
            Member {
                machine,
                alive: true,
                processes: BTreeSet::from([NAME_SERVER, LOCKER, REGISTRAR]),
                watching: BTreeMap::new(),
                watched: Vec::new(),
                calls: BTreeMap::new(),
                callers: BTreeMap::new(),
                queued: BTreeMap::new(),
                dialling: BTreeSet::new(),
                connect_requests: Vec::new(),
                last_request_id: 0,
                next_process: 100,
                woken_at: None,
                outcomes: Vec::new(),
            }
        });
        let members = members.collect();
        Self {
            now: 0,
            random,
            members,
            links: BTreeMap::new(),
            last_link: 0,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            sequence: 0,
            trace: std::env::var_os("TIEBEAM_TRACE").is_some(),
        }
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(super) fn node(&self, at: usize) -> &Atom {
        &self.members[at].machine.config.node
    }

    fn index(&self, node: &Atom) -> Option<usize> {
        (0..self.members.len()).find(|&at| self.node(at) == node)
    }

    pub(super) fn fault(&mut self, at: u64, fault: Fault) {
        self.schedule(at, SimEvent::Fault(fault));
    }

    fn schedule(&mut self, at: u64, event: SimEvent) {
        self.sequence += 1;
        self.queue.push(Reverse((at, self.sequence)));
        self.events.insert(self.sequence, event);
    }

    /// Advances virtual time to `until`.
    pub(super) fn run(&mut self, until: u64) {
        while let Some(&Reverse((at, sequence))) = self.queue.peek() {
            if at > until {
                break;
            }
            self.queue.pop();
            self.now = at;
            if let Some(event) = self.events.remove(&sequence) {
                self.handle_event(event);
            }
        }
        self.now = until;
    }

    fn handle_event(&mut self, event: SimEvent) {
        match event {
            SimEvent::Step(at, event) => self.step(at, event),
            SimEvent::Arrive {
                from,
                to,
                link,
                packet,
            } => {
                let current = self.links.get(&key(from, to));
                let open = current.is_some_and(|l| l.number == link && l.sides[side(to, from)]);
                if open && self.members[to].alive {
                    self.arrive(from, to, packet);
                }
            }
            SimEvent::LinkUp(a, b) => self.link_up(a, b),
            SimEvent::SideDown { at, other, link } => self.side_down(at, other, link),
            SimEvent::DialFailed(from, to) => self.dial_failed(from, to),
            SimEvent::Resolve(at, node, my_tag, conflicts) => {
                let mut verdicts = Vec::new();
                for Conflict { theirs, ours } in conflicts {
                    verdicts.push(self.resolve(at, &theirs.pid, &ours.pid));
                }
                let event = Event::Resolved {
                    node,
                    my_tag,
                    verdicts,
                };
                self.step(at, event);
            }
            SimEvent::Fault(fault) => self.inject(fault),
        }
    }

    /// Resolves a conflict like `random_exit_name`.
    fn resolve(&mut self, at: usize, theirs: &Pid, ours: &Pid) -> Verdict {
        let Some(owner) = self.index(&ours.node) else {
            return Verdict::Failed;
        };
        if owner != at && !self.has_link(at, owner) {
            return Verdict::Failed;
        }
        let (winner, loser) = match theirs.node < ours.node {
            true => (theirs, ours),
            false => (ours, theirs),
        };
        let (winner, loser) = (winner.clone(), loser.clone());
        self.kill_process(&loser);
        Verdict::Replied(Term::from(winner))
    }

    fn inject(&mut self, fault: Fault) {
        if self.trace {
            println!("{:>7} {fault:?}", self.now);
        }
        match fault {
            Fault::Dial(from, to) => self.dial(from, to),
            Fault::Register(at, name) => {
                let member = &mut self.members[at];
                if !member.alive {
                    return;
                }
                let id = member.next_process;
                member.next_process += 1;
                member.processes.insert(id);
                member.last_request_id += 1;
                let request_id = RequestId(member.last_request_id);
                let pid = Pid {
                    id,
                    ..member.machine.config.locker.clone()
                };
                let change = Change::Register(NameEntry {
                    name,
                    pid,
                    method: default_method(),
                });
                self.step(at, Event::Change { request_id, change });
            }
            Fault::Kill(at) => {
                self.members[at].alive = false;
                self.drop_links(at);
            }
            Fault::Stop(at) => {
                self.step(at, Event::Stopping);
                self.drop_links(at);
            }
            Fault::Cut(a, b) => self.close_link(a, b),
            Fault::KillNamed(name) => {
                let has_name = |member: &Member| member.machine.names.pid(&name).cloned();
                if let Some(pid) = self.members.iter().find_map(has_name) {
                    self.kill_process(&pid);
                }
            }
            Fault::LateHello(from, to) => {
                let config = &self.members[from].machine.config;
                let hello = Message::InitConnect {
                    version: VERSION,
                    tag: Term::from(-1),
                    node: config.node.clone(),
                    locker: config.locker.clone(),
                };
                let packet = Packet::Named(hello.to_term(VERSION));
                self.transmit(from, to, packet);
            }
        }
    }

    fn drop_links(&mut self, at: usize) {
        for other in 0..self.members.len() {
            if other != at {
                self.close_link(at, other);
            }
        }
    }

    // ---- links

    fn has_link(&self, at: usize, other: usize) -> bool {
        let link = self.links.get(&key(at, other));
        link.is_some_and(|link| link.sides[side(at, other)])
    }

    fn dial(&mut self, from: usize, to: usize) {
        if from == to || self.has_link(from, to) {
            return self.notify_connected(from, to, true);
        }
        if !self.members[from].dialling.insert(to) {
            return;
        }
        let at = self.now + 1 + self.random.below(10);
        self.schedule(at, SimEvent::LinkUp(from, to));
    }

    fn link_up(&mut self, a: usize, b: usize) {
        if !self.members[a].dialling.contains(&b) {
            return;
        }
        if !self.members[a].alive || !self.members[b].alive {
            return self.schedule(self.now + 1, SimEvent::DialFailed(a, b));
        }
        match self.links.get(&key(a, b)) {
            Some(link) if link.sides == [true, true] && !link.closing => {
                self.members[a].dialling.remove(&b);
                return self.notify_connected(a, b, true);
            }
            // One side still has the old link: its nodedown must come before the nodeup.
            Some(link) if link.sides != [false, false] => {
                return self.schedule(self.now + 3, SimEvent::LinkUp(a, b));
            }
            _ => {}
        }
        self.last_link += 1;
        let link = Link {
            number: self.last_link,
            last: [self.now; 2],
            sides: [true, true],
            closing: false,
        };
        self.links.insert(key(a, b), link);
        for (at, other) in [(a, b), (b, a)] {
            self.members[at].dialling.remove(&other);
            // Queued packets are sent before the node gets its nodeup.
            for packet in self.members[at].queued.remove(&other).unwrap_or_default() {
                self.transmit(at, other, packet);
            }
        }
        for (at, other) in [(a, b), (b, a)] {
            let up = Event::NodeUp(self.node(other).clone());
            let delay = self.random.below(3);
            self.schedule(self.now + delay, SimEvent::Step(at, up));
            if let Some(link) = self.links.get_mut(&key(a, b)) {
                let direction = side(at, other);
                link.last[direction] = link.last[direction].max(self.now + delay);
            }
            self.notify_connected(at, other, true);
        }
    }

    fn dial_failed(&mut self, from: usize, to: usize) {
        self.members[from].dialling.remove(&to);
        for packet in self.members[from].queued.remove(&to).unwrap_or_default() {
            let event = match packet {
                Packet::Call(actor, call, _) => {
                    self.members[from].calls.remove(&call);
                    Event::Reply {
                        from: actor,
                        call,
                        reply: None,
                    }
                }
                Packet::Monitor(watch, _)
                    if self.members[from].watching.remove(&watch).is_some() =>
                {
                    Event::Down(watch)
                }
                _ => continue,
            };
            self.step(from, event);
        }
        self.notify_connected(from, to, false);
    }

    fn notify_connected(&mut self, at: usize, other: usize, up: bool) {
        let waiting = &mut self.members[at].connect_requests;
        if let Some(found) = waiting.iter().position(|&target| target == other) {
            waiting.remove(found);
            let node = self.node(other).clone();
            let event = Event::Connected { node, up };
            self.schedule(self.now, SimEvent::Step(at, event));
        }
    }

    /// Closes a connection. Each side detects this after a delay.
    fn close_link(&mut self, a: usize, b: usize) {
        let Some(link) = self.links.get_mut(&key(a, b)) else {
            return;
        };
        if link.closing {
            return;
        }
        link.closing = true;
        let number = link.number;
        for (at, other) in [(a, b), (b, a)] {
            let delay = 3 + self.random.below(LATENCY);
            let down = SimEvent::SideDown {
                at,
                other,
                link: number,
            };
            self.schedule(self.now + delay, down);
        }
    }

    fn side_down(&mut self, at: usize, other: usize, number: u64) {
        let Some(link) = self.links.get_mut(&key(at, other)) else {
            return;
        };
        if link.number != number {
            return;
        }
        link.sides[side(at, other)] = false;
        let member = &mut self.members[at];
        if !member.alive {
            return;
        }
        member.watched.retain(|(watcher, _, _)| *watcher != other);
        member.callers.retain(|_, (caller, _, _)| *caller != other);
        let node = self.node(other).clone();
        let member = &mut self.members[at];
        let lost: Vec<Watch> = member
            .watching
            .iter()
            .filter(|(_, pid)| pid.node == node)
            .map(|(watch, _)| *watch)
            .collect();
        let unanswered: Vec<(CallId, Actor)> = member
            .calls
            .iter()
            .filter(|(_, (_, to))| *to == other)
            .map(|(call, (actor, _))| (*call, *actor))
            .collect();
        for watch in lost {
            self.members[at].watching.remove(&watch);
            self.step(at, Event::Down(watch));
        }
        for (call, from) in unanswered {
            self.members[at].calls.remove(&call);
            let reply = None;
            self.step(at, Event::Reply { from, call, reply });
        }
        self.step(at, Event::NodeDown(node));
    }

    // ---- packets

    /// Sends a packet over the link, or as soon as there is one.
    fn post(&mut self, from: usize, to: usize, packet: Packet) {
        if self.has_link(from, to) {
            self.transmit(from, to, packet);
        } else {
            self.members[from]
                .queued
                .entry(to)
                .or_default()
                .push(packet);
            self.dial(from, to);
        }
    }

    fn transmit(&mut self, from: usize, to: usize, packet: Packet) {
        let latency = self.random.below(LATENCY);
        let Some(link) = self.links.get_mut(&key(from, to)) else {
            return;
        };
        if link.closing {
            return;
        }
        let direction = side(to, from);
        let at = (self.now + latency).max(link.last[direction]);
        link.last[direction] = at;
        let link = link.number;
        self.schedule(
            at,
            SimEvent::Arrive {
                from,
                to,
                link,
                packet,
            },
        );
    }

    fn arrive(&mut self, from: usize, to: usize, packet: Packet) {
        match packet {
            Packet::Named(message) => {
                let message = message_of(message);
                self.step(to, Event::Received(message));
            }
            Packet::Direct(pid, message) => {
                assert_eq!(pid.id, LOCKER, "only lockers are sent to");
                let message = Message::from_plain(message).expect("well formed");
                self.step(to, Event::LockerReceived(message));
            }
            Packet::Call(actor, call, request) => {
                let id = match actor {
                    Actor::NameServer => NAME_SERVER,
                    Actor::Locker => LOCKER,
                    Actor::Registrar => REGISTRAR,
                };
                let caller = Pid {
                    id,
                    ..self.members[from].machine.config.locker.clone()
                };
                let member = &mut self.members[to];
                member.last_request_id += 1;
                let request_id = RequestId(member.last_request_id);
                member.callers.insert(request_id, (from, actor, call));
                // Round-trip the request through its encoding, because real nodes would drop one
                // that fails to decode.
                let request = NameServerRequest::from_term(request.to_term()).expect("well formed");
                let event = Event::Request {
                    request_id,
                    from: caller,
                    request,
                };
                self.step(to, event);
            }
            Packet::Reply(actor, call, reply) => {
                if self.members[to].calls.remove(&call).is_some() {
                    let event = Event::Reply {
                        from: actor,
                        call,
                        reply: Some(reply),
                    };
                    self.step(to, event);
                }
            }
            Packet::Monitor(watch, pid) => {
                if self.members[to].processes.contains(&pid.id) {
                    self.members[to].watched.push((from, watch, pid));
                } else {
                    self.transmit(to, from, Packet::Down(watch));
                }
            }
            Packet::Demonitor(watch) => self.members[to]
                .watched
                .retain(|(watcher, other, _)| (*watcher, *other) != (from, watch)),
            Packet::Down(watch) => {
                if self.members[to].watching.remove(&watch).is_some() {
                    self.step(to, Event::Down(watch));
                }
            }
        }
    }

    fn kill_process(&mut self, pid: &Pid) {
        let Some(at) = self.index(&pid.node) else {
            return;
        };
        if !self.members[at].processes.remove(&pid.id) {
            return;
        }
        let (removed, retained) = std::mem::take(&mut self.members[at].watched)
            .into_iter()
            .partition(|(_, _, watched)| watched == pid);
        self.members[at].watched = retained;
        let removed: Vec<(usize, Watch, Pid)> = removed;
        for (watcher, watch, _) in removed {
            if watcher == at {
                if self.members[at].watching.remove(&watch).is_some() {
                    self.schedule(self.now, SimEvent::Step(at, Event::Down(watch)));
                }
            } else {
                self.transmit(at, watcher, Packet::Down(watch));
            }
        }
    }

    // ---- machines

    fn step(&mut self, at: usize, event: Event) {
        if !self.members[at].alive {
            return;
        }
        if self.trace && event != Event::Woke {
            println!("{:>7} {} {event:?}", self.now, self.node(at));
        }
        let now = Instant::from_millis(self.now);
        let actions = self.members[at].machine.step(now, event);
        for action in actions {
            self.act(at, action);
        }
        let deadline = self.members[at].machine.deadline();
        if let Some(deadline) = deadline.map(|at| at.as_micros().div_ceil(1000)) {
            let wake = deadline.max(self.now);
            if self.members[at].woken_at != Some(wake) {
                self.members[at].woken_at = Some(wake);
                self.schedule(wake, SimEvent::Step(at, Event::Woke));
            }
        }
    }

    fn act(&mut self, at: usize, action: Action) {
        match action {
            Action::Cast {
                node,
                message,
                connect,
                ..
            } => {
                let Some(to) = self.index(&node) else { return };
                assert_ne!(to, at, "a machine does not write to itself");
                if connect || self.has_link(at, to) {
                    self.post(at, to, Packet::Named(message));
                }
            }
            Action::Send { to, message, .. } => {
                if let Some(index) = self.index(&to.node) {
                    self.post(at, index, Packet::Direct(to, message));
                }
            }
            Action::Call {
                call,
                from,
                node,
                request,
                connect,
            } => {
                let to = self.index(&node).expect("known");
                if !connect && !self.has_link(at, to) {
                    let reply = None;
                    let event = Event::Reply { from, call, reply };
                    return self.schedule(self.now, SimEvent::Step(at, event));
                }
                self.members[at].calls.insert(call, (from, to));
                self.post(at, to, Packet::Call(from, call, request));
            }
            Action::Reply { request_id, reply } => {
                if let Some((caller, actor, call)) = self.members[at].callers.remove(&request_id) {
                    self.transmit(at, caller, Packet::Reply(actor, call, reply));
                }
            }
            Action::Changed { outcome, .. } => self.members[at].outcomes.push(outcome),
            Action::Watch { watch, pid } => {
                self.members[at].watching.insert(watch, pid.clone());
                let Some(to) = self.index(&pid.node) else {
                    return;
                };
                if to != at {
                    return self.post(at, to, Packet::Monitor(watch, pid));
                }
                if self.members[at].processes.contains(&pid.id) {
                    self.members[at].watched.push((at, watch, pid));
                } else {
                    self.members[at].watching.remove(&watch);
                    self.schedule(self.now, SimEvent::Step(at, Event::Down(watch)));
                }
            }
            Action::Unwatch { watch } => {
                let Some(pid) = self.members[at].watching.remove(&watch) else {
                    return;
                };
                let Some(to) = self.index(&pid.node) else {
                    return;
                };
                if to == at {
                    self.members[at]
                        .watched
                        .retain(|(watcher, other, _)| (*watcher, *other) != (at, watch));
                } else if self.has_link(at, to) {
                    self.transmit(at, to, Packet::Demonitor(watch));
                }
            }
            Action::Connect { node } => {
                let to = self.index(&node).expect("known");
                self.members[at].connect_requests.push(to);
                self.dial(at, to);
            }
            Action::Disconnect { node } => {
                if let Some(to) = self.index(&node) {
                    self.close_link(at, to);
                }
            }
            Action::Resolve {
                node,
                my_tag,
                conflicts,
            } => {
                let time = self.now + 1 + self.random.below(2 * LATENCY);
                self.schedule(time, SimEvent::Resolve(at, node, my_tag, conflicts));
            }
            Action::NameChanged { .. } | Action::Locked { .. } => {}
        }
    }

    // ---- invariants after the cluster has settled

    /// Asserts that no live node holds or awaits a lock.
    pub(super) fn assert_no_locks(&self, context: &str) {
        for member in self.members.iter().filter(|member| member.alive) {
            let machine = &member.machine;
            let (node, locks, locker) = (&machine.config.node, &machine.locks, &machine.locker);
            assert!(locks.is_empty(), "{context}: {node} has locks: {locks:?}");
            assert!(!locker.is_locking(), "{context}: {node} locks: {locker:?}");
            let waiting = machine.waiting_changes();
            assert_eq!(waiting, 0, "{context}: {node} has changes to make");
        }
    }

    /// Whether some node knows another one that does not know it.
    pub(super) fn half_known(&self) -> bool {
        let alive = || self.members.iter().filter(|member| member.alive);
        let knows = |one: &Member, other: &Member| {
            let other = &other.machine.config.node;
            one.machine.known.contains_key(other)
        };
        alive().any(|one| alive().any(|other| knows(one, other) != knows(other, one)))
    }

    /// Asserts that every live node is idle, with no locks, sessions or pending work.
    pub(super) fn assert_at_rest(&self, context: &str) {
        self.assert_no_locks(context);
        for member in self.members.iter().filter(|member| member.alive) {
            let machine = &member.machine;
            let (node, sessions) = (&machine.config.node, &machine.sessions);
            assert!(
                sessions.is_empty(),
                "{context}: {node} has sessions: {sessions:?}"
            );
        }
    }

    /// Returns the partitions of live nodes. Asserts that the nodes in each know exactly each
    /// other, and have the same names.
    pub(super) fn groups(&self, context: &str) -> Vec<BTreeSet<usize>> {
        let mut groups: Vec<BTreeSet<usize>> = Vec::new();
        for at in (0..self.members.len()).filter(|&at| self.members[at].alive) {
            let known = self.members[at].machine.known.keys();
            let mut group: BTreeSet<usize> = known.filter_map(|node| self.index(node)).collect();
            group.insert(at);
            for &other in &group {
                assert!(
                    other == at || self.has_link(at, other),
                    "{context}: {} knows {} without a connection",
                    self.node(at),
                    self.node(other)
                );
            }
            for other in (0..self.members.len()).filter(|other| !group.contains(other)) {
                assert!(
                    !self.has_link(at, other),
                    "{context}: {} is connected with {}, which it does not know",
                    self.node(at),
                    self.node(other)
                );
            }
            match groups.iter().find(|other| other.contains(&at)) {
                Some(other) => assert_eq!(*other, group, "{context}: partitions overlap"),
                None => groups.push(group),
            }
        }
        let total: usize = groups.iter().map(BTreeSet::len).sum();
        let alive = self.members.iter().filter(|member| member.alive).count();
        assert_eq!(total, alive, "{context}: partitions overlap: {groups:?}");
        for group in &groups {
            let mut tables = group.iter().map(|&at| (at, self.names(at)));
            let (_, first) = tables.next().expect("not empty");
            for (at, table) in tables {
                assert_eq!(
                    first,
                    table,
                    "{context}: the names on {} differ",
                    self.node(at)
                );
            }
            for (name, pid) in first {
                let owner = self.index(&pid.node).expect("a node of this world");
                assert!(
                    group.contains(&owner) && self.members[owner].processes.contains(&pid.id),
                    "{context}: {name} is the name of a dead process"
                );
            }
        }
        groups
    }

    /// Returns a node's name table.
    pub(super) fn names(&self, at: usize) -> BTreeMap<String, Pid> {
        let names = self.members[at].machine.names.all().into_iter();
        names
            .map(|entry| (entry.name.to_string(), entry.pid))
            .collect()
    }

    pub(super) fn outcomes(&self, at: usize) -> &[Outcome] {
        &self.members[at].outcomes
    }
}

/// Decodes a message from the term that a real node would send.
fn message_of(term: Term) -> Message {
    match term {
        Term::Tuple(mut elements) if elements[0].is_atom("$gen_cast") => {
            let cast = elements.pop().expect("a cast has two elements");
            Message::from_cast(cast)
                .expect("well formed")
                .expect("known")
        }
        plain => Message::from_plain(plain).expect("well formed"),
    }
}
