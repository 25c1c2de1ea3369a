//! Computes one round of rebalancing for a node.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::participant::Participant;
use super::policy::Policy;
use super::share::{Share, divide};
use super::{MAX_SLOTS, Task, score};
use crate::identity::NodeName;
use crate::time::Instant;

/// Maximum number of slots that a node releases in one turn, if the policy sets no limit. All nodes
/// release to a new one at once, and callers wait until that has started their slots.
const MAX_CONCURRENT: usize = 64;

/// A node's view of a task.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The task.
    pub task: Task<'a>,
    /// Placement constraints and rebalancing rules.
    pub policy: &'a Policy,
    /// The holder of each slot.
    pub holders: &'a [Option<NodeName>],
    /// All participants. Slots held by any other node are left alone until they are free.
    pub participants: &'a BTreeMap<NodeName, Participant>,
}

/// A node's plan for one round of rebalancing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RebalancePlan {
    /// The slots to release gracefully.
    pub release: Vec<usize>,
    /// The free slots to claim.
    pub acquire: Vec<usize>,
    /// When to take the next turn, even if nothing has changed.
    pub again: Option<Instant>,
    /// The state to pass to the next turn.
    pub moves: Moves,
}

/// A node's rebalancing state between turns.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Moves {
    /// When the node last released slots to rebalance.
    pub last: Option<Instant>,
    /// Released slots that no other node has claimed yet.
    pub under_way: BTreeSet<usize>,
    /// Whether a manual rebalance is unfinished because of the concurrency limit.
    pub manual: bool,
}

/// The target distribution, computed identically on all nodes.
struct Spread<'a> {
    shares: Vec<Share<'a>>,
    /// The node to which each slot is pinned.
    pins: Vec<Option<&'a NodeName>>,
    /// Whether the imbalance exceeds the threshold.
    uneven: bool,
}

