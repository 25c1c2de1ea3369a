//! The checks that every host serves at `/serving`, `/health` and `/ready`, and the problems that
//! its status lists.

pub(crate) mod advice;
pub mod failing;
pub mod problems;
pub mod unreadable;
mod work_names;

pub use advice::Advice;
pub use work_names::WorkNames;

use alloc::vec::Vec;

use crate::raft::group::{Phase, Readiness};

/// Local health multiplier at which a node is unhealthy: it is missing messages or stalling.
const OVERLOADED_MULTIPLIER: u32 = 4;

/// The state of a node, from [`View::observation`](crate::View::observation).
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Observation {
    /// [`Health::multiplier`](crate::Health::multiplier).
    pub multiplier: u32,
    /// [`Health::minority`](crate::Health::minority).
    pub minority: bool,
    /// Whether this node is an alive member.
    pub is_member: bool,
    /// Number of alive members, including this node.
    pub alive: usize,
    /// Progress in joining the Raft group. `None` if no voters are configured.
    pub readiness: Option<Readiness>,
    /// Whether a leader is known.
    pub has_leader: bool,
    /// Whether that leader is an alive member, and still acts as one. A learner remembers its
    /// leader until the connection closes.
    pub is_leader_alive: bool,
    /// Whether this node is still joining, and a connected member of its Raft group says it leads.
    pub is_led_elsewhere: bool,
    /// Whether the local Raft replica has stopped.
    pub is_raft_stopped: bool,
    /// Whether a connected node belongs to a different Raft group.
    pub sees_foreign_group: bool,
    /// Whether that group has been working beside this node's for longer than a merge takes.
    pub is_split: bool,
    /// Whether calls to the witness fail.
    pub is_witness_unavailable: bool,
    /// Whether those calls have failed for so long that the work is suspended.
    pub awaits_witness: bool,
    /// Number of voters, or 0 if this node does not know them.
    pub voters: usize,
    /// [`Quorum::alive`](crate::raft::group::Quorum::alive).
    pub alive_voters: usize,
    /// Whether keys, locks and singletons have been unavailable for longer than an election takes,
    /// or a bootstrap. Without voters, whether this node has failed to join for that long.
    pub is_stalled: bool,
    /// [`View::accepts_traffic`](crate::View::accepts_traffic).
    pub accepts_traffic: bool,
    /// The phase of the application. A node that has left the cluster counts as stopping.
    pub phase: Phase,
    /// Whether a stored child fails, on any node, because its code is missing. Set by the host.
    pub has_missing_code: bool,
}

/// Why a node is unhealthy or not ready. Displays as a phrase that follows the node's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HealthError {
    /// The local cluster server has exited.
    #[error("has stopped participating in its cluster; check its log and restart it")]
    ClusterStopped,
    /// A kernel process that serves peers has exited.
    #[error("is not responding to other nodes; check its log and restart it")]
    Unresponsive,
    /// The node is on the minority side of a partition, without a leader.
    #[error("sees no majority of the last known members, and no leader")]
    Minority,
    /// The node misses messages or stalls.
    #[error("is overloaded, or its network is losing packets")]
    Overloaded,
    /// The local Raft replica has stopped.
    #[error("has stopped participating in its Raft group; see its log")]
    RaftStopped,
    /// A pool, ring, singleton, supervisor or state machine has failed and waits for its restart,
    /// or keeps failing soon after it.
    #[error("is waiting to restart its failed {0}; see its log")]
    WorkDown(WorkNames),
    /// The node's application or service is initializing.
    #[error("is starting")]
    Starting,
    /// The node is draining or leaving.
    #[error("is shutting down")]
    ShuttingDown,
    /// The node is not an alive member.
    #[error("is not a cluster member")]
    NotMember,
    /// Fewer members are alive than required.
    #[error("sees {alive} of {required} members")]
    TooFewMembers {
        /// Number of alive members.
        alive: usize,
        /// The required minimum.
        required: usize,
    },
    /// Two Raft groups have met, and this node's does not prevail.
    #[error("is connected to a node of a different Raft group; see its log")]
    ForeignGroup,
    /// The node is waiting to bootstrap and has no peer, or has no voters and misses a peer.
    #[error("cannot find or reach another member; see its log")]
    NoPeers,
    /// The node has peers, but they have not bootstrapped a Raft group.
    #[error("is waiting for a Raft group to be bootstrapped")]
    Bootstrapping,
    /// A leader is required, and none is known.
    #[error("knows of no leader")]
    NoLeader,
    /// The node has not reached its Raft role.
    #[error("is catching up with the Raft log, or waiting to become a voter or for its disk")]
    Joining,
    /// The node cannot bootstrap, join or work until its witness is available.
    #[error("is waiting for its witness; see its log")]
    WitnessUnavailable,
    /// Too many voters are down, although other members may have taken their places.
    #[error("sees no quorum of the voters, and no leader")]
    NoQuorum,
    /// Keys, locks and singletons are unavailable for another reason, which the status gives.
    #[error("cannot use its Raft group; see its status")]
    Unavailable,
    /// A supervised child is stored with a module, function or factory that its node lacks, or with
    /// a handoff state that this release cannot read.
    #[error(
        "sees stored children whose code is missing or cannot read their states; see its status, \
         and roll back"
    )]
    MissingCode,
    /// Two Raft groups are connected, and neither has yielded.
    #[error("sees two Raft groups working; follow \"Two groups\" in the Recovery guide")]
    TwoGroups,
    /// The handler of a Rust ring uses a lock that a panic has poisoned.
    #[error("has a poisoned lock in its {0}; check its log and restart it")]
    Poisoned(WorkNames),
    /// A partition or a child of these rings and supervisors, on any node, fails to start with its
    /// stored state. The status has the reason and the remedy.
    #[error("sees work that fails to start with its stored state, in {0}; see its status")]
    UnreadableState(WorkNames),
    /// A state machine on this node is down, or keeps crashing. The status has its error.
    #[error("has a state machine that does not run, {0}; see its status")]
    MachineDown(WorkNames),
}

