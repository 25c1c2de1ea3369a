//! Queues a node's casts while their receiver moves, because sending a cast must not block.
//!
//! A queued cast has been accepted, so it waits for as long as its node runs. New casts are refused
//! once the oldest of their lane has waited as long as a call would.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tiebeam_core::placement::casts::{CAST_OVERHEAD_BYTES, POLL_INTERVAL, has_room};
use tiebeam_core::shutdown::Step;
use tiebeam_wire::{Pid, Term};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::spec::Spec;
use crate::node::connection::held;
use crate::node::error::SendError;
use crate::node::loss::{Cause, Loss};
use crate::term::name::Name;
use crate::util::sync::Mutex;
use crate::util::time::{core_instant, std_duration};

/// The default timeout of a call in Elixir, after which a cast fails there.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Where a cast goes.
pub(crate) enum Hop {
    Send(Pid),
    /// The receiver is moving.
    Wait,
    /// There is no live receiver.
    Refuse,
}

/// A handle to the receivers of casts: a ring or a pool.
pub(crate) trait Receivers: Clone + Send + Sync + 'static {
    /// Identifies the casts that stay in order.
    type Lane: Clone + Eq + Hash + Send + 'static;

    fn spec(&self) -> &Spec;

    /// Reads local tables.
    fn hop(&self, lane: &Self::Lane) -> Hop;
}

/// The waiting casts of one ring or pool, which all its handles on a node share.
pub(crate) struct Outgoing<R: Receivers> {
    /// Zero if no cast waits. It changes only under the lock.
    bytes: AtomicUsize,
    state: Mutex<State<R::Lane>>,
}

struct State<L> {
    lanes: HashMap<L, VecDeque<(Instant, Term)>>,
    has_forwarder: bool,
}

struct Registry<R: Receivers>(Mutex<HashMap<Name, Weak<Outgoing<R>>>>);

impl<R: Receivers> Default for Registry<R> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<R: Receivers> Outgoing<R> {
    pub(crate) fn of(spec: &Spec) -> Arc<Self> {
        let registry = spec.node().extension::<Registry<R>>();
        let mut queues = registry.0.lock();
        if let Some(queue) = queues.get(&spec.name).and_then(|queue| queue.upgrade()) {
            return queue;
        }
        let queue = Arc::new(Self {
            bytes: AtomicUsize::new(0),
            state: Mutex::new(State {
                lanes: HashMap::new(),
                has_forwarder: false,
            }),
        });
        queues.retain(|_, queue| queue.strong_count() > 0);
        queues.insert(spec.name.clone(), Arc::downgrade(&queue));
        queue
    }

    /// Sends or queues a cast, whose `hop` the caller has just looked up. Returns false if it is
    /// refused.
    pub(crate) fn cast(
        self: &Arc<Self>,
        receivers: &R,
        lane: R::Lane,
        hop: Hop,
        message: Term,
    ) -> Result<bool, SendError> {
        let node = receivers.spec().node();
        match hop {
            Hop::Refuse => return Ok(false),
            Hop::Send(pid) if self.flush(receivers, &lane) => {
                return node.cast_term(&pid, message).map(|()| true);
            }
            _ if node.router().is_stopping() => return Err(SendError::Stopping),
            _ => {}
        }
        let mut state = self.state.lock();
        let oldest = state.lanes.get(&lane).and_then(VecDeque::front);
        if oldest.is_some_and(|(since, _)| since.elapsed() >= MAX_WAIT)
            || !has_room(self.bytes.load(Ordering::Acquire))
        {
            return Ok(false);
        }
        self.bytes.fetch_add(size(&message), Ordering::Release);
        let casts = state.lanes.entry(lane).or_default();
        casts.push_back((Instant::now(), message));
        if !std::mem::replace(&mut state.has_forwarder, true) {
            drop(state);
            let forwarder = Forwarder {
                queue: Arc::clone(self),
                receivers: receivers.clone(),
                leaving: receivers.spec().cluster.delay_leave(),
                has_finished: false,
            };
            node.runtime().services().spawn(forwarder.run());
        }
        Ok(true)
    }

    /// Sends a lane's casts if it has a receiver. Returns whether none is left, so that a further
    /// request may follow them.
    pub(crate) fn flush(&self, receivers: &R, lane: &R::Lane) -> bool {
        if self.bytes.load(Ordering::Acquire) == 0 {
            return true;
        }
        let mut state = self.state.lock();
        let Some(casts) = state.lanes.get_mut(lane) else {
            return true;
        };
        let is_flushed = self.send(receivers, lane, casts);
        if is_flushed {
            state.lanes.remove(lane);
        }
        is_flushed
    }

    fn send(&self, receivers: &R, lane: &R::Lane, casts: &mut VecDeque<(Instant, Term)>) -> bool {
        let Hop::Send(pid) = receivers.hop(lane) else {
            return false;
        };
        // A busy connection leaves the rest to the next attempt.
        while let Some((_, message)) = casts.front()
            && (receivers.spec().node().cast_term(&pid, message.clone())).is_ok()
        {
            self.bytes.fetch_sub(size(message), Ordering::Release);
            casts.pop_front();
        }
        casts.is_empty()
    }

    /// Takes the casts of the lanes that pass `filter`, each lane's in order.
    pub(crate) fn take(&self, filter: impl Fn(&R::Lane) -> bool) -> Vec<Term> {
        let mut state = self.state.lock();
        let lanes = state.lanes.extract_if(|lane, _| filter(lane));
        let casts = lanes.flat_map(|(_, casts)| casts);
        let casts: Vec<_> = casts.map(|(_, message)| message).collect();
        (self.bytes).fetch_sub(casts.iter().map(size).sum(), Ordering::Release);
        casts
    }
}

/// Sends the waiting casts as their receivers appear. The node's leave waits for it.
struct Forwarder<R: Receivers> {
    queue: Arc<Outgoing<R>>,
    receivers: R,
    leaving: watch::Receiver<bool>,
    has_finished: bool,
}

impl<R: Receivers> Forwarder<R> {
    /// Runs until no cast waits, or the node's stop has to give up.
    async fn run(mut self) {
        let (queue, cluster) = (&self.queue, &self.receivers.spec().cluster);
        let (origin, mut stop) = (Instant::now(), None);
        loop {
            sleep(std_duration(POLL_INTERVAL)).await;
            let mut state = queue.state.lock();
            let before = queue.bytes.load(Ordering::Acquire);
            (state.lanes).retain(|lane, casts| !queue.send(&self.receivers, lane, casts));
            if state.lanes.is_empty() {
                (state.has_forwarder, self.has_finished) = (false, true);
                return;
            }
            if *self.leaving.borrow() {
                let now = core_instant(origin.elapsed());
                let stop =
                    stop.get_or_insert_with(|| cluster.stop_plan().watch(now, Step::State, None));
                if queue.bytes.load(Ordering::Acquire) < before {
                    stop.record(now);
                }
                if now >= stop.deadline() {
                    return cluster.stop_stalled(stop.stalled(now));
                }
            }
        }
    }
}

impl<R: Receivers> Drop for Forwarder<R> {
    fn drop(&mut self) {
        if !self.has_finished {
            self.queue.state.lock().has_forwarder = false;
            let (spec, casts) = (self.receivers.spec(), self.queue.take(|_| true));
            let work = format!("the {}", spec.label());
            (spec.node().losses()).report(work, Loss::Casts(casts.len()), Cause::NoOwner);
        }
    }
}

fn size(message: &Term) -> usize {
    held(message) + CAST_OVERHEAD_BYTES
}
