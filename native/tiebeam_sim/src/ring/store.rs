//! The Raft group: claims, and states in parts.
//!
//! Parts queue for a limited throughput. Other commands overtake them, because the real group paces
//! bulk writes.

use tiebeam_core::dynamic_supervisor::parts::PART_BYTES;
use tiebeam_core::placement::reconciler::{self, Refused};
use tiebeam_core::{Duration, Instant};

use super::check::Cause;
use super::manager::Message;
use super::partition::PartitionEvent;
use super::tables::Change;
use super::world::{Event, NodeId, VOTERS, World};

/// What the leader spends on each command.
const COMMAND_TIME: Duration = Duration::from_micros(100);

/// How long a lease outlasts the quorum.
const LEASE: Duration = Duration::from_secs(2);

/// How long the claims of a crashed node remain.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(super) enum Command {
    Claim {
        wait: Duration,
    },
    ReleaseClaim {
        token: u64,
        wait: Duration,
    },
    /// Reads the state for the partition with this ID. It also sends the commands below.
    Load(u64),
    /// Writes one part of this version of the state.
    Put {
        partition: u64,
        version: u64,
        part: u64,
    },
    Delete(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum StoreEvent {
    Received(NodeId, usize, Command),
    Committed(NodeId, usize, Command),
    /// The session of a node ends, which frees its claims.
    Expired(NodeId),
    /// The peers of a silent node suspect it.
    Suspected(NodeId),
    /// Its session expires.
    Superseded(NodeId),
    LeasesExpired,
    Recovered,
}

pub(super) struct Store {
    /// The holder of each slot, and its token.
    claims: Vec<Option<(NodeId, u64)>>,
    /// The version of each stored state, and the number of its parts.
    states: Vec<Option<(u64, u64)>>,
    busy_until: Instant,
    bulk_busy_until: Instant,
    outage_end: Option<Instant>,
}

impl Store {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            claims: vec![None; slots],
            states: vec![None; slots],
            busy_until: Instant::ZERO,
            bulk_busy_until: Instant::ZERO,
            outage_end: None,
        }
    }

    pub(super) fn holder(&self, slot: usize) -> Option<NodeId> {
        self.claims[slot].map(|(node, _)| node)
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.outage_end.is_none()
    }
}

impl World {
    pub(super) fn parts(&self) -> u64 {
        self.plan.state_bytes.div_ceil(PART_BYTES as u64)
    }

    pub(super) fn command(&mut self, node: NodeId, slot: usize, command: Command) {
        let event = Event::Store(StoreEvent::Received(node, slot, command));
        self.send(node, VOTERS, event);
    }

    pub(super) fn begin_outage(&mut self, duration: Duration) {
        self.ledger.calm_since = None;
        self.store.outage_end = Some(self.now + duration);
        self.broadcast(VOTERS, &Change::Leader(false));
        self.after(LEASE, Event::Store(StoreEvent::LeasesExpired));
        self.after(duration, Event::Store(StoreEvent::Recovered));
    }

    pub(super) fn begin_silence(&mut self, node: NodeId, duration: Duration) {
        self.ledger.calm_since = None;
        self.silence = Some((node, self.now + duration));
        let (is_valid, claims) = (false, self.claims_of(node));
        self.after(
            LEASE,
            Event::Node(node, Message::Lease { is_valid, claims }),
        );
        self.after(LEASE, Event::Store(StoreEvent::Suspected(node)));
        self.after(SESSION_TTL, Event::Store(StoreEvent::Superseded(node)));
    }

