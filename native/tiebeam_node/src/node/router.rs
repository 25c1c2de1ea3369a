//! The router, which handles every inbound, outbound and local signal.
//!
//! A signal is a [`Control`] with a payload and a destination node. The router delivers it if the
//! destination is local, and transmits it otherwise. A signal may trigger others, such as the exit
//! and `DOWN` signals of a terminated process. These go through a work queue, so a chain of linked
//! processes of any length exits without recursion.

mod fanout;
mod nodedown;
mod peers;
mod receiving;
mod sending;
mod spawn;

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dashmap::DashMap;
use dashmap::mapref::entry::Entry as Slot;
use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::sync::{mpsc, oneshot};

use crate::node::NodeEvent;
use crate::node::connection::{Refused, Rejected, Urgency};
use crate::node::drain::Gate;
use crate::node::error::SpawnError;
use crate::node::function::{Body, Function, FunctionKey};
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::Mailbox;
use crate::node::process::{Target, bad_reply};
use crate::node::runtime::Lane;
use crate::setup::Limits;
use crate::util::log::{debug, warn};
use crate::util::sync::{Mutex, RwLock};

pub(crate) use fanout::envelope;
use peers::{PEERS_MAX, Peer, PendingSignals};
pub(crate) use receiving::reference_of;
pub(crate) use sending::NotSent;
pub use spawn::SpawnOptions;
pub(crate) use spawn::{Spawned, Spawning};

/// Number of bits in a pid's `id`. With 28 bits a pid prints the same everywhere; `serial` holds
/// the higher bits.
const ID_BITS: u32 = 28;

/// A signal in transit.
pub(crate) struct Routed {
    node: Atom,
    control: Control,
    payload: Option<Term>,
    /// The sender for ordering purposes, if the control message does not name it.
    sender: Option<Pid>,
    urgency: Urgency,
}

impl Routed {
    fn new(node: Atom, control: Control, payload: Option<Term>) -> Self {
        Self {
            node,
            urgency: Urgency::for_control(&control),
            control,
            payload,
            sender: None,
        }
    }
}

/// The outcome of a pending request.
#[derive(Debug)]
pub(crate) enum Outcome {
    Reply(Term),
    Down(Term),
    /// The spawn request was refused.
    Refused(Atom),
}

/// The hasher for the routing tables, which are on the hot path. It need not resist HashDoS: keys
/// come from this node, or from programs that have full control of it anyway.
pub(crate) type FastHash = foldhash::fast::RandomState;

type Table<K, V> = DashMap<K, V, FastHash>;

/// The state of a node: its processes, names, peers and functions.
pub(crate) struct Router {
    name: Atom,
    creation: u32,
    hidden: bool,
    limits: Limits,
    /// A peer, and the number of signals sent to it.
    #[cfg(feature = "service")]
    counted: OnceLock<(Atom, AtomicU64)>,
    processes: Table<u64, Arc<Entry>>,
    names: Table<Atom, Arc<Entry>>,
    aliases: Table<Reference, Arc<Entry>>,
    /// The targets of name monitors, by reference. The name may have been re-registered by the time
    /// the demonitor arrives.
    by_name: Table<Reference, Arc<Entry>>,
    /// Outgoing requests awaiting a reply.
    waiting: Table<Reference, oneshot::Sender<Outcome>>,
    spawning: Table<Reference, Spawning>,
    peers: Table<Atom, Peer>,
    functions: RwLock<HashMap<FunctionKey, Function>>,
    gate: Arc<Gate>,
    subscribers: Mutex<Vec<mpsc::Sender<NodeEvent>>>,
    /// Processes that monitor nodes, without duplicates.
    node_monitors: Mutex<Vec<Arc<Entry>>>,
    next_process: AtomicU64,
    next_reference: AtomicU64,
    /// Included in every reference, to distinguish it from those of an earlier run with the same
    /// creation.
    salt: u32,
    caller: Arc<Entry>,
    group_leader: OnceLock<Pid>,
    stopping: AtomicBool,
    /// Sets up a connection to a peer in the background.
    dial: OnceLock<Dial>,
    /// Runs a function in an existing process.
    starter: OnceLock<Starter>,
}