impl Phase {
    /// Checks that the application is running.
    pub const fn check(self) -> Result<(), HealthError> {
        match self {
            Self::Starting => Err(HealthError::Starting),
            Self::Running => Ok(()),
            Self::Stopping => Err(HealthError::ShuttingDown),
        }
    }
}

impl Observation {
    /// Checks that the node should get traffic. Between its start and its shutdown, a node serves
    /// the requests that need no cluster, so no trouble of the cluster fails this check.
    pub fn check_serving(&self) -> Result<(), HealthError> {
        self.phase.check()?;
        match self.readiness {
            _ if self.accepts_traffic => Ok(()),
            Some(Readiness::Founding) => Err(self.bootstrap_error()),
            Some(Readiness::Joining) if self.awaits_witness => Err(HealthError::WitnessUnavailable),
            Some(Readiness::Joining) => Err(self.join_error()),
            Some(Readiness::Alone | Readiness::Ready) => Ok(()),
            None => Err(HealthError::NoPeers),
        }
    }

    /// Checks that nothing needs an operator's attention. Fails with the first of
    /// [`troubles`](Self::troubles).
    pub fn check_health(&self) -> Result<(), HealthError> {
        self.troubles().first().copied().map_or(Ok(()), Err)
    }

    /// Returns all that needs an operator's attention, without what follows from another trouble.
    pub fn troubles(&self) -> Vec<HealthError> {
        // A node that has left keeps no members, so it cannot judge the cluster.
        if !self.is_member && self.phase == Phase::Stopping {
            return present([(self.is_raft_stopped, HealthError::ShuttingDown)]).collect();
        }
        let mut troubles: Vec<_> = self.node_troubles().collect();
        let is_cut_off = troubles.iter().any(|it| *it != HealthError::Overloaded);
        let has_leader = self.is_leader_alive || self.is_led_elsewhere;
        let has_quorum = has_leader || 2 * self.alive_voters > self.voters;
        let lacks_quorum = match self.readiness {
            Some(Readiness::Ready) => !has_quorum,
            // A node that has just started may not have connected to the voters yet.
            Some(Readiness::Joining) => !has_quorum && self.is_stalled,
            _ => false,
        };
        let is_explained = is_cut_off || lacks_quorum || self.is_split || self.awaits_witness;
        let stall = match self.readiness {
            None => HealthError::NoPeers,
            Some(Readiness::Founding | Readiness::Alone) => self.bootstrap_error(),
            _ if self.is_witness_unavailable => HealthError::WitnessUnavailable,
            _ if has_leader => HealthError::Unavailable,
            _ => HealthError::NoLeader,
        };
        troubles.extend(present([
            (lacks_quorum && !is_cut_off, HealthError::NoQuorum),
            (self.is_split, HealthError::TwoGroups),
            (self.awaits_witness, HealthError::WitnessUnavailable),
            (self.is_stalled && !is_explained, stall),
            (self.has_missing_code, HealthError::MissingCode),
        ]));
        troubles
    }

