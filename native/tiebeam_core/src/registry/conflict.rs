//! Name conflict resolution. Nodes with the same registrations pick the same winner, and the owner
//! of a losing registration withdraws it.
//!
//! The oldest registration wins, ordered by (stamp, node, creation, pid). If it uses a resolver,
//! the newer ones wait for its owner's verdict. The verdict is replicated in its item: it lists the
//! losing registrations, and records whether the item itself is a tombstone.
//!
//! Replacing registrations rank above all others, the newest first: see `replacement`.
//!
//! A local registration stays in the table until it is withdrawn.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use super::Registry;
use super::change::{Change, Gone, Loss};
use super::entry::{Claimant, Item, OnConflict};
use super::key::Key;
use super::mutation::Mutation;
use super::registrations::{ContestedName, Row};
use super::replica::{LOCAL, Replica, Slot};
use super::rivals::Rival;
use super::standby::Waiting;
use crate::identity::NodeName;
use crate::ready::{Ready, Task};

/// The outcome of a conflict for the local registration.
enum ConflictOutcome {
    Withdraw {
        winner: Option<Arc<[u8]>>,
        is_replaced: bool,
    },
    /// Ask this replica's owner whether its process is alive.
    Confirm(Slot),
    /// Drop the tombstone, because all the registrations that it suppressed are gone.
    Discard,
    Resolve {
        competitor: Claimant,
    },
}

/// An eligible registration and its owner.
#[derive(Clone)]
pub(super) struct Claim<'a> {
    pub(super) slot: Slot,
    pub(super) node: &'a NodeName,
    pub(super) creation: u32,
    pub(super) item: Item,
}

impl Claim<'_> {
    /// The lowest rank wins.
    fn rank(&self, replaces: bool) -> (i128, &NodeName, u32, &[u8]) {
        let stamp = i128::from(self.item.stamp);
        let age = if replaces { -1 - stamp } else { stamp };
        (age, self.node, self.creation, &self.item.pid)
    }

    pub(super) fn claimant(&self) -> Claimant {
        Claimant {
            node: self.node.clone(),
            creation: self.creation,
            stamp: self.item.stamp,
        }
    }
}

impl Registry {
    /// Updates a name after a new item was stored in a replica. `old` is that replica's previously
    /// visible item.
    pub(crate) fn claim(
        &mut self,
        slot: Slot,
        key: &Key,
        item: &Item,
        old: Option<&Item>,
        ready: &mut Ready,
    ) {
        let may_be_replaced = old.is_none() && !self.hidden_replacements(key).is_empty();
        let is_successor = item.replaces && old.is_none() && !item.is_tombstone();
        if is_successor && !may_be_replaced && self.succeed(slot, key, item, ready).is_some() {
            return;
        }
        if item.is_tombstone() || may_be_replaced || !self.names.insert_single(key, slot) {
            self.add_claimant(slot, key, item, old);
            return self.settle(key, Gone::Lost, ready);
        }
        if old.is_some_and(|old| old.has_same_row(item)) {
            return;
        }
        let Some(entry) = self.entry_of(slot, key, item) else {
            return;
        };
        let change = match old {
            None => return self.occupy(entry, ready),
            Some(old) if old.pid == entry.pid => Change::Updated(entry),
            Some(old) => Change::Replaced {
                was: old.pid.clone(),
                entry,
            },
        };
        ready.names.push(change);
    }

    /// Adds a replica to a contested name. `old` is that replica's previously visible item.
    pub(super) fn add_claimant(&mut self, slot: Slot, key: &Key, item: &Item, old: Option<&Item>) {
        if let Some(name) = self.names.contested_mut(key) {
            if !name.slots.contains(&slot) {
                name.slots.push(slot);
            }
            if let Some(row) = name.visible.as_mut().filter(|row| row.slot == slot)
                && old.is_some_and(|old| old.has_same_row(item))
            {
                row.seq = item.seq;
            }
            return;
        }
        let (slots, visible) = match self.names.single(key) {
            Some(single) if single == slot => (vec![slot], old.map(|old| Row::new(slot, old))),
            Some(single) => {
                let claim = self.claim_of(single, key);
                (
                    vec![single, slot],
                    claim.map(|claim| Row::new(single, &claim.item)),
                )
            }
            None => (vec![slot], None),
        };
        self.names
            .set_contested(key, ContestedName { slots, visible });
    }

