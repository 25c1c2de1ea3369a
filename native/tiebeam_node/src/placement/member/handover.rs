//! Keeps the casts that no runner can take, and passes them to their partition's next owner.
//! [`tiebeam_core::placement::casts`] has the protocol.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use tiebeam_core::placement::casts::{
    BATCH_BYTES, EXIT_TIMEOUT, FETCH_TIMEOUT, IDLE_EXIT_TIMEOUT, POLL_INTERVAL, QUIET_PERIOD,
};
use tiebeam_wire::{Pid, Term};
use tokio::time::Instant;

use super::runners::{Runner, Runners};
use crate::cluster::membership::suspects;
use crate::placement::queue::{Cast, Cause, DroppedCasts};
use crate::placement::request::PASSES_CASTS;
use crate::placement::task::Task;
use crate::util::time::std_duration;

/// The casts of one partition. Those that a previous owner had accepted come first.
#[derive(Default)]
struct Held {
    fetched: VecDeque<Cast>,
    own: VecDeque<Cast>,
    bytes: usize,
}

impl Held {
    fn len(&self) -> usize {
        self.fetched.len() + self.own.len()
    }

    fn pop(&mut self) -> Option<Cast> {
        let cast = self.fetched.pop_front().or_else(|| self.own.pop_front())?;
        self.bytes -= cast.bytes();
        Some(cast)
    }
}

/// A new owner's wait for the casts of its peers.
struct Fetch {
    peers: HashMap<Pid, Peer>,
    /// When it stops waiting for late casts.
    deadline: Instant,
}

#[derive(Clone, Copy)]
enum Peer {
    /// Its reply is awaited until then.
    Asked(Instant),
    /// It is asked again then.
    Quiet(Instant),
}

pub(super) struct Handover {
    task: Arc<Task>,
    own: Pid,
    dropped: Arc<DroppedCasts>,
    held: BTreeMap<u32, Held>,
    fetches: BTreeMap<u32, Fetch>,
    /// The slots that this node has claimed, until another owner has fetched their casts. Each has
    /// the time since which that owner is known.
    claimed: BTreeMap<u32, Option<Instant>>,
    /// The slots whose claim was lost. Their casts could arrive long after newer ones.
    lost: BTreeSet<u32>,
    /// Otherwise a stop does not wait for the next owners.
    expects_casts: bool,
    stopping_since: Option<Instant>,
    last_poll: Instant,
}

impl Handover {
    pub(super) fn new(task: Arc<Task>, own: Pid, dropped: Arc<DroppedCasts>) -> Self {
        Self {
            task,
            own,
            dropped,
            held: BTreeMap::new(),
            fetches: BTreeMap::new(),
            claimed: BTreeMap::new(),
            lost: BTreeSet::new(),
            expects_casts: false,
            stopping_since: None,
            last_poll: Instant::now(),
        }
    }

    /// Records a claim request. Senders may learn of its grant before this process does.
    pub(super) fn claiming(&mut self, slot: u32) {
        self.lost.remove(&slot);
        self.claimed.insert(slot, None);
    }

    /// Asks the peers for the casts of a slot whose runner has just started.
    pub(super) fn started(&mut self, slot: u32, runners: &Runners) {
        if !self.task.kind.has_partitions() {
            return;
        }
        self.claiming(slot);
        let deadline = Instant::now() + std_duration(FETCH_TIMEOUT);
        let ask = |peer: Pid| (peer.clone(), self.ask(slot, &peer));
        let peers = self.peers().into_iter().map(ask).collect();
        self.fetches.insert(slot, Fetch { peers, deadline });
        self.open_if_fetched(slot, runners);
    }

    /// Takes back the casts that a runner has not started.
    pub(super) fn exited(&mut self, slot: u32, runner: Runner) {
        let is_lost = runner.is_lost();
        let backlog = runner.backlog();
        // A cast that was sent while the queue closed is returned only now.
        drop(runner);
        for cast in backlog.take_returned() {
            self.hold(slot, cast, false);
        }
        if is_lost {
            self.lost.insert(slot);
            self.claimed.remove(&slot);
            self.fetches.remove(&slot);
            let count = self.held.remove(&slot).map_or(0, |held| held.len());
            self.dropped.add(Cause::Lost, count);
        }
    }

    /// Whether a call for the slot could overtake a cast that its previous owner still has.
    pub(super) fn is_fetching(&self, slot: u32) -> bool {
        self.fetches.contains_key(&slot)
    }

