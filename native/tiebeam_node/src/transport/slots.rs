//! The connection slot table and its waiters, corresponding to the bookkeeping in `net_kernel`.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use tiebeam_wire::handshake::NodeName;
use tiebeam_wire::slot::{
    Completed, ConnectionId, Down, Failed, Incoming, Outgoing, SlotTable, TakeOver,
};
use tokio::sync::{Notify, oneshot};

use super::{ConnectError, HandshakeFailure};
use crate::util::sync::Mutex;

/// Maximum number of dynamic node names kept for reuse. Reuse limits atom table growth on BEAM
/// nodes; beyond the limit, new names are generated.
const MAX_REUSED_NAMES: usize = 256;

type Outcome = Result<ConnectionId, ConnectError>;

/// A node's connection slots. Each operation is atomic.
#[derive(Debug)]
pub(super) struct Slots {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    table: SlotTable,
    last_id: u64,
    /// Attempts in progress, with their cancellation signals.
    attempts: HashMap<ConnectionId, Arc<Notify>>,
    /// Local callers waiting for the outcome of an attempt, by peer. Peers cannot add entries.
    waiters: HashMap<String, Vec<oneshot::Sender<Outcome>>>,
    /// Established connections whose nodeup is still being handled.
    opening: HashSet<ConnectionId>,
    /// Closed connections whose nodedown is still being handled.
    closing: HashSet<ConnectionId>,
    /// Dynamic node names assigned to peers, by connection or attempt.
    assigned: HashMap<ConnectionId, DynamicName>,
    /// Released dynamic names, oldest first, with the creation for their next owner.
    reusable: VecDeque<DynamicName>,
    stopped: bool,
}

/// A dynamic node name assigned to a peer, and its creation.
#[derive(Debug, Clone)]
struct DynamicName {
    name: NodeName,
    creation: u32,
}

/// The result of a connect request.
pub(super) enum Connecting {
    /// The peer is already connected.
    Up(ConnectionId),
    /// The outcome is pending. The caller must start the attempt, if there is one. A dropped sender
    /// means that the slot has changed, and the caller should retry.
    Wait(oneshot::Receiver<Outcome>, Option<Attempt>),
    /// The node is shutting down.
    Stopped,
}

/// The decision on an incoming handshake.
pub(super) enum Admission {
    Ok(Attempt),
    OkSimultaneous(Attempt),
    Alive(Attempt),
    Nok,
    Refuse,
}

/// An outgoing or incoming connection attempt. Dropping it before completion fails it.
#[derive(Debug)]
pub(super) struct Attempt {
    slots: Arc<Slots>,
    peer: String,
    id: ConnectionId,
    abandoned: Arc<Notify>,
    /// Whether the attempt is outgoing.
    dials: bool,
    done: bool,
}

/// An established connection whose nodeup is being handled. Dropping it before [`Opening::opened`]
/// takes the connection down.
#[derive(Debug)]
pub(super) struct Opening {
    slots: Arc<Slots>,
    peer: String,
    id: ConnectionId,
    done: bool,
}

impl Slots {
    pub(super) fn new(name: &NodeName) -> Arc<Slots> {
        Arc::new(Slots {
            state: Mutex::new(State {
                table: SlotTable::new(name.as_str()),
                last_id: 0,
                attempts: HashMap::new(),
                waiters: HashMap::new(),
                opening: HashSet::new(),
                closing: HashSet::new(),
                assigned: HashMap::new(),
                reusable: VecDeque::new(),
                stopped: false,
            }),
        })
    }

    /// Requests a connection to `peer`.
    pub(super) fn connect(self: &Arc<Self>, peer: &str) -> Connecting {
        let mut state = self.state.lock();
        if state.stopped {
            return Connecting::Stopped;
        }
        let id = state.draw();
        let attempt = match state.table.outgoing(peer, id) {
            Outgoing::Up(id) if state.is_usable(id) => return Connecting::Up(id),
            Outgoing::Up(_) | Outgoing::Wait => None,
            Outgoing::Dial => Some(self.attempt(&mut state, peer, id, true)),
        };
        let (sender, receiver) = oneshot::channel();
        let waiters = state.waiters.entry(peer.to_owned()).or_default();
        // Prune cancelled waiters, so that retries do not grow the list.
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(sender);
        Connecting::Wait(receiver, attempt)
    }

