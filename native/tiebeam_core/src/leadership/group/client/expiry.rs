//! Finds the nodes whose sessions ended while they held claims.
//!
//! The replicated state does not say which node owns a session, but both drivers store the holder
//! of a claim in its value, as `{Pid, Metadata}` in the external term format.

use super::Client;
use crate::bytes::Reader;
use crate::identity::NodeName;
use crate::leadership::group::Context;
use crate::leadership::group::peers::MAX_NODES;
use crate::leadership::machine::Claim;

/// The version, `SMALL_TUPLE_EXT` of arity 2, and `NEW_PID_EXT`.
const HOLDER_PREFIX: &[u8] = &[131, 104, 2, 88];
const ATOM_UTF8: u8 = 118;
const SMALL_ATOM_UTF8: u8 = 119;

impl Client {
    /// Records the holder of a freed claim, if the end of its session freed it.
    pub(super) fn note_freed(&mut self, cx: &Context, claim: &Claim) {
        if !cx.copy.machine.sessions().contains(claim.owner)
            && let Some((node, creation)) = holder_node(&claim.value)
            && let Some(peer) = cx.peers.get(&node)
            && (peer.up || peer.gone.is_some())
            && self.expired.len() < MAX_NODES
        {
            self.expired.insert((node, creation));
        }
    }

    /// Takes the name and creation of the next node that lost claims with its session.
    pub(crate) fn pop_expired(&mut self) -> Option<(NodeName, u32)> {
        self.expired.pop_first()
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
