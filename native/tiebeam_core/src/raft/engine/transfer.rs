//! Leadership transfer (3.10).
//!
//! The leader rejects proposals, brings its successor up to date, and sends it `TimeoutNow`. From
//! then on the leader has no token in this term: the successor may be elected at any moment, and
//! need not wait out a lease. If the successor is not elected in time, the leader campaigns for the
//! next term itself, which invalidates a delayed `TimeoutNow`.

use super::consensus::Refusal;
use super::entry::{MemberId, RaftTerm};
use super::message::{Cause, Message};
use super::replica::{Replica, RoleState};
use crate::time::Instant;

/// A transfer in progress.
#[derive(Debug, Clone)]
pub(super) struct Transfer {
    to: MemberId,
    until: Instant,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The successor does not have the whole log yet.
    CatchingUp,
    /// `TimeoutNow` was sent. `released` is whether the leader's own lease had begun by then. If it
    /// still had to wait 100 ms for its predecessor's lease to end, it had none to release, and its
    /// successor must wait out a lease too.
    Sent { released: bool },
}

impl Replica {
    pub(super) fn start_transfer(&mut self, to: Option<MemberId>) -> Result<(), Refusal> {
        let me = self.me();
        let refusal = self.not_leader();
        let RoleState::Leader(leader) = &mut self.role else {
            return Err(refusal);
        };
        if leader.transfer.is_some() {
            return Err(Refusal::Transferring);
        }
        let configuration = self.log.configuration();
        let to = match to {
            Some(to) if to == me => return Ok(()),
            Some(to) if !configuration.votes(to) => return Err(Refusal::NotAVoter(to)),
            Some(to) => to,
            None => {
                let now = self.now;
                let recent = self.settings.election;
                let best = leader
                    .others
                    .iter()
                    .filter(|&(&member, _)| configuration.votes(member))
                    .filter(|(_, progress)| {
                        progress
                            .acked_round_sent_at
                            .is_some_and(|sent| now.since(sent) < recent)
                    })
                    .max_by_key(|(_, progress)| progress.matched);
                best.map(|(&member, _)| member)
                    .ok_or(Refusal::NoSuccessor)?
            }
        };
        let until = self.now + self.settings.election;
        leader.transfer = Some(Transfer {
            to,
            until,
            stage: Stage::CatchingUp,
        });
        leader.heartbeat_due = true;
        self.try_transfer();
        Ok(())
    }

    /// Sends `TimeoutNow` to the successor once it has the whole log.
    pub(super) fn try_transfer(&mut self) {
        let (now, last) = (self.now, self.log.last());
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(transfer) = &mut leader.transfer else {
            return;
        };
        let caught_up = leader
            .others
            .get(&transfer.to)
            .is_some_and(|other| other.matched == last);
        if !caught_up || transfer.stage != Stage::CatchingUp {
            return;
        }
        let released = now >= leader.exclusive_from;
        transfer.stage = Stage::Sent { released };
        leader.released = true;
        let to = transfer.to;
        self.send(to, Message::TimeoutNow { released });
    }

    /// Resends `TimeoutNow` in case it was lost, or aborts a transfer that timed out. Called on
    /// each heartbeat.
    pub(super) fn tick_transfer(&mut self) {
        let now = self.now;
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        let Some(transfer) = &leader.transfer else {
            return;
        };
        let (to, is_overdue) = (transfer.to, now >= transfer.until);
        let (since, configuration) = self.log.configured();
        let removed = since <= self.commit && !configuration.votes(self.settings.me);
        match transfer.stage {
            // A removed leader steps down even if no successor took over (4.2.2).
            _ if is_overdue && removed => self.follow(self.hard_state.term, None),
            Stage::CatchingUp if is_overdue => leader.transfer = None,
            Stage::CatchingUp => {}
            Stage::Sent { released: true } if is_overdue => self.campaign(Cause::Released),
            Stage::Sent { released: false } if is_overdue => self.campaign(Cause::Transfer),
            Stage::Sent { released } => self.send(to, Message::TimeoutNow { released }),
        }
    }

    pub(super) fn on_timeout_now(&mut self, from: MemberId, term: RaftTerm, released: bool) {
        let from_leader = term == self.hard_state.term && self.leader == Some(from);
        if from_leader
            && matches!(self.role, RoleState::Follower)
            && self.log.configuration().votes(self.me())
        {
            self.campaign(if released {
                Cause::Released
            } else {
                Cause::Transfer
            });
        }
    }
}
