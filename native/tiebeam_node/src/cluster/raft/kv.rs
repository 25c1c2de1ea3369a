//! The Rust API of the cluster's key-value store.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_core::raft::fsm::{Expect, Stored, WatchId};
use tiebeam_core::raft::group::{Answer, Command, Read, Request, RequestOptions, Stopped};
use tiebeam_wire::{DecodeError, Term, decode, value};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::cluster::membership::handle::{self, Requester};
use crate::cluster::raft::watch_channel::{Overflow, Receiver};
use crate::cluster::raft::{LeadershipError, Shared, unexpected};
use crate::term::name::term_of;
use crate::term::typed;
use crate::util::stream::impl_stream;
use crate::util::time::core_duration;

mod backup;

pub use backup::{BackupError, ImportError, Restored};

/// A small key-value store replicated with Raft. An acknowledged write survives the loss of a
/// minority of voters, and is visible to every later read. Clones share the same store.
///
/// Keys are byte strings of up to [`MAX_KEY_BYTES`](crate::MAX_KEY_BYTES). Values are serde values
/// of up to [`MAX_VALUE_BYTES`](crate::MAX_VALUE_BYTES), stored in the external term format so that
/// Elixir and Rust can read each other's writes. Each write gives its key a new, higher revision.
///
/// ```no_run
/// # async fn keys(cluster: tiebeam_node::ClusterHandle)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use tiebeam_node::Expected;
///
/// let kv = cluster.kv();
/// let revision = kv.put("user:1", "Alice").await?; // Elixir: Tiebeam.KV.get(cluster, "user:1")
/// let user = kv.get::<String>("user:1").await?.expect("key was deleted concurrently");
/// assert!(user.revision >= revision);
/// kv.cas("user:1", Expected::Revision(user.revision), "Bob").await?;
/// for user in kv.list("user:").await? {
///     println!("{}: {}", user.key_text(), user.value::<String>()?);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Consistency
///
/// By default (see [`Kv::consistency`]), reads are linearizable: they see every write acknowledged
/// on any node before the read began. Such a read costs a message to the leader, and one from the
/// leader to a quorum.
///
/// # Errors
///
/// After [`LeadershipError::Unknown`], the write may have been applied or may still be: read the
/// key before retrying. All other errors mean that nothing was changed.
#[derive(Clone)]
pub struct Kv {
    shared: Shared,
    read: Consistency,
    follower: OnFollower,
}

/// How a follower handles writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnFollower {
    /// Forward the write to the leader.
    #[default]
    Forward,
    /// Reject the write with [`LeadershipError::NotLeader`], which names the last known leader.
    /// This is checked only on submission: if leadership changes while the write is in flight, it
    /// is still forwarded to the new leader.
    Error,
}

/// Read consistency level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every previously acknowledged write. Contacts the leader.
    #[default]
    Linearizable,
    /// Reads the local replica without waiting. The result can be stale by a heartbeat, or
    /// arbitrarily stale on a partitioned node.
    Local,
    /// Reads the local replica once it has reached this revision. Pass the revision of your own
    /// write for read-your-writes consistency.
    AtLeast(u64),
}

impl From<Consistency> for Read {
    fn from(consistency: Consistency) -> Self {
        match consistency {
            Consistency::Linearizable => Self::Linear,
            Consistency::Local => Self::Local,
            Consistency::AtLeast(revision) => Self::AtLeast(revision),
        }
    }
}

/// Precondition of a conditional write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expected {
    /// The key does not exist.
    Absent,
    /// The key has this revision.
    Revision(u64),
    /// The key has this value; see [`Expected::value`].
    Value(Arc<[u8]>),
}

impl Expected {
    /// Expects the key to have this value.
    ///
    /// A `HashSet` is encoded as a list in random order, so a value that contains one rarely
    /// matches. Use a `BTreeSet`, or [`Expected::Revision`].
    ///
    /// # Errors
    /// The value cannot be encoded as a term.
    pub fn value<T: Serialize + ?Sized>(value: &T) -> Result<Self, LeadershipError> {
        encoded(value).map(Self::Value)
    }
}

