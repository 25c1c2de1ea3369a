//! The lookup table for names and groups. The driver is its only writer, and updates it before
//! replying. Only the hidden rows of a departed node are deleted by another thread.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use dashmap::DashMap;
use tiebeam_core::NodeName;
use tiebeam_core::placement::PartitionCounts;
use tiebeam_core::registry::{Change, Entry, Key};
use tiebeam_wire::{Atom, Pid};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;

use crate::cluster::codec::{Atoms, pid_of};
use crate::cluster::registry::DEFAULT_SCOPE;
use crate::cluster::registry::carryover::Carryover;
use crate::cluster::registry::child_names::ChildNames;
use crate::cluster::registry::owners::{Owner, Owners};
use crate::cluster::registry::started::Started;
use crate::cluster::status::is_reserved;
use crate::term::name::Name;
use crate::util::keyed_notify::KeyedNotify;
use crate::util::sync::{Mutex, MutexGuard};

/// A name holder or group member.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct Row {
    pub(in crate::cluster) pid: Pid,
    pub(in crate::cluster) meta: Arc<[u8]>,
    /// The node that owns the registration.
    pub(in crate::cluster) node: NodeName,
}

/// A row in the table, which may be hidden.
#[derive(Debug)]
struct Stored {
    row: Row,
    owner: Arc<Owner>,
}

impl Stored {
    fn visible(&self) -> Option<&Row> {
        (!self.owner.is_purged()).then_some(&self.row)
    }
}

/// The rows that a change has deleted or overwritten.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Removed {
    pub(super) visible: Option<Row>,
    /// Rows that a purge had hidden, if a subscriber wants them.
    pub(super) purged: Vec<(Key, Row)>,
}

/// The members of a group.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Members {
    rows: HashMap<Pid, Stored>,
    /// For the participants of a ring. Readers fill it, and each change of the rows empties it.
    ring: OnceLock<Arc<RingParticipants>>,
}

/// What every request to a ring reads about its participants.
#[derive(Debug, PartialEq)]
pub(crate) struct RingParticipants {
    pub(crate) counts: Option<PartitionCounts<Pid>>,
    draining: Vec<(Pid, bool)>,
}

impl RingParticipants {
    fn new<'a>(
        rows: impl Iterator<Item = &'a Row>,
        read: impl Fn(&Row) -> (Option<u32>, bool),
    ) -> Self {
        let (mut counts, mut draining) = (Vec::new(), Vec::new());
        for row in rows {
            let (count, is_draining) = read(row);
            counts.extend(count.map(|count| (row.pid.clone(), count)));
            draining.push((row.pid.clone(), is_draining));
        }
        let counts = PartitionCounts::new(counts);
        Self { counts, draining }
    }

    /// Returns `None` unless the process is a participant.
    pub(crate) fn is_draining(&self, pid: &Pid) -> Option<bool> {
        let (_, is_draining) = self.draining.iter().find(|(it, _)| it == pid)?;
        Some(*is_draining)
    }
}

impl Members {
    fn rows_mut(&mut self) -> &mut HashMap<Pid, Stored> {
        self.ring.take();
        &mut self.rows
    }

    pub(in crate::cluster) fn values(&self) -> impl Iterator<Item = &Row> {
        self.rows.values().filter_map(Stored::visible)
    }

    fn is_visible(&self) -> bool {
        self.values().next().is_some()
    }
}

/// A scoped name or group name. Shares the bytes of the core's key, ignoring the pid in a
/// membership key.
#[derive(Clone, Debug)]
struct Address(Key);

/// A borrowed lookup key, which avoids building an `Address`.
trait LookupKey {
    fn scope(&self) -> &str;
    fn name(&self) -> &[u8];
}

impl LookupKey for Address {
    fn scope(&self) -> &str {
        self.0.scope()
    }
    fn name(&self) -> &[u8] {
        self.0.name()
    }
}

impl LookupKey for (&str, &[u8]) {
    fn scope(&self) -> &str {
        self.0
    }
    fn name(&self) -> &[u8] {
        self.1
    }
}

