//! Supervisors: processes that start other processes and restart them when they end, by OTP's rules and in its words.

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

pub use handle::{ChildCounts, ChildError, ChildInfo, ChildStatus, SupervisorRef};
pub(crate) use machine::{is_conflict, is_expected};
pub use spec::{ChildId, ChildKind, ChildSpec, Restart, Shutdown, Strategy};

/// Starts child processes, and restarts them when they end. This value holds the children and the rules; it is cheap to clone.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use tiebeam_node::{
///     Answer, ChildSpec, Config, Cookie, EpmdMode, GenServer, Node, Process, ReplyTo, Restart, Strategy, Supervisor,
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
///         self.0 = self.0.checked_add(add).expect("a count that fits");
///         Answer::Reply(self.0)
///     }
/// }
///
/// let config = Config::new("rust@127.0.0.1", Cookie::new("secret"));
/// let node = Node::start(config.listen([127, 0, 0, 1].into()).epmd(EpmdMode::None, 0)).await?;
///
/// let supervisor = Supervisor::new(Strategy::OneForOne)
///     .intensity(3, Duration::from_secs(5))
///     .child(ChildSpec::server("counter", || Counter(0)).named("counter").restart(Restart::Transient))
///     .start(&node)
///     .await?;
///
/// let timeout = Duration::from_secs(5);
/// let sum: i64 = node.call("counter", &2, timeout).await?;
/// assert_eq!(sum, 2);
/// let panics = node.call::<_, i64>("counter", &i64::MAX, timeout).await;
/// assert!(panics.is_err());
///
/// // The supervisor has started the child again, under its name.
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
/// # Starts, restarts and ends
///
/// A supervisor starts its children in order, each when the one before is ready. If a child does not start, the supervisor ends
/// those before it, and itself for the reason `{shutdown, {failed_to_start_child, Id, Reason}}`. It restarts a child that ends
/// if the child's [`Restart`] says so, together with the siblings that the [`Strategy`] names. If more restarts are needed
/// within a period than [`Supervisor::intensity`] allows, the supervisor ends all its children, and itself with the reason
/// `shutdown`; a supervisor above it may then restart it. Children are ended in the reverse order of their start.
///
/// # As others see it
///
/// A supervisor is a process: others can link to it and monitor it. It ends for the reason `shutdown`, `{shutdown, _}`,
/// `killed`, or that of its parent. Its children are linked to it, so that none outlives it. A BEAM can send it the usual
/// requests: `Supervisor.which_children({:name, :"rust@host"})`, `count_children`, `terminate_child`, `restart_child`,
/// `delete_child`, `stop`. (`start_child` takes a Rust function, so only [`SupervisorRef::start_child`] has it.)
///
/// # Differences from OTP
///
/// A supervisor may pause before a restart ([`Supervisor::backoff`]), and handles other children meanwhile. A child counts as
/// ended when all values that it held have been dropped, so that the next one finds its port or file free. The supervisor waits
/// for that for at most a second, which only a child that blocks its thread can use up.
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
    /// Creates a supervisor without children. It allows three restarts within five seconds, as Elixir's does, and makes no
    /// pauses.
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

    /// Sets how many restarts are allowed within a period; one more ends the supervisor. A restart that fails counts, too.
    pub fn intensity(mut self, restarts: u32, period: Duration) -> Self {
        self.settings.intensity = restarts;
        self.settings.period = period;
        self
    }

    /// Sets the pauses before restarts. They grow with every restart of a child, and begin anew once it has run for as long as
    /// the longest pause. They should be shorter than the period of the intensity, or the restarts never exceed it.
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.settings.backoff = backoff;
        self
    }

    /// Sets the name of the supervisor on its node: `{:name, :"rust@host"}` to a BEAM.
    ///
    /// # Panics
    /// When the name has more than 255 characters.
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(Atom::new(name).expect("a name has at most 255 characters"));
        self
    }

    /// Adds a child, which starts after those before it.
    pub fn child(mut self, child: ChildSpec) -> Self {
        self.children.push(child);
        self
    }

    /// Starts the supervisor, and waits until all its children are ready. It runs until it is [stopped](SupervisorRef::stop),
    /// or its node is.
    ///
    /// # Errors
    /// The name is taken; or a child was not started, and [`SpawnError::Init`] says which and why.
    ///
    /// # Cancel safety
    /// Once polled, the supervisor starts even if the future is dropped.
    pub async fn start(&self, node: &Node) -> Result<SupervisorRef, SpawnError> {
        self.start_under(node, None).await
    }

    /// Starts the supervisor as a child of this process, as [`Supervisor::start`]: linked to it, and ended when it ends.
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
        started.wait().await?;
        Ok(SupervisorRef::new(node.clone(), pid, self.name.clone()))
    }

    fn registered_name(&self) -> Option<Atom> {
        self.name.clone()
    }

    /// Runs the supervisor's process from its first child to its end. The error is the reason of its exit.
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
