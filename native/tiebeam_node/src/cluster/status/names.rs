//! Search and pagination over names, locks and all kinds of work.

use std::collections::{BTreeSet, BinaryHeap, HashMap};

use serde::{Deserialize, Serialize};
use tiebeam_core::health::failing::Kind as Failing;
use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::search::Query;
use tiebeam_wire::{Atom, Term};

use super::inventory::{is_reservation, slot_of};
use super::{CHILDREN_SCOPE, MAX_ROWS, failing, is_internal, machines, text};
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::replica::holder;
use crate::cluster::registry::{DEFAULT_SCOPE, STRONG_SCOPE};
use crate::term::name::term_of;

const PAGE_SIZE: usize = 25;

/// One page of the rows that match a search.
#[derive(Debug, Serialize)]
pub struct NamePage {
    /// Number of matches on all pages.
    count: usize,
    page: usize,
    pages: usize,
    list: Vec<NameRow>,
}

/// What a row describes. The rarer kinds sort first, so that many names cannot bury them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RowKind {
    /// Work without an owner.
    Unowned,
    /// A dynamic supervisor, on one node.
    Supervisor,
    /// A ring, on one node.
    Ring,
    /// A pool, on one node.
    Pool,
    /// A state machine on this node.
    StateMachine,
    /// A running singleton.
    Singleton,
    /// A held lock.
    Lock,
    /// A failing singleton, pool, ring or child.
    Failing,
    /// A dynamic supervisor's running child.
    Child,
    /// A registered name.
    Name,
}

/// Field order determines the sort order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct NameRow {
    kind: RowKind,
    /// A name's scope, a child's supervisor, or the kind of other work that does not run.
    scope: Option<String>,
    name: String,
    /// `None` for work without an owner.
    node: Option<String>,
    /// Why the work fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl NamePage {
    /// Finds the rows whose scope, name, node or reason matches `search`. Without a `kind`, a blank search
    /// lists the names, and any other covers all kinds. `page` is one-based and clamped. Linear in
    /// the number of rows.
    pub fn read(cluster: &ClusterHandle, search: &str, kind: Option<RowKind>, page: usize) -> Self {
        let limit = page.max(1).saturating_mul(PAGE_SIZE);
        let (count, mut first) = Search::new(search, kind, limit).run(cluster);
        let pages = count.div_ceil(PAGE_SIZE).max(1);
        let page = page.clamp(1, pages);
        Self {
            count,
            page,
            pages,
            list: first.split_off((page - 1) * PAGE_SIZE),
        }
    }
}

/// Counts the application's names in all scopes.
pub(in crate::cluster) fn count(cluster: &ClusterHandle) -> usize {
    let mut count = cluster.registry().strong().names().len();
    cluster.registry.table.each_key(|key, row| {
        if !is_internal(key.scope(), key.name()) && !cluster.leadership.has_exited(&row.pid) {
            count += 1;
        }
    });
    count
}

/// Returns the first [`MAX_ROWS`] names, sorted.
pub(super) fn first(cluster: &ClusterHandle) -> Vec<NameRow> {
    Search::new("", None, MAX_ROWS).run(cluster).1
}

/// Counts the matches, and keeps the first `limit` of them.
struct Search {
    query: Option<Query>,
    kind: Option<RowKind>,
    limit: usize,
    count: usize,
    first: BinaryHeap<NameRow>,
    /// The text of each place's scope, and whether the place matches.
    places: HashMap<Place, (Option<String>, bool), foldhash::fast::RandomState>,
}

/// A scope and a node, which many rows share.
type Place = (Option<Term>, Atom);

impl Search {
    fn new(search: &str, kind: Option<RowKind>, limit: usize) -> Self {
        let query = Query::new(search);
        Self {
            kind: kind.or(query.is_none().then_some(RowKind::Name)),
            query,
            limit,
            count: 0,
            first: BinaryHeap::new(),
            places: HashMap::default(),
        }
    }

    fn run(mut self, cluster: &ClusterHandle) -> (usize, Vec<NameRow>) {
        self.scan_registry(cluster);
        if self.kind != Some(RowKind::Name) {
            self.scan_participants(cluster);
            self.scan_troubles(cluster);
        }
        self.scan_claims(cluster, Kind::Singleton, RowKind::Singleton);
        self.scan_claims(cluster, Kind::Lock, RowKind::Lock);
        self.scan_claims(cluster, Kind::Name, RowKind::Name);
        (self.count, self.first.into_sorted_vec())
    }

    fn covers(&self, kind: RowKind) -> bool {
        self.kind.is_none_or(|only| only == kind)
    }

