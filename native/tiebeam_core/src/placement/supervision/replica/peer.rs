//! Paced, acknowledged delivery of entries to one peer.
//!
//! Nothing is sent again on a timeout, which would flood a slow peer. An empty probe is sent
//! instead, and its acknowledgement shows that earlier unacknowledged messages were lost. Silence
//! is measured in probes, so that a stall of this node does not count against the peer.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::table::Table;
use super::{Effect, Message};
use crate::identity::NodeName;
use crate::placement::supervision::partition::ChildId;
use crate::time::{Duration, Instant};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Number of unanswered probes after which a write no longer waits for a peer.
pub(super) const WRITE_PROBES: u32 = 4;

/// Number of unanswered probes after which a handoff or a stop no longer waits for a peer.
pub(super) const HANDOFF_PROBES: u32 = 10;

/// Unacknowledged bytes at which sending pauses. Half of a connection's default buffer, which
/// heartbeats and the application share.
pub(super) const WINDOW_BYTES: usize = 512 * 1024;

/// Size at which a message takes no further entry, in bytes. Also the window for repairs, so that
/// a write never waits behind many of them.
const MESSAGE_BYTES: usize = 64 * 1024;

/// Maximum number of queued writes. Beyond it, a comparison of digests replaces the queue.
const MAX_QUEUED: usize = 500_000;

type Key = (u32, ChildId);

#[derive(Debug)]
struct InFlight {
    partition: u32,
    ids: Vec<ChildId>,
    bytes: usize,
}

