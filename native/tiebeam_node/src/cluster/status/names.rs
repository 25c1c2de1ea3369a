//! Search and pagination over the application's names in all scopes.

use serde::Serialize;
use tiebeam_core::leadership::machine::Kind;
use tiebeam_wire::{Atom, Term};

use super::{is_internal, text};
use crate::cluster::leadership::replica::holder;
use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::STRONG_SCOPE;
use crate::term::name::term_of;

const PAGE_SIZE: usize = 25;

/// One page of the names that match a search.
#[derive(Debug, Serialize)]
pub struct NamePage {
    /// Number of matches on all pages.
    count: usize,
    page: usize,
    pages: usize,
    list: Vec<NameRow>,
}

/// Field order determines the sort order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct NameRow {
    scope: String,
    name: String,
    node: String,
}

impl NamePage {
    /// Finds the names whose scope, name or node contains `search`, ignoring ASCII case. `page` is
    /// one-based and clamped. Linear in the number of names.
    pub fn read(cluster: &ClusterHandle, search: &str, page: usize) -> Self {
        let found = matching(cluster, search);
        let count = found.len();
        let pages = count.div_ceil(PAGE_SIZE).max(1);
        let page = page.clamp(1, pages);
        let rest = found.into_iter().skip((page - 1) * PAGE_SIZE);
        Self {
            count,
            page,
            pages,
            list: rest.take(PAGE_SIZE).collect(),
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

/// Returns all matches, sorted.
pub(super) fn matching(cluster: &ClusterHandle, search: &str) -> Vec<NameRow> {
    let registered = cluster.registry.application_names();
    let registered = registered
        .iter()
        .map(|(key, found)| row(key.scope(), key.name(), &found.pid.node));
    let claims = cluster.leadership.replica.claims_of(Kind::Name);
    let strong = claims.into_iter().filter_map(|(name, claim)| {
        let (pid, _) = holder(&claim.value)?;
        (!cluster.leadership.has_exited(&pid)).then(|| row(STRONG_SCOPE, name.bytes(), &pid.node))
    });
    let search = search.to_ascii_lowercase();
    let matches = |row: &NameRow| {
        let mut fields = [&row.scope, &row.name, &row.node].into_iter();
        fields.any(|field| field.to_ascii_lowercase().contains(&search))
    };
    let mut found: Vec<NameRow> = registered.chain(strong).filter(matches).collect();
    found.sort_unstable();
    found
}

fn row(scope: &str, name: &[u8], node: &Atom) -> NameRow {
    NameRow {
        scope: text(&Atom::new(scope).map_or_else(|_| Term::from(scope), Term::from)),
        name: text(&term_of(name)),
        node: node.as_str().to_owned(),
    }
}
