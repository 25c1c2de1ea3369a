//! The keeper of a node's slots: it claims them, starts their work, hands them over and gives them back.
//!
//! A driver on each node tells a [`Keeper`] what happened and when, and carries out its actions. The driver decides
//! nothing, so a ring, a pool or a singleton behaves the same on the BEAM and on Rust nodes. The *runner* of a slot is
//! what the driver starts for it: it runs the user's code.
//!
//! # The driver's contract
//!
//! 1. One owner steps the keeper. `now` never goes back, and actions are carried out in order.
//! 2. [`Event::Woke`] comes at [`Keeper::deadline`], and once at the beginning.
//! 3. [`Event::Changed`] comes when a table has changed. The keeper decides when to read the tables.
//! 4. The answers to [`Action::Look`] and [`Action::Publish`] come before any other event. Each [`Action::Claim`] is
//!    answered by [`Event::Granted`] or [`Event::Refused`], each [`Action::GiveBack`] by [`Event::GivenBack`], each
//!    [`Action::Start`] in the end by [`Event::Ended`].
//! 5. The end of the driver's process gives back all claims that are left.
//!
//! # Who may run a slot
//!
//! A slot runs only under a claim, and its claim is given back only after its runner has ended. When the claim is lost, the
//! runner has [`Limits::lost`] to end, which is shorter than the time until another node can have the claim.

mod action;
mod backoff;
mod event;
mod mutation;
mod order;
mod settings;
mod slot;
#[cfg(test)]
mod tests;

pub use action::{Action, Reason, Warning};
pub use event::{Event, Refused, Seen};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use mutation::Mutation;
pub use order::{Order, Refusal};
pub use settings::{Limits, Settings, Sharing};

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::{MAX_SLOTS, Moves, Participant};
use crate::time::{Duration, Instant};
use backoff::Backoff;
use slot::Slot;

/// The pause between a change and the look at the tables: a node that leaves causes a change for each of its slots.
const SOON: Duration = Duration::from_millis(10);

/// The shortest time between two looks that changes cause. A look reads some thousand claims.
const LOOK: Duration = Duration::from_millis(100);

/// The longest time between two looks. Changes are announced, so this only limits the harm of a missed one.
const SELDOM: Duration = Duration::from_secs(5);

/// The pause before this node is published again, if that failed.
const PUBLISH: Duration = Duration::from_millis(100);

/// The pause after a claim that the group did not grant or take back, though no other node holds it.
const PAUSE: Duration = Duration::from_secs(1);

/// How long a claim is asked for.
const CLAIM: Duration = Duration::from_secs(5);

/// How long a standby stands in line for its claim before it asks again.
const STAND: Duration = Duration::from_secs(60);

/// The most claims that are asked for at a time.
const MAX_ASKED: usize = 256;

/// The most slots that one step releases within a millisecond.
const MANY: usize = 1000;

/// How long the group is asked to take a claim back. The end of this node's part waits as long for it, after the last runner.
const GIVE_BACK: Duration = Duration::from_secs(2);

/// The keeper of this node's slots of one ring, pool or singleton. The [module](self) has the contract.
#[derive(Debug)]
pub struct Keeper {
    settings: Settings,
    /// What this node publishes, and what the others know of it.
    participant: Participant,
    published: Option<Participant>,
    next_publish: Instant,
    /// Whether an operator cordoned this node.
    cordoned: bool,
    /// The current or last time in which this node took no slots because their work failed.
    backoff: Option<Backoff>,
    /// The tables at the last look, and when they had changed.
    seen: Option<Seen>,
    since: Instant,
    /// When anything but the holders had changed.
    members_since: Instant,
    /// Whether free slots are claimed while holders still change.
    is_eager: bool,
    looked: Instant,
    next_look: Instant,
    /// Whether a turn was taken for what was seen. The next two are the state for the next turn, and its time.
    planned: bool,
    /// Whether a node without a group's line has come to know the others.
    settled: bool,
    moves: Moves,
    again: Option<Instant>,
    /// No claim is asked for before this time.
    pause: Option<Instant>,
    slots: BTreeMap<usize, Slot>,
    /// The slots whose runner or claim must be looked after at some time.
    timers: BTreeSet<(Instant, usize)>,
    /// The slots that are still to be claimed.
    queue: VecDeque<usize>,
    /// The claims that are asked for, each with the last token of the slot that was lost meanwhile.
    asked: BTreeMap<usize, Option<u64>>,
    /// The times at which runners failed.
    failures: VecDeque<Instant>,
    /// Whether the user's code was told which slots this node follows, by what was seen.
    followed: bool,
    /// The callers that wait until this node holds nothing any more.
    callers: Vec<u64>,
    /// When this node's part ends at the latest.
    stop: Option<Instant>,
    ended: bool,
    /// The conditions that were told and are not over.
    told_unlike: bool,
    told_denied: bool,
}

