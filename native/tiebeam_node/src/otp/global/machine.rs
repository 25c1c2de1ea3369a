//! The `global` state machine: events in, actions out. It uses no clock or socket, and all
//! randomness is seeded, so every run can be replayed.

use std::collections::{BTreeMap, BTreeSet};

use tiebeam_core::{Duration, Instant, Random};
use tiebeam_wire::{Atom, Pid, Term};

use super::locker::{Locker, LockerMessage};
use super::locks::Locks;
use super::messages::{
    LockId, Message, NameEntry, NameServerRequest, NodeVersion, VERSION, external_term, nodes_term,
};
use super::names::{Authority, Conflict, Names, Verdict};
use super::partition::{Loss, Rejoin, Reports};
use super::registrar::{Change, Outcome, Registrar};
use super::session::{Hello, Resolved, Session};
use crate::util::log::warn;

/// Maximum number of attempts to connect to a node in a merged partition, as in OTP's `global`.
/// Unlike OTP, this backs off between attempts, because an unreachable node may be about to connect
/// by itself.
const DIALS_MAX: u32 = 6;

/// Delay before the second dial. It doubles after each attempt.
const MIN_DIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_DIAL_BACKOFF: Duration = Duration::from_millis(1600);

/// Maximum number of pending `sync` calls. Further calls are refused.
const SYNCERS_MAX: usize = 10_000;

/// The state machine's configuration.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) node: Atom,
    pub(crate) name_server: Pid,
    pub(crate) locker: Pid,
    pub(crate) registrar: Pid,
    /// Whether this node joins the full mesh.
    pub(crate) connect_all: bool,
    pub(crate) prevent_overlapping_partitions: bool,
    /// Whether to try to rejoin a lost cluster.
    pub(crate) rejoin: bool,
    /// A number unique to this node instance.
    pub(crate) creation: i64,
    /// The seed of all random decisions.
    pub(crate) seed: u64,
}

/// The three `global` processes on a node. Locks belong to the process that requested them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Actor {
    NameServer,
    Locker,
    Registrar,
}

/// Identifies a monitor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Watch(pub(crate) u64);

/// Identifies an outgoing call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct CallId(pub(crate) u64);

/// Identifies an incoming request that awaits a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct RequestId(pub(crate) u64);

/// An input to the state machine.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Event {
    /// A visible node connected. Precedes all messages on that connection.
    NodeUp(Atom),
    /// A visible node disconnected. Follows all messages and monitor events from that connection.
    NodeDown(Atom),
    /// A message to the name server.
    Received(Message),
    /// A `lock_set` to the locker itself.
    LockerReceived(Message),
    /// A process called the name server.
    Request {
        request_id: RequestId,
        from: Pid,
        request: NameServerRequest,
    },
    /// The reply to an [`Action::Call`], or `None` if the node is down.
    Reply {
        from: Actor,
        call: CallId,
        reply: Option<Term>,
    },
    /// A monitored process exited or became unreachable.
    Down(Watch),
    /// The result of [`Action::Connect`].
    Connected { node: Atom, up: bool },
    /// The result of [`Action::Resolve`]: one verdict per conflict.
    Resolved {
        node: Atom,
        my_tag: i64,
        verdicts: Vec<Verdict>,
    },
    /// A local request to register or unregister a name.
    Change {
        request_id: RequestId,
        change: Change,
    },
    /// The node is about to close its connections.
    Stopping,
    /// The state machine's deadline has expired.
    Woke,
}

