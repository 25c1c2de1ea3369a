//! A static list of nodes, which are dialled until connected, and redialled after a disconnect.

use tiebeam_core::SettingError;

use super::{Discovery, DiscoveryError, Found};
use crate::node::Node;
use crate::util::list;

/// A static list of nodes, such as a cluster's seeds. The local node is skipped, so all nodes can
/// share one list.
#[derive(Clone, Debug)]
pub struct NodeList(Vec<String>);

impl NodeList {
    /// Creates a list from `alive@host` names. An element may list several, separated by commas
    /// or whitespace.
    pub fn new(nodes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(list::flatten(nodes))
    }

    pub(super) fn check(&self) -> Result<(), SettingError> {
        list::read_nodes(&self.0).map(drop)
    }
}

impl Discovery for NodeList {
    fn describe(&self) -> String {
        "static".to_owned()
    }

    fn has_source(&self) -> bool {
        !self.0.is_empty()
    }

    async fn find(&mut self, node: &Node) -> Result<Found, DiscoveryError> {
        // A fixed list cannot be stale, which a list shows by including this node. One with a
        // malformed name may hide a running node, so it is no reason to bootstrap a Raft group.
        let mut nodes = self.0.clone();
        let own = node.name().as_str().to_owned();
        if !nodes.contains(&own) && self.check().is_ok() {
            nodes.push(own);
        }
        Ok(Found::all(nodes))
    }
}