impl Hash for dyn LookupKey + '_ {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The parts are hashed without a separator; `eq` resolves the resulting collisions.
        state.write(self.scope().as_bytes());
        state.write(self.name());
    }
}
impl PartialEq for dyn LookupKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name() && self.scope() == other.scope()
    }
}
impl Eq for dyn LookupKey + '_ {}

impl Hash for Address {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self as &dyn LookupKey).hash(state);
    }
}
impl PartialEq for Address {
    fn eq(&self, other: &Self) -> bool {
        (self as &dyn LookupKey) == (other as &dyn LookupKey)
    }
}
impl Eq for Address {}

impl<'a> Borrow<dyn LookupKey + 'a> for Address {
    fn borrow(&self) -> &(dyn LookupKey + 'a) {
        self
    }
}

type Map<V> = DashMap<Address, V, foldhash::fast::RandomState>;

type Waiting = HashMap<(String, Name), (usize, Arc<Notify>)>;

/// The current table of each cluster on a node, by server name. Rejoining creates a new table.
#[derive(Default)]
pub(in crate::cluster) struct Tables(Mutex<HashMap<Atom, Arc<Table>>>);

impl Tables {
    pub(in crate::cluster) fn begin(&self, process: &Atom) -> Arc<Table> {
        let table = Arc::new(Table {
            child_names: self.latest(process).child_names.clone(),
            ..Table::default()
        });
        self.0.lock().insert(process.clone(), Arc::clone(&table));
        table
    }

    pub(in crate::cluster) fn latest(&self, process: &Atom) -> Arc<Table> {
        self.0
            .lock()
            .get(process)
            .map(Arc::clone)
            .unwrap_or_default()
    }
}

/// The cluster's names and groups. Readers block for at most one row write.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Table {
    names: Map<Stored>,
    groups: Map<Members>,
    owners: Owners,
    /// Batches of keys of hidden rows, until a purge has listed them all.
    purged: Mutex<Vec<Vec<Key>>>,
    /// Shared with each subscriber that wants the rows of a departed node.
    pub(super) purge_interest: Arc<()>,
    /// Notified when a group or name that slot placement reads may have changed, by the name of its
    /// ring, pool or singleton.
    pub(in crate::cluster) placement: KeyedNotify,
    /// Waiter count and notifier for each watched scope and name.
    waiting: Mutex<Waiting>,
    /// The length of `waiting`, so that the driver need not lock an empty map.
    waiter_count: AtomicUsize,
    pub(in crate::cluster) child_names: ChildNames,
    pub(in crate::cluster) carryover: Carryover,
    pub(super) started: Started,
}

impl Table {
    pub(in crate::cluster) fn name(&self, scope: &str, name: &Name) -> Option<Row> {
        let lookup_key = (scope, &**name.bytes());
        self.names
            .get(&lookup_key as &dyn LookupKey)
            .and_then(|stored| stored.visible().cloned())
    }

    /// Returns a name's holder, without its metadata.
    pub(super) fn pid(&self, scope: &str, name: &Name) -> Option<Pid> {
        let lookup_key = (scope, &**name.bytes());
        self.names
            .get(&lookup_key as &dyn LookupKey)
            .and_then(|stored| Some(stored.visible()?.pid.clone()))
    }

    /// Returns the number of names in a scope.
    pub(super) fn count(&self, scope: &str) -> usize {
        self.owners.count(scope)
    }

    /// Calls `visit` with each name of a scope, in no particular order. `visit` must not use the
    /// table, which is locked meanwhile.
    pub(in crate::cluster) fn each_name(&self, scope: &str, mut visit: impl FnMut(&[u8], &Row)) {
        self.each_key(|key, row| {
            if key.scope() == scope {
                visit(key.name(), row);
            }
        });
    }

    /// Like [`each_name`](Self::each_name), for all scopes.
    pub(in crate::cluster) fn each_key(&self, mut visit: impl FnMut(&Key, &Row)) {
        for stored in &self.names {
            if let Some(row) = stored.visible() {
                visit(&stored.key().0, row);
            }
        }
    }

