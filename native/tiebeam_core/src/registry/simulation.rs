//! Deterministic, seeded simulation of many registries in virtual time. The network delays and
//! drops messages, and partitions. Nodes crash, restart, or restart only their registry. Processes
//! register, conflict, join, leave and exit.
//!
//! A run has two phases. While faults are injected, safety properties are checked after every step.
//! Then the network heals, crashed nodes restart, and all tables must converge. Each property has
//! its own file in `simulation/`.
//!
//! Replay:
//!
//! ```text
//! TIEBEAM_SEED=42 cargo test -p tiebeam_core registry::simulation::manual_replay -- \
//!     --ignored --nocapture
//! ```

mod balance;
mod host;
mod one_owner;
mod ownership;
mod rejoin;
mod replacement;
mod same_tables;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use std::println;

use super::*;
use crate::random::Random;
use crate::ready::{Question, Task};
use host::Host;

/// Event counts for one or more runs, used to detect vacuous runs.
#[derive(Debug, Default, Clone, Copy)]
struct Counts {
    steps: u64,
    done: u64,
    name_taken: u64,
    lost: u64,
    promoted: u64,
    resolver_calls: u64,
    kept_neither: u64,
    queries: u64,
    freed_by_query: u64,
    comparisons: u64,
    wants: u64,
    purged: u64,
    renewed: u64,
    crashed: u64,
    late: u64,
    names: u64,
    members: u64,
    claimed: u64,
    crossed_claims: u64,
    replaced: u64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Workload {
    Plain,
    /// A third of the registrations replace, and the nodes' clocks differ.
    Replacing(Option<mutation::Mutation>),
}

struct World {
    random: Random,
    now: Instant,
    hosts: Vec<Host>,
    queue: BTreeMap<(Instant, u64), SimEvent>,
    sequence: u64,
    /// The link of each connected pair, with the smaller number first.
    links: BTreeMap<(usize, usize), u64>,
    last_link: u64,
    /// When the last bytes in one direction of a link arrive.
    arrivals: BTreeMap<(u64, usize), Instant>,
    cuts: Vec<(usize, usize)>,
    /// Message loss rate, in thousandths.
    loss: u64,
    faults_stopped: bool,
    counts: Counts,
    sent: u64,
    verbose: bool,
    /// When a table last changed.
    changed: Instant,
    /// Whether to check safety properties after every step. The cost grows with the number of
    /// acknowledged entries.
    watch: bool,
    workload: Workload,
    replacements: replacement::History,
    /// The last replaced holder of each name, and when it lost the name.
    last_replaced: BTreeMap<Key, (Arc<[u8]>, Instant)>,
}

#[derive(Debug)]
enum SimEvent {
    Deliver {
        link: u64,
        from: usize,
        to: usize,
        bytes: Vec<u8>,
        /// Whether the bytes arrive even if their connection is gone.
        late: bool,
    },
    /// A node notices a new connection, if it is still there.
    Up {
        at: usize,
        peer: usize,
        link: u64,
    },
    /// A node notices the loss of a connection, if it has no newer one.
    Down {
        at: usize,
        peer: usize,
        link: u64,
    },
    /// Runs a driver turn, unless the registry has restarted.
    Wake {
        at: usize,
        instance_id: u64,
    },
    Exited {
        at: usize,
        instance_id: u64,
        pid: Arc<[u8]>,
    },
    Resolved {
        at: usize,
        instance_id: u64,
        id: u64,
        keep: Keep,
    },
    /// The driver reports a name that a caller claimed directly in the table.
    Claimed {
        at: usize,
        instance_id: u64,
        key: Key,
    },
    Client,
    Fault,
}

impl World {
    fn new(seed: u64, verbose: bool) -> Self {
        Self::with(seed, verbose, Workload::Plain)
    }

