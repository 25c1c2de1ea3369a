//! Wakes only the tasks that wait for a key.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::Notify;

use super::sync::Mutex;

/// The waiters of one key, by address.
type Waiters = HashMap<usize, Arc<Notify>>;

/// Maps keys to waiters. A waiter may register with several keys and maps. A notification that
/// comes while it is busy is kept for its next wait.
#[derive(Debug, Default)]
pub(crate) struct KeyedNotify(Arc<Mutex<HashMap<Arc<[u8]>, Waiters>>>);

/// Keeps a waiter registered until it is dropped.
pub(crate) struct Registration {
    map: KeyedNotify,
    key: Arc<[u8]>,
    address: usize,
}

impl KeyedNotify {
    pub(crate) fn register(&self, key: &Arc<[u8]>, waiter: &Arc<Notify>) -> Registration {
        let address = Arc::as_ptr(waiter).addr();
        let mut map = self.0.lock();
        let waiters = map.entry(Arc::clone(key)).or_default();
        waiters.insert(address, Arc::clone(waiter));
        Registration {
            map: Self(Arc::clone(&self.0)),
            key: Arc::clone(key),
            address,
        }
    }

    pub(crate) fn notify(&self, key: &[u8]) {
        self.0.lock().get(key).into_iter().for_each(wake);
    }

    pub(crate) fn notify_all(&self) {
        self.0.lock().values().for_each(wake);
    }
}

fn wake(waiters: &Waiters) {
    waiters.values().for_each(|waiter| waiter.notify_one());
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut map = self.map.0.lock();
        if let Some(waiters) = map.get_mut(&self.key) {
            waiters.remove(&self.address);
            if waiters.is_empty() {
                map.remove(&self.key);
            }
        }
    }
}
