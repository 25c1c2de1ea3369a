//! The scope process, which drives [`Scope`]. Handles and the process step the same state machine
//! under one lock, so that messages to peers are sent in event order.

use std::collections::HashMap;
use std::sync::Arc;

use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Pid, Reference, Term};

use super::PgError;
use super::messages::Message;
use super::scope::{Action, Event, MEMBERSHIPS_MAX, Scope};
use super::table::Table;
use crate::node::connection::{Connection, Reason, Refused, Urgency};
use crate::node::process::entry::Entry;
use crate::node::process::{Process, Signal, Target};
use crate::node::router::Router;
use crate::node::{Node, NodeEvent};
use crate::otp::notsup;
use crate::util::log::{debug, warn};
use crate::util::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// A scope that runs on this node.
#[derive(Debug)]
pub(super) struct Server {
    router: Arc<Router>,
    name: Atom,
    state: Mutex<State>,
    table: RwLock<Table>,
}

#[derive(Debug)]
struct State {
    scope: Scope,
    /// The scope's process.
    process: Arc<Entry>,
    monitors: HashMap<Pid, Reference>,
    /// The connection to each node, between its [`NodeEvent::Up`] and [`NodeEvent::Down`]. Messages
    /// use this connection even if it has been replaced, because the peer on the new one has not
    /// seen the earlier messages.
    connections: HashMap<Atom, Arc<Connection>>,
    stopped: bool,
}

impl Server {
    /// Runs a scope in `process`, which is registered under the scope's name.
    pub(super) fn start(name: Atom, process: Process) -> Arc<Self> {
        let node = process.node().clone();
        let server = Arc::new(Self {
            router: Arc::clone(node.router()),
            name,
            state: Mutex::new(State {
                scope: Scope::new(process.pid().clone()),
                process: Arc::clone(process.entry()),
                monitors: HashMap::new(),
                connections: HashMap::new(),
                stopped: false,
            }),
            table: RwLock::new(Table::new()),
        });
        server.discover(&process);
        let runtime = Arc::clone(node.runtime());
        runtime.serve(serve(Arc::clone(&server), node, process));
        server
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read()
    }

    fn table_mut(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write()
    }

    /// Waits for any step in progress to complete.
    pub(super) fn settle(&self) {
        drop(self.state());
    }

    pub(super) fn name(&self) -> &Atom {
        &self.name
    }

    pub(super) fn pid(&self) -> Pid {
        self.state().process.pid.clone()
    }

    pub(super) fn is_own(&self, pid: &Pid) -> bool {
        pid.node == *self.router.name() && pid.creation == self.router.creation()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.running().is_err()
    }

