//! A simulated Raft group, with its network, disks, clocks and clients.

mod clients;
mod faults;
mod links;
mod machine;
mod operators;
mod targeted;

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::raft::{
    Configuration, Effect, Entry, MemberId, Payload, PersistToken, RequestId, Role, Snapshot, Write,
};
use tiebeam_core::{Instant, Random};

use super::Violation;
use super::check::{Commits, Elections, Leases, Logs, Progress, members};
use super::engine::{Engine, bootstrap};
use super::history::History;
use super::plan::Plan;
use super::store::{Command, Outcome, Store};
use clients::Client;
use links::Busy;
use machine::{Machine, machine_of};
use targeted::TargetedFault;

/// One millisecond in world time, which counts microseconds.
const MS: u64 = 1000;

/// A scheduled event.
#[derive(Debug, Clone)]
enum Event {
    Wake {
        member: usize,
        generation: u64,
    },
    Deliver {
        to: MemberId,
        bytes: Vec<u8>,
    },
    Synced {
        member: usize,
        generation: u64,
        token: PersistToken,
    },
    Hint {
        at: usize,
        generation: u64,
        failed: MemberId,
    },
    Compact {
        member: usize,
    },
    Operator {
        /// Whether the operator gets another turn.
        repeat: bool,
    },
    Targeted {
        member: usize,
        fault: TargetedFault,
    },
    Recover,
    Start {
        member: usize,
    },
    Client {
        client: usize,
    },
    Timeout {
        client: usize,
        attempt: u64,
    },
    Fault,
}

/// Event counters of a world.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages sent.
    pub sent: u64,
    /// Messages delivered.
    pub delivered: u64,
    /// Bytes sent.
    pub bytes: u64,
    /// Writes acknowledged to a client.
    pub changes: u64,
    /// Reads completed.
    pub reads: u64,
    /// Requests abandoned by a client.
    pub unknown: u64,
    /// Elections won.
    pub elections: u64,
    /// Entries committed.
    pub commits: u64,
    /// Member crashes.
    pub crashes: u64,
    /// Snapshots installed from a leader.
    pub installed: u64,
    /// Restarts from a snapshot.
    pub resumed: u64,
    /// Membership changes committed.
    pub changed: u64,
    /// Joint configurations entered by one leader and left by another.
    pub left_by_others: u64,
    /// Leaders removed by a membership change.
    pub removed_leaders: u64,
    /// Membership changes rejected because another was pending.
    pub collided: u64,
    /// Disks lost.
    pub wiped: u64,
    /// Members that stopped because a write failed.
    pub failed_writes: u64,
    /// Members that crashed between a write and its confirmation.
    pub unconfirmed: u64,
    /// Messages to a member whose disk was lost.
    pub misdirected: u64,
    /// Disks restored from a stale copy with entries missing.
    pub restored: u64,
    /// Stale disks detected by a leader.
    pub stale_disks: u64,
    /// Targeted faults at or soon after a leader's election.
    pub targeted: u64,
    /// Crashes with an installed but unpersisted snapshot.
    pub uninstalled: u64,
    /// Messages dropped or delayed by a stalled link.
    pub held: u64,
    /// Messages from a newer version.
    pub newer_version: u64,
    /// Time during which a member held the lease, in microseconds.
    pub leased: u64,
    /// Duration of the run, in virtual microseconds.
    pub time: u64,
}

impl Counters {
    /// Adds the counters of another world.
    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.delivered += other.delivered;
        self.bytes += other.bytes;
        self.changes += other.changes;
        self.reads += other.reads;
        self.unknown += other.unknown;
        self.elections += other.elections;
        self.commits += other.commits;
        self.crashes += other.crashes;
        self.installed += other.installed;
        self.resumed += other.resumed;
        self.changed += other.changed;
        self.left_by_others += other.left_by_others;
        self.removed_leaders += other.removed_leaders;
        self.collided += other.collided;
        self.wiped += other.wiped;
        self.failed_writes += other.failed_writes;
        self.unconfirmed += other.unconfirmed;
        self.misdirected += other.misdirected;
        self.restored += other.restored;
        self.stale_disks += other.stale_disks;
        self.targeted += other.targeted;
        self.uninstalled += other.uninstalled;
        self.held += other.held;
        self.newer_version += other.newer_version;
        self.leased += other.leased;
        self.time += other.time;
    }
}

