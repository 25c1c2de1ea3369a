//! Finds the rings, supervisors, pools and singletons that have no owner.
//!
//! Work is expected to run while a node takes part in it, even a drained one, and while the node
//! that last did is down. Work that was stopped on purpose is neither. A supervisor is also
//! expected while the Raft group stores children for it.
//!
//! A free slot is logged after 10 s, because moves free slots too. After a crash the status lists it
//! immediately, and the log says what has restarted without its state.
//!
//! The names are those of the hosts, in their [canonical encoding](crate::registry::name). Terms
//! are self-delimiting, so the slots of one ring are exactly the names with its prefix.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::singletons::is_singleton;
use crate::activity::{Activity, Unowned};
use crate::dynamic_supervisor;
use crate::identity::NodeName;
use crate::placement::MAX_SLOTS;
use crate::raft::fsm::{Claims, Kind, Store};
use crate::raft::group::{Report, Row, holder_node};
use crate::registry::{Change, Departure, Entry, Key, name};
use crate::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Number of consecutive checks in which a slot must be free: 10 s, which outlasts a failover.
/// Counting checks keeps a stall of this node from counting.
const CHECKS: u8 = 6;

/// Maximum number of singletons and other work for which a freed claim starts a watch.
const MAX_WATCHED: usize = 10_000;

const SCOPE: &str = "default";
const VERSION: u8 = 131;

/// `{tiebeam, ring, Name}`, `{tiebeam, pool, Name}` and `{tiebeam, singleton, Name}`: the groups of
/// the participants. The last is also the name of an eventual singleton.
const PARTICIPANTS: [(Pattern, &[u8]); 3] = [
    (Pattern::Ring, b"\x83h\x03w\x07tiebeamw\x04ring"),
    (Pattern::Pool, b"\x83h\x03w\x07tiebeamw\x04pool"),
    (Pattern::Singleton, b"\x83h\x03w\x07tiebeamw\x09singleton"),
];

/// `{tiebeam, workers, Name}`, the group of a pool's workers.
const WORKERS: &[u8] = b"\x83h\x03w\x07tiebeamw\x07workers";

/// `{ring, Name, Slot}`, the claim of a partition.
const STRONG_SLOT: &[u8] = b"\x83h\x03w\x04ring";

/// `{tiebeam, ring, Name, Slot}`, the name of a partition without voters.
const EVENTUAL_SLOT: &[u8] = b"\x83h\x04w\x07tiebeamw\x04ring";

/// The keys of stored children are `tiebeam/child/Supervisor/Partition/Id`.
const CHILDREN: &[u8] = b"tiebeam/child/";

/// Keys in a participant's metadata. Only a supervisor has the second.
const PARTITIONS: &[u8] = b"w\x0apartitions";
const RESERVATIONS: &[u8] = b"w\x0creservations";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Pattern {
    Ring,
    Pool,
    Singleton,
}

/// A pattern, and a name without its version byte.
type WorkId = (Pattern, Vec<u8>);

/// A group and a member's pid, or a registered name and no pid.
type RowId = (Vec<u8>, Option<Arc<[u8]>>);

#[derive(Debug, Default)]
pub(super) struct Owners {
    /// The registry's rows about placed work, each with its node and creation.
    rows: BTreeMap<RowId, (NodeName, u32)>,
    watched: BTreeMap<WorkId, Watch>,
    unowned: Vec<Unowned>,
    next_check: Option<Instant>,
    /// Whether a node's departure calls for a check before the next regular one.
    is_outdated: bool,
}

#[derive(Debug, Default)]
struct Watch {
    /// A ring's number of partitions.
    partitions: usize,
    is_supervisor: bool,
    /// Whether a partition has been held without voters.
    is_eventual: bool,
    /// The node that took a participant or the claim with it.
    last_node: Option<NodeName>,
    /// The free slots, each with the number of checks that have found it free.
    free: BTreeMap<usize, u8>,
    is_reported: bool,
    /// Whether a node has crashed since all slots last had an owner.
    is_interrupted: bool,
    /// The node that crashed, and the slots that it held, until they have new owners.
    lost: Option<(NodeName, BTreeSet<usize>)>,
}

