//! Whether a starting node has any way to learn of a running Raft group.
//!
//! Having no node list is no proof of being alone: another library, such as libcluster, may connect
//! the node a moment later. By then, a Raft group of its own would have granted locks that are held.

use alloc::format;
use alloc::string::String;

use crate::Kind;

/// What a starting node can consult before it bootstraps a Raft group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sources {
    /// The number of voters that a bootstrap needs, or 0 if the voters are named or disabled.
    pub expect: usize,
    /// Whether this node may become a voter.
    pub may_vote: bool,
    /// Whether it has seed nodes, which may be only itself, or a discovery.
    pub has_list: bool,
    /// Whether it has a witness.
    pub has_witness: bool,
    /// Whether it has stored Raft data.
    pub has_data: bool,
}

impl Sources {
    /// Whether the node may start. Otherwise it would bootstrap alone, without asking anyone.
    pub fn suffice(self) -> bool {
        let may_bootstrap_alone = self.expect == 1 && self.may_vote;
        !may_bootstrap_alone || self.has_list || self.has_witness || self.has_data
    }

    /// The error message for a node whose sources do not [suffice](Self::suffice).
    pub fn refusal(kind: Kind, node: &str) -> String {
        let remedy = match kind {
            Kind::Rust => format!(
                "A single machine lists itself: --join {node}, TIEBEAM_JOIN={node} or \
                 ClusterConfig::join([\"{node}\"]). Otherwise list all nodes there, also if \
                 libcluster connects them, or set --discover or TIEBEAM_DISCOVER, or call \
                 Node::discover before Node::cluster"
            ),
            _ => String::from(
                "Add one line to the options of Tiebeam in application.ex, or set the environment \
                 variable that it reads. A single machine lists itself: `join: [node()]`. With \
                 libcluster or dns_cluster, give Tiebeam the same nodes, as in \
                 `join: [:\"app@host1\", :\"app@host2\"]` or \
                 `discovery: [{Tiebeam.Discovery.DNS, query: \"my-app.internal\"}]`",
            ),
        };
        format!(
            "a node without data needs a node list, or it would bootstrap a second Raft group \
             beside any that is running. {remedy}. If there are no names to list, expect at least \
             two voters, or add a witness. Or let each node list itself: it then works alone \
             until it is connected, and all but one of the Raft groups yield"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_could_bootstrap_alone_needs_a_source() {
        let alone = Sources {
            expect: 1,
            may_vote: true,
            ..Sources::default()
        };
        assert!(!alone.suffice());
        let changes: [fn(&mut Sources); 6] = [
            |it| it.expect = 0,
            |it| it.expect = 2,
            |it| it.may_vote = false,
            |it| it.has_list = true,
            |it| it.has_witness = true,
            |it| it.has_data = true,
        ];
        for change in changes {
            let mut sources = alone;
            change(&mut sources);
            assert!(sources.suffice(), "{sources:?}");
        }
    }
}
