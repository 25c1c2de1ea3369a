//! Requests from callers. One for a child in transition waits until the transition is complete.

use alloc::boxed::Box;

use super::child::{Child, Health, Process, Record};
use super::queue::Job;
use super::{ChildId, Partition, Reply, Request, RequestId, Spec};
use crate::placement::supervision::MAX_PENDING;

impl Partition {
    pub(super) fn on_request(&mut self, request: RequestId, id: &ChildId, sent: Request) {
        let Some(kind) = self.check_ticket(&sent).filter(|_| self.is_active()) else {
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
            (Request::Locate, _) if is_reserved || child.is_some() => Reply::Restarting,
            _ if in_transition => return self.defer(request, id, sent),
            (_, None) if self.is_stale(id) || !self.is_complete => Reply::NotOwner,
            (Request::Start(spec), None) => return self.create(request, id, spec.clone()),
            (Request::Start(spec), Some(child)) => match child.process {
                Process::Running => Reply::AlreadyStarted(child.spec.bytes.clone()),
                Process::Idle if child.health == Health::GaveUp => {
                    return self.create(request, id, spec.clone());
                }
                Process::Idle => Reply::AlreadyPresent(child.spec.bytes.clone()),
                _ => return self.defer(request, id, sent),
            },
            (_, None) => Reply::NotFound,
            (Request::TerminateProcess, Some(child)) if child.started_at.is_none() => {
                Reply::NotFound
            }
            // Another node may have replaced the child, say cart 7, with a new cart 7. The pending
            // load would find the new cart, and a deletion queued behind it would remove that one
            // while this node stops the old process. So the caller retries after the load.
            (_, Some(_)) if self.is_stale(id) => Reply::NotOwner,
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

    fn defer(&mut self, request: RequestId, id: &ChildId, kind: Request) {
        let waiting = self.waiting.entry(id.clone()).or_default();
        if waiting.len() < MAX_PENDING {
            waiting.push((request, kind));
        } else {
            self.reply(request, id, Reply::Busy);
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
