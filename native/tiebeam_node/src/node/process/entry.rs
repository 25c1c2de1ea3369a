//! Process table entries: links, monitors, group leader and liveness.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tiebeam_wire::{Atom, Pid, Reference, Term};

use crate::node::process::link::Links;
use crate::node::process::mailbox::Mailbox;
use crate::node::process::timer::Timers;
use crate::node::process::watchers::Watchers;
use crate::node::process::{Leases, Target};
use crate::node::router::FastHash;
use crate::node::runtime::Running;
use crate::util::sync::{Mutex, MutexGuard};

/// The tag of `{Tag, Text}`, which replaces a dropped message; see [`Entry::reports_oversized`].
pub(crate) const OVERSIZED: &str = "$tiebeam_oversized";

/// The state of a process that is shared with the rest of the node.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) pid: Pid,
    pub(crate) mailbox: Mailbox,
    dead: AtomicBool,
    /// Whether the process is a `GenServer`, whose calls take part in draining.
    pub(crate) is_server: AtomicBool,
    /// Whether the process reads its large requests from their bytes; see
    /// [`Process::defer_requests`](super::Process::defer_requests).
    pub(crate) defers_requests: AtomicBool,
    /// Whether the process is a `GenServer` that is about to exit, which tells its callers why.
    pub(crate) is_stopping: AtomicBool,
    /// Whether its supervisor stops it although nobody has requested that: for a restart, or because
    /// the tree's owner has exited. A successor may run, so it must not finish its backlog.
    pub(crate) is_aborted: AtomicBool,
    /// Whether the process is waiting for a signal.
    pub(crate) is_waiting: AtomicBool,
    /// Whether the process is notified of oversized messages to its pid.
    pub(crate) reports_oversized: AtomicBool,
    /// See [`Process::begin_start`](super::Process::begin_start).
    pub(crate) starts: AtomicU32,
    /// The leases without which the process neither runs nor replies.
    pub(crate) leases: Leases,
    /// Held while enqueuing a message from this process; see [`Entry::sending`].
    sending: Mutex<()>,
    state: Mutex<State>,
}

/// Mutable process state. Its lock is held only briefly, and never across a send.
#[derive(Debug)]
pub(crate) struct State {
    /// The exit reason, once the process has exited.
    pub(crate) exited: Option<Term>,
    pub(crate) trap_exit: bool,
    pub(crate) links: Links,
    /// Its supervisor, or the owner of a supervision tree.
    pub(crate) parent: Option<Box<Pid>>,
    /// The processes and names that it monitors.
    pub(crate) monitoring: HashMap<Reference, (Target, Atom), FastHash>,
    pub(crate) watched_by: Watchers,
    pub(crate) names: Vec<Atom>,
    pub(crate) aliases: HashSet<Reference>,
    pub(crate) group_leader: Pid,
    /// The task that runs the process, if the node started one.
    pub(crate) task: Option<Running>,
    /// Created with the first timer.
    pub(super) timers: Option<Arc<Timers>>,
}

impl Entry {
    pub(crate) fn new(pid: Pid, mailbox: Mailbox, group_leader: Pid) -> Arc<Self> {
        let state = State {
            exited: None,
            trap_exit: false,
            links: Links::default(),
            parent: None,
            monitoring: HashMap::default(),
            watched_by: Watchers::default(),
            names: Vec::new(),
            aliases: HashSet::new(),
            group_leader,
            task: None,
            timers: None,
        };
        Arc::new(Self {
            pid,
            mailbox,
            dead: AtomicBool::new(false),
            is_server: AtomicBool::new(false),
            defers_requests: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            is_aborted: AtomicBool::new(false),
            is_waiting: AtomicBool::new(false),
            reports_oversized: AtomicBool::new(false),
            starts: AtomicU32::new(0),
            leases: Leases::default(),
            sending: Mutex::new(()),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn is_alive(&self) -> bool {
        !self.dead.load(Ordering::Acquire)
    }

    /// Returns the guard to hold while enqueuing a message from this process in a mailbox or send
    /// queue, or `None` if the process has exited.
    ///
    /// Termination, which can happen on any thread, acquires this lock before notifying other
    /// processes, so no message arrives after its sender's exit signal. While holding it, take
    /// other locks only briefly, and never terminate a process.
    pub(crate) fn sending(&self) -> Option<MutexGuard<'_, ()>> {
        let sending = self.sending.lock();
        self.is_alive().then_some(sending)
    }

    /// Marks the process as exited, and returns the links, monitors and names to clean up. Returns
    /// `None` if it had already exited.
    pub(crate) fn mark_exited(&self, reason: &Term) -> Option<ExitCleanup> {
        let mut state = self.state();
        if state.exited.is_some() {
            return None;
        }
        state.exited = Some(reason.clone());
        self.dead.store(true, Ordering::Release);
        let cleanup = ExitCleanup {
            links: state.links.take(|_| true),
            watched_by: std::mem::take(&mut state.watched_by),
            monitoring: std::mem::take(&mut state.monitoring),
            names: std::mem::take(&mut state.names),
            aliases: std::mem::take(&mut state.aliases),
            task: state.task.take(),
        };
        let timers = state.timers.take();
        drop(state);
        if let Some(timers) = timers {
            timers.close();
        }
        // Wait for any send in progress.
        drop(self.sending.lock());
        Some(cleanup)
    }
}

/// The links, monitors and names of an exited process.
pub(crate) struct ExitCleanup {
    pub(crate) links: Vec<Pid>,
    pub(crate) watched_by: Watchers,
    pub(crate) monitoring: HashMap<Reference, (Target, Atom), FastHash>,
    pub(crate) names: Vec<Atom>,
    pub(crate) aliases: HashSet<Reference>,
    pub(crate) task: Option<Running>,
}
