//! Decides when a partition's requests may start.
//!
//! The requests of a [`Lane`], by default those of one key, run one at a time, in order. The
//! partition's runner adds requests and spawns [`Job`]s. A worker is a job that handles the casts
//! of one lane after another, which spares a burst of quick casts a task for each. Unless a call
//! waits for its lane, it needs one of the ring's permits.
//!
//! A call to the partition itself follows the earlier casts of all lanes, unless it is marked: its
//! caller may be one of them.
//!
//! A handler's call to [its own lane](super::reentry) starts immediately. `schedule/simulation.rs`
//! checks these rules against a model.

mod barriers;
#[cfg(test)]
mod simulation;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use tiebeam_wire::Term;

use self::barriers::Barriers;
use super::partition_key::is_placeholder;
use crate::placement::queue::Queued;
use crate::placement::request::OWN_LANE;
use crate::placement::runner::MAX_CALLS;

/// Maximum number of calls that wait for their lane. A lane gets [`MAX_CALLS`] of these, so that
/// the callers of one busy key cannot crowd out the others. Further callers retry.
const MAX_WAITING_CALLS: usize = 16 * MAX_CALLS;

/// Maximum number of workers up to which a lane that a call waits for gets one without a permit.
/// The casts that have the permits may all be waiting for such calls.
const MAX_WORKERS: usize = 16 * MAX_CALLS;

/// A lane has a backlog once a request has waited this long: well before calls time out.
const BACKLOG_AGE: Duration = Duration::from_secs(2);

/// Which requests a ring orders.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ordering {
    /// Calls wait for earlier casts, but nothing waits for them.
    pub(super) has_concurrent_calls: bool,
    /// Casts wait for nothing, and nothing waits for them.
    pub(super) has_concurrent_casts: bool,
    /// All keys of a partition share one lane.
    pub(super) is_by_partition: bool,
}

/// The requests that wait for one another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    Key(Term),
    Partition,
    /// Only the request with this number.
    Single(u64),
}

/// A request that may start, and holds its lane until it has finished.
pub(super) struct Turn {
    pub(super) lane: Lane,
    pub(super) request: Queued,
}

/// Work for the runner to spawn.
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each call an allocation"
)]
pub(super) enum Job {
    Call(Turn),
    /// A worker, with the lane that is reserved for it.
    Worker(Option<Lane>),
}

/// The unfinished requests of a lane.
#[derive(Default)]
struct Requests {
    /// The waiting casts and calls, and the number of those calls.
    waiting: VecDeque<Queued>,
    calls: usize,
    running: usize,
    /// The lane's position in [`Schedule::ready`], until a worker takes it.
    position: Option<u64>,
    has_backlog: bool,
}

impl Requests {
    /// Whether the next request has waited too long. True at most once.
    fn develops_backlog(&mut self) -> bool {
        let is_late = |request: &Queued| Instant::now() >= request.arrival + BACKLOG_AGE;
        let is_new = !self.has_backlog && self.waiting.front().is_some_and(is_late);
        self.has_backlog |= is_new;
        is_new
    }

    fn has_callers(&self) -> bool {
        self.calls > 0
    }

    /// Takes a call that may start now.
    fn pop_call(&mut self) -> Option<Queued> {
        if self.running > 0 || !self.waiting.front()?.is_call() {
            return None;
        }
        self.calls -= 1;
        self.waiting.pop_front()
    }
}

#[derive(Default)]
pub(super) struct Schedule {
    ordering: Ordering,
    added: u64,
    lanes: HashMap<Lane, Requests>,
    barriers: Barriers,
    /// The lanes whose next cast waits for a worker, in order of arrival.
    ready: BTreeMap<u64, Lane>,
    last_position: u64,
    /// Lanes that get a worker of their own, because a call waits for them.
    reserved: VecDeque<Lane>,
    /// The calls that may start, and the number of those that have.
    startable: VecDeque<Turn>,
    running_calls: usize,
    waiting_calls: usize,
    workers: usize,
    /// Whether a worker has been spawned for `ready`, and has not taken a lane yet.
    has_spare: bool,
    has_new_backlog: bool,
    open: Open,
}

/// Counts the requests that have had their turn.
#[derive(Clone, Copy, Default)]
pub(super) struct Open {
    /// The finished ones that were added before the [mark](Schedule::mark).
    pub(super) finished_early: u64,
    /// The unfinished ones, and those among them that were added after the mark.
    all: usize,
    late: usize,
    mark: u64,
}

