//! What the Raft group tells health checks and operators about this node.

pub(super) mod capacity;
pub(super) mod quorum;
pub(super) mod readiness;
pub(super) mod traffic;
