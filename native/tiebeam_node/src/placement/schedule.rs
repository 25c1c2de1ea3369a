//! Decides when a partition's requests may start.
//!
//! A key's casts run one at a time, in order, and a call waits for the earlier casts of its key.
//! Everything else is concurrent. The partition's runner adds requests and spawns [`Job`]s. A
//! worker is a job that handles the casts of one key after another, which spares a burst of quick
//! casts a task for each.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use tiebeam_wire::Term;

use super::queue::Queued;
use super::runner::MAX_CALLS;

/// Maximum number of calls that wait for casts. A key gets [`MAX_CALLS`] of these, so that the
/// callers of one busy key cannot crowd out the others. Further callers retry.
const MAX_WAITING_CALLS: usize = 16 * MAX_CALLS;

/// Maximum number of workers. Those beyond [`MAX_CALLS`] start only for a key that a call waits
/// for, because the others may all be waiting for such calls.
const MAX_WORKERS: usize = 16 * MAX_CALLS;

/// A key has a backlog once a cast has waited this long: well before calls and releases time out.
const BACKLOG_AGE: Duration = Duration::from_secs(2);

/// Work for the runner to spawn.
pub(super) enum Job {
    /// A request that nothing waits for.
    Concurrent(Queued),
    /// A worker, with the key that is reserved for it.
    Worker(Option<Term>),
}

/// The requests of a key that has unfinished casts.
#[derive(Default)]
struct Key {
    casts: VecDeque<Queued>,
    /// The waiting calls, each with the number of casts that must finish first.
    calls: VecDeque<(u64, Queued)>,
    added: u64,
    finished: u64,
    /// The key's position in [`Schedule::ready`], until a worker takes it.
    position: Option<u64>,
    /// Whether calls overtake the running cast.
    is_open: bool,
    was_opened: bool,
    has_backlog: bool,
}

impl Key {
    /// Whether the next cast has waited too long. True at most once.
    fn develops_backlog(&mut self) -> bool {
        let is_late = |cast: &Queued| Instant::now() >= cast.arrival + BACKLOG_AGE;
        let is_new = !self.has_backlog && self.casts.front().is_some_and(is_late);
        self.has_backlog |= is_new;
        is_new
    }
}

#[derive(Default)]
pub(super) struct Schedule {
    /// The key that stands for all others, if the whole partition has one order.
    shared_key: Option<Term>,
    keys: HashMap<Term, Key>,
    /// The keys that wait for a worker, in order of arrival.
    ready: BTreeMap<u64, Term>,
    last_position: u64,
    /// Keys that get a worker of their own, because a call waits for them.
    reserved: VecDeque<Term>,
    /// The requests that may start, and the number of those that have.
    startable: VecDeque<Queued>,
    running: usize,
    waiting_calls: usize,
    workers: usize,
    /// Whether a worker has been spawned for `ready`, and has not taken a key yet.
    has_spare: bool,
    has_new_backlog: bool,
}

/// A cast that may start, with the key under which it is ordered.
pub(super) type Cast = (Term, Queued);

impl Schedule {
    pub(super) fn new(orders_by_partition: bool) -> Self {
        Self {
            shared_key: orders_by_partition.then(|| Term::atom("partition")),
            ..Self::default()
        }
    }

    /// Whether further requests must stay in the partition's queue.
    pub(super) fn is_full(&self) -> bool {
        self.running + self.startable.len() >= MAX_CALLS
    }

    /// Adds a request that waits for no other.
    pub(super) fn add_concurrent(&mut self, request: Queued) {
        self.startable.push_back(request);
    }

    pub(super) fn add_cast(&mut self, cast: Queued) {
        let name = self.shared_key.as_ref().unwrap_or(&cast.request.key);
        let key = self.keys.entry(name.clone());
        let key = key.or_insert_with_key(|name| {
            self.last_position += 1;
            self.ready.insert(self.last_position, name.clone());
            Key {
                position: Some(self.last_position),
                ..Key::default()
            }
        });
        self.has_new_backlog |= key.develops_backlog();
        key.added += 1;
        key.casts.push_back(cast);
    }

