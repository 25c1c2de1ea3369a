//! Sends the items of a stream in batches.
//!
//! The producer fills a buffer, and a second task sends it whenever the producer waits, yields or
//! blocks. No item waits for a later one.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::sync::{Notify, Semaphore};

use super::Responder;
use super::batch::Batch;
use super::reply::Reply;
use crate::node::runtime::Schedulers;
use crate::service::handle::scope::open_deferred;
use crate::service::invocation::{Failure, Outcome, catch_panic};
use crate::term::Term;
use crate::util::sync::Mutex;

/// Maximum outstanding demand, in items. Further demand is ignored.
const MAX_DEMAND: usize = 1 << 20;

/// Size in bytes at which the producer waits for its batch to be sent.
const MAX_BATCH: usize = 64 << 10;

/// Maximum number of unconsumed batches. It bounds the consumer's mailbox if items are large.
const MAX_BATCHES: usize = 32;

/// Time after which the producer yields, so that it can be cancelled and its items are sent.
const TIME_SLICE: Duration = Duration::from_millis(1);

pub(crate) struct Sender {
    responder: Responder,
    schedulers: Schedulers,
    demand: Semaphore,
    /// The number of batches that may be sent, or `None` if the caller expects single items.
    batches: Option<Semaphore>,
    buffer: Mutex<Batch>,
    filled: Notify,
    /// The first send error. The lock keeps batches in order.
    result: tokio::sync::Mutex<Result<(), String>>,
}

impl Sender {
    pub(crate) fn new(responder: Responder, schedulers: &Schedulers, is_batched: bool) -> Self {
        let schedulers = match &responder {
            Responder::Local(_) | Responder::Rpc(_) => schedulers,
            Responder::Remote(node, _) => node.runtime().schedulers(),
        };
        Self {
            schedulers: schedulers.clone(),
            responder,
            demand: Semaphore::new(0),
            batches: is_batched.then(|| Semaphore::new(MAX_BATCHES - 1)),
            buffer: Mutex::default(),
            filled: Notify::new(),
            result: Ok(()).into(),
        }
    }

    /// Adds demand, which the caller sends at the start and after each batch.
    pub(crate) fn add_demand(&self, count: i64) {
        let add = |to: &Semaphore, count: usize, max: usize| {
            to.add_permits(count.min(max.saturating_sub(to.available_permits())));
        };
        if let Some(batches) = &self.batches {
            add(batches, 1, MAX_BATCHES);
        }
        add(
            &self.demand,
            usize::try_from(count).unwrap_or(0),
            MAX_DEMAND,
        );
    }

    /// Sends the items of `next`, which is polled only while the caller has demand.
    pub(crate) async fn run(
        self: Arc<Self>,
        next: impl FnMut(&mut Context<'_>) -> Poll<Option<Outcome>>,
    ) -> Outcome {
        let sender = Arc::clone(&self);
        let _task = self.schedulers.spawn(async move {
            while sender.flush().await.is_ok() {
                sender.filled.notified().await;
            }
            sender.demand.close();
        });
        let outcome = catch_panic(self.produce(next)).await;
        self.flush().await?;
        outcome
    }

    async fn produce(
        &self,
        mut next: impl FnMut(&mut Context<'_>) -> Poll<Option<Outcome>>,
    ) -> Outcome {
        let mut deadline = Instant::now() + TIME_SLICE;
        'stream: while let Ok(permit) = self.demand.acquire().await {
            permit.forget();
            for _ in 0..=self.demand.forget_permits(MAX_DEMAND) {
                let Some(item) = poll_fn(&mut next).await else {
                    break 'stream;
                };
                let item = item?;
                open_deferred().await?;
                if self.push(item)? >= MAX_BATCH {
                    self.flush().await?;
                }
                if Instant::now() >= deadline {
                    tokio::task::yield_now().await;
                    deadline = Instant::now() + TIME_SLICE;
                }
            }
        }
        Ok(Term::atom("nil").into())
    }

    /// Returns the new size of the buffer.
    fn push(&self, item: Reply) -> Result<usize, Failure> {
        let mut batch = self.buffer.lock();
        if batch.is_empty() {
            self.filled.notify_one();
        }
        batch.push(item).map(|()| batch.size)
    }

    async fn flush(&self) -> Result<(), Failure> {
        let mut result = self.result.lock().await;
        if result.is_ok() && !self.buffer.lock().is_empty() {
            *result = self.send().await;
        }
        result.clone().map_err(Failure::BadReply)
    }

    async fn send(&self) -> Result<(), String> {
        let take = || std::mem::take(&mut *self.buffer.lock());
        if let Some(batches) = &self.batches {
            batches
                .acquire()
                .await
                .map_err(|error| error.to_string())?
                .forget();
            return self.responder.send_batch(take()).await;
        }
        for item in take().terms {
            self.responder.send_item(item).await?;
        }
        Ok(())
    }
}
