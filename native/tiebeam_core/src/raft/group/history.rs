//! Moves the local replica from the history of one Raft group to that of another.
//!
//! | event | the replica | watches | state machines |
//! |---|---|---|---|
//! | its group yields or ends | is emptied | all end | start over with their watch |
//! | a forced group supersedes it | stays until that group's snapshot arrives | end if one of their keys is undone | reload, unless the snapshot only adds to their keys |
//!
//! A forced group starts from the replica of one node, so another node may have applied changes
//! that it lacks. A watch cannot report their reversal, because its revisions only rise. Nor
//! does a dynamic supervisor reload its children while it holds their partitions.

pub(super) mod snapshots;

use alloc::vec::Vec;

use super::Timer;
use super::api::position::{LogIndex, Revision};
use super::api::report::Report;
use super::client::{Client, holder_node, is_singleton};
use super::state::context::Context;
use super::storage::machine_copy::MachineCopy;
use crate::raft::backup::{is_child_key, reset_key};
use crate::raft::fsm::{Kind, Machine};
use snapshots::install;

/// Empties the replica and ends its watches, before it follows an unrelated log from the start.
pub(crate) fn clear_replica(cx: &mut Context, client: &mut Client) {
    cx.logged.clear();
    cx.copy.watches.end_if(|_prefix| true);
    cx.copy.applied = LogIndex(0);
    install(cx, client, Machine::new(), LogIndex(0));
    cx.timers.cancel(&Timer::Tick);
    client.serve_reads(cx);
}

/// Prepares the session and the watches for `next`, which is another Raft group's snapshot at
/// `index`.
pub(crate) fn prepare_foreign_snapshot(
    cx: &mut Context,
    client: &mut Client,
    next: &Machine,
    index: LogIndex,
) {
    let undone = cx.copy.undone_keys(next);
    if has_undone_children(cx, next, &undone) {
        client.abandon_session(cx);
    }
    let reports = &mut cx.ready.reports;
    cx.copy.leave_history(next, index, &undone, reports);
}

/// Whether this node holds a partition, and `next` may lack a change that it has seen to a
/// supervised child.
fn has_undone_children(cx: &Context, next: &Machine, undone: &[Vec<u8>]) -> bool {
    let before = &cx.copy.machine;
    let holds_partition = before.claims().iter().any(|(kind, name, claim)| {
        kind == Kind::Singleton
            && !is_singleton(kind, name)
            && holder_node(&claim.value).is_some_and(|(node, _)| node == cx.node)
    });
    // A missing child may also have been terminated later, but its owner would run it forever.
    let is_missing = |key: &[u8]| is_child_key(key) && next.store().get(key).is_none();
    holds_partition
        && (before.store().list(&[]).any(|(key, _)| is_missing(key))
            || undone.iter().any(|key| is_child_key(key)))
}

impl MachineCopy {
    /// Ends the watches of `undone` keys, and rewinds the replica to `index`.
    ///
    /// A state machine gets the deletion of its `reset` key, and reloads. It could not tell an
    /// undone command from one that a snapshot of its own covers, as both are deleted keys. It is
    /// spared the replay, which delays its queries, if `next` only adds to its keys.
    fn leave_history(
        &mut self,
        next: &Machine,
        index: LogIndex,
        undone: &[Vec<u8>],
        reports: &mut Vec<Report>,
    ) {
        let revision = index.min_revision().max(Revision(next.applied()));
        let is_rewound = revision <= self.revision();
        let has_undone_key = |prefix: &[u8]| {
            let first = undone.partition_point(|key| key.as_slice() < prefix);
            undone.get(first).is_some_and(|key| key.starts_with(prefix))
        };
        self.watches
            .end_if(|prefix| is_rewound || reset_key(prefix).is_none() && has_undone_key(prefix));
        self.applied = self.applied.min(index);
        let is_extended = |prefix: &[u8]| {
            let mut known = self.machine.store().list(prefix);
            !has_undone_key(prefix) && known.all(|(key, it)| next.store().get(key) == Some(it))
        };
        reports.extend(self.watches.iter().filter_map(|(watch, prefix)| {
            Some(Report::Watched {
                watch,
                key: reset_key(prefix).filter(|_| !is_extended(prefix))?,
                stored: None,
                revision: revision.0,
            })
        }));
    }

    /// The keys whose latest change here is missing from `next`, in ascending order.
    ///
    /// Once `next` has later commands, a missing key may have been deleted by one of them. Its
    /// watches then get that deletion, as they get a later put.
    fn undone_keys(&self, next: &Machine) -> Vec<Vec<u8>> {
        let (before, after) = (self.machine.store(), next.store());
        let reverted = after.list(&[]).filter(|&(key, stored)| {
            Revision(stored.revision) <= self.revision() && before.get(key) != Some(stored)
        });
        let has_later_commands = next.applied() > self.machine.applied();
        let removed = before
            .list(&[])
            .filter(|(key, _)| !has_later_commands && after.get(key).is_none());
        let mut keys: Vec<Vec<u8>> = reverted.chain(removed).map(|it| it.0.to_vec()).collect();
        keys.sort_unstable();
        keys
    }
}
