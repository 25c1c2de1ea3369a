//! The slot table and the callers that wait for a slot: the work of `net_kernel` around its table.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use tiebeam_wire::handshake::NodeName;
use tiebeam_wire::slot::{
    Completed, ConnectionId, Down, Failed, Incoming, Outgoing, SlotTable, TakeOver,
};
use tokio::sync::{Notify, oneshot};

use super::{ConnectError, HandshakeFailure};
use crate::util::sync::Mutex;

/// The most names of peers without a name of their own that are kept for reuse. Reuse spares the atom table of a BEAM;
/// beyond the limit, new names are drawn.
const MAX_REUSED_NAMES: usize = 256;

type Outcome = Result<ConnectionId, ConnectError>;

/// All slots of a node. Each call takes effect at once and as a whole.
#[derive(Debug)]
pub(super) struct Slots {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    table: SlotTable,
    last_id: u64,
    /// Attempts that are under way, each with the signal that it is not wanted any more.
    attempts: HashMap<ConnectionId, Arc<Notify>>,
    /// Callers on this node that wait for a slot, each until its attempt ends. Peers cannot add to them.
    waiters: HashMap<String, Vec<oneshot::Sender<Outcome>>>,
    /// Connections that are up, but whose nodeup is not done.
    opening: HashSet<ConnectionId>,
    /// Connections that have ended, but whose nodedown is not done.
    closing: HashSet<ConnectionId>,
    /// Names that this node gave to peers which asked for one, by their connection or attempt.
    given: HashMap<ConnectionId, GivenName>,
    /// Names given before, oldest first, with the creation for their next owner.
    reusable: VecDeque<GivenName>,
    stopped: bool,
}

/// A name that this node gave to a peer, and the creation of its owner.
#[derive(Debug, Clone)]
struct GivenName {
    name: NodeName,
    creation: u32,
}

/// The answer to a request to connect.
pub(super) enum Connecting {
    /// There is a connection.
    Up(ConnectionId),
    /// The outcome comes later; if there is an attempt, it must be started. A sender that is dropped means that the slot
    /// has changed: ask again.
    Wait(oneshot::Receiver<Outcome>, Option<Attempt>),
    /// The node is shutting down.
    Stopped,
}

/// The answer to a peer that sent its name.
pub(super) enum Admission {
    Ok(Attempt),
    OkSimultaneous(Attempt),
    Alive(Attempt),
    Nok,
    Refuse,
}

/// An attempt to connect, of this node or of the peer. It fails if it is dropped before it is complete.
#[derive(Debug)]
pub(super) struct Attempt {
    slots: Arc<Slots>,
    peer: String,
    id: ConnectionId,
    abandoned: Arc<Notify>,
    /// Whether this node dials.
    dials: bool,
    done: bool,
}

