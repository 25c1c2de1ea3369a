//! Reads the work that keeps failing on any node.

use serde::Serialize;
use tiebeam_wire::Term;

use super::{FAILING_SCOPE, Rows, text};
use crate::cluster::membership::ClusterHandle;
use crate::term::name::term_of;

/// Field order determines the sort order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct FailingRow {
    kind: Kind,
    /// A child's is that of its supervisor.
    name: String,
    /// A child's ID, or a partition's number.
    id: Option<String>,
    node: String,
    /// `None` unless it is a child.
    supervisor: Option<String>,
    reason: String,
    /// In milliseconds since the Unix epoch.
    since: i64,
    failures: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Singleton,
    Pool,
    Ring,
    Child,
}

#[derive(Default)]
pub(in crate::cluster) struct Counts {
    pub(in crate::cluster) children: usize,
    /// Singletons, pool workers and ring partitions.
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

/// Returns the arguments of `tiebeam discard` for the first work that fails to start with its stored
/// state: a partition of this node, or a child of any.
pub(in crate::cluster) fn unreadable_state(cluster: &ClusterHandle) -> Option<String> {
    let is_flagged = |meta: Term| Some(meta.as_map()?.get_atom("stored_state")?.is_atom("true"));
    let mut names = Vec::new();
    each(cluster, |name, node, meta| {
        if is_flagged(term_of(meta)) == Some(true) {
            names.push((term_of(name), node == cluster.node().name().as_str()));
        }
    });
    let arguments = names
        .iter()
        .filter_map(|(name, is_local)| match name.as_tuple()? {
            [name, id] => Some((argument(name), id.as_integer(), argument(id))),
            [_, name, id, _] if *is_local => Some((argument(name), id.as_integer(), argument(id))),
            _ => None,
        });
    arguments.min().map(|(name, _, id)| format!("{name} {id}"))
}

/// Writes a name or an ID for a shell.
fn argument(term: &Term) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.:/-".contains(&byte);
    let text = match term {
        Term::Integer(number) => return number.to_string(),
        Term::Atom(atom) => Some(atom.as_str()),
        Term::Binary(text) => str::from_utf8(text.as_slice()).ok(),
        _ => None,
    };
    match text.filter(|text| !text.is_empty() && text.bytes().all(is_plain)) {
        Some(text) => text.to_owned(),
        None => format!("'{}'", term.to_string().replace('\'', r"'\''")),
    }
}

pub(super) fn read(cluster: &ClusterHandle) -> Rows<FailingRow> {
    // Defer decoding until the table is unlocked.
    let mut entries = Vec::new();
    each(cluster, |name, node, meta| {
        entries.push((name.to_vec(), node.to_owned(), meta.to_vec()));
    });
    let mut rows: Vec<_> = (entries.into_iter())
        .filter_map(|(name, node, meta)| FailingRow::new(&term_of(&name), node, &term_of(&meta)))
        .collect();
    rows.sort();
    rows.into_iter().collect()
}

/// Visits each name with its node and metadata.
fn each(cluster: &ClusterHandle, mut visit: impl FnMut(&[u8], &str, &[u8])) {
    // The scan visits the names of all scopes.
    if cluster.registry().scope(FAILING_SCOPE).count() > 0 {
        (cluster.registry.table).each_name(FAILING_SCOPE, |name, row| {
            visit(name, row.pid.node.as_str(), &row.meta);
        });
    }
}

impl FailingRow {
    fn new(name: &Term, node: String, metadata: &Term) -> Option<Self> {
        let (kind, name, id) = match name.as_tuple()? {
            [supervisor, id] => (Kind::Child, supervisor, Some(id)),
            [kind, name, slot, _] if kind.is_atom("ring") => (Kind::Ring, name, Some(slot)),
            [kind, name, _, _] if kind.is_atom("pool") => (Kind::Pool, name, None),
            [kind, name, _, _] if kind.is_atom("singleton") => (Kind::Singleton, name, None),
            _ => return None,
        };
        let metadata = metadata.as_map()?;
        let reason = metadata.get_atom("reason")?.as_binary()?;
        let number = |key| metadata.get_atom(key)?.as_integer();
        Some(Self {
            kind,
            name: text(name),
            id: id.map(text),
            node,
            supervisor: (kind == Kind::Child).then(|| text(name)),
            reason: str::from_utf8(reason.as_slice()).ok()?.to_owned(),
            since: number("since")?,
            failures: number("failures")?,
        })
    }
}
