//! The node's record of one of its processes: links, monitors, group leader, and whether it lives.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tiebeam_wire::{Atom, Pid, Reference, Term};

use crate::node::process::Target;
use crate::node::process::link::Links;
use crate::node::process::mailbox::Mailbox;
use crate::node::process::watchers::Watchers;
use crate::node::router::FastHash;
use crate::node::runtime::Running;
use crate::util::sync::{Mutex, MutexGuard};

/// A process, as the rest of the node sees it.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) pid: Pid,
    pub(crate) mailbox: Mailbox,
    dead: AtomicBool,
    /// Whether the process is a `GenServer`, whose calls take part in draining.
    pub(crate) is_server: AtomicBool,
    /// Held while a message of this process is put into a mailbox or a queue; see [`Entry::sending`].
    sending: Mutex<()>,
    state: Mutex<State>,
}

/// The part of a process that changes. Its lock is held only for moments, never across a send.
#[derive(Debug)]
pub(crate) struct State {
    /// The reason of its exit, once it is dead.
    pub(crate) exited: Option<Term>,
    pub(crate) trap_exit: bool,
    pub(crate) links: Links,
    /// The processes and names that it monitors.
    pub(crate) monitoring: HashMap<Reference, (Target, Atom), FastHash>,
    pub(crate) watched_by: Watchers,
    pub(crate) names: Vec<Atom>,
    pub(crate) aliases: HashSet<Reference>,
    pub(crate) group_leader: Pid,
    /// The task that runs the process, if the node started one.
    pub(crate) task: Option<Running>,
}

impl Entry {
    pub(crate) fn new(pid: Pid, mailbox: Mailbox, group_leader: Pid) -> Arc<Self> {
        let state = State {
            exited: None,
            trap_exit: false,
            links: Links::default(),
            monitoring: HashMap::default(),
            watched_by: Watchers::default(),
            names: Vec::new(),
            aliases: HashSet::new(),
            group_leader,
            task: None,
        };
        Arc::new(Self {
            pid,
            mailbox,
            dead: AtomicBool::new(false),
            is_server: AtomicBool::new(false),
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

    /// Returns the lock to hold while a message of this process is put into a mailbox or the queue of a peer; `None` once
    /// the process is dead. Its death, which may come from any thread, takes the lock once before any other process is
    /// told of it. So no process gets a message of another one that it knows to be dead. Under this lock, take no other
    /// one for long, and end no process.
    pub(crate) fn sending(&self) -> Option<MutexGuard<'_, ()>> {
        let sending = self.sending.lock();
        self.is_alive().then_some(sending)
    }

    /// Marks the process dead and returns the links, monitors and names that its death concerns; `None` if it was dead
    /// already.
    pub(crate) fn die(&self, reason: &Term) -> Option<Remains> {
        let mut state = self.state();
        if state.exited.is_some() {
            return None;
        }
        state.exited = Some(reason.clone());
        self.dead.store(true, Ordering::Release);
        let remains = Remains {
            links: state.links.take(|_| true),
            watched_by: std::mem::take(&mut state.watched_by),
            monitoring: std::mem::take(&mut state.monitoring),
            names: std::mem::take(&mut state.names),
            aliases: std::mem::take(&mut state.aliases),
            task: state.task.take(),
        };
        drop(state);
        // A message that the process is sending just now goes first.
        drop(self.sending.lock());
        Some(remains)
    }
}

/// The links, monitors and names of a process that has ended.
pub(crate) struct Remains {
    pub(crate) links: Vec<Pid>,
    pub(crate) watched_by: Watchers,
    pub(crate) monitoring: HashMap<Reference, (Target, Atom), FastHash>,
    pub(crate) names: Vec<Atom>,
    pub(crate) aliases: HashSet<Reference>,
    pub(crate) task: Option<Running>,
}
