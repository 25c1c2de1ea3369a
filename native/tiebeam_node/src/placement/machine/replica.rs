//! The replica process. It writes locally submitted commands to the key-value store, applies all
//! nodes' commands in revision order, and replies. The rules are in [`log`](super::log).
//!
//! The cluster driver sends watch changes before any later reply, so a reply acts as a barrier: all
//! earlier changes have arrived, including those from an installed Raft snapshot. The process
//! applies commands only after such a barrier.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tiebeam_core::Kind;
use tiebeam_core::leadership::machine::MAX_STORE_BYTES;
use tiebeam_wire::Term;
use tiebeam_wire::decode::decode;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::{Instant, sleep_until};

use super::batches::{Batches, Outgoing};
use super::log::{Batch, Digest, Log, Record, Snapshot, prefixes};
use super::request::{Query, ReplicaRequest, Waiting};
use super::snapshot::{self, MAX_BYTES, Point};
use super::writer::{self, Priority};
use super::{DEFAULT_TIMEOUT, MachineInfo, StateMachine, state_bytes};
use crate::cluster::leadership::{
    Consistency, Kv, KvChange, KvChanges, LeadershipError, Limit, Overflow,
};
use crate::cluster::membership::ClusterHandle;
use crate::node::gen_server::{refuse_system_request, system_request};
use crate::node::process::{Process, Signal, reply_to_of};
use crate::node::runtime::{Jobs, Runtime};
use crate::util::log::{error, warn};
use crate::util::sync::Mutex;

/// Returns the initial state. Successive replicas share it, although it need not be `Sync`.
pub(super) type Init<M> = Arc<Mutex<Box<dyn Fn() -> M + Send>>>;

/// The result of a request to the cluster.
enum JobResult {
    /// A batch was written, or failed.
    Batch(Vec<u8>, Result<u64, LeadershipError>),
    /// A barrier completed: all changes known to the driver have arrived.
    Synced,
    /// A query's read barrier completed.
    Read(u64, Consistency, Result<(), LeadershipError>),
    /// The writer of a snapshot, or of its cleanup, has finished.
    Written(Result<(), LeadershipError>),
}

pub(super) struct Replica<M: StateMachine> {
    cluster: ClusterHandle,
    kv: Kv,
    name: String,
    prefix: String,
    snapshot_interval: u64,
    init: Init<M>,
    /// The state, or `None` before initialization.
    state: Option<M>,
    log: Log,
    received: Vec<Record>,
    batches: Batches<M>,
    barrier_pending: bool,
    queries: HashMap<u64, Query<M>>,
    next_query: u64,
    /// Whether the replica may lack commands acknowledged before this node restarted or yielded.
    fresh: bool,
    /// Whether a restore is writing the keys. The replica then ignores them, and refuses requests.
    restoring: bool,
    work: Jobs<JobResult>,
    point: Option<Point>,
    /// The last encoding of a state that has outgrown its snapshots, until the log has room again.
    oversized: Option<Arc<[u8]>>,
    /// The digest of the initial state, until the first batch is applied.
    initial: Option<Digest>,
    priority: Priority,
    writing: bool,
    /// The revision of the snapshot whose leftovers this replica has deleted.
    cleaned_up: Option<u64>,
    takeover: Option<Instant>,
    has_warned_of_interval: bool,
}

impl<M: StateMachine> Replica<M> {
    pub(super) fn new(
        cluster: ClusterHandle,
        name: String,
        snapshot_interval: u64,
        init: Init<M>,
        runtime: &Runtime,
    ) -> Self {
        let (prefix, _) = prefixes(&name);
        Self {
            kv: cluster.kv(),
            cluster,
            name,
            snapshot_interval,
            init,
            state: None,
            log: Log::new(snapshot_interval, None),
            received: Vec::new(),
            batches: Batches::new(&prefix),
            prefix,
            barrier_pending: false,
            queries: HashMap::new(),
            next_query: 0,
            fresh: true,
            restoring: false,
            work: runtime.jobs(),
            point: None,
            oversized: None,
            initial: None,
            priority: Priority::First,
            writing: false,
            cleaned_up: None,
            takeover: None,
            has_warned_of_interval: false,
        }
    }

