//! Cluster changes for the operator's log.

use alloc::vec::Vec;
use core::fmt;

use crate::identity::NodeName;

/// Precedes each remedy for a lost quorum.
pub(crate) const SURVIVORS_WARNING: &str =
    "Do not stop the survivors: new nodes get no copy of the data without a quorum";

/// Follows each message about a lost quorum.
pub(crate) const FORCE_ADVICE: &str = "If the voters are lost for good, run \
    `Tiebeam.Leader.force_new_cluster(cluster, i_know: true)` or \
    the CLI's `--force-new-cluster` on one survivor: see \"Lost quorum\" in the Recovery guide";

/// Follows each message about work without an owner.
pub(crate) const UNOWNED_ADVICE: &str = "it on a node, or check that its nodes are up, have a quorum, \
    and are not all drained, cordoned or excluded";

/// Placed work that should run, but has no owner.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unowned {
    /// `ring`, `supervisor`, `pool` or `singleton`.
    pub kind: &'static str,
    /// Its name, in the external term format.
    pub name: Vec<u8>,
    /// The number of partitions without an owner. `None` for a pool or a singleton.
    pub partitions: Option<usize>,
    /// The number of stored children, if this is a supervisor that has some and runs on no node.
    pub children: Option<usize>,
    /// Whether that has lasted for 10 seconds, which outlasts a failover. Work is listed sooner only
    /// if its node has crashed, or if it has stored children and no node.
    pub is_overdue: bool,
}

/// A change in the cluster, for the log. See [`Diagnostic::Activity`](crate::Diagnostic::Activity).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Activity {
    /// A node became a member, or came back.
    MemberUp(NodeName),
    /// Another member left gracefully.
    MemberLeft(NodeName),
    /// A member was declared dead.
    MemberDown(NodeName),
    /// A member has been alive without a connection to this node for 10 seconds.
    #[non_exhaustive]
    LinkDown {
        /// This node.
        from: NodeName,
        /// That member.
        to: NodeName,
    },
    /// Two running nodes have this name.
    DuplicateName(NodeName),
    /// A Raft leader was elected.
    #[non_exhaustive]
    LeaderElected {
        /// The leader.
        node: NodeName,
        /// Its term.
        term: u64,
    },
    /// Both the leader and a majority of the voters are missing, or one of the two has been missing
    /// for 5 seconds.
    #[non_exhaustive]
    QuorumLost {
        /// Number of voters that are alive.
        alive: usize,
        /// Number of voters.
        voters: usize,
    },
    /// This node has started from its disk, and these voters are absent while it has no quorum.
    VotersMissing(Vec<NodeName>),
    /// The quorum is back after [`QuorumLost`](Self::QuorumLost).
    QuorumRestored,
    /// A singleton became active on a node.
    #[non_exhaustive]
    SingletonActive {
        /// Its name, in the external term format.
        name: Vec<u8>,
        /// The node on which it is active.
        node: NodeName,
        /// The node on which it was active before, if that is another one.
        from: Option<NodeName>,
    },
    /// This node lost the claim of a singleton, and stops it. The name is in the external term
    /// format.
    SingletonLost(Vec<u8>),
    /// Work has no owner.
    Unowned(Unowned),
    /// That work has its owners again.
    Owned(Unowned),
    /// Work has new owners after its node has crashed, and has lost its state.
    #[non_exhaustive]
    Restarted {
        /// The work, with the numbers of the partitions and stored children that restarted.
        work: Unowned,
        /// The node that ran it.
        from: NodeName,
    },
    /// Messages exceeded the rate limit and were not logged.
    #[non_exhaustive]
    Suppressed {
        /// What they were about.
        topic: &'static str,
        /// Their number.
        count: u64,
    },
}

impl Activity {
    pub(crate) fn is_warning(&self) -> bool {
        match self {
            Self::MemberUp(_)
            | Self::MemberLeft(_)
            | Self::LeaderElected { .. }
            | Self::QuorumRestored
            | Self::Owned(_)
            | Self::SingletonActive { .. } => false,
            Self::MemberDown(_)
            | Self::LinkDown { .. }
            | Self::DuplicateName(_)
            | Self::QuorumLost { .. }
            | Self::VotersMissing(_)
            | Self::SingletonLost(_)
            | Self::Unowned(_)
            | Self::Restarted { .. }
            | Self::Suppressed { .. } => true,
        }
    }

