//! A partition on its owner. It passes requests to the [`Lifecycle`] task of each child.
//!
//! `lib/tiebeam/dynamic_supervisor/partition.ex` lists the requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::placement::supervision::{MAX_PENDING, MAX_STARTS};
use tiebeam_wire::{Map, Pid, Term};
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::child::Child;
use super::instance::Processes;
use super::lifecycle::{Lifecycle, Origin};
use super::partitions::Settings;
use super::store::Store;
use crate::actor::supervisor::ChildError;
use crate::cluster::leadership::Token;
use crate::node::process::ReplyTo;
use crate::placement::gate;
use crate::placement::runner::not_owner;
use crate::term::name::Name;
use crate::util::sync::Mutex;

pub(super) struct Partition {
    pub(super) settings: Arc<Settings>,
    pub(super) store: Store,
    pub(super) processes: Arc<Processes>,
    /// Limits concurrent starts that no caller is waiting for.
    pub(super) starts: Semaphore,
    /// Limits concurrent starts of new children.
    new_starts: Arc<Semaphore>,
    slot: u32,
    hand_on: mpsc::Sender<u32>,
    phase: watch::Sender<Phase>,
    children: Mutex<HashMap<Name, Handle>>,
    /// `None` once no more tasks may start.
    tasks: Mutex<Option<JoinSet<()>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Open,
    /// Requests are refused. A release or a kill follows.
    Closed,
    /// The graceful release began at this time.
    Releasing(Instant),
}

/// A child's status, as seen by requests.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Status {
    /// It is starting, stopping, or being stored or deleted.
    Busy,
    Running(Pid),
    Backoff,
}

/// The partition's handle to a child's task.
#[derive(Clone)]
pub(super) struct Handle {
    pub(super) status: watch::Receiver<Status>,
    /// Lets a queued start skip the queue.
    pub(super) wanted: Arc<Notify>,
    /// Termination requests, with the expected pid or `nil` for any.
    pub(super) terminate: mpsc::Sender<(Term, Caller)>,
}

/// A caller awaiting a reply. If this is dropped before `is_committed` is set, the caller retries
/// at the current owner.
pub(super) struct Caller {
    from: Option<ReplyTo>,
    /// Whether the request may have changed the store, and must not be retried.
    pub(super) is_committed: bool,
}

impl Caller {
    pub(super) fn new(from: ReplyTo) -> Self {
        Self {
            from: Some(from),
            is_committed: false,
        }
    }

    /// Wraps the reply in a tuple to distinguish it from ring errors.
    pub(super) fn answer(mut self, answer: Term) {
        self.reply(Term::tuple([Term::atom("answer"), answer]));
    }

    pub(super) fn fail(self, why: Term) {
        self.answer(Term::tuple([Term::atom("error"), why]));
    }

    fn reply(&mut self, reply: Term) {
        if let Some(from) = self.from.take() {
            // The caller may be gone.
            let _ = from.reply_term(reply);
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        match self.from.take() {
            Some(from) if self.is_committed => Self::new(from).fail(Term::atom("unknown")),
            Some(from) => drop(from.reply_term(not_owner(None))),
            None => {}
        }
    }
}

impl Partition {
    pub(super) fn new(
        settings: Arc<Settings>,
        (slot, token): (u32, Token),
        hand_on: mpsc::Sender<u32>,
    ) -> Arc<Self> {
        Arc::new(Self {
            store: Store::new(Arc::clone(&settings), slot, token),
            settings,
            processes: Arc::new(Processes::new()),
            starts: Semaphore::new(MAX_STARTS),
            new_starts: Arc::new(Semaphore::new(MAX_PENDING)),
            slot,
            hand_on,
            phase: watch::Sender::new(Phase::Open),
            children: Mutex::default(),
            tasks: Mutex::new(Some(JoinSet::new())),
        })
    }

    /// Starts the previous owner's children without waiting for them.
    pub(super) async fn take_over(self: &Arc<Self>) {
        for (id, child, state) in self.store.load().await {
            let (lifecycle, handle) = Lifecycle::new(Arc::clone(self), id.clone(), child);
            self.children.lock().insert(id, handle);
            self.spawn(lifecycle, Origin::Stored(state));
        }
    }

    fn spawn(&self, lifecycle: Lifecycle, origin: Origin) {
        if let Some(tasks) = &mut *self.tasks.lock() {
            while tasks.try_join_next().is_some() {}
            tasks.spawn(lifecycle.run(origin));
        }
    }

    pub(super) fn forget(&self, id: &Name) {
        self.children.lock().remove(id);
    }

