//! Drives the state machine. A single task runs all three `global` processes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tiebeam_core::Instant;
use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Reference, Term};
use tokio::sync::{mpsc, oneshot};

use super::handle::{HandleRequest, Shared};
use super::machine::{Action, Actor, CallId, Event, Machine, RequestId, Settings, Watch};
use super::messages::{Message, NameServerRequest};
use super::names::{Conflict, Verdict};
use super::registrar::Outcome;
use super::{Options, functions, resolver};
use crate::node::connection::Urgency;
use crate::node::error::{SendError, SpawnError};
use crate::node::process::{Destination, Process, ReplyTo, Signal};
use crate::node::{Node, NodeEvent, WeakNode};
use crate::util::log::{debug, error, warn};

/// The registered name of the name server.
pub(super) const NAME: &str = "global_name_server";

/// Maximum number of local changes queued in the state machine. Further changes wait in the request
/// channel, which applies backpressure to callers when full.
const CHANGES_MAX: usize = 1024;

/// Timeout for a conflict resolver. Shorter than the timeout of the peer's locker.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which the supervisor checks the driver. Name server calls have no timeout, so if
/// messages are queued and the driver makes no progress for two intervals, the supervisor kills it
/// to unblock its peers. That drops all connections, so CPU starvation alone must not trigger it.
/// One minute matches the timeout of other nodes' lockers.
const WATCHDOG_INTERVAL: Duration = Duration::from_secs(30);

/// Minimum extended creation in this node's lost connection reports. As on the BEAM, it has 60
/// bits, with the node's creation in the lower half.
const CREATION_BASE: i64 = 1 << 59;

/// Starts the service. It accepts messages by the time this returns.
pub(crate) fn start(node: &Node, options: Options) -> Arc<Shared> {
    let (shared, requests) = Shared::new();
    let shared = Arc::new(shared);
    resolver::export(node);
    functions::export(node);
    let requests = Arc::new(tokio::sync::Mutex::new(requests));
    match Driver::start(node, options, &shared, &requests) {
        Ok(exited) => {
            let supervisor = Supervisor {
                node: node.downgrade(),
                options,
                shared: Arc::clone(&shared),
                requests,
            };
            tokio::spawn(supervisor.run(exited));
        }
        Err(error) => error!("failed to start global: {error}"),
    }
    shared
}

type Requests = Arc<tokio::sync::Mutex<mpsc::Receiver<HandleRequest>>>;

/// Restarts the service if it exits while the node is running.
struct Supervisor {
    node: WeakNode,
    options: Options,
    shared: Arc<Shared>,
    requests: Requests,
}

impl Supervisor {
    async fn run(self, mut exited: oneshot::Receiver<()>) {
        loop {
            self.watch(&mut exited).await;
            let Some(node) = self.node.upgrade() else {
                return;
            };
            if node.router().is_stopping() {
                return;
            }
            error!(
                "global exited on this node; disconnecting from all peers to unblock them, then \
                 restarting it"
            );
            for connection in node.router().connections() {
                if connection.visible {
                    connection.close(crate::node::connection::Reason::Disconnect);
                    connection.terminated().await;
                }
            }
            self.shared.clear();
            match Driver::start(&node, self.options, &self.shared, &self.requests) {
                Ok(next) => exited = next,
                Err(error) => return error!("failed to restart global: {error}"),
            }
        }
    }

    /// Waits for the driver to exit, and kills it if it stalls.
    async fn watch(&self, exited: &mut oneshot::Receiver<()>) {
        let mut stuck = 0;
        let mut steps = 0;
        loop {
            // The driver holds the sender until it is dropped.
            if tokio::time::timeout(WATCHDOG_INTERVAL, &mut *exited)
                .await
                .is_ok()
            {
                return;
            }
            let Some(node) = self.node.upgrade() else {
                return;
            };
            let Some(process) = node.router().whereis(&Atom::of(NAME)) else {
                continue;
            };
            let now = self.shared.steps.load(Ordering::Relaxed);
            let idle = process.mailbox.len() == 0 || now != steps;
            stuck = if idle { 0 } else { stuck + 1 };
            steps = now;
            if stuck == 2 {
                error!("global is stuck on this node");
                node.router().exit(&process, Term::atom("kill"));
            }
        }
    }
}

/// A caller awaiting a reply from the state machine.
enum Waiting {
    Caller(ReplyTo),
    Change(oneshot::Sender<Outcome>),
    Sync(oneshot::Sender<()>),
}

