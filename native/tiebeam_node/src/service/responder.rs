//! Sends the replies to a call over the transport that it arrived on.

use tracing::warn;

use super::channel::Channel;
use super::frame::Kind;
use super::invocation::{Failure, Outcome};
use crate::node::Node;
use crate::term::{Reference, Term};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum CallId {
    Local(i64),
    Remote(Reference),
}

#[derive(Clone)]
pub(super) enum Responder {
    Local(&'static Channel, i64),
    Remote(Node, Reference),
}

impl Responder {
    pub(super) fn id(&self) -> CallId {
        match self {
            Self::Local(_, call) => CallId::Local(*call),
            Self::Remote(_, alias) => CallId::Remote(alias.clone()),
        }
    }

    /// Reports a failure without waiting for the connection.
    pub(super) fn fail(&self, failure: Failure) {
        if let Err(error) = self.send(Kind::Call, self.message("failed", failure.into())) {
            warn!("failed to send a reply: {error}");
        }
    }

    /// Sends the final reply. `before_send` runs once the transport is ready for it.
    pub(super) async fn finish(&self, outcome: Outcome, before_send: impl FnOnce()) {
        let message = match outcome {
            Ok(value) => self.message("ok", value),
            Err(failure) => self.message("failed", failure.into()),
        };
        self.ready(&message).await;
        before_send();
        if let Err(error) = self.send(Kind::Call, message) {
            self.fail(Failure::BadReply(error));
        }
    }

    /// Sends a part of a stream.
    pub(super) async fn part(&self, tag: &'static str, value: Term) -> Result<(), String> {
        let message = self.message(tag, value);
        self.ready(&message).await;
        self.send(Kind::Items, message)
    }

    async fn ready(&self, message: &Term) {
        match self {
            Self::Local(channel, _) => channel.barrier.wait().await,
            Self::Remote(node, alias) => {
                let (router, to) = (node.router(), alias.clone().into());
                router.room(router.caller(), &to, message).await;
            }
        }
    }

    fn send(&self, kind: Kind, message: Term) -> Result<(), String> {
        match self {
            Self::Local(channel, call) => channel.send(kind, *call, &message),
            Self::Remote(node, alias) => node
                .send(alias.clone(), message)
                .map_err(|it| it.to_string()),
        }
    }

    fn message(&self, tag: &'static str, value: Term) -> Term {
        let id = match self {
            Self::Local(_, call) => Term::Integer(*call),
            Self::Remote(_, alias) => alias.into(),
        };
        Term::tuple([id, Term::atom(tag), value])
    }
}
