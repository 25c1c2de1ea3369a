//! Logs on another thread. A `tracing` subscriber runs in the thread of the event, and may block, as
//! on a full pipe. That must delay neither the renewal of a lease nor its end.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use tracing::{Dispatch, Span, dispatcher, warn};

/// Maximum number of queued entries. Further ones are dropped, and their count is logged. A normal
/// cluster has a few a minute, but every message from a faulty peer can cause one.
const MAX_QUEUED: usize = 1024;

type Entry = (Dispatch, Span, Box<dyn FnOnce() + Send>);

static DROPPED: AtomicUsize = AtomicUsize::new(0);

static QUEUE: LazyLock<SyncSender<Entry>> = LazyLock::new(|| {
    let (queue, entries) = sync_channel(MAX_QUEUED);
    let builder = std::thread::Builder::new().name("tiebeam-log".into());
    // Without the thread, the queue is disconnected.
    drop(builder.spawn(move || run(&entries)));
    queue
});

/// Runs `log` later, in order, with the caller's subscriber and span.
pub(crate) fn defer(log: impl FnOnce() + Send + 'static) {
    let subscriber = dispatcher::get_default(Dispatch::clone);
    match QUEUE.try_send((subscriber, Span::current(), Box::new(log))) {
        Ok(()) => {}
        Err(TrySendError::Full(_)) => drop(DROPPED.fetch_add(1, Relaxed)),
        Err(TrySendError::Disconnected((_, _, log))) => log(),
    }
}

fn run(entries: &Receiver<Entry>) {
    for (subscriber, span, log) in entries {
        dispatcher::with_default(&subscriber, || {
            span.in_scope(log);
            let dropped = DROPPED.swap(0, Relaxed);
            if dropped > 0 {
                warn!("dropped {dropped} log entries: the tracing subscriber is too slow");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::defer;

    #[test]
    fn blocked_entry_delays_no_caller_and_keeps_the_order() {
        let ((unblock, unblocked), (log, logged)) = (channel(), channel());
        defer(move || unblocked.recv().unwrap());
        for number in 0..3 {
            let log = log.clone();
            defer(move || log.send(number).unwrap());
        }
        unblock.send(()).unwrap();
        assert!(logged.iter().take(3).eq(0..3));
    }
}
