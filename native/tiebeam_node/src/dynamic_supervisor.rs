//! Cluster-wide dynamic supervisors.

mod calls;
mod child;
mod child_locks;
mod exclusion;
mod failing;
mod instance;
mod listing;
mod owner;
mod partition;
mod partitions;
mod requests;
mod store;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::dynamic_supervisor::PARTITIONS;
use tiebeam_wire::value::stored;
use tiebeam_wire::{Pid, Term};

use crate::actor::supervisor::ChildError;
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::{LeadershipError, Token};
use crate::node::error::CallError;
use crate::node::gen_server::{GenServer, Startup, run_lifecycle};
use crate::node::process::Process;
use crate::placement::gate::{Gate, Gated};
use crate::placement::links;
use crate::placement::manager::TaskMember;
use crate::placement::ring::{Ring, RingError};
use crate::placement::settings::Operator;
use crate::placement::spec::SpecKind;
use crate::term::message::{DecodeError, FromTerm};
use crate::term::name::Name;
use crate::term::typed;
use crate::util::paused_clock::pace;
pub use child::ClusterChild;
pub use failing::FailingChild;
use owner::tagged;
use partitions::{Partitions, Settings};

/// Registry scope for child names.
const SCOPE: &str = "tiebeam_children";

/// The same limits as those of Elixir's `Supervisor`.
const RESTARTS: (usize, Duration) = (3, Duration::from_secs(5));

/// How long a start waits for the child's name to reach this node. It takes about one round trip.
const NAME_TIMEOUT: Duration = Duration::from_secs(1);

/// Generous, because a child can be slow to start or stop.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// Default for [`Ring::release_timeout`], matching `:release_timeout` in Elixir.
const DEFAULT_RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Metadata key by which the status tells a supervisor from a ring.
const RESERVATIONS: &str = "reservations";

/// Backoff after a failed registration or watch.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long one registration attempt waits for a taken name.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Decodes a child's argument.
type Factory = Arc<dyn Fn(&Term) -> Result<Body, DecodeError> + Send + Sync>;

/// Builds a child's server and runs it. Called in the child's process.
type Body = Box<dyn FnOnce(Process, Startup, Arc<Gate>) -> Running + Send>;

type Running = Pin<Box<dyn Future<Output = Result<(), Term>> + Send>>;

/// Returns the key prefix of a supervisor or one of its partitions. `tag` is `child` or `handoff`.
fn prefix(tag: &str, supervisor: &Name, partition: Option<u32>) -> Vec<u8> {
    let partition = partition.map_or(String::new(), |partition| format!("{partition}/"));
    let (begin, end) = (format!("tiebeam/{tag}/"), format!("/{partition}"));
    [begin.as_bytes(), supervisor.bytes(), end.as_bytes()].concat()
}

