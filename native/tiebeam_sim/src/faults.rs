//! Fault schedules.

use std::fmt;

use tiebeam_core::{Duration, Instant, NodeName, Random};

use crate::network::Conditions;

/// An event that a script applies to a world: a fault, a repair, or a request to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Blocks traffic between two nodes, which only notice after a delay.
    Cut(NodeName, NodeName),
    /// Blocks traffic in one direction.
    CutOneWay {
        /// The node whose messages are lost.
        from: NodeName,
        /// The node that no longer receives them.
        to: NodeName,
    },
    /// Drops large packets in one direction, like a path with a wrong MTU. The first message above
    /// the limit never arrives, and blocks all that follow it on the connection.
    DropLarge {
        /// The node whose large messages are lost.
        from: NodeName,
        /// Their receiver.
        to: NodeName,
        /// The largest message that passes, in bytes.
        limit: usize,
    },
    /// Restores traffic between two nodes.
    Heal(NodeName, NodeName),
    /// Partitions these nodes from all others.
    Split(Vec<NodeName>),
    /// Heals all partitions.
    HealAll,
    /// Changes the network conditions.
    SetConditions(Conditions),
    /// Closes the connection between two nodes. Both notice immediately.
    Disconnect(NodeName, NodeName),
    /// Kills a node's OS process. Its host closes the connections.
    Crash(NodeName),
    /// Kills a node and its host. Peers are not notified.
    Vanish(NodeName),
    /// Starts a node that crashed, left or never ran, with a new creation.
    Restart(NodeName),
    /// Restarts a node's driver with a new core. The node keeps its creation and connections.
    Renew(NodeName),
    /// Suspends a node's OS process (SIGSTOP). Its timers fire late and its input is queued.
    Pause(NodeName, Duration),
    /// Stalls only a node's driver, repeatedly. Its kernel still responds and its connections tick.
    Wedge {
        /// The node.
        node: NodeName,
        /// Duration of each stall.
        stalled: Duration,
        /// Running time between stalls.
        awake: Duration,
    },
    /// Stops stalling a node's driver.
    Unwedge(NodeName),
    /// Makes a node leave gracefully.
    Leave(NodeName),
    /// Sets a node's metadata.
    SetMetadata(NodeName, Vec<u8>),
    /// Sends a broadcast from a node.
    Broadcast(NodeName, Vec<u8>),
    /// Sends a malformed message from a connected node.
    Garble {
        /// The sender.
        from: NodeName,
        /// The receiver.
        to: NodeName,
    },
    /// Heals all partitions and stops message loss. Restarts seed nodes that are not members, and
    /// all other stopped nodes unless the plan keeps them down.
    Stabilize,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cut(a, b) => write!(f, "cut {a} {b}"),
            Self::CutOneWay { from, to } => write!(f, "cut one way {from} {to}"),
            Self::DropLarge { from, to, limit } => write!(f, "drop above {limit} B {from} {to}"),
            Self::Heal(a, b) => write!(f, "heal {a} {b}"),
            Self::Split(side) => write!(f, "split {side:?}"),
            Self::HealAll => f.write_str("unite"),
            Self::SetConditions(conditions) => write!(f, "weather {conditions:?}"),
            Self::Disconnect(a, b) => write!(f, "disconnect {a} {b}"),
            Self::Crash(node) => write!(f, "crash {node}"),
            Self::Vanish(node) => write!(f, "vanish {node}"),
            Self::Restart(node) => write!(f, "restart {node}"),
            Self::Renew(node) => write!(f, "renew {node}"),
            Self::Pause(node, span) => write!(f, "pause {node} for {span}"),
            Self::Wedge {
                node,
                stalled,
                awake,
            } => {
                write!(f, "wedge {node}: {stalled} of {awake} awake")
            }
            Self::Unwedge(node) => write!(f, "unwedge {node}"),
            Self::Leave(node) => write!(f, "leave {node}"),
            Self::SetMetadata(node, bytes) => write!(f, "metadata {node}: {} bytes", bytes.len()),
            Self::Broadcast(node, bytes) => write!(f, "broadcast {node}: {} bytes", bytes.len()),
            Self::Garble { from, to } => write!(f, "garble {from} {to}"),
            Self::Stabilize => f.write_str("calm"),
        }
    }
}

/// Faults in time order.
#[derive(Debug, Clone, Default)]
pub struct Script(Vec<(Instant, Fault)>);

impl Script {
    /// Creates a script from these faults, stably sorted by time.
    pub fn new(mut faults: Vec<(Instant, Fault)>) -> Self {
        faults.sort_by_key(|&(at, _)| at);
        Self(faults)
    }

    /// Creates about one fault per `pause` among `nodes` until `end`.
    pub fn random(random: &mut Random, nodes: &[NodeName], pause: Duration, end: Instant) -> Self {
        let mut faults = Vec::new();
        let mut at = Instant::ZERO;
        if nodes.len() < 2 {
            return Self::default();
        }
        loop {
            at = at + random.jitter(pause);
            if at >= end {
                return Self(faults);
            }
            let first = random.below(nodes.len() as u64) as usize;
            let other = (first + 1 + random.below(nodes.len() as u64 - 1) as usize) % nodes.len();
            let (a, b) = (nodes[first].clone(), nodes[other].clone());
            faults.push((at, Self::random_fault(random, a, b, nodes)));
        }
    }

    fn random_fault(random: &mut Random, a: NodeName, b: NodeName, nodes: &[NodeName]) -> Fault {
        match random.below(32) {
            0..=3 => Fault::Cut(a, b),
            4..=5 => Fault::CutOneWay { from: a, to: b },
            6..=9 => Fault::Heal(a, b),
            10 => Fault::Split(
                nodes
                    .iter()
                    .filter(|_| random.below(2) == 0)
                    .cloned()
                    .collect(),
            ),
            11..=12 => Fault::HealAll,
            13 => Fault::Disconnect(a, b),
            14 => Fault::Crash(a),
            15 => Fault::Vanish(a),
            16..=19 => Fault::Restart(a),
            20 => Fault::Renew(a),
            21..=23 => Fault::Pause(a, Duration::from_millis(50 + random.below(20_000))),
            24 => Fault::Wedge {
                node: a,
                stalled: Duration::from_millis(100 + random.below(10_000)),
                awake: Duration::from_millis(1 + random.below(500)),
            },
            25 => Fault::Unwedge(a),
            26 => Fault::Leave(a),
            27..=28 => Fault::SetMetadata(a, random.bits().to_be_bytes().to_vec()),
            29..=30 => Fault::Broadcast(a, random.bits().to_be_bytes().to_vec()),
            _ => Fault::Garble { from: a, to: b },
        }
    }

    /// The faults and their times.
    pub fn faults(&self) -> &[(Instant, Fault)] {
        &self.0
    }
}