impl<'a> View<'a> {
    /// The nodes that may hold slots, in order, including cordoned ones.
    pub fn eligible(self) -> impl Iterator<Item = &'a NodeName> {
        self.eligible_participants().map(|(node, _)| node)
    }

    /// The nodes that would claim a free slot, in order: the possible successors of any holder.
    pub fn open(self) -> impl Iterator<Item = &'a NodeName> {
        self.eligible().filter(move |node| !self.is_closed(node))
    }

    fn max_per_node(self) -> usize {
        self.task.most.min(self.holders.len())
    }

    fn eligible_participants(self) -> impl Iterator<Item = (&'a NodeName, &'a Participant)> {
        let is_eligible = move |(node, participant): &(&NodeName, &Participant)| {
            !participant.draining && self.policy.admits(node, &participant.labels)
        };
        self.participants.iter().filter(is_eligible)
    }

    /// Returns the plan for `me` at local time `now`. Pass `moves` from the previous turn, or the
    /// default for the first.
    ///
    /// - Each eligible node gets its weighted share, rounded up or down and capped at
    ///   [`Task::most`]. A node that is draining or excluded by the policy is ineligible, and
    ///   releases all its slots immediately.
    /// - A slot pinned to an eligible node is assigned to it, displacing its unpinned slots if it
    ///   has any.
    /// - A cordoned node keeps its slots and claims no others, even if they are pinned to it. So
    ///   does a node that would drop states which another one [keeps](Participant::keeps_states).
    /// - Free slots are claimed immediately. Held slots move according to
    ///   [`Rebalance`](super::Rebalance). A manual rebalance (`manual`) ignores the threshold and
    ///   cooldown, and also moves slots to preferred nodes.
    ///
    /// If all nodes follow their plans, they converge quickly with minimal movement.
    pub fn turn(self, me: &NodeName, now: Instant, moves: &Moves, manual: bool) -> RebalancePlan {
        self.turn_excluding(me, now, moves, manual, &BTreeSet::new())
            .0
    }

    /// Like [`turn`](Self::turn), but releases none of `declined` for balance. Also returns the
    /// slots that are released only for balance.
    pub(crate) fn turn_excluding(
        self,
        me: &NodeName,
        now: Instant,
        moves: &Moves,
        manual: bool,
        declined: &BTreeSet<usize>,
    ) -> (RebalancePlan, Vec<usize>) {
        let manual = manual || moves.manual;
        let rebalance = self.policy.rebalance;
        let mut moves = self.pending_moves(me, moves);
        let owned: Vec<usize> = (0..self.holders.len())
            .filter(|&slot| self.holders[slot].as_ref() == Some(me))
            .collect();
        if !self.eligible().any(|node| node == me) {
            moves.under_way.extend(&owned);
            moves.manual = false;
            let turn = RebalancePlan {
                release: owned,
                moves,
                ..RebalancePlan::default()
            };
            return (turn, Vec::new());
        }
        let spread = self.spread(manual);
        let mut acquire = self.acquire(&spread, me, false);
        // A slot assigned to this node is not an outgoing move, although it may have to wait until
        // another is released.
        for slot in &acquire {
            moves.under_way.remove(slot);
        }
        acquire.truncate(self.max_per_node().saturating_sub(owned.len()));
        let is_unlimited = rebalance.max_concurrent >= MAX_SLOTS;
        let budget = match is_unlimited {
            true => MAX_CONCURRENT,
            false => rebalance.max_concurrent.max(1),
        };
        let budget = budget.saturating_sub(moves.under_way.len());

        let share = spread.shares.iter().find(|share| share.node == me);
        let (quota, retained) = share.map_or((0, 0), |share| (share.quota, share.retained));
        let pinned_elsewhere = |slot: &usize| spread.pins[*slot].is_some_and(|node| node != me);
        let (mut release, mut rest): (Vec<usize>, Vec<usize>) =
            owned.into_iter().partition(pinned_elsewhere);
        rest.retain(|&slot| spread.pins[slot].is_none());
        // Release the lowest-scoring slots first.
        rest.sort_by_cached_key(|&slot| (self.task.score(slot, me), slot));
        let too_many = retained.saturating_sub(self.max_per_node()).min(rest.len());
        release.extend(rest.drain(..too_many));
        rest.retain(|slot| !declined.contains(slot));

        let surplus = retained.saturating_sub(quota).saturating_sub(too_many);
        let mut again = None;
        let mut desired = if spread.uneven || manual {
            surplus.min(rest.len())
        } else {
            0
        };
        let cooldown_end = moves.last.map(|last| last + rebalance.cooldown);
        if desired > 0 && !manual && cooldown_end.is_some_and(|cooldown_end| now < cooldown_end) {
            again = cooldown_end;
            desired = 0;
        }
        let forced = release.len();
        release.extend(rest.drain(..desired));
        moves.manual = manual && release.len() > budget;
        // The cooldown follows the whole move, unless the policy has divided it.
        let continues = is_unlimited && release.len() > budget;
        release.truncate(budget);
        if release.len() > forced && !continues {
            moves.last = Some(now);
        }
        let optional = release.iter().skip(forced).copied().collect();
        release.sort_unstable();
        moves.under_way.extend(&release);
        let turn = RebalancePlan {
            release,
            acquire,
            again,
            moves,
        };
        (turn, optional)
    }

    /// Like [`RebalancePlan::acquire`], while slots are moving, for a task without a limit per node.
    ///
    /// With `looks_ahead`, the slots of nodes that leave are assigned before they are free. Views
    /// that have seen different numbers of those releases then agree on each free slot.
    pub(crate) fn free_slots_of(
        self,
        me: &NodeName,
        manual: bool,
        looks_ahead: bool,
    ) -> Vec<usize> {
        self.acquire(&self.spread(manual), me, looks_ahead)
    }

    /// The free slots that fill the quota of `me`, even if they are assigned to other nodes.
    pub(crate) fn leftovers(self, me: &NodeName) -> Vec<usize> {
        let spread = self.spread(false);
        let share = spread.shares.iter().find(|share| share.node == me);
        let is_free = |slot: &usize| self.holders[*slot].is_none() && spread.pins[*slot].is_none();
        let mut free: Vec<usize> = (0..self.holders.len()).filter(is_free).collect();
        free.sort_by_cached_key(|&slot| Reverse(self.task.score(slot, me)));
        free.truncate(share.map_or(0, |share| share.quota.saturating_sub(share.retained)));
        free
    }

    /// The number of slots that still have to move, free ones included; 0 if all are where they
    /// should be.
    pub fn unsettled(self) -> usize {
        let spread = self.spread(false);
        let misplaced = (0..self.holders.len()).filter(|&slot| {
            let holder = self.holders[slot].as_ref();
            let on_eligible_node =
                holder.is_some_and(|at| spread.shares.iter().any(|s| s.node == at));
            !on_eligible_node || spread.pins[slot].is_some_and(|node| holder != Some(node))
        });
        let surplus = |share: &Share<'_>| {
            let max = if spread.uneven {
                share.quota
            } else {
                self.max_per_node()
            };
            share.retained.saturating_sub(max)
        };
        misplaced.count() + spread.shares.iter().map(surplus).sum::<usize>()
    }

    /// A slot's followers: the `max` highest-scoring eligible nodes, excluding its holder. Needs
    /// no consensus, because nodes with the same view get the same result.
    pub fn followers(self, slot: usize, max: usize) -> Vec<NodeName> {
        let holder = self.holders.get(slot).and_then(Option::as_ref);
        let mut ranked: Vec<(u64, &NodeName)> = self
            .eligible()
            .filter(|node| Some(*node) != holder)
            .map(|node| (self.task.score(slot, node), node))
            .collect();
        ranked.sort_by(|a, b| b.cmp(a));
        let first = ranked.into_iter().take(max);
        first.map(|(_, node)| node.clone()).collect()
    }

    fn pending_moves(self, me: &NodeName, moves: &Moves) -> Moves {
        let mut moves = moves.clone();
        // The node's own table may still show it as the holder for a moment.
        moves.under_way.retain(|&slot| {
            let holder = self.holders.get(slot);
            holder.is_some_and(|holder| holder.as_ref().is_none_or(|at| at == me))
        });
        moves
    }

    fn spread(self, manual: bool) -> Spread<'a> {
        let pins = self.pins();
        let mut shares: Vec<Share<'a>> = self
            .eligible_participants()
            .map(|(node, participant)| {
                let at = |pin: &Option<&NodeName>| *pin == Some(node);
                let pinned = pins.iter().filter(|pin| at(pin)).count();
                let holders = self.holders.iter().zip(&pins);
                let unpinned = holders
                    .filter(|(holder, pin)| pin.is_none() && holder.as_ref() == Some(node))
                    .count();
                let retained = pinned + unpinned;
                let (min, max) = if self.is_closed(node) {
                    (retained, retained)
                } else {
                    (pinned, self.max_per_node())
                };
                Share {
                    node,
                    weight: i64::from(participant.weight.max(1)),
                    preference: self.policy.preference(participant),
                    rank: score(self.task.name, node),
                    retained,
                    min,
                    max,
                    quota: 0,
                    fair: 0,
                }
            })
            .collect();
        let unit = divide(&mut shares, self.holders.len(), manual);
        let surplus = |share: &Share<'_>| share.retained as i64 * unit - share.fair;
        // A cordoned node neither releases nor claims, so exclude its share.
        let open = || shares.iter().filter(|share| !self.is_closed(share.node));
        let difference = match (open().map(surplus).max(), open().map(surplus).min()) {
            (Some(max), Some(min)) => max - min,
            _ => 0,
        };
        let threshold = self.policy.rebalance.threshold.max(1);
        Spread {
            uneven: difference > threshold as i64 * unit,
            shares,
            pins,
        }
    }

    /// Whether a participant takes no new slots.
    fn is_closed(self, node: &NodeName) -> bool {
        let participant = self.participants.get(node);
        participant.is_some_and(|at| at.cordoned || self.would_drop_states(at))
    }

    /// A node that keeps states counts even if it is cordoned: the states wait for it.
    pub(super) fn would_drop_states(self, participant: &Participant) -> bool {
        !participant.keeps_states && self.eligible_participants().any(|(_, at)| at.keeps_states)
    }

    /// The node to which each slot is pinned. If several nodes pin one slot, its holder wins, then
    /// the node with the greatest score.
    fn pins(self) -> Vec<Option<&'a NodeName>> {
        let mut pins: Vec<Option<&'a NodeName>> = vec![None; self.holders.len()];
        for (node, participant) in self.eligible_participants() {
            let mut capacity = self.max_per_node();
            let is_closed = self.is_closed(node);
            for &slot in &participant.pinned {
                let Some(holder) = self.holders.get(slot).map(Option::as_ref) else {
                    break;
                };
                let is_holder = holder == Some(node);
                if capacity == 0 || (is_closed && !is_holder) {
                    continue;
                }
                let preference = |at: &NodeName| (holder == Some(at), self.task.score(slot, at));
                if pins[slot]
                    .is_none_or(|other| (preference(other), other) < (preference(node), node))
                {
                    pins[slot] = Some(node);
                }
                capacity -= 1;
            }
        }
        pins
    }

    /// The free slots assigned to `me`, in order. Each is assigned to the highest-scoring node that
    /// is below its quota.
    fn acquire(self, spread: &Spread<'a>, me: &NodeName, looks_ahead: bool) -> Vec<usize> {
        let mut acquire = Vec::new();
        let mut capacities: Vec<(usize, &NodeName)> = spread
            .shares
            .iter()
            .map(|share| (share.quota.saturating_sub(share.retained), share.node))
            .collect();
        let stays = |node| !looks_ahead || spread.shares.iter().any(|share| share.node == node);
        for (slot, holder) in self.holders.iter().enumerate() {
            if holder.as_ref().is_some_and(stays) {
                continue;
            }
            let assignee = match spread.pins[slot] {
                Some(node) => Some(node),
                None => {
                    let below_quota = capacities.iter_mut().filter(|(capacity, _)| *capacity > 0);
                    let first =
                        below_quota.max_by_key(|(_, node)| (self.task.score(slot, node), *node));
                    first.map(|(capacity, node)| {
                        *capacity -= 1;
                        *node
                    })
                }
            };
            if assignee == Some(me) && holder.is_none() {
                acquire.push(slot);
            }
        }
        acquire
    }
}