impl Open {
    /// Whether a request from before the mark is running.
    pub(super) fn has_early(&self) -> bool {
        self.all > self.late
    }

    fn start(&mut self, number: u64) {
        self.all += 1;
        self.late += usize::from(number >= self.mark);
    }

    fn finish(&mut self, number: u64) {
        self.finished_early += u64::from(number < self.mark);
        self.all -= 1;
        self.late -= usize::from(number >= self.mark);
    }
}

impl Schedule {
    pub(super) fn new(ordering: Ordering) -> Self {
        Self {
            ordering,
            ..Self::default()
        }
    }

    /// Whether further requests must stay in the partition's queue.
    pub(super) fn is_full(&self) -> bool {
        self.running_calls + self.startable.len() >= MAX_CALLS
    }

    /// Whether all requests have finished.
    pub(super) fn is_empty(&self) -> bool {
        self.lanes.is_empty() && self.open.all == 0
    }

    /// Whether a request waits for its turn.
    pub(super) fn has_waiting(&self) -> bool {
        self.waiting_calls > 0
            || !self.barriers.is_empty()
            || self.lanes.values().any(|it| !it.waiting.is_empty())
    }

    pub(super) fn open(&self) -> Open {
        self.open
    }

    /// Separates the requests that have been added from later ones.
    pub(super) fn mark(&mut self) {
        (self.open.mark, self.open.late) = (self.added, 0);
    }

    /// Adds a request, or drops a call if too many are waiting. Its caller then retries.
    pub(super) fn add(&mut self, mut request: Queued) {
        request.number = self.added;
        self.added += 1;
        if !request.is_call() {
            self.barriers.cast_added();
        } else if self.barriers.has_casts() && self.follows_all_casts(&request) {
            return self.barriers.hold(request);
        }
        self.add_to_lane(request);
    }

    fn follows_all_casts(&self, call: &Queued) -> bool {
        is_placeholder(&call.request.key)
            && !self.ordering.has_concurrent_casts
            && !self.ordering.is_by_partition
            && !call.request.is_marked()
    }

    fn add_to_lane(&mut self, mut request: Queued) {
        let is_call = request.is_call();
        let lane = match self.ordering {
            ordering if ordering.has_concurrent_casts && !is_call => Lane::Single(request.number),
            ordering if ordering.is_by_partition => Lane::Partition,
            _ => Lane::Key(request.request.key.clone()),
        };
        let Some(requests) = self.lanes.get_mut(&lane) else {
            if is_call {
                return self.start_call(lane, request);
            }
            let requests = self.lanes.entry(lane.clone()).or_default();
            requests.waiting.push_back(request);
            return self.request_worker(lane);
        };
        self.has_new_backlog |= requests.develops_backlog();
        if !is_call {
            return requests.waiting.push_back(request);
        }
        if requests.running > 0 && request.request.has_mark(OWN_LANE) {
            return self.start_call(lane, request);
        }
        if requests.calls >= MAX_CALLS || self.waiting_calls >= MAX_WAITING_CALLS {
            return;
        }
        request.leave_queue();
        self.waiting_calls += 1;
        requests.waiting.push_back(request);
        requests.calls += 1;
        if self.workers + self.reserved.len() < MAX_WORKERS
            && let Some(position) = requests.position.take()
        {
            self.reserved.extend(self.ready.remove(&position));
        }
    }

    fn start_call(&mut self, mut lane: Lane, request: Queued) {
        match self.ordering.has_concurrent_calls {
            true => lane = Lane::Single(request.number),
            false => self.lanes.entry(lane.clone()).or_default().running += 1,
        }
        self.open.start(request.number);
        self.startable.push_back(Turn { lane, request });
    }

    /// Starts the lane's calls that are due. Returns whether a cast is due instead.
    fn advance(&mut self, lane: &Lane) -> bool {
        while let Entry::Occupied(mut entry) = self.lanes.entry(lane.clone()) {
            let requests = entry.get_mut();
            let Some(call) = requests.pop_call() else {
                let is_free = requests.running == 0;
                if is_free && requests.waiting.is_empty() {
                    entry.remove();
                    return false;
                }
                return is_free;
            };
            self.waiting_calls -= 1;
            self.start_call(lane.clone(), call);
        }
        false
    }

    /// Lets a lane whose next request is a cast wait for a worker.
    fn request_worker(&mut self, lane: Lane) {
        let Some(requests) = self.lanes.get_mut(&lane) else {
            return;
        };
        if requests.has_callers() && self.workers + self.reserved.len() < MAX_WORKERS {
            return self.reserved.push_back(lane);
        }
        self.last_position += 1;
        requests.position = Some(self.last_position);
        self.ready.insert(self.last_position, lane);
    }

