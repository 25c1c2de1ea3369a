//! GenStage producers, which dispatch the application's events by consumer demand.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use tiebeam_wire::decode::decode;
use tiebeam_wire::{Atom, Pid, Term, value};
use tokio::sync::{mpsc, watch};

use super::dispatcher::Dispatcher;
use super::error::StageError;
use super::message::{ConsumerRequest, ToProducer, cancelled, events};
use crate::node::connection::{Urgency, held};
use crate::node::error::{SendError, SpawnError};
use crate::node::process::entry::Entry;
use crate::node::process::{Destination, Process, Signal};
use crate::node::{Node, PendingRequest};
use crate::otp::notsup;
use crate::util::log::{debug, warn};

/// Maximum number of events per message, regardless of demand.
const BATCH_MAX: usize = 1_000;

/// Size in bytes at which a batch is closed. A Rust node drops messages over 256 MiB.
const BATCH_BYTES: usize = 1 << 20;

/// A GenStage producer, created by [`Node::gen_stage_producer`]. Clones refer to the same producer.
///
/// Each event goes to the one consumer with the highest demand, as with
/// `GenStage.DemandDispatcher`. If a consumer exits, its unhandled events are lost.
///
/// Once the last clone is dropped and all events are dispatched, the producer exits with the reason
/// `normal`. Consumers that subscribed with `cancel: :transient` or `:temporary` keep running. If
/// the application or its node stops in any other way, subscribers see a failure.
pub struct Producer<T: ?Sized> {
    node: Node,
    process: Arc<Entry>,
    events: mpsc::Sender<Term>,
    readers: watch::Receiver<Readers>,
    marker: PhantomData<fn(&T)>,
}

/// The consumers' nodes, which may still have unread events. The producer's task drops the sender
/// after its process exits.
type Readers = BTreeSet<Atom>;

impl Node {
    /// Starts a GenStage producer with a locally registered name. Elixir consumers subscribe to
    /// `{:name, :"rust@host"}`.
    ///
    /// Up to `buffer` events are buffered. While the buffer is full, [`Producer::send`] waits.
    pub fn gen_stage_producer<T: Serialize + ?Sized>(
        &self,
        name: &str,
        buffer: usize,
    ) -> Result<Producer<T>, SpawnError> {
        let mut process = self.spawn(name)?;
        process.refuse_system_messages();
        let (sender, events) = mpsc::channel(buffer.max(1));
        let (readers_tx, readers) = watch::channel(Readers::new());
        let entry = Arc::clone(process.entry());
        self.run(process, |process| serve(process, events, readers_tx));
        Ok(Producer {
            node: self.clone(),
            process: entry,
            events: sender,
            readers,
            marker: PhantomData,
        })
    }
}

impl<T: Serialize + ?Sized> Producer<T> {
    /// Sends an event, waiting for buffer capacity.
    ///
    /// # Errors
    /// [`StageError::Ended`] if the producer was terminated externally.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, the event is not sent.
    pub async fn send(&self, event: &T) -> Result<(), StageError> {
        // Validate now: an unencodable term would later be lost along with its whole batch.
        let bytes = value::to_vec(event).map_err(|error| StageError::Encode(error.to_string()))?;
        let event = decode(&bytes.into()).map_err(|error| StageError::Encode(error.to_string()))?;
        if self.events.send(event).await.is_err() {
            let end = self.node.wait_for_exit(self.pid()).await;
            let reason = self.process.state().exited.clone();
            return Err(StageError::Ended(reason.unwrap_or(end)));
        }
        Ok(())
    }
}

impl<T: ?Sized> Producer<T> {
    /// Returns the producer's pid. An exit signal ([`Node::send_exit`]) terminates it, and its
    /// consumers see the reason.
    pub fn pid(&self) -> &Pid {
        &self.process.pid
    }

    /// Waits until all events are dispatched, the producer has exited, and the consumers' nodes
    /// have received both. The application can then exit safely. The producer does not exit until
    /// all its clones are dropped.
    ///
    /// If a node hangs, this waits until its connection closes.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn finish(self) {
        let Self {
            node,
            process,
            events,
            mut readers,
            ..
        } = self;
        drop(events);
        // The error means that the sender was dropped.
        let _ = readers.wait_for(|_| false).await;
        // A monitor acts as a barrier: a node handles it after all earlier signals from the same
        // sender. No process has this name, so the reply is immediate.
        let router = node.router();
        let readers = readers.borrow().clone().into_iter();
        let pending: Vec<PendingRequest> = readers
            .filter(|reader| router.connection(reader).is_some())
            .map(|reader| {
                let query = PendingRequest::new(router, &process.pid, reader.clone());
                query.monitor((Atom::of("undefined"), reader).into(), Urgency::Required);
                query
            })
            .collect();
        for query in pending {
            query.outcome().await;
        }
    }
}

impl<T: ?Sized> Clone for Producer<T> {
    fn clone(&self) -> Self {
        Self {
            node: self.node.clone(),
            process: Arc::clone(&self.process),
            events: self.events.clone(),
            readers: self.readers.clone(),
            marker: PhantomData,
        }
    }
}

