//! No view ever contains a member of another cluster. (`Config::cluster`.) A connected member that
//! has not been heard from looks like a plain node, and may be listed as one for a while.
//! `completeness` rules that out at the end.

use tiebeam_core::{Kind, NodeName};

use super::{Stepped, Violation};

/// `cluster_of` returns a node's configured cluster and kind.
pub(crate) fn identity<'a>(
    step: &Stepped<'_>,
    cluster_of: impl Fn(&NodeName) -> (&'a str, Kind),
) -> Result<(), Violation> {
    let unknown_node = step.after.iter().find(|member| {
        let (cluster, kind) = cluster_of(&member.node);
        kind != Kind::Plain && member.kind != Kind::Plain && cluster != step.cluster
    });
    match unknown_node {
        None => Ok(()),
        Some(member) => {
            let seen = format!("{} of {:?} lists {}", step.node, step.cluster, member.node);
            Err(Violation {
                property: "identity",
                seen,
            })
        }
    }
}
