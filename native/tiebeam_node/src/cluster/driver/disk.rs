//! Persists the Raft log on a thread that owns the store. A no-op on in-memory nodes.

use std::sync::mpsc::RecvTimeoutError;
use std::thread::JoinHandle;
use std::time::Duration;
#[cfg(feature = "store")]
use std::time::Instant;

use tiebeam_core::Event;
#[cfg(feature = "store")]
use tiebeam_core::NodeName;
use tiebeam_core::raft::group::{Disk, Stored};
use tiebeam_core::raft::{MemberId, PersistToken};
#[cfg(feature = "store")]
use tiebeam_store::{Store, StoreError};
use tokio::sync::mpsc;

#[cfg(feature = "store")]
use crate::cluster::membership::config::ClusterError;
use crate::util::deferred_log;
use crate::util::log::error;
#[cfg(feature = "store")]
use crate::util::log::warn;

/// How long startup waits for another OS process to close the store, as it may be about to exit.
#[cfg(feature = "store")]
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
#[cfg(feature = "store")]
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Retry delay for a write that lacks a file descriptor.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Executes the core's disk writes in order.
///
/// Writes that arrive during another write are batched and synced together. The core bounds the
/// queue: a leader stops sending to a member that does not acknowledge, and transfers leadership
/// when its own disk stalls.
#[derive(Debug)]
pub(in crate::cluster) enum Writer {
    /// No persistence. Writes are acknowledged immediately, and the node gets a new Raft member id
    /// on each start.
    Memory,
    /// A thread writes to the store.
    Thread(Thread),
}

#[derive(Debug)]
pub(in crate::cluster) struct Thread {
    /// Batches for the thread, one at a time.
    batches: Option<std::sync::mpsc::SyncSender<Vec<Disk>>>,
    /// One result per batch.
    results: mpsc::UnboundedReceiver<Result<PersistToken, String>>,
    waiting: Vec<Disk>,
    writing: bool,
    thread: Option<JoinHandle<()>>,
}

/// The state recovered at startup, and the writer for subsequent changes.
pub(in crate::cluster) struct Opened {
    pub(in crate::cluster) writer: Writer,
    pub(in crate::cluster) member: MemberId,
    pub(in crate::cluster) stored: Stored,
}

impl Writer {
    /// Creates a writer that persists nothing.
    pub(in crate::cluster) fn memory() -> Opened {
        Opened {
            writer: Self::Memory,
            member: MemberId(rand::random()),
            stored: Stored::default(),
        }
    }

    /// Opens this node's store in `directory` and starts the writer thread.
    #[cfg(feature = "store")]
    pub(in crate::cluster) async fn open(
        directory: std::path::PathBuf,
        node: NodeName,
        cluster: String,
    ) -> Result<Opened, ClusterError> {
        // Opening reads and verifies several megabytes, so it runs on a blocking thread.
        let open = move || {
            let deadline = Instant::now() + LOCK_TIMEOUT;
            loop {
                let fresh = || MemberId(rand::random());
                match Store::open(&directory, &node, &cluster, fresh) {
                    Err(StoreError::InUse { .. }) if Instant::now() < deadline => {
                        std::thread::sleep(LOCK_RETRY_DELAY);
                    }
                    opened => return opened,
                }
            }
        };
        let opened = match tokio::task::spawn_blocking(open).await {
            Ok(opened) => opened.map_err(ClusterError::store)?,
            // The runtime is shutting down, and the node with it.
            Err(_) => return Err(ClusterError::Stopped),
        };
        let mut store = opened.store;
        log_warnings(&mut store);
        let write = move |batch: &[Disk]| {
            let written = store.write_all(batch);
            log_warnings(&mut store);
            match written {
                Err(StoreError::Shortage) => None,
                written => Some(written.map_err(|error| error.to_string())),
            }
        };
        Ok(Opened {
            writer: Self::Thread(Thread::start(write).map_err(ClusterError::thread)?),
            member: opened.member,
            stored: opened.stored,
        })
    }

    /// Enqueues a write. Without a store, returns the acknowledgement directly; otherwise
    /// [`Writer::written`] returns it.
    pub(in crate::cluster) fn write(&mut self, disk: Disk) -> Option<Event> {
        match self {
            Self::Memory => Some(Event::Persisted {
                token: disk.write.token,
            }),
            Self::Thread(thread) => {
                thread.waiting.push(disk);
                thread.next();
                None
            }
        }
    }

    /// Waits until a batch is persisted or fails. Stays pending if there is nothing to write.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn written(&mut self) -> Event {
        let Self::Thread(thread) = self else {
            return std::future::pending().await;
        };
        if !thread.writing {
            return std::future::pending().await;
        }
        let result = thread.results.recv().await;
        thread.writing = false;
        match result {
            Some(Ok(token)) => {
                thread.next();
                Event::Persisted { token }
            }
            Some(Err(reason)) => {
                thread.stop();
                Event::Unpersisted { why: reason }
            }
            None => {
                thread.stop();
                let reason = "the Raft log writer thread exited".to_owned();
                Event::Unpersisted { why: reason }
            }
        }
    }
}

#[cfg(feature = "store")]
fn log_warnings(store: &mut Store) {
    for warning in store.take_warnings() {
        warn!("{warning}");
    }
}

