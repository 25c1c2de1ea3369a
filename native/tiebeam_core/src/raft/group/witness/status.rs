//! What an operator sees of the witness.

use alloc::string::{String, ToString};
use core::fmt;

use super::Witness;
use super::rules::ABANDONED_AGE;
use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::raft::group::Group;
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::time::Duration;

/// The witness, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WitnessStatus {
    /// The result of the latest call.
    pub state: WitnessState,
    /// Why the calls fail, in the state [`WitnessState::Unavailable`].
    pub error: Option<String>,
    /// How long the Raft group can serve without the witness. `None` if it does not depend on it.
    pub lease: Option<Duration>,
    /// Whether this node is one of two voters, and could take over from the other now.
    pub can_take_over: bool,
}

/// The result of a node's latest call to the witness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WitnessState {
    /// The record belongs to this node's Raft group.
    Ok,
    /// It does not, or no call has completed yet.
    Waiting,
    /// The call failed.
    Unavailable,
}

impl WitnessState {
    /// A stable name, such as `"unavailable"`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Waiting => "waiting",
            Self::Unavailable => "unavailable",
        }
    }
}

/// Why the witness keeps a node from serving.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The call that a bootstrap, a takeover or a renewal needs fails with this error.
    Unavailable(String),
    /// Another group has the record: its last writer, and the time until it expires.
    Held(NodeName, Duration),
    /// The same, if this node's group has had the record before.
    Replaced(NodeName, Duration),
    /// The other voter has taken over.
    Deposed,
    /// This node has no log, and the voter that took over is not connected.
    TakerAbsent,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable(error) => {
                write!(
                    f,
                    "work waits for the witness, which is unavailable: {error}"
                )
            }
            Self::Held(node, remaining) => write!(
                f,
                "not bootstrapping a Raft group yet: the witness belongs to the group of {node}. \
                 This node joins that group when it reaches a member, or starts a new one in {} s \
                 unless a member renews the record. If this lasts, check discovery, and that \
                 other applications have another cluster ID",
                remaining.as_micros().div_ceil(1_000_000)
            ),
            Self::Replaced(node, remaining) => write!(
                f,
                "the witness has passed to the Raft group of {node}, so this node's group has \
                 stopped its work. It continues in {} s unless that group renews the record, as \
                 after a restore of another database's dump. Otherwise connect the nodes, or \
                 restart this one without its data",
                remaining.as_micros().div_ceil(1_000_000)
            ),
            Self::Deposed => f.write_str(
                "the other voter has taken over through the witness, and this node rejoins when it \
                 reaches that voter; if that is lost for good, force a new group or restart this \
                 node without its data",
            ),
            Self::TakerAbsent => f.write_str(
                "no leader has sent this node the Raft log, and the voter that took over through \
                 the witness is not connected; if that is lost for good, force a new group on the \
                 node that it replaced, or stop that node",
            ),
        }
    }
}

impl Group {
    /// The witness as this node sees it, or `None` if it has none.
    pub fn witness_status(&self) -> Option<WitnessStatus> {
        let cx = &self.cx;
        let error = cx.witness.as_ref()?.calls.error.clone();
        let group = self.state.group();
        let state = match (&error, group.and_then(|group| cx.record_of(group))) {
            (Some(_), _) => WitnessState::Unavailable,
            (None, Some(_)) => WitnessState::Ok,
            (None, None) => WitnessState::Waiting,
        };
        Some(WitnessStatus {
            state,
            error,
            lease: cx.service_limit(group).map(|until| until.since(cx.now)),
            can_take_over: state == WitnessState::Ok
                && self.state.member().is_some_and(|me| me.can_take_over(cx)),
        })
    }

    fn obstacle(&self) -> Option<Obstacle> {
        let (witness, now) = (self.cx.witness.as_ref()?, self.cx.now);
        match (&self.state, &witness.calls.error) {
            (State::Member(me), _) if !me.is_leaving() => me.obstacle(&self.cx, witness),
            (State::Outside(_), Some(error)) => Some(Obstacle::Unavailable(error.clone())),
            (State::Outside(_), None) => {
                let (record, remaining) =
                    (witness.record()?, witness.seen.as_ref()?.remaining(now));
                let is_held = remaining > Duration::ZERO && !witness.has_lease(record.group, now);
                is_held.then(|| Obstacle::Held(record.node.clone(), remaining))
            }
            _ => None,
        }
    }

    /// Whether this node waits for a Raft group that has the record.
    pub(crate) fn awaits_running_group(&self) -> bool {
        matches!(self.obstacle(), Some(Obstacle::Held(..)))
    }

    /// Explains why the witness keeps this node from serving, if it does.
    pub(crate) fn obstacle_reason(&self) -> Option<String> {
        self.obstacle().as_ref().map(Obstacle::to_string)
    }

    /// Logs each new kind of obstacle. Every new node finds the record held until it has joined.
    pub(super) fn log_obstacle(&mut self) {
        const DELAY: Duration = Duration::from_secs(2);
        let waited = self.cx.now.since(self.state.since());
        let obstacle = self.obstacle().filter(|obstacle| match obstacle {
            Obstacle::Held(..) => waited >= ABANDONED_AGE,
            _ => waited >= DELAY,
        });
        let kind = obstacle.as_ref().map(core::mem::discriminant);
        if let Some(witness) = &mut self.cx.witness
            && core::mem::replace(&mut witness.logged, kind) != kind
            && let Some(obstacle) = obstacle
        {
            self.cx.log(Diagnostic::WitnessBlocks(obstacle.to_string()));
        }
    }
}

impl Member {
    fn obstacle(&self, cx: &Context, witness: &Witness) -> Option<Obstacle> {
        let unavailable = || witness.calls.error.clone().map(Obstacle::Unavailable);
        if !self.may_serve(cx) {
            return unavailable().or_else(|| {
                let seen = witness.seen.as_ref()?;
                let other = seen.record().filter(|it| it.group != self.group())?;
                let remaining = seen.remaining(cx.now);
                Some(Obstacle::Replaced(other.node.clone(), remaining))
            });
        }
        if !self.holds_log(cx) && self.reachable_leader(cx).is_none() {
            let record = cx.record_of(self.group())?;
            let taker = record.taker.filter(|taker| record.voters.contains(taker))?;
            let node = cx.peers.node_of(taker);
            let is_connected = node.is_some_and(|node| cx.peers.is_up(node));
            return (!is_connected).then_some(Obstacle::TakerAbsent);
        }
        witness.missing?;
        match self.may_take_over(cx, cx.record_of(self.group())?) {
            true => unavailable(),
            false => Some(Obstacle::Deposed),
        }
    }

    fn can_take_over(&self, cx: &Context) -> bool {
        let (current, record) = (self.configuration(), cx.record_of(self.group()));
        current.voters().count() == 2
            && current.votes(cx.member)
            && current.voters().all(|voter| self.uses_witness(cx, voter))
            && record.is_some_and(|record| self.may_take_over(cx, record))
    }
}
