//! Keeps two copies of a child from running on one node. A killed process that blocks its thread
//! runs on until its next `await`, even after its partition or supervisor has exited.

use std::collections::HashSet;
use std::sync::Arc;

use tiebeam_core::dynamic_supervisor::partition::ChildId;
use tokio::sync::Notify;

use crate::term::name::Name;
use crate::util::sync::Mutex;

/// A supervisor and one of its children.
type Key = (Name, ChildId);

/// The children whose code may be running on this node.
#[derive(Default)]
pub(super) struct ChildLocks {
    running: Mutex<HashSet<Key>>,
    released: Notify,
}

/// Excludes other copies of a child until it is dropped.
pub(super) struct Guard {
    child_locks: Arc<ChildLocks>,
    key: Key,
}

impl ChildLocks {
    pub(super) async fn acquire(self: Arc<Self>, key: Key) -> Guard {
        loop {
            let released = self.released.notified();
            if self.running.lock().insert(key.clone()) {
                let child_locks = Arc::clone(&self);
                return Guard { child_locks, key };
            }
            released.await;
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.child_locks.running.lock().remove(&self.key);
        self.child_locks.released.notify_waiters();
    }
}
