//! The discovery driver: polls the strategy, and connects and disconnects nodes. The rules are in
//! [`tiebeam_core::discovery`].

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use tiebeam_core::discovery::{Candidates, DialFailure, Lookup, is_other_family, pause};
use tiebeam_wire::handshake::NodeName;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, sleep};

use super::identify::{EPMD, identify};
use super::{Discovery, Found, Search};
use crate::node::Node;
use crate::transport::{ConnectError, DialReason, DiscoveryPending, Listing};
use crate::util::log::{debug, info, warn};
use crate::util::panic::caught;
use crate::util::time::{core_duration, core_instant, std_duration};

/// Maximum number of concurrent dials per search. Dialling an unresponsive host takes seconds.
/// Further nodes are dialled after the next lookup, or after [`REDIAL`].
const MAX_DIALS: usize = 64;

/// Interval for redialling discovered nodes. Independent of the next lookup, which may be late or
/// fail.
const REDIAL: Duration = Duration::from_secs(5);

/// How long a passive strategy, such as gossip, counts as searching. Running nodes connect as soon
/// as they hear from this one. BEAM nodes use the same value.
const LISTEN: Duration = Duration::from_secs(1);

/// Runs a search until the node stops or the future is dropped. The node counts as searching from
/// this call on, so that it does not bootstrap a Raft group before the future is first polled.
pub(super) fn run<D: Discovery>(node: Node, search: Search<D>) -> impl Future<Output = ()> {
    let pending = node.transport().discovery_pending();
    let listing = node.transport().listing(search.discovery.has_source());
    search_nodes(node, search, pending, listing)
}

async fn search_nodes<D: Discovery>(
    node: Node,
    search: Search<D>,
    pending: DiscoveryPending,
    listing: Listing,
) {
    let label = search.discovery.describe();
    let interval = search
        .interval
        .unwrap_or_else(|| search.discovery.interval());
    let (results, received) = mpsc::channel(1);
    // Peers are unknown until the first result. A strategy with a zero interval may wait
    // indefinitely for that result.
    let (pending, listening) = match interval.is_zero() {
        true => (None, Some(pending)),
        false => (Some(pending), None),
    };
    let listen = async {
        sleep(LISTEN).await;
        drop(listening);
        std::future::pending().await
    };
    tokio::select! {
        () = listen => {}
        () = poll_loop(&node, search.discovery, interval, &label, listing, results) => {}
        () = connect(&node, &label, search.disconnect_vanished, pending, received) => {}
    }
}

/// The result of a lookup. After a failure there is none, and undiscovered peers may exist.
type Polled = Option<Found>;

/// Polls the strategy in a loop, waiting for each result to be consumed.
async fn poll_loop<D: Discovery>(
    node: &Node,
    mut discovery: D,
    interval: Duration,
    label: &str,
    listing: Listing,
    results: mpsc::Sender<Polled>,
) {
    let mut failures = 0_u32;
    // The last logged failure, used to suppress repeats.
    let mut last_logged = None;
    let (mut listed, mut last_unknown) = (Vec::new(), Vec::new());
    loop {
        // Catch the call too: it may panic before returning a future.
        let found = caught(async { discovery.find(node).await }).await;
        let mut found = found
            .unwrap_or_else(|reason| Err(format!("the strategy crashed with {reason}").into()));
        let lookup = match &mut found {
            Ok(found) => {
                let unknown = identify(node, discovery.guesses_basename(), &mut found.nodes).await;
                let is_new = |name: &&String| {
                    !last_unknown.contains(*name) && name.split('@').next() != Some(EPMD)
                };
                for name in unknown.iter().filter(is_new) {
                    warn!(
                        discovery = label,
                        "not connecting to {name}, whose name is unrelated to this node's; no Raft \
                         group is bootstrapped beside it. Set the basename to connect to it, or to \
                         ignore it"
                    );
                }
                last_unknown = unknown;
                failures = 0;
                last_logged = None;
                debug!(discovery = label, nodes = ?found.nodes, complete = found.complete, "found");
                Lookup::Found([&found.nodes[..], &last_unknown].concat())
            }
            Err(error) => {
                failures = failures.saturating_add(1);
                let reason = error.to_string();
                if last_logged.as_ref() != Some(&reason) {
                    warn!(
                        discovery = label,
                        "node discovery failed, retrying: {reason}"
                    );
                    last_logged = Some(reason);
                }
                Lookup::Failed
            }
        };
        (listed, _) = lookup.listing(listed);
        if !interval.is_zero() {
            listing.set(listed.clone(), discovery.is_static());
        }
        if results.send(found.ok()).await.is_err() {
            return;
        }
        let delay = pause(core_duration(interval), failures, rand::random());
        sleep(std_duration(delay)).await;
    }
}

