//! Keeps the client and the driver's watchdog in agreement.

use alloc::vec::Vec;

use super::Client;
use super::claims::{ClaimKey, Held, State};
use crate::raft::group::api::ownership::Retention;
use crate::raft::group::api::watchdog::{ClaimLease, Expiry, LeaseUpdate};
use crate::raft::group::state::context::Context;

impl Held {
    fn lease(&self) -> Option<ClaimLease> {
        (!self.is_reported_lost()).then(|| ClaimLease {
            pid: self.pid.clone(),
            token: self.reported_token,
            until: self.until,
            suspends: self
                .retention
                .is_some_and(|kept| kept != Retention::Restore),
        })
    }
}

impl Client {
    /// Ends a turn, and discards the previous turn's updates if the driver has not taken them.
    pub(crate) fn finish_turn(&mut self) {
        self.updated = core::mem::take(&mut self.claims.changed);
    }

    pub(crate) fn take_lease_updates(&mut self) -> Vec<LeaseUpdate> {
        let update = |key: ClaimKey| LeaseUpdate {
            lease: self.claims.held.get(&key).and_then(Held::lease),
            kind: key.kind,
            name: key.name,
        };
        let keys = core::mem::take(&mut self.updated);
        keys.into_iter().map(update).collect()
    }

    /// Expires the claims whose holders the watchdog has notified, even if they have been renewed
    /// since. A driver that stalls at 1.9 s of a 2 s lease may find the renewal in its mailbox at
    /// 2.1 s, when the holder of a lock has already stopped.
    pub(crate) fn on_expired(&mut self, cx: &mut Context, expiry: Expiry) {
        match expiry {
            Expiry::Session(until) => {
                // A later report has superseded the watchdog's.
                let is_notified =
                    |held: &Held| held.state == State::Valid && held.reported_at < until;
                for key in self.claims.select(is_notified) {
                    self.expire_with_session(cx, &key);
                }
                self.refuse_lapsed(cx);
            }
            Expiry::Claim(token) => {
                // The holder of a lapsed claim keeps its time to stop.
                if let Some(key) = self.claims.deadlines.key(token)
                    && self.claims.held.get(key).is_some_and(Held::is_owned)
                {
                    self.expire_claim(cx, key.clone());
                }
            }
        }
    }
}
