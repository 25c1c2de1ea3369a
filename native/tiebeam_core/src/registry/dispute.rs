//! Conflicts decided by a user-defined resolver.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::change::{Gone, Loss};
use super::entry::{Claimant, Item, MAX_BEATEN, Verdict};
use super::key::Key;
use super::own::place_of;
use super::replica::{OWN, Slot};
use super::{Registry, Timer};
use crate::ready::{Ready, Task};

/// A pending resolver call.
#[derive(Debug)]
pub(crate) struct Dispute {
    key: Key,
    stamp: u64,
    rival: Claimant,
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
    pub(super) fn ask_verdict(&mut self, key: &Key, rival: Claimant, ready: &mut Ready) {
        let Some(own) = self.items.get(key) else {
            return;
        };
        let stamp = own.stamp;
        if let Some(id) = self.dispute_of.get(key) {
            let asked = self.disputes.get(id);
            if asked.is_some_and(|dispute| dispute.rival == rival && dispute.stamp == stamp) {
                return;
            }
        }
        let mut slots = self.names.slots(key).into_iter();
        let slot = slots.find(|&slot| self.is_claimant(slot, key, &rival));
        let younger = slot.and_then(|slot| self.entry(slot, key));
        let (Some(older), Some(younger)) = (self.entry(OWN, key), younger) else {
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
                rival,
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
        let (key, stamp, rival) = (dispute.key.clone(), dispute.stamp, dispute.rival.clone());
        self.forget_dispute(&key);
        let Some(own) = self
            .items
            .get(&key)
            .filter(|own| own.stamp == stamp && !own.is_void())
        else {
            return;
        };
        let slots = self.names.slots(&key);
        let Some(&slot) = slots
            .iter()
            .find(|&&slot| self.is_claimant(slot, &key, &rival))
        else {
            // The younger registration was removed meanwhile, but there may be another.
            self.settle(&key, Gone::Lost, ready);
            return;
        };
        if keep == Keep::Younger {
            let kept = self.claim_of(slot, &key).map(|claim| claim.item.pid);
            let loss = self.withdraw(&key, kept);
            self.settle(&key, Gone::Lost, ready);
            ready.tasks.extend(loss.map(Task::Lost));
            return;
        }
        let mut beaten: Vec<_> = own
            .verdict
            .iter()
            .flat_map(|verdict| &verdict.beaten)
            .filter(|&old| slots.iter().any(|&slot| self.is_claimant(slot, &key, old)))
            .cloned()
            .collect();
        beaten.truncate(MAX_BEATEN - 1);
        beaten.push(rival);
        let void = keep == Keep::Neither;
        let (pid, on_conflict) = (own.pid.clone(), own.on_conflict);
        let item = Item {
            verdict: Some(Box::new(Verdict { void, beaten })),
            ..own
        };
        self.put_own(key.clone(), item, ready);
        if void {
            self.processes.remove(&(place_of(&pid), key.clone()));
            ready.tasks.push(Task::Lost(Loss {
                key,
                pid,
                kept: None,
                on_conflict,
            }));
        }
    }
}
