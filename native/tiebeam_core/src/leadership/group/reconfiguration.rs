//! Membership changes, driven by the leader: new nodes become learners, a node that returns with a
//! new member ID regains its voter slot, and a leaving node vacates its slot.
//!
//! The leader makes one change at a time, and starts the next once it is applied. Learners are
//! added and removed automatically, because no quorum depends on them. Replacing a voter, with its
//! new member ID or with another replica, is a single joint change. `seats` selects the
//! replacement.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::jobs::{JobId, MAX_WAITING};
use super::message::{Message, Order, Outcome, Why};
use super::peers::Peer;
use super::{Group, Timer};
use crate::identity::NodeName;
use crate::leadership::configuration::{Configuration, MAX_VOTERS};
use crate::leadership::consensus::{Consensus, RequestId};
use crate::leadership::entry::MemberId;
use crate::time::{Duration, Instant};

/// How long a disconnected learner remains a member. Longer than a restart, so that its log need
/// not be resent.
const GONE: Duration = Duration::from_secs(60);

/// Origin of a request to change the voters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Requester {
    Here(JobId),
    There(NodeName, u64),
}

/// The leader's membership change state.
#[derive(Debug, Default)]
pub(super) struct Reconfiguration {
    /// Members demoted by an admin request. The leader never promotes them automatically.
    pub(super) excused: BTreeSet<MemberId>,
    /// The voters of the last configuration.
    pub(super) seated: BTreeSet<MemberId>,
    /// When this node became leader. Downtime before that is unknown.
    pub(super) since: Instant,
    /// The change in progress.
    change: Option<RequestId>,
    next_change: u64,
    orders: Vec<Ordered>,
}

/// A request to change the voters that the leader has not executed yet.
#[derive(Debug)]
struct Ordered {
    asker: Requester,
    order: Order,
    /// When it was last received. Requesters retry for as long as they are interested.
    at: Instant,
}

impl Group {
    /// Starts managing the membership when this node becomes leader, and stops when it steps down.
    pub(super) fn begin_reconfiguring(&mut self) {
        self.changes.change = None;
        let orders = core::mem::take(&mut self.changes.orders);
        for Ordered { asker, .. } in orders {
            self.tell_asker(asker, Outcome::NotLeader);
        }
        if self.is_leader() {
            self.changes.since = self.now;
            self.timers
                .set(Timer::Reconfigure, self.now + self.reconfiguration_period());
        } else {
            self.timers.cancel(&Timer::Reconfigure);
        }
    }

    fn reconfiguration_period(&self) -> Duration {
        self.timing.heartbeat.times(4)
    }

    /// Accepts a request to change the voters. The final reply follows once the change completes.
    pub(super) fn order_voters(&mut self, asker: Requester, order: Order) -> Outcome {
        if self.changes.orders.len() >= MAX_WAITING {
            return Outcome::Refused(Why::Changing);
        }
        let at = self.now;
        let mut orders = self.changes.orders.iter_mut();
        if let Some(known) = orders.find(|known| known.asker == asker) {
            known.at = at;
        } else {
            self.changes.orders.push(Ordered { asker, order, at });
            // Defer the change to the timer, because the caller must see `Begun` first.
            self.timers.set(Timer::Reconfigure, self.now);
        }
        Outcome::Begun
    }

    fn tell_asker(&mut self, asker: Requester, outcome: Outcome) {
        match asker {
            Requester::Here(id) => self.on_outcome(id, outcome),
            Requester::There(node, id) => self.send(&node, Message::Ordered { id, outcome }),
        }
    }

    /// Starts the next membership change, if one is due.
    pub(super) fn reconfigure(&mut self) {
        if !self.is_leader() {
            return;
        }
        self.timers
            .set(Timer::Reconfigure, self.now + self.reconfiguration_period());
        let Some(current) = self
            .engine
            .as_ref()
            .map(|engine| engine.configuration().clone())
        else {
            return;
        };
        if self.changes.change.is_some() || current.is_joint() {
            return;
        }
        let present = self.present();
        self.answer_orders(&current, &present);
        // A change that currently lacks a quorum is rejected. It does not block the others, and is
        // retried on the next tick.
        let _changed = self.change_to(self.next_learners(&current, &present))
            || self.change_to(self.next_voters(&current, &present))
            || self.change_to(self.next_seat(&current, &present));
    }

