//! Writes the core's diagnostics to the log.

use tiebeam_core::{Diagnostic, NodeName};
use tiebeam_wire::elixir::inspect;

use crate::term::name::term_of;
use crate::util::log::{error, info, warn};

pub(super) fn log(diagnostic: &Diagnostic) {
    let (event, term) = (diagnostic.event(), diagnostic.term());
    let node = diagnostic.node().map(NodeName::as_str);
    let singleton = diagnostic.singleton();
    let singleton = singleton.map(|name| inspect(&term_of(name)).to_string());
    let text = match &singleton {
        Some(name) => format!("singleton {name} {diagnostic}"),
        None => diagnostic.to_string(),
    };
    if diagnostic.is_error() {
        error!(event, node, term, singleton, "{text}");
    } else if diagnostic.is_warning() {
        warn!(event, node, term, singleton, "{text}");
    } else {
        info!(event, node, term, singleton, "{text}");
    }
}
