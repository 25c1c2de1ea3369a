//! Requests awaiting a reply from the core.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use tiebeam_core::raft::group::RequestOptions;
use tiebeam_core::{Answer, CallId, Cluster};

use crate::cluster::driver::remote::{raft_codec, registry_codec};
use crate::cluster::membership::handle::Requester;
use crate::cluster::registry::done;
use crate::util::log::debug;

/// Pending requests and the next call id.
#[derive(Default)]
pub(in crate::cluster) struct Calls {
    waiting: BTreeMap<CallId, Requester>,
    next: u64,
}

impl Calls {
    /// Adds a request.
    pub(super) fn add(&mut self, requester: Requester) -> CallId {
        let call = self.without_reply();
        self.waiting.insert(call, requester);
        call
    }

    /// Allocates a call id whose reply is discarded.
    pub(super) fn without_reply(&mut self) -> CallId {
        let call = CallId(self.next);
        self.next += 1;
        call
    }

    pub(super) fn take_options(&mut self, call: CallId) -> RequestOptions {
        match self.waiting.get_mut(&call) {
            Some(Requester::Write(_, options)) => std::mem::take(options),
            _ => RequestOptions::default(),
        }
    }

    /// Sends the replies of one step. Its exports share one backup, which is slow to encode.
    pub(super) fn reply_all(&mut self, answers: Vec<(CallId, Answer)>, core: &Cluster) {
        let backup = LazyCell::new(|| core.view().export().map(Arc::new));
        for (call, response) in answers {
            match self.waiting.remove(&call) {
                Some(Requester::Export(waiting)) => {
                    drop(waiting.send((response, Option::clone(&backup))))
                }
                Some(requester) => reply(requester, response),
                None => {}
            }
        }
    }
}

/// Sends a reply to the requester.
pub(super) fn reply(requester: Requester, reply: Answer) {
    match requester {
        // The caller may have stopped waiting.
        Requester::Handle(waiting)
        | Requester::Write(waiting, _)
        | Requester::Watch(waiting, ..) => drop(waiting.send(reply)),
        Requester::Export(waiting) => drop(waiting.send((reply, None))),
        Requester::Process(reply_to) => {
            let reply = match reply {
                Answer::Raft(_) | Answer::NoGroup => raft_codec::encode_reply(reply),
                reply => registry_codec::encode_reply(done(reply)),
            };
            if let Err(error) = reply_to.reply_term(reply) {
                debug!("failed to send reply: {error}");
            }
        }
    }
}
