//! The Rust API for distributed locks.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use tiebeam_core::raft::fsm::{Claim, Kind};
use tiebeam_core::raft::group::{Answer, Command, Read};
use tiebeam_wire::Pid;

use crate::cluster::raft::claim::{ClaimGuard, Claims};
use crate::cluster::raft::{LeadershipError, Shared, Token, replica, unexpected};
use crate::term::name::Name;
use crate::util::paused_clock::pace;

/// Distributed locks, granted through Raft to at most one holder at a time. Clones share the same
/// locks.
///
/// Prefer [`Locks::with`], which cancels the work if the lock is lost:
///
/// ```no_run
/// # async fn bill(cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// async fn send_invoices(token: tiebeam_node::Token) {
///     println!("billing with the fencing token {token}");
/// }
///
/// cluster.locks().with("billing", None, send_invoices).await?;
/// # Ok(())
/// # }
/// ```
///
/// After [`Locks::acquire`], you must watch the guard and stop the work yourself:
///
/// ```no_run
/// # async fn bill(cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let locks = cluster.locks();
/// let mut lock = locks.acquire("billing", Some(Duration::from_secs(10))).await?;
/// let token = lock.token(); // attach to every side effect; later holders get a higher token
/// tokio::select! {
///     biased; // check the lock before each poll of the work
///     () = lock.lost() => println!("lock lost, work cancelled"),
///     () = async { /* the work */ } => lock.release().await?,
/// }
/// # Ok(())
/// # }
/// ```
///
/// Names that differ only by atoms in place of strings are one lock: `"billing"` excludes Elixir's
/// `:billing`, and `("account", 7)` excludes `{:account, 7}`.
///
/// # Release and expiry
///
/// A lock is released when its guard is dropped, its TTL expires, or its node's session expires
/// ([`ClusterConfig::session`](crate::ClusterConfig::session)). A node that cannot reach the leader
/// notifies its guards of the loss before another node can acquire their locks, provided that both
/// clocks run at the same rate. A paused application does not notice in time, so work that must
/// never run twice should check fencing tokens.
#[derive(Clone)]
pub struct Locks {
    shared: Shared,
}

