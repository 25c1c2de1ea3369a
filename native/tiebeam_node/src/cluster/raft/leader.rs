//! The Rust API for leader election and voter changes.

use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::raft::group::{Answer, Command, Led, Standing as RaftMemberStatus};
use tokio::sync::broadcast;

use crate::cluster::raft::replica::{LeaderUpdate, Lease};
use crate::cluster::raft::{LeadershipError, Shared, Token, unexpected};
use crate::node::process::while_valid;
use crate::util::publisher::Subscription;
use crate::util::stream::{Source, SourceStream, impl_stream};

/// A handle to the cluster's Raft leadership. Use it to find the leader (always a voter), run
/// leader-only work and change the voters. Clones refer to the same Raft group.
///
/// ```no_run
/// # async fn lead(cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// let leader = cluster.leader();
/// if let Some(token) = leader.is_leader() {
///     println!("this node is the leader, with token {token}");
/// }
/// let mut changes = leader.watch();
/// while let Some(change) = changes.recv().await {
///     println!("term {}: {:?}", change.term, change.leader);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Leader leases
///
/// [`Leader::current`] returns the last known leader, which may be stale. [`Leader::is_leader`] is
/// stricter: it checks a lease confirmed by a quorum, so it returns a token on at most one node at
/// a time. The lease can still expire between the check and the caller's action, so work that must
/// never run concurrently should carry the fencing token.
#[derive(Clone)]
pub struct Leader {
    shared: Shared,
}

impl Leader {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns a handle with this call timeout. Defaults to five seconds.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        let shared = Shared {
            timeout,
            ..self.shared.clone()
        };
        Self { shared }
    }

    /// Returns the fencing token if this node holds the leader lease, which excludes any other
    /// leader. Reads a local table and the clock without blocking.
    pub fn is_leader(&self) -> Option<Token> {
        self.held(*self.shared.replica.lease.borrow())
    }

    fn held(&self, lease: Lease) -> Option<Token> {
        // Read the lease before the clock, so that the comparison never uses a stale time.
        let until = lease.until?;
        (self.shared.clock.now() < until).then_some(Token(lease.term))
    }

    /// Returns the last known leader and its term. Reads a local table without blocking.
    pub fn current(&self) -> Option<(NodeName, u64)> {
        let leadership = self.shared.replica.leadership();
        Some((leadership.leader?, leadership.term))
    }

    /// Returns the latest known term. Reads a local table without blocking.
    pub fn term(&self) -> u64 {
        self.shared.replica.leadership().term
    }

    /// Transfers leadership to the voter `to`, or with `None` to the voter that can take over
    /// soonest. Returns the new term once another node leads. On a follower, the request is
    /// forwarded to the leader.
    ///
    /// # Cancel safety
    /// Once the request is enqueued, the transfer proceeds even if the future is dropped.
    #[doc(alias = "transfer_leadership")]
    pub async fn step_down(&self, to: Option<&str>) -> Result<u64, LeadershipError> {
        let to = to.map(node_name).transpose()?;
        self.shared.done(Command::StepDown { to }).await
    }

    /// Subscribes to leader changes. Yields the current leader immediately, then each change in
    /// term order.
    pub fn watch(&self) -> LeaderChanges {
        // Subscribe before reading the table to avoid missing a change.
        let receiver = self.shared.leaders.subscribe();
        LeaderChanges(SourceStream::from(LeaderSource {
            shared: self.shared.clone(),
            receiver,
            last_delivered: None,
        }))
    }

    /// Runs `work` while this node is the leader. The lease is checked before each poll, as in
    /// [`Locks::with`](crate::Locks::with). Side effects should carry the fencing token.
    ///
    /// # Errors
    /// - [`LeadershipError::NotLeader`]: the work was not started.
    /// - [`LeadershipError::Lost`]: the work was cancelled.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub async fn with_leadership<T, F: Future<Output = T>>(
        &self,
        work: impl FnOnce(Token) -> F,
    ) -> Result<T, LeadershipError> {
        let mut lease = self.shared.replica.lease.subscribe();
        let present = *lease.borrow_and_update();
        let Some(token) = self.held(present) else {
            let leader = self.shared.replica.leadership().leader;
            return Err(LeadershipError::NotLeader { leader });
        };
        let lost = async {
            loop {
                let present = *lease.borrow_and_update();
                let until = match present.until {
                    Some(until) if self.held(present) == Some(token) => until,
                    _ => return,
                };
                tokio::select! {
                    changed = lease.changed() => if changed.is_err() { return },
                    () = self.shared.clock.sleep_until(until) => {}
                }
            }
        };
        let work = pin!(work(token));
        let work = while_valid(|| self.is_leader() == Some(token), work);
        tokio::select! {
            biased;
            () = lost => Err(LeadershipError::Lost),
            done = work => done.ok_or(LeadershipError::Lost),
        }
    }

    // ---- members

    /// The zone of this node or of a connected Raft member, if it has one.
    pub(crate) fn zone(&self, node: &NodeName) -> Option<String> {
        self.shared.replica.zone(node)
    }

    /// Returns the last known voters and learners. Reads a local table without blocking.
    #[doc(alias = "voters")]
    pub fn composition(&self) -> (Vec<NodeName>, Vec<NodeName>) {
        let composition = self.shared.replica.composition.borrow();
        (composition.voters.clone(), composition.learners.clone())
    }

    /// Returns the members of the Raft group. On the leader, this includes whether each has
    /// responded recently. Every node reports its own log position.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn members(&self) -> Result<Vec<RaftMemberStatus>, LeadershipError> {
        match self.shared.request(Command::Members).await? {
            Answer::Members(members) => Ok(members),
            other => Err(unexpected(&other)),
        }
    }

    /// Promotes a node to voter once it has caught up with the log. The node must be running and
    /// have voters configured.
    ///
    /// # Cancel safety
    /// Once the request is enqueued, the change proceeds even if the future is dropped.
    pub async fn add_voter(&self, node: &str) -> Result<(), LeadershipError> {
        let command = Command::AddVoter(node_name(node)?);
        self.shared.done(command).await.map(drop)
    }

    /// Removes a voter from the Raft group. A permanently lost voter counts toward the quorum size
    /// until it is removed.
    ///
    /// # Cancel safety
    /// See [`Leader::add_voter`].
    pub async fn remove_voter(&self, node: &str) -> Result<(), LeadershipError> {
        let command = Command::RemoveVoter(node_name(node)?);
        self.shared.done(command).await.map(drop)
    }

    /// **Use only after quorum is permanently lost.** Bootstraps a new Raft group from this node's
    /// data, with this node as the only voter. Add more with [`Leader::add_voter`]. Writes that
    /// only the lost nodes had are lost, even if they were acknowledged. If those nodes are merely
    /// cut off, the result is a split brain: two groups, two leaders, and possibly two holders of
    /// each lock.
    ///
    /// On a node that still waits to bootstrap, this
    /// [ends the wait](crate::guide::bootstrap#ending-the-wait) and starts an empty Raft
    /// group, unless a connected node has data.
    ///
    /// # Errors
    /// [`LeadershipError::Unsafe`] names a node that still hears a leader, or a connected peer whose
    /// log is later or unknown. Force the group on that peer, or stop it.
    ///
    /// # Cancel safety
    /// See [`Leader::add_voter`].
    pub async fn force_new_cluster(&self) -> Result<(), LeadershipError> {
        self.shared.done(Command::ForceNewGroup).await.map(drop)
    }

    /// Raises all further fencing tokens above this node's clock, and so above those of a stray node
    /// that ran its own Raft group. Locks are lost, and singletons, rings and pools restart. Strong
    /// names and running children keep their tokens until they restart.
    ///
    /// # Cancel safety
    /// See [`Leader::add_voter`].
    pub async fn advance_tokens(&self) -> Result<(), LeadershipError> {
        self.shared.done(Command::AdvanceTokens).await.map(drop)
    }
}

