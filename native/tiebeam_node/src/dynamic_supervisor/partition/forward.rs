//! Requests for a child that has stayed with a previous owner of its partition.

use std::time::Duration;

use tiebeam_wire::{Pid, Term};

use crate::dynamic_supervisor::owner::unwrap_answer;
use crate::node::Node;
use crate::node::process::Call;
use crate::placement::request::{Caller, SlotRequest};

/// A child may be slow to stop. The request is sent again afterwards.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the first answer of these holders of reservations.
pub(super) async fn ask(
    node: &Node,
    holders: Vec<Pid>,
    slot: u32,
    id: Term,
    request: Term,
) -> Option<Term> {
    let call = Term::tuple([Term::atom("ring_call"), slot.into(), id, request]);
    for holder in holders {
        let reply = node.call_term(&holder, call.clone(), TIMEOUT).await;
        if let Some(answer) = reply.ok().and_then(|reply| unwrap_answer(reply).ok()) {
            return Some(answer);
        }
    }
    None
}

/// Reads a call from [`ask`].
pub(super) fn open(call: Call) -> Option<SlotRequest> {
    let (call, from) = call.into_parts();
    let from = Some(Caller::new(from));
    let [_tag, _slot, key, request] = call.as_tuple()? else {
        return None;
    };
    let (key, request) = (key.clone(), request.clone());
    Some(SlotRequest { key, request, from })
}
