//! Applies the [verdict](Verdict) on a child's exit, and tracks which children are failing.

use super::child::{Child, Health, Process, Record};
use super::mutation::Mutation;
use super::queue::Job;
use super::release::ReleaseTimer;
use super::{ChildId, DropCause, Effect, Notice, Partition, Reply, Timer};
use crate::dynamic_supervisor::{Context, Exit, Restart, Verdict};
use crate::placement::crash_loop::STABLE_RUN;
use crate::time::Duration;

/// A child whose backoff for a taken name has reached this length is failing.
const LONG_CONFLICT: Duration = Duration::from_secs(1);

impl Partition {
    pub(super) fn on_exited(&mut self, id: &ChildId, exit: Exit) {
        self.starting.remove(id);
        self.timers.cancel(&Timer::Healthy(id.clone()));
        self.timers.cancel(&Timer::Stable(id.clone()));
        self.timers
            .cancel(&Timer::Release(ReleaseTimer::Kill(id.clone())));
        let child = self.children.get_mut(id);
        let Some(child) = child.filter(|child| child.process != Process::Idle) else {
            return;
        };
        let was_stopped = matches!(child.process, Process::Stopping(_) | Process::Killed);
        let is_done = matches!(exit, Exit::Normal | Exit::Shutdown);
        // The child has read its state, and has found nothing left to do.
        let consumes_state = is_done && child.process == Process::Starting && child.state.is_some();
        child.expects_state &= was_stopped || !is_done;
        let (uptime, had_state) = (child.uptime(self.now), child.has_handoff);
        (child.process, child.started_at, child.has_handoff) = (Process::Idle, None, false);
        (child.is_kept, child.has_stalled) = (false, false);
        let was_stateless = core::mem::take(&mut child.is_stateless);
        match child.record {
            Record::New => {
                child.revert_start();
                if let Some((request, _)) = child.caller.take() {
                    let reply = match was_stopped {
                        true => Reply::NotOwner,
                        false => Reply::NotStarted,
                    };
                    self.reply(request, id, reply);
                }
            }
            Record::Creating | Record::Stored => {
                match exit {
                    _ if consumes_state => {
                        self.forget_state(id);
                        self.notify(id, Notice::StateConsumed);
                    }
                    Exit::Interrupted if had_state => self.drop_state(id, DropCause::Interrupted),
                    Exit::Displaced if had_state => self.drop_state(id, DropCause::Conflict),
                    Exit::Crashed if had_state => self.notify(id, Notice::CrashedWithState),
                    _ => {}
                }
                // A job may complete its work instead of obeying a request to stop.
                let has_finished = exit == Exit::Normal && self.children[id].state.is_none();
                let exit = match was_stopped && !has_finished && exit != Exit::Displaced {
                    true => Exit::Interrupted,
                    false => exit,
                };
                if was_stateless {
                    self.report_reset(id, exit);
                }
                if !self.restarts_for_casts(id, exit, was_stopped) {
                    self.decide(id, exit, uptime);
                }
            }
            Record::Deleting | Record::Deleted => {}
        }
        self.advance(id);
    }

    /// Reports that a move or a conflict has stopped a child that cannot hand off its state.
    fn report_reset(&mut self, id: &ChildId, exit: Exit) {
        let moves =
            self.release.is_some() && !self.peers.is_empty() && !self.children[id].is_single_use();
        match exit {
            Exit::Displaced => self.notify(id, Notice::CopyStopped),
            Exit::Interrupted if self.has_lost() => self.notify(id, Notice::CopyStopped),
            Exit::Interrupted if moves => self.notify(id, Notice::MovedWithoutState),
            _ => {}
        }
    }

    fn decide(&mut self, id: &ChildId, exit: Exit, uptime: Duration) {
        // The node that kept the partition decides, but must not run finished work again.
        if self.has_lost() && exit != Exit::Normal {
            return;
        }
        let Some(mut child) = self.children.remove(id) else {
            return;
        };
        let context = self.context(&child, exit, uptime);
        let verdict = child.history.decide(self.now, exit, &context);
        if child.spec.failed_on != child.history.failed_on {
            child.spec.failed_on.clone_from(&child.history.failed_on);
            child.needs_update = true;
        }
        // A restart after a crash does not turn the original into a copy.
        let (since, inherited) = child.first_start.unwrap_or((self.now, Duration::ZERO));
        let age = child.inherited_age.plus(uptime);
        let age = age.max(inherited.plus(self.now.since(since)));
        self.children.insert(id.clone(), child);
        self.count_failure(id, exit, uptime, verdict);
        self.apply(id, exit, age, verdict);
    }

    /// Counts the failures after which a child is started again here.
    fn count_failure(&mut self, id: &ChildId, exit: Exit, uptime: Duration, verdict: Verdict) {
        if uptime >= STABLE_RUN || matches!(exit, Exit::Normal | Exit::Shutdown) {
            self.end_crash_loop(id);
        }
        let is_retried = !matches!(verdict, Verdict::Delete | Verdict::Abandon | Verdict::Keep);
        if let Some(child) = self.children.get_mut(id)
            && is_failure(exit)
            && is_retried
            && self.release.is_none()
        {
            child.recent_failures = child.recent_failures.saturating_add(1);
        }
    }

