//! At-least-once message delivery, with outboxes and inboxes.

mod inbox;
mod outbox;

pub use inbox::{Delivery, Handled, Inbox, Receipt};
pub(in crate::cluster) use outbox::OutboxStatus;
pub use outbox::{Outbox, OutboxError};
