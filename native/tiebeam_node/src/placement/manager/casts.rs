//! Keeps the casts that no runner can take, and passes them to their partition's next owner.
//! [`tiebeam_core::placement::casts`] has the protocol and its rules.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use tiebeam_core::placement::casts::{
    self, BATCH_BYTES, CAST_OVERHEAD_BYTES, Exchange, Exit, Leftover, POLL_INTERVAL, Stopping,
};
use tiebeam_core::shutdown::{Progress, Step, StopPlan};
use tiebeam_wire::{Pid, Term};
use tokio::time::Instant;

use super::runners::{Runner, Runners};
use crate::cluster::membership::suspects;
use crate::placement::queue::{Cast, Cause, DroppedCasts};
use crate::placement::request::PASSES_CASTS;
use crate::placement::spec::{Spec, SpecKind};
use crate::util::time::{core_duration, core_instant, std_duration};

/// The casts of one partition. Those that a previous owner had accepted come first.
#[derive(Default)]
struct Held {
    fetched: VecDeque<Cast>,
    own: VecDeque<Cast>,
}

/// A new owner's wait for the casts of its peers, with the latest exchange and its time.
struct Fetch {
    peers: HashMap<Pid, (Exchange, Instant)>,
    began: Instant,
}

pub(super) struct Casts {
    spec: Arc<Spec>,
    own: Pid,
    dropped: Arc<DroppedCasts>,
    /// No entry is empty.
    held: BTreeMap<u32, Held>,
    held_bytes: usize,
    fetches: BTreeMap<u32, Fetch>,
    /// The slots that this node has claimed, until another owner has fetched their casts. Each has
    /// the time since which that owner is known.
    claimed: BTreeMap<u32, Option<Instant>>,
    /// The slots that were lost with the lease, until they are granted again. Their casts go to no
    /// other node.
    lost: BTreeSet<u32>,
    /// Otherwise a stop does not wait for the next owners.
    expects_casts: bool,
    last_cast: Option<Instant>,
    draining_since: Option<Instant>,
    /// When the last slot was released, which is the origin of the watcher's clock.
    exiting: Option<(Instant, Progress)>,
    /// The slots that a stop does not claim again, because it has done so or has run out of time.
    spent: BTreeSet<u32>,
    last_poll: Instant,
}

fn size(cast: &Cast) -> usize {
    cast.bytes() + CAST_OVERHEAD_BYTES
}

fn age(since: Instant) -> tiebeam_core::Duration {
    core_duration(since.elapsed())
}

impl Casts {
    pub(super) fn new(spec: Arc<Spec>, own: Pid, dropped: Arc<DroppedCasts>) -> Self {
        Self {
            spec,
            own,
            dropped,
            held: BTreeMap::new(),
            held_bytes: 0,
            fetches: BTreeMap::new(),
            claimed: BTreeMap::new(),
            lost: BTreeSet::new(),
            expects_casts: false,
            last_cast: None,
            draining_since: None,
            exiting: None,
            spent: BTreeSet::new(),
            last_poll: Instant::now(),
        }
    }

    /// Records a claim request. Senders may learn of its grant before this process does.
    pub(super) fn claiming(&mut self, slot: u32) {
        self.claimed.insert(slot, None);
    }

    /// Asks the peers for the casts of a slot. Senders see the grant even if no runner follows, and
    /// their casts must not overtake those.
    pub(super) fn granted(&mut self, slot: u32, runners: &Runners) {
        if !self.spec.kind.has_partitions() {
            return;
        }
        self.lost.remove(&slot);
        self.claiming(slot);
        let ask = |peer: Pid| (peer.clone(), self.ask(slot, &peer));
        let peers = self.peers().into_iter().map(ask).collect();
        let began = Instant::now();
        self.advance_fetch(slot, Fetch { peers, began }, |_| true, runners);
    }

    /// Passes a slot's casts to its runner, unless earlier ones may still come.
    pub(super) fn feed(&mut self, slot: u32, runners: &Runners) {
        if let Some(runner) = self.serving(slot, runners) {
            for cast in self.take(slot) {
                runner.requests.take_over(cast);
            }
        }
    }

