//! Settings of a ring, pool or singleton, and its view of the local tables.
//!
//! | item | name |
//! |---|---|
//! | participant group | `{tiebeam, ring, Name}` or `{tiebeam, pool, Name}`; metadata is a map, with `draining => true` for nodes that accept no more slots |
//! | slot claim | `{ring, Name, Slot}` or `{pool, Name, Slot}`; the value is `{Pid, #{}}`, where `Pid` handles requests for the slot |
//! | singleton claim | the singleton's name; the value is `{Pid, Metadata}`. Without voters, see `eventual` |
//! | task, for [`placement::View`] | `{ring, Name}` or `{pool, Name}`. For a singleton, see `eventual` |
//!
//! `tests/vectors/task_names.txt` has the shared test vectors.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tiebeam_core::placement::reconciler::{Limits, Settings, Sharing, Snapshot};
use tiebeam_core::placement::{self, Participant, Policy};
use tiebeam_core::raft::group::{Condition, Stopped};
use tiebeam_core::shutdown::StopPlan;
use tiebeam_core::{Kind, NodeName, Status};
use tiebeam_wire::{Atom, Map, Pid, Term};
use tokio::time::Instant;

use super::holder::{SingletonHolder, SlotHolder};
use super::mismatch::SETTINGS;
use super::runner::LOST_CLAIM_TIMEOUT;
use super::settings::{Participation, describe, participant, weight_of};
use crate::cluster::membership::{ClusterHandle, PlacementUpdates, suspects};
use crate::cluster::raft::{Claims, LeaseReader};
use crate::cluster::registry::Registration;
use crate::node::Node;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::time::core_duration;

const DEFAULT_SETTLE: Duration = Duration::from_millis(500);
const DEFAULT_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The same defaults as those of Elixir's `Supervisor`.
const DEFAULT_RESTARTS: (u32, Duration) = (3, Duration::from_secs(5));

/// What a task's slots are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpecKind {
    Ring,
    /// The ring under a dynamic supervisor.
    Supervisor,
    Pool,
    Singleton,
}

impl SpecKind {
    /// The atom in the names of the task's groups and claims.
    pub(crate) fn tag(self) -> Atom {
        Atom::of(match self {
            Self::Ring | Self::Supervisor => "ring",
            Self::Pool => "pool",
            Self::Singleton => "singleton",
        })
    }

    pub(crate) fn has_partitions(self) -> bool {
        matches!(self, Self::Ring | Self::Supervisor)
    }
}

/// Settings of a ring, pool or singleton, whose slots are distributed across nodes.
#[derive(Clone)]
pub(crate) struct Spec {
    pub(crate) cluster: ClusterHandle,
    pub(crate) claims: Claims,
    pub(crate) kind: SpecKind,
    pub(crate) name: Name,
    pub(crate) slots: u32,
    pub(crate) sharing: Sharing,
    /// Anti-affinity: nodes that run the pool or singleton with this name get no slots.
    pub(crate) anti_affinity: Option<Name>,
    /// Maximum number of slots per node.
    pub(crate) max_per_node: usize,
    pub(crate) settle: Duration,
    /// How long cleanup code may run.
    pub(crate) release_timeout: Duration,
    /// Whether the application has set `release_timeout`, which then also limits a child's own
    /// shutdown, and a stop's time without progress.
    pub(crate) limits_shutdown: bool,
    /// Placement constraints and rebalancing policy.
    pub(crate) policy: Policy,
    /// Whether the application has set the rebalancing policy.
    pub(crate) has_explicit_rebalance: bool,
    /// The initial weight, labels and state of this node.
    pub(crate) participant: Participant,
    /// Number of followers per slot.
    pub(crate) followers: usize,
    /// Maximum number of slot restarts, and their period.
    pub(crate) restarts: (u32, Duration),
    /// Whether a participant that has failed is restarted.
    pub(crate) rejoins: bool,
    /// The settings that must be the same on all nodes, as metadata.
    pub(crate) meta: Vec<(&'static str, Term)>,
    /// The metadata of this node's claims.
    pub(crate) claim: Term,
    /// Whether an unconfirmed lease suspends the slots instead of losing them.
    pub(crate) retains_claims: bool,
    /// Whether a ring's handler may drop fields of Elixir's states.
    pub(crate) allows_data_loss: bool,
}

impl Spec {
    pub(crate) fn new(cluster: &ClusterHandle, kind: SpecKind, name: Name) -> Self {
        Self {
            cluster: cluster.clone(),
            claims: cluster.claims(),
            kind,
            name,
            slots: 1,
            sharing: Sharing::Spread,
            anti_affinity: None,
            max_per_node: 1,
            settle: DEFAULT_SETTLE,
            release_timeout: DEFAULT_RELEASE_TIMEOUT,
            limits_shutdown: false,
            policy: Policy::default(),
            has_explicit_rebalance: false,
            participant: Participant::default(),
            followers: 0,
            restarts: DEFAULT_RESTARTS,
            rejoins: true,
            meta: Vec::new(),
            claim: Term::from(Map::new()),
            retains_claims: false,
            allows_data_loss: false,
        }
    }

