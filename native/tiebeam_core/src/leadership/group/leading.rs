//! Leader duties: timestamping commands and advancing the state machine's clock.

use super::message::Message;
use super::{Group, Timer};
use crate::identity::NodeName;
use crate::leadership::consensus::RequestId;
use crate::leadership::machine::{Command as Instruction, Machine, Operation, SessionId, Stamp};
use crate::time::Instant;

/// Request ID shared by all commands. It need not be unique, because outcomes are read from the
/// log.
pub(super) const COMMAND: RequestId = RequestId(0);

/// The leader's clock, which timestamps all commands.
#[derive(Debug, Default)]
pub(super) struct LeaderClock(Option<Stamp>);

impl LeaderClock {
    /// Returns the timestamp for a new command.
    pub(super) fn time(&mut self, machine: &Machine, now: Instant) -> Instant {
        let stamp = self
            .0
            .get_or_insert_with(|| Stamp::new(machine.time(), now));
        stamp.at(now)
    }

    /// Advances the leader's clock if the state machine is further ahead than it was known to be at
    /// the election.
    pub(super) fn applied(&mut self, machine: &Machine, now: Instant) {
        if let Some(stamp) = &mut self.0
            && machine.time() > stamp.at(now)
        {
            *stamp = Stamp::new(machine.time(), now);
        }
    }
}

impl Group {
    /// Handles a leader change.
    pub(super) fn on_leader(&mut self) {
        let leads = self.is_leader();
        let stamp = leads.then(|| Stamp::new(self.copy.machine.time(), self.now));
        self.clock = LeaderClock(stamp);
        self.schedule_tick();
        self.begin_reconfiguring();
        self.jobs.again = true;
        self.reads_again();
        self.orders_again();
    }

    /// Handles a command forwarded by a node that considers this one the leader.
    pub(super) fn on_propose(&mut self, from: &NodeName, group: u64, attempt: u64, command: &[u8]) {
        if self.group() != Some(group) {
            return;
        }
        let instruction = match Instruction::decode(command) {
            Ok(instruction) if instruction.operation != Operation::Tick => instruction,
            Ok(_) => return self.ignore(from, "invalid proposal: only the leader may tick".into()),
            Err(error) => return self.ignore(from, alloc::format!("{error}")),
        };
        let (session, number) = (instruction.session, instruction.number);
        if self.append(instruction).is_err() {
            self.decline(from, session, number, attempt);
        }
    }

    fn decline(&mut self, to: &NodeName, session: SessionId, number: u64, attempt: u64) {
        self.send(
            to,
            Message::Declined {
                session,
                number,
                attempt,
            },
        );
    }

    /// Sets the timer for the machine's next deadline, by this leader's clock.
    pub(super) fn schedule_tick(&mut self) {
        match (self.clock.0, self.copy.machine.deadline()) {
            (Some(stamp), Some(deadline)) => self.timers.set(Timer::Tick, stamp.due(deadline)),
            _ => self.timers.cancel(&Timer::Tick),
        }
    }

    /// Proposes a tick, which only advances the state machine's clock to its deadline.
    pub(super) fn tick(&mut self) {
        if !self.is_leader() || self.copy.machine.deadline().is_none() {
            return;
        }
        let tick = Instruction {
            session: SessionId(0),
            number: 0,
            known: 0,
            time: Instant::ZERO,
            operation: Operation::Tick,
        };
        // If the tick is rejected or delayed, the timer retries.
        let _ = self.append(tick);
        self.timers
            .set(Timer::Tick, self.now + self.timing.election);
    }
}