    fn scan_registry(&mut self, cluster: &ClusterHandle) {
        // Defer decoding until the table is unlocked.
        let mut rows = Vec::new();
        cluster.registry.table.each_key(|key, row| {
            let kind = match key.scope() {
                scope if !is_internal(scope, key.name()) => RowKind::Name,
                CHILDREN_SCOPE => RowKind::Child,
                DEFAULT_SCOPE => RowKind::Singleton,
                _ => return,
            };
            if self.covers(kind) {
                rows.push((kind, key.clone(), row.pid.clone()));
            }
        });
        rows.retain(|(_, _, pid)| !cluster.leadership.has_exited(pid));

        for (kind, key, pid) in rows {
            let name = term_of(key.name());
            match (kind, name.as_tuple().unwrap_or_default()) {
                (RowKind::Name, _) => self.add(kind, Some(atom(key.scope())), &name, pid.node),
                (RowKind::Child, [supervisor, id]) => {
                    self.add(kind, Some(supervisor.clone()), id, pid.node);
                }
                (RowKind::Singleton, [_, tag, name]) if tag.is_atom("singleton") => {
                    self.add(kind, None, name, pid.node);
                }
                _ => {}
            }
        }
    }

    fn scan_participants(&mut self, cluster: &ClusterHandle) {
        let mut members = Vec::new();
        cluster.registry.table.each_group_key(|key, rows| {
            if key.scope() == DEFAULT_SCOPE && is_internal(key.scope(), key.name()) {
                members.extend(rows.values().map(|row| (key.clone(), row.clone())));
            }
        });
        for (key, row) in members {
            let (group, metadata) = (term_of(key.name()), term_of(&row.meta));
            let Some([_, tag, name]) = group.as_tuple() else {
                continue;
            };
            let reserves = metadata.as_map().and_then(|it| it.get_atom("reservations"));
            let kind = match tag.as_atom().map(Atom::as_str) {
                Some("ring") if reserves.is_some_and(|it| it.is_atom("true")) => {
                    RowKind::Supervisor
                }
                Some("ring") => RowKind::Ring,
                Some("pool") => RowKind::Pool,
                _ => continue,
            };
            if self.covers(kind) {
                self.add(kind, None, name, row.pid.node.clone());
            }
        }
    }

    /// Scans the failing work, the work without an owner, and the state machines.
    fn scan_troubles(&mut self, cluster: &ClusterHandle) {
        let failing = failing::read(cluster).into_iter().map(|it| {
            let (scope, name) = match (it.kind, it.id) {
                (Failing::Child, Some(id)) => (it.name, id),
                (kind, _) => (format!(":{}", kind.name()), it.name),
            };
            NameRow {
                kind: RowKind::Failing,
                scope: Some(scope),
                name,
                node: Some(it.node),
                reason: Some(it.reason),
            }
        });
        let unowned = cluster.unowned().into_iter().map(|work| NameRow {
            kind: RowKind::Unowned,
            scope: Some(format!(":{}", work.kind)),
            name: text(&term_of(&work.name)),
            node: None,
            reason: None,
        });
        let machines = machines::read(cluster).into_iter().map(|machine| NameRow {
            kind: RowKind::StateMachine,
            scope: None,
            name: text(&Term::binary(&machine.name)),
            node: Some(cluster.node().name().to_string()),
            reason: machine.status.failure,
        });
        // Partitions or workers that fail alike are one row.
        for row in BTreeSet::from_iter(failing.chain(unowned).chain(machines)) {
            let texts = [&row.scope, &row.node, &row.reason].into_iter().flatten();
            let is_match = |query: &Query| texts.chain([&row.name]).any(|it| query.matches(it));
            if self.covers(row.kind) && self.query.as_ref().is_none_or(is_match) {
                self.push(row);
            }
        }
    }

    fn scan_claims(&mut self, cluster: &ClusterHandle, claims: Kind, kind: RowKind) {
        if !self.covers(kind) {
            return;
        }
        for (name, claim) in cluster.leadership.replica.claims_of(claims) {
            let Some((pid, _)) = holder(&claim.value) else {
                continue;
            };
            let name = name.to_term();
            let is_listed = match claims {
                Kind::Singleton => slot_of(&name).is_none(),
                Kind::Lock => !is_reservation(&name),
                Kind::Name => !cluster.leadership.has_exited(&pid),
            };
            if is_listed {
                let scope = (kind == RowKind::Name).then(|| atom(STRONG_SCOPE));
                self.add(kind, scope, &name, pid.node);
            }
        }
    }

    fn add(&mut self, kind: RowKind, scope: Option<Term>, name: &Term, node: Atom) {
        let matches = |text: &str| self.query.as_ref().is_none_or(|query| query.matches(text));
        let place = self.places.entry((scope, node.clone()));
        let (scope, is_match) = place.or_insert_with_key(|(scope, node)| {
            let scope = scope.as_ref().map(text);
            let is_match = matches(node.as_str()) || scope.as_deref().is_some_and(matches);
            (scope, is_match)
        });
        let name = text(name);
        if !*is_match && !matches(&name) {
            return;
        }
        let row = NameRow {
            kind,
            scope: scope.clone(),
            name,
            node: Some(node.as_str().to_owned()),
            reason: None,
        };
        self.push(row);
    }

    fn push(&mut self, row: NameRow) {
        self.count += 1;
        self.first.push(row);
        if self.first.len() > self.limit {
            self.first.pop();
        }
    }
}

pub(super) fn atom(text: &str) -> Term {
    Atom::new(text).map_or_else(|_| Term::from(text), Term::from)
}
