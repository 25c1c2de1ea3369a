//! Garbage-collected handles. The caller passes each one to a collector, a process on its VM that
//! owns the handle until the last reference is gone. `Tiebeam.RustService.Handle.Collector` is the
//! other side of these messages, which travel over the transport of the call:
//!
//! | to the service | to the collector | |
//! |---|---|---|
//! | `{:adopt, instance, id, collector}` | | sent by the caller, so it precedes the caller's exit |
//! | `{:release, instance, id}` | | nothing refers to the handle |
//! | `{:collected, token}` | `{:collect, token}` | releases all unreferenced handles |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{Key, Table, Transport};
use crate::service::invocation::Failure;
use crate::term::{Pid, Term};

/// Maximum time to wait for the collectors. It is below the default timeout of a call, so that a
/// frozen VM does not fail the calls of the others.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum pause between two collections. Up to that, it is as long as the first one took, which
/// leaves the VMs half of their time.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Bounds of the time for which calls are refused without a collection, after one has released
/// nothing. Between them, it is ten times as long as that one took.
const MIN_COOLDOWN: Duration = Duration::from_secs(1);
const MAX_COOLDOWN: Duration = Duration::from_secs(10);

/// Maximum number of collections before a restart for memory. A handle that is in use during one
/// may be garbage by the next, and a large VM may not finish within one timeout.
const MEMORY_COLLECTIONS: usize = 3;

/// Maximum time to wait for released values to be dropped, before the memory is measured.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
struct Collection {
    start: Instant,
    /// When the last collector confirmed it, or else its timeout.
    end: Instant,
}

#[derive(Default)]
pub(super) struct Collectors {
    /// The IDs of the owners that are collectors.
    owners: BTreeSet<u64>,
    /// The owners that have not finished the current collection, and the token of each.
    awaited: BTreeMap<u64, u64>,
    /// For each transport, the awaited owners that have not been asked yet.
    unsent: [Vec<u64>; 2],
    /// The running or the last collection.
    last: Option<Collection>,
    /// The number of handles released so far.
    released: u64,
    /// The end of the cooldown. It also ends once half of the handles are closed.
    pub(super) refuse_until: Option<Instant>,
    /// Whether new handles wait, because the service is over its memory limit.
    pub(super) is_reclaiming: bool,
}

impl Collectors {
    /// Forgets an owner. Returns whether a collection was waiting for it.
    pub(super) fn remove(&mut self, owner: u64) -> bool {
        self.owners.remove(&owner);
        self.confirm(owner)
    }

    fn confirm(&mut self, owner: u64) -> bool {
        let was_awaited = self.awaited.remove(&owner).is_some();
        if let Some(last) = &mut self.last
            && was_awaited
            && self.awaited.is_empty()
        {
            last.end = last.end.min(Instant::now());
        }
        was_awaited
    }
}

impl Table {
    /// Handles a message of this protocol. Returns `false` for any other.
    pub(crate) fn handle(&self, transport: Transport, message: &Term) -> bool {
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
                let collectors = &mut self.state.lock().collectors;
                let mut awaited = collectors.awaited.iter();
                if let Some((&owner, _)) = awaited.find(|it| *it.1 == token.unsigned_abs()) {
                    collectors.confirm(owner);
                    self.collected.notify_one();
                }
            }
            _ => return false,
        }
        true
    }

    /// Takes the messages that a transport must send, each with its recipient's owner ID and pid.
    pub(crate) fn collection_requests(&self, transport: Transport) -> Vec<(u64, Pid, Term)> {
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

    /// Retries `open` while garbage collections release handles. Once one has released nothing,
    /// its refusal stands for all calls until the cooldown ends.
    pub(in crate::service::handle) async fn open_after_collection(
        &self,
        open: impl Fn() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let _turn = self.collecting.lock().await;
        let mut futile = None;
        loop {
            let released = self.state.lock().collectors.released;
            let result = open();
            if !matches!(result, Err(Failure::TooManyHandles(_))) {
                return result;
            }
            {
                let (collectors, now) = (&mut self.state.lock().collectors, Instant::now());
                if let Some(Collection { start, end }) = futile {
                    let cooldown = (10 * (end - start)).clamp(MIN_COOLDOWN, MAX_COOLDOWN);
                    collectors.refuse_until = Some(now + cooldown);
                }
                if collectors.owners.is_empty() || collectors.refuse_until > Some(now) {
                    return result;
                }
            }
            let is_complete = self.collect().await;
            let collectors = &self.state.lock().collectors;
            futile = collectors
                .last
                .filter(|_| !is_complete || collectors.released == released);
        }
    }

    /// Drops unreferenced values until `fits` holds, and returns whether it does. Meanwhile new
    /// handles wait, or busy callers would make garbage faster than it is collected.
    pub(crate) async fn reclaim(&self, fits: impl Fn() -> bool) -> bool {
        let _turn = self.collecting.lock().await;
        self.state.lock().collectors.is_reclaiming = true;
        let mut collections = 0;
        let has_recovered = loop {
            if self.dropper.pending() > 0 {
                let _ = timeout(DROP_TIMEOUT, self.dropper.idle()).await;
            }
            if fits() {
                break true;
            }
            if collections == MEMORY_COLLECTIONS || self.state.lock().collectors.owners.is_empty() {
                break false;
            }
            self.collect().await;
            collections += 1;
        };
        self.state.lock().collectors.is_reclaiming = false;
        has_recovered
    }

    /// Runs a collection, or waits for the one that a cancelled call has started. Returns whether
    /// all collectors confirmed it in time.
    async fn collect(&self) -> bool {
        let last = self.state.lock().collectors.last;
        let deadline = match last {
            Some(running) if running.end > Instant::now() => running.end,
            Some(Collection { start, end }) => {
                sleep_until(end + (end - start).min(MAX_PAUSE)).await;
                self.start_collection()
            }
            None => self.start_collection(),
        };
        let confirmed = async {
            while !self.state.lock().collectors.awaited.is_empty() {
                self.collected.notified().await;
            }
        };
        timeout_at(deadline, confirmed).await.is_ok()
    }

    /// Returns its deadline.
    fn start_collection(&self) -> Instant {
        let state = &mut *self.state.lock();
        let collectors = &mut state.collectors;
        collectors.unsent = Default::default();
        for owner in &collectors.owners {
            let transport = state.owners[owner].0 as usize;
            collectors.awaited.insert(*owner, self.next_id());
            collectors.unsent[transport].push(*owner);
            self.changed[transport].notify_one();
        }
        let start = Instant::now();
        let end = match collectors.awaited.is_empty() {
            true => start,
            false => start + COLLECTION_TIMEOUT,
        };
        collectors.last = Some(Collection { start, end });
        end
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
