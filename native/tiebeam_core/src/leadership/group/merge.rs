//! What happens when two Raft groups of one cluster meet: one yields, and stops its work.
//!
//! Each side knows the other's [`Rank`] only with a delay, so if both compared, both could yield.
//! Only the leader of the group with the lower ID compares, and it keeps to its decision. A group
//! without a leader does no work, and need not yield. Between groups with a witness, the record
//! decides instead.
//!
//! A node whose group has yielded joins the other, unless it holds keys of the application. It then
//! keeps them until it is restarted, and does nothing else. External resources may have seen the
//! tokens of either group, so the prevailing one advances its own beyond them.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::bootstrap::succeeds;
use super::client::is_singleton;
use super::message::{Activity, Rank, Tokens};
use super::peers::{MAX_NODES, Peer};
use super::{Context, Group};
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::leadership::backup::is_application_key;
use crate::leadership::machine::{Command as Instruction, MAX_TOKEN, Operation};
use crate::leadership::raft::consensus::Consensus;
use crate::leadership::raft::entry::{Index, Payload, RaftTerm};
use crate::leadership::raft::mutation::Mutation;
use crate::time::{Duration, Instant};

/// How long a node without keys stays in a leaderless Raft group while another one is working.
/// Covers an election after a restart of all its voters.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(10);

/// How far revisions are advanced beyond the highest known token of a group that yielded. Covers
/// the tokens of its nodes that are down.
const TOKEN_MARGIN: Index = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Merge {
    /// This group's rank, while a node of another is connected.
    pub(super) rank: Rank,
    /// The groups that this node, as a leader, has told to yield.
    pub(super) defeated: BTreeSet<u64>,
    /// The highest tokens of the groups that yielded while this node was in them.
    pub(super) former_tokens: Tokens,
    /// Whether a connected node of another group outranks this one, or cannot say.
    pub(super) is_outranked: bool,
    /// The nodes to which this group has yielded.
    pub(super) yielded_to: Vec<NodeName>,
    /// How often this node has replaced its replica with that of another group.
    pub(super) generation: u64,
    /// Since when this node has had no leader while another group has one.
    leaderless_since: Option<Instant>,
    /// The term in which this leader last advanced the revisions, and to what.
    advanced: (RaftTerm, Index),
}

impl Group {
    /// Acts on the announcements of the nodes that are in other Raft groups.
    pub(super) fn resolve_conflict(&mut self) {
        if !self.cx.peers.any_foreign() {
            (self.cx.merge.is_outranked, self.cx.merge.leaderless_since) = (false, None);
            return;
        }
        if self.cx.mutations.contains(Mutation::NeverYields) {
            return;
        }
        if let Some(group) = self.cx.group {
            // A learner does not notice by itself that its leader has joined the other group.
            let is_own =
                |node: NodeName| !self.cx.peers.get(&node).is_some_and(|peer| peer.foreign);
            let rank = Rank {
                has_keys: self.cx.holds_application_keys(),
                has_leader: self.cx.reachable_leader().is_some_and(is_own),
                age: self.cx.copy.machine.time().as_micros(),
            };
            let is_news =
                core::mem::replace(&mut self.cx.merge.rank, rank).has_leader != rank.has_leader;
            let outranks = |(_, peer): (&NodeName, &Peer)| outranks(peer, rank, group);
            let witnessed = self.cx.yields_to_witnessed_group();
            let is_outranked = witnessed.unwrap_or_else(|| foreign_peers(&self.cx).any(outranks));
            self.cx.merge.is_outranked = is_outranked;
            let defeated = self.cx.merge.defeated.len();
            if witnessed.unwrap_or_else(|| self.must_yield(group)) {
                self.yield_group();
            } else if is_news || self.cx.merge.defeated.len() > defeated {
                self.bootstrap.announce_to_all(&mut self.cx);
            }
        }
        if self.bootstrap.has_yielded() {
            self.join_prevailing_group();
        }
    }

    fn must_yield(&mut self, group: u64) -> bool {
        let cx = &mut self.cx;
        let rank = cx.merge.rank;
        let has_rival = foreign_peers(cx).any(|(_, peer)| is_working(peer));
        let waited = match has_rival && !rank.has_leader {
            true => cx
                .now
                .since(*cx.merge.leaderless_since.get_or_insert(cx.now)),
            false => {
                cx.merge.leaderless_since = None;
                Duration::ZERO
            }
        };
        let own_peers = || {
            cx.peers
                .announcements()
                .filter(|(_, peer)| peer.group() == Some(group))
        };
        if foreign_peers(cx).any(|(_, peer)| peer.details().is_some_and(|details| details.prevails))
            || has_rival && own_peers().any(|(_, peer)| peer.activity() == Some(Activity::Yielded))
            || waited >= LEADERLESS_TIMEOUT && !rank.has_keys
        {
            return true;
        }
        if !cx.is_leader() {
            return false;
        }
        // Older nodes never yield, so a group without them does, if that loses no keys.
        let may_yield_to_old = !rank.has_keys && !own_peers().any(|(_, peer)| peer.is_old());
        let mut defeated = Vec::new();
        for (_, peer) in foreign_peers(cx) {
            let Some(other) = peer
                .group()
                .filter(|other| !cx.merge.defeated.contains(other))
            else {
                continue;
            };
            match peer.details() {
                None if may_yield_to_old && !succeeds(group, other) => return true,
                // A rank without a leader predates the other side's knowledge of this group.
                Some(details)
                    if details.activity == Activity::Leading
                        && details.rank.has_leader
                        && group < other =>
                {
                    if outranks(peer, rank, group) {
                        return true;
                    }
                    defeated.push(other);
                }
                _ => {}
            }
        }
        if cx.merge.defeated.len() >= MAX_NODES {
            cx.merge.defeated.clear();
        }
        cx.merge.defeated.extend(defeated);
        false
    }

