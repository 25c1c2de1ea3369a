//! Keeps the application's `tracing` subscriber off the node's system threads.
//!
//! A subscriber runs in the thread of the event, and may block, as on a full pipe. System threads
//! therefore set a flag, which makes the [crate's macros](super::log) queue their events for a
//! logging thread.
//!
//! Nothing here may set a scoped dispatcher: while one exists on any thread, `Span::current()` is
//! empty inside the application's layers. Only the logging thread may call `Subscriber::enabled`,
//! because per-layer filters keep the result for the thread's next event.

mod event;

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::oneshot;
use tracing::callsite::DefaultCallsite;
use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};
use tracing::{Dispatch, Level, dispatcher};

use super::log::capture;
pub(crate) use event::OwnedEvent;

/// Maximum size of the queued events, in bytes. Further ones are dropped, and their count is
/// logged. A normal cluster has a few a minute, but every message from a faulty peer can cause one.
const MAX_QUEUED_BYTES: usize = 4 * 1024 * 1024;

/// How long a stalled subscriber can delay each step of a shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

static QUEUE: OnceLock<Queue> = OnceLock::new();

thread_local! {
    static IS_SYSTEM: Cell<bool> = const { Cell::new(false) };
}

/// Defers all further events of this thread.
pub(crate) fn install() {
    IS_SYSTEM.set(true);
}

/// Defers the events of system code that runs on a thread of the application or on a scheduler.
pub(crate) fn sync_scope<T>(function: impl FnOnce() -> T) -> T {
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_SYSTEM.set(self.0);
        }
    }

    let _restore = Restore(IS_SYSTEM.replace(true));
    function()
}

/// Like [`sync_scope`], for a future.
pub(crate) async fn scope<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|context| sync_scope(|| future.as_mut().poll(context))).await
}

/// Whether this thread queues its events. Without a subscriber it does not, so that `tracing` can
/// fall back to the `log` crate.
pub(crate) fn is_deferred() -> bool {
    IS_SYSTEM.get() && LevelFilter::current() != LevelFilter::OFF
}

/// Applies the filters whose results `tracing` caches.
#[inline]
pub(crate) fn may_be_enabled(level: Level, callsite: &'static DefaultCallsite) -> bool {
    level <= STATIC_MAX_LEVEL && level <= LevelFilter::current() && !callsite.interest().is_never()
}

/// Queues an event for this thread's subscriber, or logs it here if no thread can be spawned.
pub(crate) fn enqueue(event: OwnedEvent) {
    let subscriber = dispatcher::get_default(Dispatch::clone);
    let start = || Queue::start().ok().map(|queue| QUEUE.get_or_init(|| queue));
    match QUEUE.get().or_else(start) {
        Some(queue) => queue.push(event, subscriber),
        None => event.dispatch(&subscriber),
    }
}

/// Waits briefly until the queued events are logged, because the application may exit next.
pub(crate) async fn flush() {
    if let Some(queue) = QUEUE.get()
        && queue.counters.queued_bytes.load(SeqCst) > 0
    {
        let (done, flushed) = oneshot::channel();
        let _ = queue.entries.send(Entry::Flush(done));
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
    }
}

enum Entry {
    Event(OwnedEvent, Dispatch),
    Flush(oneshot::Sender<()>),
}

#[derive(Default)]
struct Counters {
    queued_bytes: AtomicUsize,
    dropped: AtomicUsize,
}

struct Queue {
    entries: Sender<Entry>,
    counters: Arc<Counters>,
}

impl Queue {
    /// Starts the logging thread, which exits when the queue is dropped.
    fn start() -> std::io::Result<Self> {
        let ((entries, receiver), counters) = (channel(), Arc::default());
        let queue = Self {
            entries,
            counters: Arc::clone(&counters),
        };
        let builder = std::thread::Builder::new().name("tiebeam-log".into());
        builder.spawn(move || run(&receiver, &counters))?;
        Ok(queue)
    }

    fn push(&self, event: OwnedEvent, subscriber: Dispatch) {
        if self.counters.queued_bytes.load(SeqCst) >= MAX_QUEUED_BYTES {
            self.counters.dropped.fetch_add(1, SeqCst);
            return;
        }
        self.counters.queued_bytes.fetch_add(event.size(), SeqCst);
        // The thread outlives the sender.
        let _ = self.entries.send(Entry::Event(event, subscriber));
    }
}

fn run(entries: &Receiver<Entry>, counters: &Counters) {
    for entry in entries {
        match entry {
            Entry::Flush(done) => _ = done.send(()),
            Entry::Event(event, subscriber) => {
                // A subscriber that panics loses only this event.
                let _ = catch_unwind(AssertUnwindSafe(|| {
                    event.dispatch(&subscriber);
                    if let dropped @ 1.. = counters.dropped.swap(0, SeqCst)
                        && let Some(warning) = capture!((WARN, module_path!()) []
                            "dropped {dropped} log entries: the tracing subscriber is too slow")
                    {
                        warning.dispatch(&subscriber);
                    }
                }));
                counters.queued_bytes.fetch_sub(event.size(), SeqCst);
            }
        }
    }
}

// The feature provides `tracing_subscriber`.
#[cfg(all(test, feature = "service"))]
mod tests {
    use std::io;
    use std::sync::mpsc::{SyncSender, sync_channel};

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
    fn warnings(log: impl FnOnce(&dyn Fn(Option<OwnedEvent>))) -> Vec<String> {
        let (sender, lines) = sync_channel(0);
        let json = tracing_subscriber::fmt::layer().json();
        let json = json.with_writer(move || Pipe(sender.clone()));
        let verbose = tracing_subscriber::fmt::layer().with_writer(io::sink);
        let subscriber = tracing_subscriber::registry()
            .with(json.with_filter(LevelFilter::WARN))
            .with(verbose.with_filter(LevelFilter::INFO));
        let (queue, subscriber) = (Queue::start().unwrap(), Dispatch::new(subscriber));
        // With a single subscriber, a new callsite consults only its own thread's.
        let _second = Dispatch::new(tracing_subscriber::registry().with(LevelFilter::WARN));
        log(&move |event| queue.push(event.unwrap(), subscriber.clone()));
        lines.iter().collect()
    }

    #[test]
    fn events_keep_their_order_fields_and_filters() {
        let lines = warnings(|push| {
            for term in 0..3 {
                push(capture!((INFO, "test") [] "filtered"));
                push(
                    capture!((WARN, "t") [] term, node = %"a@h", event = "up", led = true, "text"),
                );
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
        let lines =
            warnings(|push| (0..5).for_each(|_| push(capture!((WARN, "test") [] "{text}"))));
        assert_eq!(lines.len(), 3);
        assert!(lines[1].contains("dropped 3 log entries"));
    }
}
