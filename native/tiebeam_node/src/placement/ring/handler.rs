//! Erases the type of a [`RingHandler`], so that all rings share the code that runs them.

use futures_util::future::BoxFuture;
use tiebeam_wire::Term;

use super::RingHandler;
use crate::cluster::raft::Token;
use crate::node::request::read;
use crate::placement::request::Caller;
use crate::placement::runner::ReleaseReason;
use crate::term::message::DecodeError;

/// The callbacks of a [`RingHandler`], with terms as requests and replies.
pub(super) trait Handler: Send + Sync {
    fn on_own(&self, partition: u32, token: Token) -> BoxFuture<'_, Result<(), Term>>;

    fn on_release(&self, partition: u32, reason: ReleaseReason) -> BoxFuture<'_, ()>;

    fn state(&self, partition: u32) -> BoxFuture<'_, Term>;

    fn restore(&self, partition: u32, state: Term) -> BoxFuture<'_, Result<(), Term>>;

    fn on_follow(&self, partition: u32) -> BoxFuture<'_, ()>;

    fn on_unfollow(&self, partition: u32) -> BoxFuture<'_, ()>;

    /// Decodes a request, and returns the future that handles it. That yields the reply to a call,
    /// and `None` for a cast.
    fn handle<'a>(
        &'a self,
        partition: u32,
        key: Term,
        request: &mut Term,
        from: Option<&'a Caller>,
    ) -> Result<BoxFuture<'a, Option<Term>>, DecodeError>;
}

impl<H: RingHandler> Handler for H {
    fn on_own(&self, partition: u32, token: Token) -> BoxFuture<'_, Result<(), Term>> {
        Box::pin(RingHandler::on_own(self, partition, token))
    }

    fn on_release(&self, partition: u32, reason: ReleaseReason) -> BoxFuture<'_, ()> {
        Box::pin(RingHandler::on_release(self, partition, reason))
    }

    fn state(&self, partition: u32) -> BoxFuture<'_, Term> {
        Box::pin(RingHandler::state(self, partition))
    }

    fn restore(&self, partition: u32, state: Term) -> BoxFuture<'_, Result<(), Term>> {
        Box::pin(RingHandler::restore(self, partition, state))
    }

    fn on_follow(&self, partition: u32) -> BoxFuture<'_, ()> {
        Box::pin(RingHandler::on_follow(self, partition))
    }

    fn on_unfollow(&self, partition: u32) -> BoxFuture<'_, ()> {
        Box::pin(RingHandler::on_unfollow(self, partition))
    }

    fn handle<'a>(
        &'a self,
        partition: u32,
        key: Term,
        request: &mut Term,
        from: Option<&'a Caller>,
    ) -> Result<BoxFuture<'a, Option<Term>>, DecodeError> {
        let request = read::<H, _>(if from.is_some() { "call" } else { "cast" }, request)?;
        Ok(match from {
            Some(from) => Box::pin(async move {
                let reply = self.handle_call(partition, key, request).await;
                Some(from.encode(&reply))
            }),
            None => Box::pin(async move {
                self.handle_cast(partition, key, request).await;
                None
            }),
        })
    }
}
