//! Supervisors, with OTP's semantics and terminology.
//!
//! A supervisor executes one plan at a time. Exits and requests that arrive meanwhile are queued,
//! as in an OTP supervisor's mailbox. Only the backoff before a restart is outside a plan.
//!
//! A task is dropped shortly after its process is reported dead, so a restarted child could find
//! its port still in use. The supervisor therefore waits up to one second for the drop.

mod driver;
mod handle;
mod machine;
mod spec;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use tiebeam_core::Random;
use tiebeam_wire::{Atom, Term};

use crate::node::Node;
use crate::node::error::SpawnError;
use crate::node::gen_server::Startup;
use crate::node::process::Process;
use crate::resilience::Backoff;
use driver::Driver;
use machine::Settings;

pub(crate) use driver::DROP_TIMEOUT;
pub use handle::{ChildCounts, ChildError, ChildInfo, ChildStatus, SupervisorRef};
pub(crate) use machine::{is_conflict, is_expected};
pub use spec::{ChildId, ChildKind, ChildSpec, Restart, Shutdown, Strategy};

/// Starts child processes and restarts them when they exit. This value holds the child
/// specifications and the restart settings, and is cheap to clone.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tiebeam_node::{
///     Answer, ChildSpec, Config, Cookie, EpmdMode, GenServer, Node, Process, ReplyTo, Restart,
///     Strategy, Supervisor,
/// };
///
/// struct Counter(i64);
///
/// impl GenServer for Counter {
///     type Call = i64;
///     type Cast = ();
///     type Reply = i64;
///
///     async fn handle_call(&mut self, add: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
///         self.0 = self.0.checked_add(add).expect("counter overflow");
///         Answer::Reply(self.0)
///     }
/// }
///
/// let config = Config::new("rust@127.0.0.1", Cookie::new("secret"));
/// let node = Node::start(config.listen([127, 0, 0, 1].into()).epmd(EpmdMode::None, 0)).await?;
///
/// let counter = ChildSpec::server("counter", || Counter(0)).named("counter");
/// let supervisor = Supervisor::new(Strategy::OneForOne)
///     .intensity(3, Duration::from_secs(5))
///     .child(counter.restart(Restart::Transient))
///     .start(&node)
///     .await?;
///
/// let timeout = Duration::from_secs(5);
/// let sum: i64 = node.call("counter", &2, timeout).await?;
/// assert_eq!(sum, 2);
/// let panics = node.call::<_, i64>("counter", &i64::MAX, timeout).await;
/// assert!(panics.is_err());
///
/// // The supervisor has restarted the child under the same name.
/// # while node.whereis("counter").is_none() { tokio::task::yield_now().await }
/// let sum: i64 = node.call("counter", &1, timeout).await?;
/// assert_eq!(sum, 1);
/// supervisor.stop().await;
/// assert_eq!(node.whereis("counter"), None);
/// # node.stop().await;
/// # Ok(())
/// # }
/// ```
///
/// # Startup, restarts and shutdown
///
/// A supervisor starts its children in order, waiting for each to become ready. If one fails to
/// start, the supervisor terminates the earlier ones and exits with
/// `{shutdown, {failed_to_start_child, Id, Reason}}`. When a child exits, its [`Restart`] type
/// determines whether it is restarted, and the [`Strategy`] which siblings restart with it. If the
/// restart intensity ([`Supervisor::intensity`]) is exceeded, the supervisor terminates all
/// children and exits with `shutdown`; its own supervisor may then restart it. Children are
/// terminated in reverse start order.
///
/// # The supervisor process
///
/// A supervisor is a process, so it can be linked and monitored. It exits with `shutdown`,
/// `{shutdown, _}`, `killed`, or its parent's exit reason. Its children are linked to it, so none
/// outlives it. A BEAM node can send it the usual requests:
/// `Supervisor.which_children({:name, :"rust@host"})`, `count_children`, `terminate_child`,
/// `restart_child`, `delete_child` and `stop`. (`start_child` needs a Rust function, so it is only
/// available as [`SupervisorRef::start_child`].)
///
/// # Differences from OTP
///
/// A supervisor can delay restarts ([`Supervisor::backoff`]), and handles other children during the
/// delay. A child counts as exited only once its state has been dropped, so that its successor can
/// reuse a port or file. The supervisor waits at most one second for this, a limit reached only if
/// the child blocks its thread.
///
/// Source: *OTP Design Principles*, "Supervisor Behaviour".
#[derive(Clone)]
#[must_use]
pub struct Supervisor {
    settings: Settings,
    name: Option<Atom>,
    children: Vec<ChildSpec>,
}

