//! The faults that scenarios are made of.

use tiebeam_core::dynamic_supervisor::Exit;
use tiebeam_core::{Duration, Instant};

use super::World;
use super::check::Tolerance;
use super::host::{Message, Pid, Status};
use super::plan::{Id, NODES, Role, pick};
use crate::platform::witness::Mode;
use crate::{Fault, node as name};

/// The lasting faults.
#[derive(Debug, Default)]
pub(super) struct Faults {
    pub(super) is_database_down: bool,
    /// A node that lacks the code of the transient children.
    pub(super) missing_code: Option<usize>,
    /// A child that no node can start with a state.
    pub(super) unreadable: Option<Id>,
    pub(super) has_late_writes: bool,
    /// Whether workers crash and hang, and replies of the Raft group are late.
    pub(super) has_churn: bool,
    /// Whether some requests to the Raft group fail, as with a full queue. This never heals,
    /// because any other change would mask a missing retry.
    pub(super) rejects_requests: bool,
    pub(super) process_crashes: usize,
    /// When the last pause or disk stall ends.
    pub(super) until: Instant,
}

impl Faults {
    pub(super) fn start_failure(&self, node: usize, role: Role) -> Option<Exit> {
        match role {
            Role::DatabaseClient if self.is_database_down => Some(Exit::StartFailed),
            Role::Transient if self.missing_code == Some(node) => Some(Exit::MissingCode),
            _ => None,
        }
    }
}

impl World {
    pub(super) fn apply(&mut self, fault: Fault) {
        self.trace(format_args!("! {fault}"));
        let result = self.cluster.apply(fault);
        result.expect("membership checks are disabled");
    }

    /// A random duration in a range of milliseconds.
    pub(super) fn random_between(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_millis(min + self.random.below(max - min + 1))
    }

    /// How late a partition's write reaches the server, if it is late.
    pub(super) fn write_delay(&mut self) -> Option<Duration> {
        (self.faults.has_late_writes && self.one_in(6)).then(|| {
            self.counters.count("late writes");
            self.random_between(0, 5_000)
        })
    }

    pub(super) fn pause(&mut self, node: usize, duration: Duration) {
        self.counters.count("pauses");
        self.faults.until = self.faults.until.max(self.now + duration);
        let paused_until = &mut self.nodes[node].paused_until;
        *paused_until = (self.now + duration).max(*paused_until);
        self.history.fencing.on_pause(node);
        self.apply(Fault::Pause(name(node), duration));
    }

    pub(super) fn stall_disk(&mut self, node: usize, duration: Duration) {
        self.trace(format_args!("! the disk of n{node} stalls for {duration}"));
        self.counters.count("disk stalls");
        self.faults.until = self.faults.until.max(self.now + duration);
        self.nodes[node].disk_stalled_until = self.now + duration;
    }

    /// Breaks a link. Either it holds messages and delivers them late, or its connection closes. In
    /// that case, OTP's `global` may disconnect all other nodes from both ends.
    pub(super) fn break_link(&mut self, a: usize, b: usize) {
        self.counters.count("broken links");
        self.apply(Fault::Cut(name(a), name(b)));
        if self.one_in(3) {
            return;
        }
        self.apply(Fault::Disconnect(name(a), name(b)));
        if self.one_in(2) {
            for other in (0..self.plan.hosts).filter(|other| ![a, b].contains(other)) {
                self.apply(Fault::Disconnect(name(other), name(a)));
                self.apply(Fault::Disconnect(name(other), name(b)));
            }
        }
    }

    pub(super) fn isolate(&mut self, node: usize) {
        self.counters.count("netsplits");
        self.apply(Fault::Split(vec![name(node)]));
        if self.one_in(2) {
            for other in (0..self.plan.hosts).filter(|other| *other != node) {
                self.apply(Fault::Disconnect(name(node), name(other)));
            }
        }
    }

    /// Kills a node, or its whole machine.
    pub(super) fn crash(&mut self, node: usize) {
        self.counters.count("node crashes");
        self.excuse_partitions(&self.runners(node));
        let faults = [Fault::Crash, Fault::Vanish];
        let fault = pick(&mut self.random, &faults);
        self.halt(node, fault(name(node)));
    }

