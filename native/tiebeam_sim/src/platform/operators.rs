//! What operators do to a [`Workload`], in an order that the seed selects. Throughout:
//!
//! 1. No node bootstraps while a listed node is down, or has been seen with the data
//!    ([`Rule::EmptyStore`]).
//! 2. A starting node that cannot join the working Raft group beside it gets no traffic, and its
//!    log and status name the remedy ([`Rule::Stranded`]).
//! 3. Once the faults end, all pods work without an operator, unless two groups hold data or the
//!    data is gone with the quorum ([`Rule::Availability`]). [`Site::await_rollback`] has the one
//!    exception.
//! 4. Tokens rise, until a stray node or an old volume appears ([`Rule::Fencing`]).

use std::collections::BTreeSet;

use tiebeam_core::raft::group::Command;
use tiebeam_core::{Duration, NodeName};

use super::check::{Rule, Violation};
use super::node::Node;
use super::workload::{Controller, Crash, Pod, Workload};
use super::world::{Id, Outcome, World};

/// Interval at which the workload is reconciled and checked.
const TICK: Duration = Duration::from_millis(500);

/// Maximum time until all pods work again, in seconds. Covers a rollback in which each pod waits.
const RECOVERY_TIMEOUT: u64 = 600;

/// What a node that needs an operator must tell them to restart it with.
const REMEDY: &str = "empty data directory";

struct Site<'a> {
    world: &'a mut World,
    workload: Workload,
    /// The pairs of nodes that ran Tiebeam and were connected at the last tick.
    links: BTreeSet<(Id, Id)>,
    /// The nodes that have served.
    serving: BTreeSet<Id>,
}

impl World {
    pub(super) fn run_workload(&mut self, controller: Controller) -> Outcome {
        let workload = Workload::new(controller, self.chance());
        let mut site = Site {
            world: self,
            workload,
            links: BTreeSet::new(),
            serving: BTreeSet::new(),
        };
        site.install()?;
        for _ in 0..3 {
            match (site.world.pick(0..=6), controller) {
                (0, _) => site.resize()?,
                (1, _) => site.deploy()?,
                (2, _) => site.meet_younger_node()?,
                (3, Controller::StatefulSet) => site.reuse_old_volumes()?,
                _ => site.crash_loop()?,
            }
            site.world.check_keys()?;
        }
        Ok(())
    }

    /// Whether a node is the first member of an empty Raft group.
    pub(super) fn has_bootstrapped(&self, id: Id) -> bool {
        let node = &self.nodes[id];
        let members = self.nodes.iter().filter(|other| other.group == node.group);
        node.group.is_some() && members.count() == 1 && node.keys.is_empty()
    }

    /// Requires that a node which has just bootstrapped had no reason to expect data elsewhere.
    pub(super) fn check_empty_store(&self, id: Id) -> Outcome {
        let node = &self.nodes[id];
        let is_up = |name: &NodeName| {
            (self.nodes.iter()).any(|other| other.name == *name && other.runs_tiebeam())
        };
        self.require(
            Rule::EmptyStore,
            node.listed.iter().all(is_up),
            "a group was bootstrapped while a listed node was down",
        )?;
        let peers = node.links.values().map(|link| &self.nodes[link.to]);
        let mut informed = peers.chain([node]).filter(|peer| peer.is_running());
        self.require(
            Rule::EmptyStore,
            informed.all(|peer| peer.seen_with_data.is_disjoint(&node.listed)),
            "a group was bootstrapped while a node with the data was listed",
        )
    }
}

