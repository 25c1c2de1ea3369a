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
const MAX_QUEUED_BYTES: usize = 16 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Command<C> {
    pub(super) caller: C,
    pub(super) bytes: Vec<u8>,
    pub(super) deadline: Instant,
}

#[derive(Debug)]
pub(super) struct Batches<C> {
    /// Distinguishes this replica's keys from those of all others.
    client: u64,
    next: u64,
    queue: VecDeque<Command<C>>,
    queued_bytes: usize,
    /// The keys of the batches in flight, by request.
    in_flight: BTreeMap<u64, Vec<u8>>,
    /// The callers without a reply, by the key of their batch.
    callers: BTreeMap<Vec<u8>, Vec<C>>,
}

impl<C> Batches<C> {
    pub(super) fn new(client: u64) -> Self {
        Self {
            client,
            next: 0,
            queue: VecDeque::new(),
            queued_bytes: 0,
            in_flight: BTreeMap::new(),
            callers: BTreeMap::new(),
        }
    }

    pub(super) fn add<Q, E>(&mut self, command: Command<C>, effects: &mut Effects<C, Q, E>) {
        let limit = MAX_QUEUED_COMMANDS;
        if self.queue.len() >= limit || self.queued_bytes > MAX_QUEUED_BYTES {
            return effects.refuse_commands(vec![command.caller], Refusal::Busy { limit });
        }
        self.queued_bytes += command.bytes.len();
        self.queue.push_back(command);
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn is_saturated(&self) -> bool {
        self.in_flight.len() >= MAX_IN_FLIGHT
    }

    /// Sends the queued commands as far as the limits allow, under keys that end in `label`.
    pub(super) fn send<Q, E>(
        &mut self,
        now: Instant,
        keys: &Keys,
        label: &str,
        effects: &mut Effects<C, Q, E>,
    ) {
        while !self.is_saturated() {
            let batch = self.take_batch(now, effects);
            let Some(deadline) = batch.iter().map(|command| command.deadline).max() else {
                return;
            };
            let key = keys.batch(self.client, self.next, label);
            self.next += 1;
            let put = Request::Put {
                key: key.clone(),
                value: Commands::join(batch.iter().map(|it| &it.bytes[..])).into_value(),
                expect: Expect::Anything,
            };
            let request = effects.request(put, deadline.since(now));
            self.in_flight.insert(request, key.clone());
            let callers = batch.into_iter().map(|command| command.caller);
            self.callers.insert(key, callers.collect());
        }
    }

    fn take_batch<Q, E>(
        &mut self,
        now: Instant,
        effects: &mut Effects<C, Q, E>,
    ) -> Vec<Command<C>> {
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
        batch
    }

    pub(super) fn is_in_flight(&self, key: &[u8]) -> bool {
        self.in_flight.values().any(|own| own == key)
    }

    /// Ends the write of a batch, and returns its key. Returns `None` for any other request.
    pub(super) fn complete(&mut self, request: u64) -> Option<Vec<u8>> {
        self.in_flight.remove(&request)
    }

    /// Takes the callers of a batch, in the order of its commands.
    pub(super) fn take_callers(&mut self, key: &[u8]) -> Vec<C> {
        self.callers.remove(key).unwrap_or_default()
    }

    /// Takes the callers of the batches whose writes have ended.
    pub(super) fn take_completed(&mut self) -> Vec<C> {
        let is_completed =
            |key: &Vec<u8>, _: &mut Vec<C>| self.in_flight.values().all(|it| it != key);
        let completed = self.callers.extract_if(.., is_completed);
        completed.flat_map(|(_, callers)| callers).collect()
    }

    /// Takes the callers of all batches that were sent.
    pub(super) fn take_sent(&mut self) -> Vec<C> {
        let callers = core::mem::take(&mut self.callers);
        callers.into_values().flatten().collect()
    }

    pub(super) fn take_queued(&mut self) -> Vec<C> {
        self.queued_bytes = 0;
        self.queue.drain(..).map(|it| it.caller).collect()
    }

    /// Stops awaiting the replies to the writes in flight.
    pub(super) fn forget_requests(&mut self) {
        self.in_flight.clear();
    }
}
