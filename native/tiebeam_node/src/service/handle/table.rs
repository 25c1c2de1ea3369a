//! The open handles of an instance, and their owners.

mod collection;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::{Notify, watch};

use self::collection::Collectors;
use super::dropper::{Dropper, Value};
use super::{Encoded, HandleError, Key, short_name};
use crate::service::invocation::Failure;
use crate::service::responder::CallId;
use crate::term::{Atom, Pid};
use crate::util::sync::Mutex;

/// The number of closed values that may wait for their `Drop`, however low the limit of handles.
const MIN_DROP_BACKLOG: usize = 1024;

/// Maximum number of handles of an exited owner that are removed under the lock at a time.
const CLOSE_BATCH: usize = 64;

/// How an owner is monitored: over the transport of the call that made it one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Transport {
    Channel,
    Node,
}

pub(super) type Owner = (Transport, Pid);

/// The monitors to create (`Some`) and to remove (`None`), by owner ID.
pub(crate) type MonitorChanges = BTreeMap<u64, Option<Pid>>;

struct Entry {
    value: Arc<Value>,
    owner: u64,
    /// The hash of the call that opened the handle, and the position of its item in a stream.
    call: u64,
    item: u64,
}

/// B-trees, unlike hash tables, release their memory after a burst.
#[derive(Default)]
struct State {
    entries: BTreeMap<u64, Entry>,
    owners: BTreeMap<u64, Owner>,
    owner_ids: BTreeMap<Owner, u64>,
    /// Pairs of an owner ID and a handle ID.
    by_owner: BTreeSet<(u64, u64)>,
    /// Pairs of a call's hash and the ID of a handle that its caller may not have received.
    by_call: BTreeSet<(u64, u64)>,
    changes: [MonitorChanges; 2],
    collectors: Collectors,
}

pub(crate) struct Table {
    service: &'static str,
    /// Random, so that a handle never matches a value of another OS process.
    instance: u64,
    limit: usize,
    /// The processes through which callers reach this instance.
    pub(crate) channel: Mutex<Option<Pid>>,
    pub(crate) dispatcher: OnceLock<Pid>,
    /// The tags that say which Elixir modules this instance serves.
    pub(crate) tags: OnceLock<Vec<String>>,
    next_id: AtomicU64,
    hasher: RandomState,
    state: Mutex<State>,
    changed: [Notify; 2],
    /// Held during a garbage collection, whose progress is announced in `collected`.
    collecting: tokio::sync::Mutex<()>,
    collected: Notify,
    count: watch::Sender<usize>,
    dropper: Arc<Dropper>,
}

impl Table {
    pub(crate) fn new(service: &'static str, limit: usize) -> Arc<Self> {
        Arc::new(Self {
            service,
            // 59 bits fit into a small integer of the BEAM.
            instance: rand::random::<u64>() >> 5,
            limit,
            channel: Mutex::default(),
            dispatcher: OnceLock::new(),
            tags: OnceLock::new(),
            next_id: AtomicU64::new(1),
            hasher: RandomState::new(),
            state: Mutex::default(),
            changed: Default::default(),
            collecting: tokio::sync::Mutex::default(),
            collected: Notify::new(),
            count: watch::Sender::new(0),
            dropper: Dropper::new(),
        })
    }

    /// The number of open handles.
    pub(crate) fn count(&self) -> watch::Receiver<usize> {
        self.count.subscribe()
    }

    /// Waits until the monitors of a transport must change, or it has
    /// [`collection_requests`](Self::collection_requests). Cancel safe.
    pub(crate) async fn monitor_changes(&self, transport: Transport) -> MonitorChanges {
        self.changed[transport as usize].notified().await;
        std::mem::take(&mut self.state.lock().changes[transport as usize])
    }

    /// Invalidates the handles of an owner. If there are many, another thread removes them, so
    /// that the transport can go on reading calls.
    pub(crate) fn owner_exited(self: &Arc<Self>, owner: u64) {
        self.remove_owner(&mut self.state.lock(), owner);
        let table = Arc::clone(self);
        let close_batch = move || {
            let closed =
                table.close_many(|entry| ids(&entry.by_owner, owner).take(CLOSE_BATCH).collect());
            closed.len() == CLOSE_BATCH
        };
        if close_batch() {
            tokio::task::spawn_blocking(move || while close_batch() {});
        }
    }

    pub(crate) fn node_disconnected(self: &Arc<Self>, node: &Atom) {
        let on_node = |(id, (transport, pid)): (&u64, &Owner)| {
            (*transport == Transport::Node && pid.node == *node).then_some(*id)
        };
        let owners: Vec<_> = self
            .state
            .lock()
            .owners
            .iter()
            .filter_map(on_node)
            .collect();
        owners
            .into_iter()
            .for_each(|entry| self.owner_exited(entry));
    }

