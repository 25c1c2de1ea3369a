//! Producers: events of the program go to the consumers that ask for them.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use tiebeam_wire::decode::decode;
use tiebeam_wire::{Atom, Pid, Term, value};
use tokio::sync::{mpsc, watch};
use tracing::{debug, warn};

use super::dispatcher::Dispatcher;
use super::error::StageError;
use super::message::{ConsumerRequest, ToProducer, cancelled, events};
use crate::node::connection::{Urgency, held};
use crate::node::error::{SendError, SpawnError};
use crate::node::process::entry::Entry;
use crate::node::process::{Destination, Process, Signal};
use crate::node::{Node, PendingRequest};
use crate::otp::notsup;

/// The most events in one message, whatever a consumer asks for.
const BATCH_MAX: usize = 1_000;

/// The bytes beyond which a message takes no further event: a Rust node drops a message of more than 256 MiB.
const BATCH_BYTES: usize = 1 << 20;

/// A producer of events, from [`Node::gen_stage_producer`]. Clones are the same producer.
///
/// Each event goes to one consumer: to the one that has asked for most, as with `GenStage.DemandDispatcher`. A consumer that ends takes
/// the events with it that it got and did not handle.
///
/// Once the last clone is dropped and consumers have taken all events, the producer ends with the reason `normal`: consumers that
/// subscribed with `cancel: :transient` or `:temporary` go on without it. Subscribers see any other end of the program or of its node
/// as the failure that it is.
pub struct Producer<T: ?Sized> {
    node: Node,
    process: Arc<Entry>,
    events: mpsc::Sender<Term>,
    readers: watch::Receiver<Readers>,
    of: PhantomData<fn(&T)>,
}

/// The nodes of consumers, which may still have events to read. The task of the producer drops the sender once the process has ended.
type Readers = BTreeSet<Atom>;

impl Node {
    /// Starts a producer of GenStage under a name of this node. In Elixir a consumer subscribes to `{:name, :"rust@host"}`.
    ///
    /// `buffer` events may wait for a consumer. While as many wait, [`Producer::send`] waits as well.
    pub fn gen_stage_producer<T: Serialize + ?Sized>(
        &self,
        name: &str,
        buffer: usize,
    ) -> Result<Producer<T>, SpawnError> {
        let process = self.spawn(name)?;
        let (sender, events) = mpsc::channel(buffer.max(1));
        let (reading, readers) = watch::channel(Readers::new());
        let entry = Arc::clone(process.entry());
        self.run(process, |process| serve(process, events, reading));
        Ok(Producer {
            node: self.clone(),
            process: entry,
            events: sender,
            readers,
            of: PhantomData,
        })
    }
}

impl<T: Serialize + ?Sized> Producer<T> {
    /// Sends an event, once there is room for it.
    ///
    /// # Errors
    /// [`StageError::Ended`] if the producer was ended from outside.
    ///
    /// # Cancel safety
    /// Dropping the future before it is done sends nothing.
    pub async fn send(&self, event: &T) -> Result<(), StageError> {
        // A term that cannot be encoded would be lost later, with all events in the same message.
        let bytes = value::to_vec(event).map_err(|error| StageError::Encode(error.to_string()))?;
        let event = decode(&bytes.into()).map_err(|error| StageError::Encode(error.to_string()))?;
        if self.events.send(event).await.is_err() {
            let end = self.node.wait_for_end(self.pid()).await;
            let reason = self.process.state().exited.clone();
            return Err(StageError::Ended(reason.unwrap_or(end)));
        }
        Ok(())
    }
}

impl<T: ?Sized> Producer<T> {
    /// The pid of the producer. An exit signal ends it, and its consumers see the reason: [`Node::send_exit`].
    pub fn pid(&self) -> &Pid {
        &self.process.pid
    }

