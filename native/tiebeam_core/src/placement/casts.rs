//! The rules by which accepted casts outlast a move or a stop. The casts stay in the hosts.
//!
//! A released partition works through its backlog. What it does not start, and what arrives later,
//! stays with its participant. The next owner fetches those casts before it handles any other
//! request:
//!
//! | cast between participants | meaning |
//! |---|---|
//! | `{ring_fetch, Slot, Pid}` | `Pid` has acquired the slot, and asks each peer for its casts |
//! | `{ring_casts, Slot, Pid, [{Key, Request}], More}` | the oldest casts of `Pid`, in order |
//!
//! The owner asks a peer until its reply is empty. From then on, the peer forwards each late cast.
//! It asks as soon as it has the claim, even if it gives that back at once: senders may have seen
//! the grant, and their casts must queue behind the older ones.
//!
//! A participant that has *lost* a slot with its lease passes none of its casts on: they may have
//! been in transit for seconds, and would follow newer ones. It handles them if it is granted the
//! slot next. Once another owner is known or asks for them, it drops and counts them.
//!
//! A *successor* is a connected participant that may take slots: it is eligible, and neither
//! draining nor cordoned. Without one, nobody would fetch. Senders then refuse casts for a draining
//! owner, and that owner handles all that it has accepted before it takes a state. If the
//! successors stop after it has released a slot, it [claims the slot again](Exit::Reclaim).

#[cfg(test)]
mod tests;

use crate::time::Duration;

/// How often a waiting sender or participant applies these rules again.
pub const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// How long a new owner waits for further casts from senders that have not seen the move yet.
pub const QUIET_PERIOD: Duration = Duration::from_millis(50);

/// How long a new owner waits for a peer's reply, and for late casts to cease. It is well within a
/// caller's default timeout. The peer waits as long to be asked, and then forwards its casts.
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long senders may take to see that a receiver leaves.
pub const LATE_TIMEOUT: Duration = Duration::from_secs(1);

/// They have probably seen it once no cast has arrived for this long.
pub const LATE_QUIET_PERIOD: Duration = Duration::from_millis(200);

/// A reply is complete once its casts have this size, so that it never fills a connection's queue.
pub const BATCH_BYTES: usize = 64 * 1024;

/// Maximum size of the casts that wait for a runner, per ring and node: that of a Rust mailbox.
pub const MAX_HELD_BYTES: usize = 512 << 20;

/// What each waiting cast counts beyond its own size, which bounds their number.
pub const CAST_OVERHEAD_BYTES: usize = 512;

/// Whether a participant may hold a further cast from a sender, beside casts of `held_bytes` in
/// all, each with its [`CAST_OVERHEAD_BYTES`].
///
/// Casts that it fetches, or takes back from a runner, count but are never refused: the queue that
/// they come from had a limit.
pub fn has_room(held_bytes: usize) -> bool {
    held_bytes < MAX_HELD_BYTES
}

// ---- the sender

/// What a sender knows about a partition's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owner {
    /// A connected participant.
    Serving,
    /// A connected participant that is draining or stopping.
    Draining,
    /// There is none, or it is not yet known as a connected participant.
    Pending,
    /// It is listed as dead, or is disconnected and not listed as alive.
    Down,
}

/// What a sender does with a cast.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// Send it to the owner.
    Send,
    /// Look again, and fail once a call's default timeout has passed.
    Wait,
    /// Fail, because there is no live owner.
    Refuse,
}

/// Routes a cast.
pub fn route(owner: Owner, has_successor: bool) -> Route {
    match (owner, has_successor) {
        (Owner::Serving, _) | (Owner::Draining, true) => Route::Send,
        (Owner::Pending, true) => Route::Wait,
        (Owner::Draining | Owner::Pending, false) | (Owner::Down, _) => Route::Refuse,
    }
}

// ---- the next owner

