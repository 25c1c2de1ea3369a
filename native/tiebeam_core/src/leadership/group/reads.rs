//! Reads, which are answered from this node's own machine as soon as that is new enough.
//!
//! A linearizable read asks the leader for an index that a majority confirmed after the question (6.4), and is answered
//! once this node has applied that index. So no values travel, and the leader does not read for others.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::command::{Answer, Command, Read};
use super::message::Message;
use super::{Group, Timer};
use crate::command::CallId;
use crate::identity::NodeName;
use crate::leadership::consensus::{Consensus, RequestId};
use crate::leadership::entry::Index;
use crate::leadership::machine::MAX_KEY_BYTES;
use crate::leadership::mutation::Mutation;
use crate::time::Instant;

/// The most reads of this node that wait: each is a message to the leader.
pub(super) const MAX_READS: usize = 4096;

/// A read that waits.
#[derive(Debug)]
struct Pending {
    /// The call that waits for the answer; `None` if this node checks its own readiness.
    call: Option<CallId>,
    command: Command,
    /// The number that the leader's answer names. No other read has it, not even one of an earlier life of this node.
    number: u64,
    /// The entry that must be applied first; `None` until the leader has named it.
    index: Option<Index>,
}

/// The origin of a question to the engine.
#[derive(Debug)]
enum ReadOrigin {
    Here(u64),
    There(NodeName, u64),
}

/// All reads that wait.
#[derive(Debug, Default)]
pub(super) struct Reads {
    pending: BTreeMap<u64, Pending>,
    by_number: BTreeMap<u64, u64>,
    /// The reads that wait for a known entry.
    due: BTreeSet<(Index, u64)>,
    next: u64,
    /// The questions that the engine of this node has not answered.
    asked: BTreeMap<RequestId, ReadOrigin>,
    next_request: u64,
}

impl Group {
    pub(super) fn ask_read(&mut self, call: CallId, until: Instant, command: Command) {
        let (Command::Get { read, .. } | Command::List { read, .. } | Command::Holder { read, .. }) =
            &command
        else {
            return;
        };
        let (part, bytes) = match &command {
            Command::Get { key, .. } => ("key", key.len()),
            Command::List { prefix, after, .. } => {
                ("key", prefix.len().max(after.as_ref().map_or(0, Vec::len)))
            }
            Command::Holder { name, .. } => ("name", name.len()),
            _ => ("key", 0),
        };
        if bytes > MAX_KEY_BYTES {
            let limit = MAX_KEY_BYTES;
            return self.answer(call, Answer::TooLong { part, bytes, limit });
        }
        let index = match read {
            Read::Local => Some(0),
            Read::AtLeast(index) => Some(*index),
            Read::Linear if self.switched.off(Mutation::LeaderReadsLocally) => {
                self.is_leader().then_some(0)
            }
            Read::Linear => None,
        };
        if index.is_some_and(|index| index <= self.copy.applied) {
            let answer = self.copy.look_up(&command);
            return self.answer(call, answer);
        }
        if self.reads.pending.len() >= MAX_READS {
            return self.answer(call, Answer::Busy { limit: MAX_READS });
        }
        self.add_read(Some(call), until, command, index);
    }

    /// Checks when this node has everything that is acknowledged by now.
    pub(super) fn ask_check(&mut self, until: Instant) {
        let read = Read::Linear;
        let command = Command::Get {
            key: Vec::new(),
            read,
        };
        self.add_read(None, until, command, None);
    }

    /// Whether such a check is under way.
    pub(super) fn is_checked(&self) -> bool {
        self.reads
            .pending
            .values()
            .any(|pending| pending.call.is_none())
    }

    fn add_read(
        &mut self,
        call: Option<CallId>,
        until: Instant,
        command: Command,
        index: Option<Index>,
    ) {
        self.reads.next += 1;
        let (id, number) = (self.reads.next, self.random.bits());
        self.reads.pending.insert(
            id,
            Pending {
                call,
                command,
                number,
                index,
            },
        );
        self.reads.by_number.insert(number, id);
        if let Some(index) = index {
            self.reads.due.insert((index, id));
        }
        self.timers.set(Timer::Read(id), until);
        if index.is_none() {
            self.timers
                .hasten(Timer::Repeat, self.now + self.patience());
            self.ask_index(id);
        }
    }