    /// Updates a name after `item` was dropped from a replica.
    pub(crate) fn unclaim(
        &mut self,
        slot: Slot,
        key: &Key,
        item: Item,
        gone: Gone,
        ready: &mut Ready,
    ) {
        if self.names.remove_single(key, slot) {
            if self.is_shown(slot) {
                self.vacate(key, slot, item.pid, gone, ready);
            }
            self.promote(key);
        } else if let Some(name) = self.names.contested(key) {
            // Fast path: the only loser has withdrawn.
            let holder = name.visible.as_ref().map(|row| row.slot);
            let holder = holder.filter(|&holder| holder != slot && self.is_shown(holder));
            if let Some(holder) = holder
                && name.slots == [slot, holder]
            {
                self.contested.remove(key);
                self.names.remove(key);
                self.names.insert_single(key, holder);
                return;
            }
            self.names.withdraw(key, slot);
            self.list_replaced(key, Some(&item), ready);
            self.settle(key, gone, ready);
        }
    }

    /// Resolves deferred conflicts once their replica has caught up.
    pub(crate) fn settle_deferred(&mut self, slot: Slot, ready: &mut Ready) {
        let caught_up = |replica: &Replica| replica.caught_up() || !replica.is_eligible();
        if self.deferred.is_empty() || !self.replicas.get(&slot).is_none_or(caught_up) {
            return;
        }
        let from = (slot, Key::floor(0));
        let up_to = (Slot(slot.0 + 1), Key::floor(0));
        let keys: Vec<_> = self.deferred.range(from..up_to).cloned().collect();
        for deferred in keys {
            self.deferred.remove(&deferred);
            self.settle(&deferred.1, Gone::Lost, ready);
        }
    }

    /// Removes a hidden replica from a name. Its rows are already purged from the table.
    pub(crate) fn remove_claimant(&mut self, slot: Slot, key: &Key, ready: &mut Ready) {
        if self.names.remove_single(key, slot) {
            self.promote(key);
        } else if let Some(name) = self.names.contested_mut(key) {
            name.slots.retain(|&other| other != slot);
            name.visible.take_if(|row| row.slot == slot);
            self.settle(key, Gone::Missed, ready);
        }
    }

    /// Returns the visible holder of a name, and its replica.
    pub(crate) fn row(&self, key: &Key) -> Option<(Slot, Arc<[u8]>)> {
        if let Some(slot) = self.names.single(key) {
            return Some((slot, self.claim_of(slot, key)?.item.pid));
        }
        let row = self.names.contested(key)?.visible.as_ref()?;
        self.is_shown(row.slot).then(|| (row.slot, row.pid.clone()))
    }

    #[cfg(test)]
    pub(crate) fn check_names(&self) {
        let mut known = 0;
        for (ref key, _) in self.names.iter() {
            let slots = self.names.slots(key);
            assert!(!slots.is_empty());
            known += slots.len();
            for &slot in &slots {
                assert!(
                    self.claim_of(slot, key).is_some(),
                    "{key:?} knows a replica that does not hold it"
                );
            }
            let visible = self.row(key).map(|(slot, _)| slot);
            assert_eq!(
                visible,
                self.winner(key, &slots),
                "{key:?} shows another than it should"
            );
            assert!(!self.waiting.contains_key(key) || visible.is_some());
        }
        let held: usize = core::iter::once(&self.items)
            .chain(self.replicas.values().map(|replica| &replica.items))
            .map(|items| items.len() - items.memberships().count())
            .sum();
        assert_eq!(
            held, known,
            "registrations and what names know of them differ"
        );
    }

    fn is_shown(&self, slot: Slot) -> bool {
        slot == LOCAL
            || self
                .replicas
                .get(&slot)
                .is_some_and(|replica| replica.is_eligible())
    }