impl Owners {
    pub(super) fn unowned(&self) -> &[Unowned] {
        &self.unowned
    }

    pub(super) fn registry_changed(&mut self, change: &Change) {
        match change {
            Change::Registered(entry) | Change::Updated(entry) | Change::Replaced { entry, .. } => {
                self.insert(entry, None);
            }
            Change::Joined(entry) | Change::Rejoined(entry) => {
                self.insert(entry, Some(&entry.pid));
            }
            Change::Unregistered { key, .. } if is_placed(key) => {
                self.rows.remove(&(key.name().to_vec(), None));
            }
            Change::Left { key, pid, .. } if is_placed(key) => {
                self.rows.remove(&(key.name().to_vec(), Some(pid.clone())));
                if let Some(watch) = work_of(key.name()).and_then(|id| self.watched.get_mut(&id)) {
                    watch.last_node = None;
                }
            }
            Change::Unregistered { .. } | Change::Left { .. } => {}
            Change::Purged {
                node,
                creation,
                departure,
                ..
            } => self.purge(node, *creation, *departure),
        }
    }

    fn insert(&mut self, entry: &Entry, member: Option<&Arc<[u8]>>) {
        if !is_placed(&entry.key) {
            return;
        }
        let row = (entry.key.name().to_vec(), member.cloned());
        self.rows.insert(row, (entry.node.clone(), entry.creation));
        if let Some(id) = work_of(entry.key.name()).filter(|_| member.is_some()) {
            let watch = self.watched.entry(id).or_default();
            let partitions = after(&entry.meta, PARTITIONS).and_then(integer);
            watch.partitions = partitions.unwrap_or(0).min(MAX_SLOTS);
            watch.is_supervisor = after(&entry.meta, RESERVATIONS).is_some();
        }
    }

    fn purge(&mut self, node: &NodeName, creation: u32, departure: Departure) {
        let has_crashed = departure != Departure::Left;
        self.rows.retain(|(name, member), owner| {
            if owner.0 != *node || owner.1 != creation {
                return true;
            }
            self.is_outdated = true;
            if let Some(id) = work_of(name)
                && let Some(watch) = self.watched.get_mut(&id)
            {
                watch.last_node = has_crashed.then(|| node.clone());
                watch.is_interrupted |= has_crashed;
                if has_crashed && member.is_none() {
                    watch.lose(node, 0);
                }
            } else if let Some((id, slot)) = slot_of(name, EVENTUAL_SLOT)
                && let Some(watch) = self.watched.get_mut(&id)
                // Such a supervisor logs its children itself.
                && (has_crashed && !watch.is_supervisor)
            {
                watch.lose(node, slot);
            }
            false
        });
    }

    /// A singleton with voters has no group, so only its claim shows that it exists.
    pub(super) fn claims_changed(
        &mut self,
        report: &Report,
        has_crashed: impl Fn(&NodeName, u32) -> bool,
    ) {
        let Report::Row(Row::Freed {
            kind: kind @ Kind::Singleton,
            name,
            claim,
        }) = report
        else {
            return;
        };
        let Some((node, creation)) = holder_node(&claim.value) else {
            return;
        };
        let (watch, slot) = match (slot_of(name, STRONG_SLOT), name.strip_prefix(&[VERSION])) {
            (Some((id, slot)), _) => (self.watched.get_mut(&id), slot),
            (_, Some(bare)) if is_singleton(*kind, name) && self.watched.len() < MAX_WATCHED => {
                let id = (Pattern::Singleton, bare.to_vec());
                let watch = self.watched.entry(id).or_default();
                watch.last_node = Some(node.clone());
                (Some(watch), 0)
            }
            _ => return,
        };
        if let Some(watch) = watch.filter(|_| has_crashed(&node, creation)) {
            watch.lose(&node, slot);
            self.is_outdated = true;
        }
    }

