//! What happens when two Raft groups of one cluster meet: one yields, and stops its work.
//!
//! Each side knows the other's [`Rank`] only with a delay, so if both compared, both could yield.
//! Only the leader of the group with the lower ID compares, and it keeps to its decision while the
//! other side may be acting on it. Neither a rank nor a decision outlasts the meeting. A group
//! without a leader does no work, and need not yield. Between groups with a witness, the record
//! decides instead.
//!
//! A group with data, which means keys of the application or stored children, outranks one without.
//! Otherwise the group that has been in use for longer does. Children count only while their group
//! has a leader, so that a straggler of a dead group cannot make a working group unready. Nor do
//! they count against the keys of a working group with more voters. This ranking is frozen: old and
//! new nodes must agree on it, and any further rule only moves the loss to the other side.
//!
//! A group yields only to one that belongs to the same deployment. If any of its nodes lists
//! other nodes or has a discovery, that must name a node of the other group. Discovery may still hold
//! a reused address, so the discovery of the other side must then list this group too.
//! Groups that both keep working need an operator, so their nodes report themselves unhealthy.
//!
//! `yielded` describes what the nodes of the losing group do.

pub(super) mod orphan;
pub(super) mod recovery;
pub(super) mod yielded;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::Group;
use super::api::position::Revision;
use super::bootstrap::{revives, succeeds};
use super::protocol::message::{Activity, Details, Rank, Tokens};
use super::protocol::peers::Peer;
use super::state::Flow;
use super::state::context::Context;
use super::state::member::Member;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::raft::backup::{is_application_key, is_child_key};
use crate::raft::engine::entry::{Payload, RaftTerm};
use crate::raft::engine::mutation::Mutation;
use crate::raft::fsm::{Command as Instruction, Operation};
use crate::time::{Duration, Instant};

/// How long a node stays in a leaderless Raft group while another one is working, unless it has
/// data to keep. Covers an election after a restart of all its voters.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(10);

/// How long another Raft group may work beside this one before that is reported. Covers a few
/// polls of discovery, and the merge that follows.
const MERGE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a leader does not yield after it has withdrawn a decision. The other group may have
/// acted on it, and that news may still be on its way.
const WITHDRAWAL_DELAY: Duration = Duration::from_secs(5);

/// Maximum number of groups in [`Details::listed_groups`]. Further ones wait for their turn.
const MAX_LISTED_GROUPS: usize = 16;

/// A member's part in a meeting with other Raft groups.
#[derive(Debug, Default)]
pub(crate) struct Conflict {
    /// This group's rank, while a node of another is connected.
    pub(crate) rank: Rank,
    /// Whether it stored children when it was ranked.
    pub(crate) has_children: bool,
    /// How many voters it had then.
    pub(crate) voters: u8,
    /// The connected groups that this node, as a leader, has told to yield.
    defeated: BTreeSet<u64>,
    /// When it last withdrew such a decision from a group that was still connected.
    withdrawn_at: Option<Instant>,
    /// Whether a connected node of another group outranks this one.
    pub(crate) is_outranked: bool,
    /// Since when this node has had no leader while another group has one.
    leaderless_since: Option<Instant>,
    /// Whether that has lasted for [`LEADERLESS_TIMEOUT`], and this node has kept its data.
    is_stranded: bool,
    /// Since when a working node of another group has been connected.
    met_at: Option<Instant>,
    /// Whether that has lasted for [`MERGE_TIMEOUT`].
    is_split: bool,
    /// The term in which this leader last advanced the revisions, and to what.
    pub(crate) advanced: (RaftTerm, Revision),
    /// The highest tokens that peers have announced for the groups that they left. An operator may
    /// reset those nodes before this group has advanced its own.
    pub(crate) former_tokens: Tokens,
}

