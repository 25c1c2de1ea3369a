//! Replicated state machines: all nodes of a cluster have the same state, because each applies the same commands in the same
//! order.

mod batches;
mod encoding;
mod log;
mod replica;
mod request;
mod snapshot;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_wire::{Pid, Term};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout_at;

use crate::cluster::leadership::{Consistency, LeadershipError};
use crate::cluster::membership::ClusterHandle;
use crate::term::typed;
use crate::util::time::deadline_in;
use batches::MAX_WAITING;
use replica::Replica;
use request::{Caller, ReplicaRequest};

/// The most bytes of a command in the external term format. A batch of one such command fits into a value of the store.
pub const MAX_MACHINE_COMMAND_BYTES: usize = 110 * 1024;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_SNAPSHOT_EVERY: u64 = 1000;

/// How much longer than its timeout a call waits. A command that is alone in its batch fails just in time, and that error says more.
const MARGIN: Duration = Duration::from_millis(100);

/// A replicated state machine. Implement it to give all nodes of a cluster, BEAM or Rust, the same state: each applies the
/// same commands in the same order.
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
/// let here = counters.query(|counters| counters.0.len()).await?;
/// # Ok(())
/// # }
/// ```
///
/// On BEAM nodes, `Tiebeam.StateMachine` does the same. Both kinds of nodes share one machine if its name is the same, and
/// its commands and state are the same terms.
///
/// # What is promised
///
/// An answered command was applied once, at one place in the common order, and survives the loss of a minority of the
/// voters. After [`LeadershipError::Unknown`] and [`LeadershipError::Ended`] the command may have been applied, or may still
/// be; after any other error it was not. To make sure that a repeated command is not applied twice, give it a number of your
/// own, and let the state remember the numbers it has seen. Commands that one caller gives one after the other are applied
/// in that order.
///
/// # What is asked of an implementation
///
/// Commands run on every node, and again when a node starts. So [`StateMachine::handle_command`] may depend on the command
/// and the state alone: no clock, no random numbers, no order of a hash map. It must have no effects elsewhere. The serde
/// form of the state must be complete: the nodes compare digests of it after a fixed number of commands, and one of them
/// stores it as a snapshot.
///
/// A command that makes the function panic, or that cannot be decoded, ends the machine on all nodes, because all of them
/// fail in the same way. The log has the revision of the command. Return errors as replies instead.
pub trait StateMachine: Serialize + DeserializeOwned + Send + 'static {
    /// The commands that change the state.
    type Command: Serialize + DeserializeOwned + Send;

    /// The reply that the caller of a command gets. The other nodes drop it.
    type Reply: Serialize + Send;

    /// Applies a command to the state, and returns the reply.
    fn handle_command(&mut self, command: Self::Command) -> Self::Reply;

    /// Answers a query of a BEAM process, which calls `Tiebeam.StateMachine.query/3` with the name of [`Machine::process`]
    /// and this node. `None` means that there is no such query. Rust programs use [`MachineHandle::query`] instead.
    fn handle_query(&self, query: &Term) -> Option<Term> {
        let _ = query;
        None
    }
}

/// The settings of a state machine that is about to be started on this node; see [`StateMachine`].
pub struct Machine<M> {
    cluster: ClusterHandle,
    name: String,
    every: u64,
    process: Option<String>,
    of: std::marker::PhantomData<fn() -> M>,
}

impl ClusterHandle {
    /// Makes the settings of a state machine. The name is the same on all nodes: 1 to 255 bytes without `/`. Needs
    /// [`ClusterConfig::voters`](crate::ClusterConfig::voters).
    pub fn machine<M: StateMachine>(&self, name: impl Into<String>) -> Machine<M> {
        Machine {
            cluster: self.clone(),
            name: name.into(),
            every: DEFAULT_SNAPSHOT_EVERY,
            process: None,
            of: std::marker::PhantomData,
        }
    }
}

impl<M: StateMachine> Machine<M> {
    /// Sets after how many commands a snapshot is written, at least one. The number must be the same on all nodes. Default
    /// 1,000.
    #[must_use]
    pub fn snapshot_every(mut self, commands: u64) -> Self {
        self.every = commands.max(1);
        self
    }

    /// Sets the registered name of the machine's process. BEAM processes use it to send commands to this node's copy.
    #[must_use]
    pub fn process(mut self, name: impl Into<String>) -> Self {
        self.process = Some(name.into());
        self
    }

    /// Starts this node's copy of the machine. `init` makes the state before the first command, which must be the same on
    /// all nodes.
    ///
    /// # Errors
    /// [`LeadershipError::NoGroup`]; [`LeadershipError::Refused`] if a name is invalid or taken; [`LeadershipError::Ended`]
    /// if the node has stopped.
    pub fn start(
        &self,
        init: impl Fn() -> M + Send + 'static,
    ) -> Result<MachineHandle<M>, LeadershipError> {
        if !(1..=255).contains(&self.name.len()) || self.name.contains('/') {
            return Err(LeadershipError::Refused(
                "the name of a machine has 1 to 255 bytes, and no slash",
            ));
        }
        if !self.cluster.claims().takes_part() {
            return Err(LeadershipError::NoGroup);
        }
        let node = self.cluster.node();
        let process = match &self.process {
            Some(name) => node.spawn(name).map_err(|_| {
                LeadershipError::Refused("the name of the machine's process is taken, or none")
            })?,
            None => node.spawn_anonymous()?,
        };
        let (requests, asked) = mpsc::channel(MAX_WAITING);
        let replica = Replica::new(
            self.cluster.kv(),
            self.name.clone(),
            self.every,
            Box::new(init),
            node.runtime(),
        );
        let pid = node.run(process, |process| replica.run(process, asked));
        Ok(MachineHandle {
            pid,
            cluster: self.cluster.clone(),
            requests,
            timeout: DEFAULT_TIMEOUT,
        })
    }
}

