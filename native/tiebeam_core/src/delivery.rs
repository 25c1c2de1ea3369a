//! Delivery that survives: messages that their sender keeps until each receiver has handled them.
//!
//! The [`Outbox`] of a sender keeps messages for a name, or for all members of a group, and says to which process each one goes
//! and when it goes there again. The [`Inbox`] of a receiver's node knows which messages were handled there, so one that comes
//! a second time is only acknowledged.
//!
//! # A message on its way
//!
//! A message is sent as one or several *copies*: one for a name, one for each member of a group. When a copy is sent for the
//! first time, it gets a number of its own. It is a call: the reply, after the message was handled, is the acknowledgement. If
//! the call fails, the receiver may have handled the copy or not. So the copy goes out again, with the same number, to whoever
//! has the name then, or to a member of the group that has no other copy of this message.
//!
//! Copies that find no receiver wait in a line for their target, and later ones stand behind them. So messages arrive in the order
//! in which they were sent, except those that go out again. With [`Outbox::keep_ordered`], later
//! messages also wait for those, so the order holds when a name moves to another process.
//!
//! With each copy goes the number of the oldest copy that is still kept. Older ones never come again, so a receiver forgets
//! them: what it remembers of a sender is bounded by what the sender may keep. If one copy is kept while very many others are sent,
//! these get numbers of a new series, and receivers take each series for another sender.
//!
//! ```
//! use tiebeam_core::delivery::{Action, Event, Inbox, Outbox};
//! use tiebeam_core::{Duration, Instant};
//!
//! let (now, mut actions) = (Instant::ZERO, Vec::new());
//! let (mut outbox, mut inbox) = (Outbox::default(), Inbox::default());
//! let message = outbox.keep(now, "billing", 1, 100, Duration::from_secs(60))?;
//! outbox.step(now, Event::Woke, &mut actions);
//! assert_eq!(actions, [Action::Look("billing")]);
//! outbox.step(now, Event::Found { target: "billing", receivers: vec!["pid"] }, &mut actions);
//! let copy = 0;
//! assert_eq!(actions[1], Action::Send { copy, message, receiver: "pid", oldest: 0 });
//!
//! assert!(inbox.is_new("sender", copy, 0)); // it is handled
//! inbox.handled(&"sender", copy);
//! assert!(!inbox.is_new("sender", copy, 0)); // had it come a second time
//! outbox.step(now, Event::Answered(copy), &mut actions);
//! assert_eq!(actions[2], Action::Forget { message, undelivered: 0 });
//! # Ok::<(), tiebeam_core::delivery::Full>(())
//! ```

mod inbox;
mod order;
mod outbox;
#[cfg(test)]
mod tests;

pub use inbox::{Inbox, MAX_HANDLED, MAX_SENDERS};
pub use outbox::{Action, Event, Full, MAX_KEPT, MAX_KEPT_BYTES, Outbox};
