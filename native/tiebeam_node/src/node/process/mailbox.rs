//! Mailboxes: bounded per-process signal queues.

mod queue;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tiebeam_wire::{Atom, Pid, Reference, Term};

use crate::node::NodeEvent;
use crate::node::drain::Permit;
use crate::node::process::Target;
use crate::setup::Limits;

/// The receiving end of the mailbox of a task.
pub(crate) type Receiver = queue::Receiver<Item>;

/// A signal queued in a mailbox.
#[derive(Debug)]
pub(crate) enum Item {
    Message {
        message: Term,
        /// The peer that delivered the message, or `None` if it is local.
        peer: Option<Atom>,
        /// The size of a remote message. Local messages count as 0, because the application
        /// controls them and their data may be shared.
        bytes: usize,
        /// Whether the message is a call whose caller monitors this process.
        monitored: bool,
        /// Holds up a drain, if the message is a call to a server.
        permit: Option<Arc<Permit>>,
    },
    /// A remote message, other than a call, that is in many mailboxes. Each receiver copies it,
    /// because copying it for all would stall the connection's reader, and multiply its memory.
    Shared {
        message: Arc<Term>,
        peer: Option<Atom>,
        bytes: usize,
    },
    /// A message from a placed process's own timer.
    Tick { message: Term, timer: u64 },
    /// An exit signal for a process that traps exits.
    Exit { from: Pid, reason: Term },
    Down {
        reference: Reference,
        target: Target,
        reason: Term,
    },
    /// An event for a process that monitors nodes.
    Node(NodeEvent),
    /// Wakes the receiver after its process has exited.
    Killed,
}

impl Item {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Message { bytes, .. } | Self::Shared { bytes, .. } => *bytes,
            _ => 0,
        }
    }
}

impl Limits {
    /// Whether a mailbox with `len` messages of `queued` bytes would accept one of size `bytes`.
    pub(crate) fn fits_mailbox(&self, len: usize, queued: usize, bytes: usize) -> bool {
        len < self.mailbox && !exceeds(queued, bytes, self.mailbox_bytes)
    }
}

/// An empty mailbox accepts a message of any size.
fn exceeds(queued: usize, bytes: usize, limit: usize) -> bool {
    bytes > 0 && queued > 0 && queued + bytes > limit
}

/// The sending end of a mailbox, with its limits.
#[derive(Debug)]
pub(crate) struct Mailbox {
    queue: Queue,
    len: AtomicUsize,
    limit: usize,
    /// Total size of the queued remote messages.
    bytes: AtomicUsize,
    bytes_limit: usize,
    /// Whether it belongs to a system process; see [`Mailbox::guard`].
    guarded: AtomicBool,
    /// Whether messages were dropped since the mailbox was last empty.
    dropping: AtomicBool,
}

#[derive(Debug)]
enum Queue {
    Task(queue::Sender<Item>),
    Thread(crossbeam_channel::Sender<Item>),
    /// Discards everything. Used by the node's caller process, whose replies are matched by
    /// reference earlier, so only late ones get here.
    Discard,
}

/// The mailbox was full, and the signal was dropped.
pub(crate) struct Full {
    /// Whether this is the first signal dropped since the mailbox was last empty.
    pub(crate) first: bool,
}

impl Mailbox {
    /// Creates a mailbox that a task reads.
    pub(crate) fn task(limits: &Limits) -> (Self, Receiver) {
        let (sender, receiver) = queue::new();
        (Self::with_queue(Queue::Task(sender), limits), receiver)
    }

    /// Creates a mailbox that an OS thread reads.
    pub(crate) fn thread(limits: &Limits) -> (Self, crossbeam_channel::Receiver<Item>) {
        let (sender, receiver) = crossbeam_channel::unbounded();
        (Self::with_queue(Queue::Thread(sender), limits), receiver)
    }

    pub(crate) fn discarding() -> Self {
        Self::with_queue(Queue::Discard, &Limits::default())
    }

    fn with_queue(queue: Queue, limits: &Limits) -> Self {
        Self {
            queue,
            len: AtomicUsize::new(0),
            limit: limits.mailbox,
            bytes: AtomicUsize::new(0),
            bytes_limit: limits.mailbox_bytes,
            guarded: AtomicBool::new(false),
            dropping: AtomicBool::new(false),
        }
    }

    /// Marks this as the mailbox of a system process, which other nodes cannot terminate: it drops
    /// messages while full. Other signals are always accepted; their number is bounded by what the
    /// process monitors.
    pub(crate) fn guard(&self) {
        self.guarded.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_guarded(&self) -> bool {
        self.guarded.load(Ordering::Relaxed)
    }

    /// Whether its reader is a task of the application, rather than a service or an OS thread.
    pub(crate) fn is_read_by_task(&self) -> bool {
        matches!(self.queue, Queue::Task(_)) && !self.is_guarded()
    }

    /// Enqueues a signal without blocking.
    pub(crate) fn push(&self, item: Item) -> Result<(), Full> {
        if matches!(self.queue, Queue::Discard) {
            return Ok(());
        }
        let bytes = item.bytes();
        let long = self.len.fetch_add(1, Ordering::Relaxed) >= self.limit;
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let exceeds_bytes = exceeds(before, bytes, self.bytes_limit);
        let bounded = match item {
            Item::Message { .. } | Item::Shared { .. } => true,
            Item::Killed => false,
            _ => !self.is_guarded(),
        };
        if bounded && (long || exceeds_bytes) {
            self.len.fetch_sub(1, Ordering::Relaxed);
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            let first = !self.dropping.swap(true, Ordering::Relaxed);
            return Err(Full { first });
        }
        match &self.queue {
            Queue::Task(sender) => sender.send(item),
            // An error means that the process has exited and dropped its receiver.
            Queue::Thread(sender) => drop(sender.send(item)),
            Queue::Discard => {}
        }
        Ok(())
    }

    /// Updates the counters after the receiver dequeues a signal.
    pub(crate) fn on_dequeue(&self, item: &Item) {
        let bytes = item.bytes();
        if bytes > 0 {
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        if self.len.fetch_sub(1, Ordering::Relaxed) == 1 && self.dropping.load(Ordering::Relaxed) {
            self.dropping.store(false, Ordering::Relaxed);
        }
    }

    /// The total size of the queued remote messages, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The number of queued signals.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }
}
