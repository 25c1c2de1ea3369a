//! Replicated state machines: every node applies the same commands in the same order.

mod encoding;
mod failing;
mod replica;
mod request;
mod state;
mod store;
mod trial;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_core::Kind;
use tiebeam_core::state_machine::{MAX_COMMAND_BYTES, MAX_QUEUED_COMMANDS, Settings};
use tiebeam_wire::value::{storing, to_vec};
use tiebeam_wire::{Pid, Term};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout_at;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::{Consistency, LeadershipError};
use crate::cluster::status::MachineStatus;
use crate::node::process::Process;
use crate::node::runtime::Work;
use crate::placement::restart::{Child, Supervised};
use crate::util::paused_clock::pace;
use crate::util::sync::Mutex;
use crate::util::time::deadline_in;
use replica::{Init, Replica};
use request::{Caller, ReplicaRequest};

/// Maximum size of a command in the external term format, in bytes. A batch with one such command
/// fits in a single stored value.
pub const MAX_MACHINE_COMMAND_BYTES: usize = MAX_COMMAND_BYTES;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

const BAD_PROCESS_NAME: LeadershipError =
    LeadershipError::Refused("the state machine's process name is taken or invalid");

/// Extra wait beyond a call's timeout. A command alone in its batch fails right at the timeout,
/// with a more specific error.
const MARGIN: Duration = Duration::from_millis(100);

/// The error of a query that timed out behind a callback. A replica runs one at a time.
const BUSY: LeadershipError = LeadershipError::Busy { limit: 1 };

/// A replicated state machine. Implement it to give all nodes of a cluster, BEAM or Rust, the same
/// state: each applies the same commands in the same order.
///
/// ```no_run
/// # use std::collections::BTreeMap;
/// use serde::{Deserialize, Serialize};
/// use tiebeam_node::StateMachine;
///
/// #[derive(Default, Serialize, Deserialize)]
/// struct Counters(BTreeMap<String, i64>);
///
/// #[derive(Serialize, Deserialize)]
/// #[serde(rename_all = "snake_case")]
/// enum Command {
///     Add(String, i64), // {:add, "a", 1} on a BEAM
/// }
///
/// impl StateMachine for Counters {
///     type Command = Command;
///     type Reply = i64;
///
///     fn handle_command(&mut self, Command::Add(name, count): Command) -> i64 {
///         let counter = self.0.entry(name).or_default();
///         *counter += count;
///         *counter
///     }
/// }
///
/// # async fn run(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// let counters = cluster.machine::<Counters>("counters").start(Counters::default)?;
/// let now = counters.command(&Command::Add("a".into(), 1)).await?;
/// let names = counters.query(|counters| counters.0.len()).await?;
/// # Ok(())
/// # }
/// ```
///
/// The BEAM counterpart is `Tiebeam.StateMachine`. BEAM and Rust nodes share a machine if they use
/// the same name, and their commands and state encode to the same terms.
///
/// # Guarantees
///
/// An acknowledged command was applied exactly once, at the same position on every node, and
/// survives the loss of a minority of voters. After [`LeadershipError::Unknown`] or
/// [`LeadershipError::Ended`], the command may have been applied or may still be; after any other
/// error it was not. To make retries idempotent, give each command an id and track the ids in the
/// state. Sequential commands from one caller are applied in order. A [query](MachineHandle::query)
/// reflects all commands previously acknowledged on any node.
///
/// # Requirements
///
/// Commands run on every node and are replayed at startup, so [`StateMachine::handle_command`] must
/// be deterministic and free of side effects: no clocks or random numbers, and no dependence on the
/// iteration order of a `HashMap` or `HashSet`. The serde representation must cover the whole
/// state: periodically, nodes compare digests of it and one stores it as a snapshot.
///
/// The state may contain a `HashMap` or a `HashSet`, whose entries are sorted for the comparison.
/// Any other collection must serialize in the same order on all nodes. So must a set that has a
/// fixed hasher, such as `FxHashSet`, that your own `Serialize` code iterates, or that Elixir
/// replicas keep as a sorted list: use a `BTreeSet`.
///
/// A command that panics or cannot be decoded fails with [`LeadershipError::Failed`], and has no
/// effect: its sender withdraws it from the log, while other callers wait. After a panic, each
/// replica rebuilds its state from a copy and the later commands, which takes about as long as a
/// start. So **return the errors that you expect as replies.**
///
/// A replica that cannot apply another's command waits for that withdrawal. After three seconds it
/// [halts](crate::guide::recovery#a-halted-state-machine), and calls fail with
/// [`LeadershipError::Halted`]. A node that has just started then fails `/serving` and `/ready`,
/// which stops its rollout.
///
/// A replica whose process exits [restarts](crate::TaskMember#recovery) from the latest snapshot.
/// Until then, its calls fail with [`LeadershipError::Ended`].
///
/// A replica whose state differs from a snapshot logs an error, and loads that snapshot in place.
/// If it cannot decode it, calls fail with [`LeadershipError::Unreadable`] until it can load a
/// later one; a replica that is just starting fails instead.
///
/// A replica whose types drop or change part of the stored state logs that, and writes no snapshot
/// unless it has [`Machine::allow_data_loss`].
///
/// A state above 8 MiB gets no snapshot. After 16 MiB of commands without one, each command is
/// tried on a copy, and fails with [`LeadershipError::Busy`] unless it shrinks the state.
/// Queries keep working, and the machine recovers as soon as the state fits.
pub trait StateMachine: Serialize + DeserializeOwned + Send + 'static {
    /// The commands that change the state.
    type Command: Serialize + DeserializeOwned + Send;

    /// The reply to a command's caller. Other nodes discard it.
    type Reply: Serialize + Send;

    /// Applies a command to the state, and returns the reply.
    fn handle_command(&mut self, command: Self::Command) -> Self::Reply;

    /// Handles a query from a BEAM process, sent with `Tiebeam.StateMachine.query/3` to this node's
    /// [`Machine::process`] name. Return `None` for an unknown query. Rust callers use
    /// [`MachineHandle::query`] instead.
    fn handle_query(&self, query: &Term) -> Option<Term> {
        let _ = query;
        None
    }
}