    fn with(seed: u64, verbose: bool, workload: Workload) -> Self {
        let mut random = Random::from_seed(seed);
        let count = 2 + random.below(4) as usize;
        let log = [0, 2, 8, 64, MAX_LOG][random.below(5) as usize];
        let work_per_step = [1, 3, 1024][random.below(3) as usize];
        let keep_down =
            [Duration::from_secs(1), Duration::from_secs(900)][random.below(2) as usize];
        let limits = Limits {
            log,
            work_per_step,
            keep_down,
            ..Limits::default()
        };
        let mut world = Self {
            loss: random.below(100),
            random,
            now: Instant::ZERO,
            hosts: (0..count)
                .map(|number| Host::new(number, limits.clone()))
                .collect(),
            queue: BTreeMap::new(),
            sequence: 0,
            links: BTreeMap::new(),
            last_link: 0,
            arrivals: BTreeMap::new(),
            cuts: Vec::new(),
            faults_stopped: false,
            counts: Counts::default(),
            sent: 0,
            verbose,
            changed: Instant::ZERO,
            watch: true,
            workload,
            replacements: BTreeMap::new(),
            last_replaced: BTreeMap::new(),
        };
        if let Workload::Replacing(mutation) = workload {
            for host in &mut world.hosts {
                host.mutation = mutation;
                host.clock_offset = world.random.below(60_000_000);
            }
        }
        for a in 0..count {
            world.start(a);
        }
        world.schedule(50, SimEvent::Client);
        world.schedule(500, SimEvent::Fault);
        world
    }

    fn log(&self, message: impl FnOnce() -> String) {
        if self.verbose {
            println!("{} {}", self.now, message());
        }
    }

    /// Schedules an event within `millis` milliseconds.
    fn schedule(&mut self, millis: u64, event: SimEvent) {
        let at = self.now + Duration::from_micros(self.random.below(millis * 1000) + 1);
        self.at(at, event);
    }

