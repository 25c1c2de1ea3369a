//! Process timers. One task per process fires them, in the order of their deadlines.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::Term;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::node::error::SendError;
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::Item;
use crate::node::process::{Destination, Process, Sender, encoded};
use crate::util::log::{debug, warn};
use crate::util::sync::Mutex;
use crate::util::time::deadline_in;

/// The resolution of Tokio's timers.
const MIN_PERIOD: Duration = Duration::from_millis(1);

impl Process {
    /// Sends a message after `delay`, like `Process.send_after/3`. A
    /// [`GenServer`](crate::GenServer) receives it in `handle_info`.
    ///
    /// The timer ends when this process exits. A name is looked up when the timer fires. A process
    /// with more pending timers than [`Limits::mailbox`](crate::Limits::mailbox) exits with
    /// `system_limit`.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use tiebeam_node::{Process, Term};
    /// # fn expire(process: &Process) {
    /// let timer = process.send_after(process.pid(), Term::atom("idle"), Duration::from_secs(60));
    /// timer.cancel();
    /// # }
    /// ```
    pub fn send_after(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
        delay: Duration,
    ) -> Timer {
        self.start_timer(Pending {
            to: to.into(),
            message: message.into(),
            deadline: deadline_in(delay),
            period: None,
        })
    }

    /// Like [`Process::send_after`], but repeats every `period` (at least 1 ms), like
    /// `:timer.send_interval/3`. It also ends once `to` is a local pid that has exited.
    ///
    /// The timer does not drift, and does not wait for the receiver. If handling a message can take
    /// longer than `period`, call `send_after` from the handler instead. A process that the cluster
    /// has placed gets one tick for all that it missed during a suspension.
    pub fn send_interval(
        &self,
        to: impl Into<Destination>,
        message: impl Into<Term>,
        period: Duration,
    ) -> Timer {
        let period = period.max(MIN_PERIOD);
        self.start_timer(Pending {
            to: to.into(),
            message: message.into(),
            deadline: deadline_in(period),
            period: Some(period),
        })
    }

    /// Like [`Process::send_after`], for any serializable value.
    /// [`Signal::decode`](crate::Signal::decode) reads it.
    ///
    /// # Errors
    /// The value cannot be encoded.
    pub fn send_value_after<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
        delay: Duration,
    ) -> Result<Timer, SendError> {
        Ok(self.send_after(to, encoded(message)?, delay))
    }

    /// Like [`Process::send_interval`], for any serializable value.
    ///
    /// # Errors
    /// The value cannot be encoded.
    pub fn send_value_interval<T: Serialize + ?Sized>(
        &self,
        to: impl Into<Destination>,
        message: &T,
        period: Duration,
    ) -> Result<Timer, SendError> {
        Ok(self.send_interval(to, encoded(message)?, period))
    }

    /// Whether the last signal came from a timer that [`Entry::cancel_timers`] has since revoked.
    pub(crate) fn has_revoked_tick(&self) -> bool {
        let timers = (self.last_timer > 0).then(|| self.entry.state().timers.clone());
        (timers.flatten()).is_some_and(|timers| self.last_timer <= timers.queue.lock().revoked_id)
    }

    fn start_timer(&self, pending: Pending) -> Timer {
        let mut state = self.entry.state();
        let is_first = state.timers.is_none();
        let timers = Arc::clone(state.timers.get_or_insert_default());
        drop(state);
        if is_first {
            let runtime = self.node.runtime().schedulers().runtime();
            runtime.spawn(Arc::clone(&timers).run(self.sender()));
        }
        let mut queue = timers.queue.lock();
        queue.last_id += 1;
        let id = queue.last_id;
        if queue.pending.len() >= self.node.router().limits().mailbox {
            warn!(pid = ?self.pid(), "terminating a process with too many timers");
            self.node
                .router()
                .exit(&self.entry, Term::atom("system_limit"));
        } else if self.entry.is_alive() {
            queue.insert(id, pending);
        }
        drop(queue);
        timers.changed.notify_one();
        Timer {
            timers,
            id,
            owner: self.sender(),
        }
    }
}

impl Entry {
    /// Cancels all timers of the process, and revokes the messages that they have sent to it.
    pub(crate) fn cancel_timers(&self) {
        let Some(timers) = self.state().timers.clone() else {
            return;
        };
        let mut queue = timers.queue.lock();
        queue.pending.clear();
        queue.deadlines.clear();
        queue.revoked_id = queue.last_id;
    }
}