impl Keeper {
    /// Makes the keeper of a node that begins to take part.
    pub fn new(settings: Settings) -> Self {
        let settings = Settings {
            slots: settings.slots.min(MAX_SLOTS),
            ..settings
        };
        Self {
            participant: settings.participant.clone(),
            cordoned: settings.participant.cordoned,
            settings,
            backoff: None,
            published: None,
            next_publish: Instant::ZERO,
            seen: None,
            since: Instant::ZERO,
            members_since: Instant::ZERO,
            is_eager: false,
            looked: Instant::ZERO,
            next_look: Instant::ZERO,
            planned: false,
            settled: false,
            moves: Moves::default(),
            again: None,
            pause: None,
            slots: BTreeMap::new(),
            timers: BTreeSet::new(),
            queue: VecDeque::new(),
            asked: BTreeMap::new(),
            failures: VecDeque::new(),
            followed: false,
            callers: Vec::new(),
            stop: None,
            ended: false,
            told_unlike: false,
            told_denied: false,
        }
    }

    /// Makes the node claim its free slots as soon as the participants have settled, although other
    /// slots are still moving. That saves callers up to one [`Settings::settle`] in each move.
    ///
    /// Nodes may then ask for the same slot, so use this only where at most one claim is granted.
    #[must_use]
    pub fn eager(mut self) -> Self {
        self.is_eager = true;
        self
    }

