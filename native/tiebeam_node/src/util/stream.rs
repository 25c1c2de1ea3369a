//! Lets a subscription with an async receive loop implement `Stream`.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use crate::util::sync::Mutex;

/// Produces items, until it returns `None`.
pub(crate) trait Source: Send + 'static {
    type Item;

    fn recv(&mut self) -> impl Future<Output = Option<Self::Item>> + Send;
}

type Receiving<S> = Pin<Box<dyn Future<Output = (Option<<S as Source>::Item>, S)> + Send>>;

/// Polls a [`Source`]. It keeps a pending receive between polls, because dropping that future would
/// deregister the waker.
pub(crate) struct SourceStream<S: Source> {
    /// The source, unless a pending receive owns it.
    idle: Option<S>,
    /// The mutex is never contended. It keeps subscriptions `Sync` and unwind safe.
    receiving: Mutex<Option<Receiving<S>>>,
}

impl<S: Source> SourceStream<S> {
    /// Receives the next item. This is cancel safe, even if the source is not.
    pub(crate) async fn recv(&mut self) -> Option<S::Item> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    pub(crate) fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let mut receiving = self.receiving.lock();
        if let Some(mut source) = self.idle.take() {
            *receiving = Some(Box::pin(async move { (source.recv().await, source) }));
        }
        let future = receiving.as_mut().expect("a busy source has a receive");
        let (item, source) = ready!(future.as_mut().poll(cx));
        self.idle = Some(source);
        Poll::Ready(item)
    }

    /// Returns the source, unless a receive is pending.
    pub(crate) fn idle_source(&mut self) -> Option<&mut S> {
        self.idle.as_mut()
    }
}

impl<S: Source> From<S> for SourceStream<S> {
    fn from(source: S) -> Self {
        Self {
            idle: Some(source),
            receiving: Mutex::new(None),
        }
    }
}

impl<S: Source + Unpin> Stream for SourceStream<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        self.poll_recv(cx)
    }
}

impl<S: Source> fmt::Debug for SourceStream<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// Implements `Stream` for a subscription, with the `poll_recv` of the type or of one of its fields.
macro_rules! impl_stream {
    ($subscription:ident $(.$field:tt)? => $item:ty) => {
        /// Yields the same items as [`recv`](Self::recv).
        impl futures_core::Stream for $subscription {
            type Item = $item;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                cx: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<$item>> {
                self$(.$field)?.poll_recv(cx)
            }
        }
    };
}

pub(crate) use impl_stream;