pub(super) fn node_name(node: &str) -> Result<NodeName, LeadershipError> {
    NodeName::parse(node).map_err(LeadershipError::Node)
}

impl fmt::Debug for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leader")
            .field("current", &self.current())
            .finish_non_exhaustive()
    }
}

/// A leader change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderChange {
    /// The new leader, if there is one.
    pub leader: Option<NodeName>,
    /// The Raft term, which never decreases.
    pub term: u64,
}

impl From<Led> for LeaderChange {
    fn from(Led { term, leader }: Led) -> Self {
        Self { leader, term }
    }
}

/// A subscription to leader changes, created by [`Leader::watch`].
#[derive(Debug)]
pub struct LeaderChanges(SourceStream<LeaderSource>);

impl LeaderChanges {
    /// Returns the current leader on the first call, and then waits for each change. A subscriber
    /// that lags gets the current leader instead of the missed changes. Returns `None` once the
    /// local cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<LeaderChange> {
        self.0.recv().await
    }
}

impl_stream!(LeaderChanges.0 => LeaderChange);

struct LeaderSource {
    shared: Shared,
    receiver: Subscription<LeaderUpdate>,
    /// Sequence number of the last delivered change.
    last_delivered: Option<u64>,
}

impl Source for LeaderSource {
    type Item = LeaderChange;

    async fn recv(&mut self) -> Option<LeaderChange> {
        loop {
            let present = || self.shared.replica.leader_updates.borrow().clone();
            let update = match self.last_delivered {
                None => present(),
                Some(_) => match self.receiver.recv().await {
                    Ok(update) => update,
                    Err(broadcast::error::RecvError::Lagged(_)) => present(),
                    Err(broadcast::error::RecvError::Closed) => return None,
                },
            };
            // The subscription can repeat a change that was already read from the table.
            if self
                .last_delivered
                .is_none_or(|last_delivered| last_delivered < update.number)
            {
                self.last_delivered = Some(update.number);
                return Some(update.leadership.into());
            }
        }
    }
}
