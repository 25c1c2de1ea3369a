//! Keeps the [spellings](crate::raft::fsm::fold) of a lock or a strong name from being held at once.
//!
//! The state machine treats spellings as separate claims, because replicas of all releases must
//! agree on every reply, also when they replay a stored log. The client excludes them instead. Of
//! the spellings that the state machine has granted, the lowest token wins. A later grant is
//! *outranked*: its requester finds the claim held, and its node releases it.
//!
//! Waiters of all spellings share one queue, and ask again only once no spelling is granted. The
//! next grant then wins, so outranked grants cannot keep displacing one another.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Client;
use super::claims::{ClaimKey, Held};
use super::jobs::Job;
use crate::raft::fsm::{Claim, Kind, Operation, Reply, fold};
use crate::raft::group::state::context::Context;

impl ClaimKey {
    /// The key that all spellings share.
    pub(super) fn folded(&self) -> Self {
        let (kind, name) = (self.kind, fold(self.kind, &self.name).into_owned());
        Self { kind, name }
    }

    /// The claim with the lowest token among all spellings.
    pub(super) fn winner<'a>(&self, cx: &'a Context) -> Option<(&'a [u8], &'a Claim)> {
        let spellings = cx.copy.machine.claims().spellings(self.kind, &self.name);
        spellings.min_by_key(|(_, claim)| claim.token)
    }
}

impl Client {
    /// The claim on another spelling that a job must give way to, unless it has a lower token.
    fn competitor<'a>(&self, cx: &'a Context, job: &Job) -> Option<&'a Claim> {
        let Operation::Acquire { kind, name, .. } = &job.operation else {
            return None;
        };
        // A job without a process reacquires a claim.
        let pid = || job.pid.as_ref().or_else(|| self.local_holder(*kind, name));
        // Unlike taking a lock, registering a name is idempotent.
        let is_own = |other: &[u8]| {
            *kind == Kind::Name
                && self
                    .local_holder(*kind, other)
                    .is_some_and(|it| Some(it) == pid())
        };
        let spellings = cx.copy.machine.claims().spellings(*kind, name);
        let others = spellings.filter(|(other, _)| other != name && !is_own(other));
        others
            .map(|(_, claim)| claim)
            .min_by_key(|claim| claim.token)
    }

    fn local_holder(&self, kind: Kind, name: &[u8]) -> Option<&Arc<[u8]>> {
        let name = name.to_vec();
        let held = self.claims.held.get(&ClaimKey { kind, name });
        held.map(|held| &held.pid)
    }

    /// Whether a job should only confirm through the log that another spelling is still held. An
    /// outranked grant would briefly show a second holder to lookups. A waiter asks anyway, which
    /// tells the holder's node to let it have its [turn](super::turns).
    pub(super) fn needs_probe(&self, cx: &Context, job: &Job) -> bool {
        !job.wait && self.competitor(cx, job).is_some()
    }

    /// Turns an outranked grant, or a confirmed probe, into a refusal. Returns `None` after a probe
    /// that found the claim free.
    pub(super) fn rank(&self, cx: &Context, job: &Job, reply: Reply) -> Option<Reply> {
        let Reply::Done(token) = reply else {
            return Some(reply);
        };
        match self.competitor(cx, job) {
            Some(claim) if job.is_probe || claim.token < token => Some(Reply::Held {
                by: claim.owner,
                token: claim.token,
            }),
            _ => (!job.is_probe).then_some(reply),
        }
    }

    /// The local claims on any spelling of `granted` that are being reacquired, and have thus had
    /// another owner in between.
    pub(super) fn displaced_by(&self, granted: &ClaimKey, folded: &ClaimKey) -> Vec<ClaimKey> {
        let holder = self.local_holder(granted.kind, &granted.name);
        let is_displaced = |key: &ClaimKey, held: &Held| {
            held.is_reacquiring() && (key == granted || holder != Some(&held.pid))
        };
        let keys = self.claims.reacquiring(folded);
        keys.filter(|key| {
            self.claims
                .held
                .get(key)
                .is_some_and(|held| is_displaced(key, held))
        })
        .cloned()
        .collect()
    }
}
