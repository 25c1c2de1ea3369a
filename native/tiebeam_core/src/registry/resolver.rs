//! Conflicts decided by a user-defined resolver.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::change::Gone;
use super::entry::{Claimant, Item, MAX_LOSERS, Verdict};
use super::key::Key;
use super::liveness::CheckOrigin;
use super::replica::{LOCAL, Slot};
use super::{Registry, Timer};
use crate::ready::{Question, Ready, Task};

/// A resolver call that is pending, or whose verdict has not taken effect yet.
#[derive(Debug)]
pub(crate) struct Dispute {
    key: Key,
    stamp: u64,
    competitor: Claimant,
    /// Whether the resolver chose the competitor, which may have exited meanwhile.
    pub(super) conceded: bool,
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
    /// Returns the dispute between the local registration and `competitor`, if there is one.
    pub(super) fn dispute(&self, key: &Key, competitor: &Claimant) -> Option<&Dispute> {
        let dispute = self.disputes.get(self.dispute_of.get(key)?)?;
        let own = self.items.get(key)?;
        (dispute.competitor == *competitor && dispute.stamp == own.stamp).then_some(dispute)
    }

    /// Opens a dispute with a confirmed competitor. The local process is checked first, because a
    /// resolver may take the name from both.
    pub(super) fn request_verdict(&mut self, key: &Key, competitor: Claimant, ready: &mut Ready) {
        let Some(Item { stamp, pid, .. }) = self.items.get(key) else {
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
                conceded: false,
            },
        );
        self.timers
            .set(Timer::Verdict(id), self.now + self.limits.resolve_timeout);
        self.checks.insert(id, CheckOrigin::Dispute(id));
        ready.questions.push(Question::Check { id, pid });
    }

    /// Runs the resolver of a dispute, if its local process is alive.
    pub(super) fn start_resolver(&mut self, id: u64, alive: bool, ready: &mut Ready) {
        let Some(dispute) = self.disputes.get(&id) else {
            return;
        };
        let key = dispute.key.clone();
        if !alive {
            return self.purge_holder(&key, ready);
        }
        let mut slots = self.names.slots(&key).into_iter();
        let slot = slots.find(|&slot| self.is_claimant(slot, &key, &dispute.competitor));
        let younger = slot.and_then(|slot| self.entry(slot, &key));
        if let (Some(older), Some(younger)) = (self.entry(LOCAL, &key), younger) {
            ready.tasks.push(Task::Resolve { id, older, younger });
        }
    }

    fn is_claimant(&self, slot: Slot, key: &Key, claimant: &Claimant) -> bool {
        self.claim_of(slot, key).is_some_and(|claim| {
            *claim.node == claimant.node
                && claim.creation == claimant.creation
                && claim.item.stamp == claimant.stamp
        })
    }

    /// The registrations in a local item's verdict that have not been withdrawn yet.
    pub(super) fn losers(&self, key: &Key, own: &Item) -> Vec<Claimant> {
        let slots = self.names.slots(key);
        let losers = own.verdict.iter().flat_map(|verdict| &verdict.losers);
        let remains = |old: &&Claimant| slots.iter().any(|&slot| self.is_claimant(slot, key, old));
        losers.filter(remains).cloned().collect()
    }

    pub(crate) fn forget_dispute(&mut self, key: &Key) {
        if let Some(id) = self.dispute_of.remove(key) {
            self.disputes.remove(&id);
            self.timers.cancel(&Timer::Verdict(id));
        }
    }

    /// Applies the resolver's verdict, or the default one after a timeout.
    pub(crate) fn verdict(&mut self, id: u64, keep: Keep, ready: &mut Ready) {
        let Some(dispute) = self.disputes.get_mut(&id) else {
            return;
        };
        let (key, stamp, competitor) = (
            dispute.key.clone(),
            dispute.stamp,
            dispute.competitor.clone(),
        );
        if keep == Keep::Younger {
            dispute.conceded = true;
            self.timers.cancel(&Timer::Verdict(id));
            return self.settle(&key, Gone::Lost, ready);
        }
        self.forget_dispute(&key);
        let Some(own) = self
            .items
            .get(&key)
            .filter(|own| own.stamp == stamp && !own.is_tombstone())
        else {
            return;
        };
        let slots = self.names.slots(&key);
        if !slots
            .iter()
            .any(|&slot| self.is_claimant(slot, &key, &competitor))
        {
            // The younger registration was removed meanwhile, but there may be another.
            return self.settle(&key, Gone::Lost, ready);
        }
        let mut losers = self.losers(&key, &own);
        losers.truncate(MAX_LOSERS - 1);
        losers.push(competitor);
        let tombstone = keep == Keep::Neither;
        let item = Item {
            verdict: Some(Box::new(Verdict { tombstone, losers })),
            ..own.clone()
        };
        self.put_own(key.clone(), item, ready);
        if tombstone {
            let loss = self.lose(&key, own, None, false);
            ready.tasks.push(Task::Lost(loss));
        }
    }
}
