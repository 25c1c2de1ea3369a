//! Strong names: each has at most one process at every instant.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_core::leadership::group::{Answer, Command, Read, Stopped};
use tiebeam_core::leadership::machine::Kind;
use tiebeam_wire::{Pid, Term};
use tokio::sync::watch;

use crate::cluster::codec::pid_bytes;
use crate::cluster::leadership::claim::{self, ClaimChanges, ClaimEvent, Claims};
use crate::cluster::leadership::kv::encoded;
use crate::cluster::leadership::replica::{self, Changed};
use crate::cluster::leadership::{LeadershipError, Shared, Token, unexpected};
use crate::term::name::Name;
use crate::term::typed;
use crate::util::time::deadline_in;

/// Strong names, on which the cluster agrees. Unlike a name of [`Registry`](crate::Registry), a strong name has at most one
/// process at every instant, also while the cluster is split. To register one, the node must reach a majority of the voters.
/// Clones use the same names.
///
/// ```no_run
/// # async fn own(node: tiebeam_node::Node, cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// let names = cluster.registry().strong();
/// let ledger = node.spawn_anonymous()?;
/// let token = names.register("ledger", ledger.pid()).await?;
/// assert_eq!(names.whereis("ledger").as_ref(), Some(ledger.pid()));
/// # Ok(())
/// # }
/// ```
///
/// A name is removed when its process ends, when it is unregistered, and when its node is gone for longer than a session
/// ([`ClusterConfig::session`](crate::ClusterConfig::session)). A process that loses its name gets the message
/// `{tiebeam, Cluster, {lost, name, Name, Token}}` before another process can have it.
///
/// When the cluster's process on a node ends by a kill or a panic, the names of that node are free only when the session is over.
/// [`StrongNames::register`] waits for that on the same node, with a [timeout](StrongNames::timeout) that is long enough.
#[derive(Clone)]
pub struct StrongNames {
    shared: Shared,
}

