//! GenStage consumers, which receive events on demand.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::vec;

use futures_core::Stream;
use tiebeam_wire::{Atom, Reference, Term};
use tokio::time::sleep;

use super::demand::Demand;
use super::error::StageError;
use super::message::{Content, ToConsumer, to_producer};
use crate::actor::supervisor::is_expected;
use crate::node::Node;
use crate::node::error::{SendError, SpawnError};
use crate::node::process::entry::OVERSIZED;
use crate::node::process::{Destination, Process, Signal};
use crate::otp::notsup;
use crate::term::message::FromTerm;
use crate::util::stream::{Source, SourceStream};

/// Backoff before retrying a rejected request when the connection appears to have capacity.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// Which producer exits are errors for the consumer: GenStage's `:cancel` option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Cancel {
    /// Every exit is an error.
    #[default]
    Permanent,
    /// An exit with `normal`, `shutdown` or `{shutdown, _}` ends the stream. Any other reason is an
    /// error.
    Transient,
    /// No exit is an error.
    Temporary,
}

/// Subscription options, with GenStage's defaults.
#[derive(Clone, Debug)]
#[must_use]
pub struct SubscribeOptions {
    max_demand: u32,
    min_demand: Option<u32>,
    cancel: Cancel,
    others: Vec<(Atom, Term)>,
}

impl Default for SubscribeOptions {
    fn default() -> Self {
        Self {
            max_demand: 1_000,
            min_demand: None,
            cancel: Cancel::default(),
            others: Vec::new(),
        }
    }
}

impl SubscribeOptions {
    /// Returns the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the maximum number of events in flight or buffered. Defaults to 1,000.
    pub fn max_demand(mut self, events: u32) -> Self {
        self.max_demand = events;
        self
    }

    /// Sets the number of outstanding events at which the consumer sends more demand. Defaults to
    /// half of `max_demand`.
    pub fn min_demand(mut self, events: u32) -> Self {
        self.min_demand = Some(events);
        self
    }

    /// Sets which producer exits are errors. Defaults to [`Cancel::Permanent`].
    pub fn cancel(mut self, cancel: Cancel) -> Self {
        self.cancel = cancel;
        self
    }

    /// Adds an option for the producer, such as `partition` for `GenStage.PartitionDispatcher`.
    pub fn option(mut self, name: Atom, value: impl Into<Term>) -> Self {
        self.others.push((name, value.into()));
        self
    }

    fn min(&self) -> u32 {
        self.min_demand.unwrap_or(self.max_demand / 2)
    }

    /// Returns the keyword list sent to the producer.
    fn to_term(&self) -> Term {
        let cancel = match self.cancel {
            Cancel::Permanent => "permanent",
            Cancel::Transient => "transient",
            Cancel::Temporary => "temporary",
        };
        let own = [
            (
                Atom::of("max_demand"),
                Term::from(u64::from(self.max_demand)),
            ),
            (Atom::of("min_demand"), Term::from(u64::from(self.min()))),
            (Atom::of("cancel"), Term::atom(cancel)),
        ];
        let options = own.into_iter().chain(self.others.iter().cloned());
        let options = options.map(|(name, value)| Term::tuple([Term::from(name), value]));
        Term::from(options.collect::<Vec<_>>())
    }
}

/// A subscription to a producer, created by [`Node::gen_stage_consumer`].
///
/// An event counts as handled when the application requests the next one, so a slow application
/// applies back-pressure. Dropping the consumer ends the subscription, and events in flight are
/// lost.
pub struct Consumer<T> {
    process: Process,
    producer: Destination,
    /// The monitor on the producer, which doubles as the subscription tag.
    tag: Reference,
    /// Requests queued while the connection is busy. Bounded by the outstanding demand, because
    /// each new demand follows an event.
    requests: VecDeque<Term>,
    demand: Demand,
    cancel: Cancel,
    /// Remaining events from the last message.
    events: vec::IntoIter<Term>,
    /// Whether the application is handling an event.
    handling: bool,
    cancelled: bool,
    /// The exit or cancellation reason.
    exit_reason: Option<Term>,
    /// The limit that a dropped batch exceeded.
    oversized: Option<String>,
    marker: PhantomData<fn() -> T>,
}

impl Node {
    /// Subscribes to a GenStage producer. A missing or unreachable producer is reported by
    /// [`Consumer::recv`].
    ///
    /// # Errors
    /// [`SpawnError::Invalid`] if `min_demand` is not below `max_demand`.
    pub fn gen_stage_consumer<T: FromTerm>(
        &self,
        producer: impl Into<Destination>,
        options: SubscribeOptions,
    ) -> Result<Consumer<T>, SpawnError> {
        let (min, max) = (options.min(), options.max_demand);
        if min >= max {
            let reason = format!("min_demand ({min}) must be below max_demand ({max})");
            return Err(SpawnError::Invalid(reason));
        }
        let (mut process, producer) = (self.spawn_anonymous()?, producer.into());
        process.refuse_system_messages();
        process
            .entry()
            .reports_oversized
            .store(true, Ordering::Relaxed);
        let tag = process.monitor(producer.clone());
        let mut consumer = Consumer {
            process,
            producer,
            tag,
            requests: VecDeque::new(),
            demand: Demand::new(min.into(), max.into()),
            cancel: options.cancel,
            events: Vec::new().into_iter(),
            handling: false,
            cancelled: false,
            exit_reason: None,
            oversized: None,
            marker: PhantomData,
        };
        consumer.send_request([
            Term::atom("subscribe"),
            Term::atom("nil"),
            options.to_term(),
        ]);
        consumer.ask(max.into());
        Ok(consumer)
    }
}

