//! Chooses the thread on which an admitted call starts.
//!
//! A method occupies at most one [reader](readers) at a time. That bounds the number of readers,
//! and a method that suddenly blocks interrupts the reading only once.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use tokio::runtime::Handle;

use super::{Capacity, Dispatcher, Route};
use crate::node::runtime::Schedulers;
use crate::service::Interface;
use crate::service::channel::frame::Rows;
use crate::service::channel::readers;
use crate::service::dispatcher::blocking::QueuePosition;
use crate::service::dispatcher::waiting_calls::{self, Job, Waiter};
use crate::service::invocation::Invocation;
use crate::service::invocation::arguments::Arguments;
use crate::service::responder::CallId;

/// A call for [`Dispatcher::run`] or [`Dispatcher::spawn`].
pub(crate) struct Admitted {
    pub(super) id: CallId,
    pub(super) future: Pin<Box<dyn Future<Output = ()> + Send>>,
    pub(super) start: Start,
}

impl Admitted {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let _start = std::mem::take(&mut self.start);
        self.future.as_mut().poll(context)
    }
}

/// How a call starts.
#[derive(Default)]
pub(super) enum Start {
    #[default]
    Task,
    /// An `async` call, which is counted until its first poll returns. Later calls of its method
    /// become tasks meanwhile, which keeps them behind it.
    Async(Occupancy),
    /// A blocking call within its method's limit of threads.
    Blocking(Arc<Capacity>),
    /// A blocking call beyond that limit.
    Waiting(Arc<Waiter>),
}

/// Keeps later calls of a method off the readers.
pub(super) struct Occupancy {
    method: Arc<Capacity>,
    is_first: bool,
}

impl Occupancy {
    fn new(method: &Arc<Capacity>) -> Self {
        Self {
            method: Arc::clone(method),
            is_first: method.occupants.fetch_add(1, Ordering::Relaxed) == 0,
        }
    }
}

impl Drop for Occupancy {
    fn drop(&mut self) {
        self.method.occupants.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<S: Interface> Dispatcher<S> {
    pub(super) fn plan(&self, route: &Route<S>, invocation: &mut Invocation) -> Start {
        let Route { method, capacity } = route;
        let may_hold_handle = || {
            method.arguments.iter().any(|(_, ty)| ty.may_hold_handle)
                && *self.handles.count().borrow() > 0
        };
        // Only the repetition of a request with refused rows allows no rows.
        let is_repeated = matches!(invocation.arguments, Arguments::Encoded { rows, .. } if rows == Rows::Nowhere);
        match &mut invocation.position {
            _ if method.is_stream => Start::Task,
            None => Start::Async(Occupancy::new(capacity)),
            Some(_) if invocation.local.is_none() => Start::Task,
            // A task decodes before it waits, and so keeps the value of a handle that is closed.
            Some(QueuePosition::Queued(_)) if may_hold_handle() => Start::Task,
            // Such a call is probably invalid, and has already waited for its turn.
            Some(QueuePosition::Queued(_)) if is_repeated => Start::Task,
            Some(position) => match capacity.threads.waiter(position) {
                Some(waiter) => Start::Waiting(waiter),
                None => Start::Blocking(Arc::clone(capacity)),
            },
        }
    }

    /// Starts a call that this thread has read from the channel.
    pub(crate) fn run(self: &Arc<Self>, call: Admitted) {
        let job = |call| Box::new((Arc::clone(self), call));
        match &call.start {
            Start::Async(occupancy) if occupancy.is_first => {
                readers::prepare(occupancy.method.first_poll.speed());
                self.run_here(call);
            }
            Start::Async(_) | Start::Task => self.spawn(call, &self.schedulers),
            Start::Blocking(method) => {
                let occupancy = Occupancy::new(method);
                if !occupancy.is_first {
                    return waiting_calls::run_in_pool(job(call));
                }
                readers::prepare(occupancy.method.first_poll.speed());
                waiting_calls::run(|| self.run_here(call));
            }
            Start::Waiting(waiter) => {
                let waiter = Arc::clone(waiter);
                match self.calls.lock().get_mut(&call.id) {
                    Some(entry) => entry.waiter = Some(Arc::clone(&waiter)),
                    // The next leader has already read its cancellation.
                    None => return,
                }
                waiter.wait(job(call));
            }
        }
    }

    /// Polls a call as its task would: inside the runtime, and with a full cooperative budget. The
    /// load decides where a call runs, so that must not decide which of Tokio's functions panic. If
    /// the call waits, a task polls it again with a real waker.
    fn run_here(&self, mut call: Admitted) {
        let poll = poll_fn(|_| Poll::Ready(call.poll(&mut Context::from_waker(Waker::noop()))));
        if self.schedulers.runtime().block_on(poll).is_pending() {
            self.spawn(call, &self.schedulers);
        }
    }

    pub(crate) fn spawn(&self, mut call: Admitted, schedulers: &Schedulers) {
        // The lock keeps the task from removing its entry before the entry is complete.
        let mut calls = self.calls.lock();
        let entry = calls.get_mut(&call.id);
        let task = schedulers.spawn(poll_fn(move |context| call.poll(context)));
        if let Some(entry) = entry {
            entry.task = Some(task);
        }
    }
}

impl<S: Interface> Job for (Arc<Dispatcher<S>>, Admitted) {
    fn run(self: Box<Self>) {
        let (dispatcher, call) = *self;
        dispatcher.run_here(call);
    }

    fn spawn(self: Box<Self>) {
        let (dispatcher, call) = *self;
        dispatcher.spawn(call, &dispatcher.schedulers);
    }

    fn runtime(&self) -> &Handle {
        self.0.schedulers.runtime()
    }
}
