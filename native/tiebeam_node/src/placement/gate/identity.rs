//! Lets a placed server recognize itself in its `init`, before callers can find it.

use std::sync::Arc;

use crate::term::name::Name;

tokio::task_local! {
    static IDENTITY: Identity;
}

/// The group of a pool's workers or of a singleton's server, or a supervisor and a child's id.
pub(crate) struct Identity {
    pub(crate) work: Name,
    pub(crate) id: Option<Arc<[u8]>>,
}

impl Identity {
    /// Runs the server that has this identity.
    pub(crate) fn scope<F: Future>(self, server: F) -> impl Future<Output = F::Output> {
        IDENTITY.scope(self, server)
    }

    /// Whether the current task runs this server.
    pub(super) fn is_current(work: &Name, id: Option<&[u8]>) -> bool {
        let is_same = |own: &Self| own.work == *work && own.id.as_deref() == id;
        IDENTITY.try_with(is_same).unwrap_or(false)
    }
}
