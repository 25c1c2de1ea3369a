//! A node whose Raft group has yielded to another, or whose branch has lost a fork.
//!
//! It joins the other group, unless it holds keys of the application or stored children. It then
//! keeps them and does nothing else, until an operator resets it or forces a new group from its
//! log. External resources may have seen the tokens of either group, so the prevailing one advances
//! its own beyond them.
//!
//! The yield is persisted as a vote, in the next term, for a reserved member ID. That is a valid
//! Raft state, so the store needs no format for it. A later term or entry voids the vote.

use alloc::vec::Vec;

use super::{foreign_peers, is_working, rivals};
use crate::call_id::CallId;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::raft::engine::consensus::Consensus;
use crate::raft::engine::entry::{HardState, MemberId, PersistToken, RaftTerm};
use crate::raft::engine::mutation::Mutation;
use crate::raft::engine::snapshot::Write;
use crate::raft::group::api::config::BootstrapRecord;
use crate::raft::group::api::report::Disk;
use crate::raft::group::bootstrap::{self, LogEnd, revival, revives};
use crate::raft::group::protocol::message::{Activity, Rank};
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::raft::group::state::{Departure, Flow, State};
use crate::raft::group::storage::writes::Purpose;
use crate::raft::group::{Group, history};

/// The lowest reserved member ID. Its three low bits are the flags below.
const YIELDED: u64 = u64::MAX << 3;
const HAS_DATA: u64 = 1;
const HAD_LEADER: u64 = 2;
const LOST_FORK: u64 = 4;

#[derive(Debug)]
pub(crate) struct Yielded {
    /// The bootstrap record of the group that has yielded.
    pub(crate) record: BootstrapRecord,
    /// The nodes to which it has yielded. After a restart, empty until it meets them again.
    pub(crate) to: Vec<NodeName>,
    /// Its last rank. If that has keys, this node keeps them.
    pub(crate) rank: Rank,
    /// The term of its branch, if it has lost a fork and not to another group.
    pub(crate) branch: Option<RaftTerm>,
    pub(crate) log: LogEnd,
}

impl Yielded {
    pub(crate) fn diagnostic(&self) -> Diagnostic {
        Diagnostic::GroupYielded {
            nodes: self.to.clone(),
            has_keys: self.rank.has_keys,
        }
    }

    /// The bootstrap record of the Raft group that this node joins now, if any.
    fn next_group<'a>(&self, cx: &'a Context) -> Option<&'a BootstrapRecord> {
        let group = self.record.group;
        let is_revival = |peer: &&Peer| {
            peer.carries_group() && peer.group().is_some_and(|other| revives(other, group))
        };
        if let Some(peer) = foreign_peers(cx).map(|(_, peer)| peer).find(is_revival) {
            return peer.record();
        }
        if self.rank.has_keys && !cx.mutations.contains(Mutation::YieldDropsKeys) {
            return None;
        }
        // If the other group has gone, the rest of this node's own may still be working.
        let own = (cx.peers.announcements())
            .filter(|(_, peer)| !cx.peers.any_foreign() && peer.group() == Some(group));
        let (_, peer) = rivals(cx, group)
            .chain(own)
            .find(|(_, peer)| is_working(peer))?;
        peer.record()
    }
}

impl Group {
    /// Whether a connected node keeps the data of a group that has yielded.
    pub(crate) fn awaits_reset(&self, node: &NodeName) -> bool {
        let details = self.cx.peers.get_announced(node).and_then(Peer::details);
        details.is_some_and(|it| it.activity == Activity::Yielded && it.rank.has_keys)
    }

    pub(crate) fn join_prevailing_group(&mut self) {
        let (cx, State::Yielded(yielded)) = (&self.cx, &mut self.state) else {
            return;
        };
        if yielded.to.is_empty() {
            let working = foreign_peers(cx).filter(|(_, peer)| is_working(peer));
            yielded.to = working.map(|(node, _)| node.clone()).collect();
        }
        let may_join = !cx.mutations.contains(Mutation::NeverYields);
        if let Some(record) = yielded.next_group(cx).filter(|_| may_join).cloned() {
            history::clear_replica(&mut self.cx, &mut self.client);
            bootstrap::start_over(&mut self.cx);
            self.join(record);
        }
    }

    /// Yields again, if the member that has just started from its disk had done so.
    pub(crate) fn resume_yield(&mut self) {
        self.as_member(|step| {
            let Some(flags) = step.me.persisted_yield() else {
                return Flow::Continue(());
            };
            // Loads the replica, for an export or a forced group.
            step.drive()?;
            let rank = Rank {
                has_keys: flags & HAS_DATA != 0,
                has_leader: flags & HAD_LEADER != 0,
                age: 0,
            };
            let branch = (flags & LOST_FORK != 0).then(|| step.me.engine.status().term - 1);
            step.me.yield_group(step.cx, Vec::new(), rank, branch)
        });
    }
}

impl Member {
    /// Stops the engine and all work that depends on it.
    pub(crate) fn yield_group(
        &self,
        cx: &mut Context,
        to: Vec<NodeName>,
        rank: Rank,
        branch: Option<RaftTerm>,
    ) -> Flow {
        cx.former_tokens = cx.former_tokens.max(self.highest_tokens(cx));
        let yielded = Yielded {
            record: self.record.clone(),
            to,
            rank,
            branch,
            log: self.log_end(),
        };
        if self.persisted_yield().is_none() && self.holds_log(cx) {
            self.persist_yield(cx, &yielded);
        }
        cx.log(yielded.diagnostic());
        Flow::Break(Departure::Yielded(yielded))
    }

    fn persist_yield(&self, cx: &mut Context, yielded: &Yielded) {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(yielded.rank.has_keys, HAS_DATA)
            | flag(yielded.rank.has_leader, HAD_LEADER)
            | flag(yielded.branch.is_some(), LOST_FORK);
        let write = Write {
            token: PersistToken(0),
            hard: Some(HardState {
                term: self.engine.status().term.saturating_add(1),
                vote: Some(MemberId(YIELDED | flags)),
            }),
            committed: self.engine.issued_commit(),
            snapshot: None,
            purge: 0,
            truncate: None,
            entries: Vec::new(),
        };
        let disk = Disk {
            bootstrap: None,
            clear: false,
            write,
        };
        cx.persist(Purpose::Yield, disk);
    }

    /// The flags of the yield that this member has persisted, if any.
    fn persisted_yield(&self) -> Option<u64> {
        let is_latest = self.engine.last_term() < self.engine.status().term;
        let vote = self.engine.vote().filter(|_| is_latest)?;
        vote.0.checked_sub(YIELDED)
    }
}

impl Yielded {
    pub(crate) fn force(&self, cx: &mut Context, call: CallId) -> Option<Departure> {
        let group = revival(self.record.group, cx.random.bits());
        self.log.force(cx, call, group)
    }
}