/// A distributed supervisor for dynamically started children, each of which runs on one node of the
/// cluster. Clones share the same supervisor.
///
/// ```no_run
/// # async fn start(cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tiebeam_node::{Answer, ClusterChild, GenServer, Process, ReplyTo};
///
/// struct Lamp { watts: u32 }
///
/// impl GenServer for Lamp {
///     type Call = ();
///     type Cast = ();
///     type Reply = u32;
///
///     async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<u32> {
///         Answer::Reply(self.watts)
///     }
/// }
///
/// let devices = cluster
///     .dynamic_supervisor("devices")
///     .factory("lamp", |watts: u32| Lamp { watts });
/// let member = devices.start()?; // on each node that should run children
/// // Any node can start a child.
/// let pid = devices.start_child("kitchen", ClusterChild::new("lamp", &60)).await?;
/// assert_eq!(devices.whereis("kitchen"), Some(pid));
/// // The call waits if the child is moving.
/// let watts: u32 = devices.call("kitchen", &(), Duration::from_secs(5)).await?;
/// devices.terminate_child("kitchen").await?;
/// member.drain().await;
/// # Ok(())
/// # }
/// ```
///
/// A child is specified by a factory name and an argument, so that any node can start it. Every
/// node that runs the supervisor needs the same factories.
///
/// BEAM nodes can use the supervisor through `Tiebeam.DynamicSupervisor`, for example by passing
/// `{MyApp.Cluster, "devices"}` and `%{id: "kitchen", start: {:factory, "lamp", 60}}` to
/// `start_child`. A supervisor runs either on Rust nodes or on BEAM nodes: if both start it, one
/// kind logs a warning and gets no partitions. A Rust node can use an Elixir supervisor of either
/// consistency in the same way, except that it cannot describe an Elixir child to start.
///
/// # Guarantees
///
/// At most one instance of a child runs at a time, with the same guarantee as for a [`Ring`]
/// partition owner: the child's id maps to one of 256 partitions, whose owner starts it. A
/// child runs until it is terminated, or exits in a way that its [`Restart`](crate::Restart) type
/// does not restart. On each node it starts from its original argument, unless its factory
/// [hands off](DynamicSupervisor::handoff) state. A busy child delays only its own move.
///
/// Balance costs no state. When a partition moves to a new node, a child stays behind if it has no
/// handoff, if its handoff fails, if it is busy for two seconds, or if it is linked to another child
/// or to a remote process. It stays until it exits, or its node stops or is drained. With an
/// explicit [`Ring::rebalance`], children without a handoff move too, unless they are temporary.
///
/// A moving child first finishes its callback and its deferred replies, while new requests wait.
/// If a reply takes longer than a few seconds, the child serves them again until it has been sent,
/// and then also awaits the replies that it has deferred meanwhile. If one takes 18 s (in a stop,
/// 12 s), the open calls fail, which is logged. Unless its node stops, the child stays until its
/// state is stored. If the store has no room for it, the child serves again, and moves later.
///
/// Up to 16 children per partition start concurrently, and one that a caller is waiting for starts
/// immediately. A slow `init` therefore does not delay other children, and can itself start or call
/// children.
///
/// A [transient](crate::Restart::Transient) child that exits with `normal` is considered complete,
/// even if it was being stopped because its partition is moving. To continue on another node it
/// must exit with `shutdown`, which a [`GenServer`] does by default. A child that exits because it
/// is linked to one that moves is restarted, unless it is temporary.
///
/// # Suspension and fencing
///
/// While its node's lease is unconfirmed, after a pause or without a quorum, a child does no work,
/// and [calls](Self::call) wait. It continues with its state when a quorum returns, provided that
/// no other node has owned its partition. Otherwise the calls go to the next owner.
///
/// | child | without a lease |
/// |---|---|
/// | has a [handoff](Self::handoff) | has a quarter of the session TTL less 100 ms (650 ms by default) to finish its callback and its replies. It is then *parked* |
/// | has a handoff, but its callback takes longer | is suspended |
/// | has no handoff | is suspended |
/// | is [`unsuspendable`](Self::unsuspendable) | is killed immediately |
///
/// A parked child keeps its process, with its pid, mailbox and links. Its server is dropped without
/// `terminate`, with the tasks that it owns, and its timers are cancelled. When the lease returns,
/// the factory builds the server from its state, and `init` runs again in the same process. As after
/// a move, it finds no monitors and no [`pg`](crate::Pg) memberships, and what the child has left
/// running no longer reaches it: its earlier [senders](Process::sender) fail, and so do messages to
/// it through an earlier clone of [`Process::node`]. If `init` fails, the child restarts from that
/// state.
///
/// A child without a handoff is suspended with the local processes that are linked to it, including
/// their supervision trees. It is killed if one of them is a [`ThreadProcess`](crate::ThreadProcess).
/// The local links of a parked child get the exit signal `{shutdown, killed}` instead, because its
/// `init` starts them again, unless the cluster has placed them. A suspended child's callbacks and
/// [concurrent calls](Process::reply_concurrently) are not polled, but the tasks and threads that
/// it has spawned run on. So does code between two `await`s, which after a pause may run beside the
/// child's successor. Send the [`token`](Self::token) with writes to other systems, so that they
/// can reject those of a former owner. A suspended callback's timeouts run on.
///
/// # Failures
///
/// A child is failing when it exceeds its [restart limit](DynamicSupervisor::restarts), fails to
/// start that many times in a row, or has no factory on its node. It is logged, listed by
/// [`failing_children`](Self::failing_children), and retried with capped, jittered backoff.
///
/// Its partition moves to a node that has not tried it if the child has never started on this
/// node, or has no healthy siblings. The failing node then takes no new partitions for 10 seconds,
/// doubling up to 5 minutes if this repeats. Once no other node will try the child, the supervisor
/// *gives up* on it: the retries continue, and [`start_child`](Self::start_child) may replace it.
/// It is deleted only with [`delete_on_give_up`](Self::delete_on_give_up).
///
/// A child never starts without its stored handoff state. If it cannot start with it, the state is
/// kept for a rollback or a fix, the child stays down and is retried, and the health check fails.
/// [`discard_state`](Self::discard_state) drops such a state.
#[derive(Clone)]
#[must_use]
pub struct DynamicSupervisor {
    ring: Ring,
    settings: Settings,
    /// The child to start when a call targets an unknown id.
    on_demand: Option<ClusterChild>,
    /// The timeout of starts and terminations.
    timeout: Duration,
}

