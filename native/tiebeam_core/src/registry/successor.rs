//! Keeps the row of a loser until the winner's registration arrives.
//!
//! The two come from different nodes, so the withdrawal may overtake the registration that caused
//! it. The name would then look free for a moment. Only the driver's table keeps the row: to
//! commands, the name is free.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::change::{Change, Gone};
use super::entry::Entry;
use super::key::Key;
use super::mutation::Mutation;
use super::replica::{LOCAL, Slot};
use super::{Registry, Timer};
use crate::ready::Ready;

/// The row of a remote process that has lost its name to one that this node does not know yet.
#[derive(Debug)]
pub(super) struct Vacated {
    slot: Slot,
    pid: Arc<[u8]>,
}

impl Registry {
    /// Removes the row of a name whose last known registration was dropped.
    pub(super) fn vacate(
        &mut self,
        key: &Key,
        slot: Slot,
        pid: Arc<[u8]>,
        gone: Gone,
        ready: &mut Ready,
    ) {
        let key = key.clone();
        if gone != Gone::Lost || slot == LOCAL || self.is_mutated(Mutation::NameLooksFree) {
            return ready.names.push(Change::Unregistered { key, pid, gone });
        }
        let deadline = self.now + self.limits.ask_timeout;
        self.timers.set(Timer::Successor(key.clone()), deadline);
        self.vacated.insert(key, Vacated { slot, pid });
    }

    /// Adds the row of a name that had no registration.
    pub(super) fn occupy(&mut self, entry: Entry, ready: &mut Ready) {
        let change = match self.take_vacated(&entry.key) {
            None => Change::Registered(entry),
            Some(was) if was != entry.pid => Change::Replaced { entry, was },
            Some(pid) => {
                let (key, gone) = (entry.key.clone(), Gone::Lost);
                ready.names.push(Change::Unregistered { key, pid, gone });
                Change::Registered(entry)
            }
        };
        ready.names.push(change);
    }

    /// Removes a row whose successor has not arrived: its node may be unreachable from here.
    pub(super) fn remove_vacated(&mut self, key: Key, ready: &mut Ready) {
        if let Some(pid) = self.take_vacated(&key) {
            let gone = Gone::Lost;
            ready.names.push(Change::Unregistered { key, pid, gone });
        }
    }

    /// Removes the rows of a departed owner, which its purge no longer lists.
    pub(super) fn purge_vacated(&mut self, slot: Slot, ready: &mut Ready) {
        let rows = self.vacated.iter().filter(|(_, row)| row.slot == slot);
        let keys: Vec<_> = rows.map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.remove_vacated(key, ready);
        }
    }

    fn take_vacated(&mut self, key: &Key) -> Option<Arc<[u8]>> {
        let row = self.vacated.remove(key)?;
        self.timers.cancel(&Timer::Successor(key.clone()));
        Some(row.pid)
    }
}
