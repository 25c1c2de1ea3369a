//! Singletons: work that runs on one node of the cluster at a time, while others stand by.

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use tiebeam_core::placement::keeper::{Order, Sharing};
use tiebeam_wire::{Pid, Term, value};
use tokio::sync::watch;
use tracing::debug;

use super::member::TaskMember;
use super::runner::{ReleaseReason, Work};
use super::task::Task;
use crate::cluster::leadership::{LeadershipError, Token};
use crate::cluster::membership::ClusterHandle;
use crate::node::error::CallError;
use crate::term::name::Name;
use crate::util::time::core_duration;

const DEFAULT_COOLDOWN: Duration = Duration::from_secs(5);
const DEFAULT_SETTLE: Duration = Duration::from_secs(1);

/// Work that runs on one node of the cluster at a time; another node takes over when that one fails. Clones use the same
/// singleton.
///
/// ```no_run
/// # async fn serve() -> Result<(), tiebeam_node::Term> { Ok(()) }
/// # async fn start(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// let db = cluster.singleton("db");
/// let standby = db.start(
///     |token| async move {
///         println!("active under {token}");
///         serve().await // given up, at its next `await`, when this node is active no more
///     },
///     |reason| async move { println!("passive: {reason:?}") },
/// )?;
/// println!("active: {:?}", db.active()); // where it is, asked on any node
/// standby.stop().await; // gives it back
/// # Ok(())
/// # }
/// ```
///
/// Start the singleton on each node that may do the work. One of them is *active*, and the others are *passive*. A passive
/// node takes over when the active one gives the work back, or is gone for longer than a session
/// ([`ClusterConfig::session`](crate::ClusterConfig::session)). A BEAM node that starts `Tiebeam.Singleton` under the same
/// name takes part in the same way.
///
/// # What is promised
///
/// At most one node is active, if the clocks of the nodes run at the same rate. A node becomes active only when it has got
/// the claim, and it learns that the claim is lost before another node can get it: the work is then cancelled at its next
/// `await`. An orderly change ([`Singleton::step_down`], [`Standby::stop`], work that failed) cancels the work, runs
/// `on_passive`, and then gives the claim back. Work that blocks its thread, or a node that is paused, cannot be cancelled
/// in time. Work that must never be done twice should therefore carry the token, which grows with each grant.
///
/// A node needs a majority of the voters to take over. An active node that loses contact with the majority stops.
/// [`Singleton::eventual`] promises less, and needs no voters.
#[derive(Clone)]
pub struct Singleton {
    task: Task,
}

impl ClusterHandle {
    /// Returns a singleton: work that runs on one node of the cluster at a time. Needs
    /// [`ClusterConfig::voters`](crate::ClusterConfig::voters), unless it is [`Singleton::eventual`].
    pub fn singleton(&self, name: impl Into<Name>) -> Singleton {
        let cooldown = core_duration(DEFAULT_COOLDOWN);
        let task = Task {
            claim: Term::atom("nil"),
            sharing: Sharing::Standby { cooldown },
            ..Task::new(self, "singleton", name.into())
        };
        Singleton { task }
    }
}

impl Singleton {
    /// Sets how long a node that stepped down leaves the work to the others. Default five seconds.
    #[must_use]
    pub fn cooldown(mut self, cooldown: Duration) -> Self {
        self.task.set_cooldown(cooldown);
        self
    }

    /// Makes a singleton that needs no voters. All nodes must do the same; in Elixir it is `promise: :eventual`.
    ///
    /// There is always a node that may be active, and another one takes over within a tenth of a second when the active node
    /// is killed. In exchange several nodes may be active: during a split one on each side, and for a moment nodes that do
    /// not know of each other yet. As soon as they do, the one that became active first stays, by the clocks of the nodes. The
    /// other one ends its work in good order, with [`PassiveReason::Lost`], and stands by again. The token is always 0, and
    /// guards nothing.
    #[must_use]
    pub fn eventual(mut self) -> Self {
        if let Sharing::Standby { cooldown } = self.task.sharing {
            self.task.sharing = Sharing::Eventual { cooldown };
            self.task.settle = DEFAULT_SETTLE;
        }
        self
    }

    /// Sets how long a node that has just started must see no node come or go before it may be active. Default one second.
    /// Only an [eventual](Self::eventual) singleton needs this: a node that knows nobody yet would take itself for the first.
    #[must_use]
    pub fn settle(mut self, settle: Duration) -> Self {
        self.task.settle = settle;
        self
    }