impl ClusterHandle {
    /// Returns a handle to a cluster-wide supervisor. Requires
    /// [`ClusterConfig::voters`](crate::ClusterConfig::voters). It is built on a [`Ring`] of the
    /// same name, so no other ring can use that name.
    pub fn dynamic_supervisor(&self, name: impl Into<Name>) -> DynamicSupervisor {
        let name = name.into();
        let mut ring = self.ring(&name, PARTITIONS);
        ring.spec.kind = SpecKind::Supervisor;
        ring.spec.release_timeout = DEFAULT_RELEASE_TIMEOUT;
        DynamicSupervisor {
            settings: Settings {
                ring_spec: ring.spec.clone(),
                name,
                factories: BTreeMap::new(),
                handoff: BTreeSet::new(),
                unsuspendable: BTreeSet::new(),
                restarts: RESTARTS,
                delete_failing: false,
            },
            ring,
            on_demand: None,
            timeout: DEFAULT_TIMEOUT,
        }
    }
}

impl DynamicSupervisor {
    /// Adds a factory, which builds a server from the child's argument on every start.
    ///
    /// A new child's argument is read as strictly as a request, and later by the rules for
    /// [stored](tiebeam_wire::value::stored) values.
    pub fn factory<A, S>(
        mut self,
        name: impl Into<String>,
        make: impl Fn(A) -> S + Send + Sync + 'static,
    ) -> Self
    where
        A: FromTerm + Clone + Send + Sync + 'static,
        S: GenServer,
    {
        let make = Arc::new(make);
        let factory: Factory = Arc::new(move |argument| {
            let (make, argument) = (Arc::clone(&make), A::from_term(argument)?);
            Ok(Box::new(move |process, startup, gate| {
                // The argument may be a stored `Term`, which the factory decodes itself.
                let mut server = Gated::new(stored(|| make(argument)), gate);
                server.rebuild = Some(Box::new(move |state| {
                    stored(|| A::from_term(state).map(&*make))
                }));
                Box::pin(run_lifecycle(server, process, startup))
            }))
        });
        self.settings.factories.insert(name.into(), factory);
        self
    }

