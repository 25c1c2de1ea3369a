//! A child's next step. Events record what has happened, and [`Partition::advance`] derives what
//! follows.

use alloc::vec;
use alloc::vec::Vec;

use super::casts::Casts;
use super::child::{Health, Process, Record};
use super::mutation::Mutation;
use super::queue::Job;
use super::{ChildId, DropCause, Effect, Handoff, Notice, Partition, State, Timer};
use crate::dynamic_supervisor::{History, MAX_STARTS};
use crate::placement::crash_loop::STABLE_RUN;
use crate::time::Duration;

impl Partition {
    pub(super) fn advance(&mut self, id: &ChildId) {
        if let Some(child) = self.children.get_mut(id) {
            let (record, process) = (child.record, child.process);
            if record == Record::Stored && child.needs_update {
                self.store.push_once(Job::Update(id.clone()));
            }
            if record == Record::Stored && core::mem::take(&mut child.needs_reload) {
                self.reload(Some(vec![id.clone()]));
            }
            match (record, process) {
                (Record::Deleted, Process::Idle) => self.forget(id),
                (Record::Deleted, _) => self.stop(id),
                (Record::Stored, _) if self.release.is_some() => self.release_child(id),
                (Record::Stored, Process::Drained) => self.stop(id),
                (Record::Stored, Process::Idle) if self.is_due(id) => {
                    self.start_queue.push_back(id.clone());
                }
                _ => {}
            }
        }
        self.retry_waiting(id);
    }

    pub(super) fn advance_all(&mut self) {
        self.start_queue.clear();
        for id in self.children.keys().cloned().collect::<Vec<_>>() {
            self.advance(&id);
        }
    }

    /// Removes a child that has no process, and is deleted or left to the next owner.
    pub(super) fn forget(&mut self, id: &ChildId) {
        let Some(child) = self.children.remove(id) else {
            return;
        };
        self.timers.cancel(&Timer::Backoff(id.clone()));
        self.on_child_left(id);
        if child.casts != Casts::None {
            self.notify(id, Notice::CastsDropped);
        }
        if child.is_reported() {
            self.notify(id, Notice::Recovered);
        }
        // A stored state may belong to a successor, which only a load can tell.
        if self.settings.eventual && (child.needs_reload || self.states.latest(id).is_some()) {
            self.reload(Some(vec![id.clone()]));
        } else if child.record == Record::Deleted {
            self.discard_stored_states(id);
        }
        if let Some((request, reply)) = child.caller {
            self.reply(request, id, reply);
        }
    }

    fn is_due(&self, id: &ChildId) -> bool {
        let child = self.children.get(id);
        child.is_some_and(|child| (child.record, child.process) == (Record::Stored, Process::Idle))
            && !self.reserved.contains(id)
            && !self.timers.is_set(&Timer::Backoff(id.clone()))
    }

    pub(super) fn start_queued(&mut self) {
        while self.is_active()
            && self.starting.len() < MAX_STARTS
            && let Some(id) = self.start_queue.pop_front()
        {
            self.start_if_due(&id);
        }
    }

    pub(super) fn start_if_due(&mut self, id: &ChildId) {
        if !self.is_due(id) {
            return;
        }
        let child = &self.children[id];
        if child.is_single_use() && child.casts == Casts::None {
            self.notify(id, Notice::TemporaryEnded);
            self.delete(id, Job::Abandon);
        } else {
            self.start(id);
        }
    }

