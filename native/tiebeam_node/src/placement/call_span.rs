//! The `tracing` span of a call to a pool, ring, singleton or supervised child.

use std::fmt::Display;

use tiebeam_wire::Pid;
use tracing::field::{Empty, display};
use tracing::{Span, debug_span};

use crate::term::name::Name;

/// Covers all attempts of one call, and closes when it is dropped.
pub(crate) struct CallSpan(Span);

impl CallSpan {
    pub(crate) fn new(pattern: &'static str, name: &Name) -> Self {
        Self(debug_span!("call", pattern, %name, node = Empty, error = Empty))
    }

    /// Records the process that got the request.
    pub(crate) fn served_by(&self, server: &Pid) {
        self.0.record("node", server.node.as_str());
    }

    /// Records why the call failed.
    pub(crate) fn failed(&self, error: &dyn Display) {
        self.0.record("error", display(error));
    }
}
