//! The process of an outbox: executes the actions of the core's state machine.

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tiebeam_core::delivery::{self, Action, Event, Id, Parcel, Rejection};
use tiebeam_core::{Kind, NodeName, Status};
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::wire::{self, Offered, Reply};
use super::{Enqueue, Leave, OutboxError, Outboxes, Target, known};
use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::table::Table;
use crate::cluster::registry::{Groups, Registry};
use crate::node::error::{CallError, SendError};
use crate::node::process::{Call, Destination, Process, Signal};
use crate::util::excerpt::Excerpt;
use crate::util::log::{error, warn};
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;
use crate::util::time::{core_duration, core_instant, deadline_in};

struct StoredMessage {
    target: Target,
    message: Term,
}

/// What a call was made for.
#[derive(Clone, Copy)]
enum Purpose {
    Copy { copy: u64, message: u64 },
    Offer(u64),
}

pub(super) struct Driver {
    cluster: ClusterHandle,
    outboxes: Arc<Outboxes>,
    rules: delivery::Outbox<Target, Pid>,
    /// Time origin of the state machine.
    origin: Instant,
    messages: BTreeMap<u64, StoredMessage>,
    calls: JoinSet<(Purpose, Result<Term, CallError>)>,
    /// The call of each in-flight copy.
    copies: HashMap<u64, AbortHandle>,
    pending: watch::Sender<usize>,
    warnings: LogThrottle,
    /// The leaves that wait for this outbox.
    leaves: Vec<oneshot::Sender<()>>,
    /// The registry of the membership that this node last left. A rejoin replaces it.
    left: Option<Arc<Table>>,
    /// Whether the node is shutting down, so that messages are refused.
    is_closed: bool,
}

impl Driver {
    pub(super) fn new(cluster: ClusterHandle, pending: watch::Sender<usize>) -> Self {
        Self {
            outboxes: cluster.node().extension(),
            cluster,
            rules: delivery::Outbox::new(rand::random()),
            origin: Instant::now(),
            messages: BTreeMap::new(),
            calls: JoinSet::new(),
            copies: HashMap::new(),
            pending,
            warnings: LogThrottle::default(),
            leaves: Vec::new(),
            left: None,
            is_closed: false,
        }
    }