    pub(crate) fn is_singleton(&self) -> bool {
        matches!(self.sharing, Sharing::Standby { .. }) || self.is_eventual()
    }

    pub(crate) fn is_supervisor(&self) -> bool {
        self.kind == SpecKind::Supervisor
    }

    /// Describes the task in logs and health checks.
    pub(crate) fn label(&self) -> String {
        let kind = match self.kind {
            SpecKind::Ring => "ring",
            SpecKind::Supervisor => "supervisor",
            SpecKind::Pool => "pool",
            SpecKind::Singleton => "singleton",
        };
        format!("{kind} {}", self.name)
    }

    pub(crate) fn group(&self) -> Name {
        Name::from((Atom::of("tiebeam"), self.kind.tag(), &self.name))
    }

    /// Logs a hint, once, if a call has found no process because no node has started the work.
    /// `Tiebeam.Placement.Absence` has the same rule.
    pub(crate) fn warn_if_unknown(&self) {
        let is_unknown = |name: Name| self.cluster.take_unknown(&name);
        if self.holder(0).is_none()
            && is_unknown(self.group())
            && (self.kind != SpecKind::Singleton || is_unknown(Self::server(&self.name)))
        {
            let label = self.label();
            warn!(
                "no node has run the {label} since this node joined; check its name, and that a \
                 node starts it"
            );
        }
    }

    /// Returns the group of a pool's workers.
    pub(crate) fn workers(pool: &Name) -> Name {
        Name::from((Atom::of("tiebeam"), Atom::of("workers"), pool))
    }

    /// Returns the group of a singleton's server.
    pub(crate) fn server(singleton: &Name) -> Name {
        Name::from((Atom::of("tiebeam"), Atom::of("child"), singleton))
    }

    /// Returns the group of the replicas of a BEAM supervisor with `consistency: :eventual`.
    pub(crate) fn replicas(supervisor: &Name) -> Name {
        Name::from((Atom::of("tiebeam"), Atom::of("replica"), supervisor))
    }

    pub(crate) fn slot(&self, slot: u32) -> Name {
        if self.is_singleton() {
            return self.name.clone();
        }
        Name::from((self.kind.tag(), &self.name, slot))
    }

    pub(crate) fn node(&self) -> &Node {
        self.cluster.node()
    }

    /// Subscribes to the changes of what [`Spec::snapshot`] reads.
    pub(crate) fn updates(&self) -> PlacementUpdates {
        let names = [&self.name].into_iter().chain(&self.anti_affinity);
        self.cluster.placement_updates(names)
    }

    /// Returns the holder of a slot, from a local table.
    pub(crate) fn holder(&self, slot: u32) -> Option<SlotHolder> {
        if self.is_eventual() {
            let SingletonHolder { pid, token, .. } = self.registered()?;
            return Some(SlotHolder { pid, token });
        }
        let held = self.claims.holder(&self.slot(slot))?;
        Some(SlotHolder {
            pid: held.pid,
            token: held.token,
        })
    }

    /// Returns the metadata of all participants. Metadata that is not a map is ignored.
    pub(crate) fn participant_metadata(&self) -> impl Iterator<Item = (Pid, Map)> {
        let members = self.cluster.groups().members(self.group()).into_iter();
        members.filter_map(|member| match member.meta_term() {
            Ok(Term::Map(meta)) => Some((member.pid, meta)),
            _ => None,
        })
    }

    /// Returns the participating nodes and their processes, in no particular order.
    pub(crate) fn participations(&self) -> Vec<Participation> {
        let to_participation = |(pid, meta): (Pid, Map)| Participation {
            pid,
            participant: participant(&meta),
        };
        self.participant_metadata().map(to_participation).collect()
    }

    /// Returns the weights that participating nodes have published. The others have the default.
    pub(crate) fn weights(&self) -> HashMap<Atom, u32> {
        let members = self.cluster.group_members_with(&self.group(), "weight");
        let weight = |member: Registration| {
            let weight = weight_of(member.meta_or_nil().as_map()?.get_atom("weight")?)?;
            Some((member.pid.node, weight))
        };
        members.into_iter().filter_map(weight).collect()
    }

