//! A slot's lifecycle on its holder: claim, run, release.

use alloc::vec::Vec;

use super::mutation::Mutation;
use super::{
    Action, CLAIM, GIVE_BACK, Keeper, MAX_ASKED, PAUSE, Reason, Refused, SOON, STAND, Sharing,
    Warning,
};
use crate::time::Instant;

/// Maximum number of recorded failures. Exceeds the slot limit, so a single burst could not reach a
/// higher restart limit anyway.
const MAX_FAILURES: usize = 65_536;

/// A slot that this node holds.
#[derive(Debug)]
pub(super) struct Slot {
    /// The claim's fencing token, or `None` if the task needs no claim or it was lost.
    pub claim: Option<u64>,
    pub part: Part,
    /// Deadline of the current phase.
    pub until: Option<Instant>,
    /// Whether that deadline was extended after a stall.
    pub is_extended: bool,
    /// Whether the claim's lease is unconfirmed.
    pub is_suspended: bool,
    /// Why the slot must be released. `None` during a release that the runner may decline.
    pub required: Option<Reason>,
    /// When the runner last failed.
    failed: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    /// The runner is starting.
    Starting,
    /// The runner is ready.
    Running,
    /// The runner failed, and restarts after a backoff.
    Pausing,
    /// The runner was asked to stop.
    Ending,
    /// The runner has exited, and the claim is being released.
    Returning,
}

/// What was reported about a claim before its grant arrived.
#[derive(Debug, Default)]
pub(super) struct ClaimRequest {
    /// The last token that was reported lost.
    lost: Option<u64>,
    /// The last token that was reported suspended or resumed, or 0.
    pub token: u64,
    pub is_suspended: bool,
}

impl Slot {
    /// Creates a slot without a runner.
    fn new(claim: Option<u64>) -> Self {
        Self {
            claim,
            part: Part::Pausing,
            until: None,
            is_extended: false,
            is_suspended: false,
            required: None,
            failed: None,
        }
    }

    /// Whether the slot is being released.
    pub(super) fn is_released(&self) -> bool {
        matches!(self.part, Part::Ending | Part::Returning)
    }
}

impl Keeper {
    /// Moves a slot to another lifecycle phase.
    pub(super) fn enter(&mut self, slot: usize, part: Part, until: Option<Instant>) {
        if let Some(held) = self.slots.get_mut(&slot) {
            let was = core::mem::replace(&mut held.until, until);
            held.is_extended &= held.part == part;
            held.is_suspended &= part != Part::Returning;
            held.part = part;
            if let Some(was) = was {
                self.timers.remove(&(was, slot));
            }
            if !held.is_suspended || self.stop.is_some() {
                self.timers.extend(until.map(|until| (until, slot)));
            }
        }
    }

    fn forget(&mut self, now: Instant, slot: usize) {
        let Some(held) = self.slots.remove(&slot) else {
            return;
        };
        self.declined.remove(slot);
        if let Some(until) = held.until {
            self.timers.remove(&(until, slot));
        }
        if held.part == Part::Returning
            && let Some(cooldown) = self.settings.cooldown()
        {
            self.pause = Some(now + cooldown.max(SOON));
        }
        self.replan(now);
    }

    // ---- claims

    /// Requests claims for the next queued slots.
    pub(super) fn claim_next(&mut self, actions: &mut Vec<Action>) {
        while self.asked.len() < MAX_ASKED
            && let Some(slot) = self.queue.pop_front()
        {
            self.asked.insert(slot, ClaimRequest::default());
            let in_line = self.settings.has_line();
            let wait = if in_line { STAND } else { CLAIM };
            actions.push(Action::Claim {
                slot,
                wait,
                in_line,
            });
        }
    }

    pub(super) fn granted(
        &mut self,
        now: Instant,
        slot: usize,
        token: u64,
        actions: &mut Vec<Action>,
    ) {
        let Some(request) = self.asked.remove(&slot) else {
            return;
        };
        let token = token.max(request.token);
        self.told_denied = false;
        self.replan(now);
        // A loss may be reported before its grant. However, an in-memory Raft group reuses tokens
        // after a restart, so the loss may refer to an earlier claim. This node would then hold the
        // new claim and block all others, so release it.
        if request.lost == Some(token) && !self.settings.off(Mutation::EarlyLossForgotten) {
            self.slots.insert(slot, Slot::new(Some(token)));
            return self.give_back(slot, token, actions);
        }
        if request.is_suspended && request.token == token {
            let held = Slot {
                is_suspended: true,
                until: Some(now),
                ..Slot::new(Some(token))
            };
            self.slots.insert(slot, held);
        } else {
            self.hold(now, slot, Some(token), actions);
        }
        if self.participant.draining && !self.settings.off(Mutation::DrainTakesGrants) {
            self.release(now, slot, Reason::Drain, actions);
        }
    }

