//! The graceful stop of an outbox: it waits for its receivers, then hands the rest to a peer.
//!
//! Messages are offered in order, one batch at a time, and to one peer for as long as that takes
//! them. Each copy keeps its [`Id`], so receivers deduplicate it whichever outbox sends it.

use alloc::vec::Vec;

use super::{Action, DeliveryState, Full, Id, MAX_STEP, Outbox};
use crate::NodeName;
use crate::shutdown::{Progress, Step, StopPlan};
use crate::time::{Duration, Instant};

/// How long a stop waits for receivers before it turns to the peers, and for absent receivers at
/// all. It is shorter if the plan leaves little time.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a peer has to reply to an offer, before the next peer gets it.
const OFFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before the peers are tried again.
const ROUND_DELAY: Duration = Duration::from_secs(1);

/// Maximum size of the messages in a batch, unless it has only one. The connection also carries
/// lease renewals.
const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// What a peer needs to continue a message's delivery, besides the target and the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel<R> {
    /// How long the message has waited, on all nodes.
    pub age: Duration,
    /// The rest of its retention time, if it has one.
    pub expires_in: Option<Duration>,
    /// The group members that have a copy.
    pub served: Vec<R>,
    /// The unacknowledged copies, each with the group member that it is in flight to.
    pub copies: Vec<(Id, Option<R>)>,
}

#[derive(Debug)]
pub(super) struct Shutdown {
    progress: Progress,
    /// When the next round begins, or the current offer times out.
    due: Instant,
    /// When a copy was last acknowledged.
    acked_at: Instant,
    has_tried_peers: bool,
    round: Option<Round>,
}

/// One attempt with each peer. No copies are sent meanwhile: they would overtake the offered ones.
#[derive(Debug, Default)]
struct Round {
    /// The remaining peers. The last one has the current offer.
    peers: Vec<NodeName>,
    offered: Vec<u64>,
    /// Whether the current peer has taken a batch.
    is_continued: bool,
    /// Whether a peer was full or silent, and may therefore take the messages later.
    is_repeated: bool,
}

impl Shutdown {
    pub(super) fn new(now: Instant, plan: StopPlan) -> Self {
        let progress = plan.watch(now, Step::Backlog, None);
        Self {
            progress,
            due: now + DRAIN_TIMEOUT.min(progress.deadline().since(now).divided(2)),
            acked_at: now,
            has_tried_peers: false,
            round: None,
        }
    }

    pub(super) fn deadline(&self) -> Instant {
        self.due.min(self.progress.deadline())
    }

    pub(super) fn on_ack(&mut self, now: Instant) {
        self.acked_at = now;
        self.progress.record(now);
    }
}

impl<T: Clone + Ord, R: Clone + Ord> Outbox<T, R> {
    /// Returns whether to adopt a peer's batch. A stopping outbox only completes a handoff that has
    /// begun, so that the messages stay together and in order.
    pub fn accepts(&self, is_continued: bool) -> bool {
        self.shutdown.is_none() || (is_continued && !self.is_handing_off())
    }

    /// Enqueues a message that a peer has offered, and returns its ID here. `ordered` is as for
    /// [`Outbox::keep_ordered`].
    pub fn adopt(
        &mut self,
        now: Instant,
        target: T,
        ordered: bool,
        bytes: usize,
        parcel: Parcel<R>,
    ) -> Result<u64, Full> {
        let copies = u32::try_from(parcel.copies.len()).map_err(|_| Full)?;
        let key = self.insert(now, target, copies, bytes, parcel.expires_in, parcel.age)?;
        if let Some(message) = self.messages.get_mut(&key) {
            message.ordered = ordered;
            message.served.extend(parcel.served);
        }
        for (copy, (id, reserved)) in (key..).zip(parcel.copies) {
            if let Some(copy) = self.copies.get_mut(&copy) {
                copy.adopted = Some(id);
                copy.reserved = reserved;
            }
        }
        Ok(key)
    }

    pub(super) fn is_handing_off(&self) -> bool {
        self.shutdown.as_ref().is_some_and(|it| it.round.is_some())
    }

    fn round(&mut self) -> Option<&mut Round> {
        self.shutdown.as_mut()?.round.as_mut()
    }

    pub(super) fn on_shutdown_timer(&mut self, now: Instant, actions: &mut Vec<Action<T, R>>) {
        let Some(shutdown) = self.shutdown.as_mut().filter(|it| it.deadline() <= now) else {
            return;
        };
        if shutdown.progress.deadline() <= now {
            self.give_up(now, actions);
        } else if let Some(round) = &mut shutdown.round {
            round.is_repeated = true;
            self.try_next_peer(now, actions);
        } else {
            if !core::mem::replace(&mut shutdown.has_tried_peers, true) {
                actions.push(Action::Stalled(shutdown.progress.stalled(now)));
            }
            shutdown.round = Some(Round::default());
            actions.push(Action::FindPeers);
        }
    }