/// The callback for [`Router::set_dial`].
pub(crate) type Dial = Box<dyn Fn(Atom) + Send + Sync>;

/// The callback for [`Router::set_starter`].
pub(crate) type Starter = Box<dyn Fn(Spawned) + Send + Sync>;

impl Router {
    pub(crate) fn new(
        name: Atom,
        creation: u32,
        hidden: bool,
        limits: Limits,
        salt: u32,
    ) -> Arc<Self> {
        let pid = |id| Pid {
            node: name.clone(),
            id,
            serial: 0,
            creation,
        };
        let caller = Entry::new(pid(1), Mailbox::discarding(), pid(1));
        let router = Arc::new(Self {
            name: name.clone(),
            creation,
            hidden,
            limits,
            #[cfg(feature = "service")]
            counted: OnceLock::new(),
            processes: Table::default(),
            names: Table::default(),
            aliases: Table::default(),
            by_name: Table::default(),
            waiting: Table::default(),
            spawning: Table::default(),
            peers: Table::default(),
            functions: RwLock::default(),
            gate: Arc::default(),
            subscribers: Mutex::default(),
            node_monitors: Mutex::default(),
            next_process: AtomicU64::new(2),
            next_reference: AtomicU64::new(1),
            salt,
            caller: Arc::clone(&caller),
            group_leader: OnceLock::new(),
            stopping: AtomicBool::new(false),
            dial: OnceLock::new(),
            starter: OnceLock::new(),
        });
        router.processes.insert(1, caller);
        router
    }

    /// Sets the function that connects to a peer when a process sends to it. The function must not
    /// block.
    pub(crate) fn set_dial(&self, dial: Dial) {
        let _ = self.dial.set(dial);
    }

    /// Sets the callback that runs a spawn request. It receives the process, its mailbox, module,
    /// function and arguments, and must not block.
    pub(crate) fn set_starter(&self, starter: Starter) {
        let _ = self.starter.set(starter);
    }

    pub(crate) fn set_group_leader(&self, pid: Pid) {
        let _ = self.group_leader.set(pid);
    }

    pub(crate) fn name(&self) -> &Atom {
        &self.name
    }

    pub(crate) fn creation(&self) -> u32 {
        self.creation
    }