impl Conflict {
    /// Forgets the rank and the decisions, which the next group would take for current ones.
    fn end_meeting(&mut self) {
        (self.rank, self.has_children, self.voters) = Default::default();
        self.defeated.clear();
        self.is_outranked = false;
        self.leaderless_since = None;
        self.is_stranded = false;
    }

    /// Whether the decision that the group `other` must yield still holds. It does not if that group
    /// has gone, or has come to outrank this one while it could not yield.
    fn keeps_decision(&self, cx: &Context, group: u64, other: u64) -> bool {
        let peers = || foreign_peers(cx).filter(|(_, peer)| peer.group() == Some(other));
        let has_overtaken = |(node, peer): (&NodeName, &Peer)| {
            let ignores_decision = is_stranger(peer)
                || lists_group(peer, group) == Some(false)
                || !is_rival(cx, group, node, peer);
            ignores_decision && is_ranked_leader(peer) && self.is_outranked_by(peer, group)
        };
        peers().next().is_some() && !peers().any(has_overtaken)
    }

    /// Warns once if another group keeps working beside this one.
    fn check_split(&mut self, cx: &mut Context) {
        let working = || foreign_peers(cx).filter(|(_, peer)| is_working(peer));
        let has_met = cx.peers.any_foreign() && working().next().is_some();
        self.met_at = has_met.then(|| self.met_at.unwrap_or(cx.now));
        let is_split = (self.met_at).is_some_and(|at| cx.now.since(at) >= MERGE_TIMEOUT);
        if !core::mem::replace(&mut self.is_split, is_split) && is_split {
            let nodes = working().map(|(node, _)| node.clone()).collect();
            cx.log(Diagnostic::GroupsSplit(nodes));
        }
    }

    /// Whether the group of `peer` is preferred to this one, whose ID is `group`.
    fn is_outranked_by(&self, peer: &Peer, group: u64) -> bool {
        peer.details().is_some_and(|details| {
            let order = self.compare(self.rank, details);
            let order = order.then(Some(group).cmp(&peer.group()));
            details.activity != Activity::Yielded && order.is_lt()
        })
    }

    /// Compares this group's rank with another's. Both sides reach the same result.
    fn compare(&self, rank: Rank, other: &Details) -> Ordering {
        let key = |rank: Rank, has_children: bool, rival: Rank, is_smaller: bool| {
            let is_outvoted = is_smaller && rival.has_keys && rival.has_leader;
            let has_data = rank.has_keys || has_children && rank.has_leader && !is_outvoted;
            (has_data, rank.has_leader, rank.age)
        };
        let voters = other.voters;
        let own = key(rank, self.has_children, other.rank, self.voters < voters);
        let other = key(other.rank, other.has_children, rank, voters < self.voters);
        own.cmp(&other)
    }

    /// Whether this group has children that survive the meeting if it has a leader.
    fn can_keep_children(&self, cx: &Context, group: u64) -> bool {
        let with_leader = Rank {
            has_leader: true,
            ..self.rank
        };
        let mut working = rivals(cx, group)
            .filter(|(_, peer)| is_working(peer))
            .filter_map(|(_, peer)| peer.details());
        // A forced group has taken over the children of the one that it succeeds.
        self.has_children
            && !sees_successor(cx, group)
            && working.all(|other| self.compare(with_leader, other).is_ge())
    }

    pub(crate) fn has_defeated(&self, group: Option<u64>) -> bool {
        group.is_some_and(|group| self.defeated.contains(&group))
    }
}

impl Group {
    /// See [`Observation::is_split`](crate::health::Observation::is_split).
    pub(crate) fn is_split(&self) -> bool {
        self.cx.peers.any_foreign() && self.state.member().is_some_and(|me| me.conflict.is_split)
    }