struct Driver {
    node: Node,
    shared: Arc<Shared>,
    machine: Machine,
    origin: tokio::time::Instant,
    name_server: Process,
    locker: Process,
    registrar: Process,
    /// Outgoing calls, by the reference that serves as both monitor and tag.
    calls: HashMap<Reference, (Actor, CallId)>,
    watches: HashMap<Watch, Reference>,
    watched: HashMap<Reference, Watch>,
    waiting: HashMap<RequestId, Waiting>,
    last_request_id: u64,
    /// The events from tasks that the driver has spawned.
    task_events: mpsc::UnboundedReceiver<Event>,
    task_events_tx: mpsc::UnboundedSender<Event>,
    stopping: bool,
}

/// An input to the driver loop.
enum Input {
    Signal(Actor, Option<Signal>),
    Event(Event),
    Request(HandleRequest),
    Woke,
}

impl Driver {
    /// Spawns the driver task. The receiver completes when it exits for any reason.
    fn start(
        node: &Node,
        options: Options,
        shared: &Arc<Shared>,
        requests: &Requests,
    ) -> Result<oneshot::Receiver<()>, SpawnError> {
        let name_server = node.spawn(NAME)?;
        let locker = node.spawn_anonymous()?;
        let registrar = node.spawn_anonymous()?;
        for process in [&name_server, &locker, &registrar] {
            // Only a local `kill` can terminate these processes.
            process.trap_exit(true);
            process.guard();
        }
        name_server.monitor_nodes();
        let extension = i64::from(rand::random::<u32>() & 0x07ff_ffff) << 32;
        let machine = Machine::new(Settings {
            node: node.name().clone(),
            name_server: name_server.pid().clone(),
            locker: locker.pid().clone(),
            registrar: registrar.pid().clone(),
            connect_all: options.connect_all,
            prevent_overlapping_partitions: options.prevent_overlapping_partitions,
            rejoin: options.rejoin,
            creation: CREATION_BASE + extension + i64::from(node.creation()),
            seed: rand::random(),
        });
        let (task_events_tx, task_events) = mpsc::unbounded_channel();
        let (shared, requests) = (Arc::clone(shared), Arc::clone(requests));
        let (alive, exited) = oneshot::channel::<()>();
        let node = node.clone();
        node.clone().serve(name_server, |name_server| {
            let driver = Self {
                node,
                shared,
                machine,
                origin: tokio::time::Instant::now(),
                name_server,
                locker,
                registrar,
                calls: HashMap::new(),
                watches: HashMap::new(),
                watched: HashMap::new(),
                waiting: HashMap::new(),
                last_request_id: 0,
                task_events,
                task_events_tx,
                stopping: false,
            };
            async move {
                let _alive = alive;
                driver.run(requests).await;
                Ok(())
            }
        });
        Ok(exited)
    }

    async fn run(mut self, requests: Requests) {
        // The lock is free, because the previous driver has exited.
        let mut requests = requests.lock_owned().await;
        for node in self.node.nodes() {
            self.step(Event::NodeUp(node));
        }
        loop {
            let deadline = self.machine.deadline();
            let wake = async {
                match deadline {
                    Some(at) => {
                        let at = self.origin + Duration::from_micros(at.as_micros());
                        tokio::time::sleep_until(at).await;
                    }
                    None => std::future::pending().await,
                }
            };
            let has_capacity = self.machine.waiting_changes() < CHANGES_MAX;
            let input = tokio::select! {
                signal = self.name_server.recv() => Input::Signal(Actor::NameServer, signal),
                signal = self.locker.recv() => Input::Signal(Actor::Locker, signal),
                signal = self.registrar.recv() => Input::Signal(Actor::Registrar, signal),
                Some(event) = self.task_events.recv() => Input::Event(event),
                Some(request) = requests.recv(), if has_capacity => Input::Request(request),
                () = wake => Input::Woke,
            };
            let event = match input {
                // One of the three processes was killed, and `global` does not work without it.
                Input::Signal(_, None) => return,
                Input::Signal(actor, Some(signal)) => self.event(actor, signal),
                Input::Event(event) => Some(event),
                Input::Request(request) => Some(self.handle_request(request)),
                Input::Woke => Some(Event::Woke),
            };
            if let Some(event) = event {
                self.step(event);
            }
        }
    }

    fn step(&mut self, event: Event) {
        if !self.stopping && self.node.router().is_stopping() {
            self.stopping = true;
            self.step(Event::Stopping);
        }
        let now = Instant::from_micros(self.origin.elapsed().as_micros() as u64);
        for action in self.machine.step(now, event) {
            self.act(action);
        }
        self.shared.steps.fetch_add(1, Ordering::Relaxed);
    }