    /// Takes back the casts that a runner has not started.
    pub(super) fn exited(&mut self, slot: u32, runner: Runner) {
        let is_lost = runner.is_lost();
        let unfinished = runner.unfinished();
        // A cast that was sent while the queue closed is returned only now.
        drop(runner);
        for cast in unfinished.take_returned() {
            self.hold(slot, cast, false);
        }
        self.spent.extend(unfinished.is_abandoned().then_some(slot));
        if is_lost {
            self.lose(slot);
        }
    }

    /// Records that a slot without a runner was lost.
    pub(super) fn lose(&mut self, slot: u32) {
        self.lost.insert(slot);
        self.claimed.remove(&slot);
        self.fetches.remove(&slot);
    }

    /// Drops the casts of a slot that has another owner, if this node has lost it.
    fn drop_if_lost(&mut self, slot: u32) {
        if self.lost.contains(&slot) {
            let count = self.take(slot).len();
            self.dropped.add(Cause::Lost, count);
            self.claimed.remove(&slot);
        }
    }

    /// Whether a call for the slot could overtake a cast that its previous owner still has.
    pub(super) fn is_fetching(&self, slot: u32) -> bool {
        self.fetches.contains_key(&slot)
    }

    /// Handles a cast from a sender.
    pub(super) fn accept(&mut self, slot: u32, cast: Cast, runners: &Runners) {
        (self.expects_casts, self.last_cast) = (true, Some(Instant::now()));
        if let Some(runner) = self.serving(slot, runners) {
            runner.requests.send(cast.into());
        } else if casts::has_room(self.held_bytes) {
            self.pass_on_or_hold(slot, cast);
        } else {
            self.dropped.add(Cause::HandoverFull, 1);
        }
    }

