//! Reads the work that keeps failing on any node, or did so on one that has just crashed.

use serde::Serialize;
use tiebeam_core::health::failing::{self, Failure, Kind, Row, printable};
use tiebeam_wire::Term;

use super::{FAILING_SCOPE, MAX_ROWS, Rows, text};
use crate::cluster::membership::ClusterHandle;
use crate::term::name::term_of;

/// See [`Row`].
#[derive(Debug, Serialize)]
pub(super) struct FailingRow {
    kind: &'static str,
    name: String,
    id: Option<String>,
    node: String,
    /// `None` unless it is a child.
    supervisor: Option<String>,
    reason: String,
    since: i64,
    failures: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    nodes: Option<usize>,
}

#[derive(Default)]
pub(in crate::cluster) struct Counts {
    pub(in crate::cluster) children: usize,
    /// Singletons, pool workers, ring partitions and state machine replicas.
    pub(in crate::cluster) work: usize,
}

pub(in crate::cluster) fn count(cluster: &ClusterHandle) -> Counts {
    let mut counts = Counts::default();
    each(cluster, |name, _, _| match name {
        [131, b'h', 4, ..] => counts.work += 1,
        _ => counts.children += 1,
    });
    counts
}

/// Whether a child of any supervisor fails because its node lacks its code.
pub(in crate::cluster) fn has_missing_code(cluster: &ClusterHandle) -> bool {
    let is_flagged = |meta: Term| Some(meta.as_map()?.get_atom("missing_code")?.is_atom("true"));
    let mut is_missing = false;
    each(cluster, |_, _, meta| {
        is_missing = is_missing || is_flagged(term_of(meta)) == Some(true);
    });
    is_missing
}

/// Returns the work that fails to start with its stored state.
pub(in crate::cluster) fn unreadable(cluster: &ClusterHandle) -> Vec<Failure> {
    read(cluster)
        .into_iter()
        .filter(|it| it.has_state)
        .collect()
}

pub(super) fn read(cluster: &ClusterHandle) -> Vec<Failure> {
    // Defer decoding until the table is unlocked.
    let mut entries = Vec::new();
    each(cluster, |name, node, meta| {
        entries.push((name.to_vec(), node.to_owned(), meta.to_vec()));
    });
    (entries.into_iter())
        .filter_map(|(name, node, meta)| parse(&term_of(&name), node, &term_of(&meta)))
        .collect()
}

pub(super) fn rows(failures: &[Failure]) -> Rows<FailingRow> {
    let (count, rows) = failing::rows(failures, MAX_ROWS);
    let row = |Row { failure, spread }| FailingRow {
        kind: failure.kind.name(),
        supervisor: (failure.kind == Kind::Child).then(|| failure.name.clone()),
        name: failure.name,
        id: failure.id,
        node: failure.node,
        reason: failure.reason,
        since: failure.since,
        failures: failure.failures,
        partitions: spread.map(|(partitions, _)| partitions),
        nodes: spread.map(|(_, nodes)| nodes),
    };
    let list = rows.into_iter().map(row).collect();
    Rows { count, list }
}

/// Visits each name with its node and metadata.
fn each(cluster: &ClusterHandle, mut visit: impl FnMut(&[u8], &str, &[u8])) {
    // The scan visits the names of all scopes.
    if cluster.registry().scope(FAILING_SCOPE).count() > 0 {
        (cluster.registry.table).each_name(FAILING_SCOPE, |name, row| {
            visit(name, row.pid.node.as_str(), &row.meta);
        });
    }
    for entry in cluster.core_status().orphaned_failures.iter() {
        visit(entry.key.name(), entry.node.as_str(), &entry.meta);
    }
}

pub(super) fn parse(name: &Term, node: String, metadata: &Term) -> Option<Failure> {
    let (kind, name, id) = match name.as_tuple()? {
        [supervisor, id] => (Kind::Child, supervisor, Some(id)),
        [kind, name, slot, _] if kind.is_atom("ring") => (Kind::Ring, name, Some(slot)),
        [kind, name, _, _] if kind.is_atom("pool") => (Kind::Pool, name, None),
        [kind, name, _, _] if kind.is_atom("singleton") => (Kind::Singleton, name, None),
        [kind, name, _, _] if kind.is_atom("state_machine") => (Kind::StateMachine, name, None),
        _ => return None,
    };
    let metadata = metadata.as_map()?;
    let reason = metadata.get_atom("reason")?.as_binary()?;
    let number = |key| metadata.get_atom(key)?.as_integer();
    Some(Failure {
        kind,
        name: text(name),
        id: id.map(text),
        node,
        reason: printable(reason.as_slice()),
        since: number("since")?,
        failures: number("failures")?,
        has_state: (metadata.get_atom("stored_state")).is_some_and(|it| it.is_atom("true")),
    })
}