/// A Raft group in virtual time. See [the module](super).
pub struct World<E> {
    plan: Plan,
    random: Random,
    now: u64,
    queue: BTreeMap<(u64, u64), Event>,
    events: u64,
    machines: Vec<Machine<E>>,
    cut: BTreeSet<(usize, usize)>,
    busy: BTreeMap<(usize, usize), Busy>,
    faulty: bool,
    clients: Vec<Client>,
    next_client: u64,
    next_request: u64,
    /// The client and the attempt that each request belongs to.
    requests: BTreeMap<RequestId, (usize, u64)>,
    history: History,
    elections: Elections,
    logs: Logs,
    commits: Commits,
    /// The last two committed configurations.
    committed: [Configuration; 2],
    leases: Leases,
    leased: bool,
    counters: Counters,
    trace: u64,
    violation: Option<Violation>,
}

impl<E: Engine> World<E> {
    /// Creates a world at time zero.
    pub fn new(plan: Plan) -> Self {
        let mut world = Self {
            random: Random::from_seed(plan.seed),
            now: 0,
            queue: BTreeMap::new(),
            events: 0,
            machines: Vec::new(),
            cut: BTreeSet::new(),
            busy: BTreeMap::new(),
            faulty: true,
            clients: Vec::new(),
            next_client: 1,
            next_request: 1,
            requests: BTreeMap::new(),
            history: History::default(),
            elections: Elections::default(),
            logs: Logs::default(),
            commits: Commits::default(),
            committed: [bootstrap(plan.members), bootstrap(plan.members)],
            leases: Leases::default(),
            leased: false,
            counters: Counters::default(),
            trace: 0,
            violation: None,
            plan,
        };
        for member in 0..world.plan.members + world.plan.spares {
            let drift = world.plan.drift;
            let rate = 1000 - drift + world.random.below(2 * drift + 1);
            let bootstrap = bootstrap(world.plan.members);
            world.machines.push(Machine::new(member, rate, bootstrap));
            world.start(member);
            if let Some(gap) = world.plan.compact {
                let delay = world.random_between(gap) * MS;
                world.after(delay, Event::Compact { member });
            }
        }
        for client in 0..world.plan.clients {
            let fresh = world.fresh_client();
            world.clients.push(fresh);
            let delay = world.random.below(20 * MS);
            world.after(delay, Event::Client { client });
        }
        if let Some((min, _)) = world.plan.fault_gap {
            world.after(min * MS, Event::Fault);
        }
        if let Some((min, _)) = world.plan.operators {
            for _ in 0..2 {
                world.after(min * MS, Event::Operator { repeat: true });
            }
        }
        world
    }

    /// Runs the fault phase, then the recovery phase.
    ///
    /// # Errors
    ///
    /// Returns the first property violation.
    pub fn run(&mut self) -> Result<(), Violation> {
        self.run_until(self.plan.faulty.as_micros())?;
        self.heal();
        let before = self.counters.changes;
        self.run_until(self.now + self.plan.quiet.as_micros())?;
        self.recovered(self.counters.changes - before)?;
        let seen = |seen| Violation {
            property: "linearizability",
            seen,
        };
        self.history.check().map_err(seen)
    }

    /// Runs until world time `end`, in microseconds.
    ///
    /// # Errors
    ///
    /// Same as [`World::run`].
    pub fn run_until(&mut self, end: u64) -> Result<(), Violation> {
        while self.violation.is_none()
            && let Some(entry) = self.queue.first_entry()
            && entry.key().0 <= end
        {
            let ((at, _), event) = entry.remove_entry();
            if self.leased {
                self.counters.leased += at - self.now;
            }
            self.now = at;
            self.handle_event(event);
            self.check_leases();
        }
        self.now = end;
        self.counters.time = end;
        self.counters.elections = self.elections.count();
        self.counters.commits = self.commits.count();
        self.violation.clone().map_or(Ok(()), Err)
    }

    /// Current world time, in microseconds.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Event counters so far.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// A digest of all events, in order: the same for the same plan.
    pub fn trace(&self) -> u64 {
        self.trace
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.events += 1;
        self.queue.insert((self.now + delay, self.events), event);
    }

    fn random_between(&mut self, (min, max): (u64, u64)) -> u64 {
        min + self.random.below(max - min + 1)
    }