    /// Kills one of Tiebeam's own processes.
    pub(super) fn crash_process(&mut self, node: usize) {
        self.counters.count("process crashes");
        self.faults.process_crashes += 1;
        let runners = self.runners(node);
        let pid = match (
            self.random.below(4),
            self.nodes[node].manager,
            self.nodes[node].replica,
        ) {
            (0, Some(manager), _) => {
                self.excuse_partitions(&runners);
                manager
            }
            (1, _, Some(replica)) => replica,
            (1 | 2, ..) if !runners.is_empty() => {
                let runner = pick(&mut self.random, &runners);
                self.excuse_partitions(&[runner]);
                runner
            }
            _ => {
                self.trace(format_args!("! kill the server of n{node}"));
                return self.stop_server(node);
            }
        };
        self.trace(format_args!("! kill {pid:?}"));
        self.kill(pid);
    }

    pub(super) fn excuse_partitions(&mut self, runners: &[Pid]) {
        for runner in runners {
            self.history.states.on_partition_crash(*runner);
        }
    }

    /// Replicas are in memory. A node that exits during another fault takes with it what it could
    /// not replicate.
    pub(super) fn excuse_replica(&mut self, node: usize) {
        if self.plan.is_strong() || self.history.tolerance != Tolerance::Anything {
            return;
        }
        for (id, entry) in &self.nodes[node].entries {
            let is_replicated =
                |peer: usize| peer != node && self.nodes[peer].entries.get(id) == Some(entry);
            if !(0..self.plan.hosts).any(is_replicated) {
                self.history.children.forget(*id);
                self.history.states.forget(*id);
            }
        }
    }

    /// Crashes all clients of the database, which then cannot start.
    pub(super) fn stop_database(&mut self) {
        self.trace(format_args!("! the database is down"));
        self.faults.is_database_down = true;
        let clients = self
            .children()
            .filter(|child| self.plan.role(child.id) == Role::DatabaseClient);
        for pid in clients.map(|child| child.pid).collect::<Vec<_>>() {
            self.send(pid, Message::Exit(Exit::Crashed));
        }
    }

    /// Makes a node's children exit, as a registry that stops does.
    pub(super) fn interrupt_children(&mut self, node: usize) {
        self.trace(format_args!("! interrupt the children of n{node}"));
        self.counters.count("interruptions");
        let local = self
            .children()
            .map(|child| child.pid)
            .filter(|pid| pid.node == node);
        let messages = [Message::Exit, Message::Interrupt];
        for pid in local.collect::<Vec<_>>() {
            let message = pick(&mut self.random, &messages);
            self.send(pid, message(Exit::Interrupted));
        }
    }

    pub(super) fn inject_random_fault(&mut self) {
        let node = self.random.below(NODES as u64) as usize;
        let other = (node + 1 + self.random.below(NODES as u64 - 1) as usize) % NODES;
        let duration = self.random_between(100, 7_000);
        if self.nodes[node].status == Status::Down {
            return self.boot(node);
        }
        match self.random.below(16) {
            0 | 1 => self.pause(node, duration),
            2 => {
                let subset = self.random.bits();
                for node in (0..NODES).filter(|node| subset >> node & 1 == 1) {
                    self.pause(node, duration);
                }
            }
            3 => self.break_link(node, other),
            4 => self.isolate(node),
            5 => self.stall_disk(node, duration),
            6 => self.crash(node),
            7 | 8 if !self.cluster.is_paused(node) => self.crash_process(node),
            9 | 10 => self.stop(node),
            11 => self.stop_database(),
            12 => self.interrupt_children(node),
            13 => self.faults.missing_code = Some(node),
            _ => self.apply(Fault::HealAll),
        }
    }

    /// Ends the faults that do not end by themselves.
    pub(super) fn heal(&mut self) {
        self.apply(Fault::HealAll);
        self.faults.is_database_down = false;
        self.faults.missing_code = None;
        self.faults.has_late_writes = false;
        self.faults.has_churn = false;
        self.witness.mode = Mode::Healthy;
        self.cluster.set_loss(0);
    }
}
