//! Sends the replies to a call over the transport that it arrived on.

pub(super) mod batch;
#[allow(missing_docs, reason = "public only for generated code")]
pub(super) mod reply;
pub(super) mod streaming;

use std::sync::Arc;

use super::channel::Channel;
use super::channel::frame::{Kind, Packet};
use super::invocation::{Failure, Outcome};
use super::remote::rpc::Collector;
use crate::node::Node;
use crate::term::{Pid, Reference, Term};
use crate::util::log::warn;
use batch::Batch;
use reply::{Body, Reply};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum CallId {
    Local(i64),
    Remote(Reference),
    Rpc(Pid),
}

/// A call on the channel.
#[derive(Clone, Copy)]
pub(crate) struct Local {
    pub(crate) channel: &'static Channel,
    pub(crate) call: i64,
    /// Whether the VM waits for [`Local::report_start`].
    pub(crate) reports_start: bool,
}

impl Local {
    /// Lets the VM send the method's next requests.
    pub(crate) fn report_start(self) {
        if self.reports_start {
            let message = Term::tuple([Term::atom("started"), self.call.into()]);
            self.channel.report(Kind::Control, &message);
        }
    }
}

#[derive(Clone)]
pub(crate) enum Responder {
    Local(Local),
    Remote(Node, Reference),
    Rpc(Arc<Collector>),
}

impl Responder {
    pub(crate) fn id(&self) -> CallId {
        match self {
            Self::Local(local) => CallId::Local(local.call),
            Self::Remote(_, alias) => CallId::Remote(alias.clone()),
            Self::Rpc(collector) => CallId::Rpc(collector.process.clone()),
        }
    }

    pub(crate) fn local(&self) -> Option<Local> {
        match self {
            Self::Local(local) => Some(*local),
            _ => None,
        }
    }

    /// Reports a failure without waiting for the connection.
    pub(crate) fn fail(&self, failure: Failure) {
        let sent = match self {
            Self::Local(Local { channel, call, .. }) => {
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
    pub(crate) async fn finish(&self, outcome: Outcome, before_send: impl FnOnce()) {
        let (tag, value) = match (self, outcome) {
            (Self::Rpc(collector), outcome) => {
                before_send();
                return collector.finish(outcome);
            }
            (Self::Local(Local { channel, call, .. }), Ok(Reply(Body::Packet(reply)))) => {
                channel.barrier.wait().await;
                before_send();
                return channel.reply(Kind::Call, *call, reply).await;
            }
            (_, outcome) => match outcome.and_then(Reply::into_term) {
                Ok(value) => ("ok", value),
                Err(failure) => ("failed", failure.into()),
            },
        };
        if let Err(error) = self.send(Kind::Call, tag, value, before_send).await {
            self.fail(Failure::BadReply(error));
        }
    }

    /// Sends one item of a stream.
    pub(crate) async fn send_item(&self, item: Term) -> Result<(), String> {
        self.send(Kind::Items, "item", item, || ()).await
    }

    pub(crate) async fn send_batch(&self, batch: Batch) -> Result<(), String> {
        match self {
            Self::Local(Local { channel, call, .. }) if batch.is_encoded() => {
                let items = batch
                    .into_packet(*call)
                    .map_err(|error| error.to_string())?;
                channel.barrier.wait().await;
                channel.reply(Kind::Items, *call, items).await;
                Ok(())
            }
            _ => {
                self.send(Kind::Items, "items", Term::List(batch.terms), || ())
                    .await
            }
        }
    }

    async fn send(
        &self,
        kind: Kind,
        tag: &'static str,
        value: Term,
        before_send: impl FnOnce(),
    ) -> Result<(), String> {
        match self {
            Self::Local(Local { channel, call, .. }) => {
                let reply = Packet::of(kind, *call, &message(*call, tag, value));
                channel.barrier.wait().await;
                before_send();
                channel.reply(kind, *call, reply?).await;
                Ok(())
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
