//! A member of a Raft group. [`Group`](super::Group) matches on its state where an event arrives,
//! and the code below that gets a [`Member`].

use super::client::Client;
use super::config::BootstrapRecord;
use super::context::Context;
use super::graceful_leave::GracefulLeave;
use super::leader::LeaderClock;
use super::merge::Conflict;
use super::message::LastEntry;
use super::orphan::LogSources;
use super::voters::VoterManager;
use super::witness::Branch;
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::consensus::{Consensus, Role};
use crate::raft::engine::replica::Replica;
use crate::time::Instant;

/// What a node has only while its engine runs.
#[derive(Debug)]
pub(super) struct Member {
    /// The group's bootstrap record, which holds its ID.
    pub(super) record: BootstrapRecord,
    pub(super) engine: Replica,
    /// When the engine started.
    pub(super) since: Instant,
    /// Whether the stored configuration has this member under another name.
    pub(super) has_moved: bool,
    /// Whether the engine started without a log, or has caught up since.
    pub(super) is_log_current: bool,
    /// Whether the engine has yet to apply, for the first time, all that its leader has committed.
    pub(super) is_catching_up: bool,
    /// Whether the node has caught up once, as a voter if it should be one.
    pub(super) is_settled: bool,
    /// Whether the engine has ever known a leader.
    pub(super) had_leader: bool,
    /// Whether it had neither a leader nor a connected quorum at the end of the last event.
    pub(super) lacks_quorum: bool,
    /// The member limit, if the Raft group is too full to admit this node.
    pub(super) full: Option<usize>,
    /// When this node last became leader. Downtime before that is unknown.
    pub(super) leader_since: Instant,
    pub(super) clock: LeaderClock,
    pub(super) log_sources: LogSources,
    pub(super) conflict: Conflict,
    pub(super) branch: Branch,
    pub(super) leave: Option<GracefulLeave>,
}

/// A member and the rest of its node, borrowed for work that involves the client or the voters.
pub(super) struct MemberStep<'a> {
    pub(super) me: &'a mut Member,
    pub(super) cx: &'a mut Context,
    pub(super) client: &'a mut Client,
    pub(super) voters: &'a mut VoterManager,
}

impl Member {
    pub(super) const fn group(&self) -> u64 {
        self.record.group
    }

    pub(super) fn configuration(&self) -> &Configuration {
        self.engine.configuration()
    }

    pub(super) fn last_entry(&self) -> LastEntry {
        LastEntry {
            term: self.engine.last_term(),
            index: self.engine.status().last,
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.engine.status().role == Role::Leader
    }

    pub(super) const fn is_leaving(&self) -> bool {
        self.leave.is_some()
    }

    /// Whether this leaving node has asked to be removed from the configuration.
    pub(super) fn is_resigning(&self) -> bool {
        self.leave.as_ref().is_some_and(GracefulLeave::has_resigned)
    }
}
