//! Snapshots of the machine: this node writes its own, and takes over those of the leader.

use super::Group;
use super::report::Stopped;
use crate::leadership::consensus::Consensus;
use crate::leadership::entry::{Entry, Index, Payload};
use crate::leadership::machine::Machine;
use crate::leadership::replica::{Fault, Replica};
use crate::leadership::snapshot::Snapshot;

/// The fewest bytes of log between two snapshots. So much is read back at a start, and sent to a member that was away.
const MIN_LOG_BYTES: usize = 2 * 1024 * 1024;

/// The bytes that count for an entry besides its command.
const ENTRY_BYTES: usize = 64;

/// The most keys and claims of a small machine, which is copied in less than a millisecond.
const SMALL: usize = 250;

/// The most keys of a store that stays in the caches of the processor.
const CACHED_KEYS: usize = 4096;

/// An upper bound for the bytes of the entries that one step applies.
const STEP_BYTES: usize = 256 * 1024;

/// The part of the log that no snapshot stands for yet.
#[derive(Debug, Default)]
pub(super) struct Logged {
    bytes: usize,
    /// The length of the last snapshot: a shorter log is not worth another one.
    snapshot: usize,
    /// The group whose log made the present machine.
    group: Option<u64>,
}

/// Returns the most entries that a short step applies to a store of so many keys. Among 100,000 keys, 32 take about a fifth of a
/// millisecond.
fn few_entries(keys: usize) -> Index {
    if keys <= CACHED_KEYS { 96 } else { 32 }
}

impl Group {
    /// Whether the next step may take long, because it writes the whole machine, builds a new one, or applies, sends or
    /// drops much of the log. A node that leaves drops all of it.
    pub fn is_long(&self) -> bool {
        if self.fresh {
            let restored = &self.stored.restored;
            return restored.snapshot.is_some() || restored.entries.len() > SMALL;
        }
        let keys = self.copy.machine.store().len();
        let large = || keys + self.copy.machine.claims().count() > SMALL;
        let long = |engine: &Replica| engine.is_long() || engine.unapplied() > few_entries(keys);
        let snapshots = self.logged.bytes + STEP_BYTES >= self.next_snapshot();
        self.engine.as_ref().is_some_and(long) || snapshots && large() || self.leaving()
    }

    /// The length of the log at which the next snapshot is taken.
    fn next_snapshot(&self) -> usize {
        MIN_LOG_BYTES.max(self.logged.snapshot)
    }

    /// Counts an applied entry, and takes a snapshot when the log is long enough.
    pub(super) fn logged(&mut self, entry: &Entry) {
        self.logged.group = self.group();
        self.logged.bytes += ENTRY_BYTES
            + match &entry.payload {
                Payload::Command(command) => command.len(),
                Payload::Noop | Payload::Configuration(_) => 0,
            };
        if self.logged.bytes < self.next_snapshot() {
            return;
        }
        let state = self.copy.machine.encode();
        (self.logged.bytes, self.logged.snapshot) = (0, state.len());
        if let Some(engine) = &mut self.engine {
            engine.compact(self.now, state.into());
        }
    }

    /// Replaces the machine by that of a snapshot, and reports the differences as if they had happened one by one.
    pub(super) fn restore(&mut self, snapshot: &Snapshot) {
        let machine = match Machine::decode(&snapshot.state) {
            Ok(mut machine) => {
                machine.switch(self.switched);
                machine
            }
            Err(error) => return self.stop(Stopped::Unreadable(error)),
        };
        if self.logged.group == self.group()
            && let Some(index) = lost(&self.copy.machine, &machine)
            && let Some((leader, _)) = self.leader()
        {
            return self.stop(Stopped::Fault(Fault::Diverged { index, leader }));
        }
        self.logged = Logged {
            bytes: 0,
            snapshot: snapshot.state.len(),
            group: self.group(),
        };
        let changes = self.copy.replace(machine, snapshot.index);
        for change in &changes {
            self.copy.report(change, &mut self.ready.reports);
        }
        self.settle_unseen();
        for change in changes {
            self.on_change(change);
        }
        self.schedule_tick();
        self.answer_reads();
    }
}

/// The first entry whose effect `before` has and `after` must have lost, although `after` is later. Revisions of keys
/// and tokens of claims only grow, and one entry does one thing, so an older one in `after`, or another value under the
/// same one, proves a loss. A key or claim that is missing in `after` proves nothing, because it may have been removed.
fn lost(before: &Machine, after: &Machine) -> Option<Index> {
    let keys = before.store().list(&[]).filter_map(|(key, had)| {
        let has = after.store().get(key)?;
        let follows = has == had || has.revision > had.revision;
        (!follows).then_some(had.revision)
    });
    let claims = before.claims().iter().filter_map(|(kind, name, had)| {
        let has = after.claims().get(kind, name)?;
        (has.token < had.token).then_some(had.token)
    });
    keys.chain(claims).min()
}
