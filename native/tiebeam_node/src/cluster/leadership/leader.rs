//! The leader of a cluster, for Rust programs.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use tiebeam_core::NodeName;
use tiebeam_core::leadership::group::{Answer, Command, Led, Standing};
use tokio::sync::broadcast;

use crate::cluster::leadership::replica::{Lease, News};
use crate::cluster::leadership::{LeadershipError, Shared, Token, unexpected};

/// The elected leader of the cluster, which is one of its voters. Use this handle to see who leads, to do work only on the
/// leader, and to change the voters. Clones refer to the same group.
///
/// ```no_run
/// # async fn lead(cluster: tiebeam_node::ClusterHandle) -> Result<(), Box<dyn std::error::Error>> {
/// let leader = cluster.leader();
/// if let Some(token) = leader.is_leader() {
///     println!("this node leads, under token {token}");
/// }
/// let mut changes = leader.watch();
/// while let Some(change) = changes.recv().await {
///     println!("term {}: {:?}", change.term, change.leader);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # The leader, and the right to act as one
///
/// [`Leader::current`] returns the leader that this node has heard of, which may be old. [`Leader::is_leader`] is stricter:
/// while it returns a token here, it does so on no other node, because it checks a lease that a majority of the voters
/// confirmed. It reads the clock when it is called, and the caller acts on the result later. Work that must never be done
/// twice at once should therefore carry the token.
#[derive(Clone)]
pub struct Leader {
    shared: Shared,
}

