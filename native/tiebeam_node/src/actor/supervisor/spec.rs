//! Child specifications, with their restart and shutdown options.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::{Atom, Pid, Term};

use crate::actor::actor_ref::ClusterName;
use crate::actor::supervisor::Supervisor;
use crate::node::gen_server::{self, GenServer, Startup};
use crate::node::process::Process;

/// Default shutdown timeout for workers, as in OTP.
const WORKER_SHUTDOWN: Duration = Duration::from_secs(5);

/// Restart strategy: which children a supervisor restarts when one exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Strategy {
    /// Restarts only the child that exited.
    #[default]
    OneForOne,
    /// Terminates the other children in reverse start order, then restarts all of them.
    OneForAll,
    /// Restarts the child that exited and those started after it.
    RestForOne,
}

/// Restart type: whether a child is restarted when it exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Restart {
    /// The child is always restarted. If it has lost a cluster-wide name, that counts as no restart
    /// and affects no sibling: it is started with backoff until it runs, or fails with
    /// `{already_started, Pid}`.
    #[default]
    Permanent,
    /// The child is restarted unless it exits with `normal`, `shutdown` or `{shutdown, _}`. If it
    /// has lost a strong name, or any name without a winner, it is started like a permanent child.
    Transient,
    /// The child is never restarted, and its specification is removed when it exits.
    Temporary,
}

/// How a supervisor terminates a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shutdown {
    /// Sends the exit signal `kill`.
    Brutal,
    /// Sends the exit signal `shutdown`, then `kill` if the child has not exited within this
    /// timeout.
    Timeout(Duration),
    /// Sends the exit signal `shutdown` and waits indefinitely. Intended for child supervisors.
    Infinity,
}

/// Whether a child is a worker or a supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildKind {
    /// The child is a worker.
    Worker,
    /// The child is a supervisor.
    Supervisor,
}

/// Creates the future that a child process runs. Called on every start.
type Body = Arc<dyn Fn(Process, Startup) -> Running + Send + Sync>;

/// Registers a child's process under its cluster-wide name, given [`ChildSpec::on_demand`].
type Register = Arc<dyn Fn(Pid, bool) -> Running + Send + Sync>;

/// A hook that runs in each child process before its body. An error fails the start.
type StartHook = Arc<dyn Fn(Pid) -> Running + Send + Sync>;

type Running = Pin<Box<dyn Future<Output = Result<(), Term>> + Send>>;

/// How a child gets its cluster-wide name.
#[derive(Clone)]
struct Registered {
    name: Arc<dyn ClusterName>,
    /// Runs before the other hooks.
    register: Register,
    /// Whether a running child that has lost the name may be registered again.
    is_repeatable: bool,
}

/// A child specification: how to start, restart and terminate a supervised process. Cheap to clone.
#[derive(Clone)]
#[must_use]
pub struct ChildSpec {
    pub(super) id: Term,
    pub(super) restart: Restart,
    pub(super) shutdown: Shutdown,
    pub(super) kind: ChildKind,
    name: Option<Atom>,
    registered: Option<Registered>,
    /// Whether the child was added with `start_child`.
    pub(super) on_demand: bool,
    hooks: Vec<StartHook>,
    body: Body,
}

impl ChildSpec {
    /// Creates a specification for a server. `make` is called on every start, which completes when
    /// [`GenServer::init`] returns.
    ///
    /// The id must be unique within the supervisor. It can be any term; a `&str` becomes an atom.
    ///
    /// # Panics
    /// If a `&str` id exceeds 255 characters.
    pub fn server<S: GenServer>(
        id: impl Into<ChildId>,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        let make = Arc::new(make);
        Self::new(id, move |process, startup| {
            let make = Arc::clone(&make);
            // Call `make` in the child's task, so that a panic affects only the child.
            Box::pin(async move { gen_server::run_lifecycle(make(), process, startup).await })
        })
    }

    /// Creates a specification for a process that runs a future. `body` is called on every start,
    /// which completes immediately. The process exits when the future resolves, with reason
    /// `normal` for `Ok`.
    ///
    /// Unless it traps exits, the supervisor terminates the process at its next `await`.
    ///
    /// # Panics
    /// If a `&str` id exceeds 255 characters.
    pub fn process<F>(
        id: impl Into<ChildId>,
        body: impl Fn(Process) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        let body = Arc::new(body);
        Self::new(id, move |process, startup| {
            let body = Arc::clone(&body);
            Box::pin(async move {
                startup.started();
                body(process).await
            })
        })
    }

    /// Creates a specification for a nested supervisor. It has the same initial children on every
    /// start, and no shutdown timeout.
    ///
    /// # Panics
    /// If a `&str` id exceeds 255 characters.
    pub fn supervisor(id: impl Into<ChildId>, supervisor: Supervisor) -> Self {
        let name = supervisor.registered_name();
        let mut spec = Self::new(id, move |process, startup| {
            let supervisor = supervisor.clone();
            Box::pin(supervisor.run_lifecycle(process, startup))
        });
        spec.name = name;
        spec.kind = ChildKind::Supervisor;
        spec.shutdown = Shutdown::Infinity;
        spec
    }