    pub(super) fn accept(&mut self, slot: u32, cast: Cast, runners: &Runners) {
        self.expects_casts = true;
        if let Some(runner) = runners
            .get(slot as usize)
            .filter(|_| !self.is_fetching(slot))
        {
            runner.requests.send(cast.into());
        } else if slot >= self.task.slots {
            self.dropped.add(Cause::Misrouted, 1);
        } else if self.lost.contains(&slot) {
            self.dropped.add(Cause::Lost, 1);
        } else if !self.claimed.contains_key(&slot)
            && let Some(owner) = self.remote_owner(slot)
        {
            self.forward(slot, &owner, cast);
        } else {
            self.claimed.entry(slot).or_default();
            self.hold(slot, cast, false);
        }
    }

    fn hold(&mut self, slot: u32, cast: Cast, is_fetched: bool) {
        let limits = self.task.node().router().limits();
        let held = self.held.entry(slot).or_default();
        let bytes = held.bytes + cast.bytes();
        if held.len() >= limits.mailbox || (held.bytes > 0 && bytes > limits.mailbox_bytes) {
            return self.dropped.add(Cause::Full, 1);
        }
        held.bytes = bytes;
        match is_fetched {
            true => held.fetched.push_back(cast),
            false => held.own.push_back(cast),
        }
    }

    /// Handles a cast from another participant. Returns any other.
    pub(super) fn receive(&mut self, mut message: Term, runners: &Runners) -> Option<Term> {
        // A large batch is deferred as a whole, unlike the envelope of a single cast.
        if message.is_deferred() {
            message.decode_deferred();
        }
        let (tag, slot, peer) = match message.as_tuple() {
            Some([tag, Term::Integer(slot), Term::Pid(peer), ..])
                if tag.is_atom("ring_fetch") || tag.is_atom("ring_casts") =>
            {
                (tag, u32::try_from(*slot).ok()?, peer.clone())
            }
            _ => return Some(message),
        };
        if tag.is_atom("ring_fetch") {
            self.give(slot, &peer, runners);
        } else if let Term::Tuple(elements) = message
            && let Ok([_, _, _, Term::List(batch), more]) = <[Term; 5]>::try_from(elements)
        {
            self.advance_fetch(slot, peer, !batch.is_empty(), more.is_atom("true"));
            for cast in batch.into_iter().filter_map(Cast::from_pair) {
                self.expects_casts = true;
                match self.is_fetching(slot) {
                    true => self.hold(slot, cast, true),
                    false => self.accept(slot, cast, runners),
                }
            }
            self.open_if_fetched(slot, runners);
        }
        None
    }

    // ---- the next owner

    /// Returns the participants that can be expected to reply.
    fn peers(&self) -> Vec<Pid> {
        let node = self.task.node();
        let suspects = suspects(&self.task.cluster.members());
        let is_responsive = |pid: &Pid| {
            node.router().connection(&pid.node).is_some()
                && suspects.iter().all(|it| it.as_str() != pid.node.as_str())
        };
        let peers = self.task.participant_metadata();
        let peers = peers.filter(|(_, meta)| meta.get_atom(PASSES_CASTS).is_some());
        peers.map(|(pid, _)| pid).filter(is_responsive).collect()
    }

    fn ask(&self, slot: u32, peer: &Pid) -> Peer {
        let request = Term::tuple([Term::atom("ring_fetch"), slot.into(), (&self.own).into()]);
        // The timeout covers a failure.
        let _ = self.task.node().cast_term(peer, request);
        Peer::Asked(Instant::now() + std_duration(FETCH_TIMEOUT))
    }

    fn advance_fetch(&mut self, slot: u32, peer: Pid, has_casts: bool, has_more: bool) {
        let Some(mut fetch) = self.fetches.remove(&slot) else {
            return;
        };
        let now = Instant::now();
        if has_more {
            let state = self.ask(slot, &peer);
            fetch.peers.insert(peer, state);
        } else if has_casts && now < fetch.deadline {
            let state = Peer::Quiet(now + std_duration(QUIET_PERIOD));
            fetch.peers.insert(peer, state);
        } else {
            fetch.peers.remove(&peer);
        }
        self.fetches.insert(slot, fetch);
    }

    fn open_if_fetched(&mut self, slot: u32, runners: &Runners) {
        if self
            .fetches
            .get(&slot)
            .is_none_or(|it| !it.peers.is_empty())
        {
            return;
        }
        self.fetches.remove(&slot);
        if let Some(runner) = runners.get(slot as usize)
            && let Some(held) = self.held.remove(&slot)
        {
            for cast in held.fetched.into_iter().chain(held.own) {
                runner.requests.send(cast.into());
            }
        }
    }

