//! Decides which commands enter the log.
//!
//! A logged command that fails delays all replicas until it is withdrawn, so the host checks each
//! one first. A BEAM host runs it. A Rust host cannot afford a copy of its state, and only decodes
//! the command.
//!
//! A run can fail only because the state is stale. Such a command is therefore checked once more,
//! after a linearizable read.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Display;

use super::{Asked, Replica};
use crate::membership::Kind;
use crate::raft::group::Read;
use crate::state_machine::batches::{Command, Unsent};
use crate::state_machine::effect::{Question, Refusal};
use crate::state_machine::priority::batch_label;
use crate::state_machine::queries::{Query, Waiter};
use crate::state_machine::settings::MAX_QUEUED_COMMANDS;

impl<C, Q, E: Clone + Display> Replica<C, Q, E> {
    /// A full log accepts only the commands that shrink an oversized state.
    pub(super) fn submit(&mut self, command: Command<C>) {
        if !self.log.is_full() || self.refusal.is_some() {
            return self.admit(command);
        }
        let added = match self.oversized {
            Some(_) => self.trials.add(self.now, command),
            None => Err(command.caller),
        };
        if let Err(caller) = added {
            self.refuse_for_full_log(vec![caller]);
        }
    }

    fn refuse_for_full_log(&mut self, callers: Vec<C>) {
        let limit = self.settings.limits.log;
        (self.effects).refuse_commands(callers, Refusal::Busy { limit });
    }

    fn admit(&mut self, mut command: Command<C>) {
        if self.batches.is_queue_full() {
            let limit = MAX_QUEUED_COMMANDS;
            return (self.effects).refuse_commands(vec![command.caller], Refusal::Busy { limit });
        }
        command.is_check_final = self.settings.kind == Kind::Rust;
        self.batches.enqueue(command);
    }

    /// Holds a command until a linearizable read has completed.
    fn defer(&mut self, command: Command<C>) {
        let deadline = command.deadline;
        let waiter = Waiter::Command(self.batches.defer(command));
        self.wait(Query {
            waiter,
            read: Read::Linear,
            deadline,
        });
    }

    /// Has the host check the next batch, if it may be sent.
    pub(super) fn check_next_batch(&mut self) {
        if let Some(refusal) = &self.refusal {
            let callers = self.batches.take_queued();
            return self.effects.refuse_commands(callers, refusal.clone());
        }
        if !self.holds_commands()
            && let Some(batch) = self.batches.take_batch(self.now, &mut self.effects)
        {
            let question = Question::Check {
                batch: batch.number,
                commands: batch.commands.iter().map(|it| it.bytes.clone()).collect(),
                preceding: self.batches.unapplied(),
            };
            self.ask(Asked::Check(batch), question);
        }
    }

    /// Sends the commands that have passed their check.
    pub(super) fn checked(&mut self, mut batch: Unsent<C>, failures: Vec<(usize, String)>) {
        let mut failures = failures.into_iter().peekable();
        for (index, command) in core::mem::take(&mut batch.commands).into_iter().enumerate() {
            match failures.next_if(|(failed, _)| *failed == index) {
                None => batch.commands.push(command),
                Some((_, reason)) if command.is_check_final => {
                    (self.effects).refuse_commands(vec![command.caller], Refusal::Failed(reason));
                }
                Some(_) => self.defer(command),
            }
        }
        let label = match self.log.count {
            0 => batch_label(self.settings.kind, self.initial),
            _ => String::new(),
        };
        (self.batches).send(batch, &self.keys, &label, &mut self.effects);
    }

    /// Submits the commands that wait for a trial again, if the log no longer needs one.
    pub(super) fn release_trials(&mut self) {
        if !self.log.is_full() || self.refusal.is_some() || self.oversized.is_none() {
            for command in self.trials.take_all() {
                self.submit(command);
            }
        }
    }

    pub(super) fn begin_trial(&mut self) {
        let Some((next, late)) = self.trials.begin(self.now) else {
            return;
        };
        self.refuse_for_full_log(late);
        if let Some(command) = next {
            let question = Question::Try(command.bytes.clone());
            self.ask(Asked::Trial(command), question);
        }
    }

    /// `estimate` is the state's estimated size after the command.
    pub(super) fn tried(&mut self, command: Command<C>, estimate: Option<usize>) {
        let size = (estimate.zip(self.oversized))
            .map(|(after, before)| self.size.saturating_add(after).saturating_sub(before));
        let is_accepted = size.is_some_and(|size| self.log.accepts(self.size, size));
        (self.trials).end(self.now, (!is_accepted).then_some(&command));
        match is_accepted {
            true => self.admit(command),
            false => self.refuse_for_full_log(vec![command.caller]),
        }
    }
}
