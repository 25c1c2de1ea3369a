//! The commands of this node's callers, from their arrival to their replies. They go to the cluster in batches.

use std::collections::HashMap;

use bytes::Bytes;
use tiebeam_wire::Term;
use tokio::time::Instant;

use super::request::{Caller, Waiting};
use super::{MAX_MACHINE_COMMAND_BYTES, StateMachine};
use crate::cluster::leadership::LeadershipError;

/// The most commands that wait for their batch. A caller beyond the limit waits for its turn.
pub(super) const MAX_WAITING: usize = 4096;

/// The most batches of this node that are under way at a time. Commands that come in the meantime form the next batch.
const IN_FLIGHT: usize = 4;

/// The limits of a batch. They leave room in a value for the few bytes of the term and the list.
const MAX_BATCH_BYTES: usize = MAX_MACHINE_COMMAND_BYTES;
const MAX_BATCH: usize = 1024;

/// The most bytes of commands that wait for their batch.
const MAX_WAITING_BYTES: usize = 16 * 1024 * 1024;

/// A batch to be written to the cluster's store.
pub(super) struct Outgoing {
    pub(super) key: Vec<u8>,
    pub(super) value: Term,
    pub(super) until: Instant,
}

pub(super) struct Batches<M: StateMachine> {
    /// The first part of the keys of this node's batches.
    keys: String,
    next: u64,
    waiting: Vec<Waiting<M>>,
    waiting_bytes: usize,
    /// The callers of the batches that are under way, by their keys.
    sent: HashMap<Vec<u8>, Vec<Caller<M>>>,
    in_flight: usize,
}

impl<M: StateMachine> Batches<M> {
    /// `prefix` begins all keys of the machine.
    pub(super) fn new(prefix: &str) -> Self {
        Self {
            keys: format!("{prefix}c/{:016x}/", rand::random::<u64>()),
            next: 0,
            waiting: Vec::new(),
            waiting_bytes: 0,
            sent: HashMap::new(),
            in_flight: 0,
        }
    }

    /// Keeps a command for the next batch, or refuses it. `limit` is set while the machine takes no commands.
    pub(super) fn add(&mut self, command: Waiting<M>, limit: Option<usize>) {
        let many = self.waiting.len() >= MAX_WAITING || self.waiting_bytes > MAX_WAITING_BYTES;
        match limit.or(many.then_some(MAX_WAITING)) {
            Some(limit) => command.caller.reply(Err(LeadershipError::Busy { limit })),
            None => {
                self.waiting_bytes += command.bytes.len();
                self.waiting.push(command);
            }
        }
    }

    /// Takes the next batch, unless too many are under way.
    pub(super) fn next(&mut self, now: Instant) -> Option<Outgoing> {
        while self.in_flight < IN_FLIGHT && !self.waiting.is_empty() {
            let (mut size, mut count) = (0, 0);
            for command in &self.waiting {
                size += command.bytes.len();
                // A batch has at least one command: no command is larger than a batch may be.
                if count > 0 && (size > MAX_BATCH_BYTES || count == MAX_BATCH) {
                    break;
                }
                count += 1;
            }
            let mut batch: Vec<Waiting<M>> = self.waiting.drain(..count).collect();
            self.waiting_bytes -= batch
                .iter()
                .map(|command| command.bytes.len())
                .sum::<usize>();
            let late = batch.extract_if(.., |command| command.until <= now);
            for command in late {
                command.caller.reply(Err(LeadershipError::NoQuorum));
            }
            let Some(until) = batch.iter().map(|command| command.until).max() else {
                continue;
            };
            let value = Term::from(Bytes::from(list(&batch)));
            let key = format!("{}{:016x}", self.keys, self.next).into_bytes();
            self.next += 1;
            self.in_flight += 1;
            let callers = batch.into_iter().map(|command| command.caller).collect();
            self.sent.insert(key.clone(), callers);
            return Some(Outgoing { key, value, until });
        }
        None
    }

    /// Whether this node sent the batch with this key, and has not heard of it yet.
    pub(super) fn is_own(&self, key: &[u8]) -> bool {
        self.sent.contains_key(key)
    }

    /// The callers of a batch that is applied now, in the order of its commands; `None` if another node sent it.
    pub(super) fn applied(&mut self, key: &[u8]) -> Option<Vec<Caller<M>>> {
        self.sent.remove(key)
    }

    /// Records that a batch was written, or failed. Callers that have no reply by now get none from the machine.
    pub(super) fn ended(&mut self, key: &[u8], why: &LeadershipError) {
        self.in_flight -= 1;
        for caller in self.sent.remove(key).unwrap_or_default() {
            caller.reply(Err(why.clone()));
        }
    }
}

/// Encodes the list of the commands. Each command begins with a version byte, which is left out.
fn list<M: StateMachine>(batch: &[Waiting<M>]) -> Vec<u8> {
    let mut bytes = vec![131, 108];
    bytes.extend_from_slice(&(batch.len() as u32).to_be_bytes());
    for command in batch {
        bytes.extend_from_slice(command.bytes.get(1..).unwrap_or_default());
    }
    bytes.push(106);
    bytes
}
