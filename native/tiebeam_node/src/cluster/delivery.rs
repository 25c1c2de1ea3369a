//! Messages that are kept until their receivers have handled them.

mod inbox;
mod outbox;

pub use inbox::{Delivery, Handled, Inbox, Receipt};
pub use outbox::{Outbox, OutboxError};
