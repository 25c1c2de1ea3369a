//! Status page assets and data. Not a stable API.
//!
//! `Tiebeam.Plug` serves the same assets and builds the same JSON. The assets are in this crate
//! because the mix package includes it. Nothing here reads application metadata or key values.

mod failing;
mod inventory;
mod machines;
mod names;
mod problems;
mod report;

use serde::Serialize;
use tiebeam_core::search::MAX_TEXT_BYTES;
use tiebeam_wire::Term;
use tiebeam_wire::elixir::inspect;

use super::membership::ClusterHandle;

pub(super) use failing::{count as count_failing, has_missing_code, unreadable};
pub(super) use inventory::owners;
pub(crate) use machines::MachineStatus;
pub(super) use machines::{MachineRow, read as read_machines};
pub(super) use names::count as count_names;
pub use names::{NamePage, RowKind};
pub(crate) use report::Status;

/// The page's HTML.
pub const HTML: &str = include_str!("status/page.html");
/// The page's style sheet.
pub const CSS: &str = include_str!("status/page.css");
/// The page's script.
pub const JS: &str = include_str!("status/page.js");

/// Maximum number of rows per list. The rest are only counted.
const MAX_ROWS: usize = 200;

/// Scope of dynamic supervisor children, which are named `{Supervisor, Id}`.
const CHILDREN_SCOPE: &str = "tiebeam_children";

/// Scope of failing work. A child has the same name, and the slot of a singleton, a pool, a ring
/// or a state machine is `{Kind, Name, Slot, Node}`. The metadata is
/// `#{reason => Text, since => UnixMilliseconds, failures => Count, missing_code => Boolean}`.
pub(crate) const FAILING_SCOPE: &str = "tiebeam_failing";

/// Scopes used internally by Tiebeam.
const INTERNAL_SCOPES: [&str; 3] = [CHILDREN_SCOPE, FAILING_SCOPE, "tiebeam_meta"];

/// The rows of a list, and its length before it was truncated.
#[derive(Debug, Serialize)]
struct Rows<T> {
    count: usize,
    list: Vec<T>,
}

impl<T> Rows<T> {
    fn truncate(&mut self) {
        self.list.truncate(MAX_ROWS);
    }
}

impl<T> FromIterator<T> for Rows<T> {
    fn from_iter<I: IntoIterator<Item = T>>(rows: I) -> Self {
        let list = Vec::from_iter(rows);
        let count = list.len();
        Self { count, list }
    }
}

/// Returns the formatted name and the error of each state machine that does not run on this node.
pub(super) fn failing_machines(cluster: &ClusterHandle) -> Vec<(String, String)> {
    let quote = |(name, error)| (text(&Term::binary(name)), error);
    machines::failing(cluster).into_iter().map(quote).collect()
}

/// Whether a name or group belongs to Tiebeam: `{tiebeam, ..}` in the default scope.
pub(super) fn is_internal(scope: &str, name: &[u8]) -> bool {
    INTERNAL_SCOPES.contains(&scope)
        || (is_reserved(name) && scope == super::registry::DEFAULT_SCOPE)
}

/// Whether an encoded name is a tuple that starts with the atom `tiebeam`.
pub(super) fn is_reserved(name: &[u8]) -> bool {
    matches!(name, [131, b'h', _, first @ ..] if first.starts_with(b"w\x07tiebeam"))
}

/// Formats a whole name in Elixir syntax.
fn text(name: &Term) -> String {
    inspect(name).limit(MAX_TEXT_BYTES).to_string()
}
