//! Supervisors of a whole cluster, whose children are started at any time.

mod calls;
mod child;
mod instance;
mod lifecycle;
mod partition;
mod partitions;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::{Pid, Term};

use super::gate::{Gate, Gated};
use super::member::TaskMember;
use super::ring::{Ring, RingError};
use crate::actor::supervisor::{ChildError, ChildId, ChildSpec};
use crate::cluster::leadership::LeadershipError;
use crate::cluster::membership::ClusterHandle;
use crate::node::error::CallError;
use crate::node::gen_server::GenServer;
use crate::term::message::{FromTerm, Misfit};
use crate::term::name::Name;
use crate::term::typed;
use child::Child;
pub use child::ClusterChild;
use partitions::{Partitions, Settings};

/// The number of partitions, the same on all nodes and in both languages. Another number would give ids other partitions.
const PARTITIONS: u32 = 256;

/// The scope of the children's names.
const SCOPE: &str = "tiebeam_children";

/// The same limits as those of Elixir's `Supervisor`.
const RESTARTS: (usize, Duration) = (3, Duration::from_secs(5));

/// A child may take long to start or to end.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The default of [`Ring::handover`], the same as that of `:release_timeout` in Elixir.
const HANDOVER: Duration = Duration::from_secs(10);

/// Makes the specification of a child's process from its id, its argument and its gate.
type Factory = Arc<dyn Fn(ChildId, &Term, Arc<Gate>) -> Result<ChildSpec, Misfit> + Send + Sync>;

/// Returns the beginning of the keys of a supervisor, or of one of its partitions. `what` is `child` or `handoff`.
fn prefix(what: &str, supervisor: &Name, partition: Option<u32>) -> Vec<u8> {
    let partition = partition.map_or(String::new(), |partition| format!("{partition}/"));
    let (begin, end) = (format!("tiebeam/{what}/"), format!("/{partition}"));
    [begin.as_bytes(), supervisor.bytes(), end.as_bytes()].concat()
}

/// Supervises children that are started at any time and run on the nodes of a cluster, each on one of them. Clones use the same
/// supervisor.
///
/// ```no_run
/// # async fn start(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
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
/// let devices = cluster.dynamic_supervisor("devices").factory("lamp", |watts: u32| Lamp { watts });
/// let member = devices.start()?; // on each node that shall run children
/// let pid = devices.start_child("kitchen", ClusterChild::new("lamp", &60)).await?; // from any node
/// assert_eq!(devices.whereis("kitchen"), Some(pid));
/// let watts: u32 = devices.call("kitchen", &(), Duration::from_secs(5)).await?; // waits out a move
/// devices.terminate_child("kitchen").await?;
/// member.drain().await;
/// # Ok(())
/// # }
/// ```
///
/// A child is a named factory with an argument, because every node must be able to start it. Each node that starts the supervisor
/// needs the same factories. BEAM nodes start such a child with
/// `Tiebeam.DynamicSupervisor.start_child({MyApp.Cluster, "devices"}, %{id: "kitchen", start: {:factory, "lamp", 60}})`, and use its
/// other functions, too. They must not start the supervisor `devices` themselves: a supervisor runs on the nodes of one language.
///
/// # What is promised
///
/// At most one process of a child runs at any instant, as [`Ring`] promises for the owner of a partition: a child belongs to one
/// of 256 partitions by its id, and moves with it. A child that was started runs until it is
/// terminated, until it exits in a way after which its [`Restart`](crate::Restart) does not start
/// it again, or until it has failed on every node. It begins with its argument on each node, unless
/// its factory [hands off](DynamicSupervisor::handoff) the state.
///
/// Up to 16 children of a partition start at a time, and a child that a caller waits for starts at
/// once. So a slow `init` delays no other child, and may itself start or call children.
///
/// A [transient](crate::Restart::Transient) child that ends normally has done its work, also if it was told to stop because its
/// partition moves. To go on elsewhere it ends with the reason `shutdown`, as a [`GenServer`] does by itself.
///
/// # Failures
///
/// A child fails on a node when it exceeds its [restart limit](DynamicSupervisor::restarts), or
/// fails to start that many times in a row. What follows is logged:
///
/// - If another node has not tried the child yet, the partition moves there gracefully. The failing
///   node takes no new partitions for 10 seconds, doubling up to 5 minutes if this repeats. A child
///   that starts but keeps crashing beside running siblings moves only after the grace period,
///   which is six times the limit's period.
/// - A child that has failed on every node is deleted. If it cannot even start, it is first retried
///   for the grace period.
/// - A child whose factory is missing is retried and never deleted.
#[derive(Clone)]
#[must_use]
pub struct DynamicSupervisor {
    ring: Ring,
    settings: Settings,
    /// The child that calls start if their id is unknown.
    on_demand: Option<ClusterChild>,
}

