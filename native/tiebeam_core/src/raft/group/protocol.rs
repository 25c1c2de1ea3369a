//! What nodes send each other, and what this node knows of its peers from that.

pub(super) mod codec;
pub(super) mod message;
pub(super) mod peers;