/// Builder for this node's replica of a [`StateMachine`].
pub struct Machine<M> {
    cluster: ClusterHandle,
    name: String,
    snapshot_interval: u64,
    allows_data_loss: bool,
    process: Option<String>,
    rejoins: bool,
    marker: std::marker::PhantomData<fn() -> M>,
}

impl ClusterHandle {
    /// Returns a state machine builder. The name must be the same on all nodes: 1 to 255 bytes,
    /// without `/`. Requires [`ClusterConfig::voters`](crate::ClusterConfig::voters).
    pub fn machine<M: StateMachine>(&self, name: impl Into<String>) -> Machine<M> {
        Machine {
            cluster: self.clone(),
            name: name.into(),
            snapshot_interval: Settings::SNAPSHOT_EVERY,
            allows_data_loss: false,
            process: None,
            rejoins: true,
            marker: std::marker::PhantomData,
        }
    }
}

impl<M: StateMachine> Machine<M> {
    /// Sets the number of commands between snapshots, at least 1, for each 64 KiB of state. Must be
    /// the same on all nodes. Defaults to 1,000. A snapshot also follows about 4 MiB of commands.
    #[must_use]
    pub fn snapshot_every(mut self, commands: u64) -> Self {
        self.snapshot_interval = commands.max(1);
        self
    }

    /// Declares that this release drops or changes part of the stored state, such as a field that
    /// it has removed. Defaults to false.
    ///
    /// Without it, a replica that cannot reproduce the stored state writes no snapshot. Unless
    /// another replica does, commands fail with [`LeadershipError::Busy`] after 16 MiB. With it,
    /// the replica overwrites the snapshot if no other has written one for 25 s, or space runs low.
    /// Remove it in the next release.
    #[must_use]
    pub fn allow_data_loss(mut self, allow: bool) -> Self {
        self.allows_data_loss = allow;
        self
    }

    /// Sets the replica's registered name, which BEAM processes use to send it commands.
    #[must_use]
    pub fn process(mut self, name: impl Into<String>) -> Self {
        self.process = Some(name.into());
        self
    }

    /// Sets whether a failed replica [restarts](crate::TaskMember#recovery). Defaults to
    /// true. Otherwise it stays down, and the health check ignores it.
    #[must_use]
    pub fn rejoin(mut self, rejoin: bool) -> Self {
        self.rejoins = rejoin;
        self
    }