impl Supervisor {
    /// Creates a supervisor without children. Like Elixir's, it allows three restarts in five
    /// seconds and has no backoff.
    pub fn new(strategy: Strategy) -> Self {
        Self {
            settings: Settings {
                strategy,
                intensity: 3,
                period: Duration::from_secs(5),
                backoff: Backoff::none(),
            },
            name: None,
            children: Vec::new(),
        }
    }

    /// Sets the maximum number of restarts within `period`, beyond which the supervisor exits.
    /// Failed restarts also count.
    pub fn intensity(mut self, restarts: u32, period: Duration) -> Self {
        self.settings.intensity = restarts;
        self.settings.period = period;
        self
    }

    /// Sets the restart backoff. A child's delay grows with each restart, and resets once the child
    /// has run for the maximum delay. Keep delays shorter than the intensity period, or the
    /// intensity is never exceeded.
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.settings.backoff = backoff;
        self
    }

    /// Sets the supervisor's local name. A BEAM node addresses it as `{:name, :"rust@host"}`.
    ///
    /// # Panics
    /// If the name exceeds 255 characters.
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(Atom::new(name).expect("process name exceeds 255 characters"));
        self
    }

    /// Adds a child. Children start in the order they were added.
    pub fn child(mut self, child: ChildSpec) -> Self {
        self.children.push(child);
        self
    }

    /// Starts the supervisor and waits until all children are ready. It runs until it is
    /// [stopped](SupervisorRef::stop) or the node stops.
    ///
    /// # Errors
    /// The name is already registered, or a child failed to start ([`SpawnError::Init`] carries its
    /// id and the reason).
    ///
    /// # Cancel safety
    /// Once polled, the supervisor starts even if the future is dropped.
    pub async fn start(&self, node: &Node) -> Result<SupervisorRef, SpawnError> {
        self.start_under(node, None).await
    }

    /// Like [`Supervisor::start`], but links the supervisor to `parent`, so that it exits when the
    /// parent does.
    ///
    /// # Errors
    /// As for [`Supervisor::start`].
    ///
    /// # Cancel safety
    /// As for [`Supervisor::start`].
    pub async fn start_linked(&self, parent: &Process) -> Result<SupervisorRef, SpawnError> {
        self.start_under(parent.node(), Some(parent)).await
    }

    async fn start_under(
        &self,
        node: &Node,
        parent: Option<&Process>,
    ) -> Result<SupervisorRef, SpawnError> {
        let process = node.spawn_anonymous()?;
        if let Some(name) = &self.name {
            process.register(name.as_str())?;
        }
        if let Some(parent) = parent {
            parent.link(process.pid());
        }
        let parent = parent.map(|parent| parent.pid().clone());
        let (startup, started) = Startup::new(parent, self.name.clone());
        let pid = node.run(process, |process| {
            self.clone().run_lifecycle(process, startup)
        });
        if let Err(error) = started.wait().await {
            // The caller may start another supervisor under the same name at once.
            node.wait_for_exit(&pid).await;
            return Err(error);
        }
        Ok(SupervisorRef::new(node.clone(), pid, self.name.clone()))
    }

    fn registered_name(&self) -> Option<Atom> {
        self.name.clone()
    }

    /// Runs the supervisor process until it exits. The error is its exit reason.
    fn run_lifecycle(
        self,
        process: Process,
        startup: Startup,
    ) -> Pin<Box<dyn Future<Output = Result<(), Term>> + Send>> {
        let random = Random::from_seed(rand::random());
        Box::pin(Driver::run(
            self.settings,
            self.children,
            process,
            startup,
            random,
        ))
    }
}

impl fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Supervisor")
            .field("strategy", &self.settings.strategy)
            .field("name", &self.name)
            .field("children", &self.children)
            .finish_non_exhaustive()
    }
}
