//! Runs one call: decodes its arguments and executes it.

pub(super) mod arguments;

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, ready};

use futures_core::Stream;
use serde::de::DeserializeOwned;
use tiebeam_wire::DecodeError;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::block_in_place;
use tracing::Span;

use super::dispatcher::blocking::{QueuePosition, Threads};
use super::dispatcher::request::{CURRENT, Request};
use super::dispatcher::waiting_calls;
use super::responder::Local;
use super::responder::reply::Reply;
use super::responder::streaming::Sender;
use crate::node::runtime::may_block;
use crate::term::Term;
use arguments::Arguments;

/// The reply to a call. A stream replies `nil` after its last item.
pub(crate) type Outcome = Result<Reply, Failure>;

/// The outcome of a method that returns nothing.
pub fn unit() -> Outcome {
    Ok(Term::atom("ok").into())
}

/// Calls a method that is not `async` from the task of its stream.
pub fn blocking<T>(method: impl FnOnce() -> T) -> T {
    may_block(method)
}

/// The encoded items of an iterator.
type Items<'a> = Box<dyn Iterator<Item = Outcome> + Send + 'a>;

/// Erases the type of an iterator. The compiler cannot prove that adapters such as `FlatMap` are
/// `Send` across an `.await`.
pub fn encoded<'a, I: Iterator + Send + 'a>(
    iterator: I,
    encode: impl Fn(I::Item) -> Outcome + Send + 'a,
) -> Items<'a> {
    Box::new(iterator.map(encode))
}

/// Why a call failed.
#[derive(Debug)]
pub enum Failure {
    UndefinedFunction,
    /// The call was not started, so the caller may try another instance.
    Draining,
    Overloaded,
    BadArgument {
        name: &'static str,
        message: String,
    },
    /// An argument with rows was refused, so the caller must send it without them.
    BadRows,
    BadHandle(Term),
    /// The handles in the reply would exceed this limit.
    TooManyHandles(usize),
    BadReply(String),
    /// The reply nests deeper than this limit.
    TooDeep(usize),
    SystemLimit(String),
    /// A restart interrupted the stream.
    Restarted,
    Panic(String),
    /// The method returned this encoded `Err` instead of a stream.
    Returned(Term),
}

impl Failure {
    pub(crate) fn undecodable(error: &DecodeError) -> Self {
        Self::SystemLimit(format!("failed to decode the arguments: {error}"))
    }
}

impl From<Failure> for Term {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::UndefinedFunction => Self::atom("undefined_function"),
            Failure::Draining => Self::atom("draining"),
            Failure::Overloaded => Self::atom("overloaded"),
            Failure::BadArgument { name, message } => {
                Self::tuple([Self::atom("bad_argument"), name.into(), message.into()])
            }
            Failure::BadRows => Self::atom("bad_rows"),
            Failure::BadHandle(reason) => Self::tuple([Self::atom("bad_handle"), reason]),
            Failure::TooManyHandles(limit) => {
                Self::tuple([Self::atom("too_many_handles"), (limit as u64).into()])
            }
            Failure::BadReply(message) => Self::tuple([Self::atom("bad_reply"), message.into()]),
            Failure::TooDeep(limit) => {
                let message =
                    format!("the reply is nested deeper than the limit of {limit} levels");
                Failure::BadReply(message).into()
            }
            Failure::SystemLimit(message) => {
                Self::tuple([Self::atom("system_limit"), message.into()])
            }
            Failure::Restarted => Self::tuple(["down", "restart"].map(Self::atom)),
            Failure::Panic(message) => Self::tuple([Self::atom("panic"), message.into()]),
            Failure::Returned(error) => error,
        }
    }
}

/// The arguments and state that a handler needs to run a call.
pub struct Invocation {
    pub(crate) arguments: Arguments,
    pub(crate) request: Request,
    pub(crate) local: Option<Local>,
    pub(crate) threads: Arc<Threads>,
    /// `None` unless the method is blocking.
    pub(crate) position: Option<QueuePosition>,
    pub(crate) stream: Option<Arc<Sender>>,
    /// Counts the call towards its method's limit.
    pub(crate) slot: Arc<OwnedSemaphorePermit>,
    /// Makes a graceful shutdown wait for the call.
    pub(crate) running: watch::Receiver<bool>,
}