    fn node_troubles(&self) -> impl Iterator<Item = HealthError> {
        let is_minority = self.minority && self.readiness.is_some() && !self.is_leader_alive;
        let is_overloaded = self.multiplier >= OVERLOADED_MULTIPLIER;
        // The Raft group that prevails stays healthy.
        let yields = self.sees_foreign_group && self.readiness != Some(Readiness::Ready);
        present([
            (is_minority, HealthError::Minority),
            (is_overloaded, HealthError::Overloaded),
            (self.is_raft_stopped, HealthError::RaftStopped),
            (yields, HealthError::ForeignGroup),
        ])
    }

    /// Checks that the node is healthy, and that a rolling restart can proceed to the next one.
    pub fn check_ready(&self, min_members: usize, require_leader: bool) -> Result<(), HealthError> {
        self.phase.check()?;
        self.node_troubles().next().map_or(Ok(()), Err)?;
        if !self.is_member {
            return Err(HealthError::NotMember);
        }
        if self.alive < min_members {
            return Err(HealthError::TooFewMembers {
                alive: self.alive,
                required: min_members,
            });
        }
        match self.readiness {
            // The first node must be ready before the others can discover it.
            Some(Readiness::Alone) => Ok(()),
            Some(Readiness::Founding) => Err(self.bootstrap_error()),
            _ if require_leader && !self.has_leader => Err(HealthError::NoLeader),
            Some(Readiness::Joining) => Err(self.join_error()),
            None if !self.accepts_traffic => Err(HealthError::NoPeers),
            Some(Readiness::Ready) | None => Ok(()),
        }
    }

    /// Why a node has not finished joining. Waiting does not help without a quorum.
    fn join_error(&self) -> HealthError {
        match self.check_health() {
            Err(HealthError::NoQuorum) => HealthError::NoQuorum,
            _ => HealthError::Joining,
        }
    }

    /// Why a node has no Raft group yet.
    const fn bootstrap_error(&self) -> HealthError {
        match self.alive {
            _ if self.is_witness_unavailable => HealthError::WitnessUnavailable,
            1 => HealthError::NoPeers,
            _ => HealthError::Bootstrapping,
        }
    }
}

/// The troubles whose conditions hold.
fn present<const N: usize>(
    troubles: [(bool, HealthError); N],
) -> impl Iterator<Item = HealthError> {
    (troubles.into_iter()).filter_map(|(holds, trouble)| holds.then_some(trouble))
}

#[cfg(test)]
mod tests {
    use super::HealthError::*;
    use super::*;

    /// A ready voter in a cluster of three, after `change`.
    fn voter(change: fn(&mut Observation)) -> Observation {
        let mut node = Observation {
            is_member: true,
            alive: 3,
            readiness: Some(Readiness::Ready),
            has_leader: true,
            is_leader_alive: true,
            ..Observation::default()
        };
        change(&mut node);
        node
    }

    #[test]
    fn unhealthy_node_is_not_ready() {
        for (node, error) in [
            (voter(|node| node.multiplier = 4), Overloaded),
            (voter(|node| node.is_raft_stopped = true), RaftStopped),
            (
                voter(|node| {
                    (node.sees_foreign_group, node.readiness) = (true, Some(Readiness::Joining))
                }),
                ForeignGroup,
            ),
            (
                voter(|node| (node.minority, node.is_leader_alive) = (true, false)),
                Minority,
            ),
        ] {
            assert_eq!(node.check_health(), Err(error));
            assert_eq!(node.check_ready(1, false), Err(error));
            let has_joined = Observation {
                accepts_traffic: true,
                ..node
            };
            assert_eq!(has_joined.check_serving(), Ok(()));
        }
    }

    #[test]
    fn one_trouble_does_not_hide_another() {
        let mut node = voter(|node| node.is_leader_alive = false);
        node.multiplier = 4;
        node.is_stalled = true;
        node.has_missing_code = true;
        assert_eq!(node.troubles(), [Overloaded, NoQuorum, MissingCode]);
        node.minority = true;
        node.awaits_witness = true;
        let expected = [Minority, Overloaded, WitnessUnavailable, MissingCode];
        assert_eq!(node.troubles(), expected);
    }

