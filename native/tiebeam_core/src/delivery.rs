//! Reliable delivery: the sender retains each message until every receiver has acknowledged it.
//!
//! The sender's [`Outbox`] retains messages for a name or for all members of a group, selects their
//! receivers, and schedules retries. The receiving node's [`Inbox`] deduplicates them: a message
//! that was already handled there is only acknowledged.
//!
//! # Message lifecycle
//!
//! A message is sent as one or more *copies*: one for a name, or one per group member. Each copy
//! gets a sequence number when first sent. It is sent as a call, whose reply acknowledges that it
//! was handled. If the call fails, the outcome is unknown. The copy is then resent with the same
//! number to the name's current holder, or to a group member that has no other copy of the message.
//!
//! Copies without a receiver are queued per target, in order. Messages therefore arrive in send
//! order, except for retries. With [`Outbox::keep_ordered`], later messages also wait for retries,
//! which preserves order when a name moves to another process.
//!
//! Each copy carries the sequence number of the oldest retained copy. Older ones are never resent,
//! so the receiver discards their state, and its memory per sender is bounded by the outbox
//! capacity. If one copy is retained while very many others are sent, those start a new series of
//! numbers. Receivers treat each series as a separate sender.
//!
//! An outbox that stops ([`Event::Stop`]) hands its remaining messages to a peer's outbox.
//!
//! ```
//! use tiebeam_core::delivery::{Action, Event, Inbox, Outbox};
//! use tiebeam_core::Instant;
//!
//! let (now, mut actions) = (Instant::ZERO, Vec::new());
//! let (mut outbox, mut inbox) = (Outbox::new([7; 12]), Inbox::default());
//! let message = outbox.keep(now, "billing", 1, 100, None)?;
//! outbox.step(now, Event::Woke, &mut actions);
//! assert_eq!(actions, [Action::Look("billing")]);
//! outbox.step(now, Event::Found { target: "billing", receivers: vec!["pid"] }, &mut actions);
//! let Action::Send { copy, id, .. } = actions[1] else { unreachable!() };
//!
//! assert!(inbox.is_new(id.sender, id.copy, id.oldest)); // first delivery
//! inbox.handled(&id.sender, id.copy);
//! assert!(!inbox.is_new(id.sender, id.copy, id.oldest)); // a duplicate
//! outbox.step(now, Event::Answered(copy), &mut actions);
//! assert_eq!(actions[2], Action::Forget { message, loss: None });
//! # Ok::<(), tiebeam_core::delivery::Rejection>(())
//! ```

mod inbox;
mod outbox;
mod sequencer;
#[cfg(test)]
mod tests;

pub use inbox::{Inbox, MAX_HANDLED, MAX_SENDERS};
pub use outbox::{
    Action, Event, Full, Id, Loss, MAX_KEPT, MAX_KEPT_BYTES, Outbox, Parcel, Rejection,
};
