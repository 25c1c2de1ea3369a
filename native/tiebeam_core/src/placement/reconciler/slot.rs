//! A slot's lifecycle on its holder: claim, run, release.

use alloc::vec::Vec;

use super::mutation::Mutation;
use super::{
    Action, CLAIM, DEBOUNCE, MAX_PENDING_CLAIMS, RELEASE_TIMEOUT, RETRY_DELAY, Reason, Reconciler,
    Refused, STANDBY_TIMEOUT, Sharing, Warning,
};
use crate::time::Instant;

/// Maximum number of recorded failures. Exceeds the slot limit, so a single burst could not reach a
/// higher restart limit anyway.
const MAX_FAILURES: usize = 65_536;

/// The deadline of a runner that may take any time.
const NEVER: Instant = Instant::from_micros(u64::MAX);

/// A slot that this node holds.
#[derive(Debug)]
pub(super) struct Slot {
    /// The claim's fencing token, or `None` if the task needs no claim or it was lost.
    pub claim: Option<u64>,
    pub state: SlotState,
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
pub(super) enum SlotState {
    /// The runner is starting.
    Starting,
    /// The runner is ready.
    Running,
    /// The runner failed, and restarts after a backoff.
    Backoff,
    /// The runner was asked to stop.
    Stopping,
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
    /// See [`Reconciler::reclaim`].
    pub is_reclaim: bool,
}

impl Slot {
    /// Creates a slot without a runner.
    fn new(claim: Option<u64>) -> Self {
        Self {
            claim,
            state: SlotState::Backoff,
            until: None,
            is_extended: false,
            is_suspended: false,
            required: None,
            failed: None,
        }
    }

    /// Whether its runner was asked to stop, and has neither lost its claim nor been killed.
    pub(super) fn is_leaving_gracefully(&self) -> bool {
        let is_lost = self.required == Some(Reason::Lost);
        self.state == SlotState::Stopping && !is_lost && self.until.is_some()
    }

    /// Whether the slot is being released.
    pub(super) fn is_released(&self) -> bool {
        matches!(self.state, SlotState::Stopping | SlotState::Returning)
    }
}

impl Reconciler {
    /// Moves a slot to another lifecycle phase.
    pub(super) fn enter(&mut self, slot: usize, state: SlotState, until: Option<Instant>) {
        if let Some(held) = self.slots.get_mut(&slot) {
            let was = core::mem::replace(&mut held.until, until);
            held.is_extended &= held.state == state;
            held.is_suspended &= state != SlotState::Returning;
            held.state = state;
            if let Some(was) = was {
                self.timers.remove(&(was, slot));
            }
            if !held.is_suspended {
                self.timers.extend(until.map(|until| (until, slot)));
            }
        }
    }

    fn forget(&mut self, now: Instant, slot: usize) {
        let Some(held) = self.slots.remove(&slot) else {
            return;
        };
        self.declined.remove(slot);
        self.window.remove(now, slot);
        if let Some(until) = held.until {
            self.timers.remove(&(until, slot));
        }
        if held.state == SlotState::Returning
            && let Some(cooldown) = self.settings.cooldown()
        {
            self.backoff_until = Some(now + cooldown.max(DEBOUNCE));
        }
        self.replan(now);
    }

    // ---- claims

    /// Requests claims for the next queued slots.
    pub(super) fn claim_next(&mut self, actions: &mut Vec<Action>) {
        while self.pending_claims.len() < MAX_PENDING_CLAIMS
            && let Some(slot) = self.queue.pop_front()
        {
            self.claim(slot, false, actions);
        }
    }

    pub(super) fn claim(&mut self, slot: usize, is_reclaim: bool, actions: &mut Vec<Action>) {
        let request = ClaimRequest {
            is_reclaim,
            ..ClaimRequest::default()
        };
        self.pending_claims.insert(slot, request);
        let in_line = self.settings.has_claim_queue();
        let wait = if in_line { STANDBY_TIMEOUT } else { CLAIM };
        actions.push(Action::Claim {
            slot,
            wait,
            in_line,
        });
    }