    pub(super) fn refused(
        &mut self,
        now: Instant,
        slot: usize,
        why: Refused,
        actions: &mut Vec<Action>,
    ) {
        if self.asked.remove(&slot).is_none() {
            return;
        }
        if why == Refused::Denied && !self.told_denied {
            self.told_denied = true;
            actions.push(Action::Warn(Warning::Denied(slot)));
        }
        if why != Refused::Held {
            self.queue.clear();
            self.pause = Some(now + PAUSE);
        } else if self.settings.off(Mutation::RunsUnclaimed) {
            self.hold(now, slot, None, actions);
        }
        if !self.settings.off(Mutation::AskedOnce) {
            self.replan(now);
        }
    }

    fn give_back(&mut self, slot: usize, token: u64, actions: &mut Vec<Action>) {
        self.enter(slot, Part::Returning, None);
        actions.push(Action::GiveBack {
            slot,
            token,
            wait: GIVE_BACK,
        });
    }

    pub(super) fn given_back(&mut self, now: Instant, slot: usize, token: u64, done: bool) {
        let returning = |slot: &super::Slot| slot.part == Part::Returning;
        let held = self.slots.get(&slot).filter(|slot| returning(slot));
        if held.is_none_or(|held| held.claim != Some(token)) {
            return;
        }
        // Retry an unconfirmed release, or this node would keep a claim for which it runs nothing.
        if done || self.is_ending() || self.settings.off(Mutation::GivenBackOnce) {
            self.forget(now, slot);
        } else {
            self.enter(slot, Part::Returning, Some(now + PAUSE));
        }
    }

    pub(super) fn lost(
        &mut self,
        now: Instant,
        slot: usize,
        token: u64,
        actions: &mut Vec<Action>,
    ) {
        if let Some(request) = self.asked.get_mut(&slot) {
            request.lost = Some(token);
        }
        if self.holds(slot, token) {
            self.lose(now, slot, actions);
        }
    }

    pub(super) fn holds(&self, slot: usize, token: u64) -> bool {
        let held = self.slots.get(&slot);
        held.is_some_and(|held| held.claim == Some(token))
    }

    /// Handles a lost claim. Unless its work is suspended, the runner must exit immediately.
    fn lose(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        let Some(held) = self.slots.get_mut(&slot) else {
            return;
        };
        held.claim = None;
        held.required = Some(Reason::Lost);
        let was_suspended = core::mem::take(&mut held.is_suspended);
        let hurry = match was_suspended || self.settings.off(Mutation::LossWithoutHurry) {
            true => now + self.settings.limits.release,
            false => now + self.settings.limits.lost,
        };
        let until = match held.part {
            Part::Starting | Part::Running => Some(hurry),
            Part::Ending if self.settings.off(Mutation::LossWhileEndingIgnored) => return,
            // No deadline means that it was already killed.
            Part::Ending if was_suspended => held.until.map(|_| hurry),
            Part::Ending => held.until.map(|until| until.min(hurry)),
            Part::Pausing | Part::Returning => return self.forget(now, slot),
        };
        self.enter(slot, Part::Ending, until);
        let reason = Reason::Lost;
        actions.push(Action::Release { slot, reason });
    }

    /// Handles the cluster server's exit. Its successor has neither this node's claims nor its
    /// published properties.
    pub(super) fn server_gone(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.published = None;
        self.next_publish = now + super::PUBLISH;
        self.queue.clear();
        self.asked.clear();
        self.settled = false;
        // Only Raft claims are lost. Registry names are restored in the next server.
        let claimed = matches!(
            self.settings.sharing,
            Sharing::Spread | Sharing::Standby { .. }
        );
        let slots = self.slots.iter().map(|(slot, held)| (*slot, held.part));
        for (slot, part) in slots.collect::<Vec<_>>() {
            if claimed && !self.settings.off(Mutation::ServerNotNeeded) {
                self.lose(now, slot, actions);
            } else if part == Part::Returning {
                // The pending release will get no reply, so retry it.
                self.enter(slot, part, Some(now + PAUSE));
            }
        }
        self.replan(now);
    }

    // ---- runners

    /// Takes ownership of a slot.
    pub(super) fn hold(
        &mut self,
        now: Instant,
        slot: usize,
        claim: Option<u64>,
        actions: &mut Vec<Action>,
    ) {
        self.slots.insert(slot, Slot::new(claim));
        if !self.participant.draining || self.settings.off(Mutation::DrainTakesGrants) {
            self.start(now, slot, actions);
        }
    }