    /// Enables state handoff for a factory's children during graceful moves, such as a deploy. The
    /// next node passes the result of [`GenServer::state`] to the factory instead of the child's
    /// argument.
    ///
    /// The state must therefore be a valid factory argument, of at most 8 MiB. The cluster stores
    /// it until the child's `init` returns, so it survives failed starts, further moves and the
    /// loss of the receiving node. A child that crashes later, or whose node is killed, restarts
    /// from its original argument. A child is also rebuilt from its state after its node was
    /// [without a lease](Self#suspension-and-fencing).
    ///
    /// A drain waits for a busy child without a deadline. A stop waits while the child makes
    /// progress, within the [grace period](crate::ClusterConfig::shutdown_grace_period), and for up
    /// to 18 seconds or an explicit [`Ring::release_timeout`] without any. If it gives up, the state
    /// is dropped, which is logged and counted. A state that its child
    /// [cannot start with](Self#failures) is kept.
    ///
    /// [`start`](Self::start) fails if there is no such factory. A server that does not implement
    /// `state` is logged when the first one starts.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use tiebeam_node::{Answer, ClusterChild, GenServer, Process, ReplyTo, Term};
    /// struct Cart(Vec<String>);
    ///
    /// impl GenServer for Cart {
    ///     type Call = String;
    ///     type Cast = ();
    ///     type Reply = usize;
    ///
    ///     async fn handle_call(&mut self, item: String, _: &ReplyTo, _: &Process) -> Answer<usize> {
    ///         self.0.push(item);
    ///         Answer::Reply(self.0.len())
    ///     }
    ///
    ///     fn state(&self) -> Term {
    ///         Term::List(self.0.iter().map(|item| Term::from(item.as_str())).collect())
    ///     }
    /// }
    ///
    /// # async fn start(cluster: tiebeam_node::ClusterHandle)
    /// #     -> Result<(), Box<dyn std::error::Error>> {
    /// let carts = cluster.dynamic_supervisor("carts").factory("cart", Cart).handoff("cart");
    /// carts.start()?;
    /// carts.start_child("ada", ClusterChild::new("cart", &Vec::<String>::new())).await?;
    /// let items: usize = carts.call("ada", "tea", Duration::from_secs(5)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn handoff(mut self, factory: impl Into<String>) -> Self {
        self.settings.handoff.insert(factory.into());
        self
    }

    /// Sets the maximum number of restarts within `period` before a child [fails](Self#failures) on
    /// its node. Defaults to 3 in 5 seconds.
    pub fn restarts(mut self, restarts: usize, period: Duration) -> Self {
        self.settings.restarts = (restarts, period);
        self
    }

    /// Deletes a child when the supervisor [gives up](Self#failures) on it, instead of retrying it.
    /// An outage of something that all children need then deletes all of them. A child that fails to
    /// start with its [handoff](Self::handoff) state is not deleted.
    pub fn delete_on_give_up(mut self) -> Self {
        self.settings.delete_failing = true;
        self
    }

    /// Kills a factory's children instead of [suspending](Self#suspension-and-fencing) them. Use it
    /// for a server that owns tasks, threads or OS processes, and has no handoff or has slow
    /// callbacks. Use it also if `init` cannot run twice in one process.
    ///
    /// If the node keeps the partition, the child restarts when the lease is confirmed, with its
    /// [handoff](Self::handoff) state unless it was killed during a callback.
    pub fn unsuspendable(mut self, factory: impl Into<String>) -> Self {
        self.settings.unsuspendable.insert(factory.into());
        self
    }

    /// Returns the fencing token of the child that runs in `process`, or `None` if the cluster did
    /// not place that process.
    ///
    /// The token is higher on each later owner of the child's partition, and may also increase
    /// after a suspension. A restart on the same owner changes it only after a merge of two Raft
    /// groups: a child that starts or restarts then has a token above those of the group that
    /// yielded. A running child keeps its token, because its state may be stale, so let it exit
    /// when a write is rejected.
    pub fn token(process: &Process) -> Option<Token> {
        process.entry().leases.token().map(Token)
    }

    /// Changes the settings of the ring that places the children, such as [`Ring::weight`] and
    /// [`Ring::placement`].
    pub fn ring(mut self, set: impl FnOnce(Ring) -> Ring) -> Self {
        self.ring = set(self.ring);
        self.ring.spec.kind = SpecKind::Supervisor;
        self.settings.ring_spec = self.ring.spec.clone();
        self
    }

    /// Returns a handle whose [`start_child`](Self::start_child) and
    /// [`terminate_child`](Self::terminate_child) wait for at most `timeout`. Defaults to 60
    /// seconds.
    pub fn timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns an admin handle for moving and draining partitions, usable from any node.
    pub fn operator(&self) -> Operator {
        self.ring.operator()
    }

    /// Starts the supervisor on this node, which runs a share of the children until
    /// [`TaskMember::drain`] or until it leaves the cluster.
    ///
    /// # Errors
    /// As for [`Ring::start`], or [`LeadershipError::Value`] if [`handoff`](Self::handoff) or
    /// [`unsuspendable`](Self::unsuspendable) names a factory that was not added.
    pub fn start(&self) -> Result<TaskMember, LeadershipError> {
        self.settings.check().map_err(LeadershipError::Value)?;
        links::export(self.settings.node());
        let me = NodeName::parse(self.settings.node().name().as_str());
        let (settings, me) = (self.settings.clone(), me.map_err(LeadershipError::Node)?);
        let mut ring_spec = self.ring.spec.clone();
        ring_spec.retains_claims = true;
        ring_spec.meta.push((RESERVATIONS, Term::atom("true")));
        ring_spec.start(move |_| Partitions::new(settings.clone(), me.clone()))
    }

    /// Starts a child on the node that owns its id, and returns its pid once
    /// [`whereis`](Self::whereis) finds it on this node.
    ///
    /// If that node freezes, the request goes to its successor, and the frozen node never carries
    /// it out afterwards. The same holds for [`terminate_child`](Self::terminate_child).
    ///
    /// # Errors
    /// - [`ClusterChildError::Child`]: the id is taken, or the child exited during startup and was
    ///   not stored.
    /// - [`ClusterChildError::NoFactory`]: the owning node lacks the factory.
    /// - [`ClusterChildError::Ring`]: there was no reply within the [`timeout`](Self::timeout), or
    ///   the owner failed. After [`RingError::NoOwner`], the request has had no effect.
    ///
    /// # Cancel safety
    /// Once polled, the child may start even if the future is dropped.
    pub async fn start_child(
        &self,
        id: impl Into<Name>,
        child: ClusterChild,
    ) -> Result<Pid, ClusterChildError> {
        let id = id.into();
        let result = self.start_within(&id, child, self.timeout).await;
        let pid = match &result {
            Ok(pid) => pid,
            // A child fails with this too, if an unrelated process has its name.
            Err(ClusterChildError::Child(ChildError::AlreadyStarted(pid)))
                if self.is_child(&id, pid).await =>
            {
                pid
            }
            Err(_) => return result,
        };
        // The owner's reply can overtake the name.
        let (names, name) = (self.settings.names(), Name::from((&self.settings.name, id)));
        let _pace = pace();
        let _ = tokio::time::timeout(NAME_TIMEOUT, names.await_holder(&name, pid)).await;
        result
    }

    async fn start_within(
        &self,
        id: &Name,
        child: ClusterChild,
        timeout: Duration,
    ) -> Result<Pid, ClusterChildError> {
        let child = child
            .with_id(id.to_term())
            .map_err(ClusterChildError::Argument)?;
        let child = typed::to_term(&child).map_err(ClusterChildError::Argument)?;
        let reply = self
            .call_owner(id, tagged("start_child", child), timeout)
            .await?;
        match reply.as_tuple() {
            Some([ok, Term::Pid(pid)]) if ok.is_atom("ok") => Ok(pid.clone()),
            reply => Err(ClusterChildError::from_reply(reply)),
        }
    }

    /// Terminates and deletes a child, and waits for it to exit. A child that blocks its thread
    /// cannot be killed, so this waits until it reaches an `await`.
    ///
    /// # Errors
    /// [`ClusterChildError::Child`] with [`ChildError::NotFound`] if there is no such child, or
    /// [`ClusterChildError::Ring`] as for [`start_child`](Self::start_child).
    ///
    /// # Cancel safety
    /// Once polled, the child may be terminated even if the future is dropped.
    pub async fn terminate_child(&self, id: impl Into<Name>) -> Result<(), ClusterChildError> {
        self.command(id.into(), "terminate_child").await
    }

    /// Deletes the stored [handoff](Self::handoff) state of a child that is down, because it
    /// [cannot start with it](Self#failures). The child then starts from its original argument.
    /// Works from any node, and for an Elixir supervisor too. `tiebeam discard` does the same.
    ///
    /// # Errors
    /// [`ClusterChildError::Child`] with [`ChildError::Running`] if the child runs, or with
    /// [`ChildError::NotFound`] if there is no such child. [`ClusterChildError::Ring`] as for
    /// [`start_child`](Self::start_child).
    ///
    /// # Cancel safety
    /// Once polled, the state may be deleted even if the future is dropped.
    pub async fn discard_state(&self, id: impl Into<Name>) -> Result<(), ClusterChildError> {
        self.command(id.into(), "discard_state").await
    }

    async fn command(&self, id: Name, tag: &'static str) -> Result<(), ClusterChildError> {
        let request = tagged(tag, Term::atom("nil"));
        match self.call_owner(&id, request, self.timeout).await? {
            ok if ok.is_atom("ok") => Ok(()),
            reply => Err(ClusterChildError::from_reply(reply.as_tuple())),
        }
    }

    /// Returns a child's last known pid. Reads a local table without blocking. A new pid reaches
    /// other nodes after about one round trip.
    pub fn whereis(&self, id: impl Into<Name>) -> Option<Pid> {
        self.settings
            .names()
            .whereis((&self.settings.name, id.into()))
    }
}