    #[test]
    fn node_serves_from_its_join_to_its_shutdown() {
        let mut node = voter(|node| node.phase = Phase::Starting);
        assert_eq!(node.check_serving(), Err(Starting));
        (node.phase, node.readiness) = (Phase::Running, Some(Readiness::Founding));
        assert_eq!(node.check_serving(), Err(Bootstrapping));
        node.readiness = Some(Readiness::Joining);
        assert_eq!(node.check_serving(), Err(Joining));
        node.accepts_traffic = true;
        assert_eq!(node.check_serving(), Ok(()));
        node.phase = Phase::Stopping;
        assert_eq!(node.check_serving(), Err(ShuttingDown));
    }

    #[test]
    fn replacement_nodes_do_not_hide_a_lost_quorum() {
        let mut node = voter(|node| (node.has_leader, node.is_leader_alive) = (false, false));
        (node.voters, node.alive_voters) = (2, 1);
        assert_eq!(node.check_health(), Err(NoQuorum));
        node.alive_voters = 2;
        assert_eq!(node.check_health(), Ok(()));
    }

    #[test]
    fn node_is_not_ready_while_it_starts_or_stops() {
        let ready = |change| voter(change).check_ready(1, false);
        assert_eq!(ready(|node| node.phase = Phase::Starting), Err(Starting));
        assert_eq!(
            ready(|node| node.phase = Phase::Stopping),
            Err(ShuttingDown)
        );
    }

    #[test]
    fn stalled_node_is_unhealthy_for_any_reason() {
        let mut node =
            voter(|node| (node.is_stalled, node.voters, node.alive_voters) = (true, 3, 3));
        assert_eq!(node.check_health(), Err(Unavailable));
        node.is_leader_alive = false;
        assert_eq!(node.check_health(), Err(NoLeader));
        (node.readiness, node.voters, node.alive_voters) = (Some(Readiness::Joining), 0, 0);
        assert_eq!(node.check_health(), Err(NoQuorum));
        assert_eq!(node.check_serving(), Err(NoQuorum));
        assert_eq!(node.check_ready(1, false), Err(NoQuorum));
        node.readiness = Some(Readiness::Founding);
        assert_eq!(node.check_health(), Err(Bootstrapping));
    }

    #[test]
    fn work_that_waits_for_the_witness_is_unhealthy() {
        let node = voter(|node| node.awaits_witness = true);
        assert_eq!(node.check_health(), Err(WitnessUnavailable));
        assert_eq!(node.check_serving(), Ok(()));
    }

    #[test]
    fn minority_is_healthy_with_a_leader_or_without_voters() {
        let mut node = voter(|node| node.minority = true);
        assert_eq!(node.check_health(), Ok(()));
        (node.readiness, node.is_leader_alive) = (None, false);
        assert_eq!(node.check_health(), Ok(()));
    }

    #[test]
    fn healthy_node_is_not_ready_until_it_has_joined() {
        for (node, error) in [
            (voter(|node| node.is_member = false), NotMember),
            (
                voter(|node| node.readiness = Some(Readiness::Founding)),
                Bootstrapping,
            ),
            (
                voter(|node| node.readiness = Some(Readiness::Joining)),
                Joining,
            ),
            (
                voter(|node| (node.readiness, node.alive) = (Some(Readiness::Founding), 1)),
                NoPeers,
            ),
            (
                voter(|node| {
                    (node.readiness, node.is_witness_unavailable) =
                        (Some(Readiness::Founding), true)
                }),
                WitnessUnavailable,
            ),
        ] {
            assert_eq!(node.check_health(), Ok(()));
            assert_eq!(node.check_ready(1, false), Err(error));
        }
    }

    #[test]
    fn readiness_applies_the_requirements() {
        let mut node = voter(|node| node.has_leader = false);
        assert_eq!(node.check_ready(3, false), Ok(()));
        assert!(matches!(
            node.check_ready(4, false),
            Err(TooFewMembers { .. })
        ));
        assert_eq!(node.check_ready(1, true), Err(NoLeader));
        node.readiness = Some(Readiness::Alone);
        assert_eq!(node.check_ready(1, true), Ok(()));
    }
}