    /// Runs until the node stops. Unless it `adopts` the peers' messages, it also exits once it is
    /// empty and has no handles.
    pub(super) async fn run(
        driver: Arc<Mutex<Self>>,
        mut process: Process,
        adopts: bool,
        mut wakeups: mpsc::Receiver<()>,
        mut leaves: mpsc::Receiver<Leave>,
    ) -> Result<(), Term> {
        let mut has_handles = true;
        while adopts || has_handles || !driver.lock().rules.is_empty() {
            let due = driver.lock().deadline();
            let called = poll_fn(|context| driver.lock().calls.poll_join_next(context));
            tokio::select! {
                wakeup = wakeups.recv(), if has_handles => match wakeup {
                    Some(()) => driver.lock().step(Event::Woke),
                    None => has_handles = false,
                },
                Some(leave) = leaves.recv() => driver.lock().leave(leave),
                signal = process.recv() => match signal {
                    Some(Signal::Call(call)) => driver.lock().adopt(call),
                    Some(_) => {}
                    None => break,
                },
                // An error means that the call was abandoned.
                Some(called) = called => if let Ok((purpose, result)) = called {
                    driver.lock().on_reply(purpose, result);
                },
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    driver.lock().step(Event::Woke);
                }
            }
        }
        Ok(())
    }

    fn deadline(&self) -> Option<Instant> {
        let due = self.rules.deadline()?;
        Some(self.origin + Duration::from_micros(due.as_micros()))
    }

    fn now(&self) -> tiebeam_core::Instant {
        core_instant(self.origin.elapsed())
    }

    /// Keeps a message. The caller must then wake the driver.
    pub(super) fn enqueue(&mut self, request: Enqueue) -> Result<(), OutboxError> {
        let Enqueue {
            target,
            copies,
            message,
            bytes,
            retention,
        } = request;
        if self.is_closed {
            return Err(OutboxError::Ended);
        }
        let now = self.now();
        let time = retention.map(core_duration);
        let key = match target {
            Target::Name(_) => self.rules.keep_ordered(now, target.clone(), bytes, time),
            Target::Group(_) => self.rules.keep(now, target.clone(), copies, bytes, time),
        };
        let key = key.map(|key| self.messages.insert(key, StoredMessage { target, message }));
        self.pending.send_replace(self.messages.len());
        key.map(drop).map_err(|rejection| match rejection {
            Rejection::Full(_) => OutboxError::Full,
            Rejection::TooLong { bytes } => OutboxError::TooLong { bytes },
        })
    }

    fn leave(&mut self, leave: Leave) {
        self.cluster = leave.cluster;
        self.is_closed = self.outboxes.is_closing.load(Ordering::Relaxed);
        self.leaves.push(leave.done);
        self.step(Event::Stop(self.cluster.stop_plan()));
    }

    fn adopt(&mut self, call: Call) {
        let table = known(&self.cluster).table;
        let has_left = self.left.as_ref().is_some_and(|it| Arc::ptr_eq(it, &table));
        let is_draining = self.cluster.node().is_draining();
        let offer = wire::read_offer(call.request()).filter(|(is_continued, _)| {
            !has_left && (*is_continued || !is_draining) && self.rules.accepts(*is_continued)
        });
        let count = offer.map(|(_, offer)| offer.map_while(|it| self.adopt_one(it)).count());
        // An error means that the peer is gone.
        let _ = call.reply_term(wire::taken(count));
        self.step(Event::Woke);
    }

    fn adopt_one(&mut self, offered: Offered) -> Option<()> {
        let Offered {
            target,
            message,
            parcel,
        } = offered;
        let bytes = tiebeam_wire::value::to_vec(&message).ok()?.len();
        let ordered = matches!(target, Target::Name(_));
        let key = self
            .rules
            .adopt(self.now(), target.clone(), ordered, bytes, parcel);
        self.messages
            .insert(key.ok()?, StoredMessage { target, message });
        Some(())
    }

    fn on_reply(&mut self, purpose: Purpose, result: Result<Term, CallError>) {
        let event = match purpose {
            Purpose::Copy { copy, message } => {
                self.cancel(copy);
                result.map_or(Event::Failed(copy), |it| {
                    self.on_receipt(copy, message, &it)
                })
            }
            Purpose::Offer(offer) => {
                let count = match result {
                    Ok(reply) => wire::read_taken(&reply),
                    Err(CallError::Send(SendError::Busy { .. })) => Some(0),
                    Err(_) => None,
                };
                Event::Taken { offer, count }
            }
        };
        self.step(event);
    }

    fn on_receipt(&mut self, copy: u64, message: u64, reply: &Term) -> Event<Target, Pid> {
        let Some(StoredMessage { target, .. }) = self.messages.get(&message) else {
            return Event::Answered(copy);
        };
        let node = self.cluster.node().name();
        let event = match Reply::of(reply) {
            Reply::Handled => return Event::Answered(copy),
            Reply::Rejected => {
                self.outboxes.dropped.fetch_add(1, Ordering::Relaxed);
                warn!(%node, "{target} rejected a message: {:?}", Excerpt(reply));
                return Event::Answered(copy);
            }
            Reply::Error => Event::Declined(copy),
            Reply::Unknown => Event::Failed(copy),
        };
        if self.warnings.is_due("retry") {
            warn!(
                %node,
                "retrying a message to {target}, which replied {:?}; reply ok to acknowledge it, \
                 or {{reject, Reason}} to drop it",
                Excerpt(reply)
            );
        }
        event
    }

    fn step(&mut self, event: Event<Target, Pid>) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            let mut actions = Vec::new();
            self.rules.step(self.now(), event, &mut actions);
            events.extend(actions.into_iter().filter_map(|it| self.perform(it)));
        }
        self.pending.send_replace(self.messages.len());
    }

    /// Performs an action, and returns its result if that is known immediately.
    fn perform(&mut self, action: Action<Target, Pid>) -> Option<Event<Target, Pid>> {
        match action {
            Action::Look(target) => {
                let receivers = self.receivers(&target);
                return Some(Event::Found { target, receivers });
            }
            Action::Send {
                copy,
                message,
                receiver,
                id,
            } => self.send(copy, message, receiver, &id),
            Action::Cancel(copy) => self.cancel(copy),
            Action::Forget { message, loss } => {
                let target = self.messages.remove(&message)?.target;
                if let Some(loss) = loss {
                    self.outboxes.dropped.fetch_add(1, Ordering::Relaxed);
                    let node = self.cluster.node().name();
                    error!(%node, "failed to deliver a message to {target}: {loss}");
                }
            }
            Action::Overdue { message, age } => {
                let target = &self.messages.get(&message)?.target;
                let seconds = age.as_micros() / 1_000_000;
                warn!(
                    node = %self.cluster.node().name(),
                    "a message to {target} has waited for {seconds} s, and the outbox holds {}",
                    self.messages.len()
                );
            }
            Action::FindPeers => return Some(Event::Peers(self.peers())),
            Action::Offer {
                offer,
                peer,
                is_continued,
                parcels,
            } => {
                self.offer(offer, &peer, is_continued, parcels);
            }
            Action::Stalled(total) => self.cluster.stop_stalled(total),
            Action::Stopped => {
                if self.is_closed {
                    self.report_loss();
                }
                self.left = Some(known(&self.cluster).table);
                self.leaves.clear();
            }
        }
        None
    }

    /// Returns only receivers on connected nodes. A call to any other would wait for a dial.
    fn receivers(&self, target: &Target) -> Vec<Pid> {
        let pids = match target {
            Target::Name(name) => {
                let pid = Registry::new(known(&self.cluster)).whereis(name.clone());
                pid.into_iter().collect()
            }
            Target::Group(group) => {
                let members = Groups::new(known(&self.cluster)).members(group.clone());
                members.into_iter().map(|member| member.pid).collect()
            }
        };
        let node = self.cluster.node();
        let connected = self.connected();
        let is_reachable = |pid: &Pid| pid.node == *node.name() || connected.contains(&pid.node);
        Vec::into_iter(pids).filter(is_reachable).collect()
    }

    fn peers(&self) -> Vec<NodeName> {
        let connected = self.connected();
        let members = self.cluster.members();
        let peers = members.iter().filter(|member| {
            member.status == Status::Alive
                && member.kind != Kind::Plain
                && connected
                    .iter()
                    .any(|node| node.as_str() == member.node.as_str())
        });
        peers.map(|member| member.node.clone()).collect()
    }

    fn connected(&self) -> Vec<Atom> {
        let node = self.cluster.node();
        [node.nodes(), node.hidden_nodes()].concat()
    }

    fn send(&mut self, copy: u64, message: u64, receiver: Pid, id: &Id) {
        let Some(stored) = self.messages.get(&message) else {
            return;
        };
        let request = wire::delivery(id, stored.message.clone());
        self.cancel(copy);
        let call = self.call(Purpose::Copy { copy, message }, receiver.into(), request);
        self.copies.insert(copy, call);
    }

    fn offer(
        &mut self,
        offer: u64,
        peer: &NodeName,
        is_continued: bool,
        parcels: Vec<(u64, Parcel<Pid>)>,
    ) {
        let messages = parcels.into_iter().map_while(|(message, parcel)| {
            let stored = self.messages.get(&message)?;
            Some(Offered {
                target: stored.target.clone(),
                message: stored.message.clone(),
                parcel,
            })
        });
        let request = wire::offer(is_continued, messages);
        if let Some(name) = wire::intake(&self.cluster.process) {
            let to = (name.as_str(), peer.as_str()).into();
            self.call(Purpose::Offer(offer), to, request);
        }
    }

    fn call(&mut self, purpose: Purpose, to: Destination, request: Term) -> AbortHandle {
        let node = self.cluster.node();
        let caller = node.router().caller_entry();
        // Send here to preserve ordering: the tasks that await the replies run in any order.
        let request = node.send_request(caller, &caller.pid, to, request, None);
        self.calls.spawn(async move {
            let reply = async {
                request?
                    .reply(deadline_in(Duration::MAX), Duration::MAX)
                    .await
            };
            (purpose, reply.await)
        })
    }

    fn cancel(&mut self, copy: u64) {
        if let Some(call) = self.copies.remove(&copy) {
            call.abort();
        }
    }

    fn report_loss(&self) {
        if let lost @ 1.. = self.messages.len() {
            self.outboxes
                .dropped
                .fetch_add(lost as u64, Ordering::Relaxed);
            error!(
                node = %self.cluster.node().name(),
                "outbox stopped, {lost} undelivered messages are lost; keep a node with an outbox \
                 running, stop this one gracefully, and raise shutdown_grace_period if receivers \
                 are only slow"
            );
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if !self.is_closed || !self.leaves.is_empty() {
            self.report_loss();
        }
        self.pending.send_replace(0);
    }
}