    pub(super) fn granted(
        &mut self,
        now: Instant,
        slot: usize,
        token: u64,
        actions: &mut Vec<Action>,
    ) {
        let Some(request) = self.pending_claims.remove(&slot) else {
            return;
        };
        let token = token.max(request.token);
        self.warned_denied = false;
        self.replan(now);
        // A loss may be reported before its grant. However, an in-memory Raft group reuses tokens
        // after a restart, so the loss may refer to an earlier claim. This node would then hold the
        // new claim and block all others, so release it.
        if request.lost == Some(token) && !self.settings.has_mutation(Mutation::EarlyLossForgotten)
        {
            self.slots.insert(slot, Slot::new(Some(token)));
            return self.release_claim(slot, token, actions);
        }
        if request.is_suspended && request.token == token {
            let held = Slot {
                is_suspended: true,
                until: Some(now),
                ..Slot::new(Some(token))
            };
            self.slots.insert(slot, held);
        } else if request.is_reclaim {
            let held = Slot {
                required: Some(Reason::Shutdown),
                ..Slot::new(Some(token))
            };
            self.slots.insert(slot, held);
            return self.start(now, slot, actions);
        } else {
            self.hold(now, slot, Some(token), actions);
        }
        if self.participant.draining && !self.settings.has_mutation(Mutation::DrainTakesGrants) {
            self.release(now, slot, Some(Reason::Drain), actions);
        }
    }

    /// Releases a claim without awaiting the reply. The driver may stay until the slot's next owner
    /// has fetched its [casts](crate::placement::casts), and the claim would keep that owner out.
    pub(super) fn granted_after_stop(
        &mut self,
        slot: usize,
        token: u64,
        actions: &mut Vec<Action>,
    ) {
        if let Some(request) = self.pending_claims.remove(&slot) {
            self.release_claim(slot, token.max(request.token), actions);
        }
    }

    pub(super) fn refused(
        &mut self,
        now: Instant,
        slot: usize,
        reason: Refused,
        actions: &mut Vec<Action>,
    ) {
        if self.pending_claims.remove(&slot).is_none() {
            return;
        }
        if reason == Refused::Denied && !self.warned_denied {
            self.warned_denied = true;
            actions.push(Action::Warn(Warning::Denied(slot)));
        }
        if reason != Refused::Held {
            self.queue.clear();
            self.backoff_until = Some(now + RETRY_DELAY);
        } else if self.settings.has_mutation(Mutation::RunsUnclaimed) {
            self.hold(now, slot, None, actions);
        }
        if !self.settings.has_mutation(Mutation::AskedOnce) {
            self.replan(now);
        }
    }

    fn release_claim(&mut self, slot: usize, token: u64, actions: &mut Vec<Action>) {
        self.enter(slot, SlotState::Returning, None);
        actions.push(Action::ReleaseClaim {
            slot,
            token,
            wait: RELEASE_TIMEOUT,
        });
    }

    pub(super) fn on_released(&mut self, now: Instant, slot: usize, token: u64, done: bool) {
        let returning = |slot: &super::Slot| slot.state == SlotState::Returning;
        let held = self.slots.get(&slot).filter(|slot| returning(slot));
        if held.is_none_or(|held| held.claim != Some(token)) {
            return;
        }
        // Retry an unconfirmed release, or this node would keep a claim for which it runs nothing.
        if done || self.is_exiting() || self.settings.has_mutation(Mutation::ReleasesOnce) {
            self.forget(now, slot);
        } else {
            self.enter(slot, SlotState::Returning, Some(now + RETRY_DELAY));
        }
    }

    /// An exit awaits no unconfirmed release, but it may take long, and the claim would keep the
    /// next owner out. A request that keeps failing immediately is not repeated.
    pub(super) fn release_again(
        &mut self,
        now: Instant,
        slot: usize,
        token: u64,
        actions: &mut Vec<Action>,
    ) {
        let is_in_use = self.slots.contains_key(&slot) || self.pending_claims.contains_key(&slot);
        let last = self.repeated_releases.insert(slot, now);
        if !is_in_use && last.is_none_or(|last| now.since(last) >= RETRY_DELAY) {
            self.release_claim(slot, token, actions);
        }
    }