impl ClusterHandle {
    /// Returns a supervisor of the whole cluster. Needs [`ClusterConfig::voters`](crate::ClusterConfig::voters). Its name is also
    /// that of a [`Ring`], so no ring may have the same.
    pub fn dynamic_supervisor(&self, name: impl Into<Name>) -> DynamicSupervisor {
        let name = name.into();
        let ring = self.ring(&name, PARTITIONS).handover(HANDOVER);
        DynamicSupervisor {
            settings: Settings {
                task: ring.task.clone(),
                name,
                factories: BTreeMap::new(),
                handoff: BTreeSet::new(),
                restarts: RESTARTS,
            },
            ring,
            on_demand: None,
        }
    }
}

impl DynamicSupervisor {
    /// Adds a factory, which makes a server from the argument of a child, anew for every start.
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
        let factory: Factory = Arc::new(move |id, argument, gate| {
            let (make, argument) = (Arc::clone(&make), A::from_term(argument)?);
            Ok(ChildSpec::server(id, move || Gated {
                server: make(argument.clone()),
                gate: Arc::clone(&gate),
            }))
        });
        self.settings.factories.insert(name.into(), factory);
        self
    }

    /// Lets the children of a factory take their states along when they move in good order, for example at a deploy. The next node
    /// gives the factory what [`GenServer::state`] returned, in place of the child's argument.
    ///
    /// The state must therefore be a value that the factory takes, of at most 100 KiB. The cluster
    /// keeps it until the child's `init` has returned: it survives failed starts, further moves and
    /// the loss of the receiving node. A child that crashes later, or whose node is killed, starts
    /// with its argument.
    ///
    /// A state is dropped, with a warning that names the child, if the child is still busy after
    /// three quarters of [`Ring::handover`] (10 seconds by default for a supervisor), if it cannot
    /// be stored in time, or if no node can start the child with it.
    pub fn handoff(mut self, factory: impl Into<String>) -> Self {
        self.settings.handoff.insert(factory.into());
        self
    }

    /// Sets how often a child is started again within a period, before it [fails](Self#failures) on its node. Default: 3 times in 5 seconds.
    pub fn restarts(mut self, restarts: usize, period: Duration) -> Self {
        self.settings.restarts = (restarts, period);
        self
    }

    /// Changes the settings of the ring that places the children, such as [`Ring::weight`] and [`Ring::placement`].
    pub fn ring(mut self, set: impl FnOnce(Ring) -> Ring) -> Self {
        self.ring = set(self.ring);
        self.settings.task = self.ring.task.clone();
        self
    }

    /// Starts this node's part: it runs a share of the children until [`TaskMember::drain`], or until the node leaves the
    /// cluster.
    ///
    /// # Errors
    /// Those of [`Ring::start`].
    pub fn start(&self) -> Result<TaskMember, LeadershipError> {
        let work = Partitions::new(self.settings.clone());
        self.ring.task.clone().start(work)
    }

    /// Starts a child on the node to which its id belongs, and returns its process.
    ///
    /// # Errors
    /// [`ClusterChildError::Child`]: the id is taken, or the child ended before it was ready, and was not kept.
    /// [`ClusterChildError::NoFactory`]: the node does not have the factory.
    ///
    /// # Cancel safety
    /// Once polled, the child may start even if the future is dropped.
    pub async fn start_child(
        &self,
        id: impl Into<Name>,
        child: ClusterChild,
    ) -> Result<Pid, ClusterChildError> {
        self.start_within(&id.into(), child, TIMEOUT).await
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
        let answer = self.call_owner(id, "start_child", child, timeout).await?;
        match answer.as_tuple() {
            Some([ok, Term::Pid(pid)]) if ok.is_atom("ok") => Ok(pid.clone()),
            answer => Err(ClusterChildError::of(answer)),
        }
    }

    /// Ends a child for good, and waits until it has ended.
    ///
    /// # Errors
    /// [`ClusterChildError::Child`] with [`ChildError::NotFound`]: there is no such child.
    ///
    /// # Cancel safety
    /// Once polled, the child may end even if the future is dropped.
    pub async fn terminate_child(&self, id: impl Into<Name>) -> Result<(), ClusterChildError> {
        match self
            .call_owner(&id.into(), "terminate_child", Term::atom("nil"), TIMEOUT)
            .await?
        {
            ok if ok.is_atom("ok") => Ok(()),
            answer => Err(ClusterChildError::of(answer.as_tuple())),
        }
    }

    async fn call_owner(
        &self,
        id: &Name,
        tag: &'static str,
        about: Term,
        timeout: Duration,
    ) -> Result<Term, ClusterChildError> {
        let request = Term::tuple([Term::atom(tag), about]);
        let reply = self.ring.call_term(id, request, timeout).await?;
        match reply.as_tuple() {
            Some([tag, answer]) if tag.is_atom("answer") => Ok(answer.clone()),
            _ => Err(ClusterChildError::Child(ChildError::Start(reply))),
        }
    }

    /// Returns the process of a child, as far as this node knows. Reads a local table and never waits. Other nodes than that of the
    /// child know a new process about a round trip later.
    pub fn whereis(&self, id: impl Into<Name>) -> Option<Pid> {
        self.settings
            .names()
            .whereis((&self.settings.name, id.into()))
    }

    /// Returns the ids of all children with their processes, in no order. A child without a process is about to start, perhaps on
    /// another node.
    ///
    /// # Errors
    /// Those of [`Kv::list`](crate::Kv::list).
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn children(&self) -> Result<Vec<(Name, Option<Pid>)>, LeadershipError> {
        let rows = self
            .settings
            .task
            .cluster
            .kv()
            .list(prefix("child", &self.settings.name, None))
            .await?;
        let ids = rows.into_iter().filter_map(|row| {
            let (_, child) = row.value::<(u32, Child)>().ok()?;
            Name::from_term(&child.id).ok()
        });
        Ok(ids.map(|id| (id.clone(), self.whereis(id))).collect())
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

/// The reason why a child of a [`DynamicSupervisor`] was not started, terminated or called.
#[derive(Debug)]
#[non_exhaustive]
pub enum ClusterChildError {
    /// The node of the child refused the request, or the child ended before it was ready.
    Child(ChildError),
    /// The node of the child does not have this factory: add it with [`DynamicSupervisor::factory`] on each node.
    NoFactory(Term),
    /// The argument or the request cannot be a term.
    Argument(typed::Error),
    /// The node of the child was not asked, or did not answer.
    Ring(RingError),
    /// The child did not run within the timeout of a call. The request was not handled.
    Unavailable,
    /// The call to the child failed.
    Call(CallError),
}

impl ClusterChildError {
    /// Reads an answer of a node, BEAM or Rust.
    fn of(answer: Option<&[Term]>) -> Self {
        let reason = match answer {
            Some([error, reason]) if error.is_atom("error") => reason.clone(),
            other => Term::tuple(other.unwrap_or_default()),
        };
        Self::Child(match reason.as_tuple() {
            Some([tag, name]) if tag.is_atom("no_factory") => return Self::NoFactory(name.clone()),
            Some([tag, Term::Pid(pid)]) if tag.is_atom("already_started") => {
                ChildError::AlreadyStarted(pid.clone())
            }
            _ if reason.is_atom("already_present") => ChildError::AlreadyPresent,
            _ if reason.is_atom("not_found") => ChildError::NotFound,
            _ => ChildError::Start(reason),
        })
    }
}

impl fmt::Display for ClusterChildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Child(ChildError::AlreadyPresent) => {
                f.write_str("a child of this id is there, and starts as soon as it can")
            }
            Self::Child(error) => error.fmt(f),
            Self::NoFactory(name) => {
                write!(
                    f,
                    "the node of the child has no factory {name}: add it on each node"
                )
            }
            Self::Argument(error) => error.fmt(f),
            Self::Ring(error) => error.fmt(f),
            Self::Unavailable => f.write_str(
                "the child did not run in time and did not get the request; \
                 check that a node runs the supervisor, and its log",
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
