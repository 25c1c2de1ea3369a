//! Requests that wait for a reply.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_wire::{Pid, Reference, Term};

use crate::node::drain::Permit;
use crate::node::error::SendError;
use crate::node::process::sender::encoded;
use crate::node::process::{Destination, Process, Sender};
use crate::term::typed;

/// A request that waits for a reply.
#[must_use = "a caller waits for the reply"]
pub struct Call {
    reply_to: ReplyTo,
    request: Term,
}

impl Call {
    pub(super) fn new(reply_to: ReplyTo, request: Term) -> Self {
        Self { reply_to, request }
    }

    /// Returns the request as a term.
    pub fn request(&self) -> &Term {
        &self.request
    }

    /// The pid of the caller.
    pub fn from(&self) -> &Pid {
        self.reply_to.pid()
    }

    /// Reads the request as a Rust value.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, typed::Error> {
        typed::from_term(&self.request)
    }

    /// Replies without blocking.
    pub fn reply<T: Serialize + ?Sized>(self, reply: &T) -> Result<(), SendError> {
        self.reply_to.reply(reply)
    }

    /// Replies with a term, without blocking.
    pub fn reply_term(self, reply: Term) -> Result<(), SendError> {
        self.reply_to.reply_term(reply)
    }

    /// Splits the call into the request and the address for a later reply.
    pub fn into_parts(self) -> (Term, ReplyTo) {
        (self.request, self.reply_to)
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call")
            .field("from", self.from())
            .field("request", &self.request)
            .finish_non_exhaustive()
    }
}

/// The address of a reply: the `from` of a `handle_call`.
#[derive(Clone)]
#[must_use = "a caller waits for the reply"]
pub struct ReplyTo {
    /// The process that got the request. It sends the reply, in order with its other messages.
    pub(super) server: Sender,
    pub(super) from: Pid,
    pub(super) tag: Term,
    /// Whether the caller monitored this process when the request came. If another server passed the request on, the caller
    /// monitors that one.
    pub(super) monitored: bool,
    /// Holds up a drain until the reply is sent, or all clones are dropped.
    pub(super) permit: Option<Arc<Permit>>,
}

impl ReplyTo {
    /// The pid of the caller.
    pub fn pid(&self) -> &Pid {
        &self.from
    }

    /// Returns the `{Pid, Tag}` that `gen_server:reply/2` takes.
    pub fn to_term(&self) -> Term {
        Term::tuple([Term::from(&self.from), self.tag.clone()])
    }

    /// Whether the caller no longer waits for the reply: its time has run out, it has ended, or its node is gone. Work that only
    /// serves the reply can then be left undone.
    ///
    /// The monitor that `GenServer.call` and [`Node::call`](crate::Node::call) set tells whether the caller waits. A caller
    /// that does not monitor this process seems to wait for ever: its request was passed on by the server that it called.
    pub fn is_closed(&self) -> bool {
        self.monitor()
            .is_some_and(|monitor| !self.server.entry.state().watched_by.contains(monitor))
    }

    /// Waits until the caller no longer waits for the reply; see [`ReplyTo::is_closed`].
    ///
    /// ```
    /// # use tiebeam_node::ReplyTo;
    /// # async fn search(_: String) -> Vec<String> { Vec::new() }
    /// # async fn answer(from: ReplyTo, words: String) {
    /// tokio::select! {
    ///     found = search(words) => drop(from.reply(&found)),
    ///     () = from.closed() => {} // the search is dropped
    /// }
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn closed(&self) {
        let Some(monitor) = self.monitor() else {
            return std::future::pending().await;
        };
        let noticed = self.server.entry.state().watched_by.notice(monitor);
        if let Some(mut noticed) = noticed {
            // The channel fails when the monitor ends, and carries nothing else.
            while noticed.changed().await.is_ok() {}
        }
    }

    /// The caller's monitor of the server, which ends when the caller no longer waits. Its reference is the alias that the reply
    /// goes to.
    fn monitor(&self) -> Option<&Reference> {
        alias_of(&self.tag).filter(|_| self.monitored)
    }