    fn poll_fetches(&mut self, runners: &Runners) {
        if self.fetches.is_empty() {
            return;
        }
        let responsive = self.peers();
        for (slot, mut fetch) in std::mem::take(&mut self.fetches) {
            fetch.peers.retain(|peer, state| match *state {
                Peer::Asked(until) => self.last_poll < until && responsive.contains(peer),
                Peer::Quiet(until) => {
                    if self.last_poll >= until {
                        *state = self.ask(slot, peer);
                    }
                    true
                }
            });
            self.fetches.insert(slot, fetch);
            self.open_if_fetched(slot, runners);
        }
    }

    // ---- the previous owner

    fn give(&mut self, slot: u32, owner: &Pid, runners: &Runners) {
        let mut batch = Vec::new();
        let mut has_more = false;
        if runners.get(slot as usize).is_none() {
            if let Some(mut held) = self.held.remove(&slot) {
                let before = held.bytes;
                while before - held.bytes < BATCH_BYTES
                    && let Some(cast) = held.pop()
                {
                    batch.push(Term::tuple(cast.into_terms()));
                }
                has_more = held.len() > 0;
                self.held.extend(has_more.then_some((slot, held)));
            }
            match batch.is_empty() {
                true => self.claimed.remove(&slot),
                false => self.claimed.insert(slot, None),
            };
        }
        let count = batch.len();
        let tag = Term::atom("ring_casts");
        let reply = Term::tuple([
            tag,
            slot.into(),
            (&self.own).into(),
            batch.into(),
            has_more.into(),
        ]);
        if self.task.node().cast_term(owner, reply).is_err() {
            self.dropped.add(Cause::Unreachable, count);
        }
    }

    fn remote_owner(&self, slot: u32) -> Option<Pid> {
        let owner = self.task.holder(slot)?.pid;
        (owner.node != *self.task.node().name()).then_some(owner)
    }

    fn forward(&self, slot: u32, owner: &Pid, cast: Cast) {
        let [key, request] = cast.into_terms();
        let message = Term::tuple([Term::atom("ring_cast"), slot.into(), key, request]);
        if self.task.node().cast_term(owner, message).is_err() {
            self.dropped.add(Cause::Unreachable, 1);
        }
    }

    /// Forwards the casts that their owner has not fetched in time, or cannot fetch.
    fn forward_overdue(&mut self, runners: &Runners) {
        let fetchers = self.peers();
        for slot in self.held.keys().copied().collect::<Vec<_>>() {
            let owner = self.remote_owner(slot);
            let Some(owner) = owner.filter(|_| runners.get(slot as usize).is_none()) else {
                continue;
            };
            let since = self.claimed.entry(slot).or_default();
            let waited = self.last_poll - *since.get_or_insert(self.last_poll);
            let is_due = match fetchers.contains(&owner) {
                true => waited >= std_duration(FETCH_TIMEOUT),
                // It may not have read of its own grant yet.
                false => waited >= std_duration(QUIET_PERIOD),
            };
            let is_connected = self.task.node().router().connection(&owner.node).is_some();
            if is_due
                && is_connected
                && let Some(held) = self.held.remove(&slot)
            {
                self.claimed.remove(&slot);
                for cast in held.fetched.into_iter().chain(held.own) {
                    self.forward(slot, &owner, cast);
                }
            }
        }
    }

    // ---- timers

    /// When [`Self::poll`] is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let is_idle = self.held.is_empty() && self.fetches.is_empty();
        (!is_idle || self.stopping_since.is_some())
            .then(|| self.last_poll + std_duration(POLL_INTERVAL))
    }

    pub(super) fn poll(&mut self, runners: &Runners) {
        self.last_poll = Instant::now();
        self.poll_fetches(runners);
        if !self.held.is_empty() {
            self.forward_overdue(runners);
        }
    }

    pub(super) fn expect_casts(&mut self) {
        self.expects_casts = true;
    }

    /// Whether a participant that has released all slots has no reason to stay.
    pub(super) fn may_exit(&mut self) -> bool {
        let waited = self
            .stopping_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        let timeout = match self.held.is_empty() {
            true if !self.expects_casts || self.claimed.is_empty() => return true,
            true => IDLE_EXIT_TIMEOUT,
            false => EXIT_TIMEOUT,
        };
        waited >= std_duration(timeout) || !self.task.has_successor()
    }

    /// Forwards the remaining casts if they have an owner, and drops the others.
    pub(super) fn close(&mut self) {
        for (slot, held) in std::mem::take(&mut self.held) {
            let Some(owner) = self.remote_owner(slot) else {
                self.dropped.add(Cause::NoOwner, held.len());
                continue;
            };
            for cast in held.fetched.into_iter().chain(held.own) {
                self.forward(slot, &owner, cast);
            }
        }
    }
}

impl Drop for Handover {
    /// A participant that is killed still has casts.
    fn drop(&mut self) {
        let count = self.held.values().map(Held::len).sum();
        self.dropped.add(Cause::NoOwner, count);
    }
}
