//! World settings.

use std::fmt;
use std::sync::Arc;

use tiebeam_core::{Config, Duration, Instant, Kind, NodeName, Random, Timing};

use crate::faults::Script;
use crate::network::{Burst, Conditions, Lane};

/// A machine for one node.
#[derive(Debug, Clone)]
pub struct Host {
    /// Node name. If two hosts share a name, each peer resolves it to one of them.
    pub name: NodeName,
    /// Cluster ID.
    pub cluster: String,
    /// Node kind. A [`Kind::Plain`] node has connections and a responsive kernel, but no core.
    pub kind: Kind,
    /// Start time, or `None` to leave it to the script.
    pub starts: Option<Instant>,
}

/// How much detail a run records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Keeps all notices of all nodes, as records and as a transcript.
    Full,
    /// Keeps records of verdicts, and only counts of everything else. For long runs.
    Verdicts,
}

/// Settings of a world.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Seed for every random choice of the world and its nodes.
    pub seed: u64,
    /// The nodes.
    pub hosts: Vec<Host>,
    /// Seed nodes, which all others join.
    pub seeds: Vec<NodeName>,
    /// Network conditions.
    pub conditions: Conditions,
    /// The faults.
    pub script: Script,
    /// The timing of all nodes.
    pub timing: Timing,
    /// Whether nodes close the connections of dead members.
    pub evict: bool,
    /// Whether drivers can read the traffic counters of connections.
    pub samples: bool,
    /// Whether all nodes are restarted at the end. Otherwise dead nodes stay down, and the others
    /// must agree on that.
    pub revive: bool,
    /// Whether message loss is the only fault, so that no running node may be declared dead.
    pub accurate: bool,
    /// Whether to check the properties after each step. Costs a copy of two views.
    pub checks: bool,
    /// The amount of detail to keep.
    pub detail: Detail,
    /// Final adjustment to each node's configuration.
    pub configure: Option<ConfigHook>,
}

/// Changes the configuration of a node before it starts.
#[derive(Clone)]
pub struct ConfigHook(Arc<dyn Fn(&mut Config) + Send + Sync>);

impl ConfigHook {
    /// Calls `change` for every new core.
    pub fn new(change: impl Fn(&mut Config) + Send + Sync + 'static) -> Self {
        Self(Arc::new(change))
    }

    pub(crate) fn apply(&self, config: &mut Config) {
        (self.0)(config);
    }
}

impl fmt::Debug for ConfigHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConfigHook")
    }
}

impl Plan {
    /// One cluster of `count` nodes that start together, with the first two as seed nodes.
    pub fn quiet(seed: u64, count: usize) -> Self {
        Self {
            seed,
            hosts: (0..count)
                .map(|number| Host {
                    name: crate::node(number),
                    cluster: "default".to_owned(),
                    kind: Kind::Rust,
                    starts: Some(Instant::ZERO),
                })
                .collect(),
            seeds: (0..count.min(2)).map(crate::node).collect(),
            conditions: Conditions::lan(),
            script: Script::default(),
            timing: Timing::lan(),
            evict: true,
            samples: true,
            revive: true,
            accurate: false,
            checks: true,
            detail: Detail::Full,
            configure: None,
        }
    }

    /// Like [`Plan::quiet`], but for measurements: records only verdicts and checks no properties.
    /// Traffic counters are disabled, so that verdicts depend on SWIM alone.
    pub fn measured(seed: u64, count: usize) -> Self {
        Self {
            samples: false,
            checks: false,
            detail: Detail::Verdicts,
            ..Self::quiet(seed, count)
        }
    }

    /// Derives a plan from `seed`: the node count, plain nodes, nodes of another cluster, network
    /// conditions and minutes of faults. Every fourth world has only message loss.
    pub fn random(seed: u64) -> Self {
        let mut random = Random::from_seed(seed);
        let count = 3 + random.below(8) as usize;
        let mut plan = Self::quiet(seed, count);
        plan.accurate = seed.is_multiple_of(4);
        for host in plan.hosts.iter_mut().skip(2) {
            match random.below(12) {
                0..=1 => {
                    host.cluster = "blue".to_owned();
                    // Make the other cluster's nodes seeds too, or they could not find each other.
                    plan.seeds.push(host.name.clone());
                }
                2..=3 => host.kind = Kind::Plain,
                4..=6 => host.kind = Kind::Beam,
                _ => {}
            }
        }
        if random.below(2) == 0 {
            plan.timing = Timing::fast();
        }
        plan.evict = random.below(4) > 0;
        plan.revive = random.below(2) == 0;
        let conditions = &mut plan.conditions;
        conditions.loss = random.below(if plan.accurate { 200 } else { 300 });
        conditions.tick_timeout = Duration::from_millis(5_000 + random.below(30_000));
        if random.below(3) == 0 {
            conditions.lane = Lane::Datagram;
            conditions.duplicate = random.below(150);
            conditions.delay_rate = random.below(1001);
            conditions.max_extra_delay = Duration::from_millis(random.below(120));
        }
        if !plan.accurate {
            conditions.jitter = Duration::from_micros(random.below(20_000));
            if random.below(4) == 0 {
                conditions.burst = Some(Burst {
                    good: Duration::from_millis(1 + random.below(10_000)),
                    bad: Duration::from_millis(1 + random.below(1_000)),
                    loss: 500 + random.below(501),
                });
            }
            let names: Vec<NodeName> = plan.hosts.iter().map(|host| host.name.clone()).collect();
            let pause = Duration::from_millis(200 + random.below(10_000));
            plan.script = Script::random(&mut random, &names, pause, Instant::from_millis(120_000));
        }
        plan
    }
}