/// Connects to discovered nodes. While `pending` is set, undiscovered peers may exist.
async fn connect(
    node: &Node,
    label: &str,
    disconnect_vanished: bool,
    mut pending: Option<DiscoveryPending>,
    mut received: mpsc::Receiver<Polled>,
) {
    let start = Instant::now();
    let now = || core_instant(start.elapsed());
    let mut candidates = Candidates::default();
    let mut dials = JoinSet::<(NodeName, Dialled)>::new();
    // Whether an invalid name was logged. Every result repeats them, so one warning is enough.
    let mut refused = false;
    let mut has_result = false;
    let own_host = node.name().as_str().split('@').nth(1).unwrap_or_default();
    // An address of the other family is most likely the second one of a dual-stack host.
    let is_expected = |name: &NodeName| !is_other_family(own_host, name.host());
    let mut expected_dials = 0_usize;
    let mut last = BTreeSet::new();
    let mut redial = tokio::time::interval(REDIAL);
    redial.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // A newly listed node may be unresponsive, which takes seconds to detect. Until then, this
        // node cannot assume that it is the first.
        if has_result && expected_dials == 0 {
            pending = None;
        }
        tokio::select! {
            looked = received.recv() => match looked {
                None => return,
                Some(None) => {
                    has_result = false;
                    pending = pending.or_else(|| Some(node.transport().discovery_pending()));
                }
                Some(Some(found)) => {
                    has_result = true;
                    let nodes = names(found.nodes, label, &mut refused);
                    let known = std::mem::replace(&mut last, nodes.iter().cloned().collect());
                    if !last.is_subset(&known) {
                        pending = pending.or_else(|| Some(node.transport().discovery_pending()));
                    }
                    let vanished = candidates.found(nodes, found.complete);
                    if disconnect_vanished {
                        for name in vanished {
                            if node.disconnect(name.as_str()) {
                                info!(discovery = label, node = %name, "vanished, disconnected");
                            }
                        }
                    }
                }
            },
            _ = redial.tick() => {}
            Some(Ok((name, reached))) = dials.join_next() => {
                expected_dials -= usize::from(is_expected(&name));
                match reached {
                    Ok(()) => {
                        info!(discovery = label, node = %name, "connected");
                        candidates.reached(&name);
                    }
                    Err(error) => {
                        let reason = error.to_string();
                        let failures = candidates.failed(&name, now(), rand::random());
                        if is_expected(&name)
                            && candidates.has_lasted(&name, error.failure(), now())
                            && candidates.is_news(&name, &reason)
                            && error.admit_warning(node)
                        {
                            warn!(discovery = label, "failed to connect, retrying: {reason}");
                        } else if failures == 1 {
                            info!(discovery = label, node = %name, "failed to connect, retrying");
                        } else {
                            debug!(discovery = label, "failed to connect: {reason}");
                        }
                    }
                }
                continue;
            }
        }
        let connected = connected(node);
        let capacity = MAX_DIALS.saturating_sub(dials.len());
        for name in candidates.next_dials(now(), capacity, |name| connected.contains(name.as_str()))
        {
            expected_dials += usize::from(is_expected(&name));
            dials.spawn(dial(node.clone(), name));
        }
    }
}

/// Returns the valid node names. Logs the first invalid one, unless `refused` is already set.
fn names(found: Vec<String>, label: &str, refused: &mut bool) -> Vec<NodeName> {
    let mut names = Vec::with_capacity(found.len());
    for name in found {
        match NodeName::parse(&name) {
            Ok(name) => names.push(name),
            Err(error) if !*refused => {
                warn!(discovery = label, "skipping invalid node names: {error}");
                *refused = true;
            }
            Err(_) => {}
        }
    }
    names
}

type Dialled = Result<(), DialError>;

#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Connect(ConnectError),
    #[error("the dial to '{0}' failed with {1}")]
    Panic(NodeName, String),
}

impl DialError {
    fn failure(&self) -> DialFailure {
        match self {
            Self::Connect(error) => error.failure(),
            Self::Panic(..) => DialFailure::Rejected,
        }
    }

    fn admit_warning(&self, node: &Node) -> bool {
        match self {
            Self::Connect(error) => node.transport().admit_warning(error),
            Self::Panic(..) => true,
        }
    }
}

/// Connects to a node. A panic becomes an error, so that the dial does not stay pending forever.
async fn dial(node: Node, name: NodeName) -> (NodeName, Dialled) {
    let reached = match caught(node.connect_for(name.as_str(), DialReason::Reconnect)).await {
        Ok(reached) => reached.map_err(DialError::Connect),
        Err(reason) => Err(DialError::Panic(name.clone(), reason.to_string())),
    };
    (name, reached)
}

/// The nodes that need no dial, including this one. A result that lists only this node still means
/// that all others have vanished.
fn connected(node: &Node) -> HashSet<String> {
    let nodes = node.nodes().into_iter().chain(node.hidden_nodes());
    let own = node.name().as_str().to_owned();
    nodes
        .map(|name| name.as_str().to_owned())
        .chain([own])
        .collect()
}
