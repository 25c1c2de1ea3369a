//! Paced, acknowledged delivery of entries to one peer.
//!
//! Nothing is sent again on a timeout, which would flood a slow peer. An empty probe is sent
//! instead, and its acknowledgement shows that earlier unacknowledged messages were lost. Silence
//! is measured in probes, so that a stall of this node does not count against the peer.

mod comparison;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::signal::Signal;
use super::table::{Key, Table};
use super::unsent_entries::{History, Repair};
use super::{Effect, Entry, Message};
use crate::dynamic_supervisor::partition::ChildId;
use crate::identity::NodeName;
use crate::time::{Duration, Instant};
use comparison::{Comparison, Handshake};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Number of unanswered probes after which a write no longer waits for a peer.
pub(super) const WRITE_PROBES: u32 = 4;

/// Number of unanswered probes after which a handoff or a stop no longer waits for a peer.
pub(super) const HANDOFF_PROBES: u32 = 10;

/// Unacknowledged bytes at which sending pauses. Half of a connection's default buffer, which
/// heartbeats and the application share.
pub(super) const WINDOW_BYTES: usize = 512 * 1024;

/// Size at which a message takes no further entry, in bytes. Also the window for repairs and the
/// history, so that a write never waits behind much of them.
const MESSAGE_BYTES: usize = 64 * 1024;

/// Maximum number of queued writes. Beyond it, a comparison of digests replaces the queue.
const MAX_QUEUED: usize = 500_000;

/// What a peer may be sent now, apart from writes and repairs.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clearance {
    pub(super) digests: bool,
    pub(super) history: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Write,
    Signal(Signal),
    Repair,
    History,
}

#[derive(Debug)]
struct InFlight {
    kind: Kind,
    partition: u32,
    ids: Vec<ChildId>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Peer {
    node: NodeName,
    /// The unacknowledged writes, each with its message, or `None` while it is in `writes`.
    unacknowledged: BTreeMap<Key, Option<u64>>,
    writes: VecDeque<Key>,
    /// The writes with states that exceed the window. They go last, so that they delay no other.
    large_writes: VecDeque<Key>,
    signals: BTreeSet<Signal>,
    repair: Repair,
    history: Option<History>,
    in_flight: BTreeMap<u64, InFlight>,
    bytes_in_flight: usize,
    first_sequence: u64,
    sequence: u64,
    next_probe: Option<Instant>,
    missed_probes: u32,
    /// The table's position when the peer's last message arrived.
    last_heard: u64,
    comparison: Option<Comparison>,
    handshake: Handshake,
    /// Until it is known what the peer lacks, the partitions that handoffs have sent it.
    expedited: Option<BTreeSet<u32>>,
    /// The partitions that differed in a check that the peer was asked to repeat.
    unconfirmed: Option<BTreeSet<u32>>,
    /// The partitions in which the handshake has found only the tombstones to differ.
    differing_tombstones: BTreeSet<u32>,
}

impl Peer {
    pub(super) fn new(node: NodeName, sequence: u64) -> Self {
        Self {
            node,
            unacknowledged: BTreeMap::new(),
            writes: VecDeque::new(),
            large_writes: VecDeque::new(),
            signals: BTreeSet::new(),
            repair: Repair::default(),
            history: None,
            in_flight: BTreeMap::new(),
            bytes_in_flight: 0,
            first_sequence: sequence,
            sequence,
            next_probe: None,
            missed_probes: 0,
            last_heard: 0,
            comparison: None,
            handshake: Handshake::Idle,
            expedited: None,
            unconfirmed: None,
            differing_tombstones: BTreeSet::new(),
        }
    }

    pub(super) fn begin_handshake(&mut self) {
        self.expedited = Some(BTreeSet::new());
        self.request_digests(true);
    }

    /// Whether a handshake is under way.
    pub(super) fn is_joining(&self) -> bool {
        self.expedited.is_some() || self.handshake != Handshake::Idle
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.next_probe
    }

    pub(super) fn has_missed(&self, probes: u32) -> bool {
        self.missed_probes >= probes
    }

    pub(super) fn on_heard(&mut self, table: &Table) {
        self.last_heard = table.position();
    }

    /// The table's position up to which the peer has all changes. Each writer knows that exactly
    /// for its own.
    pub(super) fn received(&self, table: &Table) -> u64 {
        let pending = self.unacknowledged.keys();
        let before = pending.filter_map(|key| table.position_of(key)?.checked_sub(1));
        before.fold(self.last_heard, u64::min)
    }

    pub(super) fn assume_responsive(&mut self) {
        self.missed_probes = 0;
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.writes.len() > MAX_QUEUED
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.has_writes() || !self.repair.is_empty() || self.history.is_some()
    }

    fn has_writes(&self) -> bool {
        !self.writes.is_empty() || !self.large_writes.is_empty()
    }

    /// Whether the peer has confirmed all changes to children. It may still lack old tombstones.
    pub(super) fn has_children(&self) -> bool {
        let is_sent = !self.has_writes() && self.repair.is_empty();
        let is_acknowledged = !self.awaits(Kind::Write) && !self.awaits(Kind::Repair);
        self.comparison.is_none() && is_sent && is_acknowledged
    }

    pub(super) fn is_synced(&self) -> bool {
        self.comparison.is_none() && self.in_flight.is_empty() && !self.has_backlog()
    }

    fn awaits(&self, kind: Kind) -> bool {
        self.in_flight.values().any(|message| message.kind == kind)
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
        let expedited = self.expedited.as_mut();
        let may_differ = expedited.is_some_and(|sent| sent.insert(partition));
        if self.repair.remove(partition) || may_differ {
            for (_, id) in table.repair_keys(partition) {
                self.enqueue(partition, &id);
            }
        }
    }