    /// Whether a node is known to be a BEAM node.
    pub(crate) fn is_beam(&self, node: &NodeName) -> bool {
        let member = self.cluster.member(node.as_str());
        member.is_some_and(|member| member.kind == Kind::Beam)
    }

    /// Whether the participant exits after an operator's drain, which then cannot be undone.
    pub(crate) fn ends_drained(&self) -> bool {
        !self.rejoins || self.is_singleton()
    }

    /// Returns the participating nodes, and whether all of them have the same settings.
    pub(crate) fn nodes(&self) -> (BTreeMap<NodeName, Participant>, bool) {
        let (mut nodes, mut settings_match) = (BTreeMap::new(), true);
        for (pid, meta) in self.participant_metadata() {
            let is_match = |(key, value): &(&'static str, Term)| {
                let published = meta.get(&Term::atom(key));
                published.is_none_or(|published| published == value)
            };
            settings_match &= self.meta.iter().all(is_match);
            if let Ok(node) = NodeName::parse(pid.node.as_str()) {
                nodes.insert(node, participant(&meta));
            }
        }
        if let Some(other) = &self.anti_affinity {
            let others = self.processes_of(other);
            nodes.retain(|node, _| others.iter().all(|pid| pid.node.as_str() != node.as_str()));
        }
        (nodes, settings_match)
    }

    /// Returns the workers of the pool with this name, and the holder of such a singleton.
    fn processes_of(&self, name: &Name) -> Vec<Pid> {
        let workers = self.cluster.groups().members(Self::workers(name));
        let strong = self.cluster.singleton(name);
        let holders = [strong.active(), strong.eventual().active()]
            .into_iter()
            .flatten();
        let workers = workers.into_iter().map(|worker| worker.pid);
        workers.chain(holders.map(|holder| holder.pid)).collect()
    }

    /// Whether slots are held under Raft claims.
    pub(crate) fn needs_claims(&self) -> bool {
        self.sharing != Sharing::Local && !self.is_eventual()
    }

    /// The reader for the lease of a slot, if slots need claims.
    pub(crate) fn lease(&self) -> Option<LeaseReader> {
        self.needs_claims().then(|| self.claims.lease())
    }

    pub(crate) fn task_name(&self) -> Name {
        Name::from((self.kind.tag(), &self.name))
    }

    pub(crate) fn holders(&self) -> Vec<Option<NodeName>> {
        let holder = |slot| NodeName::parse(self.holder(slot)?.pid.node.as_str()).ok();
        (0..self.slots).map(holder).collect()
    }

    fn has_left(&self) -> bool {
        let me = self.cluster.member(self.node().name().as_str());
        me.is_some_and(|me| me.status == Status::Left)
    }

    /// Reads the local tables for the slot reconciler.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let (mut participants, alike) = self.nodes();
        if self.is_supervisor() {
            participants.retain(|node, _| !self.is_beam(node));
        }
        let ineligible = match self.cluster.group_condition() {
            // Peers already know that this node has left, and it can no longer publish updates.
            Some(Condition::Stopped(reason)) => reason != Stopped::Left,
            Some(Condition::NoReplica { .. }) => true,
            // The nodes of another Raft group cannot claim the slots of this one.
            Some(Condition::Foreign(nodes)) => {
                participants.retain(|node, _| !nodes.contains(node));
                self.claims.is_lagging()
            }
            _ => self.claims.is_lagging(),
        };
        let mut suspects = suspects(&self.cluster.members());
        if self.needs_claims() {
            suspects.extend(self.cluster.unreached());
        }
        Snapshot {
            participants,
            holders: self.holders(),
            // Whether claims can be granted. A node that has left cannot register names.
            led: match self.is_eventual() {
                true => !self.has_left(),
                false => self.cluster.leader().current().is_some(),
            },
            able: self.is_eventual() || !ineligible,
            alike,
        }
        .without_idle_suspects(&suspects)
    }

    /// Returns the participant metadata to publish.
    pub(crate) fn metadata(&self, participant: &Participant) -> Map {
        let mut meta = Map::new();
        for (key, value) in &self.meta {
            meta.insert(Term::atom(key), value.clone());
        }
        if self.followers > 0 {
            let followers = Term::from(self.followers as u32);
            meta.insert(Term::atom("followers"), followers);
        }
        if !self.is_eventual() {
            meta.insert(Term::atom(SETTINGS), Term::binary(self.settings_digest()));
        }
        describe(participant, &mut meta);
        meta
    }

