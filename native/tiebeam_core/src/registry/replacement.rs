//! Replacing registrations, which take a name from its holder without asking the holder's node.
//!
//! `conflict` ranks them above plain registrations, and the newest first. The logical clock makes
//! each newer than all that its node has seen, including those of hidden replicas. Two rules keep
//! a replaced holder from showing again:
//!
//! - The replacing item lists the registrations that it beats in its verdict. Their owners then
//!   withdraw them without a liveness query.
//! - If that item is dropped or hidden before they have withdrawn, each node that would show them
//!   again repeats the verdict in a local item: its registration of the name, or a tombstone.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::Registry;
use super::change::{Change, Gone};
use super::command::{Answer, Replace};
use super::conflict::Claim;
use super::entry::{Claimant, Item, MAX_LOSERS, Verdict};
use super::key::Key;
use super::local::Registration;
use super::mutation::Mutation;
use super::registrations::{ContestedName, Row};
use super::replica::{LOCAL, Slot};
use crate::ready::{Ready, Task};

/// Maximum number of losers in a replacing item, whose marker takes one place on the wire. Further
/// ones are listed as these withdraw.
const MAX_REPLACED: usize = MAX_LOSERS - 1;

impl Registry {
    /// Registers a process in place of any holder.
    pub(super) fn replace(&mut self, registration: Registration, ready: &mut Ready) -> Answer {
        let Registration { key, pid, .. } = registration;
        let own = self.items.get(&key);
        if own.is_none()
            && let Err(refusal) = self.check_capacity(&key)
        {
            return Answer::Refused(refusal);
        }
        self.has_replacements = true;
        let stamp = match registration.replace {
            Replace::Restore { stamp } => {
                self.observe_stamp(stamp);
                stamp
            }
            Replace::No | Replace::Yes => self.tick(),
        };
        let mut item = Item {
            replaces: true,
            on_conflict: registration.on_conflict,
            ..Item::new(pid.clone(), registration.meta, stamp)
        };
        if registration.replace == Replace::Yes {
            let losers: Vec<_> = self.remote_holders(&key).take(MAX_REPLACED).collect();
            if !losers.is_empty() {
                item.verdict.get_or_insert_default().losers = losers;
            }
        }
        let was_standby = self.stop_waiting(&key, Some(&pid));
        self.forget_dispute(&key);
        // The row changes hands in one operation.
        self.put_own(key.clone(), item, ready);
        if let Some(previous) = own.filter(|own| !own.is_tombstone() && own.pid != pid) {
            self.unindex(&previous.pid, &key);
            let loss = self.lose(&key, previous, Some(pid.clone()), true);
            ready.tasks.push(Task::Lost(loss));
        }
        if was_standby {
            ready.tasks.push(Task::Promoted { key, pid });
        }
        Answer::Done
    }

    /// Fast path for a new item that lists the only holder of its name. Returns `None` for any other.
    pub(super) fn succeed(
        &mut self,
        slot: Slot,
        key: &Key,
        item: &Item,
        ready: &mut Ready,
    ) -> Option<()> {
        let holder = self.claim_of(self.names.single(key)?, key)?;
        let is_listed = item.supersedes(holder.node, holder.creation, holder.item.stamp);
        let (previous, old) = (holder.slot, holder.item);
        let mut losers = old.verdict.iter().flat_map(|verdict| &verdict.losers);
        let is_disputed = losers.any(|loser| loser.stamp == item.stamp);
        if !is_listed || is_disputed || old.stamp >= item.stamp || old.pid == item.pid {
            return None;
        }
        let (entry, was) = (self.entry_of(slot, key, item)?, old.pid.clone());
        ready.names.push(Change::Replaced { entry, was });
        if previous == LOCAL {
            self.remove_own(key, Gone::Lost);
            self.names.remove(key);
            self.names.insert_single(key, slot);
            let loss = self.lose(key, old, Some(item.pid.clone()), true);
            ready.tasks.push(Task::Lost(loss));
        } else {
            let (slots, visible) = (vec![previous, slot], Some(Row::new(slot, item)));
            self.names
                .set_contested(key, ContestedName { slots, visible });
        }
        Some(())
    }