    /// Returns true with a probability of `per_mille` thousandths.
    fn chance(&mut self, per_mille: u64) -> bool {
        self.random.below(1000) < per_mille
    }

    fn record_violation(&mut self, result: Result<(), Violation>) {
        if let (Err(violation), None) = (result, &self.violation) {
            self.violation = Some(violation);
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Start { member } => self.start(member),
            Event::Client { client } => self.client(client),
            Event::Timeout { client, attempt } => self.timeout(client, attempt),
            Event::Fault => self.fault(),
            Event::Operator { repeat } => self.operator(repeat),
            Event::Targeted { member, fault } => self.inject_targeted(member, fault),
            Event::Recover => self.recover_all(),
            Event::Deliver { to, .. } if self.machines[machine_of(to)].paused => {
                self.machines[machine_of(to)].parked.push(event);
            }
            Event::Wake { member, .. }
            | Event::Synced { member, .. }
            | Event::Hint { at: member, .. }
                if self.machines[member].paused =>
            {
                self.machines[member].parked.push(event);
            }
            Event::Compact { member } => self.compact(member),
            Event::Wake { member, generation } => {
                if self.machines[member].generation == generation {
                    self.machines[member].armed = None;
                    self.dispatch(member, |engine, now| engine.wake(now));
                }
            }
            Event::Deliver { to, bytes } => self.deliver(to, &bytes),
            Event::Synced {
                member,
                generation,
                token,
            } => {
                if self.machines[member].generation == generation {
                    self.synced(member, token);
                }
            }
            Event::Hint {
                at,
                generation,
                failed,
            } => {
                if self.machines[at].generation == generation {
                    self.dispatch(at, |engine, now| engine.forget_leader(now, failed));
                }
            }
        }
    }

    fn deliver(&mut self, to: MemberId, bytes: &[u8]) {
        self.counters.delivered += 1;
        let member = machine_of(to);
        if self.plan.newer_version_rate > 0 && self.chance(self.plan.newer_version_rate) {
            self.deliver_newer_version(member, bytes);
        }
        let (mut refused, mut requested) = (None, false);
        self.dispatch(member, |engine, now| {
            requested = true;
            refused = engine.receive(now, bytes).err()
        });
        // The new member on a machine must reject messages addressed to the one that lost its disk.
        let stale = self.machines[member].id != to;
        self.counters.misdirected += u64::from(stale && requested);
        let seen = match refused {
            Some(error) if !stale => format!("member {to}: {error}"),
            None if stale && requested => format!("member {member} accepts a message for {to}"),
            _ => return,
        };
        self.record_violation(Err(Violation {
            property: "engines understand each other",
            seen,
        }));
    }

    /// Completes the writes up to `token` on the disk of `member`, unless the disk is full.
    fn synced(&mut self, member: usize, token: PersistToken) {
        if self.machines[member].full {
            self.counters.failed_writes += 1;
            self.crash_with(member, Some(0));
            return;
        }
        let voted = self.machines[member].sync(token);
        if self.plan.crash_at_write > 0 && self.faulty && self.chance(self.plan.crash_at_write) {
            self.counters.unconfirmed += 1;
            self.crash_and_return(member);
            return;
        }
        self.dispatch(member, |engine, now| engine.persisted(now, token));
        let written = self.plan.crash_at_write > 0 && self.chance(self.plan.crash_at_write);
        if self.faulty && (written || voted && self.chance(self.plan.crash_at_vote)) {
            self.crash_and_return(member);
        }
    }

    fn compact(&mut self, member: usize) {
        let Some(gap) = self.plan.compact else {
            return;
        };
        let delay = self.random_between(gap) * MS;
        self.after(delay, Event::Compact { member });
        if self.machines[member].paused {
            return;
        }
        let state = self.state(member);
        self.dispatch(member, |engine, now| engine.compact(now, state.into()));
    }

    /// Serializes the state machine of `member`, sometimes padded to span several messages.
    fn state(&mut self, member: usize) -> Vec<u8> {
        let (rate, max) = self.plan.padding;
        let padding = if self.chance(rate) {
            self.random.below(max as u64) as usize
        } else {
            0
        };
        self.machines[member].store.encode(padding)
    }