/// An effect for the driver to perform, in order.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    /// Sends a message to the name server of a node.
    Cast {
        from: Actor,
        node: Atom,
        message: Term,
        /// Whether to connect if necessary, queueing the message in the meantime.
        connect: bool,
    },
    /// Sends a message to a process.
    Send {
        from: Actor,
        to: Pid,
        message: Term,
    },
    /// Calls the name server of a node.
    Call {
        call: CallId,
        from: Actor,
        node: Atom,
        request: NameServerRequest,
        /// Whether to connect if necessary. A disconnected node has already released this node's
        /// locks.
        connect: bool,
    },
    /// Replies to [`Event::Request`].
    Reply {
        request_id: RequestId,
        reply: Term,
    },
    /// Replies to [`Event::Change`].
    Changed {
        request_id: RequestId,
        outcome: Outcome,
    },
    /// Monitors a process.
    Watch {
        watch: Watch,
        pid: Pid,
    },
    Unwatch {
        watch: Watch,
    },
    /// Connects to a node. [`Event::Connected`] reports the result.
    Connect {
        node: Atom,
    },
    /// Closes the connection to a node.
    Disconnect {
        node: Atom,
    },
    /// Runs the resolver for each conflict in turn, on the node of this partition's process.
    Resolve {
        node: Atom,
        my_tag: i64,
        conflicts: Vec<Conflict>,
    },
    /// A name was registered to this process, or unregistered.
    NameChanged {
        name: Term,
        pid: Option<Pid>,
    },
    /// A resource's requester and holders changed. `None` means that it was released.
    Locked {
        resource: Term,
        held: Option<(Term, Vec<(Pid, Watch)>)>,
    },
}

/// A pending `sync` call.
#[derive(Debug)]
struct Syncer {
    request_id: RequestId,
    nodes: BTreeSet<Atom>,
}

/// Attempts to connect to a node.
#[derive(Debug)]
pub(super) struct Dial {
    attempts: u32,
    /// The time of the next attempt, or `None` while one is in progress.
    retry_at: Option<Instant>,
}

/// `global` on one node.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(super) config: Settings,
    pub(super) now: Instant,
    pub(super) random: Random,
    pub(super) names: Names,
    pub(super) locks: Locks,
    /// The nodes that are part of this partition, with their protocol versions.
    pub(super) known: BTreeMap<Atom, i64>,
    /// The nodes that are known to have the same names.
    pub(super) synced: BTreeSet<Atom>,
    /// The nodes with a visible connection.
    pub(super) connected: BTreeSet<Atom>,
    pub(super) sessions: BTreeMap<Atom, Session>,
    /// Known nodes with which this node has completed a session.
    pub(super) merged: BTreeSet<Atom>,
    /// Known nodes that started a new session, because they do not know this node.
    pub(super) resyncing: BTreeSet<Atom>,
    /// Hellos that arrived before their session started.
    pub(super) early_hellos: BTreeMap<Atom, Hello>,
    /// Scheduled session restarts.
    pub(super) restarts: BTreeMap<Atom, Instant>,
    /// Removed nodes that are still connected.
    pub(super) removing: BTreeSet<Atom>,
    /// Nodes to send `in_sync` to once they are connected.
    pub(super) dialling: BTreeMap<Atom, Dial>,
    pub(super) reports: Reports,
    pub(super) rejoin: Rejoin,
    pub(super) locker: Locker,
    pub(super) registrar: Registrar,
    syncers: Vec<Syncer>,
    pub(super) last_tag: i64,
    last_watch: u64,
    last_call: u64,
    actions: Vec<Action>,
}

impl Machine {
    pub(crate) fn new(config: Settings) -> Self {
        let mut random = Random::from_seed(config.seed);
        // Tags start at a random number, so that messages for an earlier node instance do not
        // match.
        let last_tag = random.below(1 << 48) as i64;
        Self {
            now: Instant::from_millis(0),
            random,
            names: Names::default(),
            locks: Locks::default(),
            known: BTreeMap::new(),
            synced: BTreeSet::new(),
            connected: BTreeSet::new(),
            sessions: BTreeMap::new(),
            merged: BTreeSet::new(),
            resyncing: BTreeSet::new(),
            early_hellos: BTreeMap::new(),
            restarts: BTreeMap::new(),
            removing: BTreeSet::new(),
            dialling: BTreeMap::new(),
            reports: Reports::default(),
            rejoin: Rejoin::default(),
            locker: Locker::default(),
            registrar: Registrar::default(),
            syncers: Vec::new(),
            last_tag,
            last_watch: 0,
            last_call: 0,
            actions: Vec::new(),
            config,
        }
    }