    pub(super) fn lost(
        &mut self,
        now: Instant,
        slot: usize,
        token: u64,
        actions: &mut Vec<Action>,
    ) {
        if let Some(request) = self.pending_claims.get_mut(&slot) {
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
        let grace = match was_suspended || self.settings.has_mutation(Mutation::LossWithoutHurry) {
            true => now + self.settings.limits.release,
            false => now + self.settings.limits.lost,
        };
        let until = match held.state {
            SlotState::Starting | SlotState::Running => Some(grace),
            SlotState::Stopping if self.settings.has_mutation(Mutation::LossWhileEndingIgnored) => {
                return;
            }
            // No deadline means that it was already killed.
            SlotState::Stopping if was_suspended => held.until.map(|_| grace),
            SlotState::Stopping => held.until.map(|until| until.min(grace)),
            SlotState::Backoff | SlotState::Returning => return self.forget(now, slot),
        };
        self.window.remove(now, slot);
        self.enter(slot, SlotState::Stopping, until);
        let reason = Reason::Lost;
        actions.push(Action::Release { slot, reason });
    }

    /// Handles the cluster server's exit. Its successor has neither this node's claims nor its
    /// published properties.
    pub(super) fn on_server_down(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.published = None;
        self.next_publish = now + super::PUBLISH;
        self.queue.clear();
        self.pending_claims.clear();
        self.settled = false;
        // Only Raft claims are lost. Registry names are restored in the next server.
        let claimed = matches!(
            self.settings.sharing,
            Sharing::Spread | Sharing::Standby { .. }
        );
        let slots = self.slots.iter().map(|(slot, held)| (*slot, held.state));
        for (slot, state) in slots.collect::<Vec<_>>() {
            if claimed && !self.settings.has_mutation(Mutation::ServerNotNeeded) {
                self.lose(now, slot, actions);
            } else if state == SlotState::Returning {
                // The pending release will get no reply, so retry it.
                self.enter(slot, state, Some(now + RETRY_DELAY));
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
        // Its move is over, even if no turn has seen it on another node.
        self.moves.under_way.remove(&slot);
        self.slots.insert(slot, Slot::new(claim));
        if !self.participant.draining || self.settings.has_mutation(Mutation::DrainTakesGrants) {
            self.start(now, slot, actions);
        }
    }

    fn start(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        if self.slots.get(&slot).is_some_and(|held| held.is_suspended) {
            return self.enter(slot, SlotState::Backoff, Some(now));
        }
        let until = self.settings.limits.start.map(|limit| now + limit);
        self.enter(slot, SlotState::Starting, until);
        let token = self.slots.get(&slot).and_then(|held| held.claim);
        actions.push(Action::Start { slot, token });
    }

    pub(super) fn started(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        let Some(held) = self.slots.get(&slot) else {
            return;
        };
        match (held.state, held.required) {
            (SlotState::Starting, required) => {
                self.enter(slot, SlotState::Running, None);
                if required.is_some() {
                    self.release(now, slot, required, actions);
                }
            }
            // Its startup timeout no longer applies.
            (SlotState::Stopping, _) if held.is_leaving_gracefully() => {
                self.enter(slot, SlotState::Stopping, Some(self.release_deadline(now)));
            }
            _ => {}
        }
    }

    /// Releases a slot gracefully. Without a reason, its runner may decline.
    pub(super) fn release(
        &mut self,
        now: Instant,
        slot: usize,
        reason: Option<Reason>,
        actions: &mut Vec<Action>,
    ) {
        let is_paced = self.is_paced();
        // An untracked claim belongs to an earlier local process, and is released automatically.
        let Some(held) = self.slots.get_mut(&slot) else {
            return;
        };
        let is_escalated = reason > held.required;
        held.required = held.required.max(reason);
        match held.state {
            SlotState::Running if is_paced => drop(self.window.waiting.insert(slot)),
            SlotState::Starting | SlotState::Running => {
                self.release_runner(now, slot, actions);
            }
            SlotState::Stopping if is_escalated && held.until.is_some() => {
                actions.extend(reason.map(|reason| Action::Release { slot, reason }));
            }
            SlotState::Backoff => self.vacate(now, slot, actions),
            SlotState::Stopping | SlotState::Returning => {}
        }
    }

    /// Asks a runner to stop. One that is still starting keeps its startup timeout.
    pub(super) fn release_runner(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        let held = &self.slots[&slot];
        let (claim, reason) = (held.claim, held.required.unwrap_or(Reason::Rebalance));
        let until = held.until.unwrap_or(NEVER).min(self.release_deadline(now));
        self.enter(slot, SlotState::Stopping, Some(until));
        actions.push(Action::Release { slot, reason });
        if let Some(token) = claim
            && self.settings.has_mutation(Mutation::ReleasesBeforeExit)
        {
            self.release_claim(slot, token, actions);
        }
    }

    fn release_deadline(&self, now: Instant) -> Instant {
        match self.settings.has_mutation(Mutation::KillsSlowRelease) {
            true => now + self.settings.limits.release,
            false => NEVER,
        }
    }

    /// Gives up a slot that has no runner. An exit does not await the reply without a quorum.
    fn vacate(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        let held = &self.slots[&slot];
        let is_awaited = held.claim.is_some() && !(held.is_suspended && self.is_exiting());
        if let Some(token) = held.claim {
            self.release_claim(slot, token, actions);
        }
        if !is_awaited {
            self.forget(now, slot);
        }
    }

    pub(super) fn on_runner_exit(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        self.window.remove(now, slot);
        let is_required = self
            .slots
            .get(&slot)
            .is_some_and(|it| it.required.is_some());
        match self.slots.get(&slot).map(|held| (held.state, held.claim)) {
            Some((SlotState::Stopping, _)) => self.vacate(now, slot, actions),
            Some((SlotState::Starting | SlotState::Running, _)) if is_required => {
                self.vacate(now, slot, actions);
            }
            // Let another node try to run the singleton.
            Some((SlotState::Starting | SlotState::Running, Some(token)))
                if self.settings.cooldown().is_some() =>
            {
                self.release_claim(slot, token, actions);
            }
            Some((SlotState::Starting | SlotState::Running, _)) => {
                self.runner_failed(now, slot, actions)
            }
            Some((SlotState::Backoff | SlotState::Returning, _)) | None => {}
        }
    }

    /// Restarts a runner that exited unexpectedly: immediately, or after a backoff if it failed
    /// recently.
    fn runner_failed(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        self.enter(slot, SlotState::Backoff, None);
        // The next runner decides for itself whether it can move.
        if self.declined.slots.contains(&slot) {
            self.declined.remove(slot);
            self.replan(now);
        }
        if !self.may_fail(now) {
            if !self.settings.outlasts_failures {
                return self.give_up(now, actions);
            }
            actions.push(Action::GiveUp);
            if self.has_successor() {
                return self.relocate(now, slot, actions);
            }
        }
        if self.is_supervising
            && let Some(token) = self.slots.get(&slot).and_then(|held| held.claim)
        {
            return self.release_claim(slot, token, actions);
        }
        let period = self.settings.restarts.1;
        let before = match self.slots.get_mut(&slot) {
            Some(held) => held.failed.replace(now),
            None => None,
        };
        if before.is_some_and(|before| now.since(before) < period) {
            self.enter(slot, SlotState::Backoff, Some(now + RETRY_DELAY));
        } else {
            self.start(now, slot, actions);
        }
    }

    /// Records a failure, and returns whether it is within the restart limit.
    pub(super) fn may_fail(&mut self, now: Instant) -> bool {
        let (max_restarts, period) = self.settings.restarts;
        let recent = |at: &Instant| now.since(*at) < period;
        while self.failures.front().is_some_and(|at| !recent(at))
            || self.failures.len() >= MAX_FAILURES
        {
            self.failures.pop_front();
        }
        self.failures.push_back(now);
        self.failures.len() <= max_restarts as usize
    }

    /// Kills the runners that remain at the last deadline of a stop.
    pub(super) fn kill_overdue(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.stop.is_none_or(|stop| now < stop) {
            return;
        }
        let is_running = |held: &Slot| match held.state {
            SlotState::Stopping => held.until.is_some(),
            state => state == SlotState::Starting && held.required.is_some(),
        };
        let running = self.slots.iter().filter(|(_, held)| is_running(held));
        for slot in running.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.enter(slot, SlotState::Stopping, None);
            self.expired(now, slot, actions);
        }
    }

    /// Handles the deadline of a slot's current phase.
    pub(super) fn expired(&mut self, now: Instant, slot: usize, actions: &mut Vec<Action>) {
        let Some((state, claim)) = self.slots.get(&slot).map(|held| (held.state, held.claim))
        else {
            return;
        };
        self.enter(slot, state, None);
        match (state, claim) {
            (SlotState::Starting | SlotState::Stopping, _)
                if self.settings.has_mutation(Mutation::NoKill) => {}
            (SlotState::Starting | SlotState::Stopping, _) => {
                let ending = state == SlotState::Stopping;
                actions.push(Action::Kill { slot, ending });
                // Shutdown awaits this runner, even if its own deadline has passed.
                self.stop = self.stop.map(|stop| stop.max(now + self.kill_timeout));
            }
            (SlotState::Backoff, _) => self.start(now, slot, actions),
            (SlotState::Returning, Some(token)) => self.release_claim(slot, token, actions),
            (SlotState::Returning, None) | (SlotState::Running, _) => {}
        }
    }
}