    /// Returns what has changed for the log, if a check is due. `claims` and `keys` are `None`
    /// unless this node has a current copy of them.
    pub(super) fn check(
        &mut self,
        now: Instant,
        claims: Option<&Claims>,
        keys: Option<&Store>,
        is_down: impl Fn(&NodeName) -> bool,
    ) -> Vec<Activity> {
        let mut changes = Vec::new();
        let is_due = self.next_check.is_none_or(|at| now >= at);
        if !(core::mem::take(&mut self.is_outdated) || is_due) {
            return changes;
        }
        if is_due {
            self.next_check = Some(now + CHECK_INTERVAL);
        }
        self.unowned.clear();
        let mut watched = core::mem::take(&mut self.watched);
        for name in keys.into_iter().flat_map(stored_supervisors) {
            let id = (Pattern::Ring, name.to_vec());
            if watched.len() < MAX_WATCHED && !self.has_members(&group_of(&id)) {
                let watch = watched.entry(id).or_default();
                watch.partitions = dynamic_supervisor::PARTITIONS as usize;
                watch.is_supervisor = true;
            }
        }
        watched.retain(|id, watch| {
            let checks = |slot| (watch.free.get(&slot).unwrap_or(&0)).saturating_add(is_due.into());
            watch.is_eventual |= self.eventual_slots(id).next().is_some();
            let free = self.free_slots(id, watch, claims).into_iter();
            watch.free = free.map(|slot| (slot, checks(slot))).collect();
            let overdue = watch.free.values().filter(|it| **it >= CHECKS).count();
            let vacant = watch.free.len() + self.count_orphaned(id, watch, claims);
            // A session can expire before its node is suspected.
            let is_undecided = overdue == 0 && vacant > 0;
            changes.extend(watch.take_restart(id, keys));
            let has_members = self.has_members(&group_of(id));
            let prefix = [CHILDREN, &[VERSION], &id.1].concat();
            let keys = keys.filter(|_| watch.is_supervisor && !has_members);
            let children = || keys.into_iter().flat_map(|keys| keys.list(&prefix));
            let is_expected = has_members
                || children().next().is_some()
                || (watch.last_node.as_ref()).is_some_and(|node| is_undecided || is_down(node));
            let is_unowned = is_expected && overdue > 0;
            let was_reported = core::mem::replace(&mut watch.is_reported, is_unowned);
            let has_lost_node = (watch.last_node.as_ref()).is_some_and(&is_down);
            watch.is_interrupted |= children().next().is_some() || has_lost_node && !has_members;
            watch.is_interrupted &= vacant > 0;
            if is_unowned || is_expected && watch.is_interrupted {
                let mut work = watch.describe(
                    id,
                    if watch.is_interrupted {
                        vacant
                    } else {
                        overdue
                    },
                );
                work.children = Some(children().count()).filter(|count| *count > 0);
                work.is_overdue = is_unowned;
                changes
                    .extend((is_unowned && !was_reported).then(|| Activity::Unowned(work.clone())));
                self.unowned.push(work);
            }
            if was_reported && watch.free.is_empty() {
                changes.push(Activity::Owned(watch.describe(id, 0)));
            }
            is_expected
        });
        self.watched = watched;
        changes
    }

    fn free_slots(&self, id: &WorkId, watch: &Watch, claims: Option<&Claims>) -> Vec<usize> {
        let (pattern, name) = id;
        let is_owned = match pattern {
            Pattern::Ring if claims.is_none() && !watch.is_eventual => true,
            Pattern::Ring => return self.free_partitions(id, watch.partitions, claims),
            Pattern::Pool => self.has_members(&[WORKERS, name].concat()),
            Pattern::Singleton => {
                let claim = [&[VERSION], &name[..]].concat();
                self.rows.contains_key(&(group_of(id), None))
                    || claims.is_some_and(|claims| claims.get(Kind::Singleton, &claim).is_some())
            }
        };
        Vec::from_iter((!is_owned).then_some(0))
    }

    fn free_partitions(&self, id: &WorkId, count: usize, claims: Option<&Claims>) -> Vec<usize> {
        let prefix = [STRONG_SLOT, &id.1].concat();
        let claimed = claims.into_iter().flat_map(|claims| {
            let names = claims.names_from(Kind::Singleton, &prefix);
            names.map_while(|name| name.strip_prefix(&prefix[..]))
        });
        let mut is_free = alloc::vec![true; count];
        for slot in claimed.filter_map(integer).chain(self.eventual_slots(id)) {
            if let Some(is_free) = is_free.get_mut(slot) {
                *is_free = false;
            }
        }
        (0..count).filter(|slot| is_free[*slot]).collect()
    }

