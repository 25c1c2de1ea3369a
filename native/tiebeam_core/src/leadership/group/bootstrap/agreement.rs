//! Bootstrap: creating the Raft group exactly once, or discovering an existing one.
//!
//! ```text
//! nothing ──> promised ──(initiator: all promised)────> agreed ──(on disk)──> the engine runs
//!    │            └──────────────(a member agreed to it)───────┘
//!    └──────────────(a member is in a group already)───────────┘
//! ```
//!
//! The member with the lowest node name is the initiator. Only
//! the initiator decides that all members have promised, so it may withdraw a proposal and start
//! another until it has itself agreed. A promise is obsolete once its initiator withdraws the
//! proposal, requests another promise, or returns with a different member ID: no member can then
//! agree to it. While the initiator is down, the others wait for it and report it as missing. If it
//! does not return, they may join another Raft group but not bootstrap one: the initiator may have
//! agreed, and one of them may have learned of that.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::candidates::{candidates, waiting_peers};
use super::{Bootstrap, Bootstrapped, Hold, origin};
use crate::identity::NodeName;
use crate::leadership::group::Context;
use crate::leadership::group::config::{Founding, Voters};
use crate::leadership::group::message::Message;
use crate::leadership::group::peers::Peer;
use crate::leadership::group::report::{Missing, Report, list};
use crate::leadership::raft::configuration::MAX_VOTERS;
use crate::leadership::raft::entry::{Index, MemberId};
use crate::leadership::raft::mutation::Mutation;
use crate::leadership::raft::restored::Restored;
use crate::time::Duration;

/// Interval at which a node outside the Raft group announces itself, and an initiator retries its
/// promise requests.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// This node's progress in bootstrapping or joining a Raft group.
#[derive(Debug)]
pub(super) enum Stage {
    /// No Raft group is known.
    Searching,
    /// This node promised not to take part in any other bootstrap.
    Promised {
        record: Founding,
        /// Whether the promise is persisted.
        saved: bool,
        /// Members that have promised. Only the initiator counts them.
        promises: BTreeSet<MemberId>,
    },
    /// The Raft group exists, and this node is persisting that fact.
    Agreed(Founding),
    /// This node has a stored Raft group, and has not started its engine yet.
    Resuming(Box<Bootstrapped>),
    /// The Raft engine is running.
    Running(Founding),
    /// The Raft group has yielded to another, and its engine has stopped.
    Yielded(Founding),
}

impl Stage {
    /// Whether this node has entered a bootstrap that it cannot announce until it is on disk.
    pub(super) const fn is_persisting(&self) -> bool {
        matches!(self, Self::Promised { saved: false, .. } | Self::Agreed(_))
    }
}

/// Returns the voter with the lowest node name.
pub(super) fn initiator(record: &Founding) -> Option<(MemberId, &NodeName)> {
    let configuration = &record.configuration;
    let members = configuration
        .voters()
        .filter_map(|member| Some((member, configuration.node(member)?)));
    members.min_by(|a, b| a.1.cmp(b.1))
}

impl Bootstrap {
    /// The bootstrap record that this node may announce.
    pub(super) fn record(&self) -> Option<&Founding> {
        match &self.stage {
            Stage::Searching => None,
            // Never announce a record before it is persisted.
            Stage::Promised { saved: false, .. } | Stage::Agreed(_) => None,
            Stage::Resuming(stored) => Some(&stored.record),
            Stage::Promised { record, .. } | Stage::Running(record) | Stage::Yielded(record) => {
                Some(record)
            }
        }
    }

    /// Returns the nodes still needed for bootstrap, in this node's view. `None` if there are none,
    /// or if the Raft group exists or is being persisted.
    pub(crate) fn missing(&self, cx: &Context) -> Option<Missing> {
        if !matches!(self.stage, Stage::Searching | Stage::Promised { .. }) {
            return None;
        }
        match &cx.voters {
            Voters::Named(names) => {
                let is_present = |name: &&NodeName| {
                    let peer = cx.peers.get(name).filter(|peer| peer.up);
                    **name == cx.node
                        || peer.is_some_and(|peer| peer.announcement.is_some())
                            && !self.is_silent(cx, name)
                };
                let missing: Vec<NodeName> = names
                    .iter()
                    .filter(|name| !is_present(name))
                    .cloned()
                    .collect();
                (!missing.is_empty()).then_some(Missing::Voters(missing))
            }
            Voters::Expect(count) => {
                let initiators = self.awaited_initiators(cx);
                if !initiators.is_empty() {
                    return Some(Missing::Voters(initiators));
                }
                let present = waiting_peers(cx).count() + usize::from(!cx.policy.declines_vote);
                let missing = count.saturating_sub(present);
                (missing > 0).then_some(Missing::Count(missing))
            }
        }
    }