    pub(super) fn claim_of(&self, slot: Slot, key: &Key) -> Option<Claim<'_>> {
        let (node, creation, items) = if slot == LOCAL {
            (&self.me, self.instance_id.creation, &self.items)
        } else {
            let replica = self
                .replicas
                .get(&slot)
                .filter(|replica| replica.is_eligible())?;
            (&replica.node, replica.instance_id.creation, &replica.items)
        };
        Some(Claim {
            slot,
            node,
            creation,
            item: items.get(key)?,
        })
    }

    /// Returns the registrations eligible in a conflict. If one is local, lagging replicas are
    /// excluded, because a missing operation may remove their registration. The conflict is
    /// evaluated again when they catch up.
    fn claims(&self, key: &Key, slots: &[Slot]) -> Vec<Claim<'_>> {
        let contested = slots.contains(&LOCAL);
        slots
            .iter()
            .filter(|&slot| {
                let mut replica = self.replicas.get(slot).into_iter();
                !contested || replica.all(Replica::caught_up)
            })
            .filter_map(|&slot| self.claim_of(slot, key))
            .collect()
    }

    /// Returns the registrations that are neither tombstones nor defeated by a verdict, by rank.
    pub(super) fn candidates(&self, key: &Key, slots: &[Slot]) -> Vec<Claim<'_>> {
        let claims = self.claims(key, slots);
        let has_lost = |claim: &Claim<'_>| {
            claims.iter().any(|other| {
                other
                    .item
                    .supersedes(claim.node, claim.creation, claim.item.stamp)
            })
        };
        let mut candidates: Vec<_> = claims
            .iter()
            .filter(|claim| !claim.item.is_tombstone() && !has_lost(claim))
            .cloned()
            .collect();
        let ranks_first = !self.is_mutated(Mutation::OlderBeatsReplacement);
        let replaces = |claim: &Claim<'_>| claim.item.replaces && ranks_first;
        candidates.sort_unstable_by(|a, b| a.rank(replaces(a)).cmp(&b.rank(replaces(b))));
        candidates
    }

    fn winner(&self, key: &Key, slots: &[Slot]) -> Option<Slot> {
        if let [slot] = *slots {
            let claim = self.claim_of(slot, key)?;
            return (!claim.item.is_tombstone()).then_some(slot);
        }
        if slots.contains(&LOCAL) && self.items.get(key).is_some_and(|own| !own.is_tombstone()) {
            return Some(LOCAL);
        }
        self.candidates(key, slots).first().map(|claim| claim.slot)
    }

    /// Reconciles the table and the local registration with all known registrations of a name.
    pub(crate) fn settle(&mut self, key: &Key, reason: Gone, ready: &mut Ready) {
        self.settle_with(key, reason, None, ready);
    }

    /// Like [`settle`](Self::settle), given a rival that was just confirmed to be alive.
    pub(super) fn settle_with(
        &mut self,
        key: &Key,
        reason: Gone,
        confirmed: Option<Rival>,
        ready: &mut Ready,
    ) {
        self.list_replaced(key, None, ready);
        let mut losses = Vec::new();
        while let Some(outcome) = self.resolve_conflict(key, confirmed) {
            match outcome {
                ConflictOutcome::Withdraw {
                    winner,
                    is_replaced,
                } => losses.extend(self.withdraw(key, winner, is_replaced)),
                ConflictOutcome::Confirm(slot) => {
                    self.query_rival(slot, key, ready);
                    break;
                }
                ConflictOutcome::Discard => {
                    self.remove_own(key, Gone::Unregistered);
                    self.names.withdraw(key, LOCAL);
                }
                ConflictOutcome::Resolve { competitor } => {
                    self.request_verdict(key, competitor, ready);
                    break;
                }
            }
        }
        self.show(key, reason, ready);
        let slots = self.names.contested(key).map(|name| &name.slots);
        if let Some(slots) = slots.filter(|slots| slots.len() > 1 && slots.contains(&LOCAL)) {
            self.contested.insert(key.clone());
            for &slot in slots {
                let replica = self.replicas.get(&slot);
                if replica.is_some_and(|replica| replica.is_eligible() && !replica.caught_up()) {
                    self.deferred.insert((slot, key.clone()));
                }
            }
        } else if !self.contested.is_empty() {
            self.contested.remove(key);
        }
        ready.tasks.extend(losses.into_iter().map(Task::Lost));
        self.promote(key);
    }

    fn resolve_conflict(&self, key: &Key, confirmed: Option<Rival>) -> Option<ConflictOutcome> {
        let name = self.names.contested(key);
        let slots = &name.filter(|name| name.slots.contains(&LOCAL))?.slots;
        let own = self.items.get(key)?;
        let claims = self.claims(key, slots);
        if own.is_tombstone() {
            // The owner of a losing registration may not have received the verdict yet, so lagging
            // replicas count too.
            let mut all = slots.iter().filter_map(|&slot| self.claim_of(slot, key));
            let suppresses_others =
                all.any(|claim| own.supersedes(claim.node, claim.creation, claim.item.stamp));
            return (!suppresses_others).then_some(ConflictOutcome::Discard);
        }
        let once_confirmed = |rival: &Claim<'_>, outcome| {
            let (slot, stamp) = (rival.slot, rival.item.stamp);
            match confirmed == Some(Rival { slot, stamp }) {
                true => outcome,
                false => ConflictOutcome::Confirm(slot),
            }
        };
        let lose_to = |rival: &Claim<'_>| {
            let winner = Some(rival.item.pid.clone());
            let is_replaced = rival.item.replaces;
            once_confirmed(
                rival,
                ConflictOutcome::Withdraw {
                    winner,
                    is_replaced,
                },
            )
        };
        let candidates = self.candidates(key, slots);
        let first = candidates.first();
        if let Some(decider) = claims.iter().find(|claim| {
            claim
                .item
                .supersedes(&self.me, self.instance_id.creation, own.stamp)
        }) {
            let is_replaced = decider.item.replaces;
            let winner = first.filter(|_| is_replaced || !decider.item.is_tombstone());
            // A later replacement is final, even if its process has exited since.
            let is_final = is_replaced && own.stamp < decider.item.stamp;
            return Some(match winner {
                Some(winner) if !is_final => lose_to(winner),
                _ => ConflictOutcome::Withdraw {
                    winner: winner.map(|winner| winner.item.pid.clone()),
                    is_replaced,
                },
            });
        }
        let first = first?;
        if first.slot != LOCAL {
            return (!first.item.resolve).then(|| lose_to(first));
        }
        let rival = candidates.get(1).filter(|_| own.resolve)?;
        let competitor = rival.claimant();
        match self.dispute(key, &competitor) {
            Some(dispute) => dispute.conceded.then(|| lose_to(rival)),
            None => Some(once_confirmed(
                rival,
                ConflictOutcome::Resolve { competitor },
            )),
        }
    }

    /// Withdraws the local registration. The caller reports the loss after updating the table.
    fn withdraw(&mut self, key: &Key, kept: Option<Arc<[u8]>>, is_replaced: bool) -> Option<Loss> {
        let item = self.remove_own(key, Gone::Lost)?;
        self.names.withdraw(key, LOCAL);
        // Two nodes registered the same process, so it keeps the name.
        (kept.as_ref() != Some(&item.pid)).then(|| self.lose(key, item, kept, is_replaced))
    }

    /// Applies the conflict policy of a local registration that is gone.
    pub(super) fn lose(
        &mut self,
        key: &Key,
        item: Item,
        kept: Option<Arc<[u8]>>,
        is_replaced: bool,
    ) -> Loss {
        self.conflicts += u64::from(!is_replaced);
        self.replacements += u64::from(is_replaced);
        let on_conflict = match item.on_conflict {
            // An earlier standby keeps its place.
            OnConflict::Standby if self.standby_of(key).is_some_and(|pid| *pid != item.pid) => {
                OnConflict::Notify
            }
            policy => policy,
        };
        if on_conflict == OnConflict::Standby && kept.is_some() {
            self.start_waiting(
                key,
                Waiting {
                    pid: item.pid.clone(),
                    meta: item.meta,
                    resolve: item.resolve,
                    attempts: item.attempts,
                },
            );
        }
        Loss {
            key: key.clone(),
            pid: item.pid,
            kept,
            on_conflict,
            is_replaced,
        }
    }

    /// Updates the row of a possibly contested name.
    fn show(&mut self, key: &Key, gone: Gone, ready: &mut Ready) {
        let Some(name) = self.names.contested(key) else {
            return;
        };
        let winner = self.winner(key, &name.slots);
        let claim = winner.and_then(|slot| self.claim_of(slot, key));
        let visible = name.visible.as_ref().filter(|row| self.is_shown(row.slot));
        let entry = |claim: &Claim<'_>| self.entry_of(claim.slot, key, &claim.item);
        let mut vacated = None;
        let change = match (visible, &claim) {
            (None, None) => None,
            (Some(row), None) if !name.slots.contains(&row.slot) => {
                vacated = Some(row.clone());
                None
            }
            (Some(row), None) => Some(Change::Unregistered {
                key: key.clone(),
                pid: row.pid.clone(),
                gone,
            }),
            (None, Some(claim)) => entry(claim).map(Change::Registered),
            (Some(row), Some(claim)) if (row.slot, row.seq) == (claim.slot, claim.item.seq) => None,
            (Some(row), Some(claim)) if row.pid == claim.item.pid => {
                entry(claim).map(Change::Updated)
            }
            (Some(row), Some(claim)) => entry(claim).map(|entry| Change::Replaced {
                was: row.pid.clone(),
                entry,
            }),
        };
        let row = claim.map(|claim| Row::new(claim.slot, &claim.item));
        match (&name.slots[..], row) {
            ([], _) => self.names.remove(key),
            (&[single], Some(_)) => {
                self.names.remove(key);
                self.names.insert_single(key, single);
            }
            (_, row) => {
                if let Some(name) = self.names.contested_mut(key) {
                    name.visible = row;
                }
            }
        }
        match (change, vacated) {
            (Some(Change::Registered(entry)), _) => self.occupy(entry, ready),
            (_, Some(row)) => self.vacate(key, row.slot, row.pid, gone, ready),
            (change, None) => ready.names.extend(change),
        }
    }
}