    /// Like [`each_group`](Self::each_group), for all scopes.
    pub(in crate::cluster) fn each_group_key(&self, mut visit: impl FnMut(&Key, &Members)) {
        for group in &self.groups {
            if group.is_visible() {
                visit(&group.key().0, group.value());
            }
        }
    }

    /// Returns the members of a group, in no particular order.
    pub(super) fn members(&self, scope: &str, group: &Name) -> Vec<Row> {
        self.members_where(scope, group, |_| true)
    }

    /// Like [`members`](Self::members), but copies only those that `keep` accepts. It must not use
    /// the table, which is locked meanwhile.
    pub(super) fn members_where(
        &self,
        scope: &str,
        group: &Name,
        keep: impl Fn(&Row) -> bool,
    ) -> Vec<Row> {
        let lookup_key = (scope, &**group.bytes());
        self.groups
            .get(&lookup_key as &dyn LookupKey)
            .map(|members| members.values().filter(|row| keep(row)).cloned().collect())
            .unwrap_or_default()
    }

    /// Returns a ring's participants. `read` returns one's partition count and whether it drains,
    /// and is not called again until the group changes. It must not use the table, which is locked
    /// meanwhile.
    pub(super) fn ring_participants(
        &self,
        group: &Name,
        read: impl Fn(&Row) -> (Option<u32>, bool),
    ) -> Option<Arc<RingParticipants>> {
        let lookup_key = (DEFAULT_SCOPE, &**group.bytes());
        let members = self.groups.get(&lookup_key as &dyn LookupKey)?;
        let read = || Arc::new(RingParticipants::new(members.values(), read));
        Some(Arc::clone(members.ring.get_or_init(read)))
    }

    pub(super) fn member(&self, scope: &str, group: &Name, pid: &Pid) -> Option<Row> {
        let lookup_key = (scope, &**group.bytes());
        let members = self.groups.get(&lookup_key as &dyn LookupKey)?;
        members.rows.get(pid)?.visible().cloned()
    }

    /// Calls `visit` with each group of a scope, in no particular order. `visit` must not use the
    /// table, which is locked meanwhile.
    pub(in crate::cluster) fn each_group(
        &self,
        scope: &str,
        mut visit: impl FnMut(&[u8], &Members),
    ) {
        for group in &self.groups {
            if group.key().0.scope() == scope && group.is_visible() {
                visit(group.key().0.name(), group.value());
            }
        }
    }

    /// Applies a change to the table.
    pub(in crate::cluster) fn apply(&self, change: &Change, atoms: &mut Atoms) -> Removed {
        let mut removed = Removed::default();
        match change {
            Change::Registered(entry) | Change::Updated(entry) | Change::Replaced { entry, .. } => {
                match Row::from_entry(entry, atoms) {
                    Some(row) => {
                        let owner = self.owners.get(&entry.node, entry.creation);
                        let stored = Stored {
                            row,
                            owner: Arc::clone(&owner),
                        };
                        let old = self.names.insert(Address(entry.key.clone()), stored);
                        let old_owner = old.as_ref().map(|old| &*old.owner);
                        self.owners
                            .recount(entry.key.scope(), old_owner, Some(&owner));
                        self.collect(&entry.key, old, &mut removed);
                    }
                    // The owning node sent an invalid pid, so treat the name as unregistered.
                    None => drop(self.remove(&entry.key)),
                }
                self.notify(&entry.key);
                self.notify_placement(&entry.key);
            }
            Change::Unregistered { key, .. } => {
                self.collect(key, self.remove(key), &mut removed);
                self.notify(key);
                self.notify_placement(key);
            }
            Change::Joined(entry) | Change::Rejoined(entry) => {
                if let Some(row) = Row::from_entry(entry, atoms) {
                    let owner = self.owners.get(&entry.node, entry.creation);
                    let old = self
                        .groups
                        .entry(Address(entry.key.clone()))
                        .or_default()
                        .rows_mut()
                        .insert(row.pid.clone(), Stored { row, owner });
                    self.collect(&entry.key, old, &mut removed);
                    self.notify_placement(&entry.key);
                }
            }
            Change::Left { key, pid, .. } => {
                let address = Address(key.clone());
                let Some(pid) = pid_of(pid, atoms) else {
                    return removed;
                };
                if let Some(mut members) = self.groups.get_mut(&address) {
                    self.collect(key, members.rows_mut().remove(&pid), &mut removed);
                }
                self.groups
                    .remove_if(&address, |_, members| members.rows.is_empty());
                self.notify_placement(key);
            }
            Change::Purged {
                node,
                creation,
                keys,
                ..
            } => {
                self.owners.purge(node, *creation);
                removed = self.delete_hidden(keys, atoms);
                self.placement.notify_all();
                self.notify_all();
            }
        }
        removed
    }

