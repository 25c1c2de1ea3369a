//! Garbage-collected handles. The caller passes each one to a collector, a process on its VM that
//! owns the handle until the last reference is gone. `Tiebeam.RustService.Collector` is the other
//! side of these messages, which travel over the transport of the call:
//!
//! | to the service | to the collector | |
//! |---|---|---|
//! | `{:adopt, instance, id, collector}` | | sent by the caller, so it precedes the caller's exit |
//! | `{:release, instance, id}` | | nothing refers to the handle |
//! | `{:collected, token}` | `{:collect, token}` | releases all unreferenced handles |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::timeout;

use super::{Key, Table, Transport};
use crate::service::invocation::Failure;
use crate::term::{Pid, Term};

/// Maximum time to wait for the collectors. It is below the default timeout of a call, so that a
/// frozen VM does not fail the calls of the others.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Collectors {
    /// The IDs of the owners that are collectors.
    owners: BTreeSet<u64>,
    /// The owners that have not finished the current collection, and the token of each.
    awaited: BTreeMap<u64, u64>,
    /// For each transport, the awaited owners that have not been asked yet.
    unsent: [Vec<u64>; 2],
    /// The numbers of collections started and of handles released so far.
    started: u64,
    released: u64,
}

impl Collectors {
    /// Forgets an owner. Returns whether a collection was waiting for it.
    pub(super) fn remove(&mut self, owner: u64) -> bool {
        self.owners.remove(&owner);
        self.awaited.remove(&owner).is_some()
    }
}

impl Table {
    /// Handles a message of this protocol. Returns `false` for any other.
    pub(in crate::service) fn handle(&self, transport: Transport, message: &Term) -> bool {
        use Term::Integer;

        let Some([Term::Atom(tag), rest @ ..]) = message.as_tuple() else {
            return false;
        };
        let key = |instance: &i64, id: &i64| Key {
            id: id.unsigned_abs(),
            instance: instance.unsigned_abs(),
        };
        match (tag.as_str(), rest) {
            ("adopt", [Integer(instance), Integer(id), Term::Pid(collector)]) => {
                let (state, owner) = (&mut *self.state.lock(), (transport, collector.clone()));
                // An error means that the handle is closed already.
                if let Ok(owner) = self.transfer(state, key(instance, id), owner) {
                    state.collectors.owners.insert(owner);
                }
            }
            ("release", [Integer(instance), Integer(id)]) => self.release(key(instance, id)),
            ("collected", [Integer(token)]) => {
                let awaited = &mut self.state.lock().collectors.awaited;
                awaited.retain(|_, awaited| *awaited != token.unsigned_abs());
                self.collected.notify_one();
            }
            _ => return false,
        }
        true
    }

    /// Takes the messages that a transport must send, each with its recipient's owner ID and pid.
    pub(in crate::service) fn collection_requests(
        &self,
        transport: Transport,
    ) -> Vec<(u64, Pid, Term)> {
        let state = &mut *self.state.lock();
        let changes = &state.changes[transport as usize];
        // The transport must first learn of a new owner, and is woken again for that.
        let unsent = state.collectors.unsent[transport as usize]
            .extract_if(.., |owner| !changes.contains_key(owner));
        let request = |owner| {
            let token = *state.collectors.awaited.get(&owner)?;
            let message = Term::tuple([Term::atom("collect"), token.into()]);
            Some((owner, state.owners.get(&owner)?.1.clone(), message))
        };
        unsent.filter_map(request).collect()
    }

    /// Retries `open` while garbage collections release handles. Concurrent calls share them.
    pub(in crate::service::handle) async fn open_after_collection(
        &self,
        open: impl Fn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let progress = || {
            let collectors = &self.state.lock().collectors;
            (collectors.started, collectors.released)
        };
        let mut before = progress();
        let _turn = self.collecting.lock().await;
        loop {
            let (now, result) = (progress(), open());
            let was_futile = now.0 > before.0 && now.1 == before.1;
            if was_futile || !matches!(result, Err(Failure::TooManyHandles(_))) {
                return result;
            }
            before = now;
            if timeout(COLLECTION_TIMEOUT, self.collect()).await.is_err() {
                return open();
            }
        }
    }

    async fn collect(&self) {
        {
            let state = &mut *self.state.lock();
            let collectors = &mut state.collectors;
            collectors.started += 1;
            collectors.unsent = Default::default();
            for owner in &collectors.owners {
                let transport = state.owners[owner].0 as usize;
                collectors.awaited.insert(*owner, self.next_id());
                collectors.unsent[transport].push(*owner);
                self.changed[transport].notify_one();
            }
        }
        while !self.state.lock().collectors.awaited.is_empty() {
            self.collected.notified().await;
        }
    }

    /// Closes a handle, unless it was given to another owner.
    fn release(&self, key: Key) {
        self.close_many(|state| {
            let Ok(entry) = self.entry(state, key) else {
                return Vec::new();
            };
            let (owner, call) = (entry.owner, entry.call);
            // The release may overtake the adoption, which has another sender.
            if state.collectors.owners.contains(&owner) || state.by_call.contains(&(call, key.id)) {
                state.collectors.released += 1;
                return vec![key.id];
            }
            Vec::new()
        });
    }
}
