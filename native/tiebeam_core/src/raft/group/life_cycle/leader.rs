//! Leader duties: its lease, timestamping commands, and advancing the state machine's clock.

use crate::identity::NodeName;
use crate::raft::engine::consensus::{Consensus, RequestId};
use crate::raft::engine::entry::RaftTerm;
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::{Command as Instruction, Machine, Operation, SessionId, Stamp};
use crate::raft::group::protocol::message::Message;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::{Member, MemberStep};
use crate::raft::group::{Group, Timer};
use crate::time::{Duration, Instant};

/// Request ID shared by all commands. It need not be unique, because outcomes are read from the
/// log.
const COMMAND: RequestId = RequestId(0);

/// The leader's clock, which timestamps all commands.
#[derive(Debug, Default)]
pub(crate) struct LeaderClock(Option<Stamp>);

impl LeaderClock {
    /// Returns the timestamp for a new command.
    pub(crate) fn time(&mut self, machine: &Machine, now: Instant) -> Instant {
        let stamp = self
            .0
            .get_or_insert_with(|| Stamp::new(machine.time(), now));
        stamp.at(now)
    }

    /// Leaves the time between `from` and `to` uncounted, which delays all deadlines.
    pub(crate) fn skip(&mut self, from: Instant, to: Instant) {
        if let Some(stamp) = &mut self.0 {
            *stamp = Stamp::new(stamp.at(from), to);
        }
    }

    /// Advances the leader's clock if the state machine is further ahead than it was known to be at
    /// the election.
    pub(crate) fn applied(&mut self, machine: &Machine, now: Instant) {
        if let Some(stamp) = &mut self.0
            && machine.time() > stamp.at(now)
        {
            *stamp = Stamp::new(machine.time(), now);
        }
    }
}

impl Group {
    /// Handles a command forwarded by a node that considers this one the leader.
    pub(crate) fn on_propose(&mut self, from: &NodeName, attempt: u64, command: &[u8]) {
        let cx = &mut self.cx;
        let instruction = match Instruction::decode(command) {
            Ok(instruction) if instruction.operation != Operation::Tick => instruction,
            Ok(_) => return cx.ignore(from, "invalid proposal: only the leader may tick".into()),
            Err(error) => return cx.ignore(from, alloc::format!("{error}")),
        };
        let (session, number) = (instruction.session, instruction.number);
        if (self.state.member_mut()).is_none_or(|me| me.append(cx, instruction).is_none()) {
            let declined = Message::Declined {
                session,
                number,
                attempt,
            };
            cx.send(from, declined);
        }
    }
}

impl Member {
    /// Sets the timer for the machine's next deadline, by this leader's clock.
    pub(crate) fn schedule_tick(&self, cx: &mut Context) {
        match (self.clock.0, cx.copy.machine.deadline()) {
            (Some(stamp), Some(deadline)) => cx.timers.set(Timer::Tick, stamp.due(deadline)),
            _ => cx.timers.cancel(&Timer::Tick),
        }
    }

    /// Proposes a tick, which only advances the state machine's clock to its deadline.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        if !self.is_leader() || cx.copy.machine.deadline().is_none() {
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
        let _ = self.append(cx, tick);
        cx.timers
            .set(Timer::Tick, cx.now + cx.timing.base_timeout());
    }

    /// Timestamps and appends a command on the leader, and returns its term. [`Group::ready`]
    /// replicates it.
    pub(crate) fn append(&mut self, cx: &Context, command: Instruction) -> Option<RaftTerm> {
        let may_serve = match command.operation {
            Operation::Open { ttl } => self.may_open_session(cx, ttl),
            _ => self.may_serve(cx),
        };
        if !may_serve {
            return None;
        }
        if let Some(advance) = self.first_advance(cx) {
            self.propose(cx, advance)?;
        }
        self.propose(cx, command)
    }

    fn propose(&mut self, cx: &Context, mut command: Instruction) -> Option<RaftTerm> {
        command.time = self.clock.time(&cx.copy.machine, cx.now);
        let command = command.encode().ok()?;
        self.engine.propose(cx.now, COMMAND, command).ok()?;
        self.engine.is_corked = true;
        Some(self.engine.status().term)
    }

    /// This node's leader lease, unless it has expired or was given up.
    pub(crate) fn lease(&self, cx: &Context) -> Option<(RaftTerm, Instant)> {
        let (term, until) = self.engine.lease(cx.now)?;
        let until = until.min(cx.service_limit(Some(self.group())).unwrap_or(until));
        let reported = if cx.mutations.contains(Mutation::LeaseToldTooLong) {
            until + Duration::from_millis(400)
        } else if cx.mutations.contains(Mutation::LeaseWithoutEnd) {
            Instant::from_micros(u64::MAX)
        } else {
            until
        };
        (until > cx.now && !self.is_leaving()).then_some((term, reported))
    }
}

impl MemberStep<'_> {
    /// Handles a leader change.
    pub(crate) fn on_leader(&mut self) {
        let Self { cx, me, .. } = self;
        me.clock = LeaderClock(None);
        if me.is_leader() {
            me.clock = LeaderClock(Some(Stamp::new(cx.copy.machine.time(), cx.now)));
            me.leader_since = cx.now;
        }
        me.schedule_tick(cx);
        self.voters.begin_reconfiguring(cx, me);
        self.client.resend_all(cx, me);
        self.voters.on_leader_change(cx, me);
    }
}