    /// Starts this node's replica. `init` returns the initial state, which must be the same on all
    /// nodes.
    ///
    /// # Errors
    /// [`LeadershipError::NoGroup`]; [`LeadershipError::Refused`] if a name is invalid or taken;
    /// [`LeadershipError::Ended`] if the node has stopped.
    pub fn start(
        &self,
        init: impl Fn() -> M + Send + 'static,
    ) -> Result<MachineHandle<M>, LeadershipError> {
        if !(1..=255).contains(&self.name.len()) || self.name.contains('/') {
            return Err(LeadershipError::Refused(
                "invalid state machine name: expected 1 to 255 bytes and no slash",
            ));
        }
        if !self.cluster.claims().is_participant() {
            return Err(LeadershipError::NoGroup);
        }
        let requests = Arc::new(Mutex::new(mpsc::channel(1).0));
        let status = self.cluster.report_machine(&self.name);
        let spec = Spec {
            requests: Arc::clone(&requests),
            cluster: self.cluster.clone(),
            name: self.name.clone(),
            snapshot_interval: self.snapshot_interval,
            allows_data_loss: self.allows_data_loss,
            _failing: failing::follow(&self.cluster, &self.name, Arc::clone(&status)),
            status,
            process: self.process.clone(),
            init: Arc::new(Mutex::new(Box::new(init))),
        };
        let label = format!("state machine {:?}", self.name);
        let replica = Supervised::start(&self.cluster, label, self.rejoins, Box::new(spec));
        Ok(MachineHandle {
            requests,
            replica: replica.map_err(|error| match error {
                LeadershipError::AlreadyStarted { .. } => BAD_PROCESS_NAME,
                error => error,
            })?,
            cluster: self.cluster.clone(),
            timeout: DEFAULT_TIMEOUT,
        })
    }
}

/// The channel to the latest replica.
type Requests<M> = Arc<Mutex<mpsc::Sender<ReplicaRequest<M>>>>;

/// What each start of a replica needs.
struct Spec<M: StateMachine> {
    requests: Requests<M>,
    cluster: ClusterHandle,
    name: String,
    snapshot_interval: u64,
    allows_data_loss: bool,
    status: Arc<Mutex<MachineStatus>>,
    _failing: Work<()>,
    process: Option<String>,
    init: Init<M>,
}

impl<M: StateMachine> Child for Spec<M> {
    fn spawn(&self) -> Result<Process, LeadershipError> {
        let node = self.cluster.node();
        let Some(name) = &self.process else {
            return Ok(node.spawn_anonymous()?);
        };
        node.spawn(name).map_err(|_| match node.whereis(name) {
            Some(pid) => LeadershipError::AlreadyStarted { pid },
            None => BAD_PROCESS_NAME,
        })
    }

    fn run(&self, process: Process) -> Result<(), LeadershipError> {
        let node = self.cluster.node();
        let (requests, request_rx) = mpsc::channel(MAX_QUEUED_COMMANDS);
        let settings = Settings {
            node: node.name().to_string(),
            snapshot_every: self.snapshot_interval,
            allow_data_loss: self.allows_data_loss,
            ..Settings::new(&self.name, Kind::Rust, rand::random())
        };
        let replica = Replica::new(
            self.cluster.clone(),
            self.name.clone(),
            settings,
            Arc::clone(&self.init),
            Arc::clone(&self.status),
        );
        self.status.lock().started();
        node.run(process, |process| replica.run(process, request_rx));
        *self.requests.lock() = requests;
        Ok(())
    }

    fn failed(&self, reason: &Term) {
        self.status.lock().crashed(reason);
    }
}

impl<M> fmt::Debug for Machine<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine")
            .field("name", &self.name)
            .field("every", &self.snapshot_interval)
            .finish_non_exhaustive()
    }
}

/// A cloneable handle to this node's state machine replica. The replica keeps running when all
/// handles are dropped.
pub struct MachineHandle<M: StateMachine> {
    replica: Arc<Supervised>,
    requests: Requests<M>,
    cluster: ClusterHandle,
    timeout: Duration,
}

impl<M: StateMachine> Clone for MachineHandle<M> {
    fn clone(&self) -> Self {
        Self {
            replica: Arc::clone(&self.replica),
            requests: Arc::clone(&self.requests),
            cluster: self.cluster.clone(),
            timeout: self.timeout,
        }
    }
}

impl<M: StateMachine> MachineHandle<M> {
    /// Returns a handle to the same replica with this call timeout. Defaults to five seconds. Calls
    /// that time out fail with [`LeadershipError::NoQuorum`] or [`LeadershipError::Unknown`].
    /// Behind a slow callback, a command fails with the latter, and a query with
    /// [`LeadershipError::Busy`].
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns the replica's pid. A replica that restarts gets a new pid.
    pub fn pid(&self) -> &Pid {
        self.replica.pid()
    }

