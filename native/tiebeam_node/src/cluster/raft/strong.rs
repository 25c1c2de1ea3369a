//! Strong names, which never have more than one holder.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{Answer, Command, Read, RequestOptions, Retention, Stopped};
use tiebeam_core::registry::OnConflict;
use tiebeam_wire::{Pid, Term};
use tokio::sync::watch;

use crate::cluster::codec::pid_bytes;
use crate::cluster::raft::claim::{self, ClaimChanges, ClaimEvent, Claims};
use crate::cluster::raft::kv::encoded;
use crate::cluster::raft::replica::{self, Changed};
use crate::cluster::raft::{LeadershipError, Shared, Token, unexpected};
use crate::cluster::similar_name::warn_of_similar;
use crate::node::Node;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::log::warn;
use crate::util::paused_clock::pace;
use crate::util::stream::{Source, SourceStream, impl_stream};
use crate::util::time::deadline_in;

/// Delay between the attempts of a registration that waits for the boot.
const BOOT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The bootstrap may wait for a rollback, and the rollback for the boot that a strong name blocks.
const BOOT_REMEDIES: &str = "\
    For a rollback to end, start the endpoint first, and take strong names and locks only after \
    the boot. If discovery lists nodes that never start Tiebeam, use a DNS name that lists only \
    the nodes that run it. Or set down_node_timeout, at the risk of an empty Raft group";

/// Strongly consistent names, granted through Raft. Unlike a [`Registry`](crate::Registry) name, a
/// strong name never has more than one holder, even during a netsplit. Registration requires a
/// quorum. Clones share the same names.
///
/// ```no_run
/// # async fn own(node: tiebeam_node::Node, cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// let names = cluster.registry().strong();
/// let ledger = node.spawn_anonymous()?;
/// let token = names.register("ledger", ledger.pid()).await?;
/// assert_eq!(names.whereis("ledger").as_ref(), Some(ledger.pid()));
/// # Ok(())
/// # }
/// ```
///
/// A name is removed when its process exits, when it is unregistered, or when its node's session
/// expires ([`ClusterConfig::session`](crate::ClusterConfig::session)). It returns to its holder
/// with the quorum, unless another process has held it meanwhile; see [`StrongNames::on_conflict`].
///
/// If a node's cluster server is killed or panics, its names stay held until the session expires.
/// On the same node, [`StrongNames::register`] waits for that, given a long enough
/// [timeout](StrongNames::timeout).
#[derive(Clone)]
pub struct StrongNames {
    shared: Shared,
    on_conflict: Option<OnConflict>,
    awaits_boot: bool,
}

