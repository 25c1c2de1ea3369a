//! At-least-once message delivery, with outboxes and inboxes.

mod inbox;
mod outbox;

pub use inbox::{Delivery, Handled, Inbox, Receipt};
pub use outbox::{Outbox, OutboxError};