impl Site<'_> {
    /// Creates three pods. An older node with children may then meet their keys.
    fn install(&mut self) -> Outcome {
        let has_stray = !self.workload.stores_children && self.world.chance();
        let stray = has_stray.then(|| self.start_stray(true)).transpose()?;
        self.scale(3)?;
        stray.map_or(Ok(()), |stray| self.meet(stray))
    }

    fn resize(&mut self) -> Outcome {
        self.world.counters.count("resizes");
        let replicas = self.world.pick(1..=5);
        self.keeping_group(|site| site.scale(replicas))
    }

    fn deploy(&mut self) -> Outcome {
        self.world.counters.count("deploys");
        self.workload.release += 1;
        self.keeping_group(Self::await_recovery)
    }

    fn meet_younger_node(&mut self) -> Outcome {
        self.pass(40)?;
        let stores_children = self.world.chance();
        let stray = self.start_stray(stores_children)?;
        self.meet(stray)
    }

    /// Starts a node that DNS hides from the pods, and lets it work alone.
    fn start_stray(&mut self, stores_children: bool) -> Result<Id, Violation> {
        self.world.history.has_second_group = true;
        self.world.network.is_split = true;
        let stray = self.world.start_new(1)[0];
        self.world.nodes[stray].side = 1;
        self.world.nodes[stray].stores_children = stores_children;
        self.expect(Rule::Availability, 40, "the stray node works", |site| {
            !site.world.nodes[stray].keys.is_empty()
        })?;
        self.pass(5)?;
        Ok(stray)
    }

    /// Lets the pods and a stray node list each other for a while. The pods must keep working.
    fn meet(&mut self, stray: Id) -> Outcome {
        self.world.counters.count("stray nodes");
        let stray_group = self.world.nodes[stray].group.unwrap_or_default();
        self.keeping_group(|site| {
            site.world.network.is_split = false;
            site.pass(15)?;
            site.world.stop(&[stray])?;
            site.world.history.keys.remove(&stray_group);
            site.await_recovery()
        })
    }

    /// The pods are scaled down and reset. A scale-up then brings back volumes of the former group.
    fn reuse_old_volumes(&mut self) -> Outcome {
        self.world.counters.count("old volumes");
        self.scale(3)?;
        self.pass(60)?;
        // After a stop of all pods, the last volume is still a voter's.
        let reset = self.world.pick(1..=2);
        if reset == 1 {
            self.scale(1)?;
        }
        self.workload.replicas = 0;
        self.expect(Rule::Availability, 60, "all pods exit", |site| {
            site.workload.pods.is_empty()
        })?;
        self.pass(20)?;
        (self.workload.claims).retain(|ordinal, _| (reset..3).contains(ordinal));
        self.world.history.keys.clear();
        self.scale(reset)?;
        self.world.history.has_second_group = true;
        self.keeping_group(|site| {
            site.workload.replicas = 3;
            site.pass(40)?;
            site.reset_stranded_pods()?;
            site.await_recovery()
        })
    }

    /// Follows the advice of the pods that have data of another Raft group than the first pod's.
    fn reset_stranded_pods(&mut self) -> Outcome {
        let group = self.world.nodes[self.workload.pods[0].id()].group;
        for pod in &mut self.workload.pods {
            let node = &self.world.nodes[pod.id()];
            if node.group == group {
                continue;
            }
            let status = (node.core.as_ref()).and_then(|core| core.view().unavailable_reason());
            let is_explained = status.is_some_and(|status| status.contains(REMEDY))
                && node.warnings.iter().any(|line| line.contains(REMEDY));
            (self.world).require(Rule::Stranded, is_explained, "a pod names no remedy")?;
            self.world.counters.count("stranded pods");
            self.workload.claims.remove(&pod.ordinal);
            pod.delete(self.world);
        }
        Ok(())
    }

    /// All containers keep crashing, and pods may be added. The fault ends, or is rolled back.
    fn crash_loop(&mut self) -> Outcome {
        self.world.counters.count("crash loops");
        let replicas = self.world.pick(1..=3);
        self.scale(replicas)?;
        let group = self.working_group();
        let crash = [Crash::Immediately, Crash::InBoot, Crash::Running][self.world.pick(0..=2)];
        for pod in &mut self.workload.pods {
            pod.crash = Some(crash);
            pod.kill_container(self.world);
        }
        let added = self.world.pick(0..=replicas + 1);
        self.workload.crash = self.world.chance().then_some(crash);
        self.workload.replicas += added;
        let seconds = self.world.pick(20..=130);
        self.pass(seconds as u64)?;
        self.workload.crash = None;
        if self.world.chance() {
            (self.workload.pods.iter_mut()).for_each(|pod| pod.crash = None);
        } else {
            self.world.counters.count("rollbacks");
            self.workload.release += 1;
            if self.workload.controller == Controller::Deployment {
                return self.await_replacement(crash);
            }
            self.await_rollback(RECOVERY_TIMEOUT)?;
        }
        self.await_recovery()?;
        self.require_group(group)
    }

    /// Waits until the crashing pods are replaced. Without a quorum, a new pod gets no traffic beside
    /// a sound one that serves with a copy of the data, so an operator then deletes them.
    fn await_rollback(&mut self, seconds: u64) -> Outcome {
        if self.until(seconds, |site| site.workload.is_rolled_out(site.world))? {
            return Ok(());
        }
        let is_protected = |pod: &Pod| {
            let node = &self.world.nodes[pod.id()];
            pod.crash.is_none() && node.is_serving() && !node.keys.is_empty()
        };
        self.world.require(
            Rule::Availability,
            self.workload.pods.iter().any(is_protected),
            &format!("not within {seconds} s: the rollback ends"),
        )?;
        self.world.counters.count("blocked rollbacks");
        for pod in &mut self.workload.pods {
            if pod.crash.is_some() {
                pod.delete(self.world);
            }
        }
        self.pass(10)
    }

    /// Waits for a rollback that deletes the volumes.
    fn await_replacement(&mut self, crash: Crash) -> Outcome {
        // Only the first new pod waits for a minute, unless the old ones keep serving for a moment.
        let per_pod = 20 + self.world.plan.dns_lag.as_micros() / 1_000_000;
        let seconds = match crash {
            Crash::Running => RECOVERY_TIMEOUT,
            _ => 60 + per_pod * self.workload.replicas as u64,
        };
        self.await_rollback(seconds)?;
        if !self.until(150, |site| site.working_group().is_some())? {
            // A pod has copied the log, but the quorum is gone.
            let has_copy = |id: &Id| !self.world.nodes[*id].keys.is_empty();
            if let Some(id) = self.workload.pods.iter().map(Pod::id).find(has_copy) {
                self.world.counters.count("forced groups");
                self.world.request_change(id, Command::ForceNewGroup)?;
            }
        }
        self.world.history.keys.clear();
        self.await_recovery()
    }

    fn scale(&mut self, replicas: usize) -> Outcome {
        self.workload.replicas = replicas;
        self.await_recovery()
    }

    /// Requires that the same Raft group works after `step` as before.
    fn keeping_group(&mut self, step: impl FnOnce(&mut Self) -> Outcome) -> Outcome {
        let group = self.working_group();
        step(self)?;
        self.require_group(group)
    }

    fn require_group(&self, group: Option<u64>) -> Outcome {
        let is_kept = self.working_group() == group;
        (self.world).require(Rule::Durability, is_kept, "another group has taken over")
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        let pods = self.workload.pods.iter();
        pods.map(|pod| &self.world.nodes[pod.id()])
    }

    /// The Raft group that a pod leads.
    fn working_group(&self) -> Option<u64> {
        self.nodes().find(|node| node.leads(self.world.now))?.group
    }

    /// Whether up to three pods are a node's voters. Beside two pods, a voter that has crashed keeps
    /// the third slot, because no pod can take it.
    fn has_final_voters(&self, node: &Node) -> bool {
        let is_pod = |name: &&NodeName| self.nodes().any(|pod| pod.name == **name);
        let has_crashed = |name: &NodeName| {
            let latest = self.world.nodes.iter().rfind(|other| other.name == *name);
            latest.is_some_and(|other| !other.is_stopping)
        };
        let (pods, others): (Vec<_>, Vec<_>) = node.voters.iter().partition(is_pod);
        pods.len() >= self.workload.replicas.min(3)
            && match others[..] {
                [] => true,
                [other] => pods.len() == 2 && has_crashed(other),
                _ => false,
            }
    }

    /// Waits until the rollout has ended, and all pods work in one group whose voters are theirs.
    fn await_recovery(&mut self) -> Outcome {
        let works = |site: &Self| {
            let group = site.working_group();
            let is_settled =
                |node: &Node| node.is_ready() && node.group == group && site.has_final_voters(node);
            site.workload.is_rolled_out(site.world)
                && site.nodes().all(is_settled)
                && site.nodes().any(|node| node.runs_singleton(site.world.now))
        };
        self.expect(Rule::Availability, RECOVERY_TIMEOUT, "the pods work", works)?;
        // DNS catches up, and the application writes.
        self.pass(5 + self.world.plan.dns_lag.as_micros() / 1_000_000)?;
        self.expect(Rule::Availability, 15, "the pods keep working", works)
    }

    fn expect(
        &mut self,
        rule: Rule,
        seconds: u64,
        text: &str,
        done: impl Fn(&Self) -> bool,
    ) -> Outcome {
        let holds = self.until(seconds, done)?;
        (self.world).require(rule, holds, &format!("not within {seconds} s: {text}"))
    }

    fn pass(&mut self, seconds: u64) -> Outcome {
        self.until(seconds, |_| false).map(drop)
    }

    /// Runs until `done` holds. Returns whether it did in time.
    fn until(&mut self, seconds: u64, done: impl Fn(&Self) -> bool) -> Result<bool, Violation> {
        let end = self.world.now + Duration::from_secs(seconds);
        while !done(self) {
            if self.world.now >= end {
                return Ok(false);
            }
            self.workload.reconcile(self.world);
            self.world.pass(TICK)?;
            self.observe_links();
            self.check_traffic()?;
        }
        Ok(true)
    }

    /// Records who has seen data. Nodes that stay connected for a tick have announced themselves.
    fn observe_links(&mut self) {
        let nodes = &mut self.world.nodes;
        let mut links = BTreeSet::new();
        for (id, node) in nodes.iter().enumerate() {
            let peers = node.links.values().map(|link| link.to);
            let peers = peers.filter(|&to| node.runs_tiebeam() && nodes[to].runs_tiebeam());
            links.extend(peers.map(|to| (id, to)));
        }
        for &(id, to) in links.intersection(&self.links) {
            if !nodes[to].keys.is_empty() {
                let name = nodes[to].name.clone();
                nodes[id].seen_with_data.insert(name);
            }
        }
        self.links = links;
    }

    /// Requires that no pod begins to serve beside the leader of another Raft group.
    fn check_traffic(&mut self) -> Outcome {
        let world = &*self.world;
        for id in self.workload.pods.iter().map(Pod::id) {
            let node = &world.nodes[id];
            if node.is_serving() && self.serving.insert(id) && !node.is_ready() {
                let mut peers = node.links.values().map(|link| &world.nodes[link.to]);
                let is_stranded = peers.any(|peer| {
                    peer.leads(world.now) && node.group.is_some() && peer.group != node.group
                });
                let text = "a pod serves beside a group that it cannot join";
                world.require(Rule::Stranded, !is_stranded, text)?;
            }
        }
        Ok(())
    }
}
