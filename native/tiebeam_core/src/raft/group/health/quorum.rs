//! Counts the voters for the health checks and the status.
//!
//! A voter is a member ID. A node that restarts under a voter's name without its data is a new
//! member, and does not bring that vote back.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::activity::{FORCE_ADVICE, SURVIVORS_WARNING};
use crate::health::advice::{Advice, command};
use crate::identity::NodeName;
use crate::raft::engine::entry::MemberId;
use crate::raft::group::Group;
use crate::raft::group::api::report::{Condition, list};
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;

/// The voters of the Raft group, as one node sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quorum {
    /// The last known names of the voters, sorted.
    pub voters: Vec<NodeName>,
    /// The names among them whose nodes have restarted without their data, and so do not vote.
    pub lost: Vec<NodeName>,
    /// Number of voters that are alive.
    pub alive: usize,
    /// Quorum size.
    pub needed: usize,
    /// Number of voters that the configuration calls for. A range calls for its lower end, but two
    /// voters without a witness call for a third if the range allows one: either's loss stops both.
    pub expected: usize,
    /// Number of further voters that may fail.
    pub tolerates: usize,
    /// The zone that holds a majority of the voters, if the nodes are in several zones.
    pub majority_zone: Option<String>,
}

impl Group {
    /// Counts the voters whose nodes are connected and alive. `None` if this node has no log, or
    /// may have only its beginning, and so does not know the current voters.
    pub(crate) fn quorum(&self, is_alive: impl Fn(&NodeName) -> bool) -> Option<Quorum> {
        let (cx, me) = (&self.cx, self.state.member()?);
        let is_known = self.knows_voters()
            || me.had_leader && !me.is_catching_up
            || !me.is_log_current
            || me.reachable_leader(cx).is_some();
        if !is_known || !me.holds_log(cx) {
            return None;
        }
        let count = |half: &mut dyn Iterator<Item = MemberId>| {
            let (mut voters, mut alive) = (Vec::new(), 0);
            for voter in half {
                let node = me.node_of(cx, voter)?;
                alive += usize::from(cx.is_connected(voter) && is_alive(&node));
                voters.push(node);
            }
            Some((voters, alive))
        };
        // During a change, the outgoing voters need a majority too. They count if they lack it.
        let configuration = me.configuration();
        let outgoing = count(&mut configuration.outgoing())
            .filter(|(voters, alive)| !voters.is_empty() && 2 * alive <= voters.len());
        let (mut voters, alive) = outgoing.or_else(|| count(&mut configuration.voters()))?;
        voters.sort_unstable();
        let needed = voters.len() / 2 + 1;
        let has_witness_vote = (self.witness_status()).is_some_and(|status| status.can_take_over);
        let range = cx.voter_range();
        let lacks_third = voters.len() == 2 && *range.end() > 2 && cx.witness.is_none();
        Some(Quorum {
            expected: (*range.start()).max(if lacks_third { 3 } else { 0 }),
            majority_zone: self.majority_zone(&voters).map(String::from),
            voters,
            lost: me.lost_voters(cx),
            alive,
            needed,
            tolerates: (alive + usize::from(has_witness_vote)).saturating_sub(needed),
        })
    }

    fn majority_zone(&self, voters: &[NodeName]) -> Option<&str> {
        let zones = || voters.iter().filter_map(|node| self.cx.zone_of(node));
        let count = |zone| zones().filter(|&other| other == zone).count();
        let majority = zones().find(|&zone| 2 * count(zone) > voters.len())?;
        let mut all = zones().chain(self.zones().map(|(_, zone)| zone));
        all.any(|zone| zone != majority).then_some(majority)
    }

    /// See [`Quorum::lost`].
    pub(crate) fn lost_voters(&self) -> Vec<NodeName> {
        (self.state.member()).map_or_else(Vec::new, |me| me.lost_voters(&self.cx))
    }
}

impl Member {
    fn lost_voters(&self, cx: &Context) -> Vec<NodeName> {
        let configuration = self.configuration();
        let is_lost = |&voter: &MemberId| {
            (self.displaced_by(cx, voter)).is_some_and(|successor| !configuration.votes(successor))
        };
        let lost = configuration.voters().filter(is_lost);
        lost.filter_map(|voter| self.node_of(cx, voter)).collect()
    }

    /// Explains why this node hears no leader. Names any voters that it lacks, and the remedy.
    pub(crate) fn no_leader_advice(&self, cx: &Context) -> Advice {
        let survivor = self.latest_log(cx);
        let latest =
            survivor.map_or_else(String::new, |node| format!(". {node} has the latest log"));
        if !self.holds_log(cx) {
            return format!(
                "no leader has sent this node the Raft log yet; if that lasts, the group may have \
                 no quorum. {SURVIVORS_WARNING}. `Tiebeam.Status.print` gives the command that \
                 forces a new group on the node with the last copy{latest}"
            )
            .into();
        }
        let is_in_pair = self.configuration().has_pair() && self.configuration().votes(cx.member);
        if self.sees_quorum(cx) || is_in_pair && self.allows_takeover(cx) {
            return Condition::Leaderless.to_string().into();
        }
        let (absent, lost) = (self.absent_voters(cx), self.lost_voters(cx));
        let remedy = match lost.len() {
            0 => "restart them, or force a new group".into(),
            count if count == absent.len() => {
                "they have restarted without their data, so force a new group".into()
            }
            _ => format!(
                "{} restarted without data, so restart the others or force a new group",
                list(&lost)
            ),
        };
        let survivor = survivor.unwrap_or(&cx.node).as_str();
        Advice {
            cause: Some(format!(
                "the Raft group has no quorum without these voters: {}; {remedy}{latest}",
                list(&absent)
            )),
            remedy: Some(format!("{SURVIVORS_WARNING}. {FORCE_ADVICE}")),
            command: Some(command(&["voters", survivor, "--force-new-cluster"])),
        }
    }
}