    pub(crate) fn hidden(&self) -> bool {
        self.hidden
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The pid that the node itself uses for calls and sends.
    pub(crate) fn caller(&self) -> &Pid {
        &self.caller.pid
    }

    pub(crate) fn caller_entry(&self) -> &Arc<Entry> {
        &self.caller
    }

    /// Starts counting the signals sent to one peer.
    #[cfg(feature = "service")]
    pub(crate) fn count_signals_to(&self, node: &Atom) {
        self.counted
            .get_or_init(|| (node.clone(), AtomicU64::new(0)));
    }

    /// The number of signals to that peer that have been queued or refused.
    #[cfg(feature = "service")]
    pub(crate) fn counted_signals(&self) -> u64 {
        self.counted
            .get()
            .map_or(0, |(_, count)| count.load(Ordering::Acquire))
    }

    /// The default group leader.
    pub(crate) fn group_leader(&self) -> Pid {
        self.group_leader.get().unwrap_or(&self.caller.pid).clone()
    }

    pub(crate) fn make_reference(&self) -> Reference {
        let count = self.next_reference.fetch_add(1, Ordering::Relaxed);
        // The first word of a legacy reference is limited to 18 bits. Respecting that costs
        // nothing.
        let words = [(count & 0x3_ffff) as u32, (count >> 18) as u32, self.salt];
        Reference::new(self.name.clone(), self.creation, &words)
    }

    // ---- processes and names

    pub(crate) fn add_process(
        &self,
        mailbox: Mailbox,
        group_leader: Pid,
    ) -> Result<Arc<Entry>, SpawnError> {
        if self.stopping.load(Ordering::Relaxed) {
            return Err(SpawnError::Invalid("the node is stopping".to_owned()));
        }
        if self.processes.len() >= self.limits.processes {
            return Err(SpawnError::Limit(self.limits.processes));
        }
        let key = self.next_process.fetch_add(1, Ordering::Relaxed);
        let (id, serial) = ((key & ((1 << ID_BITS) - 1)) as u32, (key >> ID_BITS) as u32);
        let pid = Pid {
            node: self.name.clone(),
            id,
            serial,
            creation: self.creation,
        };
        let entry = Entry::new(pid, mailbox, group_leader);
        self.processes.insert(key, Arc::clone(&entry));
        Ok(entry)
    }

    fn key(pid: &Pid) -> u64 {
        u64::from(pid.serial) << ID_BITS | u64::from(pid.id)
    }

    /// Looks up a live process. Returns `None` for pids from other nodes, or from earlier instances
    /// of this one.
    pub(crate) fn process(&self, pid: &Pid) -> Option<Arc<Entry>> {
        if pid.creation != self.creation || pid.node != self.name || pid.id >> ID_BITS != 0 {
            return None;
        }
        self.processes
            .get(&Self::key(pid))
            .map(|entry| Arc::clone(&entry))
    }

    /// Whether `pid` is a live process on this node instance.
    pub(crate) fn is_alive(&self, pid: &Pid) -> bool {
        if pid.creation != self.creation || pid.node != self.name || pid.id >> ID_BITS != 0 {
            return false;
        }
        let entry = self.processes.get(&Self::key(pid));
        entry.is_some_and(|entry| entry.is_alive())
    }

    pub(crate) fn processes(&self) -> Vec<Pid> {
        self.processes
            .iter()
            .map(|entry| entry.pid.clone())
            .collect()
    }

    pub(crate) fn whereis(&self, name: &Atom) -> Option<Arc<Entry>> {
        self.names.get(name).map(|entry| Arc::clone(&entry))
    }

    pub(crate) fn registered(&self) -> Vec<Atom> {
        self.names.iter().map(|entry| entry.key().clone()).collect()
    }

    pub(crate) fn register(&self, name: Atom, entry: &Arc<Entry>) -> Result<(), SpawnError> {
        if name == "undefined" {
            return Err(SpawnError::Invalid(
                "invalid process name: undefined is reserved".to_owned(),
            ));
        }
        match self.names.entry(name.clone()) {
            Slot::Occupied(other) if Arc::ptr_eq(other.get(), entry) => return Ok(()),
            Slot::Occupied(other) if other.get().is_alive() => {
                return Err(SpawnError::NameTaken(name));
            }
            // The name of an exited process is free, even before its cleanup has finished.
            slot => drop(slot.insert(Arc::clone(entry))),
        }
        let mut state = entry.state();
        if state.exited.is_some() {
            drop(state);
            self.names
                .remove_if(&name, |_, other| Arc::ptr_eq(other, entry));
        } else {
            state.names.push(name);
        }
        Ok(())
    }

    pub(crate) fn unregister(&self, name: &Atom) -> bool {
        let Some((_, entry)) = self.names.remove(name) else {
            return false;
        };
        entry.state().names.retain(|other| other != name);
        true
    }

    pub(crate) fn alias(&self, entry: &Arc<Entry>) -> Reference {
        let alias = self.make_reference();
        let mut state = entry.state();
        if state.exited.is_none() {
            state.aliases.insert(alias.clone());
            self.aliases.insert(alias.clone(), Arc::clone(entry));
        }
        alias
    }

    pub(crate) fn unalias(&self, entry: &Arc<Entry>, alias: &Reference) {
        if entry.state().aliases.remove(alias) {
            self.aliases.remove(alias);
        }
    }

    // ---- functions

    pub(crate) fn export(&self, key: FunctionKey, body: Body, is_builtin: bool) {
        let mut functions = self.functions.write();
        let lane = match functions.get(&key) {
            _ if is_builtin => Lane::DEFAULT,
            Some(previous) => previous.lane,
            None => Lane(functions.len() + 1),
        };
        functions.insert(key, Function { body, lane });
    }

    pub(crate) fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    pub(crate) fn function(&self, key: &FunctionKey) -> Option<Function> {
        self.functions.read().get(key).cloned()
    }

    // ---- pending requests

    /// Registers a pending request, and returns the receiver for its outcome. The receiver fails if
    /// the node stops first, or has already stopped.
    pub(crate) fn wait(&self, reference: Reference) -> oneshot::Receiver<Outcome> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.insert(reference.clone(), sender);
        // Shutdown may have cleared the table just before the insert.
        if !self.caller.is_alive() {
            self.waiting.remove(&reference);
        }
        receiver
    }

