//! Requests awaiting a reply from the core.

use std::collections::BTreeMap;

use tiebeam_core::leadership::group::RequestOptions;
use tiebeam_core::{Answer, CallId, Cluster};
use tracing::debug;

use crate::cluster::driver::remote::{leadership_codec, registry_codec};
use crate::cluster::membership::handle::Requester;
use crate::cluster::registry::done;

/// Pending requests and the next call id.
#[derive(Default)]
pub(in crate::cluster) struct Calls {
    waiting: BTreeMap<CallId, Requester>,
    next: u64,
}

impl Calls {
    /// Adds a request.
    pub(super) fn add(&mut self, asked: Requester) -> CallId {
        let call = self.without_reply();
        self.waiting.insert(call, asked);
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

    pub(super) fn answer(&mut self, call: CallId, answer: Answer, core: &Cluster) {
        match self.waiting.remove(&call) {
            Some(Requester::Export(waiting)) => drop(waiting.send((answer, core.view().export()))),
            Some(asked) => reply(asked, answer),
            None => {}
        }
    }
}

/// Sends a reply to the requester.
pub(super) fn reply(asked: Requester, answer: Answer) {
    match asked {
        // The caller may have stopped waiting.
        Requester::Handle(waiting)
        | Requester::Write(waiting, _)
        | Requester::Watch(waiting, ..) => drop(waiting.send(answer)),
        Requester::Export(waiting) => drop(waiting.send((answer, None))),
        Requester::Process(reply_to) => {
            let reply = match answer {
                Answer::Leadership(_) | Answer::NoGroup => leadership_codec::answer(answer),
                answer => registry_codec::answer(done(answer)),
            };
            if let Err(error) = reply_to.reply_term(reply) {
                debug!("failed to send reply: {error}");
            }
        }
        Requester::Nobody => {}
    }
}