    fn at(&mut self, at: Instant, event: SimEvent) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), event);
    }

    fn start(&mut self, node: usize) {
        self.hosts[node].start();
        for other in 0..self.hosts.len() {
            self.connect(node, other);
        }
    }

    fn connect(&mut self, a: usize, b: usize) {
        let pair = (a.min(b), a.max(b));
        let run = self.hosts[a].runs() && self.hosts[b].runs();
        if a == b || !run || self.cuts.contains(&pair) || self.links.contains_key(&pair) {
            return;
        }
        self.last_link += 1;
        let link = self.last_link;
        self.links.insert(pair, link);
        self.schedule(
            300,
            SimEvent::Up {
                at: a,
                peer: b,
                link,
            },
        );
        self.schedule(
            300,
            SimEvent::Up {
                at: b,
                peer: a,
                link,
            },
        );
    }

    fn disconnect(&mut self, a: usize, b: usize) {
        let pair = (a.min(b), a.max(b));
        if let Some(link) = self.links.remove(&pair) {
            self.schedule(
                2000,
                SimEvent::Down {
                    at: a,
                    peer: b,
                    link,
                },
            );
            self.schedule(
                2000,
                SimEvent::Down {
                    at: b,
                    peer: a,
                    link,
                },
            );
        }
    }

    fn crash(&mut self, node: usize) {
        for other in 0..self.hosts.len() {
            self.disconnect(node, other);
        }
        self.hosts[node].crash();
        self.counts.crashed += 1;
    }

    fn run(&mut self) {
        self.until(Instant::from_millis(20_000));
        self.log(|| "calm".into());
        self.faults_stopped = true;
        self.loss = 0;
        self.cuts.clear();
        for node in 0..self.hosts.len() {
            if !self.hosts[node].runs() {
                self.hosts[node].start();
            }
        }
        for a in 0..self.hosts.len() {
            for b in 0..a {
                self.connect(a, b);
            }
        }
        self.until(Instant::from_millis(80_000));
        self.check_quiet();
    }

    fn until(&mut self, end: Instant) {
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > end {
                break;
            }
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.handle_event(event);
        }
        self.now = end;
    }

    fn handle_event(&mut self, event: SimEvent) {
        let mut out = Ready::default();
        let now = self.now;
        let node = match event {
            SimEvent::Deliver {
                link,
                from,
                to,
                bytes,
                late,
            } => {
                let pair = (from.min(to), from.max(to));
                if self.links.get(&pair) != Some(&link) {
                    if !late {
                        return;
                    }
                    self.counts.late += 1;
                }
                let name = self.hosts[from].name.clone();
                let Some(registry) = &mut self.hosts[to].registry else {
                    return;
                };
                registry.received(now, &name, &bytes, &mut out);
                to
            }
            SimEvent::Up { at, peer, link } => {
                if self.links.get(&(at.min(peer), at.max(peer))) != Some(&link) {
                    return;
                }
                let (name, creation) = (self.hosts[peer].name.clone(), self.hosts[peer].creation);
                self.hosts[at].view.insert(peer, (creation, link));
                let Some(registry) = &mut self.hosts[at].registry else {
                    return;
                };
                registry.up(now, &name, creation, &mut out);
                at
            }
            SimEvent::Down { at, peer, link } => {
                if self.hosts[at]
                    .view
                    .get(&peer)
                    .is_none_or(|view| view.1 != link)
                {
                    return;
                }
                self.hosts[at].view.remove(&peer);
                let name = self.hosts[peer].name.clone();
                let Some(registry) = &mut self.hosts[at].registry else {
                    return;
                };
                registry.down(now, &name, Departure::Down, &mut out);
                at
            }
            SimEvent::Wake { at, instance_id } => {
                if self.hosts[at].instance_id != instance_id || self.hosts[at].wakes_at != Some(now)
                {
                    return;
                }
                self.hosts[at].wakes_at = None;
                let Some(registry) = &mut self.hosts[at].registry else {
                    return;
                };
                registry.wake(now, &mut out);
                at
            }
            SimEvent::Exited {
                at,
                instance_id,
                pid,
            } => {
                if self.hosts[at].instance_id != instance_id {
                    return;
                }
                let Some(registry) = &mut self.hosts[at].registry else {
                    return;
                };
                registry.exited(now, &pid, &mut out);
                at
            }
            SimEvent::Resolved {
                at,
                instance_id,
                id,
                keep,
            } => {
                if self.hosts[at].instance_id != instance_id {
                    return;
                }
                let Some(registry) = &mut self.hosts[at].registry else {
                    return;
                };
                registry.resolved(now, id, keep, &mut out);
                at
            }
            SimEvent::Claimed {
                at,
                instance_id,
                key,
            } => {
                if self.hosts[at].instance_id != instance_id {
                    return;
                }
                self.notify_claim(at, &key);
                at
            }
            SimEvent::Client => {
                if self.faults_stopped {
                    return;
                }
                self.schedule(40, SimEvent::Client);
                let node = self.random.below(self.hosts.len() as u64) as usize;
                if !self.hosts[node].runs() {
                    return;
                }
                self.client(node, &mut out);
                node
            }
            SimEvent::Fault => {
                if !self.faults_stopped {
                    self.schedule(800, SimEvent::Fault);
                    self.fault();
                }
                return;
            }
        };
        self.execute(node, out);
        self.end_turn(node);
    }

    /// Ends a turn of the driver.
    fn end_turn(&mut self, node: usize) {
        let host = &mut self.hosts[node];
        if let Some(deadline) = host.registry.as_ref().and_then(Registry::deadline) {
            let instance_id = host.instance_id;
            let wake_at = self.now + Duration::from_micros(self.random.below(500));
            let at = deadline.max(wake_at);
            if host
                .wakes_at
                .is_none_or(|wakes_at| at < wakes_at || wakes_at <= self.now)
            {
                host.wakes_at = Some(at);
                self.at(
                    at,
                    SimEvent::Wake {
                        at: node,
                        instance_id,
                    },
                );
            }
        }
    }

    fn fault(&mut self) {
        let count = self.hosts.len() as u64;
        let a = self.random.below(count) as usize;
        let b = (a + 1 + self.random.below(count - 1) as usize) % count as usize;
        match self.random.below(14) {
            0..=4 => {
                self.log(|| format!("cut {a} {b}"));
                self.cuts.push((a.min(b), a.max(b)));
                self.disconnect(a, b);
            }
            5..=8 => {
                self.log(|| format!("heal {a} {b}"));
                self.cuts.retain(|&pair| pair != (a.min(b), a.max(b)));
                self.connect(a, b);
            }
            9 => {
                // This partition may be too short for any node to notice.
                self.log(|| format!("blink {a} {b}"));
                self.disconnect(a, b);
                self.connect(a, b);
            }
            10 => {
                self.log(|| format!("crash {a}"));
                self.crash(a);
            }
            11..=12 => {
                if !self.hosts[a].runs() {
                    self.log(|| format!("restart {a}"));
                    self.start(a);
                }
            }
            _ => {
                if self.hosts[a].runs() {
                    self.log(|| format!("renew {a}"));
                    self.renew(a);
                }
            }
        }
    }

    /// Restarts a node's driver. Its processes survive and register again.
    fn renew(&mut self, node: usize) {
        self.counts.renewed += 1;
        let stamps = self.hosts[node].stamps.clone();
        let (names, members) = self.hosts[node].renew();
        let now = self.now;
        let view: Vec<_> = self.hosts[node]
            .view
            .iter()
            .map(|(&peer, &(creation, _))| (peer, creation))
            .collect();
        let mut out = Ready::default();
        for (peer, creation) in view {
            let name = self.hosts[peer].name.clone();
            if let Some(registry) = &mut self.hosts[node].registry {
                registry.up(now, &name, creation, &mut out);
            }
        }
        self.execute(node, out);
        for (key, pid, on_conflict) in names {
            let replace = match stamps.get(&key) {
                Some(&(ref holder, stamp)) if *holder == pid => Replace::Restore { stamp },
                _ => Replace::No,
            };
            self.register(node, &key, pid, on_conflict, replace);
        }
        for (key, pid) in members {
            let command = Command::Join {
                scope: key.scope().into(),
                group: key.name().into(),
                pid,
                meta: b"again"[..].into(),
            };
            self.submit(node, command);
        }
        self.end_turn(node);
    }

    fn register(
        &mut self,
        node: usize,
        key: &Key,
        pid: Arc<[u8]>,
        on_conflict: OnConflict,
        replace: Replace,
    ) {
        let resolve = key.scope() == "resolved";
        let command = Command::Register {
            scope: key.scope().into(),
            name: key.name().into(),
            pid,
            meta: format!("{}", self.random.below(3)).as_bytes().into(),
            on_conflict,
            resolve,
            claimed: false,
            replace,
        };
        self.submit(node, command);
    }

    /// Lets a caller claim a free name in the table. The registry is notified after a delay.
    fn claim(&mut self, node: usize, name: Arc<[u8]>, pid: Arc<[u8]>) {
        self.counts.claimed += 1;
        let key = self.hosts[node].claim(Command::Register {
            scope: "plain".into(),
            name,
            pid,
            meta: b"claimed"[..].into(),
            on_conflict: OnConflict::Notify,
            resolve: false,
            claimed: true,
            replace: Replace::No,
        });
        let (at, instance_id) = (node, self.hosts[node].instance_id);
        self.schedule(
            20,
            SimEvent::Claimed {
                at,
                instance_id,
                key,
            },
        );
    }

    fn notify_claim(&mut self, node: usize, key: &Key) {
        let Some(command) = self.hosts[node].claims.remove(key) else {
            return;
        };
        let Command::Register { pid, .. } = &command else {
            return;
        };
        let pid = pid.clone();
        self.counts.crossed_claims += u64::from(self.hosts[node].table.contains_key(key));
        self.submit(node, command);
        // The driver only starts monitoring now, so the process may already have exited.
        if !self.hosts[node].is_alive(&pid) {
            self.exit_process(node, pid);
        }
    }

    fn submit(&mut self, node: usize, command: Command) {
        let mut out = Ready::default();
        self.hosts[node].submit(self.now, command, &mut out);
        self.execute(node, out);
    }

    /// Runs one random user command.
    fn client(&mut self, node: usize, out: &mut Ready) {
        let now = self.now;
        let scope = if self.random.below(3) == 0 {
            "resolved"
        } else {
            "plain"
        };
        let name: Arc<[u8]> = format!("n{}", self.random.below(12)).as_bytes().into();
        let choice = self.random.below(16);
        let old = self.hosts[node].some_process(&mut self.random);
        let pid = if self.random.below(3) == 0 { old } else { None };
        let key = Key::name_in(scope, &name);
        // The driver reports a claim before any other command for that name.
        self.notify_claim(node, &key);
        match choice {
            0..=6 => {
                let pid = pid.unwrap_or_else(|| self.hosts[node].spawn());
                let host = &self.hosts[node];
                let is_standby = host.standby.get(&key) == Some(&pid);
                if scope == "plain"
                    && host.shows_free(&key)
                    && !is_standby
                    && self.random.below(2) == 0
                {
                    self.log(|| format!("{node}: claim {key:?} {}", pid.escape_ascii()));
                    return self.claim(node, name, pid);
                }
                let on_conflict = [OnConflict::Exit, OnConflict::Notify, OnConflict::Standby]
                    [self.random.below(3) as usize];
                if self.workload != Workload::Plain && self.random.below(3) == 0 {
                    return self.replace(node, &key, pid, on_conflict);
                }
                self.log(|| {
                    format!(
                        "{node}: register {scope}/{} {}",
                        name.escape_ascii(),
                        pid.escape_ascii()
                    )
                });
                self.register(node, &key, pid, on_conflict, Replace::No);
            }
            7 => {
                let scope = scope.into();
                let command = Command::Unregister {
                    scope,
                    name,
                    pid: None,
                };
                self.hosts[node].submit(now, command, out);
            }
            8 => {
                let meta = format!("u{}", self.random.below(100)).as_bytes().into();
                let scope = scope.into();
                self.hosts[node].submit(now, Command::Update { scope, name, meta }, out);
            }
            9..=11 => {
                let pid = pid.unwrap_or_else(|| self.hosts[node].spawn());
                let meta = format!("{}", self.random.below(3)).as_bytes().into();
                let command = Command::Join {
                    scope: scope.into(),
                    group: name,
                    pid,
                    meta,
                };
                self.hosts[node].submit(now, command, out);
            }
            12 => {
                let member = self.hosts[node].some_member(&mut self.random);
                if let Some((key, pid)) = member {
                    let command = Command::Leave {
                        scope: key.scope().into(),
                        group: key.name().into(),
                        pid,
                    };
                    self.hosts[node].submit(now, command, out);
                }
            }
            _ => {
                if let Some(pid) = self.hosts[node].some_process(&mut self.random) {
                    self.exit_process(node, pid);
                }
            }
        }
    }

    /// Exits a process. The registry is notified after a delay.
    fn exit_process(&mut self, node: usize, pid: Arc<[u8]>) {
        self.log(|| format!("{node}: {} ends", pid.escape_ascii()));
        self.hosts[node].exit_process(&pid);
        let instance_id = self.hosts[node].instance_id;
        self.schedule(
            30,
            SimEvent::Exited {
                at: node,
                instance_id,
                pid,
            },
        );
    }

    fn execute(&mut self, node: usize, mut ready: Ready) {
        self.counts.steps += 1;
        while let Some(query) = ready.questions.pop() {
            if let Question::Check { id, pid } = query
                && let alive = self.hosts[node].is_alive(&pid)
                && let Some(registry) = &mut self.hosts[node].registry
            {
                registry.checked(self.now, id, alive, &mut ready);
            }
        }
        if let Some(registry) = &mut self.hosts[node].registry {
            registry.flush_joins(&mut ready);
        }
        if self.verbose {
            let (names, tasks, replies) = (&ready.names, &ready.tasks, &ready.answers);
            println!("{} {node}: {names:?} {tasks:?} {replies:?}", self.now);
        }
        if self.workload != Workload::Plain {
            self.check_replacements(node, &ready);
            self.hosts[node].note_stamps();
        }
        for change in ready.names {
            self.changed = self.now;
            if matches!(change, Change::Purged { .. }) {
                self.counts.purged += 1;
            }
            balance::apply(&mut self.hosts[node], change);
        }
        balance::apply_purge_batches(&mut self.hosts[node]);
        for (to, bytes) in ready.messages {
            self.send(node, &to, bytes);
        }
        for task in ready.tasks {
            self.execute_task(node, task);
        }
        assert_eq!(ready.notices, [], "{node} ignores a message");
        for (call, reply) in ready.answers {
            match reply {
                crate::Answer::Registry(Answer::Done) => {
                    self.counts.done += 1;
                    self.counts.freed_by_query += u64::from(self.hosts[node].replied_late(call));
                    self.hosts[node].done(call);
                }
                reply => {
                    let is_taken = matches!(reply, crate::Answer::Registry(Answer::Taken { .. }));
                    self.counts.name_taken += u64::from(is_taken);
                    self.hosts[node].refused(call);
                }
            }
        }
        if self.watch {
            ownership::check(&self.hosts[node]);
        }
    }

    fn execute_task(&mut self, node: usize, task: Task) {
        match task {
            Task::Lost(loss) => {
                self.counts.lost += 1;
                self.counts.kept_neither += u64::from(loss.kept.is_none());
                let exit = loss.on_conflict == OnConflict::Exit;
                let pid = loss.pid.clone();
                self.hosts[node].lost(loss);
                if exit {
                    self.exit_process(node, pid);
                }
            }
            Task::Promoted { key, pid } => {
                self.counts.promoted += 1;
                self.hosts[node].promoted(key, pid);
            }
            Task::Resolve { id, older, younger } => {
                assert!((older.pid.len(), younger.pid.len()) > (0, 0));
                self.counts.resolver_calls += 1;
                let keep = match self.random.below(4) {
                    0 => Keep::Older,
                    1 => Keep::Younger,
                    2 => Keep::Neither,
                    _ => return,
                };
                let instance_id = self.hosts[node].instance_id;
                let at = node;
                self.schedule(
                    7000,
                    SimEvent::Resolved {
                        at,
                        instance_id,
                        id,
                        keep,
                    },
                );
            }
            other => panic!("{other:?} is no task of a registry"),
        }
    }

    fn send(&mut self, from: usize, to: &NodeName, bytes: Vec<u8>) {
        match message::decode(&bytes).expect("what is sent is a message") {
            message::Message::Truncated { .. } => self.counts.comparisons += 1,
            message::Message::Ack {
                wants_more: true, ..
            } => self.counts.wants += 1,
            message::Message::Query { .. } => self.counts.queries += 1,
            _ => {}
        }
        self.sent += bytes.len() as u64;
        let to = self
            .hosts
            .iter()
            .position(|host| host.name == *to)
            .expect("it is one of them");
        let Some(&link) = self.links.get(&(from.min(to), from.max(to))) else {
            return;
        };
        if self.random.below(1000) < self.loss {
            return;
        }
        let delay = Duration::from_micros(100 + self.random.below(20_000));
        let arrival = self.arrivals.entry((link, to)).or_insert(Instant::ZERO);
        *arrival = (self.now + delay).max(*arrival);
        let (at, late) = (*arrival, self.random.below(2) == 0);
        let deliver = SimEvent::Deliver {
            link,
            from,
            to,
            bytes,
            late,
        };
        self.at(at, deliver);
    }

    fn check_quiet(&mut self) {
        for host in &self.hosts {
            let registry = host.registry.as_ref().expect("every node runs in the end");
            assert!(
                registry.is_quiet(),
                "{} is not quiet: {registry:#?}",
                host.name
            );
        }
        let end = Instant::from_millis(60_000);
        assert!(
            self.changed < end,
            "tables change for ever: {}",
            self.changed
        );
        same_tables::check(&self.hosts);
        one_owner::check(&self.hosts);
        let rows = self.hosts[0].table.keys();
        let (names, members): (Vec<_>, Vec<_>) = rows.partition(|key| key.what() == What::Name);
        self.counts.names += names.len() as u64;
        self.counts.members += members.len() as u64;
    }
}

