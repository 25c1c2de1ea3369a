//! Finds the nodes whose sessions ended while they held claims.
//!
//! The replicated state does not say which node owns a session, but both drivers store the holder
//! of a claim in its value, as `{Pid, Metadata}` in the external term format.
//!
//! Such a node may be running but unable to follow the log. Its peers notify it when a claim gets
//! a new owner, so that its suspended work does not keep the names that the successor needs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::Client;
use super::claims::ClaimKey;
use crate::bytes::Reader;
use crate::identity::NodeName;
use crate::raft::fsm::{Claim, Kind};
use crate::raft::group::protocol::message::Message;
use crate::raft::group::protocol::peers::MAX_NODES;
use crate::raft::group::state::context::Context;

/// The version, `SMALL_TUPLE_EXT` of arity 2, and `NEW_PID_EXT`.
const HOLDER_PREFIX: &[u8] = &[131, 104, 2, 88];
const ATOM_UTF8: u8 = 118;
const SMALL_ATOM_UTF8: u8 = 119;

/// Maximum number of expired claims to track. The holder of any other learns of its successor from
/// the log.
const MAX_CLAIMS: usize = 8192;

/// What other nodes lost with their sessions.
#[derive(Debug, Default)]
pub(super) struct Expired {
    /// Their names, and their creations if those are known.
    nodes: BTreeSet<(NodeName, Option<u32>)>,
    /// The claims that have no new owner yet, each with the notice for its former holder.
    claims: BTreeMap<ClaimKey, (NodeName, Message)>,
    /// The notices that are due, until their node is reachable.
    unsent: BTreeMap<NodeName, Vec<Message>>,
}

impl Client {
    /// Records the holder of a freed claim, if the end of its session freed it.
    pub(super) fn record_freed(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim) {
        if !cx.copy.machine.sessions().contains(claim.owner)
            && let Some((node, creation)) = holder_node(&claim.value)
            && let Some(peer) = cx.peers.get(&node)
            && (peer.up || peer.disconnected_at.is_some())
            && self.expired.nodes.len() < MAX_NODES
        {
            self.expired.nodes.insert((node.clone(), Some(creation)));
            if key.kind != Kind::Name {
                if self.expired.claims.len() >= MAX_CLAIMS {
                    self.expired.claims.pop_first();
                }
                let notice = Message::Superseded {
                    session: claim.owner,
                    token: claim.token,
                };
                self.expired.claims.insert(key.clone(), (node, notice));
            }
        }
    }

    /// Notifies the former holder of an expired claim that another node has acquired it.
    pub(super) fn record_claimed(&mut self, cx: &mut Context, key: &ClaimKey, claim: &Claim) {
        if let Some((previous, notice)) = self.expired.claims.remove(key)
            && holder_node(&claim.value).is_some_and(|(node, _)| node != previous)
        {
            let unsent = self.expired.unsent.entry(previous).or_default();
            if unsent.len() < MAX_CLAIMS {
                unsent.push(notice);
            }
            self.send_notices(cx);
        }
    }

    /// Sends the notices for the nodes that are reachable, and drops those for forgotten ones.
    pub(crate) fn send_notices(&mut self, cx: &mut Context) {
        self.expired.unsent.retain(|node, notices| {
            if cx.peers.is_up(node) {
                notices.drain(..).for_each(|notice| cx.send(node, notice));
            }
            !notices.is_empty() && cx.peers.get(node).is_some()
        });
    }

    /// Records a voter that this node has taken over from. It may hold no claim that could expire.
    pub(crate) fn record_silent(&mut self, node: NodeName) {
        self.expired.nodes.insert((node, None));
    }

    /// Takes the name and creation of the next node that lost claims with its session.
    pub(crate) fn pop_expired(&mut self) -> Option<(NodeName, Option<u32>)> {
        self.expired.nodes.pop_first()
    }
}

/// Extracts the node name and creation of the pid in a claim's value.
pub(crate) fn holder_node(value: &[u8]) -> Option<(NodeName, u32)> {
    let mut input = Reader::new(value.strip_prefix(HOLDER_PREFIX)?);
    let length = match input.u8().ok()? {
        SMALL_ATOM_UTF8 => usize::from(input.u8().ok()?),
        ATOM_UTF8 => usize::from(input.u16().ok()?),
        _ => return None,
    };
    let name = core::str::from_utf8(input.take(length).ok()?).ok()?;
    let _id_and_serial = input.u64().ok()?;
    Some((NodeName::parse(name).ok()?, input.u32().ok()?))
}
