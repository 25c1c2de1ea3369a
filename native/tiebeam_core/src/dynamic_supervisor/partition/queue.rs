//! The order of store requests: first in, first out, one at a time, and each is retried until its
//! outcome is known.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::child::{Process, Record};
use super::{ChildId, Effect, Notice, Partition, Reply, StoreReply, StoreRequest, Timer};
use crate::time::{Duration, Instant};

/// Backoff after a failed request.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum time that a write of a handoff waits for further changes. Only an overloaded node
/// reaches it, where a write for each child would add to the load. A caller may wait for two of
/// these, which stays below the default call timeout.
const MAX_BATCH_DELAY: Duration = Duration::from_millis(1_500);

/// A queued [`StoreRequest`]. Its contents are determined when it is sent, which batches changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Load,
    ReadReservation,
    Create(ChildId),
    Update(ChildId),
    Delete(ChildId),
    /// With the child's age at the time of its exit.
    Finish(ChildId, Duration, Instant),
    Abandon(ChildId),
    Restore(ChildId),
    /// Like `Restore`, but also for a child that is about to be deleted.
    Confirm(ChildId),
    Save,
    /// The next write of a large state.
    SaveLarge,
    /// Deletes the parts of large states that will not be completed.
    DeleteParts,
    Prune,
    Reserve,
}

/// Holds each job at most once, so the number of children bounds its length.
#[derive(Debug, Default)]
pub(super) struct StoreQueue {
    order: VecDeque<Job>,
    queued: BTreeSet<Job>,
    in_flight: Option<StoreRequest>,
}

impl StoreQueue {
    pub(super) fn push_once(&mut self, job: Job) {
        if self.queued.insert(job.clone()) {
            self.order.push_back(job);
        }
    }

    pub(super) fn push_first(&mut self, job: Job) {
        if self.queued.insert(job.clone()) {
            self.order.push_front(job);
        }
    }

    pub(super) fn is_loading(&self, id: &ChildId) -> bool {
        let includes = |ids: &Vec<ChildId>| ids.binary_search(id).is_ok();
        matches!(&self.in_flight, Some(StoreRequest::Load(ids)) if ids.as_ref().is_none_or(includes))
    }

    pub(super) fn is_handing_off(&self) -> bool {
        use StoreRequest::{Reserve, Save, SavePart};
        matches!(self.in_flight, Some(Save(_) | SavePart(..) | Reserve(_)))
    }

    /// Whether an exit would lose a write.
    pub(super) fn has_writes(&self) -> bool {
        use StoreRequest::{Load, ReadReservation};
        let is_read = |job: &Job| matches!(job, Job::Load | Job::ReadReservation);
        !matches!(self.in_flight, None | Some(Load(_) | ReadReservation(_)))
            || !self.order.iter().all(is_read)
    }
}

impl Partition {
    /// Queues a write once its batch is complete, or after [`MAX_BATCH_DELAY`].
    pub(super) fn push_batched(&mut self, job: Job, is_complete: bool) {
        if is_complete {
            self.store.push_once(job);
        } else {
            let deadline = self.now + MAX_BATCH_DELAY;
            self.timers.set_if_earlier(Timer::Flush(job), deadline);
        }
    }

    pub(super) fn send_store_request(&mut self) {
        while self.store.in_flight.is_none()
            && let Some(job) = self.store.order.pop_front()
        {
            self.store.queued.remove(&job);
            self.timers.cancel(&Timer::Flush(job.clone()));
            self.store.in_flight = self.store_request(job);
            self.retry_store_request();
        }
    }

    pub(super) fn retry_store_request(&mut self) {
        let request = self.store.in_flight.clone();
        self.effects.extend(request.map(Effect::Store));
    }

    /// Builds a job's request, unless it has become unnecessary.
    fn store_request(&mut self, job: Job) -> Option<StoreRequest> {
        let stored_spec = |id| {
            let child = self.children.get(id)?;
            (child.record == Record::Stored).then(|| child.spec.clone())
        };
        Some(match &job {
            Job::ReadReservation if self.release.is_some() => return None,
            Job::Load if self.release.is_some() && !self.follows_store() => return None,
            Job::Load => {
                let stale = self.stale.replace(BTreeSet::new());
                StoreRequest::Load(stale.map(|ids| ids.into_iter().collect()))
            }
            Job::ReadReservation => {
                StoreRequest::ReadReservation(self.reserved.iter().cloned().collect())
            }
            Job::Create(id) => {
                StoreRequest::Create(id.clone(), self.children.get(id)?.spec.clone())
            }
            Job::Update(id) => StoreRequest::Update(id.clone(), stored_spec(id)?),
            Job::Restore(id) if stored_spec(id).is_none() => return None,
            Job::Restore(id) | Job::Confirm(id) => {
                let child = self.children.get(id)?;
                let (id, spec) = (id.clone(), child.spec.clone());
                match child.age(self.now) {
                    None | Some(Duration::ZERO) => StoreRequest::Restore(id, spec),
                    Some(age) => StoreRequest::RestoreCopy(id, spec, age),
                }
            }
            Job::Finish(id, age, exited) => {
                StoreRequest::Finish(id.clone(), age.plus(self.now.since(*exited)))
            }
            Job::Delete(id) => StoreRequest::Delete(id.clone()),
            Job::Abandon(id) => StoreRequest::Abandon(id.clone()),
            Job::Save => StoreRequest::Save(self.next_batch()?),
            Job::SaveLarge => self.next_large_write()?,
            Job::DeleteParts => StoreRequest::Prune(self.release.as_mut()?.large.take_abandoned()),
            // The batches belong to the next owner, which discards orphaned states.
            Job::Prune if self.is_detached() => return None,
            Job::Prune => StoreRequest::Prune(self.states.take_pruned()),
            Job::Reserve => StoreRequest::Reserve(self.next_reservation()?),
        })
    }