    fn start(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        if self.slots.get(&slot).is_some_and(|held| held.is_suspended) {
            return self.enter(slot, Part::Pausing, Some(now));
        }
        let until = self.settings.limits.start.map(|limit| now + limit);
        self.enter(slot, Part::Starting, until);
        let token = self.slots.get(&slot).and_then(|held| held.claim);
        actions.push(Action::Start { slot, token });
    }

    pub(super) fn started(&mut self, slot: usize) {
        let part = self.slots.get(&slot).map(|held| held.part);
        if part == Some(Part::Starting) {
            self.enter(slot, Part::Running, None);
        }
    }

    /// Releases a slot gracefully.
    pub(super) fn release(
        &mut self,
        now: Instant,
        slot: usize,
        reason: Reason,
        actions: &mut Vec<Action>,
    ) {
        if let Some(held) = self.slots.get_mut(&slot) {
            held.required = Some(reason);
        }
        match self.slots.get(&slot).map(|held| (held.part, held.claim)) {
            Some((Part::Starting | Part::Running, claim)) => {
                let until = now + self.settings.limits.release;
                self.enter(slot, Part::Ending, Some(until));
                actions.push(Action::Release { slot, reason });
                if let Some(token) = claim
                    && self.settings.off(Mutation::GiveBackBeforeEnd)
                {
                    self.give_back(slot, token, actions);
                }
            }
            Some((Part::Pausing, Some(token))) => self.give_back(slot, token, actions),
            Some((Part::Pausing, None)) => self.forget(now, slot),
            // An untracked claim belongs to an earlier local process, and is released
            // automatically.
            Some((Part::Ending | Part::Returning, _)) | None => {}
        }
    }

    pub(super) fn runner_ended(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        match self.slots.get(&slot).map(|held| (held.part, held.claim)) {
            Some((Part::Ending, Some(token))) => self.give_back(slot, token, actions),
            Some((Part::Ending, None)) => self.forget(now, slot),
            // Let another node try to run the singleton.
            Some((Part::Starting | Part::Running, Some(token)))
                if self.settings.cooldown().is_some() =>
            {
                self.give_back(slot, token, actions);
            }
            Some((Part::Starting | Part::Running, _)) => self.runner_failed(now, slot, actions),
            Some((Part::Pausing | Part::Returning, _)) | None => {}
        }
    }

    /// Restarts a runner that exited unexpectedly: immediately, or after a backoff if it failed
    /// recently.
    fn runner_failed(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        self.enter(slot, Part::Pausing, None);
        // The next runner decides for itself whether it can move.
        if self.declined.slots.contains(&slot) {
            self.declined.remove(slot);
            self.replan(now);
        }
        if !self.may_fail(now) {
            return self.give_up(now, actions);
        }
        if self.is_supervising
            && let Some(token) = self.slots.get(&slot).and_then(|held| held.claim)
        {
            return self.give_back(slot, token, actions);
        }
        let period = self.settings.restarts.1;
        let before = match self.slots.get_mut(&slot) {
            Some(held) => held.failed.replace(now),
            None => None,
        };
        if before.is_some_and(|before| now.since(before) < period) {
            self.enter(slot, Part::Pausing, Some(now + PAUSE));
        } else {
            self.start(now, slot, actions);
        }
    }

    /// Records a failure, and returns whether it is within the restart limit.
    pub(super) fn may_fail(&mut self, now: Instant) -> bool {
        let (most, period) = self.settings.restarts;
        let recent = |at: &Instant| now.since(*at) < period;
        while self.failures.front().is_some_and(|at| !recent(at))
            || self.failures.len() >= MAX_FAILURES
        {
            self.failures.pop_front();
        }
        self.failures.push_back(now);
        self.failures.len() <= most as usize
    }

    /// Handles the deadline of a slot's current phase.
    pub(super) fn expired(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        let Some((part, claim)) = self.slots.get(&slot).map(|held| (held.part, held.claim)) else {
            return;
        };
        self.enter(slot, part, None);
        match (part, claim) {
            (Part::Starting | Part::Ending, _) if self.settings.off(Mutation::NoKill) => {}
            (Part::Starting | Part::Ending, _) => {
                let ending = part == Part::Ending;
                actions.push(Action::Kill { slot, ending });
            }
            (Part::Pausing, _) => self.start(now, slot, actions),
            (Part::Returning, Some(token)) => self.give_back(slot, token, actions),
            (Part::Returning, None) | (Part::Running, _) => {}
        }
    }
}