    pub(crate) fn forget(&self, reference: &Reference) {
        self.waiting.remove(reference);
    }

    fn complete_request(&self, reference: &Reference, outcome: Outcome) -> bool {
        match self.waiting.remove(reference) {
            // An error means that the caller stopped waiting, so the late reply is dropped.
            Some((_, sender)) => {
                drop(sender.send(outcome));
                true
            }
            None => false,
        }
    }

    // ---- routing

    /// Routes a signal and all signals that it causes.
    pub(crate) fn route(&self, node: Atom, control: Control, payload: Option<Term>) {
        self.start(Routed::new(node, control, payload));
    }

    fn start(&self, signal: Routed) {
        // Most signals cause no others, and then this allocates nothing.
        let mut work = VecDeque::new();
        self.dispatch(signal, &mut work);
        self.route_all(work);
    }

    pub(crate) fn route_all(&self, mut work: VecDeque<Routed>) {
        while let Some(signal) = work.pop_front() {
            self.dispatch(signal, &mut work);
        }
    }

    fn dispatch(&self, signal: Routed, work: &mut VecDeque<Routed>) {
        if signal.node == self.name {
            self.receive(signal.control, signal.payload, None, work);
        } else {
            self.transmit(signal, work);
        }
    }

    /// Enqueues a signal on the connection. On failure, responds on the peer's behalf.
    fn transmit(&self, signal: Routed, work: &mut VecDeque<Routed>) {
        let Routed {
            node,
            control,
            payload,
            sender,
            urgency,
        } = signal;
        if let Err(rejected) = self.send_or_dial(&node, control, payload, sender.as_ref(), urgency)
        {
            self.not_sent(*rejected, work);
        }
    }

    /// Responds on the peer's behalf to queued signals that could not be sent.
    pub(crate) fn rejected(&self, signals: Vec<Rejected>) {
        let mut work = VecDeque::new();
        for rejected in signals {
            self.not_sent(rejected, &mut work);
        }
        self.route_all(work);
    }

    fn not_sent(&self, rejected: Rejected, work: &mut VecDeque<Routed>) {
        let Rejected { control, refused } = rejected;
        debug!(?refused, "failed to send a signal: {control:?}");
        match (refused, control) {
            // The acknowledgement will never arrive.
            (Refused::Stale, Control::UnlinkId { id, from, to }) => {
                if let Some(entry) = self.process(&from) {
                    entry.state().links.acknowledged(&to, id);
                }
            }
            (Refused::Stale, control) => self.unreachable(control, "noproc", work),
            (Refused::Encode(reason), control) => {
                warn!("dropped a signal that failed to encode: {reason}: {control:?}");
                // The server considers its reply sent, so the caller would keep waiting.
                if let Control::AliasSend { from, alias } = &control
                    && let Some(server) = self.process(from)
                {
                    work.extend(self.take_monitor(&server, alias, bad_reply(&reason)));
                }
                self.unreachable(control, "system_limit", work);
            }
            (Refused::Busy { .. } | Refused::Closed, control) => {
                self.unreachable(control, "noconnection", work);
            }
        }
    }