    /// Replies without blocking. If the reply cannot be encoded, the caller gets `{error, {bad_reply, Text}}`.
    pub fn reply<T: Serialize + ?Sized>(self, reply: &T) -> Result<(), SendError> {
        match encoded(reply) {
            Ok(reply) => self.reply_term(reply),
            Err(error) => {
                // The caller would wait in vain. That it cannot be told either is no other error.
                if let SendError::Encode(why) = &error {
                    let _ = self.reply_term(bad_reply(why));
                }
                Err(error)
            }
        }
    }

    /// Replies with a term, without blocking.
    ///
    /// The reply comes from the process that got the request. If that process has ended, nothing is sent: the caller has seen its
    /// end. If the reply cannot be encoded, the caller gets `{error, {bad_reply, Text}}`.
    pub fn reply_term(self, reply: Term) -> Result<(), SendError> {
        let to = reply_destination(&self.tag, self.from.clone());
        self.deliver(to, reply)
    }

    /// Replies with a term once the peer has room for it; see [`Process::send_paced`].
    pub async fn reply_term_paced(self, reply: Term) -> Result<(), SendError> {
        let to = reply_destination(&self.tag, self.from.clone());
        let router = self.server.node.router();
        router.room(self.server.pid(), &to, &reply).await;
        self.deliver(to, reply)
    }

    fn deliver(self, to: Destination, reply: Term) -> Result<(), SendError> {
        // Only a reply to another node is encoded, and may be refused.
        let is_remote = self.from.node != *self.server.node.name();
        let spare = is_remote.then(|| (to.clone(), self.tag.clone()));
        let sent = self.server.reply(to, Term::tuple([self.tag, reply]));
        if let (Err(SendError::Encode(why)), Some((to, tag))) = (&sent, spare) {
            let _ = self.server.reply(to, Term::tuple([tag, bad_reply(why)]));
        }
        if let Some(permit) = &self.permit {
            permit.release();
        }
        sent
    }
}

impl fmt::Debug for ReplyTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplyTo")
            .field("from", &self.from)
            .field("tag", &self.tag)
            .finish_non_exhaustive()
    }
}

/// The error that a caller gets instead of a reply that cannot be encoded.
pub(crate) fn bad_reply(why: &str) -> Term {
    let reason = Term::tuple([Term::atom("bad_reply"), Term::from(why)]);
    Term::tuple([Term::atom("error"), reason])
}

/// Reads the address of a reply from `{Pid, Tag}`.
pub(crate) fn reply_to_of(process: &Process, from: &Term) -> Option<ReplyTo> {
    match from.as_tuple()? {
        [Term::Pid(from), tag] => Some(ReplyTo {
            server: process.sender(),
            from: from.clone(),
            tag: tag.clone(),
            monitored: false,
            permit: None,
        }),
        _ => None,
    }
}

/// Reads the alias from the tag `[alias|Ref]`. The reference is that of the caller's monitor, too.
pub(crate) fn alias_of(tag: &Term) -> Option<&Reference> {
    match tag {
        Term::Improper(list) if list.elements.len() == 1 && list.elements[0].is_atom("alias") => {
            list.tail.as_reference()
        }
        _ => None,
    }
}

/// The destination of a reply, by its tag: the alias in `[alias|Ref]` or `[[alias|Ref]|_]`, so that a late reply is dropped
/// instead of staying in the caller's mailbox; for other tags the caller. Source: `gen:reply/2`.
pub(crate) fn reply_destination(tag: &Term, from: Pid) -> Destination {
    fn alias(tag: &Term) -> Option<&Reference> {
        alias_of(tag).or_else(|| match tag {
            Term::Improper(list) if list.elements.len() == 1 => alias(&list.elements[0]),
            Term::List(list) => list.first().and_then(alias),
            _ => None,
        })
    }
    match alias(tag) {
        Some(reference) => Destination::Alias(reference.clone()),
        None => Destination::Pid(from),
    }
}