    pub(super) fn start(&mut self, id: &ChildId) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        let state = child.state.as_ref();
        child.process = Process::Starting;
        if child.casts == Casts::Waiting {
            child.casts = Casts::Offered;
        }
        child.inherited_age = state.and_then(|state| state.age).unwrap_or(Duration::ZERO);
        self.starting.insert(id.clone());
        self.effects.push(Effect::Start {
            id: id.clone(),
            spec: child.spec.bytes.clone(),
            state: state.map(|state| state.bytes.clone()),
            await_ready: state.is_some(),
        });
    }

    pub(super) fn on_started(&mut self, id: &ChildId, has_handoff: bool) {
        self.starting.remove(id);
        let child = self.children.get_mut(id);
        let Some(child) = child.filter(|child| child.process == Process::Starting) else {
            return;
        };
        child.casts = Casts::None;
        let is_new = child.record == Record::New;
        (child.process, child.started_at) = (Process::Running, Some(self.now));
        child.has_handoff = has_handoff;
        child
            .first_start
            .get_or_insert((self.now, child.inherited_age));
        let had_state = child.state.take().is_some();
        (child.is_unsaved, child.is_stateless) = (false, !has_handoff);
        let expected_state = core::mem::replace(&mut child.expects_state, has_handoff) && !is_new;
        let is_adopted = core::mem::take(&mut child.is_adopted) && !is_new;
        let has_failed = child.health != Health::Healthy || !child.spec.failed_on.is_empty();
        let is_in_crash_loop = child.is_in_crash_loop();
        // The name replicates while the child is being stored.
        self.effects.push(Effect::Register(id.clone()));
        if is_new {
            (child.record, child.history) = (Record::Creating, History::default());
            self.store.push_once(Job::Create(id.clone()));
            self.end_crash_loop(id);
            self.recover(id);
        } else if has_failed {
            self.set_timer(Timer::Healthy(id.clone()), self.settings.limits.period);
        }
        if is_in_crash_loop && !is_new {
            self.set_timer(Timer::Stable(id.clone()), STABLE_RUN);
        }
        if expected_state && has_handoff && !had_state {
            self.notify(id, Notice::StateMissing);
        }
        if had_state {
            self.states.discard(id);
        } else if is_adopted && self.settings.eventual {
            self.notify(id, Notice::StartedWithoutState);
        }
        self.advance(id);
    }

    pub(super) fn on_drained(&mut self, id: &ChildId, handoff: Handoff) {
        if handoff == Handoff::Kept {
            return self.on_kept(id);
        }
        let is_running = |process| matches!(process, Process::Running | Process::Draining);
        let child = self.children.get_mut(id);
        let Some(child) = child.filter(|child| is_running(child.process)) else {
            return;
        };
        let had_handoff = core::mem::take(&mut child.has_handoff);
        let is_cancelled = child.process == Process::Draining && self.release.is_none();
        (child.process, child.has_stalled) = (Process::Drained, handoff == Handoff::GaveUp);
        let has_stalled = child.has_stalled;
        match handoff {
            Handoff::State(bytes) => {
                child.state = Some(State::new(bytes, child.age(self.now)));
                child.is_unsaved = true;
            }
            Handoff::GaveUp if had_handoff => {
                self.notify(id, Notice::StateDropped(DropCause::Busy))
            }
            Handoff::Stateless | Handoff::Kept | Handoff::GaveUp => {}
            Handoff::Failed => self.notify(id, Notice::StateDropped(DropCause::HandoffFailed)),
        }
        // A full store takes this state no more than the others.
        if !has_stalled && !self.is_store_full() {
            self.record_handoff();
        }
        if is_cancelled {
            self.admit(id);
        }
        self.advance(id);
    }

    /// Stops a child's process, if it has one. Takes effect only under a valid lease, because a
    /// graceful stop runs the child's code.
    pub(super) fn stop(&mut self, id: &ChildId) {
        let Some(child) = self.children.get_mut(id) else {
            return;
        };
        match child.process {
            Process::Starting => self.kill(id),
            Process::Running | Process::Draining | Process::Drained | Process::Resuming
                if !self.is_suspended =>
            {
                (child.process, child.has_handoff) = (Process::Stopping(self.now), false);
                if child.record != Record::Deleted && !self.has_mutation(Mutation::NeverWarnsLinks)
                {
                    self.effects.push(Effect::WarnLinks(id.clone()));
                }
                self.effects.push(Effect::Stop(id.clone()));
            }
            _ => {}
        }
    }

    pub(super) fn on_stopping(&mut self, id: &ChildId, timeout: Duration) {
        let process = self.children.get_mut(id).map(|child| &mut child.process);
        if let Some(Process::Stopping(deadline)) = process {
            *deadline = self.now + timeout;
            self.limit_shutdown(id, timeout);
        }
    }

    pub(super) fn kill(&mut self, id: &ChildId) {
        if let Some(child) = self.children.get_mut(id) {
            (child.process, child.has_handoff) = (Process::Killed, false);
            self.effects.push(Effect::Kill(id.clone()));
        }
    }
}
