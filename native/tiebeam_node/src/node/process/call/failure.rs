//! Fails a call that its server cannot answer.
//!
//! An error reply would be a value to the caller, and `if` would take it for true. The server
//! therefore fires the caller's monitor, as an Elixir server does by crashing, but keeps running.

use tiebeam_wire::{Pid, Reference, Term};

use super::{ReplyTo, alias_of, reply_alias, reply_destination};
use crate::node::router::reference_of;
use crate::term::message::{DELIVERY, DecodeError};
use crate::util::log::debug;

/// The message that fails a forwarded call. Its caller monitors another process, and accepts this
/// in place of that one's exit.
pub(crate) fn forwarded_failure(monitor: &Reference, server: &Pid, reason: Term) -> Term {
    let (down, kind) = (Term::atom("DOWN"), Term::atom("process"));
    Term::tuple([down, monitor.into(), kind, server.into(), reason])
}

impl ReplyTo {
    /// Makes the caller exit with this reason.
    pub(crate) fn fail(self, reason: Term) {
        self.set_answered();
        let (router, server) = (self.server.node.router(), &self.server.entry);
        let monitor = reference_of(&self.tag);
        let has_fired = (monitor.or(reply_alias(&self.tag)))
            .is_some_and(|monitor| router.fire_monitor(server, monitor, reason.clone()));
        let message = match monitor {
            _ if has_fired => None,
            // The caller has stopped waiting.
            Some(_) if self.monitored => None,
            Some(monitor) => Some(forwarded_failure(monitor, self.server.pid(), reason)),
            None => {
                let error = Term::tuple([Term::atom("error"), reason]);
                Some(Term::tuple([self.tag.clone(), error]))
            }
        };
        let to = reply_destination(&self.tag, self.from.clone());
        if let Some(Err(error)) = message.map(|message| self.server.reply(to, message)) {
            debug!("failed to notify a caller: {error}");
        }
        if let Some(permit) = &self.permit {
            permit.release();
        }
    }

    /// Fails a call whose request does not decode. Tiebeam's own Elixir callers and its outboxes
    /// get a reply, because they would take an exit for an outage.
    pub(crate) async fn refuse(self, mut request: Term, error: &DecodeError) {
        request.decode_deferred();
        let is_delivery = matches!(request.as_tuple(), Some([tag, ..]) if tag.is_atom(DELIVERY));
        if !is_delivery && !self.is_from_forwarder() {
            return self.fail(error.to_reason());
        }
        if let Err(error) = self.reply_term_paced(error.to_reply()).await {
            debug!("failed to refuse a call: {error}");
        }
    }

    /// Whether the call comes from `Tiebeam.Net.Forwarder`, which monitors on behalf of the caller.
    fn is_from_forwarder(&self) -> bool {
        let monitor = alias_of(&self.tag).filter(|it| it.node() != self.server.node.name());
        monitor.is_some_and(|monitor| {
            let state = self.server.entry.state();
            let watcher = state.watched_by.watcher(monitor);
            watcher.is_some_and(|watcher| *watcher != self.from)
        })
    }
}
