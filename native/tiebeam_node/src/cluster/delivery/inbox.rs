//! The receiving side of an outbox. The BEAM counterpart is `Tiebeam.Inbox`.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::Error;
use tiebeam_core::delivery;
use tiebeam_wire::{Atom, Binary, Term};

use crate::cluster::membership::ClusterHandle;
use crate::term::message::{DELIVERY, DecodeError, FromTerm};
use crate::term::typed;
use crate::util::sync::{Mutex, MutexGuard};

/// Length of a sender id, in bytes.
const SENDER_BYTES: usize = 16;

/// Deduplicates [`Outbox`](crate::Outbox) messages for the receivers on this node. Clones share the
/// same inbox.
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
///     async fn handle_call(
///         &mut self,
///         amount: Delivery<u64>,
///         _: &ReplyTo,
///         _: &Process,
///     ) -> Answer<Handled> {
///         let (amount, receipt) = self.inbox.open(amount);
///         if let Some(amount) = amount {
///             self.total += amount; // first delivery only
///         }
///         Answer::Reply(receipt.handled())
///     }
/// }
/// ```
///
/// If the process exits before replying, or replies with [`Receipt::failed`], the message is
/// redelivered, with a backoff from one second to one minute. [`Receipt::rejected`] drops it.
///
/// Handled messages are tracked per node, so deduplication survives process restarts. It covers up
/// to a million messages from 4,096 senders.
#[derive(Clone, Default)]
pub struct Inbox(Arc<Mutex<delivery::Inbox<[u8; SENDER_BYTES]>>>);

impl ClusterHandle {
    /// Returns the inbox of this node.
    pub fn inbox(&self) -> Inbox {
        Inbox::clone(&self.node().extension())
    }
}

impl Inbox {
    /// Returns the message (`None` for a duplicate) and the receipt to reply with.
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

/// An [`Outbox`](crate::Outbox) message, delivered as a call. Unwrap it with [`Inbox::open`].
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
    fn from_term(term: &Term) -> Result<Self, DecodeError> {
        type Envelope = (Atom, (Binary, u64, u64), Term);
        let (tag, (sender, copy, oldest), message): Envelope =
            typed::from_term(term).map_err(DecodeError::Type)?;
        let sender = <[u8; SENDER_BYTES]>::try_from(sender.as_slice())
            .ok()
            .filter(|_| tag == DELIVERY)
            .ok_or_else(|| DecodeError::Type(Error::custom("expected an outbox message")))?;
        let id = Id {
            sender,
            copy,
            oldest,
        };
        let message = M::from_term(&message)?;
        Ok(Self { id, message })
    }
}

/// Acknowledges a message once it has been handled.
#[derive(Debug)]
#[must_use = "the message is redelivered until you reply with the receipt"]
pub struct Receipt {
    inbox: Inbox,
    id: Id,
}

impl Receipt {
    /// Marks the message as handled and returns the reply for its sender.
    pub fn handled(self) -> Handled {
        self.inbox.rules().handled(&self.id.sender, self.id.copy);
        Handled::Ok
    }

    /// Returns the reply for a message that cannot be handled now. The sender retries it.
    pub fn failed(self, reason: impl fmt::Display) -> Handled {
        Handled::Error(reason.to_string())
    }

    /// Returns the reply for a message that can never be handled. The sender logs and drops it.
    pub fn rejected(self, reason: impl fmt::Display) -> Handled {
        Handled::Reject(reason.to_string())
    }
}

/// A receiver's reply to a message, made by its [`Receipt`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Handled {
    /// The message was handled: `:ok`.
    Ok,
    /// The message must be retried: `{:error, reason}`.
    Error(String),
    /// The message must be dropped: `{:reject, reason}`.
    Reject(String),
}