    pub(super) async fn run(
        mut self,
        mut process: Process,
        mut requests: mpsc::Receiver<ReplicaRequest<M>>,
    ) -> Result<(), Term> {
        let mut changes = self.begin().await?;
        // Catch up now, so that the first query need not wait. On failure, queries issue their own
        // read.
        self.read(Consistency::Linearizable, DEFAULT_TIMEOUT);
        let mut open = true;
        loop {
            let takeover = self.takeover;
            let due = async {
                match takeover {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                change = changes.recv() => match change {
                    Some(change) => self.handle_change(change)?,
                    // This process lagged, or its node has joined another Raft group.
                    None => changes = self.begin().await?,
                },
                Some(done) = self.work.join_next() => {
                    let started = Instant::now();
                    let complete = self.drain(&mut changes)?;
                    if !complete || !self.catch_up()? {
                        changes = self.begin().await?;
                    }
                    match done {
                        Ok(done) => self.job_finished(done),
                        Err(panic) => return Err(Term::from(panic.to_string())),
                    }
                    self.batches.measure(started);
                }
                request = requests.recv(), if open => match request {
                    Some(request) => self.handle_request(request),
                    // No handle is left, but other processes may still send requests.
                    None => open = false,
                },
                signal = process.recv() => match signal {
                    Some(Signal::Call(call)) => {
                        if let Some(request) = ReplicaRequest::from_call(call) {
                            self.handle_request(request);
                        }
                    }
                    Some(signal) => answer_ping(&signal, &process),
                    None => return Ok(()),
                },
                () = due => {
                    self.takeover = None;
                    self.write();
                    self.arm();
                }
            }
            self.send();
        }
    }

    /// Restores the latest snapshot and applies the batches after it. Keys are listed after the
    /// watch starts, so the list covers earlier changes. Starts over if a newer snapshot or a reset
    /// arrives meanwhile.
    async fn begin(&mut self) -> Result<KvChanges, Term> {
        let local = self.kv.consistency(Consistency::Local);
        let to_reason = |error: LeadershipError| error.reason();
        loop {
            let watch = self
                .kv
                .watch_from(self.prefix.as_bytes(), Overflow::Close)
                .await;
            let (mut changes, since) = watch.map_err(to_reason)?;
            // The node has emptied its copy, and has yet to catch up with another Raft group.
            self.fresh |= since <= self.log.revision;
            let mut records = Vec::new();
            self.restoring = false;
            for entry in local.list(&self.prefix).await.map_err(to_reason)? {
                if entry.revision <= since {
                    let value = entry.value_term();
                    let value = value.map_err(|error| Term::from(error.to_string()))?;
                    self.restoring |= Record::is_restoring(&self.prefix, &entry.key, &value);
                    records.extend(self.parse(&entry.key, &value, entry.revision)?);
                }
            }
            if self.restoring {
                self.received.clear();
                (self.point, self.takeover, self.oversized) = (None, None, None);
                return Ok(changes);
            }
            let latest = latest(&records);
            let state = match &latest {
                Some(latest) => snapshot::read(&local, &self.name, latest)
                    .await
                    .map_err(to_reason)?,
                None => None,
            };
            barrier(&self.kv, &self.prefix).await.map_err(to_reason)?;
            records.retain(|record| !matches!(record, Record::Reset));
            self.received = records;
            let known = self.received.len();
            let complete = self.drain(&mut changes)?;
            let newer = self.received[known..]
                .iter()
                .any(|record| matches!(record, Record::Snapshot(_) | Record::Reset));
            if !complete || newer {
                continue;
            }
            self.state = Some(match (&latest, state) {
                (None, _) => self.initial_state(),
                (Some(latest), Some(bytes)) => self.restore(latest, &bytes)?,
                (Some(latest), None) => {
                    return Err(Term::tuple([
                        Term::atom("broken_snapshot"),
                        Term::from(latest.revision),
                    ]));
                }
            });
            self.log = Log::new(self.snapshot_interval, latest);
            (self.point, self.takeover, self.oversized) = (None, None, None);
            if !self.catch_up()? {
                continue;
            }
            return Ok(changes);
        }
    }

    fn initial_state(&mut self) -> M {
        let state = (self.init.lock())();
        self.initial = state_bytes(&state)
            .ok()
            .map(|bytes| snapshot::digest(&bytes));
        state
    }

    /// Decodes a snapshot's state, and checks that encoding it again would lose nothing.
    fn restore(&mut self, snapshot: &Snapshot, stored: &[u8]) -> Result<M, Term> {
        let state = tiebeam_wire::value::from_bytes(stored).map_err(|error| {
            error!(machine = %self.name, "failed to decode the snapshot: {error}");
            Term::from(error.to_string())
        })?;
        let own = state_bytes(&state)?;
        let term = |bytes: &[u8]| decode(&Bytes::copy_from_slice(bytes)).ok();
        let is_reproduced = *own == *stored
            || (term(stored).zip(term(&own)))
                .is_some_and(|(stored, own)| writer::preserves(&stored, &own));
        self.initial = None;
        self.set_priority(Priority::after_snapshot(&snapshot.id, is_reproduced));
        Ok(state)
    }

    fn set_priority(&mut self, priority: Priority) {
        (self.priority, self.takeover) = (priority, None);
        self.log_if_lossy();
    }

    fn log_if_lossy(&self) {
        match self.priority {
            Priority::First | Priority::Second => {}
            Priority::Last => warn!(
                machine = %self.name,
                "this replica cannot reproduce the stored state, and overwrites its snapshot if no \
                 other replica writes one; check that its types are meant to drop or change data"
            ),
            Priority::Never => error!(
                machine = %self.name,
                "this replica cannot reproduce the state of the Elixir replicas, and writes no \
                 snapshot; make its state encode to the same terms, or keep one of them running"
            ),
        }
    }

    fn parse(&self, key: &[u8], value: &Term, revision: u64) -> Result<Option<Record>, Term> {
        Record::decode(&self.prefix, key, value, revision).map_err(|reason| {
            error!(machine = %self.name, "{reason}");
            Term::from(reason)
        })
    }

    /// Handles a watch event.
    fn handle_change(&mut self, change: KvChange) -> Result<(), Term> {
        let Some(record) = self.take(change)? else {
            return Ok(());
        };
        // The reply to a local batch follows immediately, and serves as the barrier.
        let own = match &record {
            Record::Batch { key, .. } => self.batches.is_own(key),
            Record::Snapshot(_) | Record::Reset => false,
        };
        self.received.push(record);
        if !own && !std::mem::replace(&mut self.barrier_pending, true) {
            let (kv, prefix) = (self.kv.clone(), self.prefix.clone());
            self.work.spawn(async move {
                // An error means that the driver exited, which also closes the watch.
                let _ = barrier(&kv, &prefix).await;
                JobResult::Synced
            });
        }
        Ok(())
    }

    fn take(&self, change: KvChange) -> Result<Option<Record>, Term> {
        match change {
            KvChange::Put(entry) => match entry.value_term() {
                Ok(value) => self.parse(&entry.key, &value, entry.revision),
                Err(_) => Ok(None),
            },
            KvChange::Deleted { key, .. } => Ok(Record::deleted(&self.prefix, &key)),
            KvChange::Missed(_) => Ok(None),
        }
    }

    /// Drains the queued changes. Returns false if the watch has closed.
    fn drain(&mut self, changes: &mut KvChanges) -> Result<bool, Term> {
        loop {
            match changes.try_recv() {
                Ok(change) => {
                    let record = self.take(change)?;
                    self.received.extend(record);
                }
                Err(TryRecvError::Empty) => return Ok(true),
                Err(TryRecvError::Disconnected) => return Ok(false),
            }
        }
    }

    fn warn_of_interval(&mut self, snapshot: &Snapshot) {
        if !self.has_warned_of_interval && self.log.lacks_checkpoint(snapshot) {
            self.has_warned_of_interval = true;
            warn!(
                machine = %self.name,
                "reloading, because this replica expected no snapshot after {} commands; check \
                 that `snapshot_every` is the same on all nodes",
                snapshot.count
            );
        }
    }

    /// Applies the changes that have arrived. Returns false if the replica must start over.
    fn catch_up(&mut self) -> Result<bool, Term> {
        if self.received.is_empty() {
            return Ok(true);
        }
        let records = std::mem::take(&mut self.received);
        if records.iter().any(|record| matches!(record, Record::Reset)) {
            return Ok(false);
        }
        if self.restoring {
            return Ok(true);
        }
        let latest = latest(&records);
        let mut batches = Vec::new();
        for record in records {
            if let Record::Batch {
                key,
                bytes,
                revision,
            } = record
                && revision > self.log.revision
            {
                let bytes = bytes.as_slice();
                let commands = tiebeam_wire::value::from_bytes(bytes).map_err(|reason| {
                    self.poisoned(revision, &reason.to_string());
                    let revision = Term::from(revision);
                    Term::tuple([
                        Term::atom("bad_command"),
                        revision,
                        Term::from(reason.to_string()),
                    ])
                })?;
                batches.push(Batch {
                    key,
                    revision,
                    commands,
                    bytes: bytes.len(),
                });
            }
        }
        let Ok(batches) = self.log.next(batches, latest.as_ref()) else {
            if let Some(snapshot) = &latest {
                self.warn_of_interval(snapshot);
            }
            return Ok(false);
        };
        let has_own = batches.iter().any(|batch| self.batches.is_own(&batch.key));
        for batch in batches {
            self.apply(batch)?;
        }
        if let Some(latest) = latest {
            let count = latest.count;
            if self.log.matches(&latest) {
                self.set_priority(Priority::after_snapshot(&latest.id, true));
            }
            if self.log.snapshot_stored(latest).is_err() {
                // This is expected while the previous release writes the snapshots.
                if self.priority == Priority::Last {
                    return Ok(false);
                }
                error!(
                    machine = %self.name,
                    "state diverged from the snapshot after {count} commands; check that all nodes \
                     run the same code, and that commands are deterministic: the iteration order \
                     of a map or set differs between nodes, so iterate a BTreeMap or BTreeSet \
                     instead of a HashMap or HashSet, and sort a map's keys in Elixir"
                );
                return Err(Term::tuple([Term::atom("diverged"), Term::from(count)]));
            }
        }
        if self
            .point
            .as_ref()
            .is_some_and(|point| self.log.covered() >= point.count)
        {
            (self.point, self.takeover) = (None, None);
        }
        self.check_size(has_own)?;
        self.arm();
        Ok(true)
    }

    fn poisoned(&self, revision: u64, reason: &str) {
        error!(
            machine = %self.name,
            "failed to apply the command at revision {revision}: {reason}; the state machine \
             stops on every node until its code can handle the command"
        );
    }

    fn apply(&mut self, batch: Batch<M::Command>) -> Result<(), Term> {
        let Some(mut state) = self.state.take() else {
            return Ok(());
        };
        if self.log.count == 0 {
            let has_beam = self
                .cluster
                .members()
                .iter()
                .any(|member| member.kind == Kind::Beam);
            let initial = self.initial.take();
            self.set_priority(Priority::after_first_batch(&batch.key, initial, has_beam));
        }
        let own = self.batches.applied(&batch.key);
        let is_own = own.is_some();
        let mut callers = own.unwrap_or_default().into_iter();
        let count = batch.commands.len();
        for command in batch.commands {
            let reply = catch_unwind(AssertUnwindSafe(|| state.handle_command(command)));
            let reply = reply.unwrap_or_else(|panic| {
                self.poisoned(batch.revision, "the handler panicked");
                resume_unwind(panic)
            });
            if let Some(caller) = callers.next() {
                caller.reply(Ok(reply));
            }
        }
        if self.log.applied(batch.revision, count, batch.bytes) {
            self.checkpoint(state_bytes(&state)?, is_own);
        }
        self.state = Some(state);
        Ok(())
    }

    fn checkpoint(&mut self, bytes: Arc<[u8]>, is_own: bool) {
        let digest = snapshot::digest(&bytes);
        self.log.point(digest);
        if bytes.len() > MAX_BYTES {
            error!(
                machine = %self.name,
                "state too large for a snapshot: {} bytes, the limit is {MAX_BYTES}; commands \
                 that do not shrink it will soon be rejected",
                bytes.len()
            );
            (self.point, self.oversized) = (None, Some(bytes));
            return;
        }
        self.point = Some(Point {
            revision: self.log.revision,
            count: self.log.count,
            bytes,
            digest,
        });
        self.log_if_lossy();
        if is_own && (self.priority == Priority::First || self.is_low_on_space()) {
            self.write();
        }
    }

    /// A full log may never reach its next checkpoint, so one is added when the state fits again.
    fn check_size(&mut self, is_own: bool) -> Result<(), Term> {
        let (Some(_), Some(state)) = (&self.oversized, &self.state) else {
            return Ok(());
        };
        if self.log.full().is_some() {
            let bytes = state_bytes(state)?;
            self.oversized = Some(Arc::clone(&bytes));
            if self.point.is_none() && bytes.len() <= MAX_BYTES {
                self.log.add_checkpoint();
                self.checkpoint(bytes, is_own);
            }
        } else if self.log.is_compacted() {
            self.oversized = None;
        }
        Ok(())
    }

    /// Tries a command for a full log on a copy of the state, unless its caller has timed out.
    fn shrinks(&self, command: &Waiting<M>) -> bool {
        let trial = || {
            let before = self.oversized.as_ref()?;
            let mut copy: M = tiebeam_wire::value::from_bytes(before).ok()?;
            copy.handle_command(tiebeam_wire::value::from_bytes(&command.bytes).ok()?);
            let after = state_bytes(&copy).ok()?;
            Some(self.log.accepts(before.len(), after.len(), MAX_BYTES))
        };
        command.until > Instant::now()
            && matches!(catch_unwind(AssertUnwindSafe(trial)), Ok(Some(true)))
    }

    /// All machines share the store, and a full one has no room for a snapshot.
    fn is_low_on_space(&self) -> bool {
        self.log.is_half_full() || self.cluster.store_bytes() >= Some(MAX_STORE_BYTES / 4 * 3)
    }

    fn write(&mut self) {
        let may_write = self.priority != Priority::Never;
        if let Some(point) = self.point.clone().filter(|_| may_write && !self.writing) {
            self.writing = true;
            let (kv, name) = (self.kv.clone(), self.name.clone());
            let latest = self.log.snapshot.clone();
            let written = snapshot::write(kv, name, point, latest);
            self.work
                .spawn(async move { JobResult::Written(written.await) });
        }
    }

    /// What a crashed writer failed to delete may leave no room to reach the next checkpoint.
    fn clean_up(&mut self) {
        if let Some(latest) = self.log.snapshot.clone()
            && !self.writing
            && self.cleaned_up != Some(latest.at)
        {
            self.writing = true;
            self.cleaned_up = Some(latest.at);
            let cleaned = snapshot::clean_up(self.kv.clone(), self.name.clone(), latest);
            self.work
                .spawn(async move { JobResult::Written(cleaned.await) });
        }
    }

    fn arm(&mut self) {
        if self.point.is_some() && self.takeover.is_none() {
            let jitter = rand::rng().random_range(Duration::ZERO..writer::TAKEOVER_DELAY);
            self.takeover = Some(Instant::now() + self.priority.delay() + jitter);
        }
    }

    fn job_finished(&mut self, done: JobResult) {
        match done {
            JobResult::Synced => {
                self.barrier_pending = false;
            }
            // A written batch arrives before this reply. It was either applied and its callers
            // replied to, or absorbed through a snapshot, without replies.
            JobResult::Batch(key, reply) => {
                if reply.is_err() {
                    self.batches.group_failed();
                }
                let reason = reply.err().unwrap_or(LeadershipError::Unknown);
                self.batches.complete(&key, &reason);
                if matches!(reason, LeadershipError::Full(Limit::Store)) {
                    self.clean_up();
                }
            }
            JobResult::Read(number, consistency, result) => {
                if consistency == Consistency::Linearizable && result.is_ok() {
                    self.fresh = false;
                }
                if let Some(query) = self.queries.remove(&number) {
                    self.reply(query, result);
                }
            }
            JobResult::Written(result) => {
                self.writing = false;
                match result {
                    // `Differs` means that another node won the race.
                    Ok(()) | Err(LeadershipError::Differs { .. }) => {}
                    Err(reason) => {
                        self.cleaned_up = None;
                        warn!(
                            machine = %self.name,
                            "failed to write a snapshot, will retry: {reason}"
                        );
                    }
                }
            }
        }
    }

    fn reply(&self, query: Query<M>, result: Result<(), LeadershipError>) {
        let state = match (result, &self.state) {
            (Ok(()), _) if self.restoring => Err(LeadershipError::Restoring),
            (Ok(()), Some(state)) => Ok(state),
            (Ok(()), None) => Err(LeadershipError::Ended),
            (Err(reason), _) => Err(reason),
        };
        // A panicking query must not crash the replica. Its caller gets `LeadershipError::Ended`.
        if catch_unwind(AssertUnwindSafe(|| query(state))).is_err() {
            warn!(machine = %self.name, "a query panicked");
        }
    }

    fn handle_request(&mut self, request: ReplicaRequest<M>) {
        let started = Instant::now();
        match request {
            ReplicaRequest::Command(command) => {
                let limit = self.log.full().filter(|_| !self.shrinks(&command));
                self.batches.add(command, limit);
            }
            ReplicaRequest::Query {
                query,
                consistency: Consistency::Local,
                ..
            } if !self.fresh => self.reply(query, Ok(())),
            ReplicaRequest::Query {
                query,
                consistency,
                timeout,
            } => {
                let consistency = match consistency {
                    Consistency::Local => Consistency::Linearizable,
                    other => other,
                };
                let number = self.read(consistency, timeout);
                self.queries.insert(number, query);
            }
            ReplicaRequest::Info(callback) => callback(self.info()),
        }
        self.batches.measure(started);
    }

    /// Starts a read barrier, and returns the id for the query that waits on it.
    fn read(&mut self, consistency: Consistency, timeout: Duration) -> u64 {
        let number = self.next_query;
        self.next_query += 1;
        let kv = self.kv.consistency(consistency).timeout(timeout);
        let key = format!("{}snapshot", self.prefix);
        self.work.spawn(async move {
            let read = kv.get_term(key).await;
            JobResult::Read(number, consistency, read.map(drop))
        });
        number
    }

    fn info(&self) -> Result<MachineInfo, LeadershipError> {
        if self.restoring {
            return Err(LeadershipError::Restoring);
        }
        let state = self.state.as_ref().ok_or(LeadershipError::Ended)?;
        let bytes = state_bytes(state);
        let bytes = bytes.map_err(|_| LeadershipError::Refused("failed to encode the state"))?;
        Ok(MachineInfo {
            revision: self.log.revision,
            commands: self.log.count,
            snapshot: self.log.snapshot.as_ref().map(|snapshot| snapshot.count),
            digest: snapshot::digest(&bytes),
        })
    }

    /// Sends queued commands in batches, up to the in-flight limit.
    fn send(&mut self) {
        if self.restoring {
            return self.batches.reject(&LeadershipError::Restoring);
        }
        let now = Instant::now();
        let label = self.initial.map(writer::batch_label).unwrap_or_default();
        while let Some(Outgoing { key, value, until }) = self.batches.next(now, &label) {
            let kv = self.kv.timeout(until - now);
            self.work.spawn(async move {
                let reply = kv.put_term(&key, &value).await;
                JobResult::Batch(key, reply)
            });
        }
    }
}

/// Answers `:sys.statistics/3`, by which a BEAM caller checks that the replica is not in a callback.
/// Refuses any other `sys` request.
fn answer_ping(signal: &Signal, process: &Process) {
    if let Some((from, request)) = system_request(signal)
        && matches!(request.as_tuple(), Some([tag, _]) if tag.is_atom("debug"))
        && let Some(from) = reply_to_of(process, from)
    {
        // The caller may be gone.
        let _ = from.reply_term(Term::tuple([Term::atom("ok"), Term::atom("no_statistics")]));
    } else {
        refuse_system_request(signal, process);
    }
}

/// Waits until all changes that the driver knows of have arrived.
async fn barrier(kv: &Kv, prefix: &str) -> Result<(), LeadershipError> {
    let read = kv.consistency(Consistency::AtLeast(0));
    read.get_term(format!("{prefix}snapshot")).await?;
    Ok(())
}

fn latest(records: &[Record]) -> Option<Snapshot> {
    let snapshots = records.iter().filter_map(|records| match records {
        Record::Snapshot(snapshot) => Some(snapshot),
        Record::Batch { .. } | Record::Reset => None,
    });
    snapshots.max_by_key(|snapshot| snapshot.at).cloned()
}
