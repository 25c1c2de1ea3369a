//! The locks of a cluster, for Rust programs.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use tiebeam_core::leadership::group::{Answer, Command, Read};
use tiebeam_core::leadership::machine::{Claim, Kind};
use tiebeam_wire::Pid;

use crate::cluster::leadership::claim::{ClaimGuard, Claims};
use crate::cluster::leadership::{LeadershipError, Shared, Token, replica, unexpected};
use crate::term::name::Name;

/// Distributed locks: the cluster agrees that each lock has at most one holder at a time. Clones use the same locks.
///
/// ```no_run
/// # async fn bill(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// let locks = cluster.locks();
/// let mut lock = locks.acquire("billing", Some(Duration::from_secs(10))).await?;
/// let token = lock.token(); // goes with every effect: who comes later has a greater one
/// tokio::select! {
///     () = async { /* the work */ } => lock.release().await?,
///     () = lock.lost() => println!("stopped: somebody else may have it now"),
/// }
/// # Ok(())
/// # }
/// ```
///
/// # When a lock is free
///
/// A lock becomes free when its guard is dropped, when its time is over, or when its node is gone for longer than a session
/// ([`ClusterConfig::session`](crate::ClusterConfig::session)). A node that cannot reach the leader tells its guards that
/// they are lost before another node can get their locks, if the clocks of the two nodes run at the same rate. A program
/// that is paused does not notice this in time. Work that must never be done twice should therefore compare tokens.
#[derive(Clone)]
pub struct Locks {
    shared: Shared,
}

impl Locks {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns a handle to the same locks whose calls wait at most this long. The default is five seconds.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        let mut made = self.clone();
        made.shared.timeout = timeout;
        made
    }

    /// Waits until a lock is free, and acquires it. The lock is held for as long as the guard lives, or for `ttl` (half a
    /// second to 18 hours) unless it is renewed. Waiting callers do not always get the lock in the order in which they came.
    ///
    /// # Cancel safety
    /// Dropping the future gives the lock back if it was granted meanwhile.
    pub async fn acquire(
        &self,
        name: impl Into<Name>,
        ttl: Option<Duration>,
    ) -> Result<LockGuard, LeadershipError> {
        self.take(name.into(), ttl, true).await
    }

    /// Acquires a lock if it is free, and otherwise fails at once with [`LeadershipError::Held`]; see [`Locks::acquire`]. If the holder
    /// was a task of this node that has just ended, this first waits until the cluster knows that, for at most half a second.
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
        let claims = Claims::new(self.shared.clone(), Kind::Lock);
        let timeout = self.shared.timeout;
        let claim = ClaimGuard::acquire(claims, name, None, ttl, wait, timeout).await?;
        Ok(LockGuard { claim, timeout })
    }

    /// Runs `work` while it holds a lock, and then gives the lock back. If the lock is lost, `work` is cancelled at its next
    /// `await`.
    ///
    /// # Errors
    /// [`LeadershipError::Lost`]: the work was cancelled. After all other errors it was not started.
    ///
    /// # Cancel safety
    /// If the future is dropped, `work` is dropped with it, and the lock is given back.
    pub async fn with<T, F: Future<Output = T>>(
        &self,
        name: impl Into<Name>,
        ttl: Option<Duration>,
        work: impl FnOnce(Token) -> F,
    ) -> Result<T, LeadershipError> {
        let mut lock = self.acquire(name, ttl).await?;
        let done = tokio::select! {
            // Work that ended in time counts, even if the lock is lost at the same moment.
            biased;
            done = work(lock.token()) => done,
            () = lock.lost() => return Err(LeadershipError::Lost),
        };
        // The release is awaited so that the next holder need not wait longer. If it fails, the work is still done.
        let _ = lock.release().await;
        Ok(done)
    }

    /// Asks the leader who holds a lock, and under which token. Returns `None` if the lock is free.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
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
        match self.shared.ask(command).await? {
            Answer::Holder(holding) => Ok(holding.map(|holding| LockHolder {
                name,
                pid: replica::holder(&holding.value).map(|(pid, _)| pid),
                token: Token(holding.token),
            })),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns all locks that are held, as this node knows them. Reads a local table and never waits.
    pub fn held(&self) -> Vec<LockHolder> {
        let claims = self.shared.replica.claims().into_iter();
        let locks = claims.filter(|((kind, _), _)| *kind == Kind::Lock);
        let holder = |((_, name), claim): ((Kind, Vec<u8>), Claim)| LockHolder {
            name: Name::of(&name),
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
    /// The process that holds it; `None` if its node did not name one.
    pub pid: Option<Pid>,
    /// The fencing token under which it is held.
    pub token: Token,
}

/// A lock that this program holds, until it is dropped or lost.
#[must_use = "the lock is given back when this is dropped"]
pub struct LockGuard {
    claim: ClaimGuard,
    timeout: Duration,
}

impl LockGuard {
    /// Returns the fencing token of the lock: each later holder has a greater one.
    pub fn token(&self) -> Token {
        self.claim.token()
    }

    /// Returns the name of the lock.
    pub fn name(&self) -> &Name {
        self.claim.name()
    }

    /// Waits until the lock is lost. That does not happen while the node reaches the leader and the time of the lock is not
    /// over. Work that the lock protects must stop when this returns.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn lost(&mut self) {
        self.claim.lost().await;
    }

    /// Returns whether the lock is still held, as far as this guard was told. Never waits.
    pub fn is_held(&mut self) -> bool {
        self.claim.is_held()
    }

    /// Extends the lock: it is held for `ttl` from now on.
    ///
    /// # Errors
    /// [`LeadershipError::NotHeld`]: the lock is lost.
    ///
    /// # Cancel safety
    /// Once polled, the lock may be renewed even if the future is dropped.
    pub async fn renew(&self, ttl: Duration) -> Result<(), LeadershipError> {
        self.claim.renew(ttl).await
    }

    /// Gives the lock back, and returns when it is free. Dropping the guard also gives it back, a moment later.
    ///
    /// # Errors
    /// [`LeadershipError::NotHeld`]: the lock was lost before. After any other error the node keeps trying to give it back.
    ///
    /// # Cancel safety
    /// The lock is given back even if the future is dropped.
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