    /// Closes the handles that a call opened, except for those in its first `received` items.
    pub(crate) fn close_unreceived(&self, call: &CallId, received: u64) {
        let call = self.hasher.hash_one(call);
        self.close_many(|state| {
            let mut opened: Vec<_> = ids(&state.by_call, call).collect();
            for id in &opened {
                state.by_call.remove(&(call, *id));
            }
            opened.retain(|id| {
                state
                    .entries
                    .get(id)
                    .is_some_and(|entry| entry.item >= received)
            });
            opened
        });
    }

    /// Closes all handles, and waits until their values are dropped.
    pub(crate) async fn stop(&self) {
        self.close_many(|state| state.entries.keys().copied().collect());
        self.dropper.stop().await;
    }

    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn encode(&self, id: u64, value: &Value) -> Encoded {
        Encoded {
            id,
            instance: self.instance,
            service: self.service,
            tags: self.tags.get().cloned().unwrap_or_default(),
            r#type: short_name(value.type_name),
            channel: self.channel.lock().clone(),
            dispatcher: self.dispatcher.get().cloned(),
            guard: value.is_collected,
        }
    }

    /// Opens all handles of a reply or an item, or none. A cancellation either shows in
    /// `is_cancelled`, which runs under the lock, or finds the new handles.
    pub(super) fn open(
        &self,
        values: &[(u64, Arc<Value>)],
        owner: Owner,
        (call, item): (&CallId, u64),
        is_cancelled: impl FnOnce() -> bool,
    ) -> Result<(), Failure> {
        let mut state = self.state.lock();
        if is_cancelled() {
            return Err(Failure::BadReply("the call was cancelled".to_owned()));
        }
        if state.entries.len() + values.len() > self.limit
            || self.dropper.pending() > self.limit.max(MIN_DROP_BACKLOG)
            || state.collectors.is_reclaiming
        {
            return Err(Failure::TooManyHandles(self.limit));
        }
        if state.entries.len() < self.limit.div_ceil(2) {
            state.collectors.refuse_until = None;
        }
        let (owner, call) = (
            self.add_owner(&mut state, owner),
            self.hasher.hash_one(call),
        );
        for (id, value) in values {
            value.dropper.get_or_init(|| Arc::clone(&self.dropper));
            let entry = Entry {
                value: Arc::clone(value),
                owner,
                call,
                item,
            };
            state.entries.insert(*id, entry);
            state.by_owner.insert((owner, *id));
            state.by_call.insert((call, *id));
        }
        self.count.send_replace(state.entries.len());
        Ok(())
    }

    pub(super) fn get(&self, key: Key) -> Result<Arc<Value>, HandleError> {
        Ok(Arc::clone(&self.entry(&mut self.state.lock(), key)?.value))
    }

    /// Closes a handle, and returns its value if it was open.
    pub(super) fn close(&self, key: Key) -> Result<Option<Arc<Value>>, HandleError> {
        let id = self.id(key)?;
        Ok(self.close_many(|_| vec![id]).pop())
    }

    pub(super) fn give_away(&self, key: Key, owner: Owner) -> Result<(), HandleError> {
        self.transfer(&mut self.state.lock(), key, owner).map(drop)
    }

    /// Returns the ID of the new owner.
    fn transfer(&self, state: &mut State, key: Key, owner: Owner) -> Result<u64, HandleError> {
        let call = self.entry(state, key)?.call;
        let owner = self.add_owner(state, owner);
        let previous = std::mem::replace(&mut self.entry(state, key)?.owner, owner);
        state.by_call.remove(&(call, key.id));
        if previous != owner {
            state.by_owner.insert((owner, key.id));
            self.disown(state, previous, key.id);
        }
        Ok(owner)
    }

    /// Closes all handles to a value.
    pub(super) fn close_value(&self, value: &Arc<Value>) {
        self.close_many(|state| {
            let entries = state
                .entries
                .iter()
                .filter(|entry| Arc::ptr_eq(&entry.1.value, value));
            entries.map(|entry| *entry.0).collect()
        });
    }

    pub(super) fn is_open(&self, id: u64) -> bool {
        self.state.lock().entries.contains_key(&id)
    }

    fn id(&self, key: Key) -> Result<u64, HandleError> {
        let id = (key.instance == self.instance).then_some(key.id);
        id.ok_or(HandleError::OtherInstance)
    }

