//! The `Work` implementation for a supervisor's ring: the partitions that this node owns.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::placement::partition;
use tiebeam_core::placement::supervision::{Limits, ReleasePlan};
use tiebeam_wire::Term;
use tokio::sync::{self, mpsc};
use tracing::warn;

use super::child::Child;
use super::partition::{Caller, Partition};
use super::{Factory, PARTITIONS, SCOPE};
use crate::actor::supervisor::{ChildId, ChildSpec, Restart};
use crate::cluster::leadership::Token;
use crate::cluster::registry::Registry;
use crate::node::Node;
use crate::placement::gate::Gate;
use crate::placement::runner::{ReleaseReason, SlotRequest, Work};
use crate::placement::task::Task;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::sync::Mutex;
use crate::util::time::{core_duration, std_duration};

/// Settings shared by a supervisor's local partitions.
#[derive(Clone)]
pub(super) struct Settings {
    /// The settings of the supervisor's ring.
    pub(super) task: Task,
    pub(super) name: Name,
    pub(super) factories: BTreeMap<String, Factory>,
    /// The factories whose children hand off their states.
    pub(super) handoff: BTreeSet<String>,
    /// Maximum number of restarts, and their period.
    pub(super) restarts: (usize, Duration),
}

impl Settings {
    pub(super) fn node(&self) -> &Node {
        self.task.node()
    }

    pub(super) fn names(&self) -> Registry {
        self.task.cluster.registry().scope(SCOPE)
    }

    pub(super) fn limits(&self) -> Limits {
        Limits::new(self.restarts.0, core_duration(self.restarts.1))
    }

    /// Returns one of the release deadlines.
    pub(super) fn deadline(&self, of: fn(ReleasePlan) -> tiebeam_core::Duration) -> Duration {
        std_duration(of(ReleasePlan::new(core_duration(self.task.handover))))
    }

    /// Whether the child hands off its state when it moves.
    pub(super) fn hands_off(&self, child: &Child) -> bool {
        let factory = child.factory();
        let moves = child.restart() != Restart::Temporary;
        moves && factory.is_some_and(|(name, _)| self.handoff.contains(name))
    }

    /// Builds the specification for one instance, failing if this node cannot run the child.
    /// `state` replaces the child's argument.
    pub(super) fn spec(
        &self,
        child: &Child,
        state: Option<&Term>,
    ) -> Result<(ChildSpec, Arc<Gate>), Term> {
        let no_factory = |name| Term::tuple([Term::atom("no_factory"), name]);
        let Some((name, argument)) = child.factory() else {
            return Err(no_factory(Term::atom("nil")));
        };
        let Some(factory) = self.factories.get(name) else {
            return Err(no_factory(Term::from(name)));
        };
        let (id, gate) = (ChildId(child.id.clone()), Arc::default());
        let spec = factory(id, state.unwrap_or(argument), Arc::clone(&gate));
        let spec = spec.map_err(|misfit| Term::from(misfit.to_string()))?;
        let spec = spec.restart(Restart::Temporary).shutdown(child.shutdown());
        Ok((spec, gate))
    }

    pub(super) fn state_dropped(&self, child: &Name, why: fmt::Arguments<'_>) {
        warn!(supervisor = %self.name, %child, "dropped the child's handoff state: {why}");
    }
}

/// The partitions that this node owns.
pub(super) struct Partitions {
    settings: Arc<Settings>,
    owned: Mutex<HashMap<u32, Owned>>,
    /// Failing partitions that should move to another node.
    failing: (mpsc::Sender<u32>, sync::Mutex<mpsc::Receiver<u32>>),
}

/// A partition whose children are killed when this is dropped.
struct Owned(Arc<Partition>);

impl Drop for Owned {
    fn drop(&mut self) {
        self.0.kill();
    }
}

impl Partitions {
    pub(super) fn new(settings: Settings) -> Self {
        let (sender, receiver) = mpsc::channel(PARTITIONS as usize);
        Self {
            settings: Arc::new(settings),
            owned: Mutex::default(),
            failing: (sender, sync::Mutex::new(receiver)),
        }
    }

    fn partition(&self, slot: u32) -> Option<Arc<Partition>> {
        let owned = self.owned.lock();
        owned.get(&slot).map(|owned| Arc::clone(&owned.0))
    }
}

impl Work for Partitions {
    async fn own(&self, slot: u32, token: Token) -> Result<(), Term> {
        let (settings, hand_on) = (Arc::clone(&self.settings), self.failing.0.clone());
        let owned = Owned(Partition::new(settings, (slot, token), hand_on));
        owned.0.take_over().await;
        self.owned.lock().insert(slot, owned);
        Ok(())
    }

    async fn hold(&self, slot: u32) -> Term {
        match self.partition(slot) {
            Some(partition) => partition.store.write_states(pending()).await,
            None => pending().await,
        }
    }

    async fn request(&self, slot: u32, SlotRequest { key, request, from }: SlotRequest) {
        let Some(from) = from else { return };
        let id = Name::try_from(key).ok();
        let id = id.filter(|id| partition(id.bytes(), PARTITIONS) == slot);
        let (caller, Some(partition)) = (Caller::new(from), self.partition(slot)) else {
            return;
        };
        match (id, request.as_tuple()) {
            (Some(id), Some([tag, child])) if tag.is_atom("start_child") => {
                match typed::from_term(child) {
                    Ok(child) => partition.start_child(id, child, caller).await,
                    Err(why) => caller.fail(Term::from(why.to_string())),
                }
            }
            (Some(id), Some([tag, pid])) if tag.is_atom("terminate_child") => {
                partition.terminate_child(&id, pid.clone(), caller).await;
            }
            (Some(id), Some([tag, _])) if tag.is_atom("locate") => partition.locate(&id, caller),
            _ => caller.fail(Term::tuple([Term::atom("bad_request"), request])),
        }
    }

    async fn next_to_hand_on(&self) -> Option<u32> {
        self.failing.1.lock().await.recv().await
    }

    async fn failed(&self, slot: u32, _why: &Term) {
        self.release(slot, ReleaseReason::Lost).await;
    }

    fn closed(&self, slot: u32) {
        if let Some(partition) = self.partition(slot) {
            partition.close();
        }
    }

    async fn release(&self, slot: u32, reason: ReleaseReason) {
        // Dropping this kills any remaining children.
        let owned = self.owned.lock().remove(&slot);
        if let Some(Owned(partition)) = &owned
            && reason != ReleaseReason::Lost
        {
            partition.release().await;
        }
    }
}
