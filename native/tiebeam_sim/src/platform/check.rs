//! The rules that a platform must not be able to break.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use tiebeam_core::raft::{Index, RaftTerm};
use tiebeam_core::{Duration, Instant};

use super::accidents::Accident;
use super::plan::Scenario;
use super::starts::ReadyTimes;
use super::stops::StopCosts;
use super::world::{Id, Outcome, World};

/// A guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A Raft group has at most one singleton and one leader lease at any time. With a witness, all
    /// groups together do.
    Exclusion,
    /// No acknowledged write is lost.
    Durability,
    /// After each operation all nodes become ready, and the singleton runs.
    Availability,
    /// No Raft group is bootstrapped beside another, and only one goes on after two have met.
    OneGroup,
    /// Tokens rise, also across Raft groups.
    Fencing,
    /// A copy of a running member is refused.
    Identity,
    /// Only the nodes that may vote do, a dead voter is replaced before a living one, and the votes
    /// follow the disks.
    Voters,
    /// Two clusters do not connect once their DNS is current, and neither yields to the other.
    Isolation,
    /// A leader keeps its lease, and is replaced in time.
    Leadership,
    /// Without a quorum every node is unhealthy, and only new nodes are kept from traffic. Two
    /// connected Raft groups are unhealthy too.
    Checks,
    /// No Raft group is bootstrapped while the listed nodes may have the data.
    EmptyStore,
    /// A node that cannot join the working Raft group gets no traffic, and names the remedy.
    Stranded,
    /// A state machine applies each acknowledged command once, its replicas agree, and its queries
    /// are as recent as they ask to be.
    Replication,
}

/// A broken rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The rule.
    pub rule: Rule,
    at: Instant,
    text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}: {}", self.rule, self.at, self.text)
    }
}

/// What the application has observed.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The acknowledged keys of each Raft group.
    pub(super) keys: BTreeMap<u64, Vec<Vec<u8>>>,
    /// The Raft groups that have had a leader.
    pub(super) groups: BTreeSet<u64>,
    pub(super) highest_token: Index,
    pub(super) highest_term: RaftTerm,
    /// The term of the latest lease.
    pub(super) term: RaftTerm,
    /// Whether a Raft group with a witness may end, so that another starts without its keys.
    pub(super) may_end: bool,
    /// Whether the witness forgets acknowledged swaps, so that two nodes may own the work.
    pub(super) may_fork: bool,
    /// Whether a stray node, an old volume or an unconnected node has added a second Raft group.
    pub(super) has_second_group: bool,
    /// The Raft groups that were bootstrapped in a first start.
    pub(super) bootstrapped: BTreeSet<u64>,
    /// The nodes that were in contact with another when that bootstrapped a Raft group.
    pub(super) beside_bootstrap: BTreeSet<Id>,
    /// Whether an operator has ended the wait of a first start.
    pub(super) is_forced: bool,
    pub(super) ready_times: ReadyTimes,
    pub(super) stop_costs: StopCosts,
}

impl World {
    pub(super) fn require(&self, rule: Rule, holds: bool, text: &str) -> Outcome {
        if holds {
            return Ok(());
        }
        let reason = |id: Id| {
            let view = self.nodes[id].core.as_ref()?.view();
            Some(format!(
                "\n  {id} {:?} {:?}",
                view.readiness()?,
                view.unavailable_reason()
            ))
        };
        let text = text.to_owned()
            + &self
                .running()
                .into_iter()
                .filter_map(reason)
                .collect::<String>();
        Err(Violation {
            rule,
            at: self.now,
            text,
        })
    }

    /// Requires that `done` comes to hold within this many seconds.
    pub(super) fn expect(
        &mut self,
        rule: Rule,
        seconds: u64,
        text: &str,
        done: impl Fn(&Self) -> bool,
    ) -> Outcome {
        let holds = self.until(Duration::from_secs(seconds), done)?;
        self.require(rule, holds, &format!("not within {seconds} s: {text}"))
    }

