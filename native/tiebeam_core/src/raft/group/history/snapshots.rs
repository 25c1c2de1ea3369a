//! Takes snapshots of the state machine, and installs those from the leader.

use super::prepare_foreign_snapshot;
use crate::raft::engine::entry::{Entry, Index, Payload};
use crate::raft::engine::replica::{Fault, Replica};
use crate::raft::engine::snapshot::Snapshot;
use crate::raft::fsm::Machine;
use crate::raft::group::Group;
use crate::raft::group::api::position::LogIndex;
use crate::raft::group::api::report::Stopped;
use crate::raft::group::bootstrap::Stage;
use crate::raft::group::client::Client;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::MemberStep;
use crate::raft::group::state::{Departure, Flow};

/// Minimum log growth between snapshots, in bytes. This much may be replayed on startup, or sent to
/// a returning member.
const MIN_LOG_BYTES: usize = 2 * 1024 * 1024;

/// Maximum log growth between snapshots, in bytes. The log is held in memory beside the state
/// machine and its snapshot.
const MAX_LOG_BYTES: usize = 24 * 1024 * 1024;

/// Overhead counted per entry, in bytes.
const ENTRY_BYTES: usize = 64;

/// Maximum number of keys and claims in a small state machine, which can be copied in under a
/// millisecond.
const SMALL: usize = 250;

/// Maximum number of keys in a store that fits the CPU caches.
const CACHED_KEYS: usize = 4096;

/// Allowance for the entries that a follower receives and applies in the same step, in bytes. A
/// larger message is [long](crate::Event::is_long) by itself.
const MESSAGE_BYTES: usize = 32 * 1024;

/// Tracks log growth since the last snapshot.
#[derive(Debug, Default)]
pub(crate) struct Logged {
    bytes: usize,
    /// Size of the last snapshot. A smaller log is not worth compacting.
    snapshot: usize,
    /// The Raft group whose log produced the current state.
    group: Option<u64>,
    /// Replaces [`MIN_LOG_BYTES`] in a simulation.
    min_bytes: Option<usize>,
}

impl Logged {
    /// Whether the current state comes from the log of a Raft group other than `group`.
    pub(crate) fn is_of_other_group(&self, group: u64) -> bool {
        self.group.is_some_and(|own| own != group)
    }

    pub(crate) fn clear(&mut self) {
        *self = Self {
            min_bytes: self.min_bytes,
            ..Self::default()
        };
    }

    /// Log size that triggers the next snapshot, in bytes.
    fn next_snapshot(&self) -> usize {
        let min_bytes = self.min_bytes.unwrap_or(MIN_LOG_BYTES);
        min_bytes.max(self.snapshot.min(MAX_LOG_BYTES))
    }
}

/// Maximum number of entries that a short step applies to a store of this size. With 100,000 keys,
/// 32 entries take about 0.2 ms.
fn max_entries_per_step(keys: usize) -> Index {
    if keys <= CACHED_KEYS { 96 } else { 32 }
}

/// How much an entry counts towards the next snapshot.
fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Command(command) => ENTRY_BYTES + command.len(),
        Payload::Noop | Payload::Configuration(_) => ENTRY_BYTES,
    }
}

impl Group {
    /// Whether the next step may be slow, because it encodes or rebuilds the state machine, or
    /// applies, sends or drops much of the log. A leaving node may free many claims.
    pub fn is_long(&self) -> bool {
        if self.fresh {
            let Some(Stage::Resuming { stored, .. }) = self.state.stage() else {
                return false;
            };
            return stored.restored.snapshot.is_some() || stored.restored.entries.len() > SMALL;
        }
        let keys = self.cx.copy.machine.store().len();
        let large = || keys + self.cx.copy.machine.claims().count() > SMALL;
        let long = |engine: &Replica| {
            engine.is_long()
                || engine.unapplied() > max_entries_per_step(keys)
                || self.may_snapshot(engine) && large()
        };
        // The rest of a leave is brief, and must be: a leader that changes threads for each message
        // falls behind on a busy host, and is deposed before it has handed over.
        let frees_many_claims = self.state.is_leaving()
            && self.client.has_session()
            && self.cx.copy.machine.claims().count() > SMALL;
        self.state.member().is_some_and(|me| long(&me.engine))
            || frees_many_claims
            || self.client.has_long_lists()
    }

