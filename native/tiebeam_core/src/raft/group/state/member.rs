//! A member of a Raft group. [`Group`](crate::raft::group::Group) matches on its state where an
//! event arrives, and the code below that gets a [`Member`].

use super::context::Context;
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::consensus::{Consensus, Role};
use crate::raft::engine::replica::Replica;
use crate::raft::group::api::config::BootstrapRecord;
use crate::raft::group::client::Client;
use crate::raft::group::life_cycle::graceful_leave::GracefulLeave;
use crate::raft::group::life_cycle::leader::LeaderClock;
use crate::raft::group::merge::Conflict;
use crate::raft::group::merge::orphan::LogSources;
use crate::raft::group::protocol::message::LastEntry;
use crate::raft::group::voters::VoterManager;
use crate::raft::group::witness::Branch;
use crate::time::Instant;

/// What a node has only while its engine runs.
#[derive(Debug)]
pub(crate) struct Member {
    /// The group's bootstrap record, which holds its ID.
    pub(crate) record: BootstrapRecord,
    pub(crate) engine: Replica,
    /// When the engine started.
    pub(crate) since: Instant,
    /// Whether the stored configuration has this member under another name.
    pub(crate) has_moved: bool,
    /// Whether the engine started without a log, or has caught up since.
    pub(crate) is_log_current: bool,
    /// Whether the engine has yet to apply, for the first time, all that its leader has committed.
    pub(crate) is_catching_up: bool,
    /// Whether the node has caught up once, as a voter if it should be one.
    pub(crate) is_settled: bool,
    /// Whether the engine has ever known a leader.
    pub(crate) had_leader: bool,
    /// Whether it had neither a leader nor a connected quorum at the end of the last event.
    pub(crate) lacks_quorum: bool,
    /// The member limit, if the Raft group is too full to admit this node.
    pub(crate) full: Option<usize>,
    /// When this node last became leader. Downtime before that is unknown.
    pub(crate) leader_since: Instant,
    pub(crate) clock: LeaderClock,
    pub(crate) log_sources: LogSources,
    pub(crate) conflict: Conflict,
    pub(crate) branch: Branch,
    pub(crate) leave: Option<GracefulLeave>,
}

/// A member and the rest of its node, borrowed for work that involves the client or the voters.
pub(crate) struct MemberStep<'a> {
    pub(crate) me: &'a mut Member,
    pub(crate) cx: &'a mut Context,
    pub(crate) client: &'a mut Client,
    pub(crate) voters: &'a mut VoterManager,
}

impl Member {
    pub(crate) const fn group(&self) -> u64 {
        self.record.group
    }

    pub(crate) fn configuration(&self) -> &Configuration {
        self.engine.configuration()
    }

    pub(crate) fn last_entry(&self) -> LastEntry {
        LastEntry {
            term: self.engine.last_term(),
            index: self.engine.status().last,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.engine.status().role == Role::Leader
    }

    pub(crate) const fn is_leaving(&self) -> bool {
        self.leave.is_some()
    }

    /// Whether this leaving node has asked to be removed from the configuration.
    pub(crate) fn is_resigning(&self) -> bool {
        self.leave.as_ref().is_some_and(GracefulLeave::has_resigned)
    }
}