impl Counts {
    fn add(&mut self, other: &Self) {
        for (sum, count) in [
            (&mut self.steps, other.steps),
            (&mut self.done, other.done),
            (&mut self.name_taken, other.name_taken),
            (&mut self.lost, other.lost),
            (&mut self.promoted, other.promoted),
            (&mut self.resolver_calls, other.resolver_calls),
            (&mut self.kept_neither, other.kept_neither),
            (&mut self.queries, other.queries),
            (&mut self.freed_by_query, other.freed_by_query),
            (&mut self.comparisons, other.comparisons),
            (&mut self.wants, other.wants),
            (&mut self.purged, other.purged),
            (&mut self.renewed, other.renewed),
            (&mut self.crashed, other.crashed),
            (&mut self.late, other.late),
            (&mut self.names, other.names),
            (&mut self.members, other.members),
            (&mut self.claimed, other.claimed),
            (&mut self.crossed_claims, other.crossed_claims),
            (&mut self.replaced, other.replaced),
        ] {
            *sum += count;
        }
    }
}

fn run(seed: u64, verbose: bool) -> Counts {
    let outcome = std::panic::catch_unwind(|| {
        let mut world = World::new(seed, verbose);
        world.run();
        world.counts
    });
    outcome.unwrap_or_else(|_| {
        panic!(
            "seed {seed} breaks a property. Replay: TIEBEAM_SEED={seed} cargo test -p tiebeam_core \
             registry::simulation::manual_replay -- --ignored --nocapture"
        )
    })
}