    /// Asks the leader for an index, or the engine if this node leads.
    fn ask_index(&mut self, id: u64) {
        let Some(number) = self.reads.pending.get(&id).map(|pending| pending.number) else {
            return;
        };
        if self.is_leader() {
            self.ask_engine(ReadOrigin::Here(id));
        } else if let (Some(node), Some(group)) = (self.reachable_leader(), self.group()) {
            self.send(&node, Message::ReadIndex { group, id: number });
        }
    }

    /// Asks the engine. Returns whether it will answer.
    fn ask_engine(&mut self, asker: ReadOrigin) -> bool {
        self.reads.next_request += 1;
        let request = RequestId(self.reads.next_request << 1 | 1);
        let now = self.now;
        let begun = self
            .engine
            .as_mut()
            .is_some_and(|engine| engine.read(now, request).is_ok());
        if begun {
            self.reads.asked.insert(request, asker);
        }
        begun
    }

    pub(super) fn on_read_index(&mut self, from: &NodeName, group: u64, id: u64) {
        if self.group() == Some(group) && !self.ask_engine(ReadOrigin::There(from.clone(), id)) {
            self.send(from, Message::ReadAt { id, index: None });
        }
    }

    /// Takes the engine's answer: the entries applied by now are enough.
    pub(super) fn on_read(&mut self, request: RequestId) {
        let index = self.copy.applied;
        match self.reads.asked.remove(&request) {
            Some(ReadOrigin::Here(id)) => self.know_index(id, index),
            Some(ReadOrigin::There(node, id)) => {
                let index = Some(index);
                self.send(&node, Message::ReadAt { id, index });
            }
            None => {}
        }
    }

    pub(super) fn on_unread(&mut self, request: RequestId) {
        if let Some(ReadOrigin::There(node, id)) = self.reads.asked.remove(&request) {
            self.send(&node, Message::ReadAt { id, index: None });
        }
    }

    pub(super) fn on_read_at(&mut self, number: u64, index: Option<Index>) {
        if let (Some(&id), Some(index)) = (self.reads.by_number.get(&number), index) {
            self.know_index(id, index);
        }
    }

    fn know_index(&mut self, id: u64, index: Index) {
        if let Some(pending) = self.reads.pending.get_mut(&id)
            && pending.index.is_none()
        {
            pending.index = Some(index);
            self.reads.due.insert((index, id));
            self.answer_reads();
        }
    }

    /// Answers the reads whose entry has been applied.
    pub(super) fn answer_reads(&mut self) {
        while let Some(&(index, id)) = self.reads.due.first()
            && index <= self.copy.applied
        {
            match self.end_read(id) {
                Some(Pending {
                    call: Some(call),
                    command,
                    ..
                }) => {
                    let answer = self.copy.look_up(&command);
                    self.answer(call, answer);
                }
                Some(_) => self.on_checked(),
                None => {}
            }
        }
    }

    fn end_read(&mut self, id: u64) -> Option<Pending> {
        let pending = self.reads.pending.remove(&id)?;
        self.reads.by_number.remove(&pending.number);
        if let Some(index) = pending.index {
            self.reads.due.remove(&(index, id));
        }
        self.timers.cancel(&Timer::Read(id));
        Some(pending)
    }

    pub(super) fn time_out_read(&mut self, id: u64) {
        if let Some(call) = self.end_read(id).and_then(|pending| pending.call) {
            let answer = self.no_leader();
            self.answer(call, answer);
        }
    }

    pub(super) fn answer_all_reads(&mut self) {
        for id in self.reads.pending.keys().copied().collect::<Vec<_>>() {
            if let Some(call) = self.end_read(id).and_then(|pending| pending.call) {
                self.answer(call, Answer::Stopped);
            }
        }
        self.reads.asked.clear();
    }

    pub(super) fn reads_wait(&self) -> bool {
        self.reads
            .pending
            .values()
            .any(|pending| pending.index.is_none())
    }

    /// Repeats the questions to the leader that have no answer. The engine of this node always answers, so it is not
    /// asked again.
    pub(super) fn repeat_reads(&mut self) {
        if !self.is_leader() {
            self.reads_again();
        }
    }

    /// Asks the new leader for all indices that are still unknown.
    pub(super) fn reads_again(&mut self) {
        let unknown = self
            .reads
            .pending
            .iter()
            .filter(|(_, pending)| pending.index.is_none());
        for id in unknown.map(|(&id, _)| id).collect::<Vec<_>>() {
            self.ask_index(id);
        }
    }
}
