//! Offers: the group memberships of services and pool workers, which a draining node withdraws so
//! that callers choose another node.
//!
//! An offer that no other node can replace stays listed, because the node's own shutdown may need
//! it. It gets `draining => true` in its metadata, so that two draining nodes do not rely on each
//! other. A replacement is in the same group, and has all the offer's tags.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tiebeam_wire::{Pid, Term};
use tokio::sync::{RwLock, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::{Groups, Registration, RegistryError, Shared};
use crate::term::name::Name;
use crate::util::sync::Mutex;

/// How long the node accepts calls after a withdrawal, from peers that have not seen it yet.
const LATE_CALL_GRACE: Duration = Duration::from_millis(100);

/// How often a draining node checks whether other nodes have begun or ceased to make its offers.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

const DRAINING: &str = "draining";

/// A scope and a name.
type Group = (Arc<str>, Name);

/// This node's offers in one cluster.
#[derive(Default)]
pub(in crate::cluster) struct OfferTable {
    offers: Mutex<HashMap<(Group, Pid), Offer>>,
    /// Held exclusively by a review, which must not undo a concurrent change.
    writes: RwLock<()>,
    follower: OnceLock<JoinHandle<()>>,
}

#[derive(Clone)]
struct Offer {
    meta: Term,
    has_claim: bool,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Listed,
    Withdrawn,
    /// Listed on a draining node, for lack of an alternative.
    LastResort,
}

/// A group's members, as a draining node sees them.
struct View {
    members: HashSet<Pid>,
    /// The metadata of the members on other nodes that are not draining.
    alternatives: Vec<Term>,
}

impl View {
    /// The state that one of this node's offers should have.
    fn state_of(&self, offer: &Offer) -> State {
        let needed = tags(&offer.meta);
        let replaces = |meta: &Term| needed.iter().all(|tag| tags(meta).contains(tag));
        match self.alternatives.iter().any(replaces) {
            true => State::Withdrawn,
            false => State::LastResort,
        }
    }
}

/// Whether an offer's metadata marks its node as draining.
pub(super) fn is_draining(meta: &Term) -> bool {
    meta.as_map()
        .is_some_and(|it| it.get_atom(DRAINING).is_some())
}

fn tags(meta: &Term) -> &[Term] {
    let tags = meta.as_map().and_then(|meta| meta.get_atom("tags"));
    tags.and_then(Term::as_list).unwrap_or_default()
}

/// A handle to the offers in one scope.
pub(crate) struct Offers(pub(super) Shared);

impl ClusterHandle {
    pub(crate) fn offers(&self) -> Offers {
        Offers(self.registry.clone())
    }
}

impl Offers {
    /// Joins a group. No other node can replace a server that `has_claim` before this one leaves,
    /// so as the last resort it accepts calls despite the drain.
    pub(crate) async fn add(
        &self,
        name: Name,
        pid: &Pid,
        meta: Term,
        has_claim: bool,
    ) -> Result<(), RegistryError> {
        let (node, table) = (&self.0.node, &self.0.offers);
        table.follower.get_or_init(|| {
            let (offers, draining) = (Self(self.0.clone()), node.router().gate().subscribe());
            node.runtime().services().spawn(async move {
                tokio::select! {
                    () = offers.0.requests.closed() => {}
                    () = offers.follow_drain(draining) => {}
                }
            })
        });
        let _writing = table.writes.read().await;
        self.groups().join_term(name.clone(), pid, &meta).await?;
        let mut offers = table.offers.lock();
        // Pruning only before the map grows keeps the cost constant per offer.
        if offers.len() == offers.capacity() {
            offers.retain(|(_, pid), _| node.is_process_alive(pid));
            let live = offers.len();
            offers.reserve(live);
        }
        let state = State::Listed;
        offers.insert(
            self.key(name, pid),
            Offer {
                meta,
                has_claim,
                state,
            },
        );
        Ok(())
    }

    /// Leaves a group.
    pub(crate) async fn remove(&self, name: Name, pid: &Pid) -> Result<(), RegistryError> {
        let table = &self.0.offers;
        let _writing = table.writes.read().await;
        let offer = table.offers.lock().remove(&self.key(name.clone(), pid));
        match offer.map(|offer| offer.state) {
            Some(State::Withdrawn) => Ok(()),
            _ => self.groups().leave(name, pid).await,
        }
    }

    /// Returns this node's live members of a group that its drain has withdrawn.
    pub(crate) async fn withdrawn(&self, name: Name) -> Vec<Pid> {
        let node = &self.0.node;
        if !node.is_draining() {
            return Vec::new();
        }
        let group = (Arc::clone(&self.0.scope), name);
        let _reading = self.0.offers.writes.read().await;
        let offers = self.0.offers.offers.lock();
        offers
            .iter()
            .filter(|((of, _), offer)| *of == group && offer.state == State::Withdrawn)
            .map(|((_, pid), _)| pid.clone())
            .filter(|pid| node.is_process_alive(pid))
            .collect()
    }

    fn key(&self, name: Name, pid: &Pid) -> (Group, Pid) {
        ((Arc::clone(&self.0.scope), name), pid.clone())
    }

    fn groups(&self) -> Groups {
        Groups::new(self.0.clone())
    }

    async fn follow_drain(&self, mut draining: watch::Receiver<bool>) {
        // The node has the sender.
        let _ = draining.wait_for(|is_draining| *is_draining).await;
        if self.review().await {
            sleep(LATE_CALL_GRACE).await;
        }
        drop(draining);
        loop {
            sleep(REVIEW_INTERVAL).await;
            self.review().await;
        }
    }

    /// Withdraws the offers that another node can replace, and lists the rest. Returns whether
    /// callers must turn to another node.
    async fn review(&self) -> bool {
        let table = &self.0.offers;
        let _reviewing = table.writes.write().await;
        let mut views = HashMap::new();
        let mut has_alternatives = false;
        let offers = std::mem::take(&mut *table.offers.lock());
        for ((group, pid), mut offer) in offers {
            let view = views
                .entry(group.clone())
                .or_insert_with(|| self.view(&group));
            let next = view.state_of(&offer);
            has_alternatives |= !view.alternatives.is_empty();
            if !view.members.contains(&pid) && offer.state != State::Withdrawn {
                // The process has exited, or has left the group directly.
                continue;
            }
            // Callers that choose among the alternatives by name alone must not fail at this one.
            let must_serve = offer.has_claim || !view.alternatives.is_empty();
            if next == State::LastResort
                && must_serve
                && let Some(process) = self.0.node.router().process(&pid)
            {
                process.is_server.store(false, Ordering::Release);
            }
            if offer.state != next && self.publish(&group, &pid, &offer, next).await.is_ok() {
                offer.state = next;
            }
            table.offers.lock().insert((group, pid), offer);
        }
        has_alternatives
    }

    fn view(&self, (scope, name): &Group) -> View {
        let members = self.groups().scope(scope).hide_suspects().members(name);
        let alternatives = members
            .iter()
            .filter(|member| member.pid.node != *self.0.node.name())
            .map(Registration::meta_or_nil)
            .filter(|meta| !is_draining(meta))
            .collect();
        View {
            members: members.into_iter().map(|member| member.pid).collect(),
            alternatives,
        }
    }

    async fn publish(
        &self,
        (scope, name): &Group,
        pid: &Pid,
        offer: &Offer,
        state: State,
    ) -> Result<(), RegistryError> {
        let groups = self.groups().scope(scope);
        if state == State::Withdrawn {
            return groups.leave(name, pid).await;
        }
        let mut marked = offer.meta.as_map().cloned().unwrap_or_default();
        marked.insert(Term::atom(DRAINING), Term::atom("true"));
        match groups.join_term(name.clone(), pid, &marked.into()).await {
            // The metadata may have no room for the mark.
            Err(_) => groups.join_term(name.clone(), pid, &offer.meta).await,
            joined => joined,
        }
    }
}
