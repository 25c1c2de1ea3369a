//! A Kubernetes workload: its controller, and the kubelets that restart its containers.
//!
//! A pod keeps its address and its volume while its containers restart, and DNS lists it until it
//! is deleted. The controller sees only whether a pod serves.

use std::collections::BTreeMap;

use tiebeam_core::{Duration, Instant};

use super::node::Machine;
use super::world::{Due, Id, World};

/// How long after it was asked to stop a container is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

const MIN_BACKOFF: Duration = Duration::from_secs(10);

/// Lower than the kubelet's, which only makes a run longer.
const MAX_BACKOFF: Duration = Duration::from_secs(80);

/// The recipes of the Deploying guide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Controller {
    /// Each ordinal has a volume. A rollout deletes a pod before it creates the successor.
    StatefulSet,
    /// A volume ends with its pod. A rollout deletes a pod once a successor serves.
    Deployment,
}

/// When each container of a pod in a crash loop dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    /// Before its VM accepts connections.
    Immediately,
    /// Before it starts Tiebeam.
    InBoot,
    /// A few seconds after it has started.
    Running,
}

#[derive(Debug)]
pub(super) struct Pod {
    pub(super) ordinal: usize,
    release: usize,
    /// Its containers, oldest first.
    containers: Vec<Id>,
    pub(super) crash: Option<Crash>,
    /// When the container dies if it runs, and otherwise when it restarts.
    due: Instant,
    backoff: Duration,
    is_deleted: bool,
}

impl Pod {
    /// Its latest container.
    pub(super) fn id(&self) -> Id {
        self.containers[self.containers.len() - 1]
    }
}

#[derive(Debug)]
pub(super) struct Workload {
    pub(super) controller: Controller,
    pub(super) replicas: usize,
    /// A change starts a rollout.
    pub(super) release: usize,
    /// How the pods that are created from now on crash.
    pub(super) crash: Option<Crash>,
    /// Whether the application stores children, and no keys.
    pub(super) stores_children: bool,
    pub(super) pods: Vec<Pod>,
    /// The volume of each ordinal of a StatefulSet.
    pub(super) claims: BTreeMap<usize, Option<usize>>,
}

impl Workload {
    pub(super) const fn new(controller: Controller, stores_children: bool) -> Self {
        Self {
            controller,
            replicas: 0,
            release: 0,
            crash: None,
            stores_children,
            pods: Vec::new(),
            claims: BTreeMap::new(),
        }
    }

    /// Whether exactly the pods of the current release exist, and serve.
    pub(super) fn is_rolled_out(&self, world: &World) -> bool {
        let is_done = |pod: &Pod| {
            !pod.is_deleted && pod.release == self.release && world.nodes[pod.id()].is_serving()
        };
        self.pods.len() == self.replicas && self.pods.iter().all(is_done)
    }

    /// Acts once as the kubelets and as the controller.
    pub(super) fn reconcile(&mut self, world: &mut World) {
        self.pods.retain(|pod| {
            let is_gone = pod.is_deleted && !world.nodes[pod.id()].is_running();
            if is_gone {
                pod.containers.iter().for_each(|&id| world.unplug(id, true));
            }
            !is_gone
        });
        for pod in &mut self.pods {
            let is_running = world.nodes[pod.id()].is_running();
            if world.now < pod.due {
                continue;
            } else if is_running && pod.crash.is_some() {
                pod.kill_container(world);
            } else if !is_running {
                let machine = world.nodes[pod.id()].machine;
                pod.start_container(world, machine, self.stores_children);
            }
        }
        match self.controller {
            Controller::StatefulSet => self.reconcile_stateful_set(world),
            Controller::Deployment => self.reconcile_deployment(world),
        }
    }

    fn reconcile_stateful_set(&mut self, world: &mut World) {
        for ordinal in 0..self.replicas {
            if !self.pods.iter().any(|pod| pod.ordinal == ordinal) {
                self.create(world, ordinal);
            }
        }
        self.pods.sort_by_key(|pod| pod.ordinal);
        for pod in self.pods.iter_mut().rev() {
            if pod.ordinal >= self.replicas {
                pod.delete(world);
            } else if pod.release != self.release {
                return pod.delete(world);
            } else if !world.nodes[pod.id()].is_serving() {
                return;
            }
        }
    }

    /// With `maxSurge: 1` and `maxUnavailable: 0`.
    fn reconcile_deployment(&mut self, world: &mut World) {
        let release = self.release;
        let live = self.pods.iter_mut().filter(|pod| !pod.is_deleted);
        let mut live: Vec<&mut Pod> = live.collect();
        live.sort_by_key(|pod| world.nodes[pod.id()].is_serving());
        let (mut new, mut old): (Vec<_>, Vec<_>) =
            live.into_iter().partition(|pod| pod.release == release);
        while new.len() > self.replicas {
            new.remove(0).delete(world);
        }
        let serves = |pod: &&&mut Pod| world.nodes[pod.id()].is_serving();
        let serving = new.iter().filter(serves).count();
        while old.len() + serving > self.replicas {
            old.remove(0).delete(world);
        }
        let wanted = (self.replicas + 1 - old.len()).min(self.replicas);
        for _ in new.len()..wanted {
            self.create(world, 0);
        }
    }

    fn create(&mut self, world: &mut World, ordinal: usize) {
        let mut machine = world.new_machine();
        // No address is reused, and none collides with that of a node outside the workload.
        machine.address = 100 + world.nodes.len();
        if self.controller == Controller::StatefulSet {
            machine.volume = *self.claims.entry(ordinal).or_insert(machine.volume);
        }
        let mut pod = Pod {
            ordinal,
            release: self.release,
            containers: Vec::new(),
            crash: self.crash,
            due: world.now,
            backoff: MIN_BACKOFF,
            is_deleted: false,
        };
        pod.start_container(world, machine, self.stores_children);
        self.pods.push(pod);
    }
}

impl Pod {
    fn start_container(&mut self, world: &mut World, machine: Machine, stores_children: bool) {
        let id = match self.crash {
            None | Some(Crash::Running) => world.start(machine),
            Some(_) => world.start_slowly(machine, [Duration::from_secs(10), Duration::ZERO]),
        };
        world.nodes[id].stores_children = stores_children;
        self.containers.push(id);
        self.due = world.now + Duration::from_secs(3).plus(world.up_to(Duration::from_secs(4)));
        if self.crash == Some(Crash::Immediately) {
            self.kill_container(world);
        }
    }

    pub(super) fn kill_container(&mut self, world: &mut World) {
        world.kill(self.id());
        world.keep_listed(self.id());
        self.due = world.now + self.backoff;
        self.backoff = self.backoff.times(2).min(MAX_BACKOFF);
    }

    pub(super) fn delete(&mut self, world: &mut World) {
        let id = self.id();
        if std::mem::replace(&mut self.is_deleted, true) || !world.nodes[id].is_running() {
            return;
        }
        if world.nodes[id].is_booting {
            return world.kill(id);
        }
        world.nodes[id].is_stopping = true;
        world.schedule(world.now, id, Due::Leave);
        world.schedule(world.now + GRACE_PERIOD, id, Due::Kill);
    }
}
