//! Sends the replies to a call over the transport that it arrived on.

use std::sync::Arc;

use tracing::warn;

use super::channel::Channel;
use super::frame::Kind;
use super::invocation::{Failure, Outcome};
use super::rpc::Collector;
use crate::node::Node;
use crate::term::{Pid, Reference, Term};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum CallId {
    Local(i64),
    Remote(Reference),
    Rpc(Pid),
}

#[derive(Clone)]
pub(super) enum Responder {
    Local(&'static Channel, i64),
    Remote(Node, Reference),
    Rpc(Arc<Collector>),
}

impl Responder {
    pub(super) fn id(&self) -> CallId {
        match self {
            Self::Local(_, call) => CallId::Local(*call),
            Self::Remote(_, alias) => CallId::Remote(alias.clone()),
            Self::Rpc(collector) => CallId::Rpc(collector.process.clone()),
        }
    }

    /// Reports a failure without waiting for the connection.
    pub(super) fn fail(&self, failure: Failure) {
        let sent = match self {
            Self::Local(channel, call) => {
                channel.send(Kind::Call, *call, &message(*call, "failed", failure.into()))
            }
            Self::Remote(node, alias) => {
                send(node, alias, message(alias, "failed", failure.into()))
            }
            Self::Rpc(collector) => return collector.finish(Err(failure)),
        };
        if let Err(error) = sent {
            warn!("failed to send a reply: {error}");
        }
    }

    /// Sends the final reply. `before_send` runs once the transport is ready for it.
    pub(super) async fn finish(&self, outcome: Outcome, before_send: impl FnOnce()) {
        let (tag, value) = match (self, outcome) {
            (Self::Rpc(collector), outcome) => {
                before_send();
                return collector.finish(outcome);
            }
            (_, Ok(value)) => ("ok", value),
            (_, Err(failure)) => ("failed", failure.into()),
        };
        if let Err(error) = self.send(Kind::Call, tag, value, before_send).await {
            self.fail(Failure::BadReply(error));
        }
    }

    /// Sends a part of a stream.
    pub(super) async fn send_part(&self, tag: &'static str, value: Term) -> Result<(), String> {
        self.send(Kind::Items, tag, value, || ()).await
    }

    async fn send(
        &self,
        kind: Kind,
        tag: &'static str,
        value: Term,
        before_send: impl FnOnce(),
    ) -> Result<(), String> {
        match self {
            Self::Local(channel, call) => {
                channel.barrier.wait().await;
                before_send();
                channel.send(kind, *call, &message(*call, tag, value))
            }
            Self::Remote(node, alias) => {
                let (router, to) = (node.router(), alias.clone().into());
                let message = message(alias, tag, value);
                router
                    .wait_for_capacity(router.caller(), &to, &message)
                    .await;
                before_send();
                send(node, alias, message)
            }
            Self::Rpc(collector) => collector.push(value),
        }
    }
}

fn send(node: &Node, alias: &Reference, message: Term) -> Result<(), String> {
    node.send(alias.clone(), message)
        .map_err(|error| error.to_string())
}

fn message(id: impl Into<Term>, tag: &'static str, value: Term) -> Term {
    Term::tuple([id.into(), Term::atom(tag), value])
}
