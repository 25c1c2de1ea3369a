//! Lets the waiters on other nodes have their turn at a contended lock.
//!
//! The state machine has no queue: the first request after a release wins, and that of the leader's
//! node always comes first. But rejected requests are in the log, so a node knows its *rivals*: the
//! sessions that asked for a lock while it held it. After its release, the node *yields*: it holds
//! back its own waiters until each rival has had the lock, or has stopped asking for it.
//!
//! A yield lasts at most one heartbeat interval. The log does not say whether a rival waits or has
//! only tried once, so a yield that leaves the lock free for long is followed by a backoff.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Client;
use super::claims::ClaimKey;
use crate::raft::MAX_MEMBERS;
use crate::raft::engine::entry::Index;
use crate::raft::fsm::{Claim, Command as Instruction, Kind, SessionId};
use crate::raft::group::Timer;
use crate::raft::group::state::context::Context;
use crate::time::{Duration, Instant};

/// The fraction of a heartbeat interval within which a waiter normally takes a free lock.
const PROMPT_DIVISOR: u64 = 5;

/// The backoff, as a multiple of the time beyond that. Yields that no waiter uses thus take about a
/// tenth of the time.
const BACKOFF_FACTOR: u64 = 9;

/// The locks that have rivals, by [folded](ClaimKey::folded) name.
#[derive(Debug, Default)]
pub(super) struct Turns(BTreeMap<Vec<u8>, Contention>);

#[derive(Debug, Default)]
struct Contention {
    /// Each rival, with the token of the holder that it last found.
    rivals: BTreeMap<SessionId, Index>,
    /// When the current yield began, and the token that was released then.
    yielding: Option<(Instant, Index)>,
}

impl Turns {
    fn get_mut(&mut self, key: &ClaimKey) -> Option<&mut Contention> {
        self.0.get_mut(&key.name).filter(|_| key.kind == Kind::Lock)
    }

    /// When the current yield began, and the token of the lock's last holder.
    pub(super) fn yielding(&self, key: &ClaimKey) -> Option<(Instant, Index)> {
        let contention = self.0.get(&key.name).filter(|_| key.kind == Kind::Lock);
        contention?.yielding
    }

    /// Forgets all rivals. A yield that has begun still ends by its timer.
    pub(super) fn forget_rivals(&mut self) {
        self.0.retain(|_, contention| contention.yielding.is_some());
    }
}

impl Client {
    /// Handles an applied command that was rejected, because its claim is held.
    pub(crate) fn on_rejected(&mut self, cx: &Context, command: &[u8]) {
        if (self.claims.holds_any() || !self.turns.0.is_empty())
            && let Ok(command) = Instruction::decode(command)
            && let Some(key) = ClaimKey::from_operation(&command.operation)
        {
            self.record_rival(cx, command.session, &key);
        }
    }

    /// Records that `rival` has asked in vain for a claim, which is held under some spelling.
    pub(super) fn record_rival(&mut self, cx: &Context, rival: SessionId, key: &ClaimKey) {
        if key.kind != Kind::Lock || self.session.id() == Some(rival) {
            return;
        }
        let Some((name, &Claim { owner, token, .. })) = key.winner(cx) else {
            return;
        };
        let (kind, name) = (key.kind, name.to_vec());
        let is_held = self.claims.held.contains_key(&ClaimKey { kind, name });
        let folded = key.folded();
        if self.session.id() == Some(owner) && is_held {
            let rivals = &mut self.turns.0.entry(folded.name).or_default().rivals;
            if rivals.len() < MAX_MEMBERS {
                rivals.insert(rival, token);
            }
        } else if let Some(contention) = self.turns.get_mut(&folded)
            && let Some(found) = contention.rivals.get_mut(&rival)
        {
            *found = token;
        }
    }

    /// Begins to yield a freed lock, if a rival has asked for it during its last grant.
    pub(super) fn begin_yield(&mut self, cx: &mut Context, key: &ClaimKey, freed: &Claim) {
        let Some(contention) = self.turns.get_mut(key) else {
            return;
        };
        // Each rival gets one turn.
        let was_rival = contention.rivals.remove(&freed.owner).is_some();
        contention.rivals.retain(|_, found| *found == freed.token);
        let may_yield = if self.session.id() == Some(freed.owner) {
            !cx.timers.is_set(&Timer::YieldBackoff(key.name.clone()))
        } else {
            was_rival
        };
        if may_yield && !contention.rivals.is_empty() {
            contention.yielding = Some((cx.now, freed.token));
            let until = cx.now + cx.timing.heartbeat;
            cx.timers.set(Timer::Yield(key.name.clone()), until);
        } else {
            self.turns.0.remove(&key.name);
        }
    }

    /// Ends the yield of a lock that was granted.
    pub(super) fn end_yield(&mut self, cx: &mut Context, key: &ClaimKey) {
        let contention = self.turns.get_mut(key);
        if let Some((since, _)) = contention.and_then(|contention| contention.yielding.take()) {
            cx.timers.cancel(&Timer::Yield(key.name.clone()));
            back_off(cx, key, since);
        }
    }

    /// Ends the yield of a lock that no rival has taken.
    pub(crate) fn time_out_yield(&mut self, cx: &mut Context, name: Vec<u8>) {
        let key = ClaimKey {
            kind: Kind::Lock,
            name,
        };
        self.end_yield(cx, &key);
        self.turns.0.remove(&key.name);
        self.call_next(&key);
    }
}

fn back_off(cx: &mut Context, key: &ClaimKey, yielded_at: Instant) {
    let heartbeat = cx.timing.heartbeat;
    let free_for = cx.now.since(yielded_at).min(heartbeat).as_micros();
    let excess = free_for.saturating_sub(heartbeat.as_micros() / PROMPT_DIVISOR);
    if excess > 0 {
        let until = cx.now + Duration::from_micros(excess).times(BACKOFF_FACTOR);
        cx.timers.set(Timer::YieldBackoff(key.name.clone()), until);
    }
}