    /// Sets how long `on_passive` may take before it is cancelled. Default five seconds. When the claim is lost, the limit
    /// is 50 ms, unless the singleton is [eventual](Self::eventual).
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.task.handover = grace;
        self
    }

    /// Sets the metadata that other nodes see while this node is active.
    ///
    /// # Errors
    /// The value cannot be encoded as a term.
    pub fn meta<T: Serialize + ?Sized>(mut self, meta: &T) -> Result<Self, LeadershipError> {
        // A value that is a term already may have floats that no node can read.
        let bytes = value::to_vec(meta).map_err(LeadershipError::Value)?;
        self.task.claim = value::from_bytes(&bytes).map_err(LeadershipError::Value)?;
        Ok(self)
    }

    /// Starts this node as a standby for the work, until [`Standby::stop`] or until the node leaves the cluster.
    ///
    /// When this node becomes active, `on_active` runs in a task. If it returns `Ok`, the node stays active; if it returns
    /// an error or panics, the node steps down. When the node is no longer active, `on_active` is dropped, and then
    /// `on_passive` runs. This node runs `on_active` again only after that. Work that blocks its thread cannot be dropped: a node that
    /// leaves, or a stop, gives it up after twice the [`grace`](Self::grace) and two seconds, and `on_passive` does not run.
    ///
    /// # Errors
    /// [`LeadershipError::NoGroup`], [`LeadershipError::Name`], [`LeadershipError::Left`] if the node leaves or has left the cluster, or
    /// [`LeadershipError::Ended`] if the node has stopped. An [eventual](Self::eventual) singleton needs no group, and has
    /// [`LeadershipError::AlreadyStarted`] if this node has another of the same name.
    pub fn start<A, P, AF, PF>(
        &self,
        on_active: A,
        on_passive: P,
    ) -> Result<Standby, LeadershipError>
    where
        A: Fn(Token) -> AF + Send + Sync + 'static,
        P: Fn(PassiveReason) -> PF + Send + Sync + 'static,
        AF: Future<Output = Result<(), Term>> + Send + 'static,
        PF: Future<Output = ()> + Send + 'static,
    {
        let (active, is_active) = watch::channel(None);
        let work = SingletonWork {
            name: self.task.name.clone(),
            on_active,
            on_passive,
            active,
            begun: AtomicBool::new(false),
        };
        Ok(Standby {
            member: self.task.clone().start(work)?,
            active: is_active,
        })
    }

    /// Returns the name of the singleton.
    pub fn name(&self) -> &Name {
        &self.task.name
    }

    /// Returns the active node, as far as this one knows. Reads a local table and never waits.
    pub fn active(&self) -> Option<SingletonHolder> {
        if self.task.is_eventual() {
            return self.task.registered();
        }
        let held = self.task.claims.holder(&self.task.name)?;
        Some(SingletonHolder {
            pid: held.pid,
            token: held.token,
            meta: held.meta,
        })
    }

    /// Asks the active node to hand the work over, wherever it is: its work ends in good order, and then another node may
    /// take over. The node stands by again after its cooldown. Returns true when the claim was given back, and false if no
    /// node is active, as far as this one knows.
    ///
    /// # Cancel safety
    /// Once polled, the node may step down even if the future is dropped.
    pub async fn step_down(&self, timeout: Duration) -> Result<bool, CallError> {
        let Some(active) = self.active() else {
            return Ok(false);
        };
        let request = Term::tuple([Term::atom("step_down"), Term::from(active.token.0)]);
        let node = self.task.node();
        let reply = node.call_term(&active.pid, request, timeout).await?;
        Ok(reply.is_atom("ok"))
    }
}

impl fmt::Debug for Singleton {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Singleton")
            .field("name", &self.task.name)
            .finish_non_exhaustive()
    }
}

/// The active node of a singleton.
#[derive(Debug, Clone, PartialEq)]
pub struct SingletonHolder {
    /// The process that runs the singleton on that node.
    pub pid: Pid,
    /// The fencing token under which it is active.
    pub token: Token,
    /// The metadata that the node gave with [`Singleton::meta`].
    pub meta: Term,
}

/// The reason why a node is no longer active.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum PassiveReason {
    /// The claim is lost: another node may have it in a moment.
    Lost,
    /// The node was asked to step down.
    StepDown,
    /// The singleton was stopped on this node, or the node leaves the cluster.
    Shutdown,
    /// The work failed with this error.
    Failed(Term),
}

