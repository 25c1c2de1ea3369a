//! Concurrent calls to several name servers, like `gen_server:multi_call/3`, without a timeout.
//!
//! A multi-call completes when every node has replied or is down. A node that is down cannot veto.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_wire::{Atom, Term};

use super::machine::{Action, Actor, CallId, Machine};
use super::messages::NameServerRequest;

/// A multi-call in progress, with the replies so far.
#[derive(Debug, Default)]
pub(super) struct MultiCall {
    waiting: BTreeMap<CallId, Atom>,
    replies: Vec<(Atom, Term)>,
}

impl MultiCall {
    /// Records the reply to a call, or `None` if the call failed.
    pub(super) fn on_reply(&mut self, call: CallId, reply: Option<Term>) {
        if let Some(node) = self.waiting.remove(&call) {
            self.replies.extend(reply.map(|reply| (node, reply)));
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether all replies are `true`.
    pub(super) fn all_true(&self) -> bool {
        self.replies.iter().all(|(_, reply)| reply.is_atom("true"))
    }

    /// The nodes that replied `true`.
    pub(super) fn granted(self) -> BTreeSet<Atom> {
        let granted = self.replies.into_iter();
        let granted = granted.filter(|(_, reply)| reply.is_atom("true"));
        granted.map(|(node, _)| node).collect()
    }
}

impl Machine {
    /// Calls `nodes`. The local node, if included, replies immediately.
    pub(super) fn multi_call(
        &mut self,
        from: Actor,
        nodes: &BTreeSet<Atom>,
        request: &NameServerRequest,
    ) -> MultiCall {
        let mut query = MultiCall::default();
        for node in nodes {
            if *node == self.config.node {
                let caller = self.pid(from).clone();
                let reply = self.serve(&caller, request);
                query.replies.push((node.clone(), reply));
                continue;
            }
            let call = self.next_call();
            query.waiting.insert(call, node.clone());
            self.act(Action::Call {
                call,
                from,
                node: node.clone(),
                request: request.clone(),
                connect: !matches!(request, NameServerRequest::DelLock(_)),
            });
        }
        query
    }
}