    /// Starts a membership change. Returns false if there is none, or if it is rejected.
    fn change_to(&mut self, next: Option<Configuration>) -> bool {
        let (Some(to), Some(engine)) = (next, &mut self.engine) else {
            return false;
        };
        self.changes.next_change += 1;
        let request = RequestId(self.changes.next_change << 1);
        let begun = engine.change(self.now, request, to).is_ok();
        if begun {
            self.changes.change = Some(request);
        }
        begun
    }

    /// Handles an applied entry, which may complete the current change.
    pub(super) fn applied_for(&mut self, request: Option<RequestId>) {
        if request.is_some() && request == self.changes.change {
            self.changes.change = None;
            self.timers.set(Timer::Reconfigure, self.now);
        }
    }

    /// Abandons the current change, whose outcome is unknown. Commands need no handling: they
    /// appear in the log or are retried.
    pub(super) fn on_unknown(&mut self, request: RequestId) {
        if self.changes.change == Some(request) {
            self.changes.change = None;
        }
    }

    /// The connected nodes of this Raft group that are not leaving, with their member IDs.
    fn present(&self) -> BTreeMap<NodeName, MemberId> {
        let group = self.group();
        let here = self.peers.present().filter_map(|(node, peer)| {
            let founding = peer.founding()?;
            let here = founding.agreed && Some(founding.group) == group;
            let stays = here && !self.peers.leaves(node);
            stays.then_some((node.clone(), peer.said.as_ref()?.member))
        });
        let own = (!self.leaving()).then(|| (self.node.clone(), self.member));
        here.chain(own).collect()
    }

    /// Whether a node announced that it is leaving.
    fn leaves(&self, node: &NodeName) -> bool {
        if *node == self.node {
            self.leaving()
        } else {
            self.peers.leaves(node)
        }
    }

    /// How long a node has been down, in this node's view.
    pub(super) fn gone_for(&self, node: &NodeName) -> Duration {
        if self.peers.is_up(node) {
            return Duration::ZERO;
        }
        let gone = self.peers.get(node).and_then(|peer| peer.gone);
        let since = gone.unwrap_or(self.changes.since).max(self.changes.since);
        self.now.since(since)
    }