    /// Starts `member`, unless it is running.
    fn start(&mut self, member: usize) {
        if self.machines[member].engine.is_some() {
            return;
        }
        let offset = self.random.below(1_000_000);
        let seed = self.random.bits();
        self.restore_copy(member);
        let machine = &mut self.machines[member];
        machine.begin(self.now, offset);
        let now = machine.clock(self.now);
        match E::start(now, machine.id, seed, machine.disk.clone(), &self.plan) {
            Ok(engine) => machine.engine = Some(engine),
            Err(error) => {
                let seen = format!("member {member}: {error}");
                self.record_violation(Err(Violation {
                    property: "a member restarts from its disk",
                    seen,
                }));
            }
        }
        self.dispatch(member, |_, _| {});
        self.machines[member].started = true;
    }

    /// Passes an event to an engine and performs its effects.
    fn dispatch(&mut self, member: usize, action: impl FnOnce(&mut E, Instant)) {
        let machine = &mut self.machines[member];
        let now = machine.clock(self.now);
        let Some(engine) = &mut machine.engine else {
            return;
        };
        action(engine, now);
        let (mut writes_vote, mut writes, mut installs) = (false, false, false);
        self.target(member);
        while let Some(effect) = self.machines[member]
            .engine
            .as_mut()
            .and_then(|engine| engine.poll())
        {
            if let Effect::Persist(write) = &effect
                && write.hard.is_none()
                && write.entries.is_empty()
                && write.snapshot.is_none()
            {
                self.machines[member].note(write.clone(), now);
                continue;
            }
            writes_vote |= matches!(&effect, Effect::Persist(write) if write.hard.is_some());
            writes |= matches!(&effect, Effect::Persist(_));
            installs |= matches!(&effect, Effect::Persist(write) if write.truncate.is_some());
            let applies = matches!(&effect, Effect::Apply { .. });
            self.execute(member, effect);
            if applies && self.plan.compact_at_apply > 0 && self.chance(self.plan.compact_at_apply)
            {
                self.compact_between(member);
            }
        }
        self.inspect(member);
        self.arm(member);
        let writes = writes && self.plan.crash_at_write > 0;
        let written = writes && self.chance(self.plan.crash_at_write);
        if self.faulty && (written || writes_vote && self.chance(self.plan.crash_at_vote)) {
            self.crash_and_return(member);
        } else if installs && self.plan.crash_at_install > 0 {
            self.crash_at_install(member);
        }
    }

    /// Schedules the engine's next wake-up at its deadline, by its own clock.
    fn arm(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let Some(engine) = &machine.engine else {
            return;
        };
        let at = machine.world_time(engine.deadline()).max(self.now + 1);
        if machine.armed.is_none_or(|armed| at < armed) {
            machine.armed = Some(at);
            let generation = machine.generation;
            self.after(at - self.now, Event::Wake { member, generation });
        }
    }

    fn execute(&mut self, member: usize, effect: Effect) {
        match effect {
            Effect::Send { to, bytes } => self.send(member, to, bytes),
            Effect::Persist(write) => self.write(member, write),
            Effect::Restore(snapshot) => self.restore(member, &snapshot),
            Effect::Apply { entry, request } => {
                let majority = self.majority_has(member, &entry);
                let machine = &mut self.machines[member];
                let status = machine.engine.as_ref().map(|engine| engine.status());
                let term = status.map_or(0, |status| status.term);
                let mut result = self.commits.applied((member, term), &entry, majority);
                if entry.index != machine.applied + 1 {
                    let seen = format!(
                        "member {member} applied {} after {}",
                        entry.index, machine.applied
                    );
                    result = Err(Violation {
                        property: "state-machine safety",
                        seen,
                    });
                }
                machine.applied = entry.index;
                let first = matches!(result, Ok(true));
                let outcome = match &entry.payload {
                    Payload::Command(bytes) => {
                        Command::decode(bytes).map(|command| machine.store.apply(command))
                    }
                    Payload::Noop | Payload::Configuration(_) => None,
                };
                let sum = machine.store.digest();
                if first && let Payload::Configuration(configuration) = &entry.payload {
                    self.counters.changed += 1;
                    self.committed.rotate_left(1);
                    self.committed[1] = configuration.clone();
                    let is_leader = status.is_some_and(|status| status.role == Role::Leader);
                    let removed = is_leader && !configuration.votes(machine.id);
                    self.counters.removed_leaders += u64::from(removed);
                }
                let recorded = self.commits.record_digest(member, entry.index, sum, first);
                self.record_violation(result.and(recorded));
                if let (Some(outcome), Some(request)) = (outcome, request) {
                    self.reply(request, |_| outcome);
                }
            }
            Effect::Read { request } => {
                let store = self.machines[member].store.clone();
                self.reply(request, |key| Outcome::Value(store.read(key)));
            }
            Effect::Unread { request } | Effect::Unknown { request } => self.retry_request(request),
            Effect::Stopped(fault) => {
                self.record_violation(Err(Violation {
                    property: "no member stops",
                    seen: format!("member {member}: {fault}"),
                }));
            }
            Effect::OldCopy {
                member: subject, ..
            } => {
                self.counters.stale_disks += 1;
                if !self.machines[machine_of(subject)].was_restored {
                    let seen = format!("member {member} wrongly reports a stale disk on {subject}");
                    self.record_violation(Err(Violation {
                        property: "accurate stale disk detection",
                        seen,
                    }));
                }
            }
            Effect::Leader { .. } | Effect::Configured(_) => {}
        }
    }