    /// The group that this initiator is about to agree to, and its first token.
    pub(crate) fn proposal(&self, cx: &Context) -> Option<(u64, Index)> {
        let Stage::Promised {
            record,
            saved: true,
            promises,
        } = &self.stage
        else {
            return None;
        };
        let has_promised = |member| member == cx.member || promises.contains(&member);
        let is_complete = is_initiator(cx, record)
            && record.configuration.voters().all(has_promised)
            && self.hold(cx) == Hold::None;
        is_complete.then(|| (record.group, origin::first_token(record.group)))
    }

    /// Whether this node's promise request to `node` is still unanswered.
    fn is_silent(&self, cx: &Context, node: &NodeName) -> bool {
        let Stage::Promised {
            record,
            saved: true,
            promises,
        } = &self.stage
        else {
            return false;
        };
        let member = record.configuration.member_on(node);
        is_initiator(cx, record) && member.is_some_and(|member| !promises.contains(&member))
    }

    /// Handles an announcement from a node that is already in a Raft group.
    pub(super) fn on_existing_group(
        &mut self,
        cx: &mut Context,
        from: &NodeName,
        record: Founding,
    ) {
        match &self.stage {
            Stage::Running(own) | Stage::Agreed(own) | Stage::Yielded(own)
                if own.group == record.group =>
            {
                cx.peers.accepts(from);
            }
            Stage::Yielded(_) => drop(cx.peers.refuses(from)),
            Stage::Running(_) => {
                if !self.follow_successor(cx, &record) && cx.peers.refuses(from) {
                    cx.ready
                        .reports
                        .push(Report::Foreign { node: from.clone() });
                }
            }
            Stage::Agreed(_) | Stage::Resuming(_) => {}
            Stage::Promised { record: own, .. } if own.group == record.group => {
                self.agree(cx, record)
            }
            // A Raft group ends with the last copy of its log.
            _ if !cx.peers.get(from).is_some_and(Peer::carries_group)
                && !cx.mutations.contains(Mutation::GroupOutlivesLog) => {}
            Stage::Promised { record: own, .. }
                if !is_obsolete(cx, own)
                    && !is_initiator(cx, own)
                    && !self.is_abandoned(cx, own) => {}
            Stage::Searching | Stage::Promised { .. } => {
                self.withdraw(cx);
                self.agree(cx, record);
            }
        }
    }

    /// Handles an announcement from a node that has given a promise, which may be obsolete.
    pub(super) fn on_promised_elsewhere(
        &mut self,
        cx: &mut Context,
        from: &NodeName,
        member: MemberId,
        record: &Founding,
    ) {
        if initiator(record).is_some_and(|(initiator, _)| initiator == cx.member) {
            let is_active = match &self.stage {
                Stage::Promised { record: own, .. } | Stage::Agreed(own) => {
                    own.group == record.group
                }
                _ => self.record().is_some_and(|own| own.group == record.group),
            };
            if !is_active {
                let group = record.group;
                cx.send(from, Message::Withdraw { group });
            }
            return;
        }
        // If two initiators need the same member, the one with the lower node name wins.
        if let Stage::Promised { record: own, .. } = &self.stage
            && is_initiator(cx, own)
            && own.configuration.contains(member)
            && initiator(record).is_some_and(|(_, node)| *node < cx.node)
        {
            self.withdraw(cx);
        }
    }

    /// Whether other nodes are about to bootstrap this group or to receive its log, so that this
    /// node should join it afterwards.
    pub(super) fn is_in_progress_elsewhere(&self, cx: &Context, record: &Founding) -> bool {
        matches!(self.stage, Stage::Searching)
            && (record.agreed
                || !record.configuration.contains(cx.member) && !is_obsolete(cx, record))
    }

    /// Whether the initiator has been down for so long that it is not expected to return.
    fn is_abandoned(&self, cx: &Context, record: &Founding) -> bool {
        let Some((_, node)) = initiator(record) else {
            return true;
        };
        let downtime = cx.downtime(node).min(cx.now.since(self.waiting_since));
        downtime >= cx.maintenance.replace_after
    }

    /// Returns the unreachable initiators that this node or a peer is waiting for.
    fn awaited_initiators(&self, cx: &Context) -> Vec<NodeName> {
        let others = cx.peers.present().filter_map(|(_, peer)| peer.record());
        let promised = self.record().into_iter().chain(others);
        let initiators: BTreeSet<&NodeName> = promised
            .filter(|record| !record.agreed && !is_obsolete(cx, record))
            .filter_map(|record| Some(initiator(record)?.1))
            .filter(|node| **node != cx.node && !cx.peers.is_up(node))
            .collect();
        initiators.into_iter().cloned().collect()
    }

