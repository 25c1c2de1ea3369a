//! Batches the commands of local callers, and holds the callers until their replies.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;

use super::effect::{Effects, Refusal, Request};
use super::keys::{Commands, Keys};
use super::settings::{MAX_COMMAND_BYTES, MAX_QUEUED_COMMANDS};
use crate::raft::fsm::Expect;
use crate::time::Instant;

/// Maximum number of batches in flight. Commands that arrive meanwhile form the next batch.
const MAX_IN_FLIGHT: usize = 4;

/// Maximum number of commands in a batch.
const MAX_BATCH: usize = 1024;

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
    /// The commands that wait for a linearizable read, by id.
    deferred: BTreeMap<u64, Command<C>>,
    last_deferred: u64,
    /// The size of the queued and the deferred commands.
    queued_bytes: usize,
    /// The keys of the batches in flight, by request.
    in_flight: BTreeMap<u64, Vec<u8>>,
    /// The number of each batch whose callers have no reply, and those callers, by its key.
    callers: BTreeMap<Vec<u8>, (u64, Vec<C>)>,
}

impl<C> Batches<C> {
    pub(super) fn new(client: u64) -> Self {
        Self {
            client,
            next: 0,
            queue: VecDeque::new(),
            deferred: BTreeMap::new(),
            last_deferred: 0,
            queued_bytes: 0,
            in_flight: BTreeMap::new(),
            callers: BTreeMap::new(),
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
        !self.queue.is_empty()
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
        let callers = commands.into_iter().map(|command| command.caller);
        self.callers.insert(key, (batch.number, callers.collect()));
    }

    /// Takes the next batch from the queue, if the limits allow one more in flight.
    pub(super) fn take_batch<Q, E>(
        &mut self,
        now: Instant,
        effects: &mut Effects<C, Q, E>,
    ) -> Option<Unsent<C>> {
        if self.is_saturated() {
            return None;
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(command) = self.queue.pop_front() {
            let size = command.bytes.len();
            if !batch.is_empty() && (bytes + size > MAX_COMMAND_BYTES || batch.len() == MAX_BATCH) {
                self.queue.push_front(command);
                break;
            }
            self.queued_bytes -= size;
            let deadline = command.deadline;
            if deadline <= now {
                effects.refuse_commands(vec![command.caller], Refusal::Expired { deadline });
            } else {
                bytes += size;
                batch.push(command);
            }
        }
        (!batch.is_empty()).then(|| {
            self.next += 1;
            Unsent {
                number: self.next - 1,
                commands: batch,
                taken_at: now,
            }
        })
    }

    /// The numbers of the batches that were sent and are not yet applied, in order.
    pub(super) fn unapplied(&self) -> Vec<u64> {
        self.callers.values().map(|(number, _)| *number).collect()
    }

    pub(super) fn is_in_flight(&self, key: &[u8]) -> bool {
        self.in_flight.values().any(|own| own == key)
    }

    /// Ends the write of a batch, and returns its key. Returns `None` for any other request.
    pub(super) fn complete(&mut self, request: u64) -> Option<Vec<u8>> {
        self.in_flight.remove(&request)
    }

    /// Takes the number of a batch, and its callers in the order of its commands.
    pub(super) fn take_callers(&mut self, key: &[u8]) -> Option<(u64, Vec<C>)> {
        self.callers.remove(key)
    }

    /// Takes the callers of the batches whose writes have ended.
    pub(super) fn take_completed(&mut self) -> Vec<C> {
        let is_completed = |key: &Vec<u8>, _: &mut _| self.in_flight.values().all(|it| it != key);
        let completed = self.callers.extract_if(.., is_completed);
        completed.flat_map(|(_, (_, callers))| callers).collect()
    }

    /// Takes the callers of all batches that were sent.
    pub(super) fn take_sent(&mut self) -> Vec<C> {
        let callers = core::mem::take(&mut self.callers);
        callers.into_values().flat_map(|(_, it)| it).collect()
    }

    pub(super) fn take_queued(&mut self) -> Vec<C> {
        self.queued_bytes -= self.queue.iter().map(|it| it.bytes.len()).sum::<usize>();
        self.queue.drain(..).map(|it| it.caller).collect()
    }

    /// Stops awaiting the replies to the writes in flight.
    pub(super) fn forget_requests(&mut self) {
        self.in_flight.clear();
    }
}