    /// Starts a write.
    fn write(&mut self, member: usize, write: Write) {
        let machine = &mut self.machines[member];
        let mut result = Ok(());
        let purged = (write.purge, self.commits.term(write.purge));
        if let Some(engine) = &machine.engine {
            let status = engine.status();
            let is_leader = status.role == Role::Leader && machine.leader_term == Some(status.term);
            let image = &mut machine.image;
            let last = image.last();
            if let Some(first) = write.truncate {
                image.compact(write.snapshot.as_ref(), purged);
                image.truncate(first);
            }
            if let Some(first) = write.entries.first() {
                image.truncate(first.index);
                if is_leader {
                    result = Logs::replaced(member, first.index, last);
                }
            }
            for entry in &write.entries {
                result = result.and(self.logs.record_write(member, image.last_term(), entry));
                if let Payload::Configuration(next) = &entry.payload
                    && status.role == Role::Leader
                    && entry.term == status.term
                {
                    let (current, since, term) = image.configured(u64::MAX);
                    let left_joint = current.is_joint() && term != 0 && term != entry.term;
                    self.counters.left_by_others += u64::from(left_joint);
                    let committed_in_term = image.term(status.commit) == Some(entry.term);
                    result = result.and(members::changes(
                        member,
                        (current, since),
                        (next, entry.index),
                        (status.commit, committed_in_term),
                    ));
                }
                image.push(entry.clone());
            }
            image.compact(write.snapshot.as_ref(), purged);
            let (base, snapshot) = (image.base(), image.snapshot());
            result = result.and(Progress::writes(member, base, snapshot, machine.applied));
        }
        self.record_violation(result);
        let delay = self.random_between(self.plan.write);
        let machine = &mut self.machines[member];
        let done = machine.sync_done(self.now, delay);
        let (generation, token) = (machine.generation, write.token);
        machine.writes.push_back(write);
        self.after(
            done - self.now,
            Event::Synced {
                member,
                generation,
                token,
            },
        );
    }

    /// Restores the state machine of `member` from a snapshot.
    fn restore(&mut self, member: usize, snapshot: &Snapshot) {
        let machine = &mut self.machines[member];
        if machine.started {
            self.counters.installed += 1;
        } else {
            self.counters.resumed += 1;
        }
        let seen = |seen| Violation {
            property: "state-machine safety",
            seen,
        };
        let result = match Store::decode(&snapshot.state) {
            _ if snapshot.index < machine.applied => Err(seen(format!(
                "member {member} goes back from {} to a snapshot of {}",
                machine.applied, snapshot.index
            ))),
            Some(store) => {
                machine.store = store;
                machine.applied = snapshot.index;
                let sum = machine.store.digest();
                self.commits
                    .record_digest(member, snapshot.index, sum, false)
            }
            None => Err(seen(format!("member {member} got an invalid snapshot"))),
        };
        self.record_violation(result);
    }

    /// Returns the active configuration of `member`, according to its log.
    fn configuration(&self, member: usize) -> &Configuration {
        let machine = &self.machines[member];
        let up_to = if E::CONFIGURED_WHEN_APPLIED {
            machine.applied
        } else {
            u64::MAX
        };
        machine.image.configured(up_to).0
    }