    /// Withdraws this node's own bootstrap proposal, unless it is already agreed.
    fn withdraw(&mut self, cx: &mut Context) {
        let Stage::Promised { record, .. } = &self.stage else {
            return;
        };
        if !is_initiator(cx, record) {
            return;
        }
        let (group, configuration) = (record.group, record.configuration.clone());
        self.stage = Stage::Searching;
        for member in configuration.voters() {
            if let Some(node) = configuration.node(member).cloned()
                && member != cx.member
            {
                cx.send(&node, Message::Withdraw { group });
            }
        }
    }

    /// Advances the bootstrap by one step.
    pub(crate) fn advance(&mut self, cx: &mut Context) {
        if cx.engine.is_some() || cx.stopped.is_some() || self.hold(cx) != Hold::None {
            return;
        }
        match &self.stage {
            Stage::Searching => {
                if let Some(configuration) = candidates(cx).filter(|_| cx.is_witness_vacant()) {
                    let record = Founding {
                        group: origin::new_group_id(cx),
                        configuration,
                        agreed: false,
                    };
                    self.promise(cx, record);
                }
            }
            Stage::Promised {
                record,
                saved,
                promises,
            } if is_initiator(cx, record) => {
                let others: Vec<(MemberId, NodeName)> = record
                    .configuration
                    .voters()
                    .filter(|member| *member != cx.member)
                    .filter_map(|member| Some((member, record.configuration.node(member)?.clone())))
                    .collect();
                let lost = others.iter().any(|(member, node)| {
                    !cx.peers.is_up(node)
                        || cx
                            .peers
                            .member_of(node)
                            .is_some_and(|present| present != *member)
                });
                // The promises must not bind the others: the next attempt may be another node's.
                if lost || !cx.may_win_witness(record.group, origin::first_token(record.group)) {
                    self.withdraw(cx);
                    self.advance(cx);
                } else if *saved && others.iter().all(|(member, _)| promises.contains(member)) {
                    if cx.has_won_witness(record.group) {
                        let record = record.clone();
                        self.agree(cx, record);
                    }
                } else if *saved {
                    let missing: Vec<NodeName> = others
                        .into_iter()
                        .filter(|(member, _)| !promises.contains(member))
                        .map(|(_, node)| node)
                        .collect();
                    let record = record.clone();
                    for node in missing {
                        cx.send(&node, Message::Prepare(record.clone()));
                    }
                }
            }
            Stage::Promised { record, .. } => {
                if is_obsolete(cx, record) {
                    self.stage = Stage::Searching;
                    self.advance(cx);
                }
            }
            Stage::Agreed(_) | Stage::Resuming(_) | Stage::Running(_) | Stage::Yielded(_) => {}
        }
    }

    pub(crate) fn on_prepare(&mut self, cx: &mut Context, from: &NodeName, record: Founding) {
        let from_initiator = initiator(&record).is_some_and(|(_, node)| node == from);
        let includes_self = record.configuration.node(cx.member) == Some(&cx.node);
        if !from_initiator || !includes_self || record.agreed {
            cx.ignore(from, "invalid bootstrap request".into());
            return;
        }
        let nodes = || {
            record
                .configuration
                .voters()
                .filter_map(|member| record.configuration.node(member))
        };
        let as_configured = match &cx.voters {
            Voters::Named(names) => {
                nodes().count() == names.len() && nodes().all(|node| names.contains(node))
            }
            Voters::Expect(count) => {
                let range_start = cx
                    .peers
                    .details(from)
                    .and_then(|details| details.range_start);
                nodes().count() == *count
                    && range_start == cx.range_start()
                    && !cx.policy.declines_vote
            }
        };
        if !as_configured {
            let voters = match &cx.voters {
                Voters::Named(names) => list(names),
                Voters::Expect(count) => match cx.policy.max_voters {
                    Some(max) => format!("{count} to {max} nodes"),
                    None => format!("any {count} nodes"),
                },
            };
            let reason = format!(
                "voter mismatch: the peer bootstraps with {}, but this node expects {voters}; \
                 start all nodes with the same voters",
                list(nodes().collect::<BTreeSet<_>>())
            );
            return cx.ignore(from, reason);
        }
        if !check_witness(cx, from) || self.hold(cx) != Hold::None {
            return;
        }
        let free = match &self.stage {
            Stage::Searching => true,
            Stage::Promised { record: own, .. } if own.group == record.group => {
                self.send_promise(cx);
                return;
            }
            Stage::Promised { record: own, .. } => {
                let before = initiator(own).map(|(_, node)| node);
                before == Some(from)
                    || is_obsolete(cx, own)
                    || is_initiator(cx, own) && *from < cx.node
            }
            Stage::Agreed(_) | Stage::Resuming(_) | Stage::Running(_) | Stage::Yielded(_) => false,
        };
        if free {
            self.withdraw(cx);
            self.promise(cx, record);
        } else {
            self.announce(cx, from);
        }
    }

