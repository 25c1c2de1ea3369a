//! Batches the commands submitted on this node, and tracks their callers until the reply.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use tiebeam_wire::Term;
use tokio::time::Instant;

use super::request::{Caller, Waiting};
use super::{MAX_MACHINE_COMMAND_BYTES, StateMachine};
use crate::cluster::leadership::LeadershipError;

/// Maximum number of commands queued for batching, beyond which they fail with `Busy`. Also the
/// capacity of the request channel, on which callers wait.
pub(super) const MAX_WAITING: usize = 4096;

/// Maximum number of in-flight batches per node. Commands that arrive meanwhile form the next
/// batch.
const IN_FLIGHT: usize = 4;

/// Batch limits. They leave room in a value for the term and list headers.
const MAX_BATCH_BYTES: usize = MAX_MACHINE_COMMAND_BYTES;
const MAX_BATCH: usize = 1024;

/// Maximum total size of queued commands, in bytes.
const MAX_WAITING_BYTES: usize = 16 * 1024 * 1024;

/// Work that takes this long counts as the cause of a missed deadline.
const SLOW: Duration = Duration::from_millis(10);

/// A batch to be written to the cluster's store.
pub(super) struct Outgoing {
    pub(super) key: Vec<u8>,
    pub(super) value: Term,
    pub(super) until: Instant,
}

pub(super) struct Batches<M: StateMachine> {
    /// Key prefix for this node's batches.
    keys: String,
    next: u64,
    waiting: Vec<Waiting<M>>,
    waiting_bytes: usize,
    /// Callers of in-flight batches, by batch key.
    sent: HashMap<Vec<u8>, Vec<Caller<M>>>,
    in_flight: usize,
    /// When the latest slow callback returned.
    slow_until: Option<Instant>,
}

impl<M: StateMachine> Batches<M> {
    /// `prefix` is the machine's key prefix.
    pub(super) fn new(prefix: &str) -> Self {
        Self {
            keys: format!("{prefix}c/{:016x}/", rand::random::<u64>()),
            next: 0,
            waiting: Vec::new(),
            waiting_bytes: 0,
            sent: HashMap::new(),
            in_flight: 0,
            slow_until: None,
        }
    }

    /// Queues or rejects a command. `limit` is set while the log is full.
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

    /// Rejects the queued commands.
    pub(super) fn reject(&mut self, reason: &LeadershipError) {
        self.waiting_bytes = 0;
        for command in self.waiting.drain(..) {
            command.caller.reply(Err(reason.clone()));
        }
    }

    /// Records that the replica has run callbacks since `started`.
    pub(super) fn measure(&mut self, started: Instant) {
        let now = Instant::now();
        if now - started >= SLOW {
            self.slow_until = Some(now);
        }
    }

    /// Records that the Raft group has failed a batch. That, not a callback, held up the next.
    pub(super) fn group_failed(&mut self) {
        self.slow_until = None;
    }

    /// Takes the next batch, unless too many are in flight. Its key ends in `label`.
    pub(super) fn next(&mut self, now: Instant, label: &str) -> Option<Outgoing> {
        while self.in_flight < IN_FLIGHT && !self.waiting.is_empty() {
            let (mut size, mut count) = (0, 0);
            for command in &self.waiting {
                size += command.bytes.len();
                // Always take at least one command. None exceeds the batch size limit.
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
            let expired = batch.extract_if(.., |command| command.until <= now);
            for command in expired {
                let error = match self.slow_until >= Some(command.until) {
                    true => LeadershipError::Unknown,
                    false => LeadershipError::NoQuorum,
                };
                command.caller.reply(Err(error));
            }
            let Some(until) = batch.iter().map(|command| command.until).max() else {
                continue;
            };
            let value = Term::from(Bytes::from(list(&batch)));
            let key = format!("{}{:016x}{label}", self.keys, self.next).into_bytes();
            self.next += 1;
            self.in_flight += 1;
            let callers = batch.into_iter().map(|command| command.caller).collect();
            self.sent.insert(key.clone(), callers);
            return Some(Outgoing { key, value, until });
        }
        None
    }

    /// Whether this key belongs to a pending batch from this node.
    pub(super) fn is_own(&self, key: &[u8]) -> bool {
        self.sent.contains_key(key)
    }

    /// Takes the callers of a batch being applied, in command order. Returns `None` for another
    /// node's batch.
    pub(super) fn applied(&mut self, key: &[u8]) -> Option<Vec<Caller<M>>> {
        self.sent.remove(key)
    }

    /// Records that a batch write completed or failed. Callers still without a reply get the error
    /// `reason`.
    pub(super) fn complete(&mut self, key: &[u8], reason: &LeadershipError) {
        self.in_flight -= 1;
        for caller in self.sent.remove(key).unwrap_or_default() {
            caller.reply(Err(reason.clone()));
        }
    }
}

/// Encodes the commands as a list, stripping each one's version byte.
fn list<M: StateMachine>(batch: &[Waiting<M>]) -> Vec<u8> {
    let mut bytes = vec![131, 108];
    bytes.extend_from_slice(&(batch.len() as u32).to_be_bytes());
    for command in batch {
        bytes.extend_from_slice(command.bytes.get(1..).unwrap_or_default());
    }
    bytes.push(106);
    bytes
}