    /// Counts the partitions that a crashed participant holds until its session expires.
    fn count_orphaned(&self, id: &WorkId, watch: &Watch, claims: Option<&Claims>) -> usize {
        let (Pattern::Ring, true, Some(claims)) = (id.0, watch.is_interrupted, claims) else {
            return 0;
        };
        let participants = Vec::from_iter(self.members(&group_of(id)).cloned());
        let prefix = [STRONG_SLOT, &id.1].concat();
        let names = claims.names_from(Kind::Singleton, &prefix);
        let names = names.take_while(|name| name.starts_with(&prefix));
        let holders =
            names.filter_map(|name| holder_node(&claims.get(Kind::Singleton, name)?.value));
        holders
            .filter(|holder| !participants.contains(holder))
            .count()
    }

    fn eventual_slots(&self, (_, name): &WorkId) -> impl Iterator<Item = usize> {
        let prefix = [EVENTUAL_SLOT, name].concat();
        let rows = self.rows.range((prefix.clone(), None)..);
        rows.map_while(move |((name, _), _)| name.strip_prefix(&prefix[..]))
            .filter_map(integer)
    }

    fn has_members(&self, group: &[u8]) -> bool {
        self.members(group).next().is_some()
    }

    fn members(&self, group: &[u8]) -> impl Iterator<Item = &(NodeName, u32)> {
        let rows = self.rows.range((group.to_vec(), Some(Arc::default()))..);
        rows.map_while(move |((name, _), owner)| (name == group).then_some(owner))
    }
}

impl Watch {
    fn lose(&mut self, node: &NodeName, slot: usize) {
        self.is_interrupted = true;
        let (_, slots) = (self.lost).get_or_insert_with(|| (node.clone(), BTreeSet::new()));
        slots.extend((slot < MAX_SLOTS).then_some(slot));
    }

    /// Reports the slots of a crashed node, once all have new owners.
    fn take_restart(&mut self, id: &WorkId, keys: Option<&Store>) -> Option<Activity> {
        let is_owned = |slot: &usize| !self.free.contains_key(slot);
        let (from, slots) = self.lost.take_if(|(_, slots)| slots.iter().all(is_owned))?;
        let mut work = self.describe(id, slots.len());
        if let Some(keys) = keys.filter(|_| self.is_supervisor) {
            let count = |slot| {
                let partition = format!("/{slot}/");
                let prefix = [CHILDREN, &[VERSION], &id.1, partition.as_bytes()].concat();
                keys.list(&prefix).count()
            };
            work.children = Some(slots.iter().map(count).sum());
        }
        (work.children != Some(0)).then_some(Activity::Restarted { work, from })
    }

    fn describe(&self, (pattern, name): &WorkId, free: usize) -> Unowned {
        Unowned {
            kind: match pattern {
                Pattern::Ring if self.is_supervisor => "supervisor",
                Pattern::Ring => "ring",
                Pattern::Pool => "pool",
                Pattern::Singleton => "singleton",
            },
            name: [&[VERSION], &name[..]].concat(),
            partitions: (*pattern == Pattern::Ring).then_some(free),
            children: None,
            is_overdue: false,
        }
    }
}

/// The names, without their version bytes, of the supervisors that have children. Reads one key of
/// each.
fn stored_supervisors(keys: &Store) -> impl Iterator<Item = &[u8]> {
    let mut from = CHILDREN.to_vec();
    core::iter::from_fn(move || {
        loop {
            let key = keys.key_from(&from)?;
            match name::leading(key.strip_prefix(CHILDREN)?) {
                Ok(name) if key.get(CHILDREN.len() + name.len()) == Some(&b'/') => {
                    from = [CHILDREN, name, &[b'/' + 1]].concat();
                    return name.get(1..);
                }
                _ => from = [key, &[0]].concat(),
            }
        }
    })
}