    /// Returns the slot reconciler settings for the node `me`.
    pub(crate) fn reconciler_settings(&self, me: NodeName, participant: Participant) -> Settings {
        let name = self.task_name().bytes().to_vec();
        let (failures, period) = self.restarts;
        // A runner bounds its own cleanup code, and must get to report what it has lost.
        let release = core_duration(self.release_timeout).times(2);
        Settings {
            most: self.max_per_node,
            sharing: self.sharing,
            policy: self.policy.clone(),
            participant,
            followers: self.followers,
            settle: core_duration(self.settle),
            limits: Limits {
                start: None,
                release,
                lost: match self.is_eventual() {
                    true => release,
                    false => core_duration(LOST_CLAIM_TIMEOUT),
                },
            },
            restarts: (failures, core_duration(period)),
            outlasts_failures: !self.ends_drained(),
            ends_drained: self.ends_drained(),
            ..Settings::new(me, name, self.slots as usize)
        }
    }

    /// Calls `read` with a view for the placement functions.
    fn with_view<T>(
        &self,
        nodes: &BTreeMap<NodeName, Participant>,
        holders: &[Option<NodeName>],
        read: impl FnOnce(placement::View<'_>) -> T,
    ) -> T {
        let name = self.task_name();
        read(placement::View {
            task: placement::Task {
                name: name.bytes(),
                most: self.max_per_node,
            },
            policy: &self.policy,
            holders,
            participants: nodes,
        })
    }

    /// Returns the nodes eligible for slots, sorted by name. Reads local tables.
    pub(crate) fn eligible(&self) -> Vec<NodeName> {
        let (nodes, _) = self.nodes();
        self.with_view(&nodes, &[], |view| view.eligible().cloned().collect())
    }

    /// Whether this is the local node, or a connected one.
    pub(crate) fn is_connected(&self, node: &Atom) -> bool {
        node == self.node().name() || self.node().router().connection(node).is_some()
    }

    /// Whether another node would claim a slot that this one releases. Reads local tables.
    pub(crate) fn has_successor(&self) -> bool {
        self.has_candidate(|node| node != self.node().name())
    }

    /// Whether a connected node that passes `filter` would claim a free slot. Reads local tables.
    pub(crate) fn has_candidate(&self, filter: impl Fn(&Atom) -> bool) -> bool {
        let is_reachable = |node: Atom| filter(&node) && self.is_connected(&node);
        self.with_view(&self.nodes().0, &[], |view| {
            let mut open = view.open();
            open.any(|node| Atom::new(node.as_str()).is_ok_and(is_reachable))
        })
    }

    /// The limit on a stop's time without progress, if the application has set one.
    pub(crate) fn stall_timeout(&self) -> Option<tiebeam_core::Duration> {
        (self.limits_shutdown).then(|| core_duration(self.release_timeout))
    }

    /// The plan of a stop that began at `began`, alone or with that of the node.
    pub(crate) fn stop_plan(&self, began: Instant) -> StopPlan {
        let mut plan = self.cluster.stop_plan();
        plan.elapsed = plan.elapsed.max(core_duration(began.elapsed()));
        let has_quorum = |lease: LeaseReader| !lease.remaining().is_zero();
        if self.kind.has_partitions() && self.lease().is_some_and(has_quorum) {
            plan = plan.for_state();
        }
        plan
    }

    /// Records the total time that the node's stop has wasted.
    pub(crate) fn record_stall(&self, total: tiebeam_core::Duration) {
        self.cluster.stop_stalled(total);
    }

    /// Returns a slot's followers, in order of succession. Reads local tables.
    pub(crate) fn followers_of(&self, slot: u32) -> Vec<NodeName> {
        let (nodes, _) = self.nodes();
        self.with_view(&nodes, &self.holders(), |view| {
            view.followers(slot as usize, self.followers)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::net::{IpAddr, Ipv4Addr};

    use tokio::task::unconstrained;
    use tokio::time::timeout;

    use super::*;
    use crate::cluster::membership::ClusterConfig;
    use crate::cluster::raft::ClaimRequest;
    use crate::epmd::EpmdMode;
    use crate::setup::{Config, Cookie};

    async fn single_node() -> (Node, ClusterHandle) {
        let config = Config::new("a@127.0.0.1", Cookie::new("secret"))
            .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
            .epmd(EpmdMode::None, 0);
        let node = Node::start(config).await.unwrap();
        let config = ClusterConfig::lan()
            .expect(1)
            .join(["a@127.0.0.1"])
            .in_memory();
        let cluster = node.cluster(config).await.unwrap();
        (node, cluster)
    }

    #[tokio::test]
    async fn names_match_the_shared_vectors() {
        let (node, cluster) = single_node().await;
        let name = Name::from(Atom::of("jobs"));
        let vectors = include_str!("../../tests/vectors/task_names.txt");
        crate::vectors::replay(vectors, |words| {
            let mut kinds = [SpecKind::Ring, SpecKind::Pool, SpecKind::Singleton].into_iter();
            let kind = kinds.find(|kind| kind.tag().as_str() == words[1]).unwrap();
            let mut spec = Spec::new(&cluster, kind, name.clone());
            if kind == SpecKind::Singleton {
                let cooldown = Default::default();
                spec.sharing = Sharing::Eventual { cooldown };
            }
            let derived = match (words[0], words[1]) {
                ("ranking_key", "singleton") => spec.ranking_key(&Snapshot::default()),
                ("ranking_key", _) => spec.task_name(),
                ("participants", _) | ("eventual_claim", "singleton") => spec.group(),
                ("claim", _) => spec.slot(3),
                ("eventual_claim", _) => spec.eventual_slot(3),
                ("workers", "pool") => Spec::workers(&name),
                ("workers", _) => Spec::server(&name),
                ("replicas", _) => Spec::replicas(&name),
                other => panic!("unknown operation {other:?}"),
            };
            derived.to_term().to_string()
        });
        node.stop().await;
    }

    /// Whether an operation notifies a task. Tables are updated before the reply.
    async fn notifies<T, E: Debug>(
        spec: &Spec,
        operation: impl Future<Output = Result<T, E>>,
    ) -> bool {
        let mut updates = spec.updates();
        operation.await.unwrap();
        let changed = unconstrained(updates.changed());
        timeout(Duration::ZERO, changed).await.is_ok()
    }

    #[tokio::test]
    async fn placement_is_notified_only_of_what_it_reads() {
        let (node, cluster) = single_node().await;
        let deadline = Duration::from_secs(20);
        let kv = cluster.kv().timeout(deadline);
        kv.put("ready", &1).await.unwrap();
        let process = node.spawn_anonymous().unwrap();
        let pid = process.pid();
        let (groups, names) = (cluster.groups(), cluster.registry());
        let spec = |kind, name: &str| Spec::new(&cluster, kind, name.into());
        let singleton = spec(SpecKind::Singleton, "mailer");
        let other = spec(SpecKind::Ring, "other");
        let mut ring = spec(SpecKind::Ring, "users");
        ring.anti_affinity = Some(singleton.name.clone());
        let rows = [
            (ring.group(), true),
            (singleton.group(), true),
            (Spec::workers(&singleton.name), true),
            (other.group(), false),
            (Name::from("room"), false),
        ];
        for (name, is_read) in rows {
            let notified = [
                notifies(&ring, groups.join(&name, pid)).await,
                notifies(&ring, groups.join_with(&name, pid, &1)).await,
                notifies(&ring, groups.leave(&name, pid)).await,
                notifies(&ring, names.register(&name, pid)).await,
                notifies(&ring, names.unregister(&name)).await,
            ];
            assert_eq!(notified, [is_read; 5], "{name}");
        }
        // Reservations are locks.
        for (claims, name, is_read) in [
            (cluster.claims(), ring.slot(0), true),
            (cluster.claims(), singleton.slot(0), true),
            (cluster.claims(), other.slot(0), false),
            (cluster.reservations(), ring.slot(0), false),
        ] {
            let request = ClaimRequest {
                name: &name,
                holder: (pid, Term::atom("nil")),
                ttl: None,
                wait: false,
            };
            let acquire = claims.acquire(request, pid, deadline);
            assert_eq!(notifies(&ring, acquire).await, is_read);
            let release = claims.release(&name, claims.holder(&name).unwrap().token, deadline);
            assert_eq!(notifies(&ring, release).await, is_read);
        }
        node.stop().await;
    }

    /// If a node is not `able`, its reconciler republishes its metadata, retrying every 100 ms
    /// until that succeeds.
    #[tokio::test]
    async fn departed_node_is_not_republished() {
        let (node, cluster) = single_node().await;
        let spec = Spec::new(&cluster, SpecKind::Ring, "users".into());
        cluster.leave().await;
        let left = Some(Condition::Stopped(Stopped::Left));
        assert_eq!(cluster.group_condition(), left);
        assert!(spec.snapshot().able);
        // Nor does it try to register names.
        let sharing = Sharing::Eventual {
            cooldown: Default::default(),
        };
        assert!(!Spec { sharing, ..spec }.snapshot().led);
        node.stop().await;
    }
}