    /// The other nodes of the Raft group of `id`, or with a witness all others. None during a fork.
    fn peers(&self, id: Id) -> impl Iterator<Item = &super::node::Node> {
        let others = self
            .nodes
            .iter()
            .enumerate()
            .filter(move |(other, _)| *other != id && !self.history.may_fork);
        others
            .map(|(_, node)| node)
            .filter(move |node| node.group == self.nodes[id].group || self.plan.is_witnessed())
    }

    /// Requires that neither a first start nor a witness lets a second Raft group start, even one
    /// that does no work.
    pub(super) fn check_bootstrap(&mut self, id: Id, group: u64) -> Outcome {
        match self.plan.scenario {
            Scenario::Start(start) => return self.check_single_group(id, start.fits_twice()),
            Scenario::Rivals => return self.check_single_group(id, true),
            _ => {}
        }
        if matches!(self.plan.scenario, Scenario::Restart(_)) {
            let groups = &self.history.groups;
            let is_new =
                self.nodes[id].group.is_some() && !groups.is_empty() && !groups.contains(&group);
            return self.require(Rule::EmptyStore, !is_new, "an empty group was bootstrapped");
        }
        if matches!(self.plan.scenario, Scenario::Workload(_)) && self.has_bootstrapped(id) {
            return self.check_empty_store(id);
        }
        let own = self.nodes[id]
            .group
            .filter(|_| self.plan.is_witnessed() && !self.history.may_end);
        let is_second = self
            .peers(id)
            .any(|node| own.zip(node.group).is_some_and(|(a, b)| a != b));
        self.require(
            Rule::OneGroup,
            !is_second,
            "a second group was bootstrapped",
        )
    }

    /// Requires that a renewed session does not revive a singleton that has moved.
    pub(super) fn check_owner(&self, id: Id) -> Outcome {
        let is_shared = self.plan.is_witnessed()
            && self.nodes[id].runs_singleton(self.now)
            && self.peers(id).any(|node| node.runs_singleton(self.now));
        self.require(Rule::Exclusion, !is_shared, "two singletons run")
    }

    /// Requires that the leader of a new term has every key that its Raft group has acknowledged.
    fn check_new_leader(&mut self, id: Id) -> Outcome {
        let node = &self.nodes[id];
        if self.history.may_end
            && node
                .group
                .is_some_and(|group| !self.history.groups.contains(&group))
        {
            self.counters.count("fresh starts");
            self.history.groups.clear();
            self.history.keys.clear();
        }
        let acknowledged = node.group.and_then(|group| self.history.keys.get(&group));
        let has_all = acknowledged
            .into_iter()
            .flatten()
            .all(|key| node.keys.contains(key));
        self.require(
            Rule::Durability,
            has_all,
            "the leader lacks acknowledged keys",
        )
    }

    /// Until two Raft groups or the branches of a fork meet, each counts its own tokens.
    const fn may_tokens_fall(&self) -> bool {
        self.plan.has_two_groups() || self.history.has_second_group || self.history.may_fork
    }

    pub(super) fn granted(&mut self, id: Id, token: Index) -> Outcome {
        self.trace(id, format_args!("runs the singleton with token {token}"));
        let is_alone = !self.peers(id).any(|node| node.runs_singleton(self.now));
        self.require(Rule::Exclusion, is_alone, "two singletons run")?;
        let rises = token > self.history.highest_token || self.may_tokens_fall();
        self.require(
            Rule::Fencing,
            rises && token < 1 << 53,
            "the singleton's token fell",
        )?;
        self.history.highest_token = self.history.highest_token.max(token);
        self.nodes[id].singleton = Some(token);
        Ok(())
    }

