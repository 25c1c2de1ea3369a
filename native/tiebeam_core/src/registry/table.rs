//! Derives the visible rows from item changes.

use alloc::vec::Vec;

use super::Registry;
use super::change::{Change, Gone};
use super::entry::{Entry, Item};
use super::key::{Key, What};
use super::replica::{LOCAL, Slot, Visibility};
use crate::ready::Ready;

impl Registry {
    /// All local and remote rows, names first, for a driver that rebuilds its table.
    pub fn rows(&self) -> impl Iterator<Item = Entry> {
        self.shown_names().chain(self.memberships())
    }

    fn memberships(&self) -> impl Iterator<Item = Entry> {
        let others = self
            .replicas
            .iter()
            .map(|(&slot, replica)| (slot, &replica.items));
        core::iter::once((LOCAL, &self.items))
            .chain(others)
            .flat_map(move |(slot, items)| {
                let replica = self.replicas.get(&slot);
                items
                    .memberships()
                    .filter(move |(key, _)| replica.is_none_or(|replica| replica.is_visible(key)))
                    .filter_map(move |(key, item)| self.entry_of(slot, &key, &item))
            })
    }

    pub(crate) fn shown_names(&self) -> impl Iterator<Item = Entry> {
        self.names
            .iter()
            .filter_map(|(key, slot)| self.entry(slot?, &key))
    }

    pub(crate) fn entry(&self, slot: Slot, key: &Key) -> Option<Entry> {
        self.entry_of(slot, key, &self.claim_of(slot, key)?.item)
    }

    /// The table row for an item of a replica.
    pub(crate) fn entry_of(&self, slot: Slot, key: &Key, item: &Item) -> Option<Entry> {
        let (node, creation) = if slot == LOCAL {
            (&self.me, self.instance_id.creation)
        } else {
            let replica = self.replicas.get(&slot)?;
            (&replica.node, replica.instance_id.creation)
        };
        Some(Entry {
            key: key.clone(),
            pid: item.pid.clone(),
            meta: item.meta.clone(),
            node: node.clone(),
            creation,
        })
    }

    /// Shows an item that was just stored in a replica. `old` is the previously visible item.
    pub(super) fn show_item(
        &mut self,
        slot: Slot,
        key: &Key,
        item: &Item,
        old: Option<&Item>,
        ready: &mut Ready,
    ) {
        match key.what() {
            What::Name => self.claim(slot, key, item, old, ready),
            What::Member if old.is_some_and(|old| old.has_same_row(item)) => {}
            What::Member => {
                if self.other_membership(slot, key).is_some() {
                    self.shared.insert(key.clone());
                }
                let change = match old {
                    None => Change::Joined,
                    Some(_) => Change::Rejoined,
                };
                ready
                    .names
                    .extend(self.entry_of(slot, key, item).map(change));
            }
        }
    }

    /// Hides an item that a replica has dropped.
    pub(super) fn hide_item(
        &mut self,
        slot: Slot,
        key: &Key,
        item: Item,
        gone: Gone,
        ready: &mut Ready,
    ) {
        match key.what() {
            What::Name => self.unclaim(slot, key, item, gone, ready),
            What::Member => {
                let change = match self.other_membership(slot, key) {
                    Some(entry) => Change::Rejoined(entry),
                    None => {
                        self.shared.remove(key);
                        Change::Left {
                            key: key.clone(),
                            pid: item.pid,
                            gone,
                        }
                    }
                };
                ready.names.push(change);
            }
        }
    }

    /// Returns another owner's row for the same membership. A process on a node without a registry
    /// may have joined the group through several members.
    pub(super) fn other_membership(&self, slot: Slot, key: &Key) -> Option<Entry> {
        let node = match self.replicas.get(&slot) {
            Some(replica) => &replica.node,
            None => &self.me,
        };
        // A process on the owner itself only joins there. Searching its pid for the node name is
        // faster than a lookup in every replica. Include the length prefix, because the name may be
        // a prefix of another.
        let node = node.as_str().as_bytes();
        let is_node = |part: &[u8]| part[0] == node.len() as u8 && part[1..] == *node;
        if key.member()?.windows(1 + node.len()).any(is_node) {
            return None;
        }
        let others = self.replicas.iter();
        let others = others.filter(|(_, replica)| replica.is_visible(key));
        let others = others.filter_map(|(&slot, replica)| Some((slot, replica.items.get(key)?)));
        let own = self.items.get(key).map(|item| (LOCAL, item));
        let (slot, item) = own
            .into_iter()
            .chain(others)
            .find(|(other, _)| *other != slot)?;
        self.entry_of(slot, key, &item)
    }

    /// Hides, shows and drops a bounded number of entries.
    pub(super) fn sweep(&mut self, ready: &mut Ready) {
        let mut budget = self.limits.work_per_step;
        while budget > 0
            && let Some((slot, items)) = self.retired.last()
        {
            let slot = *slot;
            let first = items.keys_after(None).next();
            match first {
                Some(key) => {
                    budget -= 1;
                    self.purges.item_removed(slot, &key);
                    if key.what() == What::Name {
                        self.remove_claimant(slot, &key, ready);
                    }
                    // Until now, the item could tell which holders it has replaced.
                    if let Some((_, items)) = self.retired.last_mut() {
                        items.pop_first();
                    }
                }
                None => {
                    self.retired.pop();
                }
            }
        }
        while budget > 0
            && let Some(&slot) = self.moving.first()
        {
            budget = self.advance_visibility(slot, budget, ready);
        }
    }

    /// Hides or shows up to `budget` items of a replica in transition. Returns the remaining
    /// budget.
    fn advance_visibility(&mut self, slot: Slot, budget: usize, ready: &mut Ready) -> usize {
        let Some(replica) = self.replicas.get_mut(&slot) else {
            self.moving.remove(&slot);
            return budget;
        };
        let (Visibility::Revealing { up_to } | Visibility::Hiding { up_to }) =
            &mut replica.visibility
        else {
            self.moving.remove(&slot);
            return budget;
        };
        let part: Vec<_> = replica.items.after(up_to.as_ref()).take(budget).collect();
        let revealing = match (&mut replica.visibility, part.last()) {
            (Visibility::Revealing { up_to }, Some((last, _))) => {
                *up_to = Some(last.clone());
                true
            }
            (Visibility::Hiding { up_to }, Some((last, _))) => {
                *up_to = Some(last.clone());
                false
            }
            (Visibility::Revealing { .. }, None) => {
                replica.visibility = Visibility::Yes;
                true
            }
            _ => {
                replica.visibility = Visibility::No;
                false
            }
        };
        for (key, item) in &part {
            if revealing {
                self.show_item(slot, key, item, None, ready);
            } else if key.what() == What::Name {
                self.remove_claimant(slot, key, ready);
            }
        }
        if part.is_empty() {
            self.moving.remove(&slot);
            self.unhide_if_synced(slot);
        }
        budget - part.len()
    }
}