    /// Enqueues a signal for a peer, dialing it if necessary.
    fn send_or_dial(
        &self,
        node: &Atom,
        control: Control,
        payload: Option<Term>,
        sender: Option<&Pid>,
        urgency: Urgency,
    ) -> Result<(), Box<Rejected>> {
        let result = self.enqueue(node, control, payload, sender, urgency);
        #[cfg(feature = "service")]
        if let Some((_, count)) = self.counted.get().filter(|(peer, _)| peer == node) {
            count.fetch_add(1, Ordering::Release);
        }
        result
    }

    #[inline]
    fn enqueue(
        &self,
        node: &Atom,
        control: Control,
        payload: Option<Term>,
        sender: Option<&Pid>,
        urgency: Urgency,
    ) -> Result<(), Box<Rejected>> {
        if let Some(peer) = self.peers.get(node)
            && let Peer::Up(connection) = &*peer
        {
            let connection = Arc::clone(connection);
            drop(peer);
            return connection.enqueue(control, payload, sender, urgency);
        }
        if self.stopping.load(Ordering::Relaxed) {
            return Err(Rejected::new(control, Refused::Closed));
        }
        // These signals are meaningless to a disconnected peer, so they do not trigger a dial.
        let should_connect = !matches!(
            control,
            Control::Exit { .. }
                | Control::Down { .. }
                | Control::Demonitor { .. }
                | Control::UnlinkId { .. }
                | Control::UnlinkIdAck { .. }
                | Control::Unlink { .. }
                | Control::SpawnReply { .. }
        );
        let signal = Routed {
            node: node.clone(),
            control,
            payload,
            sender: sender.cloned(),
            urgency,
        };
        // `len` locks the table, so it must be called before locking the entry.
        let is_full = self.peers.len() >= PEERS_MAX;
        match self.peers.entry(node.clone()) {
            Slot::Occupied(mut peer) => match peer.get_mut() {
                Peer::Up(connection) => {
                    let sender = signal.sender.as_ref();
                    connection.enqueue(signal.control, signal.payload, sender, urgency)
                }
                Peer::Connecting(pending) => pending.push(signal, &self.limits),
            },
            Slot::Vacant(slot) => {
                let Some(dial) = self.dial.get().filter(|_| should_connect && !is_full) else {
                    return Err(Rejected::new(signal.control, Refused::Closed));
                };
                let mut pending = PendingSignals::default();
                pending.push(signal, &self.limits)?;
                slot.insert(Peer::Connecting(pending));
                dial(node.clone());
                Ok(())
            }
        }
    }

    /// Responds to the sender as if the target had just exited or refused.
    fn unreachable(&self, control: Control, reason: &'static str, work: &mut VecDeque<Routed>) {
        let reply = match control {
            Control::Link { from, to } => Control::Exit { from: to, to: from },
            Control::Monitor {
                from,
                target,
                reference,
            } => Control::Down {
                target,
                to: from,
                reference,
            },
            Control::SpawnRequest { reference, .. } => {
                return self.spawn_refused(&reference, Atom::of(reason));
            }
            _ => return,
        };
        self.receive(reply, Some(Term::atom(reason)), None, work);
    }
}

impl From<Target> for tiebeam_wire::control::Target {
    fn from(target: Target) -> Self {
        match target {
            Target::Pid(pid) => Self::Pid(pid),
            Target::Name(name) => Self::Name(name),
        }
    }
}

impl From<tiebeam_wire::control::Target> for Target {
    fn from(target: tiebeam_wire::control::Target) -> Self {
        match target {
            tiebeam_wire::control::Target::Pid(pid) => Self::Pid(pid),
            tiebeam_wire::control::Target::Name(name) => Self::Name(name),
        }
    }
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