impl<T: ?Sized> fmt::Debug for Producer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Producer")
            .field("pid", self.pid())
            .finish_non_exhaustive()
    }
}

async fn serve(
    mut process: Process,
    mut queue: mpsc::Receiver<Term>,
    readers: watch::Sender<Readers>,
) -> Result<(), Term> {
    produce(&mut process, &mut queue, &readers).await;
    // This notifies the consumers. `finish` may proceed only afterwards, so `readers` is dropped
    // last.
    process.exit(Term::atom("normal"));
    Ok(())
}

/// Dispatches events until the queue is closed and drained, or the process exits.
async fn produce(
    process: &mut Process,
    queue: &mut mpsc::Receiver<Term>,
    readers: &watch::Sender<Readers>,
) {
    let mut dispatcher = Dispatcher::default();
    // One event is dequeued even without demand, which is how this process detects that the queue
    // has closed.
    let mut first = None;
    loop {
        if let Some(event) = first.take() {
            if let Some(turn) = dispatcher.next(BATCH_MAX) {
                let (mut bytes, mut batch) = (held(&event), vec![event]);
                while batch.len() < turn.count
                    && bytes < BATCH_BYTES
                    && let Ok(event) = queue.try_recv()
                {
                    bytes += held(&event);
                    batch.push(event);
                }
                let (consumer, tag) = turn.take(batch.len());
                let message = events(process.pid(), tag, batch);
                if let Err(error) = send_to_consumer(process, &consumer, message).await {
                    warn!(?consumer, "failed to send events to a consumer: {error}");
                }
                first = queue.try_recv().ok();
                // Consumers with outstanding demand may have exited meanwhile.
                while let Some(signal) = process.try_recv() {
                    handle(signal, process, &mut dispatcher, readers).await;
                }
                continue;
            }
            first = Some(event);
        }
        tokio::select! {
            signal = process.recv() => match signal {
                Some(signal) => handle(signal, process, &mut dispatcher, readers).await,
                None => return,
            },
            event = queue.recv(), if first.is_none() => match event {
                Some(event) => first = Some(event),
                None => return,
            },
        }
    }
}

async fn handle(
    signal: Signal,
    process: &Process,
    dispatcher: &mut Dispatcher,
    readers: &watch::Sender<Readers>,
) {
    let message = match signal {
        Signal::Message(message) => message,
        Signal::Down { reference, .. } => return dispatcher.down(&reference),
        Signal::Call(call) => {
            // An error means that the caller is gone.
            let _ = call.reply_term(notsup());
            return;
        }
        _ => return,
    };
    let Some(ToProducer {
        consumer,
        tag,
        request,
    }) = ToProducer::from_term(message)
    else {
        debug!(producer = ?process.pid(), "ignored an unexpected message");
        return;
    };
    // A reply or a monitor would dial the node. A pid in a message must never trigger a dial.
    let router = process.node().router();
    if consumer.node != *process.node().name() && router.connection(&consumer.node).is_none() {
        return;
    }
    // The subscriptions to cancel, with their reasons.
    let mut closed: Vec<(Pid, Term, Term)> = Vec::new();
    let mut end = |tag: &Term, reason| {
        let Some(subscription) = dispatcher.cancel(tag) else {
            return false;
        };
        process.demonitor(&subscription.monitor);
        closed.push((subscription.consumer, subscription.tag, reason));
        true
    };
    let known = match request {
        ConsumerRequest::Subscribe { replaces } => {
            if let Some((other, reason)) = replaces {
                end(&other, reason);
            }
            match dispatcher.refusal(&tag) {
                Some(reason) => closed.push((consumer.clone(), tag.clone(), reason)),
                None => {
                    let monitor = process.monitor(&consumer);
                    dispatcher.subscribe(consumer.clone(), tag.clone(), monitor);
                    readers.send_modify(|readers| {
                        // A disconnected node has lost its unread events.
                        readers.retain(|reader| router.connection(reader).is_some());
                        readers.insert(consumer.node.clone());
                    });
                }
            }
            true
        }
        ConsumerRequest::Ask(count) => dispatcher.add_demand(&tag, count),
        ConsumerRequest::Cancel(reason) => end(&tag, reason),
    };
    if !known {
        closed.push((consumer, tag, Term::atom("unknown_subscription")));
    }
    for (consumer, tag, reason) in closed {
        let message = cancelled(process.pid(), tag, reason);
        if let Err(error) = send_to_consumer(process, &consumer, message).await {
            debug!(?consumer, "failed to send a cancellation: {error}");
        }
    }
}

/// Sends a message to a consumer once its connection has capacity. The message is enqueued even if
/// other senders refill the queue first, because a consumer that misses events or a cancellation
/// would wait forever.
async fn send_to_consumer(
    process: &Process,
    consumer: &Pid,
    message: Term,
) -> Result<(), SendError> {
    let (router, to) = (process.node().router(), Destination::from(consumer));
    router.wait_for_capacity(process.pid(), &to, &message).await;
    router.send_as(
        process.entry(),
        process.pid(),
        to,
        message,
        Urgency::Required,
    )
}