    /// Handles an event that happened at `now`, and adds what the driver must do to `actions`.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        if self.ended {
            return;
        }
        match event {
            Event::Woke => {}
            Event::Changed => self.look_soon(now),
            Event::Seen(seen) => self.see(now, seen, actions),
            Event::Published(true) => {
                self.published = Some(self.participant.clone());
                self.next_look = now;
                if self.settings.is_eventual() {
                    // Nodes that are ready at the same time must see that of each other, or each takes itself for the next.
                    self.next_look = now + SOON;
                }
            }
            Event::Published(false) => {
                self.published = None;
                self.next_publish = now + PUBLISH;
            }
            Event::Granted { slot, token } => self.granted(now, slot, token, actions),
            Event::Refused { slot, why } => self.refused(now, slot, why, actions),
            Event::GivenBack { slot, token, done } => self.given_back(now, slot, token, done),
            Event::Lost { slot, token } => self.lost(now, slot, token, actions),
            Event::ServerGone => self.server_gone(now, actions),
            Event::Started(slot) => self.started(slot),
            Event::Ended(slot) => self.runner_ended(now, slot, actions),
            Event::FollowerEnded => self.follower_ended(now, actions),
            Event::Ordered { order, call } => self.ordered(now, order, call, actions),
            Event::Stop => self.stop(now, actions),
        }
        self.carry_on(now, actions);
    }

    /// When [`Event::Woke`] is due; `None` if only other events can change anything.
    pub fn deadline(&self) -> Option<Instant> {
        if self.ended {
            return None;
        }
        let timer = self.timers.first().map(|(at, _)| *at);
        let publish = (!self.is_published()).then_some(self.next_publish);
        let look = self.looks().then_some(self.next_look);
        let stand = self.pause.filter(|_| self.stands());
        [timer, publish, look, stand, self.stop]
            .into_iter()
            .flatten()
            .min()
            // A limit may be as long as time itself.
            .filter(|at| *at < Instant::from_micros(u64::MAX))
    }

    /// Whether the next step may hold a thread for longer than a millisecond, because it may be about very many slots. That
    /// always holds for [`Event::Seen`].
    pub fn is_long(&self) -> bool {
        self.slots.len() > MANY
    }

    /// Whether slots of this node move, or may have to.
    pub fn is_moving(&self) -> bool {
        !self.is_idle() || (self.settings.sharing == Sharing::Spread && !self.planned)
    }

    /// Whether no step of an earlier turn is under way.
    fn is_idle(&self) -> bool {
        self.asked.is_empty()
            && self.queue.is_empty()
            && !self.slots.values().any(Slot::is_released)
    }

    fn is_published(&self) -> bool {
        self.settings.has_line() || self.published.as_ref() == Some(&self.participant)
    }

    /// Whether this node reads the tables, to take its share of the slots.
    fn looks(&self) -> bool {
        let shares = self.settings.sharing == Sharing::Spread || self.settings.is_eventual();
        shares && self.published.is_some() && !self.participant.draining
    }

    /// Whether this node stands in line for the one slot, or has to.
    fn stands(&self) -> bool {
        let free = self.slots.is_empty() && self.is_idle();
        self.settings.has_line() && free && !self.participant.draining
    }

    /// Does what is due, whatever happened.
    fn carry_on(&mut self, now: Instant, actions: &mut Vec<Action>) {
        while let Some(&(at, slot)) = self.timers.first()
            && at <= now
        {
            self.expired(now, slot, actions);
        }
        self.review_backoff(now);
        self.participant.cordoned = self.takes_none(now);
        if now >= self.next_publish {
            self.publish(now, actions);
        }
        let takes = !(self.participant.draining || self.participant.cordoned);
        if self.settings.sharing == Sharing::Local
            && takes
            && self.published.is_some()
            && self.slots.is_empty()
        {
            self.hold(now, 0, None, actions);
        }
        if self.stands() && !self.pauses(now) {
            self.pause = None;
            self.queue.push_back(0);
        }
        if self.looks() && now >= self.next_look {
            self.looked = now;
            self.next_look = now + SELDOM;
            actions.push(Action::Look);
        }
        self.claim_next(actions);
        self.end(now, actions);
    }

    // ---- this node's description

    /// Whether this node takes no new slots. The others must know that, or they would leave slots to a node that cannot have
    /// them: one whose disk failed takes no part in the group any more.
    fn takes_none(&self, now: Instant) -> bool {
        if self.settings.is_eventual() {
            return self.slots.is_empty() && (!self.settled || self.pauses(now));
        }
        let unable = self.seen.as_ref().is_some_and(|seen| !seen.able);
        self.cordoned
            || self.backs_off(now)
            || (unable && !self.settings.off(mutation::Mutation::UnableKeepsShare))
    }

    /// Publishes the description of this node, unless the others know it.
    fn publish(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if !self.is_published() {
            self.next_publish = now + PUBLISH;
            actions.push(Action::Publish(self.participant.clone()));
        }
    }

    // ---- looking and planning

    fn look_soon(&mut self, now: Instant) {
        // One slot is read in no time, and others may wait for its work.
        let shortest = match self.settings.is_eventual() {
            true => SOON,
            false => LOOK,
        };
        let soon = (now + SOON).max(self.looked + shortest);
        self.next_look = self.next_look.min(soon);
    }

    /// Makes this node take another turn, because something of the last one has come to its end.
    fn replan(&mut self, now: Instant) {
        self.planned = false;
        self.look_soon(now);
    }

    fn see(&mut self, now: Instant, mut seen: Seen, actions: &mut Vec<Action>) {
        // The tables may be older than what this node published, and older than its claims.
        if let Some(said) = seen.participants.get_mut(&self.settings.me) {
            said.clone_from(&self.participant);
        }
        seen.holders.resize(self.settings.slots, None);
        for slot in self.slots.keys() {
            seen.holders[*slot] = Some(self.settings.me.clone());
        }
        if !seen.alike && !self.told_unlike {
            actions.push(Action::Warn(Warning::Unlike));
        }
        self.told_unlike = !seen.alike;
        let has_same_members = |last: &Seen| {
            last.participants == seen.participants
                && (last.led, last.able, last.alike) == (seen.led, seen.able, seen.alike)
        };
        if !self.seen.as_ref().is_some_and(has_same_members) {
            self.members_since = now;
        }
        if self.seen.as_ref() != Some(&seen) {
            self.seen = Some(seen);
            self.since = now;
            self.planned = false;
            self.followed = false;
        }
        if self.looks() {
            self.plan(now, actions);
            self.follow(now, actions);
        }
        let settled = self.since + self.settings.settle;
        let due = [Some(settled), self.early(), self.pause, self.again]
            .into_iter()
            .flatten();
        // What was due before has been done, or waits for a change.
        let due = due.filter(|at| *at > now).min();
        self.next_look = due.map_or(now + SELDOM, |at| at.min(now + SELDOM));
    }

    fn is_quiet(&self, now: Instant) -> bool {
        now >= self.since + self.settings.settle
    }

    /// When an eager node may claim free slots.
    fn early(&self) -> Option<Instant> {
        let settled = self.members_since + self.settings.settle;
        self.is_eager.then_some(settled)
    }

    /// Whether no claim may be asked for yet.
    fn pauses(&self, now: Instant) -> bool {
        self.pause.is_some_and(|pause| now < pause)
    }

    fn plan(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(seen) = self.seen.as_ref().filter(|seen| seen.led && seen.alike) else {
            return;
        };
        let due = !self.planned || self.again.is_some_and(|again| now >= again);
        let quiet = self.settled || self.moves.by_hand || self.is_quiet(now);
        let early = self.early().is_some_and(|early| now >= early);
        if !due || !(quiet || early) || self.pauses(now) || !self.is_idle() {
            return;
        }
        if self.settings.is_eventual() && !self.settled {
            // It takes its turn when the others know it.
            self.settled = true;
            return;
        }
        let view = self.settings.view(seen);
        let turn = view.turn(&self.settings.me, now, &self.moves, false);
        if !quiet {
            // Releases wait for a view in which nothing moves.
            return self.queue.extend(turn.acquire);
        }
        (self.moves, self.again) = (turn.moves, turn.again);
        (self.planned, self.pause) = (true, None);
        // Other nodes wait for what is released. What is claimed has no holder.
        for slot in turn.release {
            self.release(now, slot, Reason::Rebalance, actions);
        }
        self.queue.extend(turn.acquire);
    }

    // ---- followers

    /// Finds out which slots this node follows. Followers have no claims, and need no leader.
    fn follow(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let Some(seen) = self.seen.as_ref().filter(|seen| seen.alike) else {
            return;
        };
        if self.settings.followers == 0 || self.followed || !self.is_quiet(now) {
            return;
        }
        let (view, me) = (self.settings.view(seen), &self.settings.me);
        let follows = |slot: &usize| view.followers(*slot, self.settings.followers).contains(me);
        let followed: BTreeSet<usize> = (0..self.settings.slots).filter(follows).collect();
        self.followed = true;
        actions.push(Action::Follow(followed));
    }

    fn follower_ended(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.may_fail(now) {
            self.followed = false;
            self.look_soon(now);
        } else {
            self.give_up(now, actions);
        }
    }

    // ---- the end

    /// Releases everything, and takes nothing any more.
    fn leave(&mut self, now: Instant, reason: Reason, actions: &mut Vec<Action>) {
        self.participant.draining = true;
        self.publish(now, actions);
        self.queue.clear();
        if self.settings.followers > 0 {
            actions.push(Action::Follow(BTreeSet::new()));
        }
        let slots: Vec<usize> = self.slots.keys().copied().collect();
        for slot in slots {
            self.release(now, slot, reason, actions);
        }
    }

    fn stop(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.stop.is_none() {
            self.stop = Some(now + self.settings.limits.release + GIVE_BACK);
            self.leave(now, Reason::Shutdown, actions);
        }
    }

    fn give_up(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.stop.is_none() {
            actions.push(Action::GiveUp);
            self.stop(now, actions);
        }
    }

    /// Whether the driver's process ends once everything is released, and gives back what is left.
    fn is_ending(&self) -> bool {
        self.stop.is_some() || (self.settings.ends_drained && self.participant.draining)
    }

    /// Ends what waits for the last slot to be released.
    fn end(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let (draining, ending) = (self.participant.draining, self.is_ending());
        let late = self.stop.is_some_and(|stop| now >= stop);
        // A claim that is granted after the end is given back by the end.
        let waits = draining && !ending && !self.asked.is_empty();
        if !late && (waits || !self.slots.is_empty()) {
            return;
        }
        self.ended = ending;
        if ending && !self.settings.has_line() {
            actions.push(Action::Withdraw);
        }
        let callers = self.callers.drain(..);
        actions.extend(callers.map(|call| Action::Answer {
            call,
            result: Ok(()),
        }));
        if self.ended {
            actions.push(Action::End);
        }
    }
}