    pub(super) fn on_store_reply(&mut self, reply: StoreReply) {
        use StoreReply::{Created, Done, Loaded, Rejected, Reserved};
        let Some(request) = self.store.in_flight.take() else {
            return;
        };
        match (request, reply) {
            (
                StoreRequest::Load(ids),
                Loaded {
                    reserved,
                    children,
                    batches,
                },
            ) => self.on_loaded(ids, reserved, children, batches),
            (StoreRequest::ReadReservation(_), Reserved(ids)) => self.on_reservation_read(ids),
            (StoreRequest::Create(id, _), Created(generation)) => self.on_created(&id, generation),
            (StoreRequest::Create(id, _), Rejected) => self.on_create_rejected(&id),
            (StoreRequest::Update(id, spec), Done | Rejected) => {
                if let Some(child) = self.children.get_mut(&id) {
                    child.needs_update = child.spec.failed_on != spec.failed_on;
                }
                self.advance(&id);
            }
            (
                StoreRequest::Delete(id) | StoreRequest::Finish(id, _) | StoreRequest::Abandon(id),
                Done,
            ) => {
                self.mark_deleted(&id, Record::Deleting);
            }
            (StoreRequest::Restore(id, _), Rejected) => self.on_restored(&id, false),
            (StoreRequest::RestoreCopy(id, ..), Rejected) => {
                self.notify(&id, Notice::CopyStopped);
                self.on_restored(&id, false);
            }
            (StoreRequest::Restore(id, _) | StoreRequest::RestoreCopy(id, ..), Done) => {
                self.on_restored(&id, true)
            }
            (StoreRequest::Prune(_), Done) => {}
            (StoreRequest::Save(batch), Done) => self.on_saved(&batch),
            (StoreRequest::Save(batch), Rejected) => self.on_batch_rejected(&batch),
            (StoreRequest::SavePart(_, following), Done) => self.on_part_saved(following),
            (StoreRequest::SavePart(..), Rejected) => self.on_store_full(),
            (StoreRequest::Reserve(ids), Done) => self.on_reserved(ids.len()),
            (StoreRequest::Reserve(_), Rejected) => self.on_reserve_rejected(),
            (request, _) => {
                self.store.in_flight = Some(request);
                self.set_timer(Timer::RetryStore, RETRY_DELAY);
            }
        }
    }

    fn on_created(&mut self, id: &ChildId, generation: u64) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        (child.spec.generation, child.replaced) = (generation, None);
        // A short job may have finished already.
        if child.record == Record::Creating {
            child.record = Record::Stored;
        }
        if let Some((request, reply)) = child.caller.take() {
            self.reply(request, id, reply);
        }
        self.advance(id);
    }

    fn on_create_rejected(&mut self, id: &ChildId) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        if child.record == Record::Creating {
            child.revert_start();
        }
        let caller = child.caller.take().map(|(request, _)| request);
        if child.record == Record::Deleted {
            child.caller = caller.map(|request| (request, Reply::Rejected));
        } else {
            if child.process == Process::Running {
                self.kill(id);
            }
            if let Some(request) = caller {
                self.reply(request, id, Reply::Rejected);
            }
        }
        self.advance(id);
    }

    /// Records that a child has left the store, unless its record has changed meanwhile.
    pub(super) fn mark_deleted(&mut self, id: &ChildId, expected: Record) {
        if let Some(child) = self.children.get_mut(id)
            && child.record == expected
        {
            child.record = Record::Deleted;
            // Another replica may have a successor with the same id.
            child.needs_reload |= expected == Record::Stored;
            // A release must not hand off its state.
            self.on_child_left(id);
            self.advance(id);
        }
    }

    /// Deletes a child with the given job. Its process is stopped afterwards.
    pub(super) fn delete(&mut self, id: &ChildId, job: impl FnOnce(ChildId) -> Job) {
        if let Some(child) = self.children.get_mut(id) {
            child.record = Record::Deleting;
            // A later child with this id must not find a state of this one.
            if self.states.has_obsolete() {
                self.store.push_once(Job::Prune);
            }
            self.store.push_once(job(id.clone()));
        }
    }

    /// Removes the states that children have started with. With voters that rewrites the rest of
    /// each batch, so it waits for the other starts.
    pub(super) fn prune_consumed_states(&mut self) {
        if self.states.has_obsolete() && !self.is_detached() {
            let may_wait = self.is_active() && !self.settings.eventual;
            self.push_batched(Job::Prune, self.starting.is_empty() || !may_wait);
        }
    }

    /// Removes a child's states from the store, so that no later owner starts it with them.
    pub(super) fn discard_stored_states(&mut self, id: &ChildId) {
        if self.states.discard(id) {
            self.store.push_once(Job::Prune);
        }
    }
}