    /// The remote registrations of a name, visible or not.
    fn remote_holders(&self, key: &Key) -> impl Iterator<Item = Claimant> {
        let slots = self.names.slots(key);
        self.replicas.iter().filter_map(move |(slot, replica)| {
            let may_hold = slots.contains(slot) || !replica.is_visible(key);
            let item = may_hold.then(|| replica.items.get(key))??;
            (!item.is_tombstone()).then(|| Claimant {
                node: replica.node.clone(),
                creation: replica.instance_id.creation,
                stamp: item.stamp,
            })
        })
    }

    /// The replacing registrations of a name that the table cannot show.
    pub(super) fn hidden_replacements(&self, key: &Key) -> Vec<Item> {
        if !self.has_replacements {
            return Vec::new();
        }
        let hidden = self.replicas.values().filter(|it| !it.is_visible(key));
        let retired = self.retired.iter().map(|(_, items)| items);
        let items = hidden.map(|replica| &replica.items).chain(retired);
        let items = items.filter_map(|items| items.get(key));
        items.filter(|item| item.replaces).collect()
    }

    /// Lists the replaced registrations of a contested name in a local verdict, unless a visible
    /// one lists them. `dropped` is a registration that has just been removed.
    pub(super) fn list_replaced(&mut self, key: &Key, dropped: Option<&Item>, ready: &mut Ready) {
        let name = self.names.contested(key).filter(|_| self.has_replacements);
        let Some(name) = name else {
            return;
        };
        let mut absent = self.hidden_replacements(key);
        absent.extend(dropped.filter(|item| item.replaces).cloned());
        if self.is_mutated(Mutation::ReplacedHolderReturns) {
            absent.clear();
        }
        let is_shared = name.slots.len() > 1 && name.slots.contains(&LOCAL);
        if absent.is_empty() && !is_shared {
            return;
        }
        let candidates = self.candidates(key, &name.slots);
        let wins = (candidates.first()).is_some_and(|it| it.slot == LOCAL && it.item.replaces);
        // A holder stays in the table until its successor can be shown.
        let shown = name.visible.as_ref().map(|row| row.slot);
        let is_replaced = |claim: &&Claim<'_>| {
            let lists = |item: &Item| item.supersedes(claim.node, claim.creation, claim.item.stamp);
            claim.slot != LOCAL && (wins || shown != Some(claim.slot) && absent.iter().any(lists))
        };
        let replaced = candidates.iter().filter(is_replaced).map(Claim::claimant);
        let replaced: Vec<_> = replaced.collect();
        if !replaced.is_empty() {
            let pid = absent.pop().map(|item| item.pid);
            self.add_losers(key, replaced, pid, ready);
        }
    }

    /// Extends the verdict of the local item. Without one, adds a tombstone for the process `pid`.
    fn add_losers(
        &mut self,
        key: &Key,
        added: Vec<Claimant>,
        pid: Option<Arc<[u8]>>,
        ready: &mut Ready,
    ) {
        let own = self.items.get(key);
        let mut losers = own
            .as_ref()
            .map_or_else(Vec::new, |own| self.losers(key, own));
        if losers.len() >= MAX_REPLACED {
            return;
        }
        losers.extend(added);
        losers.truncate(MAX_REPLACED);
        let tombstone = own.as_ref().is_none_or(Item::is_tombstone);
        let mut item = match (own, pid) {
            (Some(own), _) => own,
            (None, Some(pid)) if self.check_capacity(key).is_ok() => Item {
                replaces: true,
                ..Item::new(pid, Arc::default(), self.tick())
            },
            (None, _) => return,
        };
        item.verdict = Some(Verdict { tombstone, losers }.into());
        let old = self.store_own(key, &mut item, ready);
        self.add_claimant(LOCAL, key, &item, old.as_ref());
    }

    /// The names of this node's replacing registrations, with their timestamps.
    pub(crate) fn replacing_stamps(&self) -> impl Iterator<Item = (Key, u64)> {
        let items = self.has_replacements.then(|| self.items.after(None));
        let items = items.into_iter().flatten();
        items
            .filter(|(_, item)| item.replaces && !item.is_tombstone())
            .map(|(key, item)| (key, item.stamp))
    }
}