    /// The nodes that hold the data of a group that a working, forced one has replaced: connected
    /// peers, or this node alone. Only a reset makes them members again, unless they have no keys.
    pub(crate) fn outdated_nodes(&self) -> Vec<NodeName> {
        let cx = &self.cx;
        let Some(me) = self.state.member().filter(|_| cx.peers.any_foreign()) else {
            return Vec::new();
        };
        if !me.hears_leader(cx) {
            return Vec::from_iter(me.replacement(cx).map(|_| cx.node.clone()));
        }
        let is_outdated = |peer: &Peer| {
            !is_working(peer) && peer.group().is_some_and(|old| replaces(me.group(), old))
        };
        let outdated = foreign_peers(cx).filter(|(_, peer)| is_outdated(peer));
        outdated.map(|(node, _)| node.clone()).collect()
    }

    /// The connected nodes that work in another Raft group, whether or not they list this one.
    pub(crate) fn working_foreign_nodes(&self) -> impl Iterator<Item = &NodeName> {
        let is_ignored = self.cx.mutations.contains(Mutation::StrandedNodeServes);
        let working =
            foreign_peers(&self.cx).filter(move |(_, peer)| is_working(peer) && !is_ignored);
        working.map(|(node, _)| node)
    }
}

impl Member {
    /// Acts on the announcements of the nodes that are in other Raft groups.
    pub(crate) fn resolve_conflict(&mut self, cx: &mut Context) -> Flow {
        self.conflict.check_split(cx);
        if !cx.peers.any_foreign() || cx.mutations.contains(Mutation::NeverYields) {
            self.conflict.end_meeting();
            return Flow::Continue(());
        }
        let group = self.group();
        // A learner does not notice by itself that its leader has joined the other group.
        let is_own = |node: NodeName| !cx.peers.get(&node).is_some_and(|peer| peer.foreign);
        let rank = Rank {
            has_keys: self.holds_application_keys(cx),
            has_leader: self.hears_leader(cx) && self.reachable_leader(cx).is_some_and(is_own),
            age: cx.copy.machine.time().as_micros(),
        };
        let is_news =
            core::mem::replace(&mut self.conflict.rank, rank).has_leader != rank.has_leader;
        self.conflict.has_children = self.holds_key(cx, is_child_key);
        if !cx.mutations.contains(Mutation::ChildrenOutrankKeys) {
            self.conflict.voters = self.configuration().voters().count() as u8;
        }
        let outranks = |(_, peer): (&NodeName, &Peer)| self.conflict.is_outranked_by(peer, group);
        let witnessed = self
            .yields_to_witnessed_group(cx)
            .map(|yields| yields && rivals(cx, group).next().is_some());
        self.conflict.is_outranked = witnessed.unwrap_or_else(|| rivals(cx, group).any(outranks));
        let defeated = core::mem::take(&mut self.conflict.defeated);
        let is_kept = |other: &u64| self.conflict.keeps_decision(cx, group, *other);
        self.conflict.defeated = defeated.iter().copied().filter(is_kept).collect();
        let is_connected = |&other: &u64| foreign_peers(cx).any(|it| it.1.group() == Some(other));
        if (defeated.difference(&self.conflict.defeated)).any(is_connected) {
            self.conflict.withdrawn_at = Some(cx.now);
        }
        // A node that has yielded with keys waits for an operator. This one may still follow the
        // successor of its group, once it has detected the loss of the other voters.
        let may_follow = rank.has_keys && sees_successor(cx, group);
        if witnessed.map_or_else(|| self.must_yield(cx), |yields| yields && !may_follow) {
            let working = rivals(cx, group).filter(|(_, peer)| peer.carries_group());
            let to = working.map(|(node, _)| node.clone()).collect();
            let has_keys = rank.has_keys || self.keeps_children(cx);
            return self.yield_group(cx, to, Rank { has_keys, ..rank }, None);
        }
        let is_stranded = (self.conflict.leaderless_since)
            .is_some_and(|since| cx.now.since(since) >= LEADERLESS_TIMEOUT);
        if !core::mem::replace(&mut self.conflict.is_stranded, is_stranded)
            && let Some(stranded) = self.stranded(cx)
        {
            cx.log(stranded);
        }
        if is_news || self.conflict.defeated != defeated {
            self.announce_to_all(cx);
        }
        Flow::Continue(())
    }