fn is_placed(key: &Key) -> bool {
    let name = key.name();
    let has_prefix = name.starts_with(WORKERS)
        || name.starts_with(EVENTUAL_SLOT)
        || PARTICIPANTS.iter().any(|(_, it)| name.starts_with(it));
    has_prefix && key.scope() == SCOPE
}

fn work_of(group: &[u8]) -> Option<WorkId> {
    let mut patterns = PARTICIPANTS.iter();
    patterns.find_map(|(pattern, prefix)| Some((*pattern, group.strip_prefix(*prefix)?.to_vec())))
}

/// Splits the name of a ring's partition, which starts with `prefix`.
fn slot_of(name: &[u8], prefix: &[u8]) -> Option<(WorkId, usize)> {
    let rest = [&[VERSION], name.strip_prefix(prefix)?].concat();
    let ring = name::leading(&rest).ok()?;
    let slot = integer(&rest[ring.len()..])?;
    Some(((Pattern::Ring, ring[1..].to_vec()), slot))
}

fn group_of((pattern, name): &WorkId) -> Vec<u8> {
    [PARTICIPANTS[*pattern as usize].1, name].concat()
}

/// The bytes after the first occurrence of an encoded atom.
fn after<'a>(bytes: &'a [u8], atom: &[u8]) -> Option<&'a [u8]> {
    let at = bytes.windows(atom.len()).position(|part| part == atom)?;
    bytes.get(at + atom.len()..)
}