    /// Adds a call, or drops it if too many are waiting. Its caller then retries.
    pub(super) fn add_call(&mut self, mut call: Queued) {
        let name = self.shared_key.as_ref().unwrap_or(&call.request.key);
        let Some(key) = self.keys.get_mut(name).filter(|key| !key.is_open) else {
            return self.add_concurrent(call);
        };
        if key.calls.len() >= MAX_CALLS || self.waiting_calls >= MAX_WAITING_CALLS {
            return;
        }
        call.leave_queue();
        key.calls.push_back((key.added, call));
        self.waiting_calls += 1;
        if self.workers + self.reserved.len() < MAX_WORKERS
            && let Some(position) = key.position.take()
        {
            self.reserved.extend(self.ready.remove(&position));
        }
    }

    /// Drops the calls that wait for casts. Their callers retry.
    pub(super) fn drop_waiting_calls(&mut self) {
        self.keys.values_mut().for_each(|key| key.calls.clear());
        self.waiting_calls = 0;
    }

    /// Whether the runner has a job to spawn, or a backlog to report.
    pub(super) fn needs_runner(&self) -> bool {
        self.can_start_request() || self.needs_spare() || self.has_new_backlog
    }

    fn can_start_request(&self) -> bool {
        !self.startable.is_empty() && self.running < MAX_CALLS
    }

    /// Any worker may block in its handler, so a ready key always needs one that is free.
    fn needs_spare(&self) -> bool {
        !self.ready.is_empty() && !self.has_spare && self.workers < MAX_CALLS
    }

    pub(super) fn next_job(&mut self) -> Option<Job> {
        if self.can_start_request() {
            self.running += 1;
            return self.startable.pop_front().map(Job::Concurrent);
        }
        let key = self.reserved.pop_front();
        if key.is_none() && !self.needs_spare() {
            return None;
        }
        self.has_spare |= key.is_none();
        self.workers += 1;
        Some(Job::Worker(key))
    }

    /// Whether a key has developed a backlog since the last call.
    pub(super) fn take_new_backlog(&mut self) -> bool {
        std::mem::take(&mut self.has_new_backlog)
    }

    pub(super) fn concurrent_finished(&mut self) {
        self.running -= 1;
    }

    /// Returns a new worker's first cast. Without one, the worker must exit.
    pub(super) fn first_cast(&mut self, reserved: Option<Term>) -> Option<Cast> {
        self.has_spare &= reserved.is_some();
        let cast = reserved.and_then(|name| self.pop_cast(&name));
        cast.or_else(|| self.take_ready_key())
    }

    /// Records that a worker has finished a cast, and returns its next one. Without one, the worker
    /// must exit.
    pub(super) fn next_cast(&mut self, name: &Term) -> Option<Cast> {
        if let Some(key) = self.keys.get_mut(name) {
            key.finished += 1;
            key.is_open = false;
            let due = key
                .calls
                .partition_point(|(casts, _)| *casts <= key.finished);
            self.waiting_calls -= due;
            let calls = key.calls.drain(..due).map(|(_, call)| call);
            self.startable.extend(calls);
        }
        self.pop_cast(name).or_else(|| {
            self.keys.remove(name);
            self.take_ready_key()
        })
    }

    fn take_ready_key(&mut self) -> Option<Cast> {
        let ready = self.ready.first_entry();
        let name = ready.filter(|_| self.workers <= MAX_CALLS);
        let name = name.map(|entry| entry.remove());
        let cast = name.and_then(|name| self.pop_cast(&name));
        self.workers -= usize::from(cast.is_none());
        cast
    }

    fn pop_cast(&mut self, name: &Term) -> Option<Cast> {
        let key = self.keys.get_mut(name)?;
        key.position = None;
        self.has_new_backlog |= key.develops_backlog();
        key.casts.pop_front().map(|cast| (name.clone(), cast))
    }

    /// Lets a key's calls overtake its casts, until the running one has finished.
    pub(super) fn open(&mut self, name: &Term) {
        if let Some(key) = self.keys.get_mut(name) {
            key.is_open = true;
            key.was_opened = true;
            self.waiting_calls -= key.calls.len();
            let calls = key.calls.drain(..).map(|(_, call)| call);
            self.startable.extend(calls);
        }
    }

    /// Whether all keys share one order.
    pub(super) fn has_shared_key(&self) -> bool {
        self.shared_key.is_some()
    }

    /// Whether a key has been [opened](Self::open) since it was last idle.
    pub(super) fn was_opened(&self, name: &Term) -> bool {
        self.keys.get(name).is_some_and(|key| key.was_opened)
    }
}