    /// Whether the runner has a job to spawn, or something to report.
    pub(super) fn needs_runner(&self) -> bool {
        let needs_worker = !self.reserved.is_empty() || self.needs_spare();
        self.can_start_call() || needs_worker || self.has_new_backlog
    }

    fn can_start_call(&self) -> bool {
        !self.startable.is_empty() && self.running_calls < MAX_CALLS
    }

    /// Any worker may block in its handler, so a ready lane always needs one that is free.
    fn needs_spare(&self) -> bool {
        !self.ready.is_empty() && !self.has_spare
    }

    pub(super) fn next_job(&mut self) -> Option<Job> {
        if self.can_start_call() {
            self.running_calls += 1;
            return self.startable.pop_front().map(Job::Call);
        }
        let lane = self.reserved.pop_front();
        if lane.is_none() && !self.needs_spare() {
            return None;
        }
        self.has_spare |= lane.is_none();
        self.workers += 1;
        Some(Job::Worker(lane))
    }

    /// Whether a lane has developed a backlog since the last call.
    pub(super) fn take_new_backlog(&mut self) -> bool {
        std::mem::take(&mut self.has_new_backlog)
    }

    /// Records the end of a turn. Returns whether the lane's next cast is due.
    fn finish(&mut self, lane: &Lane, number: u64) -> bool {
        self.open.finish(number);
        let Some(requests) = self.lanes.get_mut(lane) else {
            return false;
        };
        requests.running -= 1;
        if requests.has_callers() {
            return self.advance(lane);
        }
        let is_free = requests.running == 0;
        if is_free && requests.waiting.is_empty() {
            self.lanes.remove(lane);
            return false;
        }
        is_free
    }

    pub(super) fn call_finished(&mut self, lane: Lane, number: u64) {
        self.running_calls -= 1;
        if self.finish(&lane, number) {
            self.request_worker(lane);
        }
    }

    /// Returns a new worker's first cast. Without one, the worker must exit.
    pub(super) fn first_cast(&mut self, reserved: Option<Lane>) -> Option<Turn> {
        self.has_spare &= reserved.is_some();
        let cast = reserved.and_then(|lane| self.pop_cast(lane));
        cast.or_else(|| self.take_ready_lane())
    }

    /// Records that a worker has finished a cast, and returns its next one. Without one, the worker
    /// must exit. Unless it `may_continue`, it only gets a cast that a call waits for.
    pub(super) fn next_cast(
        &mut self,
        lane: Lane,
        number: u64,
        may_continue: bool,
    ) -> Option<Turn> {
        self.barriers.cast_finished(number);
        while let Some(call) = self.barriers.pop_due() {
            self.add_to_lane(call);
        }
        if self.finish(&lane, number) {
            if may_continue || self.lanes.get(&lane).is_some_and(Requests::has_callers) {
                return self.pop_cast(lane);
            }
            self.request_worker(lane);
        }
        if may_continue {
            return self.take_ready_lane();
        }
        self.workers -= 1;
        None
    }

    /// Drops the requests that wait for their turn.
    pub(super) fn cut_off(&mut self) {
        let casts = |it: &Requests| it.waiting.len() - it.calls;
        self.barriers.cut_off(self.lanes.values().map(casts).sum());
        self.lanes.retain(|_, requests| {
            requests.waiting.clear();
            requests.calls = 0;
            requests.running > 0
        });
        self.ready.clear();
        self.reserved.clear();
        self.waiting_calls = 0;
    }

    fn take_ready_lane(&mut self) -> Option<Turn> {
        let ready = self.ready.pop_first();
        let cast = ready.and_then(|(_, lane)| self.pop_cast(lane));
        self.workers -= usize::from(cast.is_none());
        cast
    }

    /// A worker may have been spawned for the lane before a [cut-off](Self::cut_off).
    fn pop_cast(&mut self, lane: Lane) -> Option<Turn> {
        let requests = self.lanes.get_mut(&lane).filter(|it| it.running == 0)?;
        self.has_new_backlog |= requests.develops_backlog();
        let request = requests.waiting.pop_front()?;
        if let Some(position) = requests.position.take() {
            self.ready.remove(&position);
        }
        requests.running = 1;
        self.open.start(request.number);
        Some(Turn { lane, request })
    }
}