    pub(super) fn enqueue(&mut self, partition: u32, id: &ChildId) {
        let key = (partition, id.clone());
        if self.unacknowledged.insert(key.clone(), None) != Some(None) {
            self.writes.push_back(key);
        }
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        self.signals.insert(signal);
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
        if message.kind == Kind::Signal(Signal::ChildrenSent) {
            self.send_latest_tombstones();
        }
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
            if let Kind::Signal(signal) = lost.kind {
                self.signal(signal);
            }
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
    pub(super) fn flush(
        &mut self,
        now: Instant,
        table: &Table,
        clearance: Clearance,
        effects: &mut Vec<Effect>,
    ) {
        self.send_all(Kind::Write, WINDOW_BYTES, table, effects);
        // Writes go first, and queued ones would show as differences.
        if !self.has_writes() {
            self.send_all(Kind::Repair, MESSAGE_BYTES, table, effects);
            self.finish_repair();
            if let Some(comparison) = &mut self.comparison
                && comparison.sent.is_none()
                && clearance.digests
            {
                let request = comparison.send(self.sequence, table);
                effects.push(Effect::Send(self.node.clone(), request));
            }
            if clearance.history {
                self.send_all(Kind::History, MESSAGE_BYTES, table, effects);
                self.finish_history();
            }
        }
        while let Some(signal) = self.signals.pop_first() {
            let message = InFlight {
                kind: Kind::Signal(signal),
                partition: signal.partition(),
                ids: Vec::new(),
                bytes: 0,
            };
            self.send(message, Vec::new(), effects);
        }
        if self.is_synced() {
            (self.next_probe, self.missed_probes) = (None, 0);
        } else {
            self.next_probe.get_or_insert(now + PROBE_INTERVAL);
        }
    }

    fn finish_repair(&mut self) {
        let is_open = self.handshake == Handshake::Repairing || self.repair.has_covered_any();
        if !is_open || !self.repair.is_empty() || self.awaits(Kind::Repair) {
            return;
        }
        self.repair.forget_sent();
        if self.handshake == Handshake::Repairing {
            self.handshake = Handshake::Idle;
            self.signal(Signal::ChildrenSent);
        }
    }

    fn finish_history(&mut self) {
        if self.history.as_ref().is_some_and(History::is_empty) && !self.awaits(Kind::History) {
            self.history = None;
            self.signal(Signal::HistorySent);
        }
    }

    fn send_all(&mut self, kind: Kind, window: usize, table: &Table, effects: &mut Vec<Effect>) {
        while self.bytes_in_flight < window {
            let queue = match kind {
                Kind::Write => Some(self.next_writes(table)),
                Kind::Repair => self.repair.next_keys(table),
                Kind::History => self.history.as_mut().and_then(|it| it.next_keys(table)),
                Kind::Signal(_) => None,
            };
            let Some((message, entries)) = queue.and_then(|keys| take_batch(kind, keys, table))
            else {
                return;
            };
            self.send(message, entries, effects);
        }
    }

    fn next_writes(&mut self, table: &Table) -> &mut VecDeque<Key> {
        while self.writes.front().is_some_and(|key| is_large(key, table)) {
            self.large_writes.extend(self.writes.pop_front());
        }
        match self.writes.is_empty() {
            true => &mut self.large_writes,
            false => &mut self.writes,
        }
    }

    /// Sends entries that are not stored here, and so cannot be repeated.
    pub(super) fn send_once(
        &mut self,
        partition: u32,
        entries: Vec<Entry>,
        effects: &mut Vec<Effect>,
    ) {
        let message = InFlight {
            kind: Kind::Repair,
            partition,
            ids: Vec::new(),
            bytes: entries.iter().map(Entry::size).sum(),
        };
        self.send(message, entries, effects);
    }

    fn send(&mut self, message: InFlight, entries: Vec<Entry>, effects: &mut Vec<Effect>) {
        self.sequence += 1;
        if message.kind == Kind::Write {
            for id in &message.ids {
                let key = (message.partition, id.clone());
                self.unacknowledged.insert(key, Some(self.sequence));
            }
        }
        let merge = Message::Merge(self.sequence, message.partition, entries);
        effects.push(Effect::Send(self.node.clone(), merge));
        self.bytes_in_flight += message.bytes;
        self.in_flight.insert(self.sequence, message);
    }
}

fn is_large((partition, id): &Key, table: &Table) -> bool {
    let entry = table.get(*partition, id);
    entry.is_some_and(|entry| entry.size() > WINDOW_BYTES)
}

/// Removes the keys of one message from the front of a queue.
fn take_batch(
    kind: Kind,
    queue: &mut VecDeque<Key>,
    table: &Table,
) -> Option<(InFlight, Vec<Entry>)> {
    let mut message = InFlight {
        kind,
        partition: queue.front()?.0,
        ids: Vec::new(),
        bytes: 0,
    };
    let mut entries = Vec::new();
    while message.bytes < MESSAGE_BYTES
        && queue.front().is_some_and(|key| key.0 == message.partition)
        && (message.ids.is_empty() || !queue.front().is_some_and(|key| is_large(key, table)))
        && let Some((partition, id)) = queue.pop_front()
    {
        let entry = table.get(partition, &id);
        message.bytes += entry.map_or(id.len(), Entry::size);
        entries.extend(entry.cloned());
        message.ids.push(id);
    }
    Some((message, entries))
}