    /// Handles an event and returns the resulting actions. `now` is monotonic.
    pub(crate) fn step(&mut self, now: Instant, event: Event) -> Vec<Action> {
        self.now = self.now.max(now);
        self.take(event);
        self.run_dials();
        self.run_restarts();
        self.run_rejoin();
        self.run_registrar();
        self.run_locker();
        std::mem::take(&mut self.actions)
    }

    /// Returns when the next [`Event::Woke`] is due. Waking early or late is safe.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.locker.deadline(),
            self.registrar.deadline(),
            self.rejoin.deadline(),
        ];
        let dials = self.dialling.values().filter_map(|dial| dial.retry_at);
        let restarts = self.restarts.values().copied();
        let deadlines = deadlines.into_iter().flatten();
        deadlines.chain(dials).chain(restarts).min()
    }

    /// Returns the number of queued local changes.
    pub(crate) fn waiting_changes(&self) -> usize {
        self.registrar.len()
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::NodeUp(node) => {
                self.connected.insert(node.clone());
                if self.dialling.remove(&node).is_some() {
                    self.send_in_sync(&node);
                }
                if self.config.connect_all {
                    self.start_session(&node);
                }
            }
            Event::NodeDown(node) => {
                self.connected.remove(&node);
                self.lose(&node, Loss::Disconnected);
            }
            Event::Received(message) => self.received(message),
            Event::LockerReceived(message) => {
                if let Message::LockSet {
                    locker, set, tag, ..
                } = message
                {
                    let my_tag = tag;
                    self.locker.enqueue(LockerMessage::LockSet {
                        locker,
                        set,
                        my_tag,
                    });
                }
            }
            Event::Request {
                request_id,
                from,
                request,
            } => match request {
                NameServerRequest::Sync(nodes) => self.sync(request_id, &from, nodes),
                request => {
                    let reply = self.serve(&from, &request);
                    self.act(Action::Reply { request_id, reply });
                }
            },
            Event::Reply { from, call, reply } => match from {
                Actor::Locker => self.locker.on_reply(self.now, call, reply),
                Actor::Registrar => self.registrar.on_reply(call, reply),
                // The name server makes no calls.
                Actor::NameServer => {}
            },
            Event::Down(watch) => {
                self.lock_down(watch);
                self.name_down(watch);
            }
            Event::Connected { node, up } => self.dialled(node, up),
            Event::Resolved {
                node,
                my_tag,
                verdicts,
            } => self.verdicts(&node, my_tag, &verdicts),
            Event::Change { request_id, change } => self.change(request_id, change),
            Event::Stopping => {
                // Peers must not mistake the connections closing one by one for a netsplit.
                self.config.connect_all = false;
                self.config.prevent_overlapping_partitions = false;
                self.config.rejoin = false;
                self.rejoin = Rejoin::default();
            }
            Event::Woke => {}
        }
    }

    fn received(&mut self, message: Message) {
        match message {
            Message::InitConnect {
                version,
                tag,
                node,
                locker,
            } => self.hello(Hello {
                version,
                tag,
                node,
                locker,
            }),
            // The peer's "his tag" is the tag of this side.
            Message::InitConnectAck {
                node,
                peer_tag,
                my_tag,
            } => self.acknowledged(&node, &peer_tag, my_tag),
            Message::CancelConnect { node, peer_tag } => self.cancelled(&node, &peer_tag),
            Message::LockSet {
                locker, set, tag, ..
            } => {
                let session = self.sessions.get(&locker.node);
                let tags = (tag, session.map(|session| Term::from(session.my_tag)));
                let my_tag = match tags {
                    (Some(tag), Some(current)) if tag == current => Some(tag),
                    (Some(_), _) => return,
                    (None, _) => None,
                };
                self.locker.enqueue(LockerMessage::LockSet {
                    locker,
                    set,
                    my_tag,
                });
            }
            Message::Exchange { node, names, tag } => self.exchanged(&node, names, tag),
            Message::Resolved {
                node,
                ops,
                known,
                external,
                tag,
            } => {
                let resolved = Resolved {
                    ops,
                    known,
                    external,
                };
                self.resolved(&node, resolved, tag);
            }
            Message::NewNodes(new) => self.new_nodes(new),
            Message::InSync { node } => self.in_sync(&node),
            Message::LostConnection {
                reporter,
                creation,
                operation,
                lost,
            } => self.reported_lost(reporter, creation, operation, lost),
            Message::RemoveConnection { node } => self.removed_by(&node),
        }
    }

    /// Replies to a call immediately, because the caller waits without a timeout.
    pub(super) fn serve(&mut self, from: &Pid, request: &NameServerRequest) -> Term {
        match request {
            NameServerRequest::SetLock(id) => Term::from(self.set_lock(id, from)),
            NameServerRequest::DelLock(id) => {
                self.del_lock(id, from);
                Term::from(true)
            }
            NameServerRequest::Register(entry) => self.serve_register(from, entry, None),
            NameServerRequest::RegisterExternal(entry, node) => {
                self.serve_register(from, entry, Some(node))
            }
            NameServerRequest::Unregister(name) => {
                self.remove_name(name);
                Term::atom("ok")
            }
            NameServerRequest::GetKnown => nodes_term(&self.known_list(), false),
            NameServerRequest::GetSynced => {
                Term::List(self.synced.iter().cloned().map(Term::from).collect())
            }
            // `sync` replies to this request later. Nodes do not send it to each other.
            NameServerRequest::Sync(_) => Term::atom("ok"),
            NameServerRequest::GetProtocolVersion => Term::from(VERSION),
            NameServerRequest::GetNamesExternal => external_term(self.names.external()),
        }
    }

    fn serve_register(&mut self, from: &Pid, entry: &NameEntry, external: Option<&Atom>) -> Term {
        let authority = Authority::Caller(from.clone());
        self.insert_name(entry.clone(), external.cloned(), &authority);
        Term::atom("yes")
    }

    // ---- nodes in sync

    /// Replies once the name table is synchronized with all connected nodes in `nodes`.
    fn sync(&mut self, request_id: RequestId, from: &Pid, nodes: Vec<Atom>) {
        // A local request lists only connected nodes, although their [`Event::NodeUp`] may still be
        // queued. Other callers may list any node.
        let is_own = *from == self.config.name_server;
        let mut nodes: BTreeSet<Atom> = nodes.into_iter().collect();
        nodes.retain(|node| {
            (is_own || self.connected.contains(node)) && !self.synced.contains(node)
        });
        if self.syncers.len() >= SYNCERS_MAX {
            let reply = Term::tuple([Term::atom("error"), Term::atom("system_limit")]);
            return self.act(Action::Reply { request_id, reply });
        }
        self.syncers.push(Syncer { request_id, nodes });
        self.reply_to_syncers();
    }

    pub(super) fn now_synced(&mut self, node: &Atom) {
        self.synced.insert(node.clone());
        self.remove_from_syncers(node);
    }

    /// Stops pending `sync` calls from waiting for a node that is now synchronized or down.
    pub(super) fn remove_from_syncers(&mut self, node: &Atom) {
        for syncer in &mut self.syncers {
            syncer.nodes.remove(node);
        }
        self.reply_to_syncers();
    }

    fn reply_to_syncers(&mut self) {
        let (done, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.syncers)
            .into_iter()
            .partition(|syncer| syncer.nodes.is_empty());
        self.syncers = waiting;
        for Syncer { request_id, .. } in done {
            let reply = Term::atom("ok");
            self.act(Action::Reply { request_id, reply });
        }
    }

    /// Sends `in_sync` to a node in a merged partition, connecting first if necessary.
    pub(super) fn sync_with(&mut self, node: &Atom) {
        if self.connected.contains(node) {
            return self.send_in_sync(node);
        }
        if !self.dialling.contains_key(node) {
            self.dial(node, 1);
        }
    }

    fn dial(&mut self, node: &Atom, attempts: u32) {
        let retry_at = None;
        self.dialling
            .insert(node.clone(), Dial { attempts, retry_at });
        self.act(Action::Connect { node: node.clone() });
    }

    fn dialled(&mut self, node: Atom, up: bool) {
        let Some(dial) = self.dialling.get_mut(&node) else {
            return;
        };
        if up {
            self.dialling.remove(&node);
            self.send_in_sync(&node);
        } else if dial.attempts < DIALS_MAX {
            let delay = MIN_DIAL_BACKOFF.doubled(dial.attempts - 1, MAX_DIAL_BACKOFF);
            dial.retry_at = Some(self.now + delay);
        } else {
            // The node went down after the merge. No other node will report that.
            warn!(%node, "'global' failed to connect to a node in a merged partition");
            self.lose(&node, Loss::Disconnected);
        }
    }

    fn run_dials(&mut self) {
        let due = |dial: &Dial| dial.retry_at.is_some_and(|retry_at| retry_at <= self.now);
        let due: Vec<(Atom, u32)> = self
            .dialling
            .iter()
            .filter(|(_, dial)| due(dial))
            .map(|(node, dial)| (node.clone(), dial.attempts + 1))
            .collect();
        for (node, attempts) in due {
            self.dial(&node, attempts);
        }
    }

    fn send_in_sync(&mut self, node: &Atom) {
        let message = Message::InSync {
            node: self.config.node.clone(),
        };
        self.send(Actor::NameServer, node, message);
    }

    // ---- helpers for the other modules

    pub(super) fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    pub(super) fn pid(&self, actor: Actor) -> &Pid {
        match actor {
            Actor::NameServer => &self.config.name_server,
            Actor::Locker => &self.config.locker,
            Actor::Registrar => &self.config.registrar,
        }
    }

    pub(super) fn known_list(&self) -> Vec<NodeVersion> {
        self.known
            .iter()
            .map(|(node, version)| (node.clone(), *version))
            .collect()
    }

    /// Sends to a name server, connecting if necessary.
    pub(super) fn send(&mut self, from: Actor, node: &Atom, message: Message) {
        self.send_as(from, node, message, VERSION);
    }

    /// Like `send`, encoded for this protocol version.
    pub(super) fn send_as(&mut self, from: Actor, node: &Atom, message: Message, version: i64) {
        self.act(Action::Cast {
            from,
            node: node.clone(),
            message: message.to_term(version),
            connect: true,
        });
    }

    /// Sends to a name server, if it is connected.
    pub(super) fn send_connected(&mut self, node: &Atom, message: Message) {
        self.act(Action::Cast {
            from: Actor::NameServer,
            node: node.clone(),
            message: message.to_term(VERSION),
            connect: false,
        });
    }

    pub(super) fn watch(&mut self, pid: &Pid) -> Watch {
        self.last_watch += 1;
        let watch = Watch(self.last_watch);
        self.act(Action::Watch {
            watch,
            pid: pid.clone(),
        });
        watch
    }

    pub(super) fn next_call(&mut self) -> CallId {
        self.last_call += 1;
        CallId(self.last_call)
    }
}

impl LockId {
    /// Returns the id of a lock with one process as its requester.
    pub(crate) fn new(resource: Term, requester: &Pid) -> Self {
        Self {
            resource,
            requester: Term::from(requester),
        }
    }
}

#[cfg(test)]
mod tests;
