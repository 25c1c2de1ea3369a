//! Decides when a partition's requests may start.
//!
//! A key's casts run one at a time, in order, and a call waits for the earlier casts of its key.
//! Everything else is concurrent. The partition's runner adds requests and spawns [`Job`]s. A
//! worker is a job that handles the casts of one key after another, which spares a burst of quick
//! casts a task for each. Unless a call waits for its key, it needs one of the ring's permits.
//!
//! The one exception to this order is a key that [`reentry`](super::reentry) has *opened*: calls
//! then overtake its casts. `schedule/simulation.rs` checks these rules against a model.

#[cfg(test)]
mod simulation;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use tiebeam_wire::Term;

use super::queue::Queued;
use super::runner::MAX_CALLS;
use crate::term::name::Name;

/// Maximum number of calls that wait for casts. A key gets [`MAX_CALLS`] of these, so that the
/// callers of one busy key cannot crowd out the others. Further callers retry. Marked calls, which
/// may end a deadlock, have as much room again.
const MAX_WAITING_CALLS: usize = 16 * MAX_CALLS;

/// Maximum number of workers up to which a key that a call waits for gets one without a permit. The
/// casts that have the permits may all be waiting for such calls.
const MAX_WORKERS: usize = 16 * MAX_CALLS;

/// A key has a backlog once a cast has waited this long: well before calls and releases time out.
const BACKLOG_AGE: Duration = Duration::from_secs(2);

/// Work for the runner to spawn.
pub(crate) enum Job {
    /// A request that nothing waits for.
    Concurrent(Queued),
    /// A worker, with the key that is reserved for it.
    Worker(Option<Term>),
}

/// The calls that overtake a key's casts. Each set includes the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Calls {
    /// Those that a cast waits for.
    Marked,
    All,
}

impl Calls {
    /// The smallest set that includes this call.
    fn of(call: &Queued) -> Self {
        match call.request.is_marked() {
            true => Self::Marked,
            false => Self::All,
        }
    }
}

/// Waiting calls, each with the number of casts that must finish first.
type WaitingCalls = VecDeque<(u64, Queued)>;

/// The requests of a key that has unfinished casts.
#[derive(Default)]
struct Key {
    casts: VecDeque<Queued>,
    marked_calls: WaitingCalls,
    other_calls: WaitingCalls,
    added: u64,
    finished: u64,
    /// The key's position in [`Schedule::ready`], until a worker takes it.
    position: Option<u64>,
    /// The calls that overtake the running cast, and the ring that it waits for.
    opening: Option<(Calls, Name)>,
    overtaken_by: Option<Calls>,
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
pub(crate) struct Schedule {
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
    /// If an unmarked call has overtaken a cast, the ring that this cast waits for.
    overtaking: Option<Name>,
}

/// A cast that may start, with the key under which it is ordered.
pub(crate) type Cast = (Term, Queued);

impl Schedule {
    pub(crate) fn new(orders_by_partition: bool) -> Self {
        Self {
            shared_key: orders_by_partition.then(|| Term::atom("partition")),
            ..Self::default()
        }
    }

    /// Whether further requests must stay in the partition's queue.
    pub(crate) fn is_full(&self) -> bool {
        self.running + self.startable.len() >= MAX_CALLS
    }

    /// Adds a request that waits for no other.
    pub(crate) fn add_concurrent(&mut self, request: Queued) {
        self.startable.push_back(request);
    }