impl StrongNames {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self {
            shared,
            on_conflict: None,
            awaits_boot: true,
        }
    }

    pub(in crate::cluster) fn node(&self) -> &Node {
        &self.shared.node
    }

    /// Returns a handle whose registrations treat their process like this when the node's lease
    /// runs out:
    ///
    /// - `Notify` (the default for [`register`](Self::register)) and `Standby`: it receives
    ///   `{tiebeam, Cluster, {lost, name, Name, Token}}` before another process can acquire the
    ///   name, and `{tiebeam, Cluster, {resumed, name, Name, Token}}` if it gets the name back.
    /// - `Exit` (the default for a [supervised child](crate::ChildSpec::registered_strong)): it is
    ///   suspended at its next `await`, or in [`Process::recv`](crate::Process::recv) if the node
    ///   does not run its task. It continues if it gets the name back. Otherwise it exits with
    ///   `{shutdown, {name_conflict, Name, nil}}`, even if it traps exits. A supervisor does not
    ///   count that toward its restart intensity.
    #[must_use]
    pub fn on_conflict(&self, on_conflict: OnConflict) -> Self {
        Self {
            on_conflict: Some(on_conflict),
            ..self.clone()
        }
    }

    /// Returns a handle with this conflict policy, unless it has one.
    pub(in crate::cluster) fn or_on_conflict(&self, default: OnConflict) -> Self {
        self.on_conflict(self.on_conflict.unwrap_or(default))
    }

    /// Returns a handle to the same names with this call timeout. Defaults to five seconds, which a
    /// registration [exceeds during a boot](StrongNames::register).
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        let mut handle = self.clone();
        (handle.shared.timeout, handle.awaits_boot) = (timeout, false);
        handle
    }

    /// Registers a local process under a name until it exits, and returns the fencing token. Fails
    /// with [`LeadershipError::Held`] if another process holds the name.
    ///
    /// Until this node has joined the Raft group, this waits for the other voters, unless the
    /// handle has a [timeout](StrongNames::timeout). Start discovery first.
    ///
    /// When two Raft groups merge, a name of the prevailing group keeps its holder and its token,
    /// which may be lower than that of a holder in the other group. Unregister and register it for
    /// a higher one.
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

    /// Like [`StrongNames::register`], with metadata visible to all nodes. If the process already
    /// holds the name, replaces the metadata and keeps the token.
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
        let guards = &self.shared.replica.name_guards;
        if self.on_conflict == Some(OnConflict::Exit) {
            guards.add(&self.shared, pid, name.bytes());
        } else {
            guards.remove(pid, name.bytes(), true);
        }
        let result = self.acquire_after_boot(&name, pid, value).await;
        match &result {
            Ok(token) => drop(guards.granted(&pid_bytes(pid), name.bytes(), token.0)),
            // The driver reports no exit for a process that it never monitored.
            Err(LeadershipError::NoProcess) => guards.exited(&pid_bytes(pid)),
            Err(_) => guards.remove(pid, name.bytes(), false),
        }
        result
    }

    /// The nodes of a cluster boot at different times, and a failed start would fail the boot.
    async fn acquire_after_boot(
        &self,
        name: &Name,
        pid: &Pid,
        value: Arc<[u8]>,
    ) -> Result<Token, LeadershipError> {
        use LeadershipError::{NoQuorum, NotFounded, Unknown};
        let mut has_warned = false;
        loop {
            let may_wait = self.awaits_boot && !self.shared.replica.has_booted.load(Relaxed);
            match self.acquire(name, pid, Arc::clone(&value)).await {
                Err(error @ (NoQuorum | NotFounded(_) | Unknown)) if may_wait => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!(%name, "waiting to register a strong name: {error}. {BOOT_REMEDIES}");
                    }
                }
                result => return result,
            }
            let _pace = pace();
            tokio::time::sleep(BOOT_RETRY_DELAY).await;
        }
    }

    async fn acquire(
        &self,
        name: &Name,
        pid: &Pid,
        value: Arc<[u8]>,
    ) -> Result<Token, LeadershipError> {
        let retention = match self.on_conflict.unwrap_or_default() {
            OnConflict::Exit => Retention::Reacquire,
            OnConflict::Notify | OnConflict::Standby => Retention::Restore,
        };
        let command = Command::Acquire {
            kind: Kind::Name,
            name: name.bytes().to_vec(),
            value: Arc::clone(&value),
            ttl: None,
            pid: pid_bytes(pid),
            wait: false,
        };
        let _pace = pace();
        let deadline = deadline_in(self.shared.timeout);
        loop {
            let mut shared = claim::until(&self.shared, deadline);
            shared.options = Some(Box::new(RequestOptions::default().retained(retention)));
            let reply = claim::acquire(&shared, Kind::Name, name, command.clone()).await;
            let token = match &reply {
                Err(LeadershipError::Held {
                    by: Some(holder),
                    token,
                }) if holder == pid => *token,
                _ => return reply.map(Token),
            };
            let update = Command::Update {
                kind: Kind::Name,
                name: name.bytes().to_vec(),
                token: token.0,
                value: Arc::clone(&value),
            };
            match claim::until(&self.shared, deadline).done(update).await {
                // The name was acquired in an earlier session of this node. The claim expires with
                // that session and cannot be kept.
                Err(LeadershipError::NotHeld) => {}
                updated => return updated.map(|_| token),
            }
            if !claim::freed(&self.shared, Kind::Name, name, token, deadline).await {
                return reply.map(Token);
            }
        }
    }

    /// Unregisters a local process's name, given the token from its registration.
    ///
    /// # Errors
    /// [`LeadershipError::NotHeld`] if the process had already lost the name. It then does not get
    /// the name back.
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
        let guards = &self.shared.replica.name_guards;
        guards.released(self.whereis(&name).as_ref(), name.bytes(), token.0);
        let command = Command::Release {
            kind: Kind::Name,
            name: name.bytes().to_vec(),
            token: token.0,
        };
        self.shared.done(command).await.map(drop)
    }

    /// Replaces the metadata of a local process's name, without releasing the name or changing its
    /// token.
    ///
    /// # Errors
    /// - [`LeadershipError::NotHeld`]: the name is not in the local replica, or was lost meanwhile.
    /// - [`LeadershipError::Elsewhere`]: the holder is on another node.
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

    /// Waits for a name to be registered, returning immediately if it already is. Returns `None` on
    /// timeout.
    ///
    /// # Errors
    /// [`LeadershipError::Ended`] if the local cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn await_name(
        &self,
        name: impl Into<Name>,
        timeout: Duration,
    ) -> Result<Option<StrongRegistration>, LeadershipError> {
        let name = name.into();
        name.check().map_err(LeadershipError::Name)?;
        // Subscribe before the first lookup to avoid missing a change.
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
        let _pace = pace();
        tokio::time::timeout(timeout, found)
            .await
            .unwrap_or_else(|_| {
                warn_of_similar(&name, |other| self.lookup(other).is_some());
                Ok(None)
            })
    }

    /// Subscribes to registrations, metadata updates and removals of strong names, in commit order.
    pub fn subscribe(&self) -> StrongEvents {
        StrongEvents(SourceStream::from(StrongSource {
            changes: Claims::new(self.shared.clone(), Kind::Name).changes(),
            stopped: self.shared.replica.stopped.subscribe(),
        }))
    }

    /// Returns the last known holder of a name. Reads a local table without blocking.
    pub fn whereis(&self, name: impl Into<Name>) -> Option<Pid> {
        self.lookup(name).map(|found| found.pid)
    }

    /// Returns the last known holder of a name, with its metadata and token. Reads a local table
    /// without blocking.
    pub fn lookup(&self, name: impl Into<Name>) -> Option<StrongRegistration> {
        let claim = self.shared.replica.claim(Kind::Name, name.into().bytes())?;
        let found = StrongRegistration::decode(claim.token, &claim.value)?;
        (!self.shared.has_exited(&found.pid)).then_some(found)
    }

    /// Queries the leader for a name's current holder. Returns `None` if it is unregistered.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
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
        match self.shared.request(command).await? {
            Answer::Holder(holder) => Ok(holder
                .filter(|holder| *holder.name == **name.bytes())
                .and_then(|holder| StrongRegistration::decode(holder.token, &holder.value))),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns all strong names known to this node. Reads a local table without blocking.
    pub fn names(&self) -> Vec<Name> {
        let claims = self.shared.replica.claims_of(Kind::Name).into_iter();
        claims
            .map(|(name, _)| name)
            .filter(|name| self.lookup(name).is_some())
            .collect()
    }
}

