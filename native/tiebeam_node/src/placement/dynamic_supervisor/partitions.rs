//! The partitions that a node owns: the work of a ring.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::Term;

use super::Factory;
use super::child::Child;
use super::partition::Partition;
use crate::actor::supervisor::Restart;
use crate::cluster::leadership::Token;
use crate::cluster::membership::ClusterHandle;
use crate::placement::ring::{self, RingHandler};
use crate::placement::runner::{ReleaseReason, SlotRequest, Work};
use crate::term::name::Name;
use crate::term::typed;
use crate::util::sync::{Mutex, MutexGuard};

/// What all partitions of a supervisor have in common on this node.
#[derive(Clone)]
pub(super) struct Settings {
    pub(super) cluster: ClusterHandle,
    pub(super) name: Name,
    pub(super) factories: BTreeMap<String, Factory>,
    /// The factories whose children hand over their states.
    pub(super) handoff: BTreeSet<String>,
    /// How often a child may be started again, and in which time.
    pub(super) restarts: (usize, Duration),
    /// Timeout for each of the two steps of a handoff. Follows the ring's `handover`.
    pub(super) handoff_timeout: Duration,
}

impl Settings {
    /// Whether the next process of a child, on another node, gets the state of this one.
    pub(super) fn hands_off(&self, child: &Child) -> bool {
        let factory = child.factory();
        let moves = child.restart() != Restart::Temporary;
        moves && factory.is_some_and(|(name, _)| self.handoff.contains(name))
    }
}

/// The partitions that this node owns.
pub(super) struct Partitions {
    settings: Arc<Settings>,
    owned: Mutex<HashMap<u32, Owned>>,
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
        Self {
            settings: Arc::new(settings),
            owned: Mutex::default(),
        }
    }

    fn owned(&self) -> MutexGuard<'_, HashMap<u32, Owned>> {
        self.owned.lock()
    }

    fn partition(&self, slot: u32) -> Option<Arc<Partition>> {
        self.owned().get(&slot).map(|owned| Arc::clone(&owned.0))
    }
}

impl RingHandler for Partitions {
    type Call = Term;
    type Reply = Term;

    async fn on_own(&self, slot: u32, token: Token) -> Result<(), Term> {
        let settings = Arc::clone(&self.settings);
        let owned = Owned(Partition::start(settings, slot).await?);
        owned.0.take_over(token).await;
        for (id, child) in owned.0.load().await {
            owned.0.supervise(id, child, None);
        }
        self.owned().insert(slot, owned);
        Ok(())
    }

    async fn on_release(&self, slot: u32, reason: ReleaseReason) {
        // All that is left is killed when this is dropped.
        let owned = self.owned().remove(&slot);
        if let Some(Owned(partition)) = &owned
            && reason != ReleaseReason::Lost
        {
            partition.release().await;
        }
    }

    async fn handle_call(&self, slot: u32, key: Term, request: Term) -> Term {
        let answer = match (
            self.partition(slot),
            Name::try_from(key),
            request.as_tuple(),
        ) {
            (Some(partition), Ok(id), Some([tag, child])) if tag.is_atom("start_child") => {
                match typed::from_term(child) {
                    Ok(child) => partition.start_new(id, child).await,
                    Err(why) => Err(Term::from(why.to_string())),
                }
            }
            (Some(partition), Ok(id), Some([tag, pid])) if tag.is_atom("terminate_child") => {
                partition.terminate(&id, pid).await
            }
            _ => Err(Term::tuple([Term::atom("bad_request"), request])),
        };
        let answer = answer.unwrap_or_else(|why| Term::tuple([Term::atom("error"), why]));
        Term::tuple([Term::atom("answer"), answer])
    }
}

/// The work of a ring whose partitions fail with their supervisors, and then begin anew.
pub(super) struct Supervision(pub(super) ring::Partitions<Partitions>);

impl Work for Supervision {
    fn own(&self, slot: u32, token: Token) -> impl Future<Output = Result<(), Term>> + Send {
        self.0.own(slot, token)
    }

    async fn hold(&self, slot: u32) -> Term {
        if let Some(partition) = self.0.handler.partition(slot) {
            let reason = partition.supervisor_ended().await;
            // Nothing begins anew on a node that stops.
            if !partition.node().router().is_stopping() {
                return reason;
            }
        }
        pending().await
    }

    async fn failed(&self, slot: u32, _why: &Term) {
        self.0.release(slot, ReleaseReason::Lost).await;
    }

    fn request(&self, slot: u32, request: SlotRequest) -> impl Future<Output = ()> + Send {
        self.0.request(slot, request)
    }

    fn release(&self, slot: u32, reason: ReleaseReason) -> impl Future<Output = ()> + Send {
        self.0.release(slot, reason)
    }
}