    /// Stops the engine and all work that depends on it.
    fn yield_group(&mut self) {
        let cx = &mut self.cx;
        let Some(status) = cx.engine.as_ref().map(Consensus::status) else {
            return;
        };
        let former = &mut cx.merge.former_tokens;
        former.revision = former.revision.max(cx.copy.revision()).max(status.last);
        former.term = former.term.max(status.term);
        let working = foreign_peers(cx).filter(|(_, peer)| peer.carries_group());
        cx.merge.yielded_to = working.map(|(node, _)| node.clone()).collect();
        cx.merge.defeated.clear();
        let (nodes, has_keys) = (cx.merge.yielded_to.clone(), cx.merge.rank.has_keys);
        cx.log(Diagnostic::GroupYielded { nodes, has_keys });
        self.close_engine();
        self.bootstrap.yield_group();
        self.bootstrap.announce_to_all(&mut self.cx);
    }

    fn join_prevailing_group(&mut self) {
        let keeps_data =
            self.cx.merge.rank.has_keys && !self.cx.mutations.contains(Mutation::YieldDropsKeys);
        let mut working =
            foreign_peers(&self.cx).filter(|(_, peer)| peer.is_old() || is_working(peer));
        let record = working.find_map(|(_, peer)| peer.record().cloned());
        drop(working);
        if let Some(record) = record.filter(|_| !keeps_data && !self.cx.leaving) {
            self.clear_replica();
            self.cx.merge.generation += 1;
            self.bootstrap.start_over(&mut self.cx);
            self.bootstrap.agree(&mut self.cx, record);
        }
    }

    /// On the leader, advances the tokens beyond those of the groups that have yielded to this one.
    pub(super) fn advance_tokens(&mut self) {
        let cx = &mut self.cx;
        // Until its lease begins, a leader may not have applied an earlier advance.
        let Some(term) = cx.engine.as_ref().and_then(|engine| engine.token(cx.now)) else {
            return;
        };
        if cx.mutations.contains(Mutation::MergeKeepsTokens) {
            return;
        }
        let announced = cx
            .peers
            .announcements()
            .filter_map(|(_, peer)| peer.details());
        let (mut revision, mut former_term) = (0, 0);
        for tokens in announced
            .map(|details| details.former_tokens)
            .chain([cx.merge.former_tokens])
        {
            revision = revision.max(tokens.revision.min(MAX_TOKEN - TOKEN_MARGIN));
            former_term = former_term.max(tokens.term.min(MAX_TOKEN));
        }
        // An older node would count revisions differently.
        let has_old_member = || {
            cx.peers
                .announcements()
                .any(|(_, peer)| peer.is_old() && peer.group() == cx.group)
        };
        let has_lower_token = || {
            let mut claims = cx.copy.machine.claims().iter();
            claims.any(|(kind, name, claim)| is_singleton(kind, name) && claim.token <= revision)
        };
        if revision > 0 && (revision > cx.copy.revision() || has_lower_token()) && !has_old_member()
        {
            let (advanced_in, advanced_to) = cx.merge.advanced;
            let target = revision + TOKEN_MARGIN;
            if (advanced_in != term || advanced_to < revision)
                && cx.append(Instruction::advance(target)).is_ok()
            {
                cx.merge.advanced = (term, target);
            }
        } else if former_term >= term
            && let Some(engine) = &mut cx.engine
        {
            engine.advance_term(former_term);
        }
    }
}

impl Context {
    /// Whether the replica or the rest of the log has a key that is not Tiebeam's own.
    fn holds_application_keys(&self) -> bool {
        let puts_key = |payload: &Payload| {
            let Payload::Command(command) = payload else {
                return false;
            };
            let operation = Instruction::decode(command).map(|command| command.operation);
            matches!(operation, Ok(Operation::Put { key, .. }) if is_application_key(&key))
        };
        let mut unapplied = self.engine.iter().flat_map(|engine| engine.undelivered());
        self.copy
            .machine
            .store()
            .list(&[])
            .any(|(key, _)| is_application_key(key))
            || unapplied.any(|entry| puts_key(&entry.payload))
    }
}

fn foreign_peers(cx: &Context) -> impl Iterator<Item = (&NodeName, &Peer)> {
    cx.peers.announcements().filter(|(_, peer)| peer.foreign)
}

fn is_working(peer: &Peer) -> bool {
    peer.activity().is_some_and(Activity::has_leader)
}

/// Whether the group of `peer` is preferred to `group`. The IDs break a tie.
fn outranks(peer: &Peer, rank: Rank, group: u64) -> bool {
    peer.details().is_none_or(|details| {
        details.activity != Activity::Yielded && (details.rank, peer.group()) > (rank, Some(group))
    })
}