    /// Whether a subscriber wants the rows of a departed node.
    pub(in crate::cluster) fn reports_purged_rows(&self) -> bool {
        Arc::strong_count(&self.purge_interest) > 1
    }

    fn collect(&self, key: &Key, old: Option<Stored>, removed: &mut Removed) {
        match old {
            Some(old) if !old.owner.is_purged() => removed.visible = Some(old.row),
            Some(old) if self.reports_purged_rows() => removed.purged.push((key.clone(), old.row)),
            _ => {}
        }
    }

    /// Collects the keys of a large purge. Another thread deletes its rows after the last batch,
    /// because each deletion may have to wait for a reader.
    pub(in crate::cluster) fn add_purged(self: &Arc<Self>, keys: Vec<Key>, is_last: bool) {
        let mut purged = self.purged.lock();
        purged.push(keys);
        if is_last {
            let table = Arc::clone(self);
            let batches = std::mem::take(&mut *purged);
            spawn_blocking(move || {
                for keys in batches {
                    table.delete_hidden(&keys, &mut Atoms::default());
                }
            });
        }
    }

    /// Clears the table once this node is no longer a member, since its data would go stale.
    pub(in crate::cluster) fn clear(&self) {
        self.names.clear();
        self.owners.clear();
        self.purged.lock().clear();
        self.groups.clear();
        self.placement.notify_all();
        self.notify_all();
    }

    fn remove(&self, key: &Key) -> Option<Stored> {
        let lookup_key = (key.scope(), key.name());
        let (_, old) = self.names.remove(&lookup_key as &dyn LookupKey)?;
        self.owners.recount(key.scope(), Some(&old.owner), None);
        Some(old)
    }

    /// Deletes those of the rows with these keys that are hidden.
    pub(in crate::cluster) fn delete_hidden(&self, keys: &[Key], atoms: &mut Atoms) -> Removed {
        let mut removed = Removed::default();
        for key in keys {
            let address = Address(key.clone());
            let Some(pid) = key.member() else {
                let old = self
                    .names
                    .remove_if(&address, |_, stored| stored.owner.is_purged());
                self.collect(key, old.map(|(_, old)| old), &mut removed);
                continue;
            };
            if let Some(pid) = pid_of(pid, atoms)
                && let Some(mut members) = self.groups.get_mut(&address)
                && members
                    .rows
                    .get(&pid)
                    .is_some_and(|stored| stored.owner.is_purged())
            {
                self.collect(key, members.rows_mut().remove(&pid), &mut removed);
            }
            self.groups
                .remove_if(&address, |_, members| members.rows.is_empty());
        }
        removed
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }

    fn notify(&self, key: &Key) {
        // The row was written before this check, so a later waiter reads the new row.
        if self.waiter_count.load(Ordering::SeqCst) == 0 {
            return;
        }
        let wait_key = (
            key.scope().to_owned(),
            Name::from_bytes_unchecked(key.name()),
        );
        if let Some((_, notify)) = self.waiting().get(&wait_key) {
            notify.notify_waiters();
        }
    }