    pub(super) fn on_peers(
        &mut self,
        now: Instant,
        peers: Vec<NodeName>,
        actions: &mut Vec<Action<T, R>>,
    ) {
        if let Some(round) = self.round() {
            round.peers = peers;
            self.offer(now, actions);
        }
    }

    pub(super) fn on_taken(
        &mut self,
        now: Instant,
        offer: u64,
        count: Option<usize>,
        actions: &mut Vec<Action<T, R>>,
    ) {
        let is_current = offer == self.offers;
        let Some(round) = self.round().filter(|_| is_current) else {
            return;
        };
        let offered = core::mem::take(&mut round.offered);
        let is_whole = count == Some(offered.len());
        round.is_continued = is_whole;
        round.is_repeated |= count.is_some() && !is_whole;
        if let Some(shutdown) = self.shutdown.as_mut().filter(|_| count > Some(0)) {
            shutdown.progress.record(now);
        }
        for message in offered.into_iter().take(count.unwrap_or(0)) {
            self.forget(now, message, None, actions);
        }
        if is_whole {
            self.offer(now, actions);
        } else {
            self.try_next_peer(now, actions);
        }
    }

    fn try_next_peer(&mut self, now: Instant, actions: &mut Vec<Action<T, R>>) {
        if let Some(round) = self.round() {
            round.peers.pop();
            round.is_continued = false;
            self.offer(now, actions);
        }
    }

    /// Offers the oldest messages to the current peer, or ends the round if none is left.
    fn offer(&mut self, now: Instant, actions: &mut Vec<Action<T, R>>) {
        let offered = self.batch();
        let Some(shutdown) = self.shutdown.as_mut().filter(|_| !offered.is_empty()) else {
            return;
        };
        let Some(round) = &mut shutdown.round else {
            return;
        };
        let Some(peer) = round.peers.last().cloned() else {
            let mut copies = self.copies.values();
            let has_receiver = copies.any(|copy| matches!(copy.state, DeliveryState::Sent(_)));
            if round.is_repeated || has_receiver || now < shutdown.acked_at + DRAIN_TIMEOUT {
                shutdown.round = None;
                shutdown.due = now + ROUND_DELAY;
            } else {
                self.give_up(now, actions);
            }
            return;
        };
        let is_continued = round.is_continued;
        round.offered.clone_from(&offered);
        // A silent peer must leave time for the next.
        shutdown.due = now + OFFER_TIMEOUT.min(shutdown.progress.stall_timeout().divided(2));
        self.offers += 1;
        let parcels = offered.into_iter();
        let parcels = parcels.filter_map(|message| Some((message, self.parcel(now, message)?)));
        let parcels = parcels.collect();
        actions.push(Action::Offer {
            offer: self.offers,
            peer,
            is_continued,
            parcels,
        });
    }

    fn batch(&self) -> Vec<u64> {
        let mut batch = Vec::new();
        let mut bytes = 0_usize;
        let mut copies = 0;
        for (key, message) in &self.messages {
            bytes = bytes.saturating_add(message.bytes);
            copies += message.unacked.len();
            if !batch.is_empty() && (bytes > MAX_BATCH_BYTES || copies > MAX_STEP) {
                break;
            }
            batch.push(*key);
        }
        batch
    }

    /// Numbers a message's unsent copies too: two peers may adopt it, if the first replies late.
    fn parcel(&mut self, now: Instant, message: u64) -> Option<Parcel<R>> {
        let message = self.messages.get(&message)?;
        let mut copies = Vec::new();
        for key in &message.unacked {
            let copy = self.copies.get_mut(key)?;
            let (number, id) = self.numbers.identify(*key, copy);
            self.numbers.pin(number);
            let member = match &copy.state {
                DeliveryState::Sent(member) => Some(member),
                _ => copy.reserved.as_ref(),
            };
            copies.push((id, member.filter(|_| !message.ordered).cloned()));
        }
        let served = message.served.iter().filter(|_| !message.ordered);
        Some(Parcel {
            age: message.age(now),
            expires_in: message.expires_at.map(|at| at.since(now)),
            served: served.cloned().collect(),
            copies,
        })
    }

    fn give_up(&mut self, now: Instant, actions: &mut Vec<Action<T, R>>) {
        if let Some(shutdown) = &mut self.shutdown {
            actions.push(Action::Stalled(shutdown.progress.stalled(now)));
        }
        self.end_shutdown(actions);
    }

    pub(super) fn end_shutdown(&mut self, actions: &mut Vec<Action<T, R>>) {
        if self.shutdown.take().is_some() {
            actions.push(Action::Stopped);
        }
    }
}