impl From<Expected> for Expect {
    fn from(expected: Expected) -> Self {
        match expected {
            Expected::Absent => Self::Revision(0),
            Expected::Revision(revision) => Self::Revision(revision),
            Expected::Value(value) => Self::Value(value),
        }
    }
}

/// Encodes a value for the Raft log. Fails on non-finite floats.
pub(in crate::cluster) fn encoded<T: Serialize + ?Sized>(
    value: &T,
) -> Result<Arc<[u8]>, LeadershipError> {
    match value::storing(|| value::to_vec(value)) {
        Ok(bytes) => Ok(bytes.into()),
        Err(error) => Err(LeadershipError::Value(error)),
    }
}

fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, typed::Error> {
    value::stored(|| value::from_bytes(bytes))
}

impl Kv {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self {
            shared,
            read: Consistency::default(),
            follower: OnFollower::default(),
        }
    }

    /// Returns a handle to the same store with this follower behaviour.
    #[must_use]
    pub fn on_follower(&self, follower: OnFollower) -> Self {
        Self {
            follower,
            ..self.clone()
        }
    }

    /// Returns a handle to the same store that reads with this consistency.
    #[must_use]
    pub fn consistency(&self, read: Consistency) -> Self {
        Self {
            read,
            ..self.clone()
        }
    }

    /// Returns a handle to the same store with this call timeout. Defaults to five seconds. Calls
    /// that time out fail with [`LeadershipError::NoQuorum`] or [`LeadershipError::Unknown`].
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        let mut handle = self.clone();
        handle.shared.timeout = timeout;
        handle
    }

    /// Returns a handle whose writes have these options.
    pub(crate) fn with_options(&self, options: RequestOptions) -> Self {
        let mut handle = self.clone();
        handle.shared.options = Some(Box::new(options));
        handle
    }

    // ---- writes

    /// Sets a key's value and returns its new revision. The write is applied once, even if it has
    /// to be resent.
    ///
    /// # Cancel safety
    /// Once polled, the write may be applied even if the future is dropped.
    pub async fn put<T: Serialize + ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
    ) -> Result<u64, LeadershipError> {
        self.put_bytes(key.as_ref(), encoded(value)?, Expect::Anything)
            .await
    }

    /// Sets the value of a key to a term, and returns its new revision; see [`Kv::put`].
    ///
    /// # Cancel safety
    /// See [`Kv::put`].
    pub async fn put_term(
        &self,
        key: impl AsRef<[u8]>,
        value: &Term,
    ) -> Result<u64, LeadershipError> {
        self.put(key, value).await
    }

    /// Compare-and-swap: sets a key's value if it matches `expected`, and returns the new revision.
    /// Otherwise fails with [`LeadershipError::Differs`].
    ///
    /// # Cancel safety
    /// See [`Kv::put`].
    pub async fn cas<T: Serialize + ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expected,
        value: &T,
    ) -> Result<u64, LeadershipError> {
        self.put_bytes(key.as_ref(), encoded(value)?, expected.into())
            .await
    }

    async fn put_bytes(
        &self,
        key: &[u8],
        value: Arc<[u8]>,
        expect: Expect,
    ) -> Result<u64, LeadershipError> {
        let put = |expect| Command::Put {
            key: key.to_vec(),
            value: value.clone(),
            expect,
        };
        self.change(key, put, expect).await
    }

    /// Deletes a key if it exists, and returns the revision of the deletion.
    ///
    /// # Cancel safety
    /// See [`Kv::put`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<u64, LeadershipError> {
        self.delete_bytes(key.as_ref(), Expect::Anything).await
    }

    /// Atomically deletes a key if it matches `expected`, and returns the revision of the deletion.
    /// Otherwise fails with [`LeadershipError::Differs`].
    ///
    /// # Cancel safety
    /// See [`Kv::put`].
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expected,
    ) -> Result<u64, LeadershipError> {
        self.delete_bytes(key.as_ref(), expected.into()).await
    }

    async fn delete_bytes(&self, key: &[u8], expect: Expect) -> Result<u64, LeadershipError> {
        let delete = |expect| Command::Delete {
            key: key.to_vec(),
            expect,
        };
        self.change(key, delete, expect).await
    }

    /// Performs a conditional write. The Raft group compares values bytewise, but equal terms can
    /// have different encodings because map key order varies. On a mismatch, this compares the
    /// decoded terms and, if they are equal, retries against the key's revision.
    async fn change(
        &self,
        key: &[u8],
        command: impl Fn(Expect) -> Command,
        expect: Expect,
    ) -> Result<u64, LeadershipError> {
        if self.follower == OnFollower::Error {
            let leader = self.shared.replica.leadership().leader;
            let own = self.shared.node.name();
            if leader
                .as_ref()
                .is_none_or(|leader| leader.as_str() != own.as_str())
            {
                return Err(LeadershipError::NotLeader { leader });
            }
        }
        let started = Instant::now();
        let mut reply = self.shared.done(command(expect.clone())).await;
        let Expect::Value(expected) = expect else {
            return reply;
        };
        while let Err(LeadershipError::Differs {
            revision: seen @ 1..,
        }) = reply
        {
            let copy = self
                .with_remaining_timeout(started)
                .consistency(Consistency::AtLeast(seen));
            let stored = copy.stored(key).await?;
            let revision = stored.as_ref().map_or(0, |stored| stored.revision);
            if stored.is_none_or(|stored| term_of(&stored.value) != term_of(&expected)) {
                return Err(LeadershipError::Differs { revision });
            }
            let command = command(Expect::Revision(revision));
            reply = self
                .with_remaining_timeout(started)
                .shared
                .done(command)
                .await;
        }
        reply
    }

    /// Returns a handle with the remaining timeout of a call that began at `started`.
    fn with_remaining_timeout(&self, started: Instant) -> Self {
        self.timeout(self.shared.timeout.saturating_sub(started.elapsed()))
    }

    // ---- reads

    /// Returns a key's value and revision, or `None` if it does not exist.
    ///
    /// # Errors
    /// The usual read errors, and [`LeadershipError::Value`] if the value does not decode as `T`.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn get<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<KvValue<T>>, LeadershipError> {
        let stored = self.stored(key.as_ref()).await?;
        let read = |stored: Stored| match decoded(&stored.value) {
            Ok(value) => Ok(KvValue {
                value,
                revision: stored.revision,
            }),
            Err(error) => Err(LeadershipError::Value(error)),
        };
        stored.map(read).transpose()
    }

    /// Returns a key's value as a term; see [`Kv::get`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn get_term(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<KvValue<Term>>, LeadershipError> {
        let stored = self.stored(key.as_ref()).await?;
        Ok(stored.map(|stored| KvValue {
            value: term_of(&stored.value),
            revision: stored.revision,
        }))
    }

    async fn stored(&self, key: &[u8]) -> Result<Option<Stored>, LeadershipError> {
        if self.read == Consistency::Local {
            let stored = self.shared.replica.key(key);
            self.check_participant()?;
            return Ok(stored);
        }
        let (key, read) = (key.to_vec(), self.read.into());
        match self.shared.request(Command::Get { key, read }).await? {
            Answer::Value(value) => Ok(value),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the entries whose keys start with `prefix`, in key order. The result shows the
    /// store at one revision, however long it is.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KvEntry>, LeadershipError> {
        let prefix = prefix.as_ref();
        let entry = |(key, stored)| KvEntry::new(key, stored);
        if self.read == Consistency::Local {
            let rows = self.shared.replica.keys(prefix);
            self.check_participant()?;
            return Ok(rows.into_iter().map(entry).collect());
        }
        let command = Command::List {
            prefix: prefix.to_vec(),
            read: self.read.into(),
        };
        let Answer::Values { rows } = self.shared.request(command).await? else {
            return Err(LeadershipError::Unknown);
        };
        Ok(Arc::unwrap_or_clone(rows).into_iter().map(entry).collect())
    }

    /// Rejects a local read if this node is not in the Raft group, since the result would be empty
    /// or stale. Call it after the read, because the replica is cleared as soon as the node drops
    /// out.
    fn check_participant(&self) -> Result<(), LeadershipError> {
        if !self.shared.is_participant {
            return Err(LeadershipError::NoGroup);
        }
        match &*self.shared.replica.stopped.borrow() {
            None if self.shared.requests.is_closed() => Err(LeadershipError::Ended),
            None => Ok(()),
            Some(Stopped::Left) => Err(LeadershipError::Left),
            Some(_) => Err(LeadershipError::Stopped),
        }
    }

    /// Watches the keys that start with `prefix`. Changes arrive in order, as this node applies
    /// them. To avoid missing any, call [`Kv::list`] after this method; duplicates then have a
    /// revision that you have already seen.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<KvChanges, LeadershipError> {
        let watch = WatchId(self.next_watch());
        let opened = self.open_watch(watch, prefix.as_ref(), Overflow::Skip);
        Ok(opened.await?.0)
    }

    /// Returns the first entries with this prefix in the local copy.
    pub(crate) fn first_local(&self, prefix: &[u8], limit: usize) -> Vec<KvEntry> {
        let rows = self.shared.replica.first_keys(prefix, limit).into_iter();
        rows.map(|(key, stored)| KvEntry::new(key, stored))
            .collect()
    }

    /// Like [`Kv::watch`], for Tiebeam's own watches, which do not count toward the limit. Also
    /// returns the revision after which changes are reported. The driver sends the changes that it
    /// knows of before replying to any later request. `overflow` decides what happens if the
    /// receiver lags.
    pub(crate) async fn watch_from(
        &self,
        prefix: &[u8],
        overflow: Overflow,
    ) -> Result<(KvChanges, u64), LeadershipError> {
        let watch = WatchId::internal(self.next_watch());
        self.open_watch(watch, prefix, overflow).await
    }

    /// Submits a write whose value is already encoded, and returns its revision.
    pub(crate) async fn write(&self, command: Command) -> Result<u64, LeadershipError> {
        self.shared.done(command).await
    }

    /// Submits a read, whose reply follows all changes that it reflects.
    pub(crate) async fn read(&self, command: Command) -> Result<Answer, LeadershipError> {
        self.shared.request(command).await
    }

    fn next_watch(&self) -> u64 {
        self.shared.next_watch.fetch_add(1, Ordering::Relaxed)
    }

    async fn open_watch(
        &self,
        watch: WatchId,
        prefix: &[u8],
        overflow: Overflow,
    ) -> Result<(KvChanges, u64), LeadershipError> {
        let (reply, reply_rx) = oneshot::channel();
        // Dropping this future drops the receiver, which cancels the watch.
        let (changes, changes_rx) = oneshot::channel();
        let request = handle::DriverRequest {
            command: tiebeam_core::Command::Raft(Request {
                command: Command::Watch {
                    watch,
                    prefix: prefix.to_vec(),
                },
                timeout: core_duration(self.shared.timeout),
            }),
            requester: Requester::Watch(reply, changes, overflow),
        };
        self.shared
            .requests
            .send(request)
            .await
            .map_err(|_| LeadershipError::Ended)?;
        let reply = reply_rx.await.map_err(|_| LeadershipError::Ended)?;
        match super::granted(reply)? {
            Answer::Done(revision) => {
                let mut changes = changes_rx.await.map_err(|_| LeadershipError::Ended)?;
                changes.receiver.skip_through(revision);
                Ok((changes, revision))
            }
            other => Err(unexpected(&other)),
        }
    }
}