    /// Whether this node must keep its stored children when it yields, because they may be missing
    /// elsewhere.
    fn keeps_children(&self, cx: &Context) -> bool {
        let is_on_disk = |(_, peer): (&NodeName, &Peer)| {
            peer.carries(Some(self.group())) && peer.details().is_some_and(|it| it.durable)
        };
        let is_spare_copy = !cx.maintenance.durable && cx.peers.announcements().any(is_on_disk);
        // A forced group has taken over the children of its predecessor, and a node that has left
        // its group has only a stale copy.
        self.conflict.has_children
            && !is_spare_copy
            && !sees_successor(cx, self.group())
            && self.configuration().contains(cx.member)
    }

    /// A working node of a group that was forced from this node's, if this node does not follow it
    /// by itself.
    pub(crate) fn replacement<'a>(&self, cx: &'a Context) -> Option<&'a NodeName> {
        let stays = !self.hears_leader(cx) && (!self.had_leader || self.conflict.is_stranded);
        let is_replacement = |peer: &Peer| {
            is_working(peer) && peer.group().is_some_and(|new| replaces(new, self.group()))
        };
        let found = foreign_peers(cx).find(|(_, peer)| stays && is_replacement(peer));
        found.map(|(node, _)| node)
    }

    /// Explains why this node stays out of the working Raft group beside it, if it does.
    pub(crate) fn stranded(&self, cx: &Context) -> Option<Diagnostic> {
        if !self.conflict.is_stranded {
            return None;
        }
        let working = rivals(cx, self.group()).filter(|(_, peer)| is_working(peer));
        let nodes: Vec<NodeName> = working.map(|(node, _)| node.clone()).collect();
        (!nodes.is_empty()).then_some(Diagnostic::GroupStranded(nodes))
    }

    /// Decides whether this node yields now. On the leader, also records which groups must yield.
    ///
    /// A *rival* is a node of another group, if this one may yield to it. *Data* means keys,
    /// or children that would not be outranked if this group had a leader. The first row that
    /// matches applies, and `tests/merge.rs` has a test for each.
    ///
    /// | row | this node | the other nodes | outcome |
    /// |--:|---|---|---|
    /// | 1 | any | a rival has decided that its group prevails | yields |
    /// | 2 | has no data | a rival works, and a node of this group has yielded | yields |
    /// | 3 | has keys | the same, and that node is a member | yields |
    /// | 4 | has only children as data | the same, and that member had a leader | yields |
    /// | 5 | has had no leader for 10 s, and has keys | a rival works | is stranded |
    /// | 6 | the same with children as data on a disk, and has not left its group | a rival works | is stranded |
    /// | 7 | has had no leader for 10 s | a rival works | yields |
    /// | 8 | does not lead | any | stays |
    /// | 9 | leads | no leader of a group with a higher ID has ranked itself | stays |
    /// | 10 | leads, is outranked, and has withdrawn no decision for 5 s | that leader is a rival, and is not shutting down | yields |
    /// | 11 | leads, is not outranked, and is not shutting down | that leader | prevails |
    /// | 12 | leads | any | stays |
    fn must_yield(&mut self, cx: &Context) -> bool {
        let (group, rank) = (self.group(), self.conflict.rank);
        let has_data = rank.has_keys || self.conflict.can_keep_children(cx, group);
        // Children in memory do not outlast an outage anyway, so they do not prolong it. Nor do those
        // of a node that has left its group, which went on without it.
        let is_member = self.configuration().contains(cx.member);
        let awaits_quorum = rank.has_keys || has_data && cx.maintenance.durable && is_member;
        let has_rival = rivals(cx, group).any(|(_, peer)| is_working(peer));
        let since = &mut self.conflict.leaderless_since;
        *since = (has_rival && !rank.has_leader).then(|| since.unwrap_or(cx.now));
        let waited = since.map_or(Duration::ZERO, |since| cx.now.since(since));
        let own_peers = || {
            cx.peers
                .announcements()
                .filter(|(_, peer)| peer.group() == Some(group))
        };
        // A node that was never admitted, or has no keys, may only have tired of waiting for a leader.
        let speaks_for_group = |node, peer: &Peer| {
            let had_leader = peer.details().is_some_and(|it| it.rank.has_leader);
            self.configuration().member_on(node).is_some() && (rank.has_keys || had_leader)
        };
        let has_group_yielded = own_peers().any(|(node, peer)| {
            peer.activity() == Some(Activity::Yielded)
                && (!has_data || speaks_for_group(node, peer))
        });
        if rivals(cx, group).any(|(_, peer)| peer.details().is_some_and(|details| details.prevails))
            || has_rival && has_group_yielded
            || waited >= LEADERLESS_TIMEOUT && !awaits_quorum
        {
            return true;
        }
        if !self.is_leader() {
            return false;
        }
        let is_settled =
            (self.conflict.withdrawn_at).is_none_or(|at| cx.now.since(at) >= WITHDRAWAL_DELAY);
        let mut defeated = Vec::new();
        for (node, peer) in foreign_peers(cx) {
            let may_yield = is_settled && is_rival(cx, group, node, peer);
            let is_defeated = self.conflict.has_defeated(peer.group());
            let Some(other) = peer.group().filter(|_| !is_defeated) else {
                continue;
            };
            if is_ranked_leader(peer) && group < other {
                // A leader that shuts down may be the last of its group, so it does not prevail.
                match self.conflict.is_outranked_by(peer, group) {
                    true if may_yield && !self.is_shutting_down(cx, node) => return true,
                    false if !self.is_shutting_down(cx, &cx.node) => defeated.push(other),
                    _ => {}
                }
            }
        }
        self.conflict.defeated.extend(defeated);
        false
    }

    /// Whether this node has a key that is not Tiebeam's own.
    pub(crate) fn holds_application_keys(&self, cx: &Context) -> bool {
        self.holds_key(cx, is_application_key)
    }

    /// Whether the replica or the rest of the log has such a key.
    fn holds_key(&self, cx: &Context, is_match: fn(&[u8]) -> bool) -> bool {
        let puts_key = |payload: &Payload| {
            let Payload::Command(command) = payload else {
                return false;
            };
            let operation = Instruction::decode(command).map(|command| command.operation);
            matches!(operation, Ok(Operation::Put { key, .. }) if is_match(&key))
        };
        let mut keys = cx.copy.machine.store().list(&[]);
        keys.any(|(key, _)| is_match(key))
            || (self.engine.undelivered()).any(|entry| puts_key(&entry.payload))
    }
}

