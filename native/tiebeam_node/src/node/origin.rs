//! Revokes the handles of a process that starts again under the same pid.
//!
//! A new pid would end what the previous start has left running. Instead, each clone of
//! [`Process::node`], and so each [`Sender`](super::process::Sender), records the start that it
//! comes from.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Node;
use super::error::SendError;
use super::process::entry::Entry;
use super::process::{Destination, Process};

/// The id in a pid, and in the lower half the number of a start. Zero for any other handle.
#[derive(Default)]
pub(super) struct Origin(AtomicU64);

impl Clone for Origin {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.0.load(Relaxed)))
    }
}

impl Process {
    /// Begins a start, and revokes the handles of all earlier ones.
    pub(crate) fn begin_start(&self) {
        let start = self.entry().starts.fetch_add(1, Relaxed).wrapping_add(1);
        let origin = (u64::from(self.pid().id) << 32) | u64::from(start);
        self.node().1.0.store(origin, Relaxed);
    }
}

impl Node {
    /// Fails if this handle is revoked, and the message is from or to its process. A system process
    /// is exempt, because it serves the whole node, whichever handle has started it.
    pub(super) fn check_origin(&self, from: &Entry, to: &Destination) -> Result<(), SendError> {
        let origin = self.1.0.load(Relaxed);
        if origin == 0 || from.mailbox.is_guarded() {
            return Ok(());
        }
        let (id, start) = ((origin >> 32) as u32, origin as u32);
        let has_restarted =
            |entry: &Entry| entry.pid.id == id && entry.starts.load(Relaxed) > start;
        let receiver = match to {
            Destination::Pid(pid) if pid.id == id && pid.node == *self.name() => {
                self.router().process(pid)
            }
            _ => None,
        };
        if has_restarted(from) || receiver.as_deref().is_some_and(has_restarted) {
            return Err(SendError::Ended);
        }
        Ok(())
    }
}
