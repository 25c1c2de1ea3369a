//! What a supervisor's local partitions share, and the `Work` implementation that runs them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::ser::Error as _;
use tiebeam_core::NodeName;
use tiebeam_core::dynamic_supervisor::{Limits, partition};
use tiebeam_wire::{Pid, Term};
use tokio::sync::watch;
use tokio::time::sleep;

use super::child_locks::ChildLocks;
use super::exclusion::Exclusion;
use super::partition::Driver;
use super::warnings::Warnings;
use super::{Factory, RETRY_DELAY, SCOPE};
use crate::cluster::raft::Overflow;
use crate::cluster::registry::Registry;
use crate::node::Node;
use crate::node::process::ReplyTo;
use crate::placement::ring::serve_discard;
use crate::placement::runner::{Slot, Work};
use crate::placement::spec::Spec;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::sync::Mutex;
use crate::util::time::core_duration;

/// The key that an importer writes when it has finished.
const IMPORTED: &str = "tiebeam/imported";

/// A supervisor's settings.
#[derive(Clone)]
pub(super) struct Settings {
    /// The settings of the supervisor's ring.
    pub(super) ring_spec: Spec,
    pub(super) name: Name,
    pub(super) factories: BTreeMap<String, Factory>,
    /// The factories whose children hand off their states.
    pub(super) handoff: BTreeSet<String>,
    /// The factories whose children are killed instead of suspended.
    pub(super) unsuspendable: BTreeSet<String>,
    /// Maximum number of restarts, and their period.
    pub(super) restarts: (usize, Duration),
    pub(super) delete_failing: bool,
}

impl Settings {
    pub(super) fn node(&self) -> &Node {
        self.ring_spec.node()
    }

    /// Checks that the options name existing factories.
    pub(super) fn check(&self) -> Result<(), typed::Error> {
        for (option, names) in [
            ("handoff", &self.handoff),
            ("unsuspendable", &self.unsuspendable),
        ] {
            if let Some(name) = names
                .iter()
                .find(|name| !self.factories.contains_key(*name))
            {
                return Err(typed::Error::custom(format_args!(
                    "unknown factory {name:?} in `{option}` of the supervisor {}; its factories \
                     are {:?}",
                    self.name,
                    self.factories.keys()
                )));
            }
        }
        Ok(())
    }

    pub(super) fn names(&self) -> Registry {
        self.ring_spec.cluster.registry().scope(SCOPE)
    }
}

/// The other nodes that may own partitions.
pub(super) struct Peers {
    pub(super) nodes: Vec<NodeName>,
    /// Whether this node is known to be ineligible.
    pub(super) is_excluded: bool,
}

/// The partitions that this node owns.
pub(super) struct Partitions {
    pub(super) settings: Settings,
    pub(super) warnings: Warnings,
    /// Notified when an import may have changed the stored children.
    pub(super) imports: watch::Sender<()>,
    pub(super) child_locks: Arc<ChildLocks>,
    /// The factories with a handoff of which no child has started yet.
    pub(super) unchecked: Mutex<BTreeSet<String>>,
    /// The number of writes of states.
    pub(super) writes: AtomicU64,
    exclusion: Exclusion,
    me: NodeName,
}

impl Partitions {
    pub(super) fn new(settings: Settings, me: NodeName) -> Self {
        Self {
            warnings: Warnings::new(settings.node(), &settings.name),
            imports: watch::Sender::new(()),
            child_locks: settings.node().extension(),
            unchecked: Mutex::new(settings.handoff.clone()),
            writes: AtomicU64::new(0),
            exclusion: Exclusion::default(),
            settings,
            me,
        }
    }

    pub(super) fn new_machine(&self) -> partition::Partition {
        let (restarts, period) = self.settings.restarts;
        let limits = Limits::new(restarts, core_duration(period));
        let timeout = self.settings.ring_spec.stall_timeout();
        let mut settings =
            partition::Settings::new(self.me.clone(), limits, timeout, rand::random());
        settings.delete_failing = self.settings.delete_failing;
        settings.moves_stateless = self.settings.ring_spec.has_explicit_rebalance;
        partition::Partition::new(settings)
    }

    /// Reads the other participants from the local tables.
    pub(super) fn peers(&self) -> Peers {
        let ring_spec = &self.settings.ring_spec;
        let mut nodes = ring_spec.eligible();
        let is_me = |pid: &Pid| pid.node.as_str() == self.me.as_str();
        let is_excluded = !nodes.contains(&self.me)
            && (ring_spec.participant_metadata().into_iter()).any(|(pid, _)| is_me(&pid));
        nodes.retain(|node| *node != self.me && !ring_spec.is_beam(node));
        Peers { nodes, is_excluded }
    }

    async fn watch_imports(&self) -> Infallible {
        loop {
            let kv = self.settings.ring_spec.cluster.kv();
            if let Ok((mut changes, _)) = kv.watch_from(IMPORTED.as_bytes(), Overflow::Skip).await {
                // An import may have finished before the watch began.
                self.imports.send_replace(());
                while changes.recv().await.is_some() {
                    self.imports.send_replace(());
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

impl Work for Partitions {
    fn run(self: Arc<Self>, slot: Slot, _: Arc<Spec>) -> BoxFuture<'static, Result<(), Term>> {
        Box::pin(async move { Driver::new(self, slot)?.run().await })
    }

    fn background(&self) -> BoxFuture<'_, Infallible> {
        Box::pin(self.watch_imports())
    }

    fn serve(&self, spec: &Spec, request: &Term, from: ReplyTo) -> Option<ReplyTo> {
        serve_discard(spec, request, from)
    }

    fn is_excluded(&self) -> bool {
        self.exclusion.is_excluded(&self.settings.ring_spec)
    }

    fn stopped(&self) {
        self.warnings.flush();
    }
}
