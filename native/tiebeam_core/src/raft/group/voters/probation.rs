//! Probation: the quorum must not come to depend on a node that may not stay up.
//!
//! A bad release dies during its boot or soon after. If it is one of two voters by then, it takes
//! the quorum with it, and the old node can never remove it. So a node counts towards the quorum
//! only once its application has started. As the only voter or the second of two, it must also
//! have stayed up for a while, unless it takes the vote from a voter that stops, or from its own
//! predecessor: until it has that vote, the group would not survive a restart of the other node.

use alloc::collections::BTreeSet;

use crate::raft::engine::entry::MemberId;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::api::phase::Phase;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::Duration;

/// How long a node must have been up to become one of at most two voters. Equals Consul's server
/// stabilization time.
const STABILIZATION_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Maturity {
    Starting,
    Started,
    Stable,
}

/// `None` if the member is not connected.
fn maturity(cx: &Context, me: &Member, member: MemberId) -> Option<Maturity> {
    Some(match me.phase_of(cx, &me.node_of(cx, member)?)? {
        (Phase::Starting, _) => Maturity::Starting,
        (Phase::Running, uptime) if uptime >= STABILIZATION_TIME => Maturity::Stable,
        _ => Maturity::Started,
    })
}

/// Returns the least proven of `voters` if their quorum would depend on unproven ones. `current`
/// are those that already vote. They are only returned if the change removes a voter that stops.
pub(super) fn weakest(
    cx: &Context,
    me: &Member,
    voters: &BTreeSet<MemberId>,
    current: &BTreeSet<MemberId>,
    has_outgoing: bool,
) -> Option<MemberId> {
    let has_successor = (me.configuration().voters())
        .filter_map(|voter| me.displaced_by(cx, voter))
        .any(|successor| voters.contains(&successor));
    let required = match voters.len() {
        _ if cx.mutations.contains(Mutation::NoProbation) => return None,
        1 | 2 if !has_outgoing && !has_successor => Maturity::Stable,
        _ => Maturity::Started,
    };
    let connected = (voters.iter()).filter_map(|&voter| Some((maturity(cx, me, voter)?, voter)));
    let stays = |voter: &MemberId| !has_outgoing && current.contains(voter);
    // A voter that is still starting proves nothing, or each promotion would justify the next.
    let is_proven = |&(maturity, voter): &(Maturity, MemberId)| {
        maturity >= required || maturity >= Maturity::Started && stays(&voter)
    };
    if 2 * connected.clone().filter(is_proven).count() > voters.len() {
        return None;
    }
    let unproven = connected.filter(|voter| !is_proven(voter) && !stays(&voter.1));
    let weakest = unproven.min_by_key(|&(maturity, voter)| (maturity, current.contains(&voter)));
    weakest.map(|(_, voter)| voter)
}