impl Context {
    /// Whether discovery or the settings list a node, or another node of its Raft group. This
    /// node's `own` group counts as listed.
    pub(crate) fn is_listed_with_group(&self, node: &NodeName, own: Option<u64>) -> bool {
        let is_listed = |node: &NodeName| {
            self.is_named(node) || (self.peers.listed.as_ref()).is_some_and(|it| it.contains(node))
        };
        let group = self.peers.get(node).and_then(Peer::group);
        let lists_mate =
            |(other, peer): (&NodeName, &Peer)| peer.group() == group && is_listed(other);
        is_listed(node)
            || group.is_some() && (group == own || self.peers.announcements().any(lists_mate))
    }

    fn has_list(&self) -> bool {
        self.peers.listed.is_some() || !self.named_voters().is_empty()
    }

    /// See [`Details::listed_groups`].
    pub(crate) fn listed_groups(&self) -> Option<Vec<u64>> {
        let mut groups = BTreeSet::new();
        if self.peers.any_foreign() {
            let listed =
                foreign_peers(self).filter(|(node, _)| self.is_listed_with_group(node, None));
            groups.extend(listed.filter_map(|(_, peer)| peer.group()));
        }
        (self.has_list()).then(|| groups.into_iter().take(MAX_LISTED_GROUPS).collect())
    }
}