impl Leader {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns a handle whose calls wait at most this long for other nodes. The default is five seconds.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        let shared = Shared {
            timeout,
            ..self.shared.clone()
        };
        Self { shared }
    }

    /// Returns the fencing token if this node leads, and no other node does; `None` otherwise. Reads a local table and the
    /// clock, and never waits.
    pub fn is_leader(&self) -> Option<Token> {
        self.held(*self.shared.replica.lease.borrow())
    }

    fn held(&self, lease: Lease) -> Option<Token> {
        // The table is read before the clock, so that the time that is compared is never too old.
        let until = lease.until?;
        (self.shared.clock.now() < until).then_some(Token(lease.term))
    }

    /// Returns the leader and its term, as far as this node knows. Reads a local table and never waits.
    pub fn current(&self) -> Option<(NodeName, u64)> {
        let led = self.shared.replica.led();
        Some((led.leader?, led.term))
    }

    /// Returns the latest term that this node knows. Reads a local table and never waits.
    pub fn term(&self) -> u64 {
        self.shared.replica.led().term
    }

    /// Hands leadership over to the voter `to`, or to the one that can take over first if `to` is `None`. Returns the new
    /// term when another node leads. If another node leads now, it is asked to step down.
    ///
    /// # Cancel safety
    /// Once polled, leadership is handed over even if the future is dropped, unless the request still waits for its turn.
    pub async fn step_down(&self, to: Option<&str>) -> Result<u64, LeadershipError> {
        let to = to.map(node_name).transpose()?;
        self.shared.done(Command::StepDown { to }).await
    }

    /// Subscribes to changes of the leader. The first value is the present leader, and comes at once; the others follow in
    /// the order of terms.
    pub fn watch(&self) -> LeaderChanges {
        // The subscription begins before the table is read, so that no change is missed.
        let receiver = self.shared.leaders.subscribe();
        LeaderChanges {
            shared: self.shared.clone(),
            receiver,
            told: None,
        }
    }

    /// Runs `work` only while this node leads. It is started if this node leads, and cancelled at its next `await` when the
    /// node no longer does. Its effects should carry the token.
    ///
    /// # Errors
    ///
    /// [`LeadershipError::NotLeader`]: the work was not started. [`LeadershipError::Lost`]: the work was cancelled.
    ///
    /// # Cancel safety
    /// If the future is dropped, `work` is dropped with it.
    pub async fn with_leadership<T, F: Future<Output = T>>(
        &self,
        work: impl FnOnce(Token) -> F,
    ) -> Result<T, LeadershipError> {
        let mut lease = self.shared.replica.lease.subscribe();
        let present = *lease.borrow_and_update();
        let Some(token) = self.held(present) else {
            let leader = self.shared.replica.led().leader;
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
        tokio::select! {
            // Work that ended in time counts, even if leadership is lost at the same moment.
            biased;
            done = work(token) => Ok(done),
            () = lost => Err(LeadershipError::Lost),
        }
    }

    // ---- members

    /// Returns the voters and the learners of the group, as far as this node knows. Reads a local table and never waits.
    pub fn composition(&self) -> (Vec<NodeName>, Vec<NodeName>) {
        let composition = self.shared.replica.composition.borrow();
        (composition.voters.clone(), composition.learners.clone())
    }

    /// Returns the members of the group and, if this node leads, whether it has heard of each of them lately. Every node says
    /// how much of the log it has itself.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn members(&self) -> Result<Vec<Standing>, LeadershipError> {
        match self.shared.ask(Command::Members).await? {
            Answer::Members(members) => Ok(members),
            other => Err(unexpected(&other)),
        }
    }

    /// Makes a node a voter as soon as it has the log. The node must run, and must be started with voters itself.
    ///
    /// # Cancel safety
    /// Once polled, the node becomes a voter even if the future is dropped, unless the request still waits for its turn.
    pub async fn add_voter(&self, node: &str) -> Result<(), LeadershipError> {
        let command = Command::AddVoter(node_name(node)?);
        self.shared.done(command).await.map(drop)
    }

    /// Removes a voter from the group. A voter that is gone for good counts in every majority until it is removed.
    ///
    /// # Cancel safety
    /// See [`Leader::add_voter`].
    pub async fn remove_voter(&self, node: &str) -> Result<(), LeadershipError> {
        let command = Command::RemoveVoter(node_name(node)?);
        self.shared.done(command).await.map(drop)
    }

    /// **Only after the majority of the voters is lost for good.** Founds the group anew with the data of this node, and
    /// this node as its only voter. Add other voters with [`Leader::add_voter`]. Data that this node had not heard of is
    /// lost, even if it was acknowledged. If the other voters are alive after all, there are two groups that refuse each
    /// other, with two leaders, and each lock may be held twice.
    ///
    /// # Cancel safety
    /// See [`Leader::add_voter`].
    pub async fn force_new_cluster(&self) -> Result<(), LeadershipError> {
        self.shared.done(Command::ForceNewGroup).await.map(drop)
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

/// A change of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderChange {
    /// The new leader, if there is one.
    pub leader: Option<NodeName>,
    /// The term, which never goes back.
    pub term: u64,
}

impl From<Led> for LeaderChange {
    fn from(Led { term, leader }: Led) -> Self {
        Self { leader, term }
    }
}

/// A subscription to changes of the leader, made by [`Leader::watch`].
pub struct LeaderChanges {
    shared: Shared,
    receiver: broadcast::Receiver<News>,
    /// The number of the latest change that the subscriber was told of.
    told: Option<u64>,
}

impl LeaderChanges {
    /// Returns the present leader at the first call, and afterwards waits for each change; `None` when the cluster's process
    /// on this node has ended. A subscriber that is so slow that it missed changes gets the present leader instead.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<LeaderChange> {
        loop {
            let present = || self.shared.replica.news.borrow().clone();
            let news = match self.told {
                None => present(),
                Some(_) => match self.receiver.recv().await {
                    Ok(news) => news,
                    Err(broadcast::error::RecvError::Lagged(_)) => present(),
                    Err(broadcast::error::RecvError::Closed) => return None,
                },
            };
            // A change that was read from the table may come again from the subscription.
            if self.told.is_none_or(|told| told < news.number) {
                self.told = Some(news.number);
                return Some(news.led.into());
            }
        }
    }
}

impl fmt::Debug for LeaderChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderChanges")
            .field("told", &self.told)
            .finish_non_exhaustive()
    }
}