impl fmt::Debug for Kv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kv")
            .field("read", &self.read)
            .field("follower", &self.follower)
            .finish_non_exhaustive()
    }
}

/// The value of a key, and the revision at which it was set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvValue<T> {
    /// The value.
    pub value: T,
    /// The revision.
    pub revision: u64,
}

/// A key, its value and its revision.
#[derive(Clone, PartialEq, Eq)]
pub struct KvEntry {
    /// The key.
    pub key: Vec<u8>,
    /// The revision at which the value was set.
    pub revision: u64,
    value: Arc<[u8]>,
}

impl KvEntry {
    fn new(key: Vec<u8>, stored: Stored) -> Self {
        Self {
            key,
            revision: stored.revision,
            value: stored.value,
        }
    }

    pub(crate) fn into_stored(self) -> (Vec<u8>, Stored) {
        let stored = Stored {
            revision: self.revision,
            value: self.value,
        };
        (self.key, stored)
    }

    /// Returns the key as text; bytes that are not UTF-8 are replaced.
    pub fn key_text(&self) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }

    /// Decodes the value.
    ///
    /// # Errors
    /// The value does not decode as `T`.
    pub fn value<T: DeserializeOwned>(&self) -> Result<T, typed::Error> {
        decoded(&self.value)
    }

    /// Returns the value as a term.
    ///
    /// # Errors
    /// Another node wrote bytes that are not a term.
    pub fn value_term(&self) -> Result<Term, DecodeError> {
        decode::decode(&Bytes::copy_from_slice(&self.value))
    }
}