    /// The node is no participant to its peers until its next packet arrives.
    fn suspect(&mut self, node: NodeId) {
        let published = self.nodes[node].published.clone();
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            self.on_change(peer, Change::Participant(node, None));
        }
        self.broadcast(node, &Change::Participant(node, published));
    }

    fn supersede(&mut self, node: NodeId) {
        for (slot, token) in self.claims_of(node) {
            self.report_lost_state(node, slot, Cause::LeaseLost);
            self.set_claim(slot, None);
            let lost = reconciler::Event::Lost { slot, token };
            self.send_message(VOTERS, node, Message::Reconciler(lost));
        }
        let (is_valid, claims) = (true, Vec::new());
        self.send_message(VOTERS, node, Message::Lease { is_valid, claims });
    }

    pub(super) fn on_store_event(&mut self, event: StoreEvent) {
        match (event, self.store.outage_end) {
            (StoreEvent::Suspected(node), _) => self.suspect(node),
            (StoreEvent::Superseded(node), _) => self.supersede(node),
            (StoreEvent::LeasesExpired, _) => self.renew_leases(),
            (StoreEvent::Recovered, _) => {
                self.store.outage_end = None;
                self.broadcast(VOTERS, &Change::Leader(true));
                self.renew_leases();
            }
            (StoreEvent::Received(node, slot, command), None) => self.enqueue(node, slot, command),
            (StoreEvent::Committed(node, slot, command), None) => self.apply(node, slot, command),
            (StoreEvent::Expired(node), None) => {
                for slot in 0..self.plan.slots {
                    if self.store.holder(slot) == Some(node) {
                        self.set_claim(slot, None);
                    }
                }
            }
            (StoreEvent::Expired(_), Some(end)) => self.at(end, Event::Store(event)),
            (
                StoreEvent::Received(node, slot, command)
                | StoreEvent::Committed(node, slot, command),
                Some(end),
            ) => self.await_quorum(node, slot, command, end),
        }
    }

    /// A partition retries its commands, whereas those about claims time out.
    fn await_quorum(&mut self, node: NodeId, slot: usize, command: Command, end: Instant) {
        let (wait, reply) = match command {
            Command::Claim { wait } if self.now + wait < end => {
                let why = Refused::Unanswered;
                (wait, reconciler::Event::Refused { slot, why })
            }
            Command::ReleaseClaim { token, wait } if self.now + wait < end => {
                let done = false;
                (wait, reconciler::Event::ClaimReleased { slot, token, done })
            }
            _ => return self.at(end, Event::Store(StoreEvent::Received(node, slot, command))),
        };
        self.after(wait, Event::Node(node, Message::Reconciler(reply)));
    }

    /// The node's slots and their tokens.
    fn claims_of(&self, node: NodeId) -> Vec<(usize, u64)> {
        let claims = self.store.claims.iter().enumerate();
        let own =
            claims.filter_map(|(slot, claim)| Some((slot, claim.filter(|it| it.0 == node)?.1)));
        own.collect()
    }

    fn renew_leases(&mut self) {
        for node in 0..self.nodes.len() {
            let message = Message::Lease {
                is_valid: self.store.has_quorum(),
                claims: self.claims_of(node),
            };
            self.send_message(VOTERS, node, message);
        }
    }

    fn enqueue(&mut self, node: NodeId, slot: usize, command: Command) {
        let bytes = self.plan.state_bytes / self.parts();
        let transfer = Duration::from_micros(bytes * 1_000_000 / self.plan.throughput);
        let (queue, time) = match command {
            Command::Put { .. } => (&mut self.store.bulk_busy_until, transfer.plus(COMMAND_TIME)),
            _ => (&mut self.store.busy_until, COMMAND_TIME),
        };
        *queue = self.now.max(*queue) + time;
        let at = *queue;
        self.at(at, Event::Store(StoreEvent::Committed(node, slot, command)));
    }

    fn set_claim(&mut self, slot: usize, claim: Option<(NodeId, u64)>) {
        self.store.claims[slot] = claim;
        self.broadcast(VOTERS, &Change::Holder(slot, self.store.holder(slot)));
    }

    fn apply(&mut self, node: NodeId, slot: usize, command: Command) {
        let is_holder = self.store.holder(slot) == Some(node);
        let reply = match command {
            Command::Claim { .. } if !self.nodes[node].is_up() => return,
            Command::Claim { .. } if self.store.holder(slot).is_some() => {
                let why = Refused::Held;
                Message::Reconciler(reconciler::Event::Refused { slot, why })
            }
            Command::Claim { .. } => {
                let token = self.new_id();
                self.set_claim(slot, Some((node, token)));
                Message::Reconciler(reconciler::Event::Granted { slot, token })
            }
            Command::ReleaseClaim { token, .. } => {
                if self.store.claims[slot] == Some((node, token)) {
                    self.set_claim(slot, None);
                }
                let done = true;
                Message::Reconciler(reconciler::Event::ClaimReleased { slot, token, done })
            }
            // Writes are fenced by the claim.
            Command::Put { .. } | Command::Delete(_) if !is_holder => return,
            Command::Load(partition) => {
                let state = self.store.states[slot].filter(|(_, parts)| *parts == self.parts());
                let event = PartitionEvent::Loaded(state.map(|(version, _)| version));
                Message::Partition(slot, partition, event)
            }
            Command::Put {
                partition,
                version,
                part,
            } => {
                self.store.states[slot] = Some((version, part + 1));
                self.record_progress(node);
                Message::Partition(slot, partition, PartitionEvent::Written(part + 1))
            }
            Command::Delete(partition) => {
                self.store.states[slot] = None;
                Message::Partition(slot, partition, PartitionEvent::Deleted)
            }
        };
        self.send_message(VOTERS, node, reply);
    }
}