/// Decodes a leading `SMALL_INTEGER_EXT` or `INTEGER_EXT`.
fn integer(bytes: &[u8]) -> Option<usize> {
    match *bytes {
        [b'a', number, ..] => Some(number.into()),
        [b'b', a, b, c, d, ..] => i32::from_be_bytes([a, b, c, d]).try_into().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Gone;

    const NAME: &[u8] = b"w\x04jobs";

    struct Observer {
        owners: Owners,
        now: Instant,
        is_down: bool,
        keys: Store,
    }

    fn node() -> NodeName {
        NodeName::parse("a@h").unwrap()
    }

    fn entry(key: Key, meta: &[u8]) -> Entry {
        Entry {
            key,
            pid: [1].into(),
            meta: meta.into(),
            node: node(),
            creation: 1,
        }
    }

    fn member(prefix: &[u8]) -> Key {
        Key::member_of(SCOPE, &[prefix, NAME].concat(), &[1])
    }

    fn slot(slot: u8) -> Key {
        Key::name_in(SCOPE, &[EVENTUAL_SLOT, NAME, &[b'a', slot]].concat())
    }

    impl Observer {
        fn with_participant(pattern: Pattern) -> Self {
            let mut owners = Owners::default();
            let meta = [PARTITIONS, b"a\x03"].concat();
            let joined = entry(member(PARTICIPANTS[pattern as usize].1), &meta);
            owners.registry_changed(&Change::Joined(joined));
            Self {
                owners,
                now: Instant::ZERO,
                is_down: false,
                keys: Store::default(),
            }
        }

        /// Returns the logged events.
        fn check(&mut self, count: u8, claims: Option<&Claims>) -> Vec<&'static str> {
            let mut events = Vec::new();
            for _ in 0..count {
                self.now = self.now + CHECK_INTERVAL;
                let keys = Some(&self.keys);
                let changes = self.owners.check(self.now, claims, keys, |_| self.is_down);
                events.extend(changes.iter().map(Activity::event));
            }
            events
        }
    }

    #[test]
    fn work_is_reported_once_until_it_has_an_owner() {
        let mut pool = Observer::with_participant(Pattern::Pool);
        assert!(pool.check(CHECKS - 1, None).is_empty());
        assert_eq!(pool.check(CHECKS, None), ["work_unowned"]);
        assert_eq!(pool.owners.unowned()[0].kind, "pool");
        let worker = Change::Joined(entry(member(WORKERS), b""));
        pool.owners.registry_changed(&worker);
        assert_eq!(pool.check(CHECKS, None), ["work_owned"]);
        assert!(pool.owners.unowned().is_empty());
    }

    #[test]
    fn only_partitions_that_stay_free_count() {
        let mut ring = Observer::with_participant(Pattern::Ring);
        for free in (0..3).cycle().take(20) {
            for number in 0..3 {
                ring.owners.registry_changed(&match number == free {
                    true => Change::Unregistered {
                        key: slot(number),
                        pid: [1].into(),
                        gone: Gone::Unregistered,
                    },
                    false => Change::Registered(entry(slot(number), b"")),
                });
            }
            assert!(ring.check(1, None).is_empty());
        }
        assert_eq!(ring.check(CHECKS, None), ["work_unowned"]);
        assert_eq!(ring.owners.unowned()[0].partitions, Some(1));
    }

    #[test]
    fn ring_is_judged_only_with_its_claims() {
        let mut ring = Observer::with_participant(Pattern::Ring);
        assert!(ring.check(2 * CHECKS, None).is_empty());
        let claims = Claims::default();
        assert_eq!(ring.check(CHECKS, Some(&claims)), ["work_unowned"]);
        assert_eq!(ring.owners.unowned()[0].partitions, Some(3));
    }

    #[test]
    fn stored_children_are_missed_until_a_node_runs_their_supervisor() {
        let key = |name: &[u8], id: &[u8]| [CHILDREN, &[VERSION], name, b"/7/", id].concat();
        let (claims, other) = (Claims::default(), b"w\x06jobs/7");
        let mut observer = Observer::with_participant(Pattern::Pool);
        observer.owners = Owners::default();
        observer.keys = Store::with_keys([
            [CHILDREN, b"no name"].concat(),
            key(NAME, b"a"),
            key(NAME, b"b"),
            key(other, b"a"),
        ]);
        assert!(observer.check(CHECKS - 1, Some(&claims)).is_empty());
        assert_eq!(observer.check(1, Some(&claims)), ["work_unowned"; 2]);
        let children = |observer: &Observer| {
            Vec::from_iter(observer.owners.unowned().iter().map(|work| work.children))
        };
        assert_eq!(children(&observer), [Some(2), Some(1)]);

        let meta = [PARTITIONS, b"a\x03", RESERVATIONS].concat();
        let joined = Change::Joined(entry(member(PARTICIPANTS[0].1), &meta));
        observer.owners.registry_changed(&joined);
        observer.keys = Store::with_keys([key(NAME, b"a")]);
        observer.check(1, Some(&claims));
        assert_eq!(children(&observer), [None]);
    }

    #[test]
    fn crash_is_listed_immediately_and_its_restart_is_logged() {
        let mut ring = Observer::with_participant(Pattern::Ring);
        let own_all = |ring: &mut Observer| {
            for number in 0..3 {
                let registered = Change::Registered(entry(slot(number), b""));
                ring.owners.registry_changed(&registered);
            }
        };
        own_all(&mut ring);
        assert!(ring.check(1, None).is_empty());

        ring.owners.purge(&node(), 1, Departure::Down);
        assert!(
            ring.owners
                .check(ring.now, None, None, |_| false)
                .is_empty()
        );
        ring.is_down = true;
        for checks in 0..CHECKS {
            let work = &ring.owners.unowned()[0];
            assert_eq!((work.partitions, work.is_overdue), (Some(3), false));
            assert_eq!(ring.check(1, None).is_empty(), checks < CHECKS - 1);
        }
        own_all(&mut ring);
        assert_eq!(ring.check(2, None), ["work_restarted", "work_owned"]);
        assert!(ring.owners.unowned().is_empty());
    }

    #[test]
    fn work_is_missed_only_while_its_last_node_is_down() {
        for departure in [Departure::Down, Departure::Left] {
            let mut singleton = Observer::with_participant(Pattern::Singleton);
            singleton.owners.purge(&node(), 1, departure);
            singleton.is_down = true;
            let events = singleton.check(CHECKS, None);
            assert_eq!(events.is_empty(), departure == Departure::Left);
            singleton.is_down = false;
            assert!(singleton.check(1, None).is_empty());
            assert!(singleton.owners.unowned().is_empty() && singleton.owners.watched.is_empty());
        }
    }
}