    pub(super) fn has_running_children(&self) -> bool {
        let is_running = |child: &Handle| matches!(*child.status.borrow(), Status::Running(_));
        self.children.lock().values().any(is_running)
    }

    /// Asks the slot reconciler to move the partition to another node.
    pub(super) fn hand_on(&self) {
        // If the queue is full, the child's next failure asks again.
        let _ = self.hand_on.try_send(self.slot);
    }

    // ---- requests

    pub(super) async fn start_child(self: &Arc<Self>, id: Name, child: Child, caller: Caller) {
        let lifecycle = loop {
            if !self.is_open() {
                return;
            }
            let mut existing = {
                let mut children = self.children.lock();
                match children.get(&id) {
                    Some(existing) => existing.clone(),
                    None => {
                        let (new, handle) = Lifecycle::new(Arc::clone(self), id.clone(), child);
                        children.insert(id, handle);
                        break new;
                    }
                }
            };
            existing.expedite();
            let settled = existing.status.wait_for(|status| match status {
                Status::Running(pid) => self.settings.node().is_process_alive(pid),
                status => *status == Status::Backoff,
            });
            let error = tokio::select! {
                () = self.closed() => return,
                status = settled => match status.as_deref() {
                    Ok(Status::Running(pid)) => ChildError::AlreadyStarted(pid.clone()),
                    Ok(_) => ChildError::AlreadyPresent,
                    // The child is gone, so the id is free.
                    Err(_) => continue,
                },
            };
            return caller.fail(error.reason());
        };
        match Arc::clone(&self.new_starts).try_acquire_owned() {
            Ok(permit) => self.spawn(lifecycle, Origin::New(caller, permit)),
            Err(_) => caller.fail(busy()),
        }
    }

    pub(super) async fn terminate_child(&self, id: &Name, pid: Term, caller: Caller) {
        let Some(child) = self.children.lock().get(id).cloned() else {
            if self.is_open() {
                caller.fail(ChildError::NotFound.reason());
            }
            return;
        };
        tokio::select! {
            () = self.closed() => {}
            // If the task exits first, the caller retries.
            _ = child.terminate.send((pid, caller)) => {}
        }
    }

    pub(super) fn locate(&self, id: &Name, caller: Caller) {
        let Some(child) = self.children.lock().get(id).cloned() else {
            if self.is_open() {
                caller.fail(ChildError::NotFound.reason());
            }
            return;
        };
        child.expedite();
        let status = child.status.borrow().clone();
        caller.answer(match status {
            Status::Running(pid) => {
                let meta = gate::publish(Map::new(), &pid);
                Term::tuple([Term::atom("ok"), Term::from(pid), meta])
            }
            Status::Busy | Status::Backoff => Term::atom("restarting"),
        });
    }

    // ---- release

    /// Refuses further requests, including those that are waiting.
    pub(super) fn close(&self) {
        self.phase.send_if_modified(|phase| {
            let was_open = *phase == Phase::Open;
            if was_open {
                *phase = Phase::Closed;
            }
            was_open
        });
    }

    async fn closed(&self) {
        let mut phase = self.phase.subscribe();
        // The sender is in `self`.
        let _ = phase.wait_for(|phase| *phase != Phase::Open).await;
    }

    /// Whether the partition accepts requests. If not, stored children may have no task.
    pub(super) fn is_open(&self) -> bool {
        *self.phase.borrow() == Phase::Open && !self.settings.node().router().is_stopping()
    }

    /// Waits until `delay` after a graceful release begins.
    pub(super) async fn released_for(&self, delay: Duration) {
        let mut phases = self.phase.subscribe();
        loop {
            let phase = *phases.borrow_and_update();
            if let Phase::Releasing(began) = phase {
                return match began.checked_add(delay) {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                };
            }
            // The sender is in `self`.
            let _ = phases.changed().await;
        }
    }

    /// Stops the children gracefully, and returns when their states are stored.
    pub(super) async fn release(&self) {
        self.phase.send_replace(Phase::Releasing(Instant::now()));
        let mut tasks = self.tasks.lock().take().unwrap_or_default();
        let stopped = async { while tasks.join_next().await.is_some() {} };
        self.store.write_states(stopped).await;
    }

    /// Kills the children immediately.
    pub(super) fn kill(&self) {
        self.close();
        let tasks = self.tasks.lock().take();
        drop(tasks);
        self.processes.kill(self.settings.node());
    }
}

impl Handle {
    /// Starts a queued child immediately, since the caller may be another child's `init`.
    fn expedite(&self) {
        if *self.status.borrow() == Status::Busy {
            self.wanted.notify_one();
        }
    }
}

fn busy() -> Term {
    Term::tuple([Term::atom("busy"), Term::from(MAX_PENDING as u64)])
}