    /// Like [`ChildSpec::process`], but `body` reports when the start is complete.
    pub(crate) fn new(
        id: impl Into<ChildId>,
        body: impl Fn(Process, Startup) -> Running + Send + Sync + 'static,
    ) -> Self {
        Self {
            id: id.into().0,
            restart: Restart::default(),
            shutdown: Shutdown::Timeout(WORKER_SHUTDOWN),
            kind: ChildKind::Worker,
            name: None,
            registered: None,
            on_demand: false,
            hooks: Vec::new(),
            body: Arc::new(body),
        }
    }

    /// Sets the restart type. Defaults to [`Restart::Permanent`].
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets how the child is terminated. Defaults to five seconds for a worker and
    /// [`Shutdown::Infinity`] for a supervisor.
    pub fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self
    }

    /// Registers each instance of the child under a local name before it receives any message. A
    /// BEAM node addresses it as `{:name, :"rust@host"}`. If the name is taken, the start fails
    /// with `{already_started, Pid}`.
    ///
    /// # Panics
    /// If the name exceeds 255 characters.
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(Atom::new(name).expect("process name exceeds 255 characters"));
        self
    }

    /// Whether another node may have started the same child on demand, under its cluster-wide name.
    pub(super) fn is_replaceable(&self) -> bool {
        self.on_demand && self.registered.is_some()
    }

    /// Returns the registration of this running child, if `request` asks for the name that it has
    /// lost in a conflict.
    pub(super) fn register_again(&self, pid: &Pid, request: &Self) -> Option<Running> {
        let registered = self.registered.as_ref()?;
        let name = &registered.name;
        let is_wanted = name.name() == request.cluster_name()?.name() && name.is_lost(pid);
        is_wanted.then(|| (registered.register)(pid.clone(), self.on_demand))
    }

    /// Sets the child's cluster-wide name, and the function that registers a process under it. If
    /// that `is_repeatable`, `start_child` uses it to return a lost name to a running child.
    pub(crate) fn with_cluster_name<F>(
        mut self,
        name: Arc<dyn ClusterName>,
        is_repeatable: bool,
        register: impl Fn(Pid, bool) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        let register: Register = Arc::new(move |pid, on_demand| Box::pin(register(pid, on_demand)));
        self.registered = Some(Registered {
            name,
            register,
            is_repeatable,
        });
        self
    }

    /// Adds a hook that runs in each child process, after earlier hooks and before the body. An
    /// error fails the start.
    pub(crate) fn before_start<F>(mut self, hook: impl Fn(Pid) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Term>> + Send + 'static,
    {
        self.hooks.push(Arc::new(move |pid| Box::pin(hook(pid))));
        self
    }

    /// The child's local name, if any.
    pub(crate) fn local_name(&self) -> Option<&Atom> {
        self.name.as_ref()
    }

    /// The child's cluster-wide name, if any.
    pub(crate) fn cluster_name(&self) -> Option<&Arc<dyn ClusterName>> {
        self.registered.as_ref().map(|registered| &registered.name)
    }

    /// Runs the child process: registration, hooks, then the body.
    pub(super) fn run(
        &self,
        process: Process,
        startup: Startup,
    ) -> impl Future<Output = Result<(), Term>> + Send + 'static {
        let (registered, on_demand) = (self.registered.clone(), self.on_demand);
        let hooks = self.hooks.clone();
        let body = Arc::clone(&self.body);
        async move {
            let _tracking = registered
                .as_ref()
                .filter(|registered| on_demand && registered.is_repeatable)
                .and_then(|registered| registered.name.track_losses(process.pid()));
            if let Some(Registered { register, .. }) = registered {
                register(process.pid().clone(), on_demand).await?;
            }
            for hook in hooks {
                hook(process.pid().clone()).await?;
            }
            body(process, startup).await
        }
    }
}

impl fmt::Debug for ChildSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildSpec")
            .field("id", &self.id)
            .field("restart", &self.restart)
            .field("shutdown", &self.shutdown)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

/// Identifies a child within its supervisor. Can be any term; a `&str` becomes an atom.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChildId(pub Term);

/// Converts the string to an atom.
///
/// # Panics
/// If the string exceeds 255 characters.
impl From<&str> for ChildId {
    fn from(id: &str) -> Self {
        Self(
            Atom::new(id)
                .expect("child id exceeds 255 characters")
                .into(),
        )
    }
}
impl From<Atom> for ChildId {
    fn from(id: Atom) -> Self {
        Self(id.into())
    }
}
impl From<Term> for ChildId {
    fn from(id: Term) -> Self {
        Self(id)
    }
}
impl From<&Term> for ChildId {
    fn from(id: &Term) -> Self {
        Self(id.clone())
    }
}
/// Converts a string and a number to a tuple, such as `{worker, 3}`.
///
/// # Panics
/// If the string exceeds 255 characters.
impl From<(&str, u32)> for ChildId {
    fn from((text, number): (&str, u32)) -> Self {
        let Self(atom) = Self::from(text);
        Self(Term::tuple([atom, Term::from(number)]))
    }
}
