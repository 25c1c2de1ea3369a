//! Refuses a voter without a disk that starts beside a node that has one, and may vote.
//!
//! Such a voter cannot remember that the disks exist. After a power cut it would start first, and
//! bootstrap an empty Raft group. One that is already running stays, so that a cluster can get its
//! disks in a rolling deploy.

use crate::diagnostic::Diagnostic;
use crate::identity::NodeName;
use crate::raft::group::Group;
use crate::raft::group::api::report::Stopped;
use crate::raft::group::protocol::message::{LEAVING, Reply};
use crate::raft::group::protocol::peers::Peer;
use crate::raft::group::state::State;
use crate::raft::group::state::context::Context;

impl Group {
    /// Stops this node if it is such a voter, or warns once if it may stay.
    pub(super) fn refuse_diskless_voter(&mut self) {
        if self.cx.maintenance.durable || !self.may_be_initial_voter() {
            return;
        }
        let cx = &mut self.cx;
        let mut peers = cx.peers.announcements();
        let on_disk = peers.find(|(node, peer)| may_vote_from_disk(cx, node, peer));
        let Some(on_disk) = on_disk.map(|(node, _)| node.clone()) else {
            return;
        };
        drop(peers);
        let is_starting = match &self.state {
            State::Outside(_) => true,
            // It may have met a member without a disk first.
            State::Member(me) => !me.is_settled && !me.configuration().votes(cx.member),
            State::Yielded(_) | State::SigningOff(_) | State::Stopped(_) => return,
        };
        if is_starting {
            // Its peers may be waiting for it.
            for node in cx.receivers([].into_iter()) {
                let details = cx.details(&node, None, None);
                cx.send_announcement(&node, None, Some(LEAVING), details, Reply::IfUnknown);
            }
            self.stop(Stopped::Diskless(on_disk));
        } else if !core::mem::replace(&mut cx.has_met_disk, true) {
            cx.log(Diagnostic::DisklessVoter(on_disk));
        }
    }
}

fn may_vote_from_disk(cx: &Context, node: &NodeName, peer: &Peer) -> bool {
    // This node's list may already name the successors of the initial voters.
    let is_initial = (peer.record()).is_some_and(|it| it.configuration.member_on(node).is_some());
    let is_eligible = cx.named_voters().is_empty() || cx.is_named(node) || is_initial;
    is_eligible && (peer.details()).is_some_and(|it| it.durable && !it.declines_vote)
}