    /// Slot placement reads only Tiebeam's own groups and names in the default scope, which are
    /// `{tiebeam, Kind, Name}` and `{tiebeam, Kind, Name, Slot}`.
    fn notify_placement(&self, key: &Key) {
        if is_reserved(key.name())
            && key.scope() == DEFAULT_SCOPE
            && let Some(task) = Name::element(key.name(), 2)
        {
            self.started.insert(key.name());
            self.placement.notify(task.bytes());
        }
    }

    fn notify_all(&self) {
        for (_, notify) in self.waiting().values() {
            notify.notify_waiters();
        }
    }

    /// Watches a name. No change after this call is missed.
    pub(super) fn watch<'a>(&'a self, scope: &str, name: &Name) -> Watch<'a> {
        let key = (scope.to_owned(), name.clone());
        let mut waiting = self.waiting();
        let (count, notify) = waiting.entry(key.clone()).or_default();
        *count += 1;
        let notify = Arc::clone(notify);
        self.waiter_count.store(waiting.len(), Ordering::SeqCst);
        Watch {
            table: self,
            key,
            notify,
        }
    }
}

/// One caller's watch on a name.
pub(in crate::cluster) struct Watch<'a> {
    table: &'a Table,
    key: (String, Name),
    notify: Arc<Notify>,
}

impl Watch<'_> {
    /// Waits until `read` returns a value. It is called immediately and after each change to the
    /// name.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::cluster) async fn until<T>(&self, mut read: impl FnMut() -> Option<T>) -> T {
        loop {
            let mut changed = std::pin::pin!(self.notify.notified());
            changed.as_mut().enable();
            if let Some(found) = read() {
                return found;
            }
            changed.await;
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        let mut waiting = self.table.waiting();
        if let Some((count, _)) = waiting.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                waiting.remove(&self.key);
            }
        }
        self.table
            .waiter_count
            .store(waiting.len(), Ordering::SeqCst);
    }
}