    pub(super) fn end_crash_loop(&mut self, id: &ChildId) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        let was_reported = child.is_reported();
        child.recent_failures = 0;
        if was_reported && !child.is_reported() {
            self.notify(id, Notice::Recovered);
        }
    }

    /// The circumstances of an exit. `child` must not be among `self.children`.
    fn context(&self, child: &Child, exit: Exit, uptime: Duration) -> Context<'_> {
        // A temporary child that has handed off its state is moving, not restarting.
        let restart = match child.spec.restart {
            Restart::Temporary if child.state.is_some() => Restart::Transient,
            restart => restart,
        };
        let mut context = Context::new(restart, self.settings.limits, &self.settings.me);
        context.uptime = uptime;
        context.keeps_failing = self.keeps_failing(child);
        let is_finished = restart != Restart::Permanent && exit == Exit::Normal;
        if self.is_active() && !is_finished && !self.is_immovable() {
            let is_healthy = |sibling: &Child| sibling.health == Health::Healthy;
            context.peers = &self.peers;
            context.has_siblings =
                !self.reserved.is_empty() || self.children.values().any(is_healthy);
        }
        context
    }

    /// A child that has a state is never deleted for failing, because a rollback may read it.
    fn keeps_failing(&self, child: &Child) -> bool {
        match child.state {
            Some(_) => !self.has_mutation(Mutation::DropsUnreadable),
            None => !self.settings.delete_failing && !self.has_mutation(Mutation::DeletesFailing),
        }
    }

    fn apply(&mut self, id: &ChildId, exit: Exit, age: Duration, verdict: Verdict) {
        let has_failed = matches!(exit, Exit::Crashed | Exit::StartFailed);
        match verdict {
            Verdict::Delete if self.settings.eventual => {
                let now = self.now;
                self.delete(id, |id| Job::Finish(id, age, now));
            }
            Verdict::Delete => self.delete(id, Job::Delete),
            Verdict::Abandon => {
                if self.children[id].is_single_use() {
                    self.notify(id, Notice::TemporaryEnded);
                }
                self.abandon(id);
            }
            _ if self.release.is_some() => {}
            // It was failing on its previous node.
            Verdict::Restart(delay)
                if has_failed && !self.children[id].spec.failed_on.is_empty() =>
            {
                self.back_off(id, exit, Health::Failing, delay);
            }
            Verdict::Keep => {}
            Verdict::Restart(delay)
                if matches!(exit, Exit::NameTaken | Exit::Ignored) && delay >= LONG_CONFLICT =>
            {
                self.back_off(id, exit, Health::Failing, delay);
            }
            Verdict::Restart(delay) => {
                if delay > Duration::ZERO {
                    self.set_timer(Timer::Backoff(id.clone()), delay);
                }
                if is_failure(exit) && self.children[id].is_in_crash_loop() {
                    self.report_failure(id, exit);
                }
            }
            Verdict::BackOff(delay) => self.back_off(id, exit, Health::Failing, delay),
            Verdict::Relocate(delay) => {
                self.back_off(id, exit, Health::Relocating, delay);
                self.effects.push(Effect::Relocate);
            }
            Verdict::GiveUp if self.keeps_failing(&self.children[id]) => {
                let delay = self.children[id].history.retry_delay(self.now);
                self.back_off(id, exit, Health::GaveUp, delay);
            }
            Verdict::GiveUp => {
                self.notify(id, Notice::GaveUp);
                self.abandon(id);
            }
        }
    }

    /// Without voters, the store keeps a child that has a state, so the one that it could not use
    /// goes first.
    fn abandon(&mut self, id: &ChildId) {
        if self.settings.eventual && self.children[id].state.is_some() {
            self.discard_stored_states(id);
        }
        self.delete(id, Job::Abandon);
    }

    /// Jitter keeps children that failed together from retrying together.
    fn back_off(&mut self, id: &ChildId, exit: Exit, health: Health, delay: Duration) {
        let delay = self.random.jitter(delay);
        self.set_timer(Timer::Backoff(id.clone()), delay);
        self.report_failure(id, exit);
        if let Some(child) = self.children.get_mut(id)
            && child.health < health
        {
            child.health = health;
            match health {
                Health::Relocating => self.notify(id, Notice::Relocating),
                Health::GaveUp => self.notify(id, Notice::GaveUp),
                Health::Healthy | Health::Failing => {}
            }
        }
    }

    fn report_failure(&mut self, id: &ChildId, exit: Exit) {
        let child = &self.children[id];
        let failures = child.history.reported_failures().max(child.recent_failures);
        match exit == Exit::StartFailed && child.state.is_some() {
            true => self.notify(id, Notice::Unreadable(failures)),
            false => self.notify(id, Notice::Failing(failures)),
        }
    }

    pub(super) fn drop_state(&mut self, id: &ChildId, cause: DropCause) {
        self.forget_state(id);
        self.notify(id, Notice::StateDropped(cause));
    }

    fn forget_state(&mut self, id: &ChildId) {
        if let Some(child) = self.children.get_mut(id) {
            (child.state, child.is_unsaved) = (None, false);
        }
        self.discard_stored_states(id);
    }

    pub(super) fn on_healthy(&mut self, id: &ChildId) {
        self.recover(id);
        self.advance(id);
    }

    /// Forgets a child's failures.
    pub(super) fn recover(&mut self, id: &ChildId) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        child.needs_update |= !core::mem::take(&mut child.spec.failed_on).is_empty();
        if core::mem::replace(&mut child.health, Health::Healthy) != Health::Healthy {
            self.timers.cancel(&Timer::Backoff(id.clone()));
            if !child.is_reported() {
                self.notify(id, Notice::Recovered);
            }
        }
    }
}

fn is_failure(exit: Exit) -> bool {
    matches!(
        exit,
        Exit::Crashed | Exit::Aborted | Exit::StartFailed | Exit::MissingCode
    )
}
