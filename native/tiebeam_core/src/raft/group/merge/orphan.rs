//! A Raft group ends with the last copy of its log.
//!
//! A new node adopts the bootstrap record of any member that has the log, and then waits for a
//! leader to send it a copy. If the last such member goes first, nobody ever will. The node then
//! starts over. A broken link looks the same, so it bootstraps no other group until those members
//! are known to be gone: see `cluster::bootstrap`.

use crate::diagnostic::Diagnostic;
use crate::raft::engine::mutation::Mutation;
use crate::raft::group::Group;
use crate::raft::group::state::context::Context;
use crate::raft::group::state::member::Member;
use crate::raft::group::state::{Departure, Flow};
use crate::time::{Duration, Instant};

/// How long a node waits for a member without a disk to reconnect.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks the members that could give this node the log.
#[derive(Debug, Default)]
pub(crate) struct LogSources {
    /// Whether any of them may return from its disk.
    is_durable: bool,
    /// When the last one was found to be gone.
    gone_since: Option<Instant>,
}

impl Group {
    /// Whether this node has keys that no leader can pass on, and that it knows on no disk.
    pub(crate) fn has_keys_at_risk(&self) -> bool {
        let cx = &self.cx;
        let is_on_disk = cx.maintenance.durable
            || cx.peers.announcements().any(|(_, peer)| {
                peer.carries(self.state.group()) && peer.details().is_some_and(|it| it.durable)
            });
        let is_stranded = |me: &Member| !me.sees_quorum(cx) && me.holds_application_keys(cx);
        !is_on_disk && self.state.member().is_some_and(is_stranded)
    }
}

impl Member {
    /// Starts over if this node has no log, and no node that has one is expected back.
    pub(crate) fn leave_ended_group(&mut self, cx: &mut Context) -> Flow {
        if self.holds_log(cx) || cx.mutations.contains(Mutation::GroupOutlivesLog) {
            return Flow::Continue(());
        }
        let (group, sources) = (Some(self.group()), &mut self.log_sources);
        let mut has_source = false;
        for (node, peer) in cx.peers.announcements() {
            if peer.carries(group) {
                has_source |= !cx.peers.is_leaving(node);
                sources.is_durable |= peer.details().is_some_and(|it| it.durable);
            }
        }
        if has_source {
            sources.gone_since = None;
            return Flow::Continue(());
        }
        let timeout = match sources.is_durable {
            true => cx.maintenance.replace_after,
            false => RECONNECT_TIMEOUT,
        };
        if cx.now.since(*sources.gone_since.get_or_insert(cx.now)) >= timeout {
            cx.log(Diagnostic::GroupEnded);
            return Flow::Break(Departure::Ended);
        }
        Flow::Continue(())
    }
}