    fn add_waiting(&mut self, waiting: Waiting) -> RequestId {
        self.last_request_id += 1;
        let request_id = RequestId(self.last_request_id);
        self.waiting.insert(request_id, waiting);
        request_id
    }

    fn handle_request(&mut self, request: HandleRequest) -> Event {
        match request {
            HandleRequest::Change(change, done) => {
                let request_id = self.add_waiting(Waiting::Change(done));
                Event::Change { request_id, change }
            }
            HandleRequest::Sync(done) => Event::Request {
                request_id: self.add_waiting(Waiting::Sync(done)),
                from: self.name_server.pid().clone(),
                request: NameServerRequest::Sync(self.node.nodes()),
            },
        }
    }

    fn event(&mut self, actor: Actor, signal: Signal) -> Option<Event> {
        match signal {
            Signal::Node(NodeEvent::Up {
                node,
                visible: true,
            }) => Some(Event::NodeUp(node)),
            Signal::Node(NodeEvent::Down {
                node,
                visible: true,
                ..
            }) => Some(Event::NodeDown(node)),
            Signal::Down { reference, .. } => {
                if let Some((from, call)) = self.calls.remove(&reference) {
                    let reply = None;
                    return Some(Event::Reply { from, call, reply });
                }
                let watch = self.watched.remove(&reference)?;
                self.watches.remove(&watch);
                Some(Event::Down(watch))
            }
            Signal::Call(call) => {
                let (request, reply_to) = call.into_parts();
                if actor != Actor::NameServer {
                    return None;
                }
                let from = reply_to.pid().clone();
                match NameServerRequest::from_term(request) {
                    Ok(request) => Some(Event::Request {
                        request_id: self.add_waiting(Waiting::Caller(reply_to)),
                        from,
                        request,
                    }),
                    Err(malformed) => {
                        warn!(?from, "unexpected call to {NAME}: {malformed}");
                        self.reply(reply_to, crate::otp::notsup());
                        None
                    }
                }
            }
            Signal::Cast(cast) if actor == Actor::NameServer => match Message::from_cast(cast) {
                Ok(message) => message.map(Event::Received),
                Err(malformed) => {
                    warn!("unexpected cast to {NAME}: {malformed}");
                    None
                }
            },
            Signal::Message(message) => self.message(actor, message),
            _ => None,
        }
    }

    fn message(&mut self, actor: Actor, message: Term) -> Option<Event> {
        // {Tag, Reply}
        if let Some([Term::Reference(tag), _]) = message.as_tuple() {
            let (from, call) = self.calls.remove(tag)?;
            self.process(from).demonitor(tag);
            let Term::Tuple(mut elements) = message else {
                return None;
            };
            let reply = elements.pop();
            return Some(Event::Reply { from, call, reply });
        }
        match (actor, Message::from_plain(message)) {
            (Actor::NameServer, Ok(message)) => Some(Event::Received(message)),
            (Actor::Locker, Ok(message)) => Some(Event::LockerReceived(message)),
            (Actor::Registrar, Ok(_)) => None,
            (_, Err(malformed)) => {
                debug!(?actor, "unexpected message: {malformed}");
                None
            }
        }
    }