    pub(crate) fn event(&self) -> &'static str {
        match self {
            Self::MemberUp(_) => "member_up",
            Self::MemberLeft(_) => "member_left",
            Self::MemberDown(_) => "member_down",
            Self::LinkDown { .. } => "link_down",
            Self::DuplicateName(_) => "duplicate_name",
            Self::LeaderElected { .. } => "leader_elected",
            Self::QuorumLost { .. } => "quorum_lost",
            Self::VotersMissing(_) => "voters_missing",
            Self::QuorumRestored => "quorum_restored",
            Self::SingletonActive { .. } => "singleton_active",
            Self::SingletonLost(_) => "singleton_lost",
            Self::Unowned(_) => "work_unowned",
            Self::Owned(_) => "work_owned",
            Self::Restarted { .. } => "work_restarted",
            Self::Suppressed { .. } => "suppressed",
        }
    }

    pub(crate) fn node(&self) -> Option<&NodeName> {
        match self {
            Self::MemberUp(node)
            | Self::MemberLeft(node)
            | Self::MemberDown(node)
            | Self::LinkDown { to: node, .. }
            | Self::DuplicateName(node)
            | Self::Restarted { from: node, .. }
            | Self::LeaderElected { node, .. }
            | Self::SingletonActive { node, .. } => Some(node),
            _ => None,
        }
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MemberUp(node) => write!(f, "{node} joined the cluster"),
            Self::MemberLeft(node) => write!(f, "{node} left the cluster"),
            Self::MemberDown(node) => write!(f, "{node} is down"),
            Self::LinkDown { from, to } => write!(
                f,
                "the link between {from} and {to} is down, although other members reach both, so \
                 their names and groups are outdated on each other; check the network between them"
            ),
            Self::DuplicateName(node) => write!(
                f,
                "two running nodes have the same name, {node}, and compete for its connections; \
                 stop or rename one of them"
            ),
            Self::LeaderElected { node, term } => write!(f, "{node} is the leader in term {term}"),
            Self::QuorumLost { alive, voters } if *alive > voters / 2 => write!(
                f,
                "quorum lost: this node hears no leader, although {alive} of {voters} voters are \
                 alive; keys, locks and singletons are unavailable here meanwhile. If that lasts, \
                 check that this node and the voters can resolve and reach each other"
            ),
            Self::QuorumLost { alive, voters } => write!(
                f,
                "quorum lost: no leader with a majority, {alive} of {voters} voters are alive; \
                 keys, locks and singletons are unavailable until a majority is connected. \
                 {SURVIVORS_WARNING}. {FORCE_ADVICE}"
            ),
            Self::VotersMissing(nodes) => {
                let nodes: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
                write!(
                    f,
                    "the Raft group cannot restart without more of the voters that last ran as \
                     {}; start them with their data directories, or force a new group if those \
                     are lost",
                    nodes.join(", ")
                )
            }
            Self::QuorumRestored => f.write_str("quorum restored"),
            Self::SingletonActive { node, from, .. } => match from {
                Some(from) => write!(f, "moved from {from} to {node}"),
                None => write!(f, "is active on {node}"),
            },
            Self::SingletonLost(_) => f.write_str("stops on this node, which lost its claim"),
            Self::Unowned(work) => {
                f.write_str("has no owner")?;
                if let Some(count) = work.children {
                    write!(f, ", so {count} of its stored children run nowhere")?;
                } else if let Some(count) = work.partitions {
                    write!(f, " for {count} of its partitions")?;
                }
                write!(f, "; start {UNOWNED_ADVICE}")
            }
            Self::Restarted { work, from } => {
                match (work.children, work.partitions) {
                    (Some(count), _) => write!(f, "restarted {count} of its children, each"),
                    (_, Some(count)) => write!(f, "restarted {count} of its partitions, each"),
                    _ => f.write_str("restarted"),
                }?;
                write!(f, " without its state, because {from} went down")
            }
            Self::Owned(_) => f.write_str("has an owner again"),
            Self::Suppressed { topic, count } => {
                write!(f, "suppressed {count} log messages about {topic}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn forcing_a_group_is_advised_only_without_a_live_majority() {
        for (alive, voters, expected) in [(1, 2, true), (1, 3, true), (2, 3, false), (3, 3, false)]
        {
            let text = Activity::QuorumLost { alive, voters }.to_string();
            assert_eq!(text.contains(FORCE_ADVICE), expected, "{text}");
            assert_eq!(text.contains(SURVIVORS_WARNING), expected, "{text}");
        }
    }
}