    /// The next configuration that adds new nodes as learners and removes departed learners.
    fn next_learners(
        &self,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<Configuration> {
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        learners.retain(|&learner| {
            let Some(node) = current.node(learner) else {
                return true;
            };
            match present.get(node) {
                Some(&member) => member == learner,
                None => self.gone_for(node) < GONE && !self.leaves(node),
            }
        });
        let room = self.room.saturating_sub(current.voters().count());
        for &member in present.values() {
            if !current.votes(member) && learners.len() < room {
                learners.insert(member);
            }
        }
        if current.learners().eq(learners.iter().copied()) {
            return None;
        }
        self.configuration(current, present, current.voters().collect(), learners)
    }

    /// The next configuration that replaces, adds or removes a voter.
    fn next_voters(
        &self,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
    ) -> Option<Configuration> {
        let mut voters: BTreeSet<MemberId> = current.voters().collect();
        let mut learners: BTreeSet<MemberId> = current.learners().collect();
        let returned = current.voters().find_map(|voter| {
            let member = *present.get(current.node(voter)?)?;
            let ready = current.votes(member) || self.has_log(member);
            (member != voter && ready).then_some((voter, member))
        });
        if let Some((voter, member)) = returned {
            voters.remove(&voter);
            voters.insert(member);
            learners.remove(&member);
            return self.configuration(current, present, voters, learners);
        }
        for Ordered { order, .. } in &self.changes.orders {
            match order {
                Order::AddVoter(node) => {
                    let Some(&member) = present.get(node).filter(|member| self.has_log(**member))
                    else {
                        continue;
                    };
                    voters.insert(member);
                    learners.remove(&member);
                }
                Order::RemoveVoter(node) => {
                    let Some(voter) = voter_on(current, node) else {
                        continue;
                    };
                    let leaves = self.leaves(node);
                    let successor = self.successor(current, present).filter(|_| leaves);
                    voters.remove(&voter);
                    voters.extend(successor);
                    learners.retain(|learner| Some(*learner) != successor);
                    if voters.is_empty() {
                        // The last voter stays until a replica has caught up.
                        continue;
                    }
                    if !leaves {
                        learners.insert(voter);
                    }
                }
                Order::StepDown { .. } => continue,
            }
            return self.configuration(current, present, voters, learners);
        }
        None
    }

    pub(super) fn configuration(
        &self,
        current: &Configuration,
        present: &BTreeMap<NodeName, MemberId>,
        voters: BTreeSet<MemberId>,
        learners: BTreeSet<MemberId>,
    ) -> Option<Configuration> {
        let made = Configuration::new(voters, learners).ok()?;
        let known = current
            .members()
            .filter_map(|member| Some((member, current.node(member)?.clone())));
        let new = present.iter().map(|(node, &member)| (member, node.clone()));
        Some(made.on_nodes(known.chain(new)))
    }

    /// Whether another member has caught up enough to vote immediately.
    pub(super) fn has_log(&self, member: MemberId) -> bool {
        let engine = self.engine.as_ref();
        engine.is_some_and(|engine| engine.has_log(member))
    }

    /// Replies to the admin requests that are complete or impossible.
    fn answer_orders(&mut self, current: &Configuration, present: &BTreeMap<NodeName, MemberId>) {
        let done = Outcome::Done(self.copy.applied);
        // Nodes that are about to join the Raft group.
        let coming: BTreeSet<NodeName> = self
            .peers
            .present()
            .filter(|(_, peer)| peer.said.is_some() && !peer.foreign)
            .map(|(node, _)| node.clone())
            .collect();
        let orders = core::mem::take(&mut self.changes.orders);
        let outcome = |order: &Order| match order {
            Order::AddVoter(node) => match (present.get(node), voter_on(current, node)) {
                (Some(member), Some(_)) if current.votes(*member) => Some(done),
                // The node is down or cut off, but it is a voter in the configuration.
                (None, Some(_)) => Some(done),
                (None, None) => (!coming.contains(node)).then_some(Outcome::NoMember),
                (Some(_), None) if current.voters().count() >= MAX_VOTERS => {
                    Some(Outcome::Refused(Why::TooManyVoters))
                }
                (Some(_), _) => None,
            },
            Order::RemoveVoter(node) => match voter_on(current, node) {
                Some(_) if current.voters().count() == 1 && !self.awaits_heir(current, node) => {
                    Some(Outcome::Refused(Why::LastVoter))
                }
                Some(_) => None,
                None if present.contains_key(node) || current.member_on(node).is_some() => {
                    Some(done)
                }
                None => Some(Outcome::NoMember),
            },
            Order::StepDown { .. } => Some(done),
        };
        let (mut told, mut waiting) = (Vec::new(), Vec::new());
        let patience = self.patience().times(4);
        for ordered in orders {
            let given_up = match (&ordered.asker, &ordered.order) {
                // A leaving node may disconnect before its vote is removed.
                (_, Order::RemoveVoter(node)) if self.leaves(node) => false,
                (Requester::There(..), _) => self.now.since(ordered.at) >= patience,
                (Requester::Here(_), _) => false,
            };
            match outcome(&ordered.order) {
                Some(outcome) => told.push((ordered.asker, outcome)),
                None if given_up => {}
                None => waiting.push(ordered),
            }
        }
        self.changes.orders = waiting;
        for (asker, outcome) in told {
            self.tell_asker(asker, outcome);
        }
    }

    /// Whether the last voter is leaving, and a connected node can replace it after catching up.
    fn awaits_heir(&self, current: &Configuration, node: &NodeName) -> bool {
        let coming = |(node, peer): (&NodeName, &Peer)| {
            let stays = !peer.foreign && !self.peers.leaves(node);
            let said = peer.said.as_ref().filter(|_| stays);
            said.is_some_and(|said| self.may_succeed(current, node, said.member))
        };
        self.leaves(node) && self.peers.present().any(coming)
    }

    /// Drops a local admin request whose caller is no longer waiting.
    pub(super) fn forget_order(&mut self, id: JobId) {
        self.changes
            .orders
            .retain(|ordered| ordered.asker != Requester::Here(id));
    }
}

/// The voter on a node, if there is one.
fn voter_on(current: &Configuration, node: &NodeName) -> Option<MemberId> {
    current
        .voters()
        .find(|&voter| current.node(voter) == Some(node))
}