impl Row {
    pub(in crate::cluster) fn from_entry(entry: &Entry, atoms: &mut Atoms) -> Option<Self> {
        Some(Self {
            pid: pid_of(&entry.pid, atoms)?,
            meta: atoms.shared(&entry.meta),
            node: entry.node.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tiebeam_core::registry::{Command, Departure, Gone, OnConflict, Replace};
    use tiebeam_core::{CallId, Instant, Random, Ready};
    use tiebeam_wire::Term;

    use super::*;
    use crate::cluster::codec::{pid_bytes, term_bytes};

    /// Returns the changes produced by running `commands` on a core named `node`.
    fn changes(node: &str, commands: impl IntoIterator<Item = Command>) -> Vec<Change> {
        let mut core = tiebeam_core::registry::Registry::new(tiebeam_core::registry::Config {
            node: NodeName::parse(node).unwrap(),
            creation: 1,
            epoch: 1,
            limits: tiebeam_core::registry::Limits::default(),
        });
        let mut ready = Ready::default();
        for command in commands {
            core.asked(Instant::ZERO, CallId(0), command, &mut ready);
        }
        ready.names
    }

    fn pid(id: u32) -> Pid {
        Pid {
            node: Atom::of("a@h"),
            id,
            serial: 0,
            creation: 1,
        }
    }

    fn register(scope: &str, name: &str, pid: Arc<[u8]>) -> Command {
        Command::Register {
            scope: scope.to_owned(),
            name: Name::from(name).bytes().clone(),
            pid,
            meta: term_bytes(&Term::atom("nil")),
            on_conflict: OnConflict::Notify,
            resolve: false,
            claimed: false,
            replace: Replace::No,
        }
    }

    fn join(group: &str, pid: &Pid) -> Command {
        Command::Join {
            scope: "s".to_owned(),
            group: Name::from(group).bytes().clone(),
            pid: pid_bytes(pid),
            meta: term_bytes(&Term::atom("nil")),
        }
    }

    fn apply(table: &Arc<Table>, changes: &[Change]) {
        let mut atoms = Atoms::default();
        for change in changes {
            table.apply(change, &mut atoms);
        }
    }

    #[test]
    fn names_are_scoped_and_removed_only_by_owner() {
        let table = Arc::new(Table::default());
        let encoded_pid = |id| pid_bytes(&pid(id));
        let on_a = changes(
            "a@h",
            [
                register("s", "one", encoded_pid(1)),
                register("s", "one", encoded_pid(1)),
                register("s", "two", encoded_pid(1)),
                register("t", "one", encoded_pid(2)),
                join("g", &pid(1)),
            ],
        );
        let on_b = changes(
            "b@h",
            [register("s", "three", encoded_pid(3)), join("g", &pid(3))],
        );
        apply(&table, &on_a);
        apply(&table, &on_b);
        assert_eq!((table.count("s"), table.count("t")), (3, 1));
        assert_eq!(table.pid("s", &"one".into()), Some(pid(1)));
        assert_eq!(table.pid("t", &"one".into()), Some(pid(2)));
        assert_eq!(table.members("s", &"g".into()).len(), 2);
        // Names and memberships of other owners survive a purge.
        let keys = on_a.iter().chain(&on_b).filter_map(|change| match change {
            Change::Registered(entry) | Change::Joined(entry) => Some(entry.key.clone()),
            _ => None,
        });
        let keys: Vec<_> = keys.collect();
        let purged = |creation| Change::Purged {
            node: NodeName::parse("a@h").unwrap(),
            creation,
            departure: Departure::Down,
            keys: keys.clone(),
        };
        // A different creation of the same node is a different owner.
        apply(&table, &[purged(2)]);
        assert_eq!(table.count("s"), 3);
        apply(&table, &[purged(1)]);
        assert_eq!((table.count("s"), table.count("t")), (1, 0));
        let mut names = Vec::new();
        table.each_name("s", |name, row| {
            names.push((Name::from_bytes_unchecked(name), row.pid.clone()))
        });
        assert_eq!(names, [("three".into(), pid(3))]);
        assert_eq!(table.members("s", &"g".into())[0].pid, pid(3));
        table.clear();
        assert_eq!(table.count("s"), 0);
        assert!(table.members("s", &"g".into()).is_empty());
    }

    #[test]
    fn cached_ring_participants_follow_every_change() {
        let table = Arc::new(Table::default());
        let group = Name::from("g");
        let read = |row: &Row| {
            let count = row.meta.last().copied().map(u32::from);
            (count, count == Some(2))
        };
        let mut random = Random::from_seed(7);
        for _ in 0..500 {
            let id = random.below(3) as u32;
            let node = ["a@h", "b@h", "c@h"][id as usize];
            let join = Command::Join {
                scope: DEFAULT_SCOPE.to_owned(),
                group: group.bytes().clone(),
                pid: pid_bytes(&pid(id)),
                meta: term_bytes(&Term::from(random.below(3) as u32)),
            };
            let Some(Change::Joined(entry)) = changes(node, [join]).pop() else {
                panic!("expected a new member");
            };
            let change = match random.below(4) {
                0 => Change::Left {
                    key: entry.key,
                    pid: pid_bytes(&pid(id)),
                    gone: Gone::Exited,
                },
                1 => Change::Purged {
                    node: entry.node,
                    creation: entry.creation,
                    departure: Departure::Down,
                    keys: vec![entry.key],
                },
                _ => Change::Joined(entry),
            };
            apply(&table, &[change]);
            let rows = table.members(DEFAULT_SCOPE, &group);
            let expected = RingParticipants::new(rows.iter(), read);
            let cached = table.ring_participants(&group, read);
            let counts = cached.as_ref().and_then(|it| it.counts.as_ref());
            assert_eq!(counts, expected.counts.as_ref());
            for pid in (0..3).map(pid) {
                let is_draining = cached.as_ref().and_then(|it| it.is_draining(&pid));
                assert_eq!(is_draining, expected.is_draining(&pid));
            }
        }
    }

    #[tokio::test]
    async fn large_purge_hides_rows_and_spares_later_ones() {
        let table = Arc::new(Table::default());
        let names = (0..1024).map(|n| register("s", &n.to_string(), pid_bytes(&pid(1))));
        let joins = [join("g", &pid(1)), join("h", &pid(1))];
        let rows = changes("a@h", names.chain(joins));
        apply(&table, &rows);
        let keys = rows.iter().filter_map(|change| match change {
            Change::Registered(entry) | Change::Joined(entry) => Some(entry.key.clone()),
            _ => None,
        });
        let purged = Change::Purged {
            node: NodeName::parse("a@h").unwrap(),
            creation: 1,
            departure: Departure::Down,
            keys: Vec::new(),
        };
        apply(&table, &[purged]);
        assert_eq!((table.count("s"), table.pid("s", &"7".into())), (0, None));
        assert!(table.members("s", &"g".into()).is_empty());
        table.each_key(|key, _| panic!("{key:?} is listed"));
        table.each_group_key(|key, _| panic!("{key:?} is listed"));

        // The node returns with some of its rows.
        let back = [register("s", "7", pid_bytes(&pid(1))), join("g", &pid(1))];
        apply(&table, &changes("a@h", back));
        let mut keys: Vec<_> = keys.collect();
        table.add_purged(keys.split_off(500), false);
        table.add_purged(keys, true);
        while Arc::strong_count(&table) > 1 {
            tokio::task::yield_now().await;
        }
        assert_eq!((table.names.len(), table.groups.len()), (1, 1));
        assert_eq!(
            (table.count("s"), table.pid("s", &"7".into())),
            (1, Some(pid(1)))
        );
        assert_eq!(table.members("s", &"g".into()).len(), 1);
    }

    /// Without sharing, poor memory locality makes listing a large group 42 times slower than
    /// listing one a tenth of its size.
    #[test]
    fn equal_member_metadata_is_shared() {
        let table = Arc::new(Table::default());
        let joins = (1..4).map(|id| join("g", &pid(id)));
        apply(&table, &changes("a@h", joins));
        let members = table.members("s", &"g".into());
        assert_eq!(members.len(), 3);
        assert!(
            members
                .iter()
                .all(|row| Arc::ptr_eq(&row.meta, &members[0].meta))
        );
    }

    /// A peer can send arbitrary bytes as a pid.
    #[test]
    fn invalid_pid_adds_no_row() {
        let table = Arc::new(Table::default());
        let name = Name::from("one");
        let good = register("s", "one", pid_bytes(&pid(1)));
        apply(&table, &changes("a@h", [good]));
        for bad in [&b"x"[..], &[131], &term_bytes(&Term::from(7))] {
            apply(&table, &changes("b@h", [register("s", "one", bad.into())]));
            assert_eq!((table.pid("s", &name), table.count("s")), (None, 0));
        }
        let mut long = pid_bytes(&pid(1)).to_vec();
        long.push(0);
        assert_eq!(pid_of(&long, &mut Atoms::default()), None);
    }

    #[tokio::test]
    async fn name_waiter_wakes_without_leaking() {
        let table = Arc::new(Table::default());
        let wait = |name: &'static str| {
            let table = Arc::clone(&table);
            async move {
                let name = Name::from(name);
                let watch = table.watch("s", &name);
                watch.until(|| table.pid("s", &name)).await
            }
        };
        let waiting: Vec<_> = (0..3).map(|_| tokio::spawn(wait("one"))).collect();
        let timed_out = tokio::time::timeout(Duration::ZERO, wait("two")).await;
        assert!(timed_out.is_err());
        while table.waiter_count.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let encoded_pid = pid_bytes(&pid(1));
        apply(&table, &changes("a@h", [register("s", "one", encoded_pid)]));
        for waiting in waiting {
            assert_eq!(waiting.await.unwrap(), pid(1));
        }
        assert_eq!(wait("one").await, pid(1));
        assert_eq!(table.waiter_count.load(Ordering::SeqCst), 0);
        assert!(table.waiting().is_empty());
    }
}
