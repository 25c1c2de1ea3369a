//! Batches the commands of local callers, and holds the callers until their replies.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use super::effect::{Effects, Refusal, Request};
use super::keys::{Batch, Commands, Keys};
use super::settings::{MAX_COMMAND_BYTES, MAX_QUEUED_COMMANDS};
use crate::raft::fsm::Expect;
use crate::time::Instant;

/// Maximum number of batches in flight. Commands that arrive meanwhile form the next batch.
const MAX_IN_FLIGHT: usize = 4;

/// Maximum number of commands in a batch.
const MAX_BATCH: usize = 1024;

/// Maximum number of batches that the replica remembers as its own, because their writes may still
/// succeed. It forgets the oldest.
const MAX_UNACKNOWLEDGED: usize = 1024;

/// Maximum size of the commands that wait for a batch, in bytes.
pub(super) const MAX_QUEUED_BYTES: usize = 16 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Command<C> {
    pub(super) caller: C,
    pub(super) bytes: Vec<u8>,
    pub(super) deadline: Instant,
    /// Whether a failed check refuses the command. Otherwise the state may have been stale.
    pub(super) is_check_final: bool,
}

pub(super) fn callers<C>(commands: impl IntoIterator<Item = Command<C>>) -> Vec<C> {
    commands.into_iter().map(|command| command.caller).collect()
}

/// A batch that the host has yet to check.
#[derive(Debug)]
pub(super) struct Unsent<C> {
    pub(super) number: u64,
    pub(super) commands: Vec<Command<C>>,
    /// The write's timeout counts from here, so a slow check is not blamed on the Raft group.
    taken_at: Instant,
}

#[derive(Debug)]
pub(super) struct Batches<C> {
    /// Distinguishes this replica's keys from those of all others.
    client: u64,
    next: u64,
    queue: VecDeque<Command<C>>,
    /// The parts of withdrawn batches. No new command joins them, so that a stream of failing
    /// commands cannot starve them.
    retries: VecDeque<Vec<Command<C>>>,
    /// The commands that wait for a linearizable read, by id.
    deferred: BTreeMap<u64, Command<C>>,
    last_deferred: u64,
    /// The size of the queued and the deferred commands.
    queued_bytes: usize,
    /// The keys of the batches in flight, by request.
    in_flight: BTreeMap<u64, Vec<u8>>,
    /// The number of each batch whose callers have no reply, and its commands, by its key.
    sent: BTreeMap<Vec<u8>, (u64, Vec<Command<C>>)>,
    /// The keys of the batches that this replica has sent and never applied.
    unacknowledged: BTreeSet<Vec<u8>>,
}

impl<C> Batches<C> {
    pub(super) fn new(client: u64) -> Self {
        Self {
            client,
            next: 0,
            queue: VecDeque::new(),
            retries: VecDeque::new(),
            deferred: BTreeMap::new(),
            last_deferred: 0,
            queued_bytes: 0,
            in_flight: BTreeMap::new(),
            sent: BTreeMap::new(),
            unacknowledged: BTreeSet::new(),
        }
    }

    pub(super) fn is_queue_full(&self) -> bool {
        self.queue.len() + self.deferred.len() >= MAX_QUEUED_COMMANDS
            || self.queued_bytes > MAX_QUEUED_BYTES
    }

    pub(super) fn enqueue(&mut self, command: Command<C>) {
        self.queued_bytes += command.bytes.len();
        self.queue.push_back(command);
    }

    /// Queues a part of a withdrawn batch, which is sent before all new commands.
    pub(super) fn retry(&mut self, commands: Vec<Command<C>>) {
        if !commands.is_empty() {
            self.retries.push_back(commands);
        }
    }

    /// Sets a command aside, and returns its id.
    pub(super) fn defer(&mut self, command: Command<C>) -> u64 {
        self.queued_bytes += command.bytes.len();
        self.last_deferred += 1;
        self.deferred.insert(self.last_deferred, command);
        self.last_deferred
    }

    pub(super) fn take_deferred(&mut self, id: u64) -> Option<Command<C>> {
        let command = self.deferred.remove(&id)?;
        self.queued_bytes -= command.bytes.len();
        Some(command)
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty() || !self.retries.is_empty()
    }

    pub(super) fn has_sent(&self) -> bool {
        !self.sent.is_empty()
    }

    pub(super) fn is_saturated(&self) -> bool {
        self.in_flight.len() >= MAX_IN_FLIGHT
    }

    /// Sends a batch, unless it is empty, under a key that ends in `label`.
    pub(super) fn send<Q, E>(
        &mut self,
        batch: Unsent<C>,
        keys: &Keys,
        label: &str,
        effects: &mut Effects<C, Q, E>,
    ) {
        let commands = batch.commands;
        let Some(deadline) = commands.iter().map(|command| command.deadline).max() else {
            return;
        };
        let key = keys.batch(self.client, batch.number, label);
        let put = Request::Put {
            key: key.clone(),
            value: Commands::join(commands.iter().map(|it| &it.bytes[..])).into_value(),
            expect: Expect::Anything,
        };
        let request = effects.request(put, deadline.since(batch.taken_at));
        self.in_flight.insert(request, key.clone());
        self.unacknowledged.insert(key.clone());
        if self.unacknowledged.len() > MAX_UNACKNOWLEDGED {
            self.unacknowledged.pop_first();
        }
        self.sent.insert(key, (batch.number, commands));
    }