    /// Whether a quorum has persisted `entry`, in the configuration that `member` used to commit
    /// it. An engine that uses its applied configuration may have used either of the last two
    /// committed ones, because each change waits for the previous one.
    fn majority_has(&self, member: usize, entry: &Entry) -> bool {
        let counted = |configuration| {
            majorities(configuration, |voter| {
                self.machines[machine_of(voter)].contains(voter, entry)
            })
        };
        if E::CONFIGURED_WHEN_APPLIED {
            self.committed.iter().any(counted)
        } else {
            counted(self.configuration(member))
        }
    }

    /// Checks the status that a member reports.
    fn inspect(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let Some(engine) = &machine.engine else {
            return;
        };
        let status = engine.status();
        let mut result = machine.progress.check_status(
            member,
            status,
            machine.applied,
            machine.image.term(status.commit),
        );
        machine.leader_term = (status.role == Role::Leader).then_some(status.term);
        if status.role == Role::Leader {
            match self.elections.record_leader(member, status.term) {
                Ok(true) => {
                    // Use the member's whole log, including unpersisted entries.
                    let contains = |index, term| machine.image.contains(index, term);
                    result = result.and(self.commits.elected(member, status.term, contains));
                }
                Ok(false) => {}
                Err(violation) => result = Err(violation),
            }
        }
        for number in [
            self.now,
            member as u64,
            status.term,
            status.commit,
            status.last,
            status.role as u64,
        ] {
            self.trace = (self.trace.rotate_left(5) ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        }
        self.record_violation(result);
    }

    /// Checks the leases of all running members that are not paused.
    fn check_leases(&mut self) {
        let now = self.now;
        let tokens = self
            .machines
            .iter()
            .enumerate()
            .filter(|(_, machine)| !machine.paused)
            .filter_map(|(member, machine)| {
                Some((member, machine.engine.as_ref()?.token(machine.clock(now))?))
            });
        match self.leases.hold(tokens) {
            Ok(leased) => self.leased = leased,
            Err(violation) => self.record_violation(Err(violation)),
        }
    }

    /// Checks that after the recovery phase there is one leader, clients are served, and all
    /// members have the same data.
    fn recovered(&mut self, changes: u64) -> Result<(), Violation> {
        let leaders: Vec<usize> = (0..self.machines.len())
            .filter(|&member| self.machines[member].leader_term.is_some())
            .collect();
        let violation = |seen| {
            Err(Violation {
                property: "recovery",
                seen,
            })
        };
        if leaders.len() != 1 {
            let members = self.machines.iter().enumerate().map(|(member, machine)| {
                let status = machine.engine.as_ref().map(|engine| engine.status());
                format!(
                    "{}: {status:?} with {:?}",
                    machine.id,
                    self.configuration(member)
                )
            });
            let members: Vec<String> = members.collect();
            return violation(format!(
                "{leaders:?} lead at the end\n{}",
                members.join("\n")
            ));
        }
        if self.plan.clients > 0 && changes < 20 {
            return violation(format!(
                "{changes} changes were acknowledged after the faults"
            ));
        }
        if !self.leased {
            return violation("no member holds a lease at the end".to_owned());
        }
        // Stop the clients, so that in-flight messages drain.
        self.clients.clear();
        self.run_until(self.now + 1_000_000)?;
        let Some(leader) = self.leader() else {
            return violation("the leader is gone at the very end".to_owned());
        };
        let (configuration, first) = (self.configuration(leader), &self.machines[leader]);
        if configuration.is_joint() {
            return violation(format!("joint configuration at the end: {configuration:?}"));
        }
        if !configuration.votes(first.id) {
            return violation(format!(
                "member {} leads at the end and does not vote",
                first.id
            ));
        }
        for (member, machine) in self.machines.iter().enumerate() {
            let same = machine.store == first.store && machine.applied == first.applied;
            if configuration.contains(machine.id) && !same {
                return violation(format!(
                    "member {member} applied {}, the leader, {leader}, {}",
                    machine.applied, first.applied
                ));
            }
        }
        Ok(())
    }
}

/// Whether `contains` holds for a majority of the voters, and of the outgoing voters, if there are
/// any.
fn majorities(configuration: &Configuration, contains: impl Fn(MemberId) -> bool) -> bool {
    let half = |members: Vec<MemberId>| {
        let count = members.iter().filter(|&&member| contains(member)).count();
        count * 2 > members.len()
    };
    let outgoing: Vec<_> = configuration.outgoing().collect();
    half(configuration.voters().collect()) && (outgoing.is_empty() || half(outgoing))
}
