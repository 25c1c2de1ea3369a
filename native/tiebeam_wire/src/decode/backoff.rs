//! Stops deferring the messages of a receiver that builds trees of them anyway, such as a server
//! whose requests are mostly a [`Term`](crate::Term). It would pay for the scan and the copy, too.
//!
//! Only a read shows what a type does, so each deferred term reports its outcome here. The counters
//! are hints: a race or a shared counter changes only which path a message takes.

use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use crate::atom::digest;
use crate::control::Control;

/// Number of counters per connection. Receivers share one if their hashes collide.
const COUNTERS: usize = 64;

/// Number of consecutive trees that starts a backoff. Occasional ones cost less than the other
/// messages save.
const MAX_TREES: u8 = 8;

/// Number of large messages that a backoff lasts. The next one probes the receiver again.
const SKIPPED_MESSAGES: u8 = 64;

/// The counters of one connection. Up to [`MAX_TREES`], each counts consecutive trees. Any excess
/// is the number of messages left to skip.
#[derive(Debug)]
pub(crate) struct Backoffs(Arc<[AtomicU8; COUNTERS]>);

impl Backoffs {
    pub(crate) fn new() -> Self {
        Self(Arc::new([const { AtomicU8::new(0) }; COUNTERS]))
    }

    /// Returns the backoff of a signal's receiver, or `None` if this message must be skipped.
    pub(crate) fn admit(&self, control: &Control) -> Option<Backoff> {
        let hash = match control {
            Control::Send { to, .. } => Some(u64::from(to.id)),
            Control::RegSend { name, .. } => Some(digest(name.as_bytes())),
            _ => None,
        };
        // Each call has an alias of its own, so all replies share the first counter.
        let index = hash.map_or(0, |hash| 1 + (hash % (COUNTERS as u64 - 1)) as usize);
        let count = self.0[index].load(Relaxed);
        if count > MAX_TREES {
            self.0[index].store(count - 1, Relaxed);
            return None;
        }
        let counters = Arc::<[AtomicU8; COUNTERS]>::clone(&self.0);
        Some(Backoff { counters, index })
    }
}

/// The counter of one receiver.
pub(crate) struct Backoff {
    /// A trait object, or clippy would warn every application that uses a `Term` as a map's key.
    counters: Arc<dyn AsRef<[AtomicU8]> + Send + Sync + RefUnwindSafe>,
    index: usize,
}

impl Backoff {
    /// Records whether most of a deferred term has become a tree.
    pub(crate) fn record(&self, is_tree: bool) {
        let counter = &(*self.counters).as_ref()[self.index];
        let count = match counter.load(Relaxed) {
            _ if !is_tree => 0,
            trees if trees + 1 < MAX_TREES => trees + 1,
            _ => MAX_TREES + SKIPPED_MESSAGES,
        };
        counter.store(count, Relaxed);
    }
}
