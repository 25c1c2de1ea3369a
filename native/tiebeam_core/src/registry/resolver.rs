//! Conflicts decided by a user-defined resolver.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::change::{Gone, Loss};
use super::entry::{Claimant, Item, MAX_LOSERS, Verdict};
use super::key::Key;
use super::local::index_key;
use super::replica::{LOCAL, Slot};
use super::{Registry, Timer};
use crate::ready::{Ready, Task};

/// A pending resolver call.
#[derive(Debug)]
pub(crate) struct Dispute {
    key: Key,
    stamp: u64,
    competitor: Claimant,
}

/// Which registration keeps the name: the result of [`Task::Resolve`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    /// The older registration.
    Older,
    /// The younger registration.
    Younger,
    /// Neither registration. Both processes are notified.
    Neither,
}

impl Registry {
    pub(super) fn request_verdict(&mut self, key: &Key, competitor: Claimant, ready: &mut Ready) {
        let Some(own) = self.items.get(key) else {
            return;
        };
        let stamp = own.stamp;
        if let Some(id) = self.dispute_of.get(key) {
            let pending = self.disputes.get(id);
            if pending
                .is_some_and(|dispute| dispute.competitor == competitor && dispute.stamp == stamp)
            {
                return;
            }
        }
        let mut slots = self.names.slots(key).into_iter();
        let slot = slots.find(|&slot| self.is_claimant(slot, key, &competitor));
        let younger = slot.and_then(|slot| self.entry(slot, key));
        let (Some(older), Some(younger)) = (self.entry(LOCAL, key), younger) else {
            return;
        };
        self.forget_dispute(key);
        let id = self.next_id();
        self.dispute_of.insert(key.clone(), id);
        self.disputes.insert(
            id,
            Dispute {
                key: key.clone(),
                stamp,
                competitor,
            },
        );
        self.timers
            .set(Timer::Verdict(id), self.now + self.limits.resolve_timeout);
        ready.tasks.push(Task::Resolve { id, older, younger });
    }

    fn is_claimant(&self, slot: Slot, key: &Key, claimant: &Claimant) -> bool {
        self.claim_of(slot, key).is_some_and(|claim| {
            *claim.node == claimant.node
                && claim.creation == claimant.creation
                && claim.item.stamp == claimant.stamp
        })
    }

    pub(crate) fn forget_dispute(&mut self, key: &Key) {
        if let Some(id) = self.dispute_of.remove(key) {
            self.disputes.remove(&id);
            self.timers.cancel(&Timer::Verdict(id));
        }
    }

    /// Applies the resolver's verdict, or the default one after a timeout.
    pub(crate) fn verdict(&mut self, id: u64, keep: Keep, ready: &mut Ready) {
        let Some(dispute) = self.disputes.get(&id) else {
            return;
        };
        let (key, stamp, competitor) = (
            dispute.key.clone(),
            dispute.stamp,
            dispute.competitor.clone(),
        );
        self.forget_dispute(&key);
        let Some(own) = self
            .items
            .get(&key)
            .filter(|own| own.stamp == stamp && !own.is_tombstone())
        else {
            return;
        };
        let slots = self.names.slots(&key);
        let Some(&slot) = slots
            .iter()
            .find(|&&slot| self.is_claimant(slot, &key, &competitor))
        else {
            // The younger registration was removed meanwhile, but there may be another.
            self.settle(&key, Gone::Lost, ready);
            return;
        };
        if keep == Keep::Younger {
            let winner = self.claim_of(slot, &key).map(|claim| claim.item.pid);
            let loss = self.withdraw(&key, winner);
            self.settle(&key, Gone::Lost, ready);
            ready.tasks.extend(loss.map(Task::Lost));
            return;
        }
        let mut losers: Vec<_> = own
            .verdict
            .iter()
            .flat_map(|verdict| &verdict.losers)
            .filter(|&old| slots.iter().any(|&slot| self.is_claimant(slot, &key, old)))
            .cloned()
            .collect();
        losers.truncate(MAX_LOSERS - 1);
        losers.push(competitor);
        let tombstone = keep == Keep::Neither;
        let (pid, on_conflict) = (own.pid.clone(), own.on_conflict);
        let item = Item {
            verdict: Some(Box::new(Verdict { tombstone, losers })),
            ..own
        };
        self.put_own(key.clone(), item, ready);
        if tombstone {
            self.processes.remove(&(index_key(&pid), key.clone()));
            ready.tasks.push(Task::Lost(Loss {
                key,
                pid,
                kept: None,
                on_conflict,
            }));
        }
    }
}
