//! The phase of a node's application.

/// How far the application that embeds a node is. A Raft group avoids depending on one that is not
/// running. The discriminants are used on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    /// It has started, or its driver cannot tell.
    #[default]
    Running = 0,
    /// It is still starting, and may yet fail to.
    Starting = 1,
    /// It is shutting down, and the node will leave.
    Stopping = 2,
}

impl Phase {
    pub(crate) const ALL: [Self; 3] = [Self::Running, Self::Starting, Self::Stopping];
}
