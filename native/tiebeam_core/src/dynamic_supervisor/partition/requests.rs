//! Requests from callers. One for a child in transition waits until the transition is complete.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::child::{Child, Health, Process, Record};
use super::mutation::Mutation;
use super::queue::Job;
use super::{ChildId, DropCause, Effect, Partition, Reply, Request, RequestId, Spec, Timer};
use crate::dynamic_supervisor::{History, MAX_PENDING};

impl Partition {
    pub(super) fn on_request(&mut self, request: RequestId, id: &ChildId, sent: Request) {
        let is_served = self.is_active() || self.serves_reserved(id);
        let Some(kind) = self.check_ticket(&sent).filter(|_| is_served) else {
            return self.reply(request, id, Reply::NotOwner);
        };
        // The caller may be another child's start function, so this start skips the queue.
        if matches!(kind, Request::Start(_) | Request::Locate) && self.starting.len() < MAX_PENDING
        {
            self.start_if_due(id);
        }
        let child = self.children.get(id);
        let is_reserved = self.reserved.contains(id);
        let in_transition = is_reserved || child.is_some_and(|c| c.record != Record::Stored);
        let reply = match (kind, child) {
            (Request::Ticket, _) => Reply::Ticket(self.issue_ticket()),
            (Request::Locate, Some(child)) if child.process == Process::Running => Reply::Running,
            (Request::Locate, _) if is_reserved => {
                self.expect_release();
                Reply::Restarting
            }
            (Request::Locate, Some(_)) => Reply::Restarting,
            (Request::TerminateProcess, Some(child))
                if !is_reserved && child.started_at.is_none() =>
            {
                Reply::NotFound
            }
            _ if in_transition => return self.defer(request, id, sent),
            // Without voters, the tombstone arrives before the answer of the node that wrote it.
            (Request::Terminate | Request::TerminateProcess, None)
                if self.settings.eventual && self.forwarded.contains(&request) =>
            {
                return self.defer(request, id, sent);
            }
            (_, None) if self.is_stale(id) || !self.is_complete => Reply::NotOwner,
            (Request::Start(spec), None) => return self.create(request, id, spec.clone()),
            (Request::Start(spec), Some(child)) => match child.process {
                Process::Running | Process::Draining => {
                    Reply::AlreadyStarted(child.spec.bytes.clone())
                }
                // Applications repeat a start to make sure that a child exists, which must not
                // cost its state.
                Process::Idle if child.health == Health::GaveUp && child.state.is_none() => {
                    return self.create(request, id, spec.clone());
                }
                Process::Idle => Reply::AlreadyPresent(child.spec.bytes.clone()),
                _ => return self.defer(request, id, sent),
            },
            (_, None) => Reply::NotFound,
            // Another node may have replaced the child, say cart 7, with a new cart 7. The pending
            // load would find the new cart, and a deletion queued behind it would remove that one
            // while this node stops the old process. So the caller retries after the load.
            (_, Some(_)) if self.is_stale(id) => Reply::NotOwner,
            (Request::DiscardState, Some(child)) => match child.process {
                Process::Running | Process::Draining => Reply::InUse,
                Process::Idle => return self.discard_state(request, id),
                _ => return self.defer(request, id, sent),
            },
            (_, Some(_)) => return self.terminate(request, id),
        };
        self.reply(request, id, reply);
    }

    fn create(&mut self, request: RequestId, id: &ChildId, spec: Spec) {
        if self.starting.len() >= MAX_PENDING {
            return self.reply(request, id, Reply::Busy);
        }
        let mut child = match self.children.remove(id) {
            None => Child::new(spec, Record::New),
            Some(failing) => Child {
                spec: Spec {
                    supersedes: failing.spec.generation,
                    ..spec
                },
                replaced: Some(Box::new(failing.spec)),
                record: Record::New,
                ..failing
            },
        };
        child.caller = Some((request, Reply::Started));
        self.children.insert(id.clone(), child);
        self.start(id);
    }

    fn terminate(&mut self, request: RequestId, id: &ChildId) {
        if let Some(child) = self.children.get_mut(id) {
            child.caller = Some((request, Reply::Terminated));
            self.delete(id, Job::Delete);
        }
    }

    fn discard_state(&mut self, request: RequestId, id: &ChildId) {
        let child = self.children.get_mut(id);
        if let Some(child) = child.filter(|child| child.state.is_some()) {
            (child.history, child.expects_state) = (History::default(), false);
            self.drop_state(id, DropCause::StartFailed);
            self.timers.cancel(&Timer::Backoff(id.clone()));
            self.end_crash_loop(id);
            self.recover(id);
        }
        self.reply(request, id, Reply::Discarded);
        self.advance(id);
    }

    fn defer(&mut self, request: RequestId, id: &ChildId, kind: Request) {
        let waiting = self.waiting.entry(id.clone()).or_default();
        if waiting.len() < MAX_PENDING {
            waiting.push((request, kind));
        } else {
            return self.reply(request, id, Reply::Busy);
        }
        // The child may stay with its previous owner.
        if self.reserved.contains(id)
            && !self.has_mutation(Mutation::NeverForwards)
            && self.forwarded.insert(request)
        {
            self.effects.push(Effect::Forward(request, id.clone()));
        }
    }

    /// A request that was refused is forwarded again after the next read of the reservation.
    pub(super) fn on_forwarded(&mut self, request: RequestId, id: &ChildId, is_answered: bool) {
        self.forwarded.remove(&request);
        if !is_answered {
            return match self.reserved.contains(id) {
                true => self.expect_release(),
                false => self.retry_waiting(id),
            };
        }
        let Some(waiting) = self.waiting.get_mut(id) else {
            return;
        };
        if let Some(index) = waiting.iter().position(|(number, _)| *number == request) {
            waiting.remove(index);
            if waiting.is_empty() {
                self.waiting.remove(id);
            }
            self.reply(request, id, Reply::Forwarded);
        }
    }

    /// Forwards the requests that the previous owners have refused so far.
    pub(super) fn forward_again(&mut self) {
        let ids = self.waiting.keys().filter(|id| self.reserved.contains(*id));
        for id in ids.cloned().collect::<Vec<_>>() {
            let waiting = self.waiting.remove(&id).unwrap_or_default().into_iter();
            let (pending, refused): (Vec<_>, Vec<_>) =
                waiting.partition(|(request, _)| self.forwarded.contains(request));
            if !pending.is_empty() {
                self.waiting.insert(id.clone(), pending);
            }
            for (request, kind) in refused {
                self.on_request(request, &id, kind);
            }
        }
    }

    pub(super) fn retry_waiting(&mut self, id: &ChildId) {
        for (request, kind) in self.waiting.remove(id).unwrap_or_default() {
            self.on_request(request, id, kind);
        }
    }

    /// Sends all waiting callers to the next owner.
    pub(super) fn refuse_waiting(&mut self) {
        for (id, waiting) in core::mem::take(&mut self.waiting) {
            for (request, _) in waiting {
                self.reply(request, &id, Reply::NotOwner);
            }
        }
    }
}