    /// Whether the next step may apply enough entries to trigger a snapshot.
    fn may_snapshot(&self, engine: &Replica) -> bool {
        let unapplied: usize = engine.undelivered().map(entry_bytes).sum();
        self.cx.logged.bytes + unapplied + MESSAGE_BYTES >= self.cx.logged.next_snapshot()
    }

    /// See [`Cluster::shrink_store`](crate::Cluster::shrink_store).
    pub(crate) fn shrink_store(&mut self, store_bytes: usize, log_bytes: usize) {
        self.cx.copy.machine.set_store_capacity(store_bytes);
        self.cx.logged.min_bytes = Some(log_bytes);
    }
}

impl MemberStep<'_> {
    /// Counts an applied entry, and takes a snapshot when the log is long enough.
    pub(crate) fn logged(&mut self, entry: &Entry) {
        self.cx.logged.group = Some(self.me.group());
        self.cx.logged.bytes += entry_bytes(entry);
        if self.cx.logged.bytes < self.cx.logged.next_snapshot() {
            return;
        }
        let machine = &self.cx.copy.machine;
        let length = machine.encoded_len();
        (self.cx.logged.bytes, self.cx.logged.snapshot) = (0, length);
        let encode = || machine.encode_shared();
        self.me.engine.compact_with(self.cx.now, length, encode);
    }

    /// Restores the state machine from a snapshot, and reports the differences as individual
    /// changes.
    pub(crate) fn restore(&mut self, snapshot: &Snapshot) -> Flow {
        let machine = match Machine::decode(&snapshot.state) {
            Ok(machine) => machine,
            Err(error) => return Flow::Break(Departure::Stopped(Stopped::Unreadable(error))),
        };
        if self.cx.logged.group == Some(self.me.group())
            && let Some(index) = lost(&self.cx.copy.machine, &machine)
            && let Some((leader, _)) = self.me.leader(self.cx)
        {
            let fault = Fault::Diverged { index, leader };
            return Flow::Break(Departure::Stopped(Stopped::Fault(fault)));
        }
        let index = LogIndex(snapshot.index);
        if self.cx.logged.is_of_other_group(self.me.group()) {
            prepare_foreign_snapshot(self.cx, self.client, &machine, index);
        }
        self.cx.logged = Logged {
            bytes: 0,
            snapshot: snapshot.state.len(),
            group: Some(self.me.group()),
            ..self.cx.logged
        };
        install(self.cx, self.client, machine, index);
        self.me.schedule_tick(self.cx);
        self.serve_reads();
        Flow::Continue(())
    }
}

/// Returns the first entry whose effect is in `before` but was provably lost from the later state
/// `after`.
///
/// Revisions and tokens only increase, and each entry makes one change, so a lower one in `after`,
/// or a different value at the same revision, proves a loss. A key or claim missing from `after`
/// proves nothing, because it may have been removed.
fn lost(before: &Machine, after: &Machine) -> Option<Index> {
    let keys = before.store().list(&[]).filter_map(|(key, old)| {
        let new = after.store().get(key)?;
        let follows = new == old || new.revision > old.revision;
        (!follows).then_some(old.revision)
    });
    let claims = before.claims().iter().filter_map(|(kind, name, old)| {
        let new = after.claims().get(kind, name)?;
        (new.token < old.token).then_some(old.token)
    });
    keys.chain(claims).min()
}

pub(crate) fn install(
    cx: &mut Context,
    client: &mut Client,
    mut machine: Machine,
    index: LogIndex,
) {
    machine.switch(cx.mutations);
    machine.set_store_capacity(cx.copy.machine.store().capacity());
    let offset = cx.copy.revision_offset();
    let changes = cx.copy.replace(machine, index);
    for change in &changes {
        cx.copy.report(change, &mut cx.ready.reports);
    }
    if !client.is_replaying(cx) {
        client.settle_unseen(cx);
        // The snapshot covers an advance.
        if cx.copy.revision_offset() > offset {
            client.raise_token_floor(cx.copy.revision());
        }
        for change in changes {
            client.on_change(cx, change);
        }
    }
}