impl fmt::Debug for StrongNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StrongNames").finish_non_exhaustive()
    }
}

/// A strong name change, returned by [`StrongEvents::recv`]. Lookups already reflect it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum StrongEvent {
    /// The name was registered.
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
    /// The name was unregistered, its process exited, or its node's session expired.
    Unregistered {
        /// The name.
        name: Name,
        /// The previous holder, with its metadata and token.
        registration: StrongRegistration,
    },
    /// The subscriber lagged, and this many changes were dropped. Lookups return the current state.
    ///
    /// The buffered events follow. If the subscriber lags again before it reads one, some or all of
    /// them are dropped and counted too, so that it catches up.
    Missed(u64),
}

/// A subscription to strong name changes, created by [`StrongNames::subscribe`].
#[derive(Debug)]
pub struct StrongEvents(SourceStream<StrongSource>);

impl StrongEvents {
    /// Receives the next event. Returns `None` once the node has left the cluster, its disk has
    /// failed, or the cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<StrongEvent> {
        self.0.recv().await
    }
}

impl_stream!(StrongEvents.0 => StrongEvent);

struct StrongSource {
    changes: ClaimChanges,
    /// Why the local Raft replica stopped, if it has.
    stopped: watch::Receiver<Option<Stopped>>,
}

impl Source for StrongSource {
    type Item = StrongEvent;

    async fn recv(&mut self) -> Option<StrongEvent> {
        loop {
            let change = tokio::select! {
                biased;
                change = self.changes.next() => change?,
                _ = self.stopped.wait_for(Option::is_some) => return None,
            };
            let change = match change {
                ClaimEvent::Changed(change) => change,
                ClaimEvent::Missed(count) => return Some(StrongEvent::Missed(count)),
            };
            let name = Name::from_bytes_unchecked(&change.name);
            let claim = change.claim;
            // Another node may have written a value that does not name a process.
            let Some(registration) = StrongRegistration::decode(claim.token, &claim.value) else {
                continue;
            };
            return Some(match change.change {
                Changed::Claimed => StrongEvent::Registered { name, registration },
                Changed::Updated => StrongEvent::Updated { name, registration },
                Changed::Freed => StrongEvent::Unregistered { name, registration },
            });
        }
    }
}

/// The holder of a strong name.
#[derive(Debug, Clone, PartialEq)]
pub struct StrongRegistration {
    /// The process.
    pub pid: Pid,
    /// The registration's fencing token.
    pub token: Token,
    meta: Term,
}

impl StrongRegistration {
    fn decode(token: u64, value: &[u8]) -> Option<Self> {
        let (pid, meta) = replica::holder(value)?;
        let token = Token(token);
        Some(Self { pid, token, meta })
    }

    /// Decodes the metadata.
    ///
    /// # Errors
    /// The metadata does not decode as `T`.
    pub fn meta<T: DeserializeOwned>(&self) -> Result<T, typed::Error> {
        typed::from_term(&self.meta)
    }

    /// Returns the metadata as a term.
    pub fn meta_term(&self) -> &Term {
        &self.meta
    }
}
