//! Runs a slot on the node that holds it: the slot is owned, used, and released.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::placement::keeper::Order;
use tiebeam_wire::Term;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tracing::warn;

use super::settings::OrderTerm;
use crate::cluster::leadership::Token;
use crate::node::Node;
use crate::node::process::ReplyTo;
use crate::node::runtime::Jobs;
use crate::util::panic::caught;

/// How long the cleanup after a lost claim may take: less than an eighth of the shortest session. This node learns of the
/// loss a quarter of a session before another node can get the claim, and half of that is left for clocks that run at
/// different rates.
pub(super) const LOST_CLAIM_TIMEOUT: Duration = Duration::from_millis(50);

/// The most calls that may wait for a slot, and the most that are answered at a time: more than a node can be busy with.
pub(super) const MAX_CALLS: usize = 1024;

/// The work of a node on its slots. Rings and pools each implement this trait, which is private to the crate.
pub(super) trait Work: Send + Sync + 'static {
    /// Called when this node has got the slot, and again after an error or a panic.
    fn own(&self, slot: u32, token: Token) -> impl Future<Output = Result<(), Term>> + Send;

    /// Runs while the slot is owned. When it returns, the work has failed for this reason.
    fn hold(&self, slot: u32) -> impl Future<Output = Term> + Send {
        let _ = slot;
        std::future::pending()
    }

    /// Handles a call or a cast for the slot.
    fn request(&self, slot: u32, request: SlotRequest) -> impl Future<Output = ()> + Send {
        let _ = (slot, request);
        async {}
    }

    /// Called when this node begins or ceases to follow the slot.
    fn follow(&self, slot: u32, follows: bool) -> impl Future<Output = ()> + Send {
        let _ = (slot, follows);
        async {}
    }

    /// Waits until the work of a slot fails on this node so that another node should try. Must be
    /// cancel safe.
    fn next_to_hand_on(&self) -> impl Future<Output = Option<u32>> + Send {
        std::future::pending()
    }

    /// Called when the work has failed, before it is tried again here or elsewhere.
    fn failed(&self, slot: u32, why: &Term) -> impl Future<Output = ()> + Send {
        let _ = (slot, why);
        async {}
    }

    /// Called in the moment in which the slot is to be released, even while its work blocks a thread. Must not block.
    fn closed(&self, slot: u32) {
        let _ = slot;
    }

    /// Returns the order in a call, or a reply. `None` if the call is for a slot.
    fn order(&self, request: &Term) -> Option<Result<Order, Term>> {
        Order::parse(request).map(Ok)
    }

    /// Called when another node gets the slot soon, or may have it now.
    fn release(&self, slot: u32, reason: ReleaseReason) -> impl Future<Output = ()> + Send;
}

/// A call or a cast.
pub(super) struct SlotRequest {
    pub(super) key: Term,
    pub(super) request: Term,
    /// `None` for a cast.
    pub(super) from: Option<ReplyTo>,
}

/// The reason why a node releases a partition or a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReleaseReason {
    /// The claim is lost: another node may have it in a moment.
    Lost,
    /// It moves to another node.
    Rebalance,
    /// This node is draining, or leaves the cluster.
    Drain,
}

/// What the runner of a slot was told.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunnerControl {
    /// To release the slot, and why.
    pub(super) release: Option<ReleaseReason>,
    /// To end at once.
    pub(super) kill: bool,
}

/// Tells the work which slots this node follows, until the sender is gone. Calls for one slot come one after the other.
pub(super) async fn follow<W: Work>(
    node: &Node,
    work: Arc<W>,
    mut followed: watch::Receiver<BTreeSet<u32>>,
) {
    let mut notified = BTreeSet::new();
    let mut last = false;
    loop {
        let wanted = match last {
            true => BTreeSet::new(),
            false => followed.borrow_and_update().clone(),
        };
        let mut calls = node.runtime().jobs();
        for slot in wanted.symmetric_difference(&notified).copied() {
            let (work, follows) = (Arc::clone(&work), wanted.contains(&slot));
            calls.spawn(async move {
                if let Err(why) = caught(work.follow(slot, follows)).await {
                    warn!(slot, "what follows it has failed: {why}");
                }
            });
        }
        while calls.join_next().await.is_some() {}
        notified = wanted;
        if last {
            return;
        }
        last = followed.changed().await.is_err();
    }
}

