//! Standby processes: local processes that wait for a name that another node holds. A node has at
//! most one for each name.

use alloc::sync::Arc;

use super::change::Loss;
use super::command::{Answer, Refusal};
use super::entry::{Item, OnConflict};
use super::key::Key;
use super::local::Registration;
use super::{MAX_BACKOFF, PROMOTE_AFTER, Registry, Timer};
use crate::ready::{Ready, Task};
use crate::time::Duration;

/// A process that waits for a name that it lost, or found taken.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) pid: Arc<[u8]>,
    pub(crate) meta: Arc<[u8]>,
    pub(crate) resolve: bool,
    pub(crate) attempts: u8,
}

impl Registry {
    pub(super) fn standby_of(&self, key: &Key) -> Option<&Arc<[u8]>> {
        self.waiting.get(key).map(|waiting| &waiting.pid)
    }

    /// Whether a registration waits for a name that `holder` has on another node.
    pub(super) fn may_stand_by(&self, registration: &Registration, holder: &Arc<[u8]>) -> bool {
        let standby = self.standby_of(&registration.key);
        registration.on_conflict == OnConflict::Standby
            && registration.pid != *holder
            && standby.is_none_or(|pid| *pid == registration.pid)
    }

    /// Accepts a registration as if it had lost a conflict to `holder`, so that the outcome does
    /// not depend on whether this node already knew the holder.
    pub(super) fn stand_by(
        &mut self,
        registration: Registration,
        holder: Arc<[u8]>,
        ready: &mut Ready,
    ) -> Answer {
        let Registration {
            key,
            pid,
            meta,
            resolve,
            on_conflict,
            ..
        } = registration;
        let limit = self.limits.entries_per_scope;
        if let Err(refusal) = self.check_capacity(&key) {
            return Answer::Refused(refusal);
        }
        if self.waiting.len() >= limit && !self.waiting.contains_key(&key) {
            return Answer::Refused(Refusal::Full { limit });
        }
        self.start_waiting(
            &key,
            Waiting {
                pid: pid.clone(),
                meta,
                resolve,
                attempts: 0,
            },
        );
        ready.tasks.push(Task::Lost(Loss {
            key,
            pid,
            kept: Some(holder),
            on_conflict,
            is_replaced: false,
        }));
        Answer::Done
    }

    pub(super) fn start_waiting(&mut self, key: &Key, waiting: Waiting) {
        self.processes.insert(&waiting.pid, key);
        if let Some(previous) = self.waiting.insert(key.clone(), waiting) {
            self.unindex(&previous.pid, key);
        }
    }

    /// Schedules promotion of the local standby for a name that may be free: at the end of this
    /// turn, or after a random backoff if it was promoted before. Standbys may exist on several
    /// nodes, and each node only learns of the others after it has yielded. Without the backoff,
    /// they could livelock.
    pub(super) fn promote(&mut self, key: &Key) {
        let Some(waiting) = self.waiting.get(key) else {
            return;
        };
        let delay = match waiting.attempts {
            0 => Duration::ZERO,
            attempts => {
                let max_delay = PROMOTE_AFTER.doubled(u32::from(attempts), MAX_BACKOFF);
                Duration::from_micros(self.random.below(max_delay.as_micros()))
            }
        };
        self.timers
            .set_if_earlier(Timer::Promote(key.clone()), self.now + delay);
    }

    /// Registers the local standby under its name, if the name is free.
    pub(crate) fn promote_now(&mut self, key: &Key, ready: &mut Ready) {
        self.timers.cancel(&Timer::Promote(key.clone()));
        let mut slots = self.names.slots(key).into_iter();
        if slots.any(|slot| self.claim_of(slot, key).is_some()) {
            return;
        }
        let Some(waiting) = self.waiting.remove(key) else {
            return;
        };
        let pid = waiting.pid.clone();
        let stamp = self.tick();
        let item = Item {
            resolve: waiting.resolve,
            on_conflict: OnConflict::Standby,
            attempts: waiting.attempts.saturating_add(1),
            ..Item::new(waiting.pid, waiting.meta, stamp)
        };
        self.put_own(key.clone(), item, ready);
        ready.tasks.push(Task::Promoted {
            key: key.clone(),
            pid,
        });
    }

    /// Cancels the local standby for a name, if it is `pid` or `pid` is `None`. Returns whether one
    /// was cancelled.
    pub(crate) fn stop_waiting(&mut self, key: &Key, pid: Option<&Arc<[u8]>>) -> bool {
        let matches = self
            .waiting
            .get(key)
            .is_some_and(|waiting| pid.is_none_or(|pid| *pid == waiting.pid));
        if matches && let Some(waiting) = self.waiting.remove(key) {
            self.unindex(&waiting.pid, key);
        }
        matches
    }
}