impl<M> fmt::Debug for Machine<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine")
            .field("name", &self.name)
            .field("every", &self.every)
            .finish_non_exhaustive()
    }
}

/// A handle to this node's copy of a state machine. Clones use the same copy, which goes on when all of them are dropped.
pub struct MachineHandle<M: StateMachine> {
    pid: Pid,
    cluster: ClusterHandle,
    requests: mpsc::Sender<ReplicaRequest<M>>,
    timeout: Duration,
}

impl<M: StateMachine> Clone for MachineHandle<M> {
    fn clone(&self) -> Self {
        Self {
            pid: self.pid.clone(),
            cluster: self.cluster.clone(),
            requests: self.requests.clone(),
            timeout: self.timeout,
        }
    }
}

impl<M: StateMachine> MachineHandle<M> {
    /// Returns a handle to the same copy whose calls wait at most this long. After that they fail with
    /// [`LeadershipError::NoQuorum`] or [`LeadershipError::Unknown`]. The default is five seconds.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout,
            ..self.clone()
        }
    }

    /// Returns the process of the machine. It ends when a command fails, or when its state differs from that of the other
    /// nodes.
    pub fn pid(&self) -> &Pid {
        &self.pid
    }

    /// Applies a command on all nodes. Returns the reply when this node has applied it.
    ///
    /// # Cancel safety
    /// Once polled, the command may be applied even if the future is dropped.
    pub async fn command(&self, command: &M::Command) -> Result<M::Reply, LeadershipError> {
        let bytes = tiebeam_wire::value::to_vec(command).map_err(LeadershipError::Value)?;
        let (reply, replied) = oneshot::channel();
        let asked = ReplicaRequest::command(bytes, self.timeout, Caller::Handle(reply))?;
        self.ask(asked, replied).await
    }

    /// Reads the state of this node without asking others. The state has at least the commands that were answered here: after
    /// the start, this node must first get them from the others. Until then a query waits, and needs a majority. The closure
    /// runs in the process of the machine, so it should be short.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn query<R: Send + 'static>(
        &self,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, LeadershipError> {
        self.query_with(Consistency::Local, query).await
    }

    /// Reads the state with the given consistency. With [`Consistency::Linearizable`] it has all commands that were answered
    /// anywhere before, and with [`Consistency::AtLeast`] it has at least that revision.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn query_with<R: Send + 'static>(
        &self,
        consistency: Consistency,
        query: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<R, LeadershipError> {
        let (answer, answered) = oneshot::channel();
        let query = Box::new(move |state: Result<&M, LeadershipError>| {
            // The caller may be gone.
            let _ = answer.send(state.map(query));
        });
        let asked = ReplicaRequest::Query {
            query,
            consistency,
            timeout: self.timeout,
        };
        self.ask(asked, answered).await
    }

    /// Returns how far this node's copy is, and the digest of its state. This encodes the whole state once.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn info(&self) -> Result<MachineInfo, LeadershipError> {
        let (answer, answered) = oneshot::channel();
        // The caller may be gone.
        let inform = Box::new(move |info| drop(answer.send(info)));
        self.ask(ReplicaRequest::Info(inform), answered).await
    }

    /// Ends this node's copy. The copies of the other nodes go on. When it is started again, it begins with the latest
    /// snapshot.
    ///
    /// # Cancel safety
    /// Once polled, the copy ends even if the future is dropped.
    pub async fn stop(&self) {
        let node = self.cluster.node();
        node.send_exit(&self.pid, Term::atom("shutdown"));
        node.wait_for_end(&self.pid).await;
        // The task of the machine may still be at work for a moment.
        self.requests.closed().await;
    }

    async fn ask<T>(
        &self,
        asked: ReplicaRequest<M>,
        answered: oneshot::Receiver<Result<T, LeadershipError>>,
    ) -> Result<T, LeadershipError> {
        let answer = async {
            let sent = self.requests.send(asked).await;
            sent.map_err(|_| LeadershipError::Ended)?;
            answered.await.map_err(|_| LeadershipError::Ended)?
        };
        // The copy may be busy with commands of other callers, who wait for longer.
        let late = deadline_in(self.timeout.saturating_add(MARGIN));
        let answer = timeout_at(late, answer).await;
        answer.unwrap_or(Err(LeadershipError::Unknown))
    }
}

impl<M: StateMachine> fmt::Debug for MachineHandle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MachineHandle")
            .field("pid", &self.pid)
            .finish_non_exhaustive()
    }
}

/// The progress of a node's copy of a state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MachineInfo {
    /// The revision of the last commands that were applied.
    pub revision: u64,
    /// How many commands were applied.
    pub commands: u64,
    /// How many commands the latest snapshot has.
    pub snapshot: Option<u64>,
    /// The digest of the state. Two nodes with the same number of commands have the same digest.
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

/// Encodes a state as it is stored and compared.
fn state_bytes<M: StateMachine>(state: &M) -> Result<Arc<[u8]>, Term> {
    let term = typed::to_term(state).map_err(|error| Term::from(error.to_string()))?;
    Ok(encoding::encode(&term)?.into())
}