/// A connection that is up and whose nodeup runs. Dropping it before [`Opening::opened`] takes the connection down.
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
                given: HashMap::new(),
                reusable: VecDeque::new(),
                stopped: false,
            }),
        })
    }

    /// Asks for a connection to `peer`.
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
        // Callers that gave up waiting are removed, so that the list does not grow when they come back.
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(sender);
        Connecting::Wait(receiver, attempt)
    }

    /// Decides on a peer that has sent its name.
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

    /// Gives a peer at `host` a name that no other node has, and its creation. `random` draws numbers.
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
            .position(|given| given.name.host() == host);
        let given = match reusable.and_then(|at| state.reusable.remove(at)) {
            Some(given) => given,
            None => GivenName {
                name: NodeName::parse(format!("{}@{host}", base_36(random()))).ok()?,
                creation: first_creation(random()),
            },
        };
        let id = state.draw();
        let peer = given.name.as_str();
        // A peer that chose this very name for itself may be there already; then this one has to ask again.
        if state.table.is_free(peer) && state.table.incoming(peer, id) == Incoming::Ok {
            let attempt = self.attempt(&mut state, peer, id, false);
            let (name, creation) = (given.name.clone(), given.creation);
            state.given.insert(id, given);
            return Some((name, creation, attempt));
        }
        None
    }

    /// Completes when the nodeup of `connection` is done.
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
            // Every outcome is a reason to look again.
            let _ = outcome.await;
        }
    }

    /// Marks a connection whose nodedown begins, so that no caller gets it any more.
    pub(super) fn closing(&self, peer: &str, connection: ConnectionId) {
        let mut state = self.state.lock();
        if state.table.connection(peer) == Some(connection) {
            state.closing.insert(connection);
        }
    }

    /// Frees the slot of a connection whose nodedown is done.
    pub(super) fn down(&self, peer: &str, connection: ConnectionId) {
        let mut state = self.state.lock();
        state.closing.remove(&connection);
        state.take_back(connection);
        // If a replacement is under way, it goes on for the callers that wait.
        if state.table.down(peer, connection) == Down::Freed {
            state.waiters.remove(peer);
        }
    }

    /// Whether there is a connection of this peer, as far as is known.
    pub(super) fn is_up(&self, peer: &str) -> bool {
        self.state.lock().table.connection(peer).is_some()
    }

    #[cfg(test)]
    pub(super) fn is_free(&self, peer: &str) -> bool {
        self.state.lock().table.is_free(peer)
    }

    /// Ends all accepting and dialling, and tells all callers that wait.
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
    /// Whether the nodeup of a connection is done, and its nodedown has not begun.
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

    /// Frees the name that was given to a peer, for an owner with the next creation.
    fn take_back(&mut self, id: ConnectionId) {
        if let Some(GivenName { name, creation }) = self.given.remove(&id)
            && self.reusable.len() < MAX_REUSED_NAMES
        {
            let creation = first_creation(u64::from(creation) + 1);
            self.reusable.push_back(GivenName { name, creation });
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

    /// Whether this attempt is current, for an initiator that got `alive`.
    pub(super) fn alive_reply(&self) -> bool {
        self.slots
            .state
            .lock()
            .table
            .alive_reply(&self.peer, self.id)
    }

    /// Whether an older connection must be closed first, for an acceptor whose peer proved the cookie.
    pub(super) fn take_over(&self) -> TakeOver {
        self.slots.state.lock().table.take_over(&self.peer, self.id)
    }

    /// Completes the attempt after its handshake. After an error the stream must be closed: the slot belongs to another
    /// attempt by now, or the node stops.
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

    /// Ends the attempt with an error. The callers that wait get it if this node dialled and no other attempt goes on for them.
    pub(super) fn fail(mut self, error: ConnectError) {
        self.end(error);
    }

    fn end(&mut self, error: ConnectError) {
        self.done = true;
        let mut state = self.slots.state.lock();
        state.attempts.remove(&self.id);
        state.take_back(self.id);
        match state.table.failed(&self.peer, self.id) {
            Failed::Freed if self.dials => state.release(&self.peer, &Err(error)),
            // An attempt of the peer has failed, which says nothing about the way to it: the callers ask again, and this node dials.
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
            self.end(ConnectError::handshake(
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

    /// Ends the nodeup: the callers that wait get the connection. If it has ended meanwhile, they ask again.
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
        state.take_back(self.id);
        // An attempt that waits to replace the connection goes on for the callers that wait.
        if let Down::Freed | Down::NotUp = state.table.down(&self.peer, self.id) {
            let abandoned = ConnectError::handshake(&self.peer, HandshakeFailure::Abandoned);
            state.release(&self.peer, &Err(abandoned));
        }
    }
}

/// Returns a creation from a random number: 0 stands for "any" and 1 to 3 for the creations of old nodes.
pub(super) fn first_creation(random: u64) -> u32 {
    (random as u32).max(4)
}

/// Returns a number as OTP writes the first part of the names it gives.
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