#[test]
fn invariants_hold_for_many_seeds() {
    const SEEDS: u64 = 320;
    const THREADS: u64 = 4;
    let mut counts = Counts::default();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| {
                scope.spawn(move || {
                    let mut counts = Counts::default();
                    for seed in (thread..SEEDS).step_by(THREADS as usize) {
                        counts.add(&run(seed, false));
                    }
                    counts
                })
            })
            .collect();
        for thread in threads {
            counts.add(
                &thread
                    .join()
                    .expect("a seed breaks a property; its number is above"),
            );
        }
    });
    println!("{counts:#?}");
    // Make sure that the runs exercised each kind of event.
    for (description, count, min) in [
        ("registrations and joins", counts.done, 50_000),
        ("names that were taken", counts.name_taken, 10_000),
        ("losers", counts.lost, 2000),
        ("promotions", counts.promoted, 200),
        ("conflicts to resolve", counts.resolver_calls, 500),
        ("verdicts for neither", counts.kept_neither, 50),
        ("questions", counts.queries, 5000),
        ("names freed by a question", counts.freed_by_query, 100),
        ("comparisons", counts.comparisons, 2000),
        ("gaps", counts.wants, 5000),
        ("purges", counts.purged, 1000),
        ("renewed registries", counts.renewed, 200),
        ("crashes", counts.crashed, 200),
        ("messages of lost connections", counts.late, 500),
        ("claims", counts.claimed, 1000),
        (
            "claims that crossed a registration",
            counts.crossed_claims,
            10,
        ),
        ("names in the end", counts.names, 3000),
        ("members in the end", counts.members, 3000),
    ] {
        assert!(count >= min, "only {count} {description} in {SEEDS} runs");
    }
}

/// Prints one run step by step. Its seed comes from the environment, where `REPLACING=1` selects
/// the workload of `replacement`.
#[test]
#[ignore = "replays the seed in TIEBEAM_SEED"]
#[allow(
    clippy::disallowed_methods,
    reason = "a test may be told what to replay"
)]
fn manual_replay() {
    let seed = std::env::var("TIEBEAM_SEED").expect("TIEBEAM_SEED is set");
    let seed = seed.parse().expect("TIEBEAM_SEED is a number");
    if std::env::var("REPLACING").is_ok() {
        return World::with(seed, true, Workload::Replacing(None)).run();
    }
    println!("{:#?}", run(seed, true));
}