    pub(super) fn leased(&mut self, id: Id, term: RaftTerm, until: Option<Instant>) -> Outcome {
        self.nodes[id].leads_until = until.unwrap_or_default();
        if until.is_none() {
            return Ok(());
        }
        let is_alone = !self.peers(id).any(|node| node.leads(self.now));
        self.require(Rule::Exclusion, is_alone, "two nodes hold the leader lease")?;
        if self.plan.is_witnessed() && term != self.history.term && !self.history.may_fork {
            self.check_new_leader(id)?;
        }
        self.history.groups.extend(self.nodes[id].group);
        let allowed = match self.plan.scenario {
            Scenario::TwoGroups | Scenario::Neighbour | Scenario::LastCopy => usize::MAX,
            // Each step checks which group works afterwards.
            Scenario::Workload(_) => usize::MAX,
            // `check_bootstrap` is stricter.
            Scenario::Start(_) => usize::MAX,
            // An operator forces a second group.
            Scenario::Pods if !self.plan.has_volumes => 2,
            Scenario::Accident(Accident::CrashLoop) => 2,
            Scenario::Accident(accident) if accident.has_two_groups() => 2,
            Scenario::Machine(scenario) if scenario.has_two_groups() => 2,
            _ => 1,
        };
        self.require(
            Rule::OneGroup,
            self.history.groups.len() <= allowed,
            "a second group was bootstrapped",
        )?;
        let rises = term >= self.history.highest_term || self.may_tokens_fall();
        self.require(Rule::Fencing, rises, "the leader's token fell")?;
        (self.history.term, self.history.highest_term) =
            (term, self.history.highest_term.max(term));
        Ok(())
    }

    pub(super) fn acknowledged(&mut self, id: Id, key: Vec<u8>) {
        let group = self.nodes[id].group.unwrap_or_default();
        self.history.keys.entry(group).or_default().push(key);
    }

    pub(super) fn singletons(&self) -> usize {
        self.nodes
            .iter()
            .filter(|node| node.runs_singleton(self.now))
            .count()
    }

    pub(super) fn has_leader(&self) -> bool {
        self.nodes.iter().any(|node| node.leads(self.now))
    }

    /// Waits as a platform does: until all nodes are ready and listed. The singleton must run then.
    pub(super) fn await_ready(&mut self) -> Outcome {
        // A voter that crashed is replaced after a minute.
        self.expect(Rule::Availability, 100, "all nodes are ready", |world| {
            let is_ready = |&id: &Id| world.nodes[id].is_ready() && world.is_listed(id);
            world.running().iter().all(is_ready)
        })?;
        self.await_singleton(15)
    }

    /// Waits until all nodes are ready, and this many vote.
    pub(super) fn await_voters(&mut self, count: usize) -> Outcome {
        self.await_ready()?;
        self.expect(Rule::Availability, 30, "all voters are promoted", |world| {
            world.voter_count() == Some(count)
        })
    }

    /// The number of voters, if there is a leader.
    pub(super) fn voter_count(&self) -> Option<usize> {
        let leader = self.nodes.iter().find(|node| node.leads(self.now))?;
        Some(leader.voters.len())
    }

    pub(super) fn await_singleton(&mut self, seconds: u64) -> Outcome {
        let since = self.now + Duration::from_millis(700);
        self.expect(
            Rule::Availability,
            seconds,
            "there is a leader and a singleton",
            |world| world.now >= since && world.has_leader() && world.singletons() == 1,
        )
    }

    /// Requires that every key that a Raft group has acknowledged is on a running node.
    pub(super) fn check_keys(&mut self) -> Outcome {
        let acknowledged: Vec<Vec<u8>> = self.history.keys.values().flatten().cloned().collect();
        self.pass(Duration::from_secs(1))?;
        let running = self.nodes.iter().filter(|node| node.is_running());
        let stored: BTreeSet<&Vec<u8>> = running.flat_map(|node| &node.keys).collect();
        let lost = acknowledged
            .iter()
            .filter(|key| !stored.contains(key))
            .count();
        self.require(
            Rule::Durability,
            lost == 0,
            &format!("{lost} acknowledged keys are lost"),
        )
    }

    pub(super) fn check_voters(&self) -> Outcome {
        let leader = self.nodes.iter().find(|node| node.leads(self.now));
        let declining = self
            .nodes
            .iter()
            .filter(|node| node.is_running() && node.machine.declines_vote);
        let mut declining = declining.map(|node| &node.name);
        let holds = leader.is_none_or(|leader| !declining.any(|name| leader.voters.contains(name)));
        self.require(Rule::Voters, holds, "a node votes although it declines to")
    }
}