impl StrongNames {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns a handle to the same names whose calls wait at most this long. The default is five seconds.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        let mut made = self.clone();
        made.shared.timeout = timeout;
        made
    }

    /// Registers a process of this node under a name until the process ends, and returns the fencing token. Fails with
    /// [`LeadershipError::Held`] if another process has the name.
    ///
    /// # Cancel safety
    /// Once polled, the process may be registered even if the future is dropped.
    pub async fn register(
        &self,
        name: impl Into<Name>,
        pid: &Pid,
    ) -> Result<Token, LeadershipError> {
        self.claim(name.into(), pid, &Term::atom("nil")).await
    }

    /// Registers a process with metadata that all nodes see; see [`StrongNames::register`]. If the process has the name already, it gets
    /// the new metadata, and the token stays the same.
    ///
    /// # Cancel safety
    /// See [`StrongNames::register`].
    pub async fn register_with<T: Serialize + ?Sized>(
        &self,
        name: impl Into<Name>,
        pid: &Pid,
        meta: &T,
    ) -> Result<Token, LeadershipError> {
        self.claim(name.into(), pid, meta).await
    }

    async fn claim<T: Serialize + ?Sized>(
        &self,
        name: Name,
        pid: &Pid,
        meta: &T,
    ) -> Result<Token, LeadershipError> {
        name.check().map_err(LeadershipError::Name)?;
        if pid.node != *self.shared.node.name() {
            return Err(LeadershipError::Elsewhere { pid: pid.clone() });
        }
        if !self.shared.node.is_process_alive(pid) {
            return Err(LeadershipError::NoProcess);
        }
        let value = encoded(&(pid, meta))?;
        let command = Command::Acquire {
            kind: Kind::Name,
            name: name.bytes().to_vec(),
            value: Arc::clone(&value),
            ttl: None,
            pid: pid_bytes(pid),
            wait: false,
        };
        let deadline = deadline_in(self.shared.timeout);
        loop {
            let shared = claim::until(&self.shared, deadline);
            let answer = claim::acquire(&shared, Kind::Name, &name, command.clone()).await;
            let token = match &answer {
                Err(LeadershipError::Held {
                    by: Some(holder),
                    token,
                }) if holder == pid => *token,
                _ => return answer.map(Token),
            };
            let update = Command::Update {
                kind: Kind::Name,
                name: name.bytes().to_vec(),
                token: token.0,
                value: Arc::clone(&value),
            };
            match claim::until(&self.shared, deadline).done(update).await {
                // The cluster's process on this node got the name in an earlier session. The claim ends with that, and cannot be kept.
                Err(LeadershipError::NotHeld) => {}
                updated => return updated.map(|_| token),
            }
            if !claim::freed(&self.shared, Kind::Name, &name, token, deadline).await {
                return answer.map(Token);
            }
        }
    }

    /// Unregisters a name from its process, which is one of this node. The token is that of its registration.
    ///
    /// # Errors
    /// [`LeadershipError::NotHeld`]: the process had lost the name already.
    ///
    /// # Cancel safety
    /// Once polled, the name may be unregistered even if the future is dropped.
    pub async fn unregister(
        &self,
        name: impl Into<Name>,
        token: Token,
    ) -> Result<(), LeadershipError> {
        let name = name.into();
        name.check().map_err(LeadershipError::Name)?;
        let command = Command::Release {
            kind: Kind::Name,
            name: name.bytes().to_vec(),
            token: token.0,
        };
        self.shared.done(command).await.map(drop)
    }

    /// Replaces the metadata of a name whose process is one of this node. The process keeps the name throughout, and the
    /// token stays the same.
    ///
    /// # Errors
    /// [`LeadershipError::NotHeld`]: nobody has the name, as far as this node knows, or the process lost it in the meantime.
    /// [`LeadershipError::Elsewhere`]: a process of another node has it.
    ///
    /// # Cancel safety
    /// Once polled, the metadata may be replaced even if the future is dropped.
    pub async fn update_meta<T: Serialize + ?Sized>(
        &self,
        name: impl Into<Name>,
        meta: &T,
    ) -> Result<(), LeadershipError> {
        let name = name.into();
        name.check().map_err(LeadershipError::Name)?;
        let found = self.lookup(&name).ok_or(LeadershipError::NotHeld)?;
        if found.pid.node != *self.shared.node.name() {
            return Err(LeadershipError::Elsewhere { pid: found.pid });
        }
        let command = Command::Update {
            kind: Kind::Name,
            name: name.bytes().to_vec(),
            token: found.token.0,
            value: encoded(&(&found.pid, meta))?,
        };
        self.shared.done(command).await.map(drop)
    }

    /// Waits until a process has this name, and returns it; `None` if nobody has the name after `timeout`. Returns at once
    /// if the name is registered already.
    ///
    /// # Errors
    /// [`LeadershipError::Ended`]: the cluster's process on this node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn await_name(
        &self,
        name: impl Into<Name>,
        timeout: Duration,
    ) -> Result<Option<StrongRegistration>, LeadershipError> {
        let name = name.into();
        name.check().map_err(LeadershipError::Name)?;
        // The subscription begins before the first look, so that no change is missed.
        let mut changes = Claims::new(self.shared.clone(), Kind::Name).changes();
        let found = async {
            loop {
                if let Some(found) = self.lookup(&name) {
                    return Ok(Some(found));
                }
                if !changes.changed().await {
                    return Err(LeadershipError::Ended);
                }
            }
        };
        tokio::time::timeout(timeout, found)
            .await
            .unwrap_or(Ok(None))
    }

    /// Subscribes to changes of strong names: each name that is registered, gets new metadata, or is removed, in the order
    /// in which the cluster agreed on it.
    pub fn subscribe(&self) -> StrongEvents {
        StrongEvents {
            changes: Claims::new(self.shared.clone(), Kind::Name).changes(),
            stopped: self.shared.replica.stopped.subscribe(),
        }
    }

    /// Returns the process that has a name, as far as this node knows. Reads a local table and never waits.
    pub fn whereis(&self, name: impl Into<Name>) -> Option<Pid> {
        self.lookup(name).map(|found| found.pid)
    }

    /// Returns the process that has a name, with its metadata and token, as far as this node knows. Reads a local table and
    /// never waits.
    pub fn lookup(&self, name: impl Into<Name>) -> Option<StrongRegistration> {
        let claim = self.shared.replica.claim(Kind::Name, name.into().bytes())?;
        let found = StrongRegistration::of(claim.token, &claim.value)?;
        (!self.shared.has_ended(&found.pid)).then_some(found)
    }

    /// Asks the leader which process has a name now; `None` if nobody has it.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn holder(
        &self,
        name: impl Into<Name>,
    ) -> Result<Option<StrongRegistration>, LeadershipError> {
        let name = name.into();
        name.check().map_err(LeadershipError::Name)?;
        let command = Command::Holder {
            kind: Kind::Name,
            name: name.bytes().to_vec(),
            read: Read::Linear,
        };
        match self.shared.ask(command).await? {
            Answer::Holder(holding) => {
                Ok(holding
                    .and_then(|holding| StrongRegistration::of(holding.token, &holding.value)))
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Returns all strong names, as far as this node knows. Reads the whole local table and never waits.
    pub fn names(&self) -> Vec<Name> {
        let claims = self.shared.replica.claims().into_iter();
        let names = claims.filter(|((kind, _), _)| *kind == Kind::Name);
        names.map(|((_, name), _)| Name::of(&name)).collect()
    }
}

impl fmt::Debug for StrongNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StrongNames").finish_non_exhaustive()
    }
}