    /// Takes the next batch, if the limits allow one more in flight.
    pub(super) fn take_batch<Q, E>(
        &mut self,
        now: Instant,
        effects: &mut Effects<C, Q, E>,
    ) -> Option<Unsent<C>> {
        while self.has_queued() && !self.is_saturated() {
            let mut commands = self.retries.pop_front().unwrap_or_else(|| self.dequeue());
            expire(&mut commands, now, effects);
            if !commands.is_empty() {
                self.next += 1;
                return Some(Unsent {
                    number: self.next - 1,
                    commands,
                    taken_at: now,
                });
            }
        }
        None
    }

    fn dequeue(&mut self) -> Vec<Command<C>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(command) = self.queue.pop_front() {
            let size = command.bytes.len();
            if !batch.is_empty() && (bytes + size > MAX_COMMAND_BYTES || batch.len() == MAX_BATCH) {
                self.queue.push_front(command);
                break;
            }
            bytes += size;
            batch.push(command);
        }
        self.queued_bytes -= bytes;
        batch
    }

    /// Refuses the queued commands whose deadlines have passed.
    pub(super) fn expire_queued<Q, E>(&mut self, now: Instant, effects: &mut Effects<C, Q, E>) {
        let mut queue = Vec::from(core::mem::take(&mut self.queue));
        self.queued_bytes -= expire(&mut queue, now, effects);
        self.queue = queue.into();
        for commands in &mut self.retries {
            expire(commands, now, effects);
        }
    }

    /// The numbers of the batches that were sent and are not yet applied, in order.
    pub(super) fn unapplied(&self) -> Vec<u64> {
        self.sent.values().map(|(number, _)| *number).collect()
    }

    /// The number of a batch, if its callers wait here and no operator has withdrawn a part of it.
    pub(super) fn number(&self, batch: &Batch) -> Option<u64> {
        let (number, commands) = self.sent.get(&batch.key)?;
        (commands.len() as u64 == batch.commands.count()).then_some(*number)
    }

    /// Whether this replica has sent a batch and never applied it, so that no caller has its reply.
    pub(super) fn may_withdraw(&self, key: &[u8]) -> bool {
        self.unacknowledged.contains(key)
    }

    pub(super) fn is_in_flight(&self, key: &[u8]) -> bool {
        self.in_flight.values().any(|own| own == key)
    }

    /// Ends the write of a batch, and returns its key. Returns `None` for any other request.
    pub(super) fn complete(&mut self, request: u64) -> Option<Vec<u8>> {
        self.in_flight.remove(&request)
    }

    /// Takes the commands of a batch whose callers wait here.
    pub(super) fn take_commands(&mut self, key: &[u8]) -> Vec<Command<C>> {
        self.sent.remove(key).map_or_else(Vec::new, |(_, it)| it)
    }

    /// Takes the callers of an applied batch, which can then never be withdrawn.
    pub(super) fn acknowledge(&mut self, key: &[u8]) -> Vec<C> {
        self.unacknowledged.remove(key);
        callers(self.take_commands(key))
    }

    /// Takes the callers of the batches whose writes have ended. With a time, only of those whose
    /// deadlines have passed by then.
    pub(super) fn take_completed(&mut self, expired_by: Option<Instant>) -> Vec<C> {
        let completed = self.sent.extract_if(.., |key, (_, commands)| {
            self.in_flight.values().all(|it| it != key)
                && expired_by.is_none_or(|now| commands.iter().all(|it| it.deadline <= now))
        });
        callers(completed.flat_map(|(_, (_, commands))| commands))
    }

    /// Takes the callers of all batches that were sent.
    pub(super) fn take_sent(&mut self) -> Vec<C> {
        let sent = core::mem::take(&mut self.sent);
        callers(sent.into_values().flat_map(|(_, commands)| commands))
    }

    pub(super) fn take_queued(&mut self) -> Vec<C> {
        self.queued_bytes -= self.queue.iter().map(|it| it.bytes.len()).sum::<usize>();
        callers(self.retries.drain(..).flatten().chain(self.queue.drain(..)))
    }

    /// Stops awaiting the replies to the writes in flight.
    pub(super) fn forget_requests(&mut self) {
        self.in_flight.clear();
    }
}

/// Refuses the commands whose deadlines have passed, and returns their size.
fn expire<C, Q, E>(
    commands: &mut Vec<Command<C>>,
    now: Instant,
    effects: &mut Effects<C, Q, E>,
) -> usize {
    let mut bytes = 0;
    for command in commands.extract_if(.., |it| it.deadline <= now) {
        let deadline = command.deadline;
        bytes += command.bytes.len();
        effects.refuse_commands(vec![command.caller], Refusal::Expired { deadline });
    }
    bytes
}