impl fmt::Debug for DynamicSupervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DynamicSupervisor")
            .field("name", &self.settings.name)
            .field("factories", &self.settings.factories.keys())
            .finish_non_exhaustive()
    }
}

/// Error returned when starting, terminating or calling a [`DynamicSupervisor`] child.
#[derive(Debug)]
#[non_exhaustive]
pub enum ClusterChildError {
    /// The owning node rejected the request, or the child exited during startup.
    Child(ChildError),
    /// The owning node lacks this factory. Add it on every node with
    /// [`DynamicSupervisor::factory`].
    NoFactory(Term),
    /// The argument or request cannot be encoded as a term.
    Argument(typed::Error),
    /// The request did not reach the owning node, or got no reply.
    Ring(RingError),
    /// The child did not become available within the call timeout. The request was not handled.
    Unavailable,
    /// The call to the child failed.
    Call(CallError),
}

impl ClusterChildError {
    /// Parses an error reply from a BEAM or Rust node.
    fn from_reply(reply: Option<&[Term]>) -> Self {
        let reason = match reply {
            Some([error, reason]) if error.is_atom("error") => reason.clone(),
            other => Term::tuple(other.unwrap_or_default()),
        };
        Self::Child(match reason.as_tuple() {
            Some([tag, _]) if tag.is_atom("bad_request") => {
                return Self::Ring(RingError::BadRequest(reason));
            }
            Some([tag, name]) if tag.is_atom("no_factory") => return Self::NoFactory(name.clone()),
            Some([tag, Term::Pid(pid)]) if tag.is_atom("already_started") => {
                ChildError::AlreadyStarted(pid.clone())
            }
            _ if reason.is_atom("already_present") => ChildError::AlreadyPresent,
            _ if reason.is_atom("running") => ChildError::Running,
            _ if reason.is_atom("not_found") => ChildError::NotFound,
            _ => ChildError::Start(reason),
        })
    }
}

impl fmt::Display for ClusterChildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Child(ChildError::AlreadyPresent) => {
                f.write_str("child is already present and will start as soon as possible")
            }
            Self::Child(error) => error.fmt(f),
            Self::NoFactory(name) => {
                write!(
                    f,
                    "no factory {name} on the child's node; add it on every node"
                )
            }
            Self::Argument(error) => error.fmt(f),
            // Without the hint about a ring's handlers.
            Self::Ring(RingError::Call(error)) => error.fmt(f),
            Self::Ring(error) => error.fmt(f),
            Self::Unavailable => f.write_str(
                "timed out waiting for the child, so the request was not delivered; check that a \
                 node runs the supervisor, and see its log",
            ),
            Self::Call(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ClusterChildError {}

impl From<RingError> for ClusterChildError {
    fn from(error: RingError) -> Self {
        Self::Ring(error)
    }
}

impl From<CallError> for ClusterChildError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}