/// A timer of [`Process::send_after`] or [`Process::send_interval`]. Dropping it does not cancel
/// the timer.
#[derive(Clone)]
pub struct Timer {
    timers: Arc<Timers>,
    id: u64,
    owner: Sender,
}

impl Timer {
    /// Cancels the timer, and returns whether it was still pending. It sends nothing afterwards,
    /// but as in OTP, a message that it has already sent stays in the mailbox.
    pub fn cancel(&self) -> bool {
        self.timers.queue.lock().remove(self.id).is_some() && self.owner.entry.is_alive()
    }
}

impl std::fmt::Debug for Timer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Timer")
            .field("owner", self.owner.pid())
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// The timers of one process.
#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: Mutex<Queue>,
    changed: Notify,
    closed: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    pending: HashMap<u64, Pending>,
    deadlines: BTreeSet<(Instant, u64)>,
    last_id: u64,
    /// The highest ID of a revoked timer.
    revoked_id: u64,
}

#[derive(Debug)]
struct Pending {
    to: Destination,
    message: Term,
    deadline: Instant,
    period: Option<Duration>,
}

impl Pending {
    /// A placed process must be able to recognize the messages of its own timers.
    fn send(&self, id: u64, owner: &Sender) -> Result<(), SendError> {
        let is_tick = owner.entry.leases.slot.get().is_some()
            && match &self.to {
                Destination::Pid(pid) => pid == owner.pid(),
                Destination::Local(name) => owner.entry.state().names.contains(name),
                _ => false,
            };
        let tick = || Item::Tick {
            message: self.message.clone(),
            timer: id,
        };
        // The router handles a full mailbox.
        if is_tick && owner.entry.mailbox.push(tick()).is_ok() {
            return Ok(());
        }
        // The timers outlast a rebuild of their process, which revokes its senders.
        let (to, message) = (self.to.clone(), self.message.clone());
        (owner.node.router()).send(&owner.entry, owner.pid(), to, message)
    }
}

impl Timers {
    /// Ends the task. Takes no lock, because a timer's own message can overflow the mailbox.
    pub(super) fn close(&self) {
        self.closed.notify_one();
    }

    async fn run(self: Arc<Self>, owner: Sender) {
        while owner.entry.is_alive() {
            let next = self.queue.lock().deadlines.first().copied();
            let due = async {
                let (deadline, id) = next?;
                sleep_until(deadline).await;
                // A suspended process must not send.
                owner.entry.leases.valid().await;
                Some(id)
            };
            tokio::select! {
                () = self.closed.notified() => break,
                () = self.changed.notified() => {}
                // Sending under the lock means that no message follows a cancellation.
                Some(id) = due => self.queue.lock().fire(id, &owner),
            }
        }
        *self.queue.lock() = Queue::default();
    }
}

impl Queue {
    fn insert(&mut self, id: u64, pending: Pending) {
        self.deadlines.insert((pending.deadline, id));
        self.pending.insert(id, pending);
    }

    fn remove(&mut self, id: u64) -> Option<Pending> {
        let pending = self.pending.remove(&id)?;
        self.deadlines.remove(&(pending.deadline, id));
        Some(pending)
    }

    /// Fires a timer, unless it was cancelled or an earlier one was added meanwhile.
    fn fire(&mut self, id: u64, owner: &Sender) {
        let first = self
            .deadlines
            .first()
            .copied()
            .filter(|value| value.1 == id);
        let Some(mut timer) = first.and_then(|_| self.remove(id)) else {
            return;
        };
        if let Destination::Pid(pid) = &timer.to
            && pid.node == *owner.node.name()
            && !owner.node.is_process_alive(pid)
        {
            return;
        }
        match timer.send(id, owner) {
            Ok(()) | Err(SendError::Stopping) => {}
            Err(error @ SendError::NotRegistered(_)) => debug!("dropped a timer message: {error}"),
            Err(error) => warn!(pid = ?owner.pid(), "dropped a timer message: {error}"),
        }
        if let Some(next) = timer
            .period
            .and_then(|value| timer.deadline.checked_add(value))
        {
            // A placed process skips the ticks that it missed while it was suspended.
            let now = Instant::now();
            timer.deadline = match timer.period {
                Some(period) if next < now && !owner.entry.leases.is_empty() => now + period,
                _ => next,
            };
            self.insert(id, timer);
        }
    }
}
