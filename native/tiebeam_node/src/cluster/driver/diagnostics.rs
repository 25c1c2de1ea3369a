//! Writes the core's diagnostics to the log.

use tiebeam_core::{Diagnostic, NodeName};
use tiebeam_wire::elixir::inspect;

use crate::term::name::term_of;
use crate::util::log::{error, info, warn};

pub(super) fn log(diagnostic: &Diagnostic) {
    let (event, term) = (diagnostic.event(), diagnostic.term());
    let node = diagnostic.node().map(NodeName::as_str);
    let work = diagnostic.work();
    let work = work.map(|(kind, name)| (kind, inspect(&term_of(name)).to_string()));
    let text = match &work {
        Some((kind, name)) => format!("{kind} {name} {diagnostic}"),
        None => diagnostic.to_string(),
    };
    let name_of = |wanted| work.clone().filter(|it| it.0 == wanted).map(|it| it.1);
    let [singleton, ring, pool, supervisor] =
        ["singleton", "ring", "pool", "supervisor"].map(name_of);
    if diagnostic.is_error() {
        error!(
            event,
            node, term, singleton, ring, pool, supervisor, "{text}"
        );
    } else if diagnostic.is_warning() {
        warn!(
            event,
            node, term, singleton, ring, pool, supervisor, "{text}"
        );
    } else {
        info!(
            event,
            node, term, singleton, ring, pool, supervisor, "{text}"
        );
    }
}