impl Thread {
    /// Starts the thread. `write` returns `None` to be retried.
    fn start(
        mut write: impl FnMut(&[Disk]) -> Option<Result<(), String>> + Send + 'static,
    ) -> std::io::Result<Self> {
        let (batches, to_write) = std::sync::mpsc::sync_channel::<Vec<Disk>>(1);
        let (done, results) = mpsc::unbounded_channel();
        let work = move || {
            deferred_log::install();
            for batch in &to_write {
                // Tokens increase, so the last one acknowledges the whole batch.
                let last = batch.last().map(|disk| disk.write.token);
                let result = loop {
                    if let Some(result) = write(&batch) {
                        break result.map(|()| last.unwrap_or_default());
                    }
                    // No batch follows before this one's result, so only a stop ends the delay.
                    let delay = to_write.recv_timeout(WRITE_RETRY_DELAY);
                    if !matches!(delay, Err(RecvTimeoutError::Timeout)) {
                        return;
                    }
                };
                let failed = result.is_err();
                if done.send(result).is_err() || failed {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("tiebeam-store".to_owned());
        Ok(Self {
            thread: Some(thread.spawn(work)?),
            batches: Some(batches),
            results,
            waiting: Vec::new(),
            writing: false,
        })
    }

    /// Starts the next batch, unless one is in flight.
    fn next(&mut self) {
        let Some(batches) = &self.batches else {
            // The core already knows that the disk failed. Later writes are never acknowledged.
            self.waiting.clear();
            return;
        };
        if self.writing || self.waiting.is_empty() {
            return;
        }
        self.writing = true;
        // An error means that the thread has exited, which `written` reports.
        let _ = batches.try_send(std::mem::take(&mut self.waiting));
    }

    fn stop(&mut self) {
        self.batches = None;
        self.waiting.clear();
    }
}

impl Drop for Thread {
    /// Waits for the in-flight write, so that the store is closed before the next start.
    fn drop(&mut self) {
        self.batches = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            error!("the Raft log writer thread panicked");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tiebeam_core::raft::Write;

    use super::*;

    fn disk(token: u64) -> Disk {
        Disk {
            bootstrap: None,
            clear: false,
            write: Write {
                token: PersistToken(token),
                hard: None,
                committed: 0,
                snapshot: None,
                purge: 0,
                truncate: None,
                entries: Vec::new(),
            },
        }
    }

    fn token(event: Event) -> u64 {
        match event {
            Event::Persisted { token } => token.0,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn queued_writes_are_batched_in_order() {
        let (release, held) = std::sync::mpsc::channel::<()>();
        let batches = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&batches);
        let thread = Thread::start(move |batch| {
            let tokens: Vec<u64> = batch.iter().map(|disk| disk.write.token.0).collect();
            seen.lock().unwrap().push(tokens);
            Some(held.recv().map_err(|error| error.to_string()))
        });
        let mut writer = Writer::Thread(thread.unwrap());
        for number in 1..=5 {
            assert_eq!(writer.write(disk(number)), None);
        }
        release.send(()).unwrap();
        assert_eq!(token(writer.written().await), 1);
        writer.write(disk(6));
        release.send(()).unwrap();
        assert_eq!(token(writer.written().await), 5);
        release.send(()).unwrap();
        assert_eq!(token(writer.written().await), 6);
        let nothing = tokio::time::timeout(Duration::from_millis(10), writer.written());
        assert!(nothing.await.is_err());
        drop(writer);
        assert_eq!(
            *batches.lock().unwrap(),
            [vec![1], vec![2, 3, 4, 5], vec![6]]
        );
    }

    #[tokio::test]
    async fn failed_write_stops_acknowledgements() {
        let mut count = 0;
        let thread = Thread::start(move |_| {
            count += 1;
            match count {
                1 => Some(Ok(())),
                2 => Some(Err("the disk is full".to_owned())),
                _ => panic!("written after a failure"),
            }
        });
        let mut writer = Writer::Thread(thread.unwrap());
        writer.write(disk(1));
        writer.write(disk(2));
        assert_eq!(token(writer.written().await), 1);
        writer.write(disk(3));
        let reason = "the disk is full".to_owned();
        assert_eq!(writer.written().await, Event::Unpersisted { why: reason });
        writer.write(disk(4));
        let nothing = tokio::time::timeout(Duration::from_millis(10), writer.written());
        assert!(nothing.await.is_err());
    }

    #[tokio::test]
    async fn write_is_retried_until_it_succeeds_or_the_writer_stops() {
        let mut attempts = 0;
        let thread = Thread::start(move |_| {
            attempts += 1;
            (attempts == 3).then_some(Ok(()))
        });
        let mut writer = Writer::Thread(thread.unwrap());
        writer.write(disk(1));
        writer.write(disk(2));
        assert_eq!(token(writer.written().await), 1);
        drop(writer);
    }

    #[tokio::test]
    async fn diskless_writes_are_acknowledged_immediately() {
        let mut opened = Writer::memory();
        let event = opened.writer.write(disk(7)).expect("an event");
        assert_eq!(token(event), 7);
        assert!(opened.stored.is_empty());
        assert_ne!(opened.member, Writer::memory().member);
    }
}
