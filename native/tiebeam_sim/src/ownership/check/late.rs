//! A start or a termination that its caller has sent elsewhere does nothing.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::dynamic_supervisor::partition::{Reply, RequestId};

use crate::ownership::host::{Pid, ReplyTo};
use crate::ownership::{Rule, World};

#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// The attempts that callers have given up on.
    abandoned: BTreeSet<ReplyTo>,
    /// The requests that reached a partition afterwards.
    late: BTreeSet<RequestId>,
    /// The attempt behind each request.
    attempts: BTreeMap<RequestId, ReplyTo>,
}

impl Requests {
    pub(crate) fn on_abandon(&mut self, attempt: ReplyTo) {
        self.abandoned.insert(attempt);
    }

    pub(crate) fn on_arrival(&mut self, request: RequestId, attempt: ReplyTo) {
        self.attempts.insert(request, attempt);
        if self.abandoned.contains(&attempt) {
            self.late.insert(request);
        }
    }

    /// A request, and the earlier attempts that it replaces.
    pub(super) fn with_predecessors(&self, request: RequestId) -> Vec<RequestId> {
        let last = self.attempts.get(&request);
        let is_earlier = |attempt: &ReplyTo| {
            last.is_some_and(|last| attempt.caller == last.caller && attempt < last)
        };
        let earlier = self.attempts.iter().filter(|(_, at)| is_earlier(at));
        earlier.map(|(id, _)| *id).chain([request]).collect()
    }
}

impl World {
    pub(super) fn check_late_reply(&mut self, runner: Pid, request: RequestId, reply: &Reply) {
        if self.history.requests.late.remove(&request) {
            self.counters.count("late requests");
            if *reply != Reply::NotOwner {
                let details = format!("{runner:?} replies {reply:?} to the late request {request}");
                self.violate(Rule::Fencing, details);
            }
        }
    }
}