/// The latest message between a new owner and one of its peers, about one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exchange {
    /// The owner has asked.
    Asked,
    /// The peer has replied without casts.
    Empty,
    /// It has replied with all its casts.
    Last,
    /// It has replied with casts, and has more.
    More,
}

/// What a new owner does about one peer. It serves once it is done with all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fetch {
    /// Send `ring_fetch` again.
    Ask,
    /// Wait for a reply, or for the next poll.
    Wait,
    /// Forget the peer.
    Done,
}

/// Decides after each reply, and at each poll. `age` is the time since the exchange, and `total`
/// since the slot's first one. A peer is responsive while it is a connected participant, and not a
/// suspect.
pub fn fetch(exchange: Exchange, age: Duration, total: Duration, is_responsive: bool) -> Fetch {
    match exchange {
        Exchange::More => Fetch::Ask,
        Exchange::Asked if is_responsive && age < FETCH_TIMEOUT => Fetch::Wait,
        Exchange::Last if total < FETCH_TIMEOUT && age < QUIET_PERIOD => Fetch::Wait,
        Exchange::Last if total < FETCH_TIMEOUT => Fetch::Ask,
        Exchange::Asked | Exchange::Last | Exchange::Empty => Fetch::Done,
    }
}

// ---- the previous owner

/// Whether to forward a slot's casts unasked, to a connected owner that has been known for `age`.
/// One that does not fetch may not have read of its own grant yet.
pub fn must_forward(age: Duration, is_responsive: bool) -> bool {
    match is_responsive {
        true => age >= FETCH_TIMEOUT,
        false => age >= QUIET_PERIOD,
    }
}

/// Whether a receiver that published `waited` ago that it leaves can expect no further casts. The
/// latest one arrived `idle` ago.
///
/// An owner without a successor takes no state before this holds, and it has finished fetching and
/// has handled all casts of that partition.
pub fn have_ceased(idle: Duration, waited: Duration) -> bool {
    idle >= LATE_QUIET_PERIOD || waited >= LATE_TIMEOUT
}

/// What a stopping participant still has, once it has released all slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leftover {
    /// No casts, and it expects none.
    Nothing,
    /// No casts. But it has had some or a claim was pending, and a slot has not been fetched yet.
    Expected,
    /// Casts, and all their slots have an owner on a connected node. This also applies while it
    /// could not claim a slot for lack of a leader, and while it is still fetching casts itself.
    Owned,
    /// Casts for a slot that has no other owner.
    Ownerless,
}

/// What such a participant does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Handle messages until the next poll.
    Wait,
    /// [Claim](super::reconciler::Reconciler::reclaim) the ownerless slots that have casts, handle
    /// those as the last owner, and release the slots again.
    Reclaim,
    /// Forward the casts that have an owner, report the others as lost, and exit.
    Leave,
}

/// What a stopping participant knows, once it has released all slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopping {
    /// Its casts.
    pub leftover: Leftover,
    /// Whether the ring has a successor.
    pub has_successor: bool,
    /// Whether it has reclaimed slots before. A partition that cannot start would otherwise be
    /// tried until the deadline.
    pub has_reclaimed: bool,
    /// The time since it released its last slot.
    pub waited: Duration,
    /// Whether the deadline of its stop has passed. That is the one for states, which are stored
    /// first, and each batch of casts that is fetched counts as progress.
    pub is_overdue: bool,
}

impl Stopping {
    /// Decides after each message, and at each poll.
    pub fn exit(self) -> Exit {
        match self.leftover {
            _ if self.is_overdue => Exit::Leave,
            Leftover::Expected if self.has_successor && self.waited < LATE_TIMEOUT => Exit::Wait,
            Leftover::Owned => Exit::Wait,
            Leftover::Ownerless if self.has_successor => Exit::Wait,
            Leftover::Ownerless if !self.has_reclaimed => Exit::Reclaim,
            Leftover::Nothing | Leftover::Expected | Leftover::Ownerless => Exit::Leave,
        }
    }
}