impl fmt::Debug for KvEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvEntry")
            .field("key", &self.key_text())
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

/// A key change, returned by [`KvChanges::recv`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum KvChange {
    /// A key has a new value.
    Put(KvEntry),
    /// A key was removed.
    Deleted {
        /// The key.
        key: Vec<u8>,
        /// The revision at which it was removed.
        revision: u64,
    },
    /// The watcher lagged, and this many changes were dropped. Call [`Kv::list`] for the current
    /// state.
    Missed(u64),
}

impl KvChange {
    pub(in crate::cluster) fn new(key: Vec<u8>, stored: Option<Stored>, revision: u64) -> Self {
        match stored {
            Some(stored) => Self::Put(KvEntry::new(key, stored)),
            None => Self::Deleted { key, revision },
        }
    }

    pub(super) fn revision(&self) -> Option<u64> {
        match self {
            Self::Put(KvEntry { revision, .. }) | Self::Deleted { revision, .. } => Some(*revision),
            Self::Missed(_) => None,
        }
    }

    /// The size of the key and the value, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Put(entry) => entry.key.len() + entry.value.len(),
            Self::Deleted { key, .. } => key.len(),
            Self::Missed(_) => 0,
        }
    }
}

/// A key watch created by [`Kv::watch`]. Dropping it cancels the watch.
#[must_use = "dropping a watch cancels it"]
pub struct KvChanges {
    shared: Shared,
    receiver: Receiver,
}

impl_stream!(KvChanges.receiver => KvChange);

impl KvChanges {
    pub(in crate::cluster) fn new(shared: Shared, receiver: Receiver) -> Self {
        Self { shared, receiver }
    }

    /// Receives the next change. Returns `None` once the node has left the cluster, its disk has
    /// failed, or the cluster server has exited. Calling [`Kv::watch`] again returns the cause as
    /// an error.
    ///
    /// Also returns `None` once the node has yielded to another Raft group, or a forced recovery has
    /// undone a change to a watched key that the node had applied. Then watch and list again.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<KvChange> {
        self.receiver.recv().await
    }

    /// Returns the next queued change, or an error if there is none or the watch is closed.
    pub(crate) fn try_recv(&mut self) -> Result<KvChange, mpsc::error::TryRecvError> {
        self.receiver.try_recv()
    }
}

impl Drop for KvChanges {
    fn drop(&mut self) {
        self.receiver.close();
        self.shared.replica.watch_dropped.notify_one();
    }
}

impl fmt::Debug for KvChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvChanges").finish_non_exhaustive()
    }
}