    fn serving<'a>(&self, slot: u32, runners: &'a Runners) -> Option<&'a Runner> {
        let runner = runners.get(slot as usize);
        runner.filter(|_| !self.is_fetching(slot))
    }

    fn pass_on_or_hold(&mut self, slot: u32, cast: Cast) {
        if slot >= self.spec.slots {
            self.dropped.add(Cause::Misrouted, 1);
        } else if !self.claimed.contains_key(&slot)
            && !self.held.contains_key(&slot)
            && let Some(owner) = self.remote_owner(slot)
        {
            self.forward(slot, &owner, [cast]);
        } else {
            self.claimed.entry(slot).or_default();
            self.hold(slot, cast, false);
        }
    }

    fn hold(&mut self, slot: u32, cast: Cast, is_fetched: bool) {
        self.held_bytes += size(&cast);
        let held = self.held.entry(slot).or_default();
        match is_fetched {
            true => held.fetched.push_back(cast),
            false => held.own.push_back(cast),
        }
    }

    /// Takes the oldest cast of a slot.
    fn pop(&mut self, slot: u32) -> Option<Cast> {
        let held = self.held.get_mut(&slot)?;
        let cast = held.fetched.pop_front().or_else(|| held.own.pop_front())?;
        if held.fetched.is_empty() && held.own.is_empty() {
            self.held.remove(&slot);
        }
        self.held_bytes -= size(&cast);
        Some(cast)
    }

    fn take(&mut self, slot: u32) -> Vec<Cast> {
        std::iter::from_fn(|| self.pop(slot)).collect()
    }

    /// Handles a cast from another manager. Returns any other.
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
            let exchange = match (more.is_atom("true"), batch.is_empty()) {
                (true, _) => Exchange::More,
                (false, false) => Exchange::Last,
                (false, true) => Exchange::Empty,
            };
            for cast in batch.into_iter().filter_map(Cast::from_pair) {
                self.expects_casts = true;
                match self.serving(slot, runners) {
                    Some(runner) => runner.requests.take_over(cast),
                    None if self.is_fetching(slot) => self.hold(slot, cast, true),
                    None => self.pass_on_or_hold(slot, cast),
                }
            }
            if let Some(mut fetch) = self.fetches.remove(&slot) {
                fetch.peers.insert(peer, (exchange, Instant::now()));
                self.advance_fetch(slot, fetch, |_| true, runners);
            }
        }
        None
    }

    // ---- the next owner

    /// Returns the managers that can be expected to reply.
    fn peers(&self) -> Vec<Pid> {
        let node = self.spec.node();
        let suspects = suspects(&self.spec.cluster.members());
        let is_responsive = |pid: &Pid| {
            node.router().connection(&pid.node).is_some()
                && suspects.iter().all(|it| it.as_str() != pid.node.as_str())
        };
        let peers = self.spec.participant_metadata();
        let peers = peers.filter(|(_, meta)| meta.get_atom(PASSES_CASTS).is_some());
        peers.map(|(pid, _)| pid).filter(is_responsive).collect()
    }

    fn ask(&self, slot: u32, peer: &Pid) -> (Exchange, Instant) {
        let request = Term::tuple([Term::atom("ring_fetch"), slot.into(), (&self.own).into()]);
        // The timeout covers a failure.
        let _ = self.spec.node().cast_term(peer, request);
        (Exchange::Asked, Instant::now())
    }

    /// Continues a fetch, or else lets the runner serve.
    fn advance_fetch(
        &mut self,
        slot: u32,
        mut fetch: Fetch,
        is_responsive: impl Fn(&Pid) -> bool,
        runners: &Runners,
    ) {
        let total = age(fetch.began);
        fetch.peers.retain(|peer, last| {
            let next = casts::fetch(last.0, age(last.1), total, is_responsive(peer));
            if next == casts::Fetch::Ask {
                *last = self.ask(slot, peer);
            }
            next != casts::Fetch::Done
        });
        if !fetch.peers.is_empty() {
            self.fetches.insert(slot, fetch);
        }
        self.feed(slot, runners);
    }

    // ---- the previous owner

    fn give(&mut self, slot: u32, owner: &Pid, runners: &Runners) {
        let mut batch = Vec::new();
        let has_runner = runners.get(slot as usize).is_some();
        if !has_runner {
            self.drop_if_lost(slot);
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && let Some(cast) = self.pop(slot)
            {
                bytes += cast.bytes();
                batch.push(Term::tuple(cast.into_terms()));
            }
            match batch.is_empty() {
                true => self.claimed.remove(&slot),
                false => self.claimed.insert(slot, None),
            };
        }
        let count = batch.len();
        if let Some((since, progress)) = self.exiting.as_mut().filter(|_| count > 0) {
            progress.record(core_instant(since.elapsed()));
        }
        let reply = Term::tuple([
            Term::atom("ring_casts"),
            slot.into(),
            (&self.own).into(),
            batch.into(),
            (!has_runner && self.held.contains_key(&slot)).into(),
        ]);
        if self.spec.node().cast_term(owner, reply).is_err() {
            self.dropped.add(Cause::Unreachable, count);
        }
    }

    fn remote_owner(&self, slot: u32) -> Option<Pid> {
        let owner = self.spec.holder(slot)?.pid;
        (owner.node != *self.spec.node().name()).then_some(owner)
    }

    fn connected_owner(&self, slot: u32) -> Option<Pid> {
        let owner = self.remote_owner(slot);
        owner.filter(|owner| self.spec.is_connected(&owner.node))
    }

    fn forward(&self, slot: u32, owner: &Pid, casts: impl IntoIterator<Item = Cast>) {
        if self.lost.contains(&slot) {
            return self.dropped.add(Cause::Lost, casts.into_iter().count());
        }
        for cast in casts {
            let [key, request] = cast.into_terms();
            let message = Term::tuple([Term::atom("ring_cast"), slot.into(), key, request]);
            if self.spec.node().cast_term(owner, message).is_err() {
                self.dropped.add(Cause::Unreachable, 1);
            }
        }
    }

    // ---- timers

    /// When [`Self::poll`] is due.
    pub(super) fn next_poll(&self) -> Instant {
        self.last_poll + std_duration(POLL_INTERVAL)
    }

    pub(super) fn needs_polls(&self) -> bool {
        !self.held.is_empty() || !self.fetches.is_empty() || self.exiting.is_some()
    }

    pub(super) fn poll(&mut self, runners: &Runners) {
        self.last_poll = Instant::now();
        let peers = self.peers();
        for (slot, fetch) in std::mem::take(&mut self.fetches) {
            self.advance_fetch(slot, fetch, |peer| peers.contains(peer), runners);
        }
        for slot in self.held.keys().copied().collect::<Vec<_>>() {
            if self.remote_owner(slot).is_none() || runners.get(slot as usize).is_some() {
                continue;
            }
            self.drop_if_lost(slot);
            let owner = self.connected_owner(slot);
            let Some(owner) = owner.filter(|_| self.held.contains_key(&slot)) else {
                continue;
            };
            let since = self.claimed.entry(slot).or_default();
            let waited = age(*since.get_or_insert(self.last_poll));
            if casts::must_forward(waited, peers.contains(&owner)) {
                self.claimed.remove(&slot);
                let casts = self.take(slot);
                self.forward(slot, &owner, casts);
            }
        }
    }

    // ---- stopping

    /// Records what this manager has published.
    pub(super) fn set_draining(&mut self, is_draining: bool) {
        let since = self.draining_since.unwrap_or_else(Instant::now);
        self.draining_since = is_draining.then_some(since);
    }

    /// Whether a slot's release must wait for further casts, which no other node would fetch.
    pub(super) fn awaits_casts(&self, slot: u32) -> bool {
        let times = self.last_cast.zip(self.draining_since);
        let have_ceased =
            times.is_none_or(|(cast, since)| casts::have_ceased(age(cast), age(since)));
        self.spec.kind == SpecKind::Ring
            && (self.is_fetching(slot) || !have_ceased)
            && !self.spec.has_successor()
    }

    pub(super) fn expect_casts(&mut self) {
        self.expects_casts = true;
    }

    /// Decides what a manager does that has released all slots.
    pub(super) fn exit(&mut self, plan: StopPlan) -> Exit {
        let can_reclaim = self.fetches.is_empty() && self.spec.cluster.leader().current().is_some();
        let leftover = if can_reclaim && self.ownerless().next().is_some() {
            Leftover::Ownerless
        } else if !self.held.is_empty() || !self.fetches.is_empty() {
            Leftover::Owned
        } else if self.expects_casts && !self.claimed.is_empty() {
            Leftover::Expected
        } else {
            return Exit::Leave;
        };
        let has_reclaimed = self.reclaimable().next().is_none();
        let (since, progress) = self.exiting.get_or_insert_with(|| {
            let progress = plan.watch(tiebeam_core::Instant::ZERO, Step::State, None);
            (Instant::now(), progress)
        });
        let now = core_instant(since.elapsed());
        let stopping = Stopping {
            leftover,
            has_successor: self.spec.has_successor(),
            has_reclaimed,
            waited: age(*since),
            is_overdue: now >= progress.deadline(),
        };
        if stopping.is_overdue && !self.held.is_empty() {
            self.spec.record_stall(progress.clone().stalled(now));
        }
        stopping.exit()
    }

    fn ownerless(&self) -> impl Iterator<Item = u32> {
        let slots = self.held.keys().copied();
        slots.filter(|slot| self.connected_owner(*slot).is_none())
    }

    /// A supervisor's partition would start its children again.
    fn reclaimable(&self) -> impl Iterator<Item = u32> {
        let is_ring = self.spec.kind == SpecKind::Ring;
        (self.ownerless()).filter(move |slot| is_ring && !self.spent.contains(slot))
    }

    /// Returns the slots to claim after [`Exit::Reclaim`].
    pub(super) fn reclaim(&mut self) -> Vec<u32> {
        let slots: Vec<_> = self.reclaimable().collect();
        self.spent.extend(&slots);
        self.exiting = None;
        slots
    }

    /// Forwards the remaining casts if they have an owner, and drops the others.
    pub(super) fn close(&mut self) {
        while let Some(slot) = self.held.keys().next().copied() {
            let casts = self.take(slot);
            match self.connected_owner(slot) {
                Some(owner) => self.forward(slot, &owner, casts),
                None => self.dropped.add(Cause::NoOwner, casts.len()),
            }
        }
    }
}

impl Drop for Casts {
    /// A manager that is killed still has casts.
    fn drop(&mut self) {
        let counts = self.held.values();
        let count = counts.map(|held| held.fetched.len() + held.own.len()).sum();
        self.dropped.add(Cause::NoOwner, count);
    }
}