    /// Sends the promise to the initiator, once it is persisted.
    fn send_promise(&mut self, cx: &mut Context) {
        if let Stage::Promised {
            record,
            saved: true,
            ..
        } = &self.stage
            && let Some((_, node)) = initiator(record)
        {
            let (group, node) = (record.group, node.clone());
            if node != cx.node {
                cx.send(&node, Message::Promise { group });
            }
        }
    }

    pub(crate) fn on_promise(&mut self, cx: &mut Context, from: &NodeName, group: u64) {
        if let Stage::Promised {
            record, promises, ..
        } = &mut self.stage
            && record.group == group
            && let Some(member) = record.configuration.member_on(from)
            && check_witness(cx, from)
        {
            promises.insert(member);
            self.advance(cx);
        }
    }

    pub(crate) fn on_withdraw(&mut self, cx: &mut Context, from: &NodeName, group: u64) {
        if let Stage::Promised { record, .. } = &self.stage
            && record.group == group
            && initiator(record).is_some_and(|(_, node)| node == from)
        {
            self.stage = Stage::Searching;
            self.announce_to_all(cx);
            self.advance(cx);
        }
    }

    fn promise(&mut self, cx: &mut Context, record: Founding) {
        self.stage = Stage::Promised {
            record: record.clone(),
            saved: false,
            promises: BTreeSet::new(),
        };
        origin::save(cx, record, &Restored::default());
    }

    pub(crate) fn agree(&mut self, cx: &mut Context, record: Founding) {
        self.initial = origin::initial_state(cx, &record);
        // This node may have voted in that group before, and has forgotten it.
        let needs_new_id = self.has_history && !record.configuration.votes(cx.member)
            || cx.member != cx.original_member;
        let new_id = needs_new_id.then(|| MemberId(cx.random.bits()));
        let record = Founding {
            agreed: true,
            ..record.with_replacement_id(new_id)
        };
        self.stage = Stage::Agreed(record.clone());
        origin::save(cx, record, &self.initial);
    }

    /// Resumes the bootstrap after its record was persisted. Returns the Raft group once it exists.
    pub(crate) fn saved(
        &mut self,
        cx: &mut Context,
        group: u64,
        agreed: bool,
    ) -> Option<Bootstrapped> {
        match &mut self.stage {
            Stage::Promised { record, saved, .. } if record.group == group && !agreed => {
                *saved = true;
                self.send_promise(cx);
                self.advance(cx);
                self.announce_to_all(cx);
            }
            Stage::Agreed(record) if record.group == group && agreed => {
                let record = record.clone();
                cx.peers.accept_all();
                return Some(Bootstrapped {
                    record,
                    restored: core::mem::take(&mut self.initial),
                    call: self.forced.take(),
                });
            }
            _ => {}
        }
        None
    }
}

/// Returns whether a node may be an initial voter beside this one. They must agree on whether there
/// is a witness, which decides their first tokens.
fn check_witness(cx: &mut Context, node: &NodeName) -> bool {
    let peer = cx
        .peers
        .get(node)
        .filter(|peer| peer.announcement.is_some());
    let Some(has_witness) = peer.map(|peer| peer.lease_offer().is_some()) else {
        return cx.witness.is_none();
    };
    if has_witness != cx.witness.is_some() {
        let reason = "witness mismatch: start all initial voters with the same witness";
        cx.ignore(node, reason.into());
    }
    has_witness == cx.witness.is_some()
}

fn is_initiator(cx: &Context, record: &Founding) -> bool {
    initiator(record).is_some_and(|(member, _)| member == cx.member)
}

/// Whether the initiator has returned with a different member ID.
pub(super) fn is_obsolete(cx: &Context, record: &Founding) -> bool {
    let Some((member, node)) = initiator(record) else {
        return true;
    };
    member != cx.member
        && cx
            .peers
            .member_of(node)
            .is_some_and(|present| present != member)
}

/// Sorts and deduplicates the names. Fails with the voter count if it is out of range.
pub(crate) fn check(voters: Voters) -> Result<Voters, usize> {
    let count = match &voters {
        Voters::Named(names) => names.iter().collect::<BTreeSet<_>>().len(),
        Voters::Expect(count) => *count,
    };
    if !(1..=MAX_VOTERS).contains(&count) {
        return Err(count);
    }
    Ok(match voters {
        Voters::Named(mut names) => {
            names.sort_unstable();
            names.dedup();
            Voters::Named(names)
        }
        expect @ Voters::Expect(_) => expect,
    })
}