impl<T: FromTerm> Consumer<T> {
    /// Returns the next event, or `None` if the subscription ended in a way that its [`Cancel`]
    /// mode allows.
    ///
    /// # Errors
    /// - [`StageError::Ended`] for any other producer exit or cancellation.
    /// - [`StageError::Misfit`] if the event has the wrong type. The next call returns the next
    ///   event.
    /// - [`StageError::Oversized`] once a batch was dropped, in every [`Cancel`] mode.
    ///
    /// # Cancel safety
    /// This method is cancel safe: dropping the future loses no events.
    pub async fn recv(&mut self) -> Result<Option<T>, StageError> {
        if std::mem::take(&mut self.handling)
            && let Some(demand) = self.demand.handled()
            && !self.cancelled
        {
            self.ask(demand);
        }
        loop {
            self.send_requests();
            if let Some(event) = self.events.next() {
                self.handling = true;
                return match T::from_term(&event) {
                    Ok(event) => Ok(Some(event)),
                    Err(misfit) => Err(StageError::Misfit { event, misfit }),
                };
            }
            if let Some(limit) = &self.oversized {
                return Err(StageError::Oversized(limit.clone()));
            }
            if let Some(reason) = &self.exit_reason {
                return self.finish(reason);
            }
            let router = Arc::clone(self.process.node().router());
            let consumer = self.process.pid().clone();
            let capacity = async {
                if let Some(request) = self.requests.front() {
                    router
                        .wait_for_capacity(&consumer, &self.producer, request)
                        .await;
                }
                // While the connection is being established, there is no capacity to wait on.
                sleep(RETRY_DELAY).await;
            };
            let signal = tokio::select! {
                signal = self.process.recv() => signal,
                () = capacity, if !self.requests.is_empty() => continue,
            };
            match signal {
                Some(signal) => self.handle(signal),
                // The consumer's process was terminated externally.
                None => {
                    self.exit_reason =
                        Some(self.process.exit_reason().unwrap_or(Term::atom("killed")))
                }
            }
        }
    }
}

impl<T: FromTerm + Send + 'static> Consumer<T> {
    /// Converts the consumer to a stream of the results of [`recv`](Self::recv). The stream ends
    /// after any error but [`StageError::Misfit`].
    pub fn into_stream(self) -> impl Stream<Item = Result<T, StageError>> + Send + Unpin {
        SourceStream::from(UntilEnded(Some(self)))
    }
}

/// Drops the consumer after a final error, which it would repeat forever.
struct UntilEnded<T>(Option<Consumer<T>>);

impl<T: FromTerm + Send + 'static> Source for UntilEnded<T> {
    type Item = Result<T, StageError>;

    async fn recv(&mut self) -> Option<Self::Item> {
        let result = self.0.as_mut()?.recv().await;
        if !matches!(result, Ok(_) | Err(StageError::Misfit { .. })) {
            self.0 = None;
        }
        result.transpose()
    }
}

impl<T> Consumer<T> {
    /// Cancels the subscription. [`Consumer::recv`] still returns the events in flight, then
    /// `None`.
    pub fn cancel(&mut self) {
        if !std::mem::replace(&mut self.cancelled, true) {
            self.send_request([Term::atom("cancel"), Term::atom("normal")]);
        }
    }

    fn finish(&self, reason: &Term) -> Result<Option<T>, StageError> {
        let allowed = match self.cancel {
            Cancel::Permanent => false,
            Cancel::Transient => is_expected(reason),
            Cancel::Temporary => true,
        };
        if allowed || self.cancelled {
            Ok(None)
        } else {
            Err(StageError::Ended(reason.clone()))
        }
    }

    fn handle(&mut self, signal: Signal) {
        if let Signal::Message(message) = &signal
            && let Some([tag, Term::Binary(limit)]) = message.as_tuple()
            && tag.is_atom(OVERSIZED)
        {
            // The number of lost events is unknown, so the demand cannot be restored.
            self.oversized = Some(String::from_utf8_lossy(limit).into_owned());
            return self.cancel();
        }
        match signal {
            Signal::Message(message) => match ToConsumer::from_term(message) {
                Some(message) if message.tag.as_reference() == Some(&self.tag) => {
                    match message.content {
                        Content::Events(events) => self.events = events.into_iter(),
                        Content::Cancel(reason) => self.exit_reason = Some(reason),
                    }
                }
                _ => {}
            },
            Signal::Down {
                reference, reason, ..
            } if reference == self.tag => self.exit_reason = Some(reason),
            Signal::Call(call) => {
                // An error means that the caller is gone.
                let _ = call.reply_term(notsup());
            }
            _ => {}
        }
    }

    fn ask(&mut self, events: u64) {
        self.send_request([Term::atom("ask"), Term::from(events)]);
    }

    fn send_request(&mut self, request: impl Into<Vec<Term>>) {
        let tag = Term::from(&self.tag);
        let request = to_producer(self.process.pid(), tag, request);
        self.requests.push_back(request);
        self.send_requests();
    }

    /// Sends queued requests until the connection is busy.
    fn send_requests(&mut self) {
        while let Some(request) = self.requests.front() {
            match self.process.send(self.producer.clone(), request.clone()) {
                // The monitor reports a lost connection, or the exit of a local producer, whose
                // last events may still be queued.
                Ok(()) | Err(SendError::NotRegistered(_)) => {}
                Err(SendError::Busy { .. }) => return,
                // Any other failure would leave both sides waiting for each other.
                Err(error) => self.exit_reason = Some(Term::from(error.to_string())),
            }
            self.requests.pop_front();
        }
    }
}

impl<T> fmt::Debug for Consumer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer")
            .field("producer", &self.producer)
            .finish_non_exhaustive()
    }
}