/// A change of a strong name, as [`StrongEvents::recv`] returns it. Look-ups show the change already.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum StrongEvent {
    /// A process got the name.
    Registered {
        /// The name.
        name: Name,
        /// Its process, with its metadata and token.
        registration: StrongRegistration,
    },
    /// The name has new metadata.
    Updated {
        /// The name.
        name: Name,
        /// Its process, with its metadata and token.
        registration: StrongRegistration,
    },
    /// The process no longer has the name: it gave the name back or ended, or its node is gone for longer than a session.
    Unregistered {
        /// The name.
        name: Name,
        /// The process that had it, with its metadata and token.
        registration: StrongRegistration,
    },
    /// The subscriber was so slow that this many changes were dropped; look-ups have the present state.
    Missed(u64),
}

/// A subscription to changes of strong names, made by [`StrongNames::subscribe`].
pub struct StrongEvents {
    changes: ClaimChanges,
    /// Why this node takes no part in the group any more.
    stopped: watch::Receiver<Option<Stopped>>,
}

impl StrongEvents {
    /// Waits for the next event, and returns it; `None` when this node hears of no more changes: it has left the cluster, its disk
    /// failed, or the cluster's process has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<StrongEvent> {
        loop {
            let told = tokio::select! {
                biased;
                told = self.changes.next() => told?,
                _ = self.stopped.wait_for(Option::is_some) => return None,
            };
            let change = match told {
                ClaimEvent::Changed(change) => change,
                ClaimEvent::Missed(count) => return Some(StrongEvent::Missed(count)),
            };
            let name = Name::of(&change.name);
            let claim = change.claim;
            // Another node may have written a value that does not name a process.
            let Some(registration) = StrongRegistration::of(claim.token, &claim.value) else {
                continue;
            };
            return Some(match change.what {
                Changed::Claimed => StrongEvent::Registered { name, registration },
                Changed::Updated => StrongEvent::Updated { name, registration },
                Changed::Freed => StrongEvent::Unregistered { name, registration },
            });
        }
    }
}

impl fmt::Debug for StrongEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StrongEvents").finish_non_exhaustive()
    }
}

/// The process that has a strong name.
#[derive(Debug, Clone, PartialEq)]
pub struct StrongRegistration {
    /// The process.
    pub pid: Pid,
    /// The token of its registration.
    pub token: Token,
    meta: Term,
}

impl StrongRegistration {
    fn of(token: u64, value: &[u8]) -> Option<Self> {
        let (pid, meta) = replica::holder(value)?;
        let token = Token(token);
        Some(Self { pid, token, meta })
    }

    /// Returns the metadata as a Rust value.
    ///
    /// # Errors
    /// The value has another type.
    pub fn meta<T: DeserializeOwned>(&self) -> Result<T, typed::Error> {
        typed::from_term(&self.meta)
    }

    /// Returns the metadata as a term.
    pub fn meta_term(&self) -> &Term {
        &self.meta
    }
}