    /// Decides whether to admit a peer that has sent its name.
    pub(super) fn incoming(self: &Arc<Self>, peer: &str) -> Admission {
        let mut state = self.state.lock();
        if state.stopped {
            return Admission::Refuse;
        }
        let id = state.draw();
        match state.table.incoming(peer, id) {
            Incoming::Ok => Admission::Ok(self.attempt(&mut state, peer, id, false)),
            Incoming::OkSimultaneous { abandon } => {
                if let Some(abandoned) = state.attempts.get(&abandon) {
                    abandoned.notify_one();
                }
                Admission::OkSimultaneous(self.attempt(&mut state, peer, id, false))
            }
            Incoming::Alive => Admission::Alive(self.attempt(&mut state, peer, id, false)),
            Incoming::Nok => Admission::Nok,
            Incoming::Refuse => Admission::Refuse,
        }
    }

    /// Assigns a unique dynamic name and a creation to a peer on `host`, using the generator
    /// `random`.
    pub(super) fn name_peer(
        self: &Arc<Self>,
        host: &str,
        mut random: impl FnMut() -> u64,
    ) -> Option<(NodeName, u32, Attempt)> {
        let mut state = self.state.lock();
        if state.stopped {
            return None;
        }
        let reusable = state
            .reusable
            .iter()
            .position(|assigned| assigned.name.host() == host);
        let assigned = match reusable.and_then(|at| state.reusable.remove(at)) {
            Some(assigned) => assigned,
            None => DynamicName {
                name: NodeName::parse(format!("{}@{host}", base_36(random()))).ok()?,
                creation: first_creation(random()),
            },
        };
        let id = state.draw();
        let peer = assigned.name.as_str();
        // Another peer may already be using this exact name, in which case this one has to retry.
        if state.table.is_free(peer) && state.table.incoming(peer, id) == Incoming::Ok {
            let attempt = self.attempt(&mut state, peer, id, false);
            let (name, creation) = (assigned.name.clone(), assigned.creation);
            state.assigned.insert(id, assigned);
            return Some((name, creation, attempt));
        }
        None
    }

    /// Waits until the nodeup of `connection` has been handled.
    pub(super) async fn wait_opened(&self, peer: &str, connection: ConnectionId) {
        loop {
            let outcome = {
                let mut state = self.state.lock();
                if !state.opening.contains(&connection) {
                    return;
                }
                let (sender, receiver) = oneshot::channel();
                let waiters = state.waiters.entry(peer.to_owned()).or_default();
                waiters.push(sender);
                receiver
            };
            // Check again regardless of the outcome.
            let _ = outcome.await;
        }
    }

    /// Marks a connection as closing, so that it is no longer returned to callers.
    pub(super) fn closing(&self, peer: &str, connection: ConnectionId) {
        let mut state = self.state.lock();
        if state.table.connection(peer) == Some(connection) {
            state.closing.insert(connection);
        }
    }

    /// Releases a connection's slot after its nodedown.
    pub(super) fn down(&self, peer: &str, connection: ConnectionId) {
        let mut state = self.state.lock();
        state.closing.remove(&connection);
        state.release_name(connection);
        // If a replacement is in progress, the waiters keep waiting for it.
        if state.table.down(peer, connection) == Down::Freed {
            state.waiters.remove(peer);
        }
    }

    /// Whether the table has a connection to this peer.
    pub(super) fn is_up(&self, peer: &str) -> bool {
        self.state.lock().table.connection(peer).is_some()
    }

    #[cfg(test)]
    pub(super) fn is_free(&self, peer: &str) -> bool {
        self.state.lock().table.is_free(peer)
    }

    /// Stops accepting and dialing, and fails all waiters.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.stopped = true;
        for abandoned in state.attempts.values() {
            abandoned.notify_one();
        }
        let waiters = std::mem::take(&mut state.waiters);
        drop(state);
        for waiter in waiters.into_values().flatten() {
            // An error means that the caller gave up waiting.
            let _ = waiter.send(Err(ConnectError::Stopped));
        }
    }

    fn attempt(
        self: &Arc<Self>,
        state: &mut State,
        peer: &str,
        id: ConnectionId,
        dials: bool,
    ) -> Attempt {
        let abandoned = Arc::new(Notify::new());
        state.attempts.insert(id, Arc::clone(&abandoned));
        Attempt {
            slots: Arc::clone(self),
            peer: peer.to_owned(),
            id,
            abandoned,
            dials,
            done: false,
        }
    }
}

impl State {
    /// Whether a connection's nodeup has completed, and its nodedown has not started.
    fn is_usable(&self, connection: ConnectionId) -> bool {
        !self.opening.contains(&connection) && !self.closing.contains(&connection)
    }

    fn draw(&mut self) -> ConnectionId {
        self.last_id += 1;
        ConnectionId(self.last_id)
    }

    fn release(&mut self, peer: &str, outcome: &Outcome) {
        for waiter in self.waiters.remove(peer).into_iter().flatten() {
            // An error means that the caller gave up waiting.
            let _ = waiter.send(outcome.clone());
        }
    }

