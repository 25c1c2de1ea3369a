//! The receiving side of outboxes. `Tiebeam.Inbox` is the same on the BEAM.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::Error;
use tiebeam_core::delivery;
use tiebeam_wire::{Atom, Binary, Term};

use crate::cluster::membership::ClusterHandle;
use crate::term::message::{FromTerm, Misfit};
use crate::term::typed;
use crate::util::sync::{Mutex, MutexGuard};

/// The first element of a message of an outbox.
pub(super) const DELIVERY: &str = "$tiebeam_delivery";

/// The number of bytes of a sender's name.
const SENDER_BYTES: usize = 16;

/// Tells the receivers of this node which messages of an [`Outbox`](crate::Outbox) they have not handled yet. Clones are the same inbox.
///
/// ```
/// use tiebeam_node::{Answer, Delivery, GenServer, Handled, Inbox, Process, ReplyTo};
///
/// struct Billing {
///     inbox: Inbox, // cluster.inbox()
///     total: u64,
/// }
///
/// impl GenServer for Billing {
///     type Call = Delivery<u64>;
///     type Cast = ();
///     type Reply = Handled;
///
///     async fn handle_call(&mut self, amount: Delivery<u64>, _: &ReplyTo, _: &Process) -> Answer<Handled> {
///         let (amount, receipt) = self.inbox.open(amount);
///         if let Some(amount) = amount {
///             self.total += amount; // the first time
///         }
///         Answer::Reply(receipt.handled())
///     }
/// }
/// ```
///
/// If the process ends before it replies, the message comes again, after pauses that grow from a second to a minute. The node remembers
/// which messages its processes have handled, also for their successors: a million messages, of 4,096 senders.
#[derive(Clone, Default)]
pub struct Inbox(Arc<Mutex<delivery::Inbox<[u8; SENDER_BYTES]>>>);

impl ClusterHandle {
    /// Returns the inbox of this node.
    pub fn inbox(&self) -> Inbox {
        Inbox::clone(&self.node().extension())
    }
}

impl Inbox {
    /// Returns the message, or `None` if it was handled before, and the receipt to reply with.
    pub fn open<M>(&self, delivery: Delivery<M>) -> (Option<M>, Receipt) {
        let Delivery { id, message } = delivery;
        let new = self.rules().is_new(id.sender, id.copy, id.oldest);
        let inbox = self.clone();
        (new.then_some(message), Receipt { inbox, id })
    }

    fn rules(&self) -> MutexGuard<'_, delivery::Inbox<[u8; SENDER_BYTES]>> {
        self.0.lock()
    }
}

impl fmt::Debug for Inbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").finish_non_exhaustive()
    }
}

/// A message of an [`Outbox`](crate::Outbox), which arrives as a call. [`Inbox::open`] returns what is in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery<M> {
    id: Id,
    message: M,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Id {
    sender: [u8; SENDER_BYTES],
    copy: u64,
    oldest: u64,
}

impl<M: FromTerm> FromTerm for Delivery<M> {
    fn from_term(term: &Term) -> Result<Self, Misfit> {
        type Envelope = (Atom, (Binary, u64, u64), Term);
        let (tag, (sender, copy, oldest), message): Envelope =
            typed::from_term(term).map_err(Misfit::Type)?;
        let sender = <[u8; SENDER_BYTES]>::try_from(sender.as_slice())
            .ok()
            .filter(|_| tag == DELIVERY)
            .ok_or_else(|| Misfit::Type(Error::custom("expected a message of an outbox")))?;
        let id = Id {
            sender,
            copy,
            oldest,
        };
        let message = M::from_term(&message)?;
        Ok(Self { id, message })
    }
}

/// The receipt of a message, which is used once the message is handled.
#[derive(Debug)]
#[must_use = "the message comes again until the receipt is the reply"]
pub struct Receipt {
    inbox: Inbox,
    id: Id,
}

impl Receipt {
    /// Remembers that the message was handled, and returns the reply for its sender.
    pub fn handled(self) -> Handled {
        self.inbox.rules().handled(&self.id.sender, self.id.copy);
        Handled::Ok
    }
}

/// The reply to a message that was handled: the atom `ok`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Handled {
    /// The message was handled.
    Ok,
}