    /// Waits until consumers have taken all events, the producer has ended, and the nodes of its consumers have read both. So the program
    /// may end then. The producer does not end before its other clones are dropped.
    ///
    /// A node that hangs is waited for until its connection ends.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn finish(self) {
        let Self {
            node,
            process,
            events,
            mut readers,
            ..
        } = self;
        drop(events);
        // The error says that the sender was dropped.
        let _ = readers.wait_for(|_| false).await;
        // A node answers a monitor in order with what the same sender sent before. No process has this name, so it answers at once.
        let router = node.router();
        let readers = readers.borrow().clone().into_iter();
        let asked: Vec<PendingRequest> = readers
            .filter(|reader| router.connection(reader).is_some())
            .map(|reader| {
                let question = PendingRequest::new(router, &process.pid, reader.clone());
                question.monitor((Atom::of("undefined"), reader).into(), Urgency::Must);
                question
            })
            .collect();
        for question in asked {
            question.outcome().await;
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
            of: PhantomData,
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
    // This tells consumers of the end. Only then may `finish` go on, so `readers` is dropped after it.
    process.exit(Term::atom("normal"));
    Ok(())
}

/// Gives events to consumers until there are no more, or the process has ended.
async fn produce(
    process: &mut Process,
    queue: &mut mpsc::Receiver<Term>,
    readers: &watch::Sender<Readers>,
) {
    let mut dispatcher = Dispatcher::default();
    // Taken out of the queue although nobody has asked for it: only so does this process notice that the queue has ended.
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
                if let Err(error) = tell(process, &consumer, message).await {
                    warn!(?consumer, "events do not reach a consumer: {error}");
                }
                first = queue.try_recv().ok();
                // Consumers may have ended meanwhile, whatever they have asked for.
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
        debug!(producer = ?process.pid(), "a message that is no consumer's was ignored");
        return;
    };
    // An answer and a monitor would dial. No message may make this node dial another one by naming a pid.
    let router = process.node().router();
    if consumer.node != *process.node().name() && router.connection(&consumer.node).is_none() {
        return;
    }
    // The subscriptions that end, and why.
    let mut ended: Vec<(Pid, Term, Term)> = Vec::new();
    let mut end = |tag: &Term, reason| {
        let Some(subscription) = dispatcher.cancel(tag) else {
            return false;
        };
        process.demonitor(&subscription.monitor);
        ended.push((subscription.consumer, subscription.tag, reason));
        true
    };
    let known = match request {
        ConsumerRequest::Subscribe { instead_of } => {
            if let Some((other, reason)) = instead_of {
                end(&other, reason);
            }
            match dispatcher.refusal(&tag) {
                Some(reason) => ended.push((consumer.clone(), tag.clone(), reason)),
                None => {
                    let monitor = process.monitor(&consumer);
                    dispatcher.subscribe(consumer.clone(), tag.clone(), monitor);
                    readers.send_modify(|readers| {
                        // A node that was disconnected has lost what it had not read.
                        readers.retain(|reader| router.connection(reader).is_some());
                        readers.insert(consumer.node.clone());
                    });
                }
            }
            true
        }
        ConsumerRequest::Ask(count) => dispatcher.ask(&tag, count),
        ConsumerRequest::Cancel(reason) => end(&tag, reason),
    };
    if !known {
        ended.push((consumer, tag, Term::atom("unknown_subscription")));
    }
    for (consumer, tag, reason) in ended {
        let message = cancelled(process.pid(), tag, reason);
        if let Err(error) = tell(process, &consumer, message).await {
            debug!(?consumer, "a consumer does not hear of its end: {error}");
        }
    }
}

/// Sends a message to a consumer once its node has room. Other senders may fill the queue meanwhile; the message goes all the same. A
/// consumer that misses its events, or its end, would wait for ever.
async fn tell(process: &Process, consumer: &Pid, message: Term) -> Result<(), SendError> {
    let (router, to) = (process.node().router(), Destination::from(consumer));
    router.room(process.pid(), &to, &message).await;
    router.send_as(process.entry(), process.pid(), to, message, Urgency::Must)
}