    /// Releases a dynamic name for reuse with the next creation.
    fn release_name(&mut self, id: ConnectionId) {
        if let Some(DynamicName { name, creation }) = self.assigned.remove(&id)
            && self.reusable.len() < MAX_REUSED_NAMES
        {
            let creation = first_creation(u64::from(creation) + 1);
            self.reusable.push_back(DynamicName { name, creation });
        }
    }
}

impl Attempt {
    pub(super) fn id(&self) -> ConnectionId {
        self.id
    }

    /// Completes when another attempt took the slot or the node stops.
    pub(super) fn abandoned(&self) -> impl Future<Output = ()> + Send + 'static {
        let abandoned = Arc::clone(&self.abandoned);
        async move { abandoned.notified().await }
    }

    /// Whether this attempt is still current. Called by an initiator that received `alive`.
    pub(super) fn alive_reply(&self) -> bool {
        self.slots
            .state
            .lock()
            .table
            .alive_reply(&self.peer, self.id)
    }

    /// Whether an older connection must be closed first. Called by an acceptor after authenticating
    /// the peer.
    pub(super) fn take_over(&self) -> TakeOver {
        self.slots.state.lock().table.take_over(&self.peer, self.id)
    }

    /// Completes the attempt after its handshake. On error, the caller must close the stream:
    /// another attempt now owns the slot, or the node is stopping.
    pub(super) fn complete(mut self) -> Result<Opening, HandshakeFailure> {
        let mut state = self.slots.state.lock();
        if state.stopped {
            return Err(HandshakeFailure::Stopped);
        }
        match state.table.completed(&self.peer, self.id) {
            Completed::Lost => Err(HandshakeFailure::Abandoned),
            Completed::Up => {
                state.attempts.remove(&self.id);
                state.opening.insert(self.id);
                drop(state);
                self.done = true;
                Ok(Opening {
                    slots: Arc::clone(&self.slots),
                    peer: std::mem::take(&mut self.peer),
                    id: self.id,
                    done: false,
                })
            }
        }
    }

    /// Fails the attempt. Waiters receive the error if it was outgoing and no other attempt has
    /// taken over.
    pub(super) fn fail(mut self, error: ConnectError) {
        self.abort(error);
    }

    fn abort(&mut self, error: ConnectError) {
        self.done = true;
        let mut state = self.slots.state.lock();
        state.attempts.remove(&self.id);
        state.release_name(self.id);
        match state.table.failed(&self.peer, self.id) {
            Failed::Freed if self.dials => state.release(&self.peer, &Err(error)),
            // A failed incoming attempt does not mean that the peer is unreachable, so the waiters
            // retry and this node dials.
            Failed::Freed => drop(state.waiters.remove(&self.peer)),
            Failed::StillUp(connection) if state.is_usable(connection) => {
                state.release(&self.peer, &Ok(connection));
            }
            Failed::StillUp(_) | Failed::NotOwner => {}
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if !self.done {
            self.abort(ConnectError::handshake(
                &self.peer,
                HandshakeFailure::Abandoned,
            ));
        }
    }
}

impl Opening {
    pub(super) fn id(&self) -> ConnectionId {
        self.id
    }

    /// Completes the nodeup, and passes the connection to the waiters. If it has closed in the
    /// meantime, they retry.
    pub(super) fn opened(mut self) {
        self.done = true;
        let mut state = self.slots.state.lock();
        state.opening.remove(&self.id);
        if state.table.connection(&self.peer) == Some(self.id) && state.is_usable(self.id) {
            state.release(&self.peer, &Ok(self.id));
        } else {
            state.waiters.remove(&self.peer);
        }
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let mut state = self.slots.state.lock();
        state.opening.remove(&self.id);
        state.release_name(self.id);
        // If a replacement is pending, the waiters keep waiting for it.
        if let Down::Freed | Down::NotUp = state.table.down(&self.peer, self.id) {
            let abandoned = ConnectError::handshake(&self.peer, HandshakeFailure::Abandoned);
            state.release(&self.peer, &Err(abandoned));
        }
    }
}

/// Derives a creation from a random number, avoiding 0 (wildcard) and 1 to 3 (legacy creations).
pub(super) fn first_creation(random: u64) -> u32 {
    (random as u32).max(4)
}

/// Formats a number in base 36, as OTP does for dynamic node names.
fn base_36(mut number: u64) -> String {
    let mut digits = Vec::new();
    loop {
        let digit = (number % 36) as u8;
        digits.push(char::from(match digit {
            0..10 => b'0' + digit,
            _ => b'A' + digit - 10,
        }));
        number /= 36;
        if number == 0 {
            return digits.into_iter().rev().collect();
        }
    }
}