    /// Applies a command on all nodes. Returns the reply when this node has applied it.
    ///
    /// # Cancel safety
    /// Once polled, the command may be applied even if the future is dropped.
    pub async fn command(&self, command: &M::Command) -> Result<M::Reply, LeadershipError> {
        let bytes = storing(|| to_vec(command)).map_err(LeadershipError::Value)?;
        let (reply, replied) = oneshot::channel();
        let request = ReplicaRequest::command(bytes, self.timeout, Caller::Handle(reply))?;
        self.request(request, replied, LeadershipError::Unknown)
            .await
    }

    /// Reads the state, which includes all commands previously acknowledged on any node. Needs a
    /// quorum. The closure runs in the replica's process, so keep it short.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn query<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, LeadershipError> {
        self.query_with(Consistency::Linearizable, query).await
    }

    /// Like [`MachineHandle::query`], at the given consistency level.
    ///
    /// [`Consistency::Local`] is much faster and needs no quorum, but may be stale: it includes at
    /// least the commands acknowledged on this node. After startup, the replica must first catch
    /// up; until then, such queries wait and need a quorum. [`Consistency::AtLeast`] includes all
    /// commands up to that revision.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn query_with<R: Send + 'static>(
        &self,
        consistency: Consistency,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, LeadershipError> {
        let (reply, reply_rx) = oneshot::channel();
        let query = Box::new(move |state: Result<&M, LeadershipError>| {
            // Callers that retry must not queue up queries whose results nobody awaits.
            if !reply.is_closed() {
                let _ = reply.send(state.map(query));
            }
        });
        let request = ReplicaRequest::Query {
            query,
            consistency,
            until: deadline_in(self.timeout),
        };
        self.request(request, reply_rx, BUSY).await
    }

    /// Returns the replica's progress and state digest. Encodes the whole state.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn info(&self) -> Result<MachineInfo, LeadershipError> {
        let (reply, reply_rx) = oneshot::channel();
        // The caller may be gone.
        let callback = Box::new(move |info| drop(reply.send(info)));
        self.request(ReplicaRequest::Info(callback), reply_rx, BUSY)
            .await
    }

    /// Stops this node's replica; the others keep running. It first finishes its commands in
    /// flight, for up to four seconds, as it does when the node leaves. A restarted replica resumes
    /// from the latest snapshot.
    ///
    /// # Cancel safety
    /// Once polled, the replica stops even if the future is dropped.
    pub async fn stop(&self) {
        let node = self.cluster.node();
        self.replica.stop_restarting();
        let requests = self.requests.lock().clone();
        if requests.try_send(ReplicaRequest::Stop).is_err() {
            node.send_exit(self.pid(), Term::atom("shutdown"));
        }
        self.replica.exited().await;
        // The replica's task may briefly outlive its process.
        requests.closed().await;
    }

    async fn request<T>(
        &self,
        request: ReplicaRequest<M>,
        reply_rx: oneshot::Receiver<Result<T, LeadershipError>>,
        on_timeout: LeadershipError,
    ) -> Result<T, LeadershipError> {
        let _pace = pace();
        let reply = async {
            let requests = self.requests.lock().clone();
            let sent = requests.send(request).await;
            sent.map_err(|_| LeadershipError::Ended)?;
            reply_rx.await.map_err(|_| LeadershipError::Ended)?
        };
        // The replica may be in a callback, or busy with commands whose callers have longer
        // timeouts.
        let deadline = deadline_in(self.timeout.saturating_add(MARGIN));
        let reply = timeout_at(deadline, reply).await;
        reply.unwrap_or(Err(on_timeout))
    }
}

impl<M: StateMachine> fmt::Debug for MachineHandle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MachineHandle")
            .field("pid", self.pid())
            .finish_non_exhaustive()
    }
}

/// Progress of a state machine replica.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MachineInfo {
    /// Revision of the last applied commands.
    pub revision: u64,
    /// Number of commands applied.
    pub commands: u64,
    /// Number of commands covered by the latest snapshot.
    pub snapshot: Option<u64>,
    /// State digest. Replicas that have applied the same number of commands have the same digest.
    pub digest: [u8; 16],
}

impl MachineInfo {
    fn to_term(&self) -> Term {
        let snapshot = self.snapshot.map_or(Term::atom("nil"), Term::from);
        let mut map = tiebeam_wire::Map::new();
        for (key, value) in [
            ("revision", Term::from(self.revision)),
            ("commands", Term::from(self.commands)),
            ("snapshot", snapshot),
            ("digest", Term::binary(self.digest)),
        ] {
            map.insert(Term::atom(key), value);
        }
        Term::from(map)
    }
}