/// A handle to this node's part in a singleton, passive or active. Clones use the same part, which goes on when they are
/// dropped, until the node leaves the cluster.
#[derive(Clone)]
pub struct Standby {
    member: TaskMember,
    active: watch::Receiver<Option<Token>>,
}

impl Standby {
    /// Returns the process of this part. It ends when the part is stopped, when the node leaves the cluster, or when the cluster's
    /// process on this node ends.
    pub fn pid(&self) -> &Pid {
        self.member.pid()
    }

    /// Returns the fencing token if this node is active. Never waits. The caller acts on the result later, so its effects
    /// should carry the token.
    pub fn is_active(&self) -> Option<Token> {
        *self.active.borrow()
    }

    /// Waits until this node is active, and returns the fencing token; `None` if the node no longer stands by. The work
    /// begins a moment later: if the node becomes passive before that, neither `on_active` nor `on_passive` runs.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn wait_until_active(&self) -> Option<Token> {
        let mut active = self.active.clone();
        let token = active.wait_for(Option::is_some).await.ok()?;
        *token
    }

    /// Ends this node's part. An active node ends its work and gives the claim back. Returns when that is done.
    ///
    /// # Cancel safety
    /// Once polled, the part ends even if the future is dropped.
    pub async fn stop(&self) {
        self.member.drain().await;
    }
}

impl fmt::Debug for Standby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Standby")
            .field("pid", self.pid())
            .field("active", &self.is_active())
            .finish_non_exhaustive()
    }
}

/// The work of a singleton on a node that stands by for it.
struct SingletonWork<A, P> {
    name: Name,
    on_active: A,
    on_passive: P,
    active: watch::Sender<Option<Token>>,
    /// Whether `on_active` was called, and `on_passive` is still to follow.
    begun: AtomicBool,
}

impl<A, P, PF> SingletonWork<A, P>
where
    P: Fn(PassiveReason) -> PF,
    PF: Future<Output = ()>,
{
    async fn passive(&self, reason: PassiveReason) {
        debug!(singleton = %self.name, ?reason, "passive");
        self.active.send_replace(None);
        if self.begun.swap(false, Ordering::Relaxed) {
            (self.on_passive)(reason).await;
        }
    }
}

impl<A, P, AF, PF> Work for SingletonWork<A, P>
where
    A: Fn(Token) -> AF + Send + Sync + 'static,
    P: Fn(PassiveReason) -> PF + Send + Sync + 'static,
    AF: Future<Output = Result<(), Term>> + Send + 'static,
    PF: Future<Output = ()> + Send + 'static,
{
    async fn own(&self, _slot: u32, token: Token) -> Result<(), Term> {
        debug!(singleton = %self.name, %token, "active");
        self.active.send_replace(Some(token));
        Ok(())
    }

    async fn hold(&self, _slot: u32) -> Term {
        let active = *self.active.borrow();
        // Without a token the slot is about to be released.
        if let Some(token) = active {
            self.begun.store(true, Ordering::Relaxed);
            if let Err(why) = (self.on_active)(token).await {
                return why;
            }
        }
        std::future::pending().await
    }

    async fn failed(&self, _slot: u32, why: &Term) {
        self.passive(PassiveReason::Failed(why.clone())).await;
    }

    fn closed(&self, _slot: u32) {
        self.active.send_replace(None);
    }

    /// Reads `{step_down, Token}`, and answers `status`.
    fn order(&self, request: &Term) -> Option<Result<Order, Term>> {
        if request.is_atom("status") {
            let active = |token: Token| Term::tuple([Term::atom("active"), Term::from(token.0)]);
            let status = self.active.borrow().map(active);
            return Some(Err(status.unwrap_or_else(|| Term::atom("passive"))));
        }
        Some(match request.as_tuple() {
            Some([tag, token]) if tag.is_atom("step_down") => {
                let token = token
                    .as_integer()
                    .and_then(|token| u64::try_from(token).ok());
                // No claim has the token 0.
                Ok(Order::StepDown(token.unwrap_or_default()))
            }
            _ => Err(Term::tuple([
                Term::atom("error"),
                Term::atom("unknown_request"),
            ])),
        })
    }

    async fn release(&self, _slot: u32, reason: ReleaseReason) {
        let reason = match reason {
            ReleaseReason::Lost => PassiveReason::Lost,
            ReleaseReason::Rebalance => PassiveReason::StepDown,
            ReleaseReason::Drain => PassiveReason::Shutdown,
        };
        self.passive(reason).await;
    }
}