/// A comparison of digests that awaits the peer's reply.
#[derive(Debug)]
struct Comparison {
    with_tombstones: bool,
    /// The request's position among the sequence numbers, once it is sent.
    sent: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Peer {
    node: NodeName,
    /// The unacknowledged writes, each with its message, or `None` while it is in `writes`.
    unacknowledged: BTreeMap<Key, Option<u64>>,
    writes: VecDeque<Key>,
    /// The partitions to send in full.
    differing: BTreeSet<u32>,
    /// The rest of the partition that is being sent in full.
    repairs: VecDeque<Key>,
    in_flight: BTreeMap<u64, InFlight>,
    bytes_in_flight: usize,
    first_sequence: u64,
    sequence: u64,
    comparison: Option<Comparison>,
    next_probe: Option<Instant>,
    missed_probes: u32,
}

impl Peer {
    pub(super) fn new(node: NodeName, sequence: u64) -> Self {
        Self {
            node,
            unacknowledged: BTreeMap::new(),
            writes: VecDeque::new(),
            differing: BTreeSet::new(),
            repairs: VecDeque::new(),
            in_flight: BTreeMap::new(),
            bytes_in_flight: 0,
            first_sequence: sequence,
            sequence,
            comparison: None,
            next_probe: None,
            missed_probes: 0,
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.next_probe
    }

    pub(super) fn has_missed(&self, probes: u32) -> bool {
        self.missed_probes >= probes
    }

    pub(super) fn assume_responsive(&mut self) {
        self.missed_probes = 0;
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.writes.len() > MAX_QUEUED
    }

    pub(super) fn has_backlog(&self) -> bool {
        !(self.writes.is_empty() && self.repairs.is_empty() && self.differing.is_empty())
    }

    pub(super) fn is_synced(&self) -> bool {
        self.comparison.is_none() && self.in_flight.is_empty() && !self.has_backlog()
    }

    pub(super) fn has_acknowledged(&self, partition: u32, ids: &[ChildId]) -> bool {
        let is_pending = |id: &ChildId| self.unacknowledged.contains_key(&(partition, id.clone()));
        !ids.iter().rev().any(is_pending)
    }

    pub(super) fn has_acknowledged_all(&self, partition: u32) -> bool {
        let mut pending = self.unacknowledged.range((partition, ChildId::from([]))..);
        pending.next().is_none_or(|(key, _)| key.0 != partition)
    }

    /// Turns a partition's pending repair into writes, which a handoff waits for.
    pub(super) fn expedite_repair(&mut self, partition: u32, table: &Table) {
        let is_current = self.repairs.front().is_some_and(|key| key.0 == partition);
        if is_current {
            self.repairs.clear();
        }
        if self.differing.remove(&partition) || is_current {
            for entry in table.entries(partition) {
                self.enqueue(partition, &entry.id);
            }
        }
    }

    pub(super) fn enqueue(&mut self, partition: u32, id: &ChildId) {
        let key = (partition, id.clone());
        if self.unacknowledged.insert(key.clone(), None) != Some(None) {
            self.writes.push_back(key);
        }
    }

    pub(super) fn repair(&mut self, partitions: Vec<u32>) {
        self.differing.extend(partitions);
    }

    pub(super) fn request_digests(&mut self, with_tombstones: bool) {
        let pending = self.comparison.take();
        self.comparison = Some(Comparison {
            with_tombstones: with_tombstones || pending.is_some_and(|c| c.with_tombstones),
            sent: None,
        });
    }

    pub(super) fn on_digests_reply(&mut self, with_tombstones: bool) {
        self.comparison
            .take_if(|pending| with_tombstones || !pending.with_tombstones);
    }

    /// Returns the partition whose entries were acknowledged, if any.
    pub(super) fn on_ack(&mut self, sequence: u64) -> Option<u32> {
        if !(self.first_sequence..=self.sequence).contains(&sequence) {
            return None;
        }
        self.missed_probes = 0;
        let Some(message) = self.in_flight.remove(&sequence) else {
            self.retry_before(sequence);
            return None;
        };
        self.bytes_in_flight -= message.bytes;
        for id in message.ids {
            let key = (message.partition, id);
            if self.unacknowledged.get(&key) == Some(&Some(sequence)) {
                self.unacknowledged.remove(&key);
            }
        }
        Some(message.partition)
    }

    fn retry_before(&mut self, sequence: u64) {
        let newer = self.in_flight.split_off(&sequence);
        for lost in core::mem::replace(&mut self.in_flight, newer).into_values() {
            self.bytes_in_flight -= lost.bytes;
            for id in &lost.ids {
                self.enqueue(lost.partition, id);
            }
        }
        if let Some(comparison) = &mut self.comparison {
            comparison.sent.take_if(|sent| *sent < sequence);
        }
    }

    pub(super) fn probe(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.next_probe.take_if(|at| *at <= now).is_some() {
            self.missed_probes = self.missed_probes.saturating_add(1);
            self.sequence += 1;
            let probe = Message::Merge(self.sequence, 0, Vec::new());
            effects.push(Effect::Send(self.node.clone(), probe));
        }
    }

    /// Sends as much as the window allows.
    pub(super) fn flush(&mut self, now: Instant, table: &Table, effects: &mut Vec<Effect>) {
        while self.bytes_in_flight < WINDOW_BYTES
            && let Some(message) = self.next_message(table)
        {
            effects.push(Effect::Send(self.node.clone(), message));
        }
        // Queued writes would show as differences.
        if let Some(comparison) = &mut self.comparison
            && comparison.sent.is_none()
            && self.writes.is_empty()
        {
            comparison.sent = Some(self.sequence);
            let request = Message::SyncRequest(table.digests(comparison.with_tombstones));
            effects.push(Effect::Send(self.node.clone(), request));
        }
        if self.is_synced() {
            (self.next_probe, self.missed_probes) = (None, 0);
        } else {
            self.next_probe.get_or_insert(now + PROBE_INTERVAL);
        }
    }

    fn next_message(&mut self, table: &Table) -> Option<Message> {
        let is_write = !self.writes.is_empty();
        if !is_write && self.bytes_in_flight >= MESSAGE_BYTES {
            return None;
        }
        while !is_write && self.repairs.is_empty() {
            let partition = self.differing.pop_first()?;
            let entries = table.entries(partition);
            self.repairs
                .extend(entries.map(|entry| (partition, entry.id.clone())));
        }
        let queue = if is_write {
            &mut self.writes
        } else {
            &mut self.repairs
        };
        let partition = queue.front()?.0;
        self.sequence += 1;
        let (mut ids, mut entries, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < MESSAGE_BYTES
            && queue.front().is_some_and(|key| key.0 == partition)
            && let Some(key) = queue.pop_front()
        {
            let entry = table.get(partition, &key.1);
            bytes += entry.map_or(key.1.len(), |entry| entry.size());
            entries.extend(entry.cloned());
            ids.push(key.1.clone());
            if is_write {
                self.unacknowledged.insert(key, Some(self.sequence));
            }
        }
        self.bytes_in_flight += bytes;
        self.in_flight.insert(
            self.sequence,
            InFlight {
                partition,
                ids,
                bytes,
            },
        );
        Some(Message::Merge(self.sequence, partition, entries))
    }
}
