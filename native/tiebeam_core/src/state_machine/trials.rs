//! Holds the commands for a full log until the host has tried whether they shrink the state.
//!
//! A trial's cost grows with the state, so trials run one at a time, with pauses for queries.
//! Commands that would wait long are refused untried. So that a stream of growing commands cannot
//! crowd out one that shrinks the state, the command that least resembles the last refused one goes
//! first.

use alloc::vec::Vec;

use super::batches::{Command, MAX_QUEUED_BYTES};
use super::settings::MAX_QUEUED_COMMANDS;
use crate::time::{Duration, Instant};

/// How long a command waits for its trial, at most, plus the trial that is running by then.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// The shortest pause after a trial. It lets the host read its messages.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// The number of leading bytes by which commands are compared. They contain a command's tag.
const PREFIX_BYTES: usize = 32;

#[derive(Debug)]
pub(super) struct Trials<C> {
    /// The commands in the order of their arrival, and when each is refused untried.
    waiting: Vec<(Command<C>, Instant)>,
    bytes: usize,
    /// The start of the last command that failed its trial.
    refused: Vec<u8>,
    /// When the running trial began, or else when the next may begin.
    at: Instant,
}

impl<C> Trials<C> {
    pub(super) fn new() -> Self {
        Self {
            waiting: Vec::new(),
            bytes: 0,
            refused: Vec::new(),
            at: Instant::ZERO,
        }
    }

    /// Returns the caller if too many commands wait.
    pub(super) fn add(&mut self, now: Instant, command: Command<C>) -> Result<(), C> {
        if self.waiting.len() >= MAX_QUEUED_COMMANDS || self.bytes > MAX_QUEUED_BYTES {
            return Err(command.caller);
        }
        self.bytes += command.bytes.len();
        let until = command.deadline.min(now + MAX_WAIT);
        self.waiting.push((command, until));
        Ok(())
    }

    /// When the next trial is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.at)
    }

    /// Begins the next trial, if it is due. Also returns the callers that have waited too long.
    pub(super) fn begin(&mut self, now: Instant) -> Option<(Option<Command<C>>, Vec<C>)> {
        self.deadline().filter(|at| *at <= now)?;
        let resemblance = |command: &Command<C>| {
            let pairs = command.bytes.iter().zip(&self.refused);
            pairs.take_while(|(own, refused)| own == refused).count()
        };
        let next = (self.waiting.iter().enumerate())
            .filter(|(_, (command, _))| now < command.deadline)
            .min_by_key(|(_, (command, _))| resemblance(command))
            .map(|(index, _)| index);
        let next = next.map(|index| self.waiting.remove(index).0);
        let late = self.waiting.extract_if(.., |(_, until)| *until <= now);
        let late = late.map(|(command, _)| command.caller).collect();
        self.bytes = self.waiting.iter().map(|it| it.0.bytes.len()).sum();
        self.at = now;
        Some((next, late))
    }

    /// Ends the running trial. The pause leaves a third of the time to other work.
    pub(super) fn end(&mut self, now: Instant, refused: Option<&Command<C>>) {
        let pause = Duration::from_micros(now.since(self.at).as_micros() / 2);
        self.at = now + pause.max(MIN_PAUSE);
        if let Some(command) = refused {
            self.refused = command.bytes.iter().copied().take(PREFIX_BYTES).collect();
        }
    }

    pub(super) fn take_all(&mut self) -> Vec<Command<C>> {
        self.bytes = 0;
        self.waiting.drain(..).map(|(command, _)| command).collect()
    }
}
