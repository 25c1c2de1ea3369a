//! Reads, served from the local state machine once it is sufficiently up to date.
//!
//! A linearizable read requests a read index from the leader, which confirms it with a quorum
//! (6.4). The read is served once this node has applied that index. No values cross the network,
//! and the leader serves no reads for other nodes.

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

/// Maximum number of pending reads on this node. Each costs a message to the leader.
pub(super) const MAX_READS: usize = 4096;

/// A pending read.
#[derive(Debug)]
struct Pending {
    /// The call to reply to. `None` for the readiness check.
    call: Option<CallId>,
    command: Command,
    /// Request ID, echoed in the leader's reply. Unique even across restarts of this node.
    number: u64,
    /// The log index that must be applied first. `None` until the leader replies.
    index: Option<Index>,
}

/// Origin of a read index request.
#[derive(Debug)]
enum ReadOrigin {
    Here(u64),
    There(NodeName, u64),
}

/// All pending reads.
#[derive(Debug, Default)]
pub(super) struct Reads {
    pending: BTreeMap<u64, Pending>,
    by_number: BTreeMap<u64, u64>,
    /// Reads whose index is known but not yet applied.
    due: BTreeSet<(Index, u64)>,
    next: u64,
    /// Read index requests pending in the local engine.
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

    /// Starts the readiness check, which completes once this node has applied everything
    /// acknowledged so far.
    pub(super) fn ask_check(&mut self, until: Instant) {
        let read = Read::Linear;
        let command = Command::Get {
            key: Vec::new(),
            read,
        };
        self.add_read(None, until, command, None);
    }

    /// Whether a readiness check is in progress.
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

    /// Requests a read index from the leader, or from the local engine if this node leads.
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

    /// Submits a read to the engine. Returns whether it was accepted.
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

    /// Handles a confirmed read: the current applied index serves as its read index.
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

    /// Serves the reads whose index has been applied.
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

    /// Retries pending read index requests. The local engine always replies, so the leader needs no
    /// retry.
    pub(super) fn repeat_reads(&mut self) {
        if !self.is_leader() {
            self.reads_again();
        }
    }

    /// Resends all pending read index requests to the current leader.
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