impl Invocation {
    /// Decodes the next argument.
    pub fn argument<T: DeserializeOwned>(&mut self, name: &'static str) -> Result<T, Failure> {
        let value = self.arguments.next().ok_or(Failure::UndefinedFunction)?;
        match (value, self.request.handles().take_error()) {
            (Ok(value), _) => Ok(value),
            (Err(_), _) if self.arguments.has_rows() => Err(Failure::BadRows),
            (Err(_), Some(error)) => Err(error.into()),
            (Err(error), None) => {
                let message = error.to_string();
                Err(Failure::BadArgument { name, message })
            }
        }
    }

    /// Precedes a method that needs no thread of its own.
    pub fn report_start(&self) {
        self.local.inspect(|local| local.report_start());
    }

    /// Runs a blocking method once one of its threads is free.
    pub async fn blocking(self, method: impl FnOnce() -> Outcome + Send + 'static) -> Outcome {
        let position = self.position.ok_or(Failure::UndefinedFunction)?;
        let thread = position.acquire().await.map_err(|_| Failure::Draining)?;
        let local = self.local;
        // The caller of a cancelled call may have made a later one, which must not be overtaken.
        let unless_cancelled = move |request: &Request| match request.is_cancelled() {
            true => Err(Failure::Draining),
            false => {
                local.inspect(|local| local.report_start());
                method()
            }
        };
        if waiting_calls::owns_thread() {
            return block_in_place(|| unless_cancelled(&self.request));
        }
        if self.threads.is_quick() {
            return self.threads.run_inline(|| unless_cancelled(&self.request));
        }
        let (request, span) = (self.request, Span::current());
        // A cancelled call holds these until its method returns.
        let held = (thread, self.slot, self.running);
        let outcome = Box::pin(self.threads.run(move || {
            let _held = held;
            CURRENT.sync_scope(request.clone(), || {
                span.in_scope(|| unless_cancelled(&request))
            })
        }));
        outcome.await.unwrap_or(Err(Failure::Draining))
    }

    /// Waits until another iterator of the method may block, which starts the call.
    pub async fn reserve_iterator(&mut self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.threads.iterators).acquire_owned().await;
        self.report_start();
        permit.ok()
    }

    /// Sends the items of an iterator, which may block.
    pub async fn iterate(self, mut items: Items<'_>) -> Outcome {
        let sender = self.stream.ok_or(Failure::UndefinedFunction)?;
        let iterators = &self.threads.iterators;
        let mut acquire = pin!(iterators.acquire());
        let outcome = sender.run(|cx| {
            let _permit = ready!(acquire.as_mut().poll(cx));
            acquire.set(iterators.acquire());
            Poll::Ready(may_block(|| items.next()))
        });
        outcome.await
    }

    /// Sends the items of a stream. The stream is polled only while the caller has demand.
    pub async fn stream<S: Stream>(
        self,
        stream: S,
        encode: impl Fn(S::Item) -> Outcome,
    ) -> Outcome {
        let mut stream = pin!(stream);
        let sender = self.stream.ok_or(Failure::UndefinedFunction)?;
        sender
            .run(|cx| stream.as_mut().poll_next(cx).map(|item| item.map(&encode)))
            .await
    }
}

/// Runs a handler, and turns a panic into the failure of its call. The panic hook has logged it.
pub(crate) async fn catch_panic<T>(
    handler: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut handler = pin!(handler);
    poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| handler.as_mut().poll(cx)));
        polled.unwrap_or_else(|panic| Poll::Ready(Err(Failure::Panic(panic_message(&*panic)))))
    })
    .await
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let literal = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let message = literal.or_else(|| panic.downcast_ref::<String>().cloned());
    message.unwrap_or_else(|| "no message".to_owned())
}