    fn entry<'a>(&self, state: &'a mut State, key: Key) -> Result<&'a mut Entry, HandleError> {
        let id = self.id(key)?;
        let entry = state.entries.get_mut(&id);
        entry
            .filter(|entry| state.owners.contains_key(&entry.owner))
            .ok_or(HandleError::Closed)
    }

    /// Returns the values, so that they are released outside the lock.
    fn close_many(&self, select: impl FnOnce(&mut State) -> Vec<u64>) -> Vec<Arc<Value>> {
        let (state, mut values) = (&mut *self.state.lock(), Vec::new());
        for id in select(state) {
            if let Some(entry) = state.entries.remove(&id) {
                state.by_call.remove(&(entry.call, id));
                self.disown(state, entry.owner, id);
                values.push(entry.value);
            }
        }
        if !values.is_empty() {
            self.count.send_replace(state.entries.len());
        }
        values
    }

    fn add_owner(&self, state: &mut State, owner: Owner) -> u64 {
        *state.owner_ids.entry(owner).or_insert_with_key(|owner| {
            let (id, transport) = (self.next_id(), owner.0 as usize);
            state.owners.insert(id, owner.clone());
            state.changes[transport].insert(id, Some(owner.1.clone()));
            self.changed[transport].notify_one();
            id
        })
    }

    /// Takes a handle from its owner, and forgets an owner that has no others.
    fn disown(&self, state: &mut State, owner: u64, id: u64) {
        state.by_owner.remove(&(owner, id));
        if ids(&state.by_owner, owner).next().is_none() {
            self.remove_owner(state, owner);
        }
    }

    fn remove_owner(&self, state: &mut State, owner: u64) {
        if let Some(removed) = state.owners.remove(&owner) {
            state.owner_ids.remove(&removed);
            if state.collectors.remove(owner) {
                self.collected.notify_one();
            }
            let transport = removed.0 as usize;
            if state.changes[transport].remove(&owner).is_none() {
                state.changes[transport].insert(owner, None);
                self.changed[transport].notify_one();
            }
        }
    }
}

fn ids(index: &BTreeSet<(u64, u64)>, key: u64) -> impl Iterator<Item = u64> {
    index.range((key, 0)..=(key, u64::MAX)).map(|pair| pair.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(id: u32) -> Owner {
        let pid = Pid {
            node: Atom::of("a@host"),
            id,
            serial: 0,
            creation: 1,
        };
        (Transport::Node, pid)
    }

    fn open(table: &Table, item: u64, content: impl Send + Sync + 'static) -> Option<Key> {
        let (id, instance) = (table.next_id(), table.instance);
        let values = [(id, Arc::new(Value::new(content)))];
        let opened = table.open(&values, owner(1), (&CallId::Local(1), item), || false);
        opened.ok().map(|()| Key { id, instance })
    }

    #[tokio::test]
    async fn closed_handles_leave_no_state() {
        let table = Table::new("test", 4);
        let keys = [0, 1, 2, 3].map(|item| open(&table, item, ()).unwrap());
        table.give_away(keys[0], owner(1)).unwrap();
        table.give_away(keys[3], owner(2)).unwrap();
        let monitors = table.monitor_changes(Transport::Node).await;

        table.close_unreceived(&CallId::Local(1), 2);
        table.close_unreceived(&CallId::Local(1), 0);
        assert_eq!(
            keys.map(|entry| table.get(entry).is_ok()),
            [true, true, false, true]
        );
        table.close(keys[0]).unwrap();
        table.owner_exited(*monitors.keys().next().unwrap());
        assert_eq!(*table.count().borrow(), 1);
        table.node_disconnected(&Atom::of("a@host"));

        let removals: MonitorChanges = monitors.keys().map(|id| (*id, None)).collect();
        assert_eq!(table.monitor_changes(Transport::Node).await, removals);
        let state = table.state.lock();
        assert!(state.entries.is_empty() && state.by_call.is_empty() && state.by_owner.is_empty());
        assert!(state.owners.is_empty() && state.owner_ids.is_empty());
    }

    #[tokio::test]
    async fn blocked_drops_are_bounded() {
        struct Blocked(Arc<OnceLock<()>>);
        impl Drop for Blocked {
            fn drop(&mut self) {
                self.0.wait();
            }
        }
        let (table, gate) = (Table::new("test", 1), Arc::new(OnceLock::new()));
        for _ in 0..=MIN_DROP_BACKLOG {
            let key = open(&table, 0, Blocked(Arc::clone(&gate)));
            table.close(key.unwrap()).unwrap();
        }
        let refused = open(&table, 0, ());
        gate.set(()).unwrap();
        table.stop().await;
        assert!(refused.is_none());
        assert_eq!(Arc::strong_count(&gate), 1);
    }
}