    fn process(&self, actor: Actor) -> &Process {
        match actor {
            Actor::NameServer => &self.name_server,
            Actor::Locker => &self.locker,
            Actor::Registrar => &self.registrar,
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Cast {
                from,
                node,
                message,
                connect,
            } => self.send_to_name_server(from, node, message, connect),
            Action::Send { from, to, message } => self.send(from, to, message),
            Action::Call {
                call,
                from,
                node,
                request,
                connect,
            } => self.call(call, from, node, &request, connect),
            Action::Reply { request_id, reply } => match self.waiting.remove(&request_id) {
                Some(Waiting::Caller(reply_to)) => self.reply(reply_to, reply),
                Some(Waiting::Sync(done)) if reply.is_atom("ok") => drop(done.send(())),
                // There are too many waiters. Dropping the sender fails this one.
                Some(Waiting::Sync(_)) => {}
                Some(Waiting::Change(_)) | None => {}
            },
            Action::Changed {
                request_id,
                outcome,
            } => {
                if let Some(Waiting::Change(done)) = self.waiting.remove(&request_id) {
                    // The change is applied even if the caller stopped waiting.
                    drop(done.send(outcome));
                }
            }
            Action::Watch { watch, pid } => {
                let reference = self.name_server.monitor(&pid);
                self.watches.insert(watch, reference.clone());
                self.watched.insert(reference, watch);
            }
            Action::Unwatch { watch } => {
                if let Some(reference) = self.watches.remove(&watch) {
                    self.watched.remove(&reference);
                    self.name_server.demonitor(&reference);
                }
            }
            Action::Connect { node } => {
                let (own, task_events_tx) = (self.node.clone(), self.task_events_tx.clone());
                tokio::spawn(async move {
                    let result = own.connect(node.as_str()).await;
                    if let Err(error) = &result {
                        debug!(%node, "global failed to connect: {error}");
                    }
                    let up = result.is_ok();
                    // The driver may have exited in the meantime.
                    drop(task_events_tx.send(Event::Connected { node, up }));
                });
            }
            Action::Disconnect { node } => {
                self.node.disconnect(node.as_str());
            }
            Action::Resolve {
                node,
                my_tag,
                conflicts,
            } => {
                let (own, task_events_tx) = (self.node.clone(), self.task_events_tx.clone());
                tokio::spawn(async move {
                    let verdicts = resolve_all(&own, conflicts).await;
                    drop(task_events_tx.send(Event::Resolved {
                        node,
                        my_tag,
                        verdicts,
                    }));
                });
            }
            Action::NameChanged { name, pid } => self.shared.set_name(name, pid),
            Action::Locked { resource, held } => {
                let held = held.map(|(requester, holders)| {
                    let holders = holders.into_iter();
                    let holders =
                        holders.map(|(pid, watch)| (pid, self.watches.get(&watch).cloned()));
                    (requester, holders.collect())
                });
                self.shared.set_lock(resource, held);
            }
        }
    }

    fn send_to_name_server(&self, from: Actor, node: Atom, message: Term, connect: bool) {
        let name = Atom::of(NAME);
        if connect {
            return self.send(from, (name, node), message);
        }
        let (router, sender) = (self.node.router(), self.process(from).pid());
        let from = sender.clone();
        router.route_if_connected(sender, node, Control::RegSend { from, name }, Some(message));
    }

    fn send(&self, from: Actor, to: impl Into<Destination>, message: Term) {
        let (router, entry) = (self.node.router(), self.process(from).entry());
        // The peer's name server waits for each of these messages, so a merely slow connection must
        // not refuse them.
        let result = router.send_as(entry, &entry.pid, to.into(), message, Urgency::Required);
        self.sent(result);
    }

    fn reply(&self, reply_to: ReplyTo, reply: Term) {
        let result = reply_to.reply_term(reply);
        self.sent(result);
    }

    /// Disconnects a peer after a failed send, because its name server may be waiting for that
    /// message.
    fn sent(&self, result: Result<(), SendError>) {
        match result {
            Ok(()) | Err(SendError::Stopping) => {}
            Err(SendError::Busy { node, queued }) => {
                warn!(%node, queued, "global failed to send to a busy peer, disconnecting it");
                self.node.disconnect(node.as_str());
            }
            Err(error) => warn!("global: {error}"),
        }
    }

    fn call(
        &mut self,
        call: CallId,
        from: Actor,
        node: Atom,
        request: &NameServerRequest,
        connect: bool,
    ) {
        let (router, entry) = (self.node.router(), self.process(from).entry());
        let server = Destination::from((Atom::of(NAME), node.clone()));
        let reference = match connect {
            true => router.monitor(entry, server),
            false => router.monitor_if_connected(entry, server),
        };
        self.calls.insert(reference.clone(), (from, call));
        let caller = Term::from(self.process(from).pid());
        let message = Term::tuple([
            Term::atom("$gen_call"),
            Term::tuple([caller, Term::from(&reference)]),
            request.to_term(),
        ]);
        self.send_to_name_server(from, node, message, connect);
    }
}

/// Resolves conflicts sequentially, as OTP's `global` does, because a resolver may register names.
async fn resolve_all(node: &Node, conflicts: Vec<Conflict>) -> Vec<Verdict> {
    let mut verdicts = Vec::with_capacity(conflicts.len());
    for Conflict { theirs, ours } in conflicts {
        let args = vec![
            ours.method,
            ours.name.clone(),
            Term::from(theirs.pid),
            Term::from(&ours.pid),
        ];
        let owner = ours.pid.node.as_str();
        let reply = node
            .rpc(owner, "global", "resolve_it", args, RESOLVE_TIMEOUT)
            .await;
        verdicts.push(match reply {
            Ok(value) => Verdict::Replied(value),
            Err(error) => {
                warn!(name = %ours.name, "failed to resolve a name conflict on {owner}: {error}");
                Verdict::Failed
            }
        });
    }
    verdicts
}

#[cfg(test)]
mod tests;
