//! Steps the core's release protocol for a child, until its state is taken.

use std::mem::take;

use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::CallFailure;
use tiebeam_core::dynamic_supervisor::partition::{self, Handoff};
use tiebeam_core::placement::release::{Action, Event, Mode, Release, Settings};

use super::super::codec::{child_id, encode_state};
use super::{Child, Job, Message, Outcome, Phase, ReplyTo};
use crate::ownership::World;

pub(super) struct Drain {
    release: Release,
    step: Step,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Holding {
        has_waited: bool,
    },
    /// With the calls that were open when the hold ended.
    Serving(Vec<ReplyTo>),
    /// With the number that its end must have.
    Encoding(u32),
}

impl Drain {
    pub(super) fn is_holding(&self) -> bool {
        !matches!(self.step, Step::Serving(_))
    }
}

impl Child {
    pub(super) fn begin_drain(&mut self, world: &mut World, mode: Mode) {
        if self.drain.is_some() {
            return self.step_release(world, Event::Escalated(mode));
        }
        let settings = Settings {
            has_state: world.plan.role(self.id).has_handoff(),
            timeout: None,
            exit_timeout: Duration::MAX,
        };
        let mut actions = Vec::new();
        let release = Release::new(world.now, settings, mode, &mut actions);
        let step = Step::Holding { has_waited: false };
        self.drain = Some(Drain { release, step });
        self.perform(world, actions);
    }

    /// Reports what the release waits for, and its deadline.
    pub(super) fn continue_drain(&mut self, world: &mut World) {
        while let Some(drain) = &mut self.drain {
            let is_idle = self.admitted.is_empty() && self.handled.is_empty();
            let deadline = drain.release.deadline();
            let event = match &mut drain.step {
                Step::Holding { .. } if is_idle && self.deferred.is_empty() => Event::Finished,
                Step::Holding { has_waited } if is_idle && !*has_waited => {
                    *has_waited = true;
                    Event::Waiting
                }
                Step::Serving(open) if open.is_empty() => Event::Finished,
                _ if deadline.is_some_and(|at| at <= world.now) => Event::Woke,
                _ => return self.timer.set(world, self.pid, deadline),
            };
            self.step_release(world, event);
            self.operate_gate(world);
        }
    }

    /// A callback has returned, or the deferred reply to this call was sent.
    pub(super) fn on_progress(&mut self, world: &mut World, call: Option<ReplyTo>) {
        let is_awaited = match self.drain.as_mut().map(|drain| &mut drain.step) {
            Some(Step::Serving(open)) => {
                let index = open.iter().position(|it| Some(*it) == call);
                index.map(|index| open.remove(index)).is_some()
            }
            step => step.is_some(),
        };
        if is_awaited {
            self.report(world, partition::Event::Progress(child_id(self.id)));
            self.step_release(world, Event::Progress);
        }
    }

    pub(super) fn on_encoded(&mut self, world: &mut World, number: u32) {
        if (self.drain.as_ref()).is_some_and(|drain| drain.step == Step::Encoding(number)) {
            self.step_release(world, Event::Taken);
        }
    }

    fn step_release(&mut self, world: &mut World, event: Event) {
        let mut actions = Vec::new();
        if let Some(drain) = &mut self.drain {
            drain.release.step(world.now, event, &mut actions);
        }
        self.perform(world, actions);
    }

    fn perform(&mut self, world: &mut World, actions: Vec<Action>) {
        for action in actions {
            let Some(drain) = &mut self.drain else {
                return;
            };
            world.trace(format_args!("{:?} release > {action:?}", self.pid));
            match action {
                Action::Hold => drain.step = Step::Holding { has_waited: false },
                Action::Admit | Action::AdmitUrgent => {
                    world.counters.count("holds lifted");
                    drain.step = Step::Serving(self.deferred.clone());
                }
                Action::Shed => {
                    world.observe_lost_casts(self.runner, self.id, &self.casts(1));
                    let mut is_first = true;
                    (self.admitted)
                        .retain(|job| take(&mut is_first) || matches!(job, Job::Call(_)));
                }
                Action::Abandon => {
                    for from in take(&mut self.deferred) {
                        world.reply(self.pid, from, Outcome::Failed(CallFailure::Exited));
                    }
                }
                Action::TakeState => {
                    let number = world.next_id() as u32;
                    drain.step = Step::Encoding(number);
                    let delay = world.up_to(world.plan.encode_delay);
                    world.send_after(delay, self.pid, Message::Encoded(number));
                }
                Action::Store => {
                    let state = encode_state(&world.plan, self.id, self.pid);
                    self.end_drain(world, Handoff::State(state));
                }
                Action::Stop => self.end_drain(world, Handoff::Stateless),
                Action::Resume => self.end_drain(world, Handoff::Kept),
                Action::GiveUp => self.end_drain(world, Handoff::GaveUp),
                Action::Stalled(total) => world.record_stall(self.pid.node, total),
                Action::PassOn | Action::Kill => {}
            }
        }
    }

    fn end_drain(&mut self, world: &mut World, handoff: Handoff) {
        self.drain = None;
        match handoff {
            Handoff::Kept => world.counters.count("drains declined"),
            _ => self.phase = Phase::Drained,
        }
        self.report(world, partition::Event::Drained(child_id(self.id), handoff));
        if let Some(exit) = self.interruption {
            self.warn_links(world);
            self.stop(world, exit);
        }
    }
}
