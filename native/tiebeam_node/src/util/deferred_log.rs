//! Keeps the application's `tracing` subscriber off the node's system threads.
//!
//! A subscriber runs in the thread of the event, and may block, as on a full pipe. System threads
//! therefore use a proxy, which queues their events for a logging thread.

mod event;

use std::cell::OnceCell;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::oneshot;
use tracing::dispatcher::{self, DefaultGuard};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Metadata, Subscriber, warn};

use event::OwnedEvent;

/// Maximum size of the queued events, in bytes. Further ones are dropped, and their count is
/// logged. A normal cluster has a few a minute, but every message from a faulty peer can cause one.
const MAX_QUEUED_BYTES: usize = 4 * 1024 * 1024;

/// How long a stalled subscriber can delay each step of a shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The proxy for the global subscriber, once there is one. Setting a subscriber any earlier would
/// turn off the fallback of `tracing` to the `log` crate, for the whole application.
static PROXY: OnceLock<Dispatch> = OnceLock::new();

thread_local! {
    static INSTALLED: OnceCell<DefaultGuard> = const { OnceCell::new() };
}

/// Defers all further events of this thread. Call it after every wakeup, because the application
/// may set its subscriber at any time.
pub(crate) fn install() {
    INSTALLED.with(|installed| {
        if installed.get().is_none()
            && let Some(proxy) = PROXY.get().or_else(start)
        {
            installed.get_or_init(|| dispatcher::set_default(proxy));
        }
    });
}

fn start() -> Option<&'static Dispatch> {
    let subscriber = dispatcher::get_default(Dispatch::clone);
    if subscriber.is::<NoSubscriber>() {
        return None;
    }
    let proxy = Proxy::start(subscriber).ok()?;
    Some(PROXY.get_or_init(|| Dispatch::new(proxy)))
}

/// Defers the events of system code that runs on a thread of the application or on a scheduler.
pub(crate) fn sync_scope<T>(function: impl FnOnce() -> T) -> T {
    let _guard = PROXY.get().map(dispatcher::set_default);
    function()
}

/// Like [`sync_scope`], for a future.
pub(crate) async fn scope<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| sync_scope(|| future.as_mut().poll(context))).await
}

/// Waits briefly until the queued events are logged, because the application may exit next.
pub(crate) async fn flush() {
    if let Some(proxy) = PROXY.get().and_then(Dispatch::downcast_ref::<Proxy>)
        && proxy.counters.queued_bytes.load(SeqCst) > 0
    {
        let (done, flushed) = oneshot::channel();
        let _ = proxy.queue.send(Entry::Flush(done));
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
    }
}

enum Entry {
    Event(OwnedEvent),
    Flush(oneshot::Sender<()>),
}

#[derive(Default)]
struct Counters {
    queued_bytes: AtomicUsize,
    dropped: AtomicUsize,
}

/// Queues events, and passes all other calls to the subscriber.
struct Proxy {
    subscriber: Dispatch,
    queue: Sender<Entry>,
    counters: Arc<Counters>,
}

impl Proxy {
    /// Starts the logging thread, which exits when the proxy is dropped.
    fn start(subscriber: Dispatch) -> std::io::Result<Self> {
        let ((queue, entries), counters) = (channel(), Arc::default());
        let proxy = Self {
            subscriber: subscriber.clone(),
            queue,
            counters: Arc::clone(&counters),
        };
        let builder = std::thread::Builder::new().name("tiebeam-log".into());
        builder.spawn(move || run(&subscriber, &entries, &counters))?;
        Ok(proxy)
    }
}

fn run(subscriber: &Dispatch, entries: &Receiver<Entry>, counters: &Counters) {
    let _guard = dispatcher::set_default(subscriber);
    for entry in entries {
        match entry {
            Entry::Flush(done) => _ = done.send(()),
            Entry::Event(event) => {
                // A subscriber that panics loses only this event.
                let _ = catch_unwind(AssertUnwindSafe(|| {
                    event.dispatch(subscriber);
                    if let dropped @ 1.. = counters.dropped.swap(0, SeqCst) {
                        warn!("dropped {dropped} log entries: the tracing subscriber is too slow");
                    }
                }));
                counters.queued_bytes.fetch_sub(event.size(), SeqCst);
            }
        }
    }
}

impl Subscriber for Proxy {
    fn event(&self, event: &Event<'_>) {
        if self.counters.queued_bytes.load(SeqCst) >= MAX_QUEUED_BYTES {
            self.counters.dropped.fetch_add(1, SeqCst);
            return;
        }
        let event = OwnedEvent::new(event);
        self.counters.queued_bytes.fetch_add(event.size(), SeqCst);
        // The thread outlives the sender.
        let _ = self.queue.send(Entry::Event(event));
    }

    /// `tracing` uses the highest level of all subscribers, which this must not raise.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        self.subscriber.register_callsite(metadata)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.subscriber.enabled(metadata)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.subscriber.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.subscriber.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.subscriber.record_follows_from(span, follows);
    }

    fn enter(&self, span: &Id) {
        self.subscriber.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.subscriber.exit(span);
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.subscriber.clone_span(span)
    }

    fn try_close(&self, span: Id) -> bool {
        self.subscriber.try_close(span)
    }
}

// The feature provides `tracing_subscriber`.
#[cfg(all(test, feature = "service"))]
mod tests {
    use std::io;
    use std::sync::mpsc::{SyncSender, sync_channel};

    use tracing::info;
    use tracing_subscriber::prelude::*;

    use super::*;

    struct Pipe(SyncSender<String>);

    impl io::Write for Pipe {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _ = self.0.send(String::from_utf8_lossy(line).into_owned());
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Logs to a subscriber that blocks until each warning is read, beside a more verbose layer.
    fn warnings(log: impl FnOnce()) -> Vec<String> {
        let (sender, lines) = sync_channel(0);
        let json = tracing_subscriber::fmt::layer().json();
        let json = json.with_writer(move || Pipe(sender.clone()));
        let verbose = tracing_subscriber::fmt::layer().with_writer(io::sink);
        let subscriber = tracing_subscriber::registry()
            .with(json.with_filter(LevelFilter::WARN))
            .with(verbose.with_filter(LevelFilter::INFO));
        tracing::subscriber::with_default(Proxy::start(subscriber.into()).unwrap(), log);
        lines.iter().collect()
    }

    #[test]
    fn events_keep_their_order_fields_and_filters() {
        let lines = warnings(|| {
            for term in 0..3 {
                info!("filtered");
                warn!(term, node = %"a@h", event = "up", led = true, "text");
            }
        });
        assert_eq!(lines.len(), 3);
        for (term, line) in lines.iter().enumerate() {
            let fields = format!(r#""text","term":{term},"node":"a@h","event":"up","led":true"#);
            assert!(line.contains(&fields), "{line}");
        }
    }

    #[test]
    fn overflow_is_dropped_and_counted() {
        let text = "x".repeat(MAX_QUEUED_BYTES / 2);
        let lines = warnings(|| (0..5).for_each(|_| warn!("{text}")));
        assert_eq!(lines.len(), 3);
        assert!(lines[1].contains("dropped 3 log entries"));
    }
}
