//! Links that half work, for longer than a failover takes. All nodes keep running, and each
//! reaches at least one other.

use tiebeam_core::Duration;

use super::{MAX_FAILOVER, POLL_INTERVAL};
use crate::ownership::check::Tolerance;
use crate::ownership::plan::{NODES, Pattern, pick};
use crate::ownership::{Rule, Violation, World};
use crate::{Fault, node as name};

/// The largest message that passes a path with a wrong MTU, in bytes.
const MTU: usize = 1_280;

/// How long the work must then stay where it is.
const OBSERVATION: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkScenario {
    /// Nothing passes between the leader and one node.
    Silent,
    /// Nothing reaches one node from the leader.
    Deaf,
    /// Nothing reaches the leader from one node.
    Mute,
    /// Large packets do not reach one node, from any other.
    WrongMtu,
    /// Two followers lose their connection, and then a third node dies.
    Estranged,
    /// The quorum is lost, and the nodes return one by one.
    SlowReturn,
}

impl LinkScenario {
    pub(crate) fn from_seed(seed: u64) -> Self {
        use LinkScenario::*;
        // The length divides `CYCLE`.
        const ALL: [LinkScenario; 10] = [
            Silent, Deaf, Mute, WrongMtu, Estranged, SlowReturn, Silent, Deaf, WrongMtu, Estranged,
        ];
        ALL[seed as usize % ALL.len()]
    }
}

impl World {
    pub(super) fn run_links(&mut self, scenario: LinkScenario) -> Result<(), Violation> {
        let leader = self.nodes[0].tables.leader.clone();
        let Some(leader) = (0..NODES).find(|node| leader == Some(name(*node))) else {
            return Err(self.violate(Rule::Liveness, "there is no leader".to_owned()));
        };
        let mut followers: Vec<usize> = (0..NODES).filter(|node| *node != leader).collect();
        let owners: Vec<usize> = (self.owners(leader).into_iter())
            .filter(|node| *node != leader)
            .collect();
        let candidates = if owners.is_empty() {
            &followers
        } else {
            &owners
        };
        let node = pick(&mut self.random, candidates);
        let one_way = |from, to| Fault::CutOneWay {
            from: name(from),
            to: name(to),
        };
        match scenario {
            LinkScenario::Silent => self.apply(Fault::Cut(name(leader), name(node))),
            LinkScenario::Deaf => self.apply(one_way(leader, node)),
            LinkScenario::Mute => self.apply(one_way(node, leader)),
            LinkScenario::WrongMtu => self.drop_large_packets(leader, node),
            LinkScenario::Estranged => return self.run_estranged(leader, &mut followers),
            LinkScenario::SlowReturn => return self.run_slow_return(),
        }
        self.history.tolerance = Tolerance::only(node);
        let is_voter = self.nodes[leader].tables.voters.contains(&node);
        self.counters.count(match is_voter {
            true => "half links to voters",
            false => "half links to learners",
        });
        followers.retain(|other| *other != node);
        let has_left = |world: &Self| world.runs_without(node, followers[0]);
        self.expect_within(MAX_FAILOVER.times(2), Rule::Liveness, |world| {
            has_left(world).and_then(|()| world.failed_over(node))
        })?;
        self.eventually(|world| world.is_at_rest(leader).and_then(|()| has_left(world)))?;
        self.expect_during(OBSERVATION, |world| {
            world.is_owned_without(node, followers[0])
        })
    }

    fn drop_large_packets(&mut self, leader: usize, node: usize) {
        for from in (0..NODES).filter(|from| *from != node) {
            let (from, to) = (name(from), name(node));
            self.apply(Fault::DropLarge {
                from,
                to,
                limit: MTU,
            });
        }
        self.write_value(leader, 2 * MTU);
    }

    fn run_estranged(&mut self, leader: usize, followers: &mut [usize]) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::Anything;
        // The learner dies, so that the quorum stays.
        followers.sort_by_key(|node| self.nodes[leader].tables.voters.contains(node));
        let (dead, a, b) = (followers[0], name(followers[1]), name(followers[2]));
        self.apply(Fault::Cut(a.clone(), b.clone()));
        self.apply(Fault::Disconnect(a, b));
        self.wait(1_000, 10_000)?;
        self.crash(dead);
        // The replicas of a pool may not race for slots, and wait until the link heals.
        if self.plan.pattern != Pattern::Pool {
            self.expect_within(MAX_FAILOVER.times(3), Rule::Liveness, |world| {
                world.is_owned_without(dead, leader)
            })?;
        }
        self.boot(dead);
        Ok(())
    }

    fn run_slow_return(&mut self) -> Result<(), Violation> {
        self.history.tolerance = Tolerance::Anything;
        let outage = Duration::from_secs(8);
        for node in 0..NODES {
            let delay = self.random_between(0, 2_000);
            self.pause(node, outage.plus(delay));
        }
        let limit = self.plan.reconciler.slots.div_ceil(2);
        self.expect_during(outage.plus(OBSERVATION), |world| {
            (0..NODES).try_for_each(|node| {
                let owners = world.owners(node);
                match owners.iter().filter(|owner| **owner == node).count() {
                    held if held > limit => Err(format!("n{node} has taken {held} slots")),
                    _ => Ok(()),
                }
            })
        })
    }

    /// The node of each held slot, as `observer` sees them.
    fn owners(&self, observer: usize) -> Vec<usize> {
        let tables = &self.nodes[observer].tables;
        let holders = (0..self.plan.reconciler.slots).filter_map(|slot| tables.holder(slot));
        holders.map(|pid| pid.node).collect()
    }

    fn is_owned_without(&self, node: usize, observer: usize) -> Result<(), String> {
        let owners = self.owners(observer);
        match owners.len() == self.plan.capacity(NODES - 1) && !owners.contains(&node) {
            true => Ok(()),
            false => Err(format!("without n{node}, the owners are {owners:?}")),
        }
    }

    /// Whether all slots have left `node`, and `observer` finds no child there.
    fn runs_without(&self, node: usize, observer: usize) -> Result<(), String> {
        self.is_owned_without(node, observer)?;
        let mut names = self.nodes[observer].tables.names.children.iter();
        match names.find(|(_, pid)| pid.node == node) {
            Some((id, pid)) => Err(format!("n{observer} finds child {id} in {pid:?}")),
            None => Ok(()),
        }
    }

    /// Whether the owners' shares differ by at most one, so that no slot is about to move.
    fn is_at_rest(&self, observer: usize) -> Result<(), String> {
        let owners = self.owners(observer);
        let share = owners.len().div_ceil(NODES - 1);
        let held = |node| owners.iter().filter(|owner| **owner == node).count();
        match (0..NODES).all(|node| held(node) <= share) {
            true => Ok(()),
            false => Err(format!("the owners {owners:?} are uneven")),
        }
    }

    fn expect_during(
        &mut self,
        duration: Duration,
        condition: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), Violation> {
        let end = self.now + duration;
        while self.now < end {
            condition(self).map_err(|details| self.violate(Rule::Liveness, details))?;
            self.run_for(POLL_INTERVAL)?;
        }
        Ok(())
    }
}
