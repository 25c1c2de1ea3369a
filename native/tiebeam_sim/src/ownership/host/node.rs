//! A node's application supervisor: starts Tiebeam's processes, restarts them, and stops them in
//! reverse order.

use std::collections::{BTreeMap, VecDeque};

use tiebeam_core::dynamic_supervisor::replica::Entry;
use tiebeam_core::raft::MemberId;
use tiebeam_core::raft::group::{Disk, Stored};
use tiebeam_core::shutdown::StopPlan;
use tiebeam_core::{CallId, Command, Duration, Event, Instant, Random};

use super::server::Tables;
use super::{Holder, Manager, Message, Pid, ReplicaProcess};
use crate::Fault;
use crate::ownership::World;
use crate::ownership::plan::Id;

/// Maximum delay before a process is restarted.
const RESTART_DELAY: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Down,
    Running,
    Stopping,
    /// The cluster server leaves. After a graceful stop, no other process remains.
    Leaving,
}

pub(crate) struct Node {
    pub(crate) status: Status,
    pub(crate) application: Option<Pid>,
    pub(crate) server: Option<Pid>,
    pub(crate) replica: Option<Pid>,
    pub(crate) manager: Option<Pid>,
    pub(crate) tables: Tables,
    /// The replica's entries, which outlive its process.
    pub(crate) entries: BTreeMap<Id, Entry>,
    pub(crate) disk_stalled_until: Instant,
    pub(crate) paused_until: Instant,
    /// When its stop began, and the time that it has wasted.
    stop: Option<(Instant, Duration)>,
    pub(super) member: MemberId,
    pub(super) disk: Stored,
    pub(super) unwritten: VecDeque<Disk>,
    /// The sender of each pending request to the core.
    pub(super) calls: BTreeMap<CallId, Pid>,
}

impl Node {
    pub(crate) fn new(random: &mut Random) -> Self {
        Self {
            status: Status::Down,
            application: None,
            server: None,
            replica: None,
            manager: None,
            tables: Tables::default(),
            entries: BTreeMap::new(),
            disk_stalled_until: Instant::ZERO,
            paused_until: Instant::ZERO,
            stop: None,
            member: MemberId(random.bits()),
            disk: Stored::default(),
            unwritten: VecDeque::new(),
            calls: BTreeMap::new(),
        }
    }

    /// The term and index of the last entry on its disk.
    pub(crate) fn last_entry(&self) -> (u64, u64) {
        let log = &self.disk.restored;
        let last = log.entries.last().map(|entry| (entry.term, entry.index));
        let snapshot = log.snapshot.as_ref().map(|it| (it.term, it.index));
        last.or(snapshot).unwrap_or_default()
    }
}

impl World {
    /// Starts a node that is down.
    pub(crate) fn boot(&mut self, node: usize) {
        if self.nodes[node].status == Status::Down {
            self.nodes[node].application = Some(self.new_pid(node));
            self.start_server(node);
            self.nodes[node].status = Status::Running;
            self.supervise(node);
        }
    }

    /// Prepares a node for its first start. It may get the disk of one that is down.
    pub(crate) fn provision(&mut self, node: usize, disk_of: Option<usize>) {
        self.nodes[node] = Node::new(&mut self.random);
        if let Some(old) = disk_of {
            self.nodes[node].member = self.nodes[old].member;
            self.nodes[node].disk = std::mem::take(&mut self.nodes[old].disk);
        }
    }

    /// Begins a graceful stop.
    pub(crate) fn stop(&mut self, node: usize) {
        if self.nodes[node].status == Status::Running {
            self.trace(format_args!("! stop n{node}"));
            self.counters.count("graceful stops");
            self.nodes[node].status = Status::Stopping;
            self.nodes[node].stop = Some((self.now, Duration::ZERO));
            self.supervise(node);
        }
    }

    /// The plan of a node's stop, or else of one that begins now.
    pub(super) fn stop_plan(&self, node: usize) -> StopPlan {
        let (began, stalled) = self.nodes[node].stop.unwrap_or((self.now, Duration::ZERO));
        StopPlan {
            elapsed: self.now.since(began),
            stalled,
            ..StopPlan::default()
        }
    }

    pub(super) fn record_stall(&mut self, node: usize, total: Duration) {
        if let Some((_, stalled)) = &mut self.nodes[node].stop {
            *stalled = total.max(*stalled);
        }
    }

    /// Leaves the cluster. The node exits once it has left, and first checks that after `linger`.
    pub(crate) fn leave(&mut self, node: usize, linger: Duration) {
        self.trace(format_args!("n{node} leaves"));
        self.nodes[node].status = Status::Leaving;
        let (call, command) = (CallId(0), Command::Leave);
        self.notify_server(node, Event::Asked { call, command });
        self.supervise_after(node, linger);
    }

    /// Ends a node's OS process with [`Fault::Crash`] or [`Fault::Vanish`].
    pub(crate) fn halt(&mut self, node: usize, fault: Fault) {
        self.apply(fault);
        self.excuse_replica(node);
        self.nodes[node].entries.clear();
        self.nodes[node].paused_until = Instant::ZERO;
        self.nodes[node].status = Status::Down;
        self.nodes[node].application = None;
        self.nodes[node].stop = None;
        self.stop_server(node);
        for pid in self.pids(node, |_| true) {
            self.kill(pid);
        }
    }

    /// Schedules the supervisor's next step.
    pub(super) fn supervise(&mut self, node: usize) {
        self.supervise_after(node, Duration::ZERO);
    }

    fn supervise_after(&mut self, node: usize, delay: Duration) {
        if let Some(application) = self.nodes[node].application {
            let delay = delay.plus(self.up_to(RESTART_DELAY));
            self.send_after(delay, application, Message::Timer);
        }
    }

    pub(super) fn handle_application_message(&mut self, node: usize, message: Message) {
        if let Message::ServerReply(_, reply) = message {
            return self.on_application_write(node, reply);
        }
        let Node {
            status,
            server,
            replica,
            manager,
            ..
        } = self.nodes[node];
        match (status, manager.or(replica)) {
            (Status::Running, _) => {
                if server.is_none() {
                    self.start_server(node);
                }
                if replica.is_none() && self.plan.is_supervisor() && !self.plan.is_strong() {
                    ReplicaProcess::spawn(self, node);
                }
                if manager.is_none() {
                    Manager::spawn(self, node);
                }
                if self.plan.is_on_platform() {
                    Holder::spawn_missing(self, node);
                }
            }
            (Status::Stopping, Some(last)) => self.send(last, Message::Stop),
            (Status::Stopping, None) => self.leave(node, Duration::ZERO),
            (Status::Leaving, _) if self.has_left(node) => {
                self.halt(node, Fault::Crash(crate::node(node)));
            }
            (Status::Leaving | Status::Down, _) => self.supervise(node),
        }
    }
}