    pub(crate) fn add_cast(&mut self, cast: Queued) {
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
    pub(crate) fn add_call(&mut self, mut call: Queued) {
        let name = self.shared_key.as_ref().unwrap_or(&call.request.key);
        let Some(key) = self.keys.get_mut(name) else {
            return self.add_concurrent(call);
        };
        let kind = Calls::of(&call);
        if let Some((_, callee)) = key.opening.as_ref().filter(|(to, _)| *to >= kind) {
            if kind == Calls::All {
                self.overtaking = Some(callee.clone());
            }
            return self.add_concurrent(call);
        }
        let (calls, max_waiting) = match kind {
            Calls::Marked => (&mut key.marked_calls, 2 * MAX_WAITING_CALLS),
            Calls::All => (&mut key.other_calls, MAX_WAITING_CALLS),
        };
        if calls.len() >= MAX_CALLS || self.waiting_calls >= max_waiting {
            return;
        }
        call.leave_queue();
        calls.push_back((key.added, call));
        self.waiting_calls += 1;
        if self.workers + self.reserved.len() < MAX_WORKERS
            && let Some(position) = key.position.take()
        {
            self.reserved.extend(self.ready.remove(&position));
        }
    }

    /// Whether the runner has a job to spawn, or something to report.
    pub(crate) fn needs_runner(&self) -> bool {
        let has_report = self.has_new_backlog || self.overtaking.is_some();
        self.can_start_request() || self.needs_spare() || has_report
    }

    fn can_start_request(&self) -> bool {
        !self.startable.is_empty() && self.running < MAX_CALLS
    }

    /// Any worker may block in its handler, so a ready key always needs one that is free.
    fn needs_spare(&self) -> bool {
        !self.ready.is_empty() && !self.has_spare
    }

    pub(crate) fn next_job(&mut self) -> Option<Job> {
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
    pub(crate) fn take_new_backlog(&mut self) -> bool {
        std::mem::take(&mut self.has_new_backlog)
    }

    /// If an unmarked call has overtaken a cast since the last call of this method, returns the
    /// ring that the cast waits for.
    pub(crate) fn take_overtaking(&mut self) -> Option<Name> {
        self.overtaking.take()
    }

    pub(crate) fn concurrent_finished(&mut self) {
        self.running -= 1;
    }

    /// Returns a new worker's first cast. Without one, the worker must exit.
    pub(crate) fn first_cast(&mut self, reserved: Option<Term>) -> Option<Cast> {
        self.has_spare &= reserved.is_some();
        let cast = reserved.and_then(|name| self.pop_cast(&name));
        cast.or_else(|| self.take_ready_key())
    }

    /// Records that a worker has finished a cast, and returns its next one. Without one, the worker
    /// must exit. Unless it `may_continue`, it only gets a cast that a call waits for.
    pub(crate) fn next_cast(&mut self, name: &Term, may_continue: bool) -> Option<Cast> {
        if let Some(key) = self.keys.get_mut(name) {
            key.finished += 1;
            key.opening = None;
            for calls in [&mut key.marked_calls, &mut key.other_calls] {
                let due = calls.partition_point(|(casts, _)| *casts <= key.finished);
                self.waiting_calls -= due;
                self.startable
                    .extend(calls.drain(..due).map(|(_, call)| call));
            }
            let has_callers = !(key.marked_calls.is_empty() && key.other_calls.is_empty());
            if key.casts.is_empty() {
                self.keys.remove(name);
            } else if may_continue || has_callers {
                return self.pop_cast(name);
            } else {
                self.last_position += 1;
                key.position = Some(self.last_position);
                self.ready.insert(self.last_position, name.clone());
            }
        }
        if may_continue {
            return self.take_ready_key();
        }
        self.workers -= 1;
        None
    }

    /// Drops the casts that have not started, and the calls that wait for any cast.
    pub(crate) fn cut_off(&mut self) {
        self.keys.clear();
        self.ready.clear();
        self.reserved.clear();
        self.waiting_calls = 0;
        self.startable.retain(|it| it.request.from.is_some());
    }

    fn take_ready_key(&mut self) -> Option<Cast> {
        let ready = self.ready.pop_first();
        let cast = ready.and_then(|(_, name)| self.pop_cast(&name));
        self.workers -= usize::from(cast.is_none());
        cast
    }

    fn pop_cast(&mut self, name: &Term) -> Option<Cast> {
        let key = self.keys.get_mut(name)?;
        key.position = None;
        self.has_new_backlog |= key.develops_backlog();
        key.casts.pop_front().map(|cast| (name.clone(), cast))
    }

    /// Lets these calls overtake a key's casts, until the running one has finished. That cast waits
    /// for the ring `callee`.
    pub(crate) fn open(&mut self, name: &Term, to: Calls, callee: &Name) {
        let Some(key) = self.keys.get_mut(name) else {
            return;
        };
        // A cast may make several calls.
        if key.opening.as_ref().is_none_or(|(open, _)| *open < to) {
            key.opening = Some((to, callee.clone()));
        }
        if to == Calls::All && !key.other_calls.is_empty() {
            self.overtaking = Some(callee.clone());
        }
        for (kind, calls) in [
            (Calls::Marked, &mut key.marked_calls),
            (Calls::All, &mut key.other_calls),
        ] {
            if kind <= to && !calls.is_empty() {
                key.overtaken_by = key.overtaken_by.max(Some(kind));
                self.waiting_calls -= calls.len();
                self.startable.extend(calls.drain(..).map(|(_, call)| call));
            }
        }
    }

    /// Whether all keys share one order.
    pub(crate) fn has_shared_key(&self) -> bool {
        self.shared_key.is_some()
    }

    /// The calls that [opening](Self::open) a key has released since the key was last idle.
    pub(crate) fn overtaken_by(&self, name: &Term) -> Option<Calls> {
        self.keys.get(name)?.overtaken_by
    }
}