pub(crate) fn foreign_peers(cx: &Context) -> impl Iterator<Item = (&NodeName, &Peer)> {
    cx.peers.announcements().filter(|(_, peer)| peer.foreign)
}

/// The nodes of other groups to which this one may yield.
pub(crate) fn rivals(cx: &Context, group: u64) -> impl Iterator<Item = (&NodeName, &Peer)> {
    foreign_peers(cx).filter(move |(node, peer)| is_rival(cx, group, node, peer))
}

fn is_rival(cx: &Context, group: u64, node: &NodeName, peer: &Peer) -> bool {
    let Some(other) = peer.group() else {
        return false;
    };
    if cx.mutations.contains(Mutation::YieldsToStranger) {
        return true;
    }
    if cx.peers.is_discovered {
        // A node of this deployment may have joined a stranger's group, and does not speak for that.
        let mut others = foreign_peers(cx).filter(|(_, it)| it.group() == Some(other));
        return !others.any(|(_, it)| is_stranger(it))
            && cx.is_listed_with_group(node, Some(group));
    }
    // Only the groups of one deployment share a witness, or are forced from one another.
    let is_related = cx.has_record_of(other) || succeeds(other, group) || succeeds(group, other);
    if is_related || cx.is_listed_with_group(node, Some(group)) {
        return true;
    }
    // The first node of a cluster often has no list, and each of the others may name only a few.
    let own_peers = (cx.peers.announcements()).filter(|(_, it)| it.group() == Some(group));
    let listings = own_peers.filter_map(|(_, it)| lists_group(it, other));
    listings.max().unwrap_or(!cx.has_list())
}

/// Whether the peer's node list or discovery names a node of `group`. `None` if it has neither.
fn lists_group(peer: &Peer, group: u64) -> Option<bool> {
    Some(peer.details()?.listed_groups.as_ref()?.contains(&group))
}

/// Whether the peer's discovery lists no node of this group.
fn is_stranger(peer: &Peer) -> bool {
    peer.details().is_some_and(|it| it.is_stranger)
}

/// Whether the peer leads, and knew of this group when it ranked its own.
fn is_ranked_leader(peer: &Peer) -> bool {
    (peer.details()).is_some_and(|it| it.activity == Activity::Leading && it.rank.has_leader)
}

pub(crate) fn is_working(peer: &Peer) -> bool {
    peer.activity().is_some_and(Activity::has_leader)
}

/// Whether the group `new` was forced from `old`, before or after that yielded.
fn replaces(new: u64, old: u64) -> bool {
    succeeds(new, old) || revives(new, old)
}

/// Whether a connected node is in a group that was forced from `group`.
fn sees_successor(cx: &Context, group: u64) -> bool {
    foreign_peers(cx).any(|(_, peer)| peer.group().is_some_and(|other| succeeds(other, group)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_agree_on_the_order() {
        let sides = (0..16).map(|bits| Conflict {
            rank: Rank {
                has_keys: bits & 1 != 0,
                has_leader: true,
                age: (bits >> 2) & 1,
            },
            has_children: bits & 2 != 0,
            voters: if bits & 8 == 0 { 1 } else { 3 },
            ..Conflict::default()
        });
        let sides: Vec<Conflict> = sides.collect();
        let announced = |side: &Conflict| Details {
            rank: side.rank,
            has_children: side.has_children,
            voters: side.voters,
            ..Details::default()
        };
        for a in &sides {
            for b in &sides {
                let on_b = b.compare(b.rank, &announced(a));
                assert_eq!(a.compare(a.rank, &announced(b)), on_b.reverse());
            }
        }
    }
}
