//! Lists the failing children of all nodes.

use tiebeam_core::NodeName;

use super::DynamicSupervisor;
use crate::cluster::registry::Registration;
use crate::cluster::status::FAILING_SCOPE;
use crate::placement::failing::Metadata;
use crate::term::name::Name;

/// A child that keeps failing and is retried with backoff; see
/// [`DynamicSupervisor::failing_children`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailingChild {
    /// The child's id.
    pub id: Name,
    /// The node that retries it.
    pub node: NodeName,
    /// The reason for its latest failure, truncated to 500 bytes. If it fails to start with its
    /// stored state, the text says that this is kept until it is
    /// [discarded](DynamicSupervisor::discard_state).
    pub reason: String,
}

impl DynamicSupervisor {
    /// Returns the [failing](Self#failures) children on all nodes, in no particular order. Reads a
    /// local table without blocking.
    pub fn failing_children(&self) -> Vec<FailingChild> {
        let supervisor = self.settings.name.to_term();
        let parse = |(name, entry): (Name, Registration)| match name.to_term().as_tuple()? {
            [owner, id] if *owner == supervisor => Some(FailingChild {
                id: Name::from_term(id).ok()?,
                reason: entry.meta::<Metadata>().ok()?.reason,
                node: entry.node,
            }),
            _ => None,
        };
        let registry = self
            .settings
            .ring_spec
            .cluster
            .registry()
            .scope(FAILING_SCOPE);
        registry.entries().filter_map(parse).collect()
    }
}