impl Locks {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns a handle to the same locks with this call timeout. Defaults to five seconds.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        let mut handle = self.clone();
        handle.shared.timeout = timeout;
        handle
    }

    /// Acquires a lock, waiting up to the handle's [`timeout`](Self::timeout) until it is free: five
    /// seconds by default. The lock is held until the guard is dropped, or until `ttl` expires
    /// without renewal. A TTL below 500 ms or above 18 hours is [`LeadershipError::Refused`].
    ///
    /// Waiters are not guaranteed FIFO order, but nodes take turns: after a release, a node's
    /// waiters leave the lock for up to 50 ms (250 ms on a WAN) to nodes that have asked for it.
    ///
    /// # Errors
    /// [`LeadershipError::Held`] if others have held the lock until the timeout. To wait longer,
    /// use `locks.timeout(limit).acquire(..)`.
    ///
    /// # Cancel safety
    /// Dropping the future releases the lock if it was granted meanwhile.
    pub async fn acquire(
        &self,
        name: impl Into<Name>,
        ttl: Option<Duration>,
    ) -> Result<LockGuard, LeadershipError> {
        self.take(name.into(), ttl, true).await
    }

    /// Like [`Locks::acquire`], but fails immediately with [`LeadershipError::Held`] if the lock is
    /// held. If the holder is a local task that has just exited, first waits up to 500 ms for the
    /// release to commit.
    ///
    /// # Cancel safety
    /// See [`Locks::acquire`].
    pub async fn try_acquire(
        &self,
        name: impl Into<Name>,
        ttl: Option<Duration>,
    ) -> Result<LockGuard, LeadershipError> {
        self.take(name.into(), ttl, false).await
    }

    async fn take(
        &self,
        name: Name,
        ttl: Option<Duration>,
        wait: bool,
    ) -> Result<LockGuard, LeadershipError> {
        let _pace = pace();
        let claims = Claims::new(self.shared.clone(), Kind::Lock);
        let timeout = self.shared.timeout;
        let claim = ClaimGuard::acquire(claims, name, None, ttl, wait, timeout).await?;
        Ok(LockGuard { claim, timeout })
    }

    /// [Acquires](Self::acquire) a lock, runs `work`, and releases the lock.
    ///
    /// The lock is checked before each poll of `work`, which is dropped if it was lost. Work must
    /// yield for that. A Tokio channel or socket that is always ready yields only every 128
    /// operations, so call [`tokio::task::yield_now`] between slow items.
    ///
    /// # Errors
    /// [`LeadershipError::Lost`] means that the work was cancelled. After any other error, it was
    /// not started.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases the lock.
    pub async fn with<T, F: Future<Output = T>>(
        &self,
        name: impl Into<Name>,
        ttl: Option<Duration>,
        work: impl FnOnce(Token) -> F,
    ) -> Result<T, LeadershipError> {
        let mut lock = self.acquire(name, ttl).await?;
        let token = lock.token();
        let done = tokio::select! {
            biased;
            () = lock.lost() => return Err(LeadershipError::Lost),
            done = async { work(token).await } => done,
        };
        // Await the release so that the next holder is not delayed. A failure does not affect the
        // result.
        let _ = lock.release().await;
        Ok(done)
    }

    /// Queries the leader for a lock's holder and token. Returns `None` if the lock is free.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn holder(
        &self,
        name: impl Into<Name>,
    ) -> Result<Option<LockHolder>, LeadershipError> {
        let name = name.into();
        name.check().map_err(LeadershipError::Name)?;
        let command = Command::Holder {
            kind: Kind::Lock,
            name: name.bytes().to_vec(),
            read: Read::Linear,
        };
        match self.shared.request(command).await? {
            Answer::Holder(holder) => Ok(holder.map(|holder| LockHolder {
                name: Name::from_bytes_unchecked(&holder.name),
                pid: replica::holder(&holder.value).map(|(pid, _)| pid),
                token: Token(holder.token),
            })),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns all held locks known to this node. Reads a local table without blocking.
    pub fn held(&self) -> Vec<LockHolder> {
        let locks = self.shared.replica.claims_of(Kind::Lock).into_iter();
        let holder = |(name, claim): (Name, Claim)| LockHolder {
            name,
            pid: replica::holder(&claim.value).map(|(pid, _)| pid),
            token: Token(claim.token),
        };
        locks.map(holder).collect()
    }
}

impl fmt::Debug for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locks").finish_non_exhaustive()
    }
}

/// The holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockHolder {
    /// The name of the lock.
    pub name: Name,
    /// The holding process, or `None` if its node did not publish one.
    pub pid: Option<Pid>,
    /// The holder's fencing token.
    pub token: Token,
}

/// Holds a lock until the guard is dropped or the lock is lost.
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    claim: ClaimGuard,
    timeout: Duration,
}

impl LockGuard {
    /// Returns the fencing token. Each later holder gets a higher one.
    pub fn token(&self) -> Token {
        self.claim.token()
    }

    /// Returns the name of the lock.
    pub fn name(&self) -> &Name {
        self.claim.name()
    }

    /// Waits until the lock is lost, at which point the protected work must stop. The lock is not
    /// lost while the node can reach the leader and the TTL has not expired.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&mut self) {
        self.claim.lost().await;
    }

    /// Returns whether the lock is still held. Reads a local table and the clock without blocking.
    pub fn is_held(&self) -> bool {
        self.claim.is_held()
    }

    /// Renews the lock for `ttl` from now.
    ///
    /// # Errors
    /// [`LeadershipError::NotHeld`] if the lock was lost.
    ///
    /// # Cancel safety
    /// Once polled, the lock may be renewed even if the future is dropped.
    pub async fn renew(&self, ttl: Duration) -> Result<(), LeadershipError> {
        self.claim.renew(ttl).await
    }

    /// Releases the lock and waits until it is free. Dropping the guard releases it asynchronously.
    ///
    /// # Errors
    /// [`LeadershipError::NotHeld`] if the lock was already lost. After any other error, the node
    /// keeps retrying the release.
    ///
    /// # Cancel safety
    /// The lock is released even if the future is dropped.
    pub async fn release(self) -> Result<(), LeadershipError> {
        self.claim.release(self.timeout).await
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("name", self.name())
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}