/// Runs a slot until it is released. An error is the reason why its work ended by itself, or was killed. Nothing of it runs
/// any more after that.
///
/// When the future is dropped, everything that it runs is cancelled.
pub(super) async fn run<W: Work>(
    work: &Arc<W>,
    (slot, token): (u32, Token),
    control: watch::Receiver<RunnerControl>,
    (mut requests, mut calls): (mpsc::Receiver<SlotRequest>, Jobs<()>),
    handover: Duration,
) -> Result<(), Term> {
    let mut killed = control.clone();
    let mut releasing = false;
    let ended = tokio::select! {
        biased;
        () = wait_for(&mut killed, |control| control.kill) => None,
        ended = run_slot(work, (slot, token), control, (&mut requests, &mut calls), handover, &mut releasing) => Some(ended),
    };
    end_calls(&mut requests, &mut calls).await;
    if ended.is_none() && !releasing {
        // Only the work itself can end what it has started. No time is left, so this is polled once.
        let reason = killed.borrow().release.unwrap_or(ReleaseReason::Lost);
        let _ = timeout(Duration::ZERO, caught(work.release(slot, reason))).await;
    }
    ended.unwrap_or_else(|| Err(Term::atom("killed")))
}

/// Runs a slot like [`run`], but cannot be killed. `releasing` becomes true when [`Work::release`] is called.
async fn run_slot<W: Work>(
    work: &Arc<W>,
    (slot, token): (u32, Token),
    mut control: watch::Receiver<RunnerControl>,
    (requests, calls): (&mut mpsc::Receiver<SlotRequest>, &mut Jobs<()>),
    handover: Duration,
    releasing: &mut bool,
) -> Result<(), Term> {
    let lost = |control: RunnerControl| control.release == Some(ReleaseReason::Lost);
    // If the slot is to be released meanwhile, `own` may still finish.
    tokio::select! {
        biased;
        () = wait_for(&mut control, lost) => {}
        owned = caught(work.own(slot, token)) => owned.flatten()?,
    }
    let failed = {
        let mut held = std::pin::pin!(caught(work.hold(slot)));
        loop {
            tokio::select! {
                biased;
                () = wait_for(&mut control, |control| control.release.is_some()) => break None,
                Some(_) = calls.join_next() => {}
                Some(request) = requests.recv(), if calls.len() < MAX_CALLS => {
                    let work = Arc::clone(work);
                    calls.spawn(async move {
                        // After a panic the caller gets no reply, and times out.
                        if let Err(why) = caught(work.request(slot, request)).await {
                            warn!(slot, "a call failed: {why}");
                        }
                    });
                }
                why = &mut held => break Some(why.unwrap_or_else(|panic| panic)),
            }
        }
    };
    if let Some(why) = failed {
        let _ = timeout(handover, caught(work.failed(slot, &why))).await;
        return Err(why);
    }
    requests.close();
    let done = async { while calls.join_next().await.is_some() {} };
    tokio::select! {
        biased;
        () = wait_for(&mut control, lost) => {}
        _ = timeout(handover, done) => {}
    }
    end_calls(requests, calls).await;
    let reason = control.borrow().release.unwrap_or(ReleaseReason::Lost);
    *releasing = true;
    let _ = timeout(handover, caught(work.release(slot, reason))).await;
    Ok(())
}

/// Cancels the calls that are under way, and refuses the others: their callers repeat them at the next owner.
async fn end_calls(requests: &mut mpsc::Receiver<SlotRequest>, calls: &mut Jobs<()>) {
    requests.close();
    calls.shutdown().await;
    while let Ok(request) = requests.try_recv() {
        if let Some(from) = request.from {
            let _ = from.reply_term(not_owner(None));
        }
    }
}

/// Waits until the runner is told something of this kind.
async fn wait_for(
    control: &mut watch::Receiver<RunnerControl>,
    is: impl Fn(RunnerControl) -> bool,
) {
    // Without a sender this future is about to be dropped.
    if control.wait_for(|control| is(*control)).await.is_err() {
        std::future::pending().await
    }
}

/// Makes `{error, {not_owner, Node}}`, with the node to ask instead, or `nil` if it is not known.
pub(super) fn not_owner(node: Option<Term>) -> Term {
    let node = node.unwrap_or_else(|| Term::atom("nil"));
    let why = Term::tuple([Term::atom("not_owner"), node]);
    Term::tuple([Term::atom("error"), why])
}