    /// Locks the state if the scope accepts changes. A stopping node accepts none, even before the
    /// scope's process exits.
    fn running(&self) -> Result<MutexGuard<'_, State>, PgError> {
        let state = self.state();
        if state.stopped || self.router.is_stopping() {
            return Err(PgError::Stopped);
        }
        Ok(state)
    }

    pub(super) fn join(&self, group: Term, pids: Vec<Pid>) -> Result<(), PgError> {
        self.check(&pids)?;
        let mut state = self.running()?;
        if pids.len() > state.scope.capacity() {
            return Err(PgError::Limit(MEMBERSHIPS_MAX));
        }
        self.step(&mut state, Event::Join { group, pids });
        Ok(())
    }

    pub(super) fn leave(&self, group: Term, pids: Vec<Pid>) -> Result<(), PgError> {
        self.check(&pids)?;
        let mut state = self.running()?;
        match self.step(&mut state, Event::Leave { group, pids }) {
            0 => Err(PgError::NotJoined),
            _ => Ok(()),
        }
    }

    pub(super) fn leave_all(&self, pid: &Pid) {
        let Ok(mut state) = self.running() else {
            return;
        };
        for group in state.scope.groups_of(pid) {
            let pids = vec![pid.clone()];
            self.step(&mut state, Event::Leave { group, pids });
        }
    }

    /// Checks that all pids belong to this node instance.
    fn check(&self, pids: &[Pid]) -> Result<(), PgError> {
        match pids.iter().find(|pid| !self.is_own(pid)) {
            Some(pid) => Err(PgError::NotLocal(pid.clone())),
            None => Ok(()),
        }
    }

    /// Steps the state machine, performs its actions, and returns their number.
    fn step(&self, state: &mut State, event: Event) -> usize {
        let actions = state.scope.step(event);
        let count = actions.len();
        for action in actions {
            self.act(state, action);
        }
        count
    }

    fn act(&self, state: &mut State, action: Action) {
        match action {
            Action::Discover(node) => {
                let from = state.process.pid.clone();
                let message = Message::Discover(from.clone());
                let name = self.name.clone();
                state.send(&node, Control::RegSend { from, name }, message);
            }
            Action::Send { to, message } => {
                let (from, node) = (Some(state.process.pid.clone()), to.node.clone());
                state.send(&node, Control::Send { from, to }, message);
            }
            Action::Monitor(pid) => {
                // A monitor must not trigger a reconnect: the peer is forgotten along with its lost
                // connection.
                let target = (&pid).into();
                let monitor = self.router.monitor_if_connected(&state.process, target);
                state.monitors.insert(pid, monitor);
            }
            Action::Demonitor(pid) => {
                if let Some(monitor) = state.monitors.remove(&pid) {
                    self.router.demonitor(&state.process, &monitor);
                }
            }
            Action::Change(change) => self.table_mut().apply(change),
        }
    }

    /// Discovers the scope on currently connected nodes, and subscribes to future connections.
    fn discover(&self, process: &Process) {
        process.monitor_nodes();
        let mut state = self.state();
        for connection in self.router.connections() {
            self.node_up(&mut state, connection.peer.clone(), connection.visible);
        }
    }

    fn node_up(&self, state: &mut State, node: Atom, visible: bool) {
        // The connection may already be closed, in which case its nodedown is the next event.
        let Some(connection) = self.router.connection(&node) else {
            return;
        };
        state.connections.insert(node.clone(), connection);
        if visible {
            self.step(state, Event::NodeUp(node));
        }
    }

    fn node_down(&self, state: &mut State, node: Atom) {
        state.connections.remove(&node);
        self.step(state, Event::NodeDown(node));
    }

    fn restart(&self, process: &Process) {
        let mut state = self.state();
        state.process = Arc::clone(process.entry());
        state.monitors.clear();
        state.connections.clear();
        self.step(&mut state, Event::Restarted(process.pid().clone()));
        drop(state);
        self.discover(process);
    }

    fn stop(&self) {
        self.state().stopped = true;
        self.table_mut().close();
    }

    fn signal(&self, signal: Signal) {
        let message = match signal {
            Signal::Message(message) => Message::from_message(message),
            Signal::Cast(content) => Message::from_cast(content),
            Signal::Down {
                reference,
                target: Target::Pid(pid),
                ..
            } => {
                let mut state = self.state();
                // Ignore a stale `DOWN` from a monitor that was removed as it fired.
                if state.monitors.get(&pid) == Some(&reference) {
                    state.monitors.remove(&pid);
                    self.step(&mut state, Event::Down(pid));
                }
                return;
            }
            Signal::Node(NodeEvent::Up { node, visible }) => {
                return self.node_up(&mut self.state(), node, visible);
            }
            Signal::Node(NodeEvent::Down { node, .. }) => {
                return self.node_down(&mut self.state(), node);
            }
            Signal::Call(call) => {
                // An error means that the caller is gone.
                let _ = call.reply_term(notsup());
                return;
            }
            Signal::Exit { .. } | Signal::Down { .. } => return,
        };
        let Some(message) = message else {
            debug!(scope = %self.name, "ignored an unexpected message to a pg scope");
            return;
        };
        let mut state = self.state();
        // A message that names a peer on a disconnected node is bogus, and would make this node
        // dial it.
        if state.connections.contains_key(&message.peer().node) {
            self.step(&mut state, Event::Received(message));
        }
    }
}

impl State {
    /// Sends a message to a peer. Each message builds on the earlier ones, so the connection is
    /// closed if one cannot be sent.
    fn send(&self, node: &Atom, control: Control, message: Message) {
        let Some(connection) = self.connections.get(node) else {
            return;
        };
        let sender = Some(&self.process.pid);
        let sent = connection.enqueue(
            control,
            Some(message.into_term()),
            sender,
            Urgency::Required,
        );
        if let Err(rejected) = sent
            && !matches!(rejected.refused, Refused::Closed)
        {
            warn!(
                %node, refused = ?rejected.refused,
                "failed to send a pg message, closing the connection"
            );
            connection.close(Reason::SendQueueFull(connection.queued()));
        }
    }
}

/// Runs the scope until the node stops. Restarts its process if killed, like OTP's supervisor, but
/// keeps the local members.
async fn serve(server: Arc<Server>, node: Node, mut process: Process) {
    loop {
        process.refuse_system_messages();
        while let Some(signal) = process.recv().await {
            server.signal(signal);
        }
        process = match node.spawn(server.name.as_str()) {
            Ok(process) => process,
            Err(error) => {
                if !node.router().is_stopping() {
                    warn!(scope = %server.name, "failed to restart a pg scope: {error}");
                }
                return server.stop();
            }
        };
        server.restart(&process);
    }
}
