//! Selects the initial voters of a Raft group.

use alloc::vec::Vec;

use super::agreement::{initiator, is_obsolete};
use crate::identity::NodeName;
use crate::raft::engine::configuration::Configuration;
use crate::raft::engine::entry::MemberId;
use crate::raft::group::api::config::Voters;
use crate::raft::group::state::context::Context;

/// The connected nodes that expect the same number or range of voters as this one, and keep their
/// data as it does.
pub(super) fn waiting_peers(cx: &Context) -> impl Iterator<Item = &NodeName> {
    let max = *cx.voter_range().end();
    cx.peers.present().filter_map(move |(node, peer)| {
        let announcement = peer.announcement.as_ref()?;
        let is_alike = usize::from(announcement.expects) == max
            && announcement.details.range_start == cx.range_start()
            && announcement.details.durable == cx.maintenance.durable;
        is_alike.then_some(node)
    })
}

/// Returns the initial configuration to propose, if this node is the initiator and all voters are
/// available.
pub(super) fn candidates(cx: &Context) -> Option<Configuration> {
    let free = |node: &NodeName| {
        let peer = cx.peers.get(node).filter(|peer| peer.up)?;
        let member = peer.announcement.as_ref()?.member;
        // A node that has promised is still a candidate if its initiator is this node or was
        // replaced. That node decides for itself whether its promise is obsolete.
        let is_promised = peer.record().is_some_and(|record| {
            record.agreed
                || initiator(record).is_none_or(|(_, node)| *node != cx.node)
                    && !is_obsolete(cx, record)
        });
        (!is_promised).then(|| (member, node.clone()))
    };
    let own = (cx.member, cx.node.clone());
    let members: Vec<(MemberId, NodeName)> = match &cx.voters {
        Voters::Named(names) => {
            if names.first() != Some(&cx.node) {
                return None;
            }
            let others = names.iter().filter(|name| **name != cx.node);
            let others: Option<Vec<_>> = others.map(free).collect();
            core::iter::once(own).chain(others?).collect()
        }
        Voters::Expect(_) if cx.policy.declines_vote => return None,
        Voters::Expect(count) => {
            let mut members: Vec<_> = waiting_peers(cx).filter_map(free).collect();
            if members.iter().any(|(_, node)| *node < cx.node) || members.len() + 1 < *count {
                return None;
            }
            members.truncate(count - 1);
            members.push(own);
            members
        }
    };
    let ids: Vec<MemberId> = members.iter().map(|&(member, _)| member).collect();
    Some(Configuration::new(ids, []).ok()?.on_nodes(members))
}
