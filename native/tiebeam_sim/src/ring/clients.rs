//! The application's requests. Each client sends one at a time, and has one key in each partition.

use tiebeam_core::placement::casts::{self, Owner, POLL_INTERVAL, Route};
use tiebeam_core::{Duration, Instant};

use super::manager::Message;
use super::plan::{Mutant, Obstacle};
use super::world::{Event, GATEWAY, NodeId, World};

/// A caller's default timeout.
const TIMEOUT: Duration = Duration::from_secs(5);

const MAX_PAUSE: Duration = Duration::from_millis(30);

/// How long each cast of a backlog takes.
const BACKLOG_CAST: Duration = Duration::from_millis(10);

/// The client of obstacles, which awaits no reply.
pub(super) const OBSTACLES: usize = usize::MAX;

#[derive(Debug, Clone, Copy)]
pub(super) struct Request {
    /// Increases with the time at which it was issued.
    pub id: u64,
    pub client: usize,
    pub slot: usize,
    pub is_call: bool,
    /// How long its callback runs.
    pub time: Duration,
    /// How long its reply is deferred after that.
    pub deferred: Option<Duration>,
}

/// The request that a client waits for, and when it was issued.
pub(super) type Client = Option<(Request, Instant)>;

/// The numbers are request IDs.
#[derive(Debug, Clone, Copy)]
pub(super) enum ClientEvent {
    Next,
    Refused(u64),
    Retry(u64),
    /// The call's callback has started.
    Served(u64),
    Timeout(u64),
}

impl World {
    pub(super) fn start_clients(&mut self) {
        for client in self.clients.len()..self.plan.clients {
            self.clients.push(None);
            self.pause(client);
        }
    }

    pub(super) fn reply(&mut self, node: NodeId, request: Request, event: fn(u64) -> ClientEvent) {
        self.send(
            node,
            GATEWAY,
            Event::Client(request.client, event(request.id)),
        );
    }

    pub(super) fn on_client_event(&mut self, client: usize, event: ClientEvent) {
        let Some(&pending) = self.clients.get(client) else {
            return;
        };
        match (event, pending) {
            (ClientEvent::Next, _) => self.issue(client),
            (ClientEvent::Refused(id), Some((request, _))) if id == request.id => {
                self.retry_later(request);
            }
            (ClientEvent::Retry(id), Some((request, began))) if id == request.id => {
                self.attempt(request, began);
            }
            (ClientEvent::Served(id), Some((request, _))) if id == request.id => self.pause(client),
            (ClientEvent::Timeout(id), Some((request, began))) if id == request.id => {
                self.check_failure(request, began, "timed out");
                self.pause(client);
            }
            _ => {}
        }
    }

    fn pause(&mut self, client: usize) {
        self.clients[client] = None;
        let pause = self.random.jitter(MAX_PAUSE);
        self.after(pause, Event::Client(client, ClientEvent::Next));
    }

    fn retry_later(&mut self, request: Request) {
        let event = Event::Client(request.client, ClientEvent::Retry(request.id));
        self.after(POLL_INTERVAL, event);
    }

    fn new_request(&mut self, client: usize, slot: usize, time: Duration) -> Request {
        Request {
            id: self.new_id(),
            client,
            slot,
            is_call: false,
            time,
            deferred: None,
        }
    }

    /// Half of the clients only cast, so that they go on while callers wait.
    fn issue(&mut self, client: usize) {
        let slot = self.random.below(self.plan.slots as u64) as usize;
        let time = self.random.jitter(Duration::from_millis(1));
        let mut request = self.new_request(client, slot, time);
        request.is_call = client.is_multiple_of(2) && self.random.below(2) == 0;
        if request.is_call && self.random.below(10) == 0 {
            request.deferred = Some(self.random.jitter(Duration::from_millis(400)));
        }
        self.clients[client] = Some((request, self.now));
        self.attempt(request, self.now);
        if self.clients[client].is_some() {
            self.after(
                TIMEOUT,
                Event::Client(client, ClientEvent::Timeout(request.id)),
            );
        }
    }

    fn attempt(&mut self, request: Request, began: Instant) {
        let holder = self.gateway.holders[request.slot];
        let route = match request.is_call {
            true if holder.is_some_and(|node| !self.gateway.dead.contains(&node)) => Route::Send,
            true => Route::Wait,
            false => self.route_cast(holder),
        };
        match (route, holder) {
            (Route::Send, Some(owner)) => self.send_request(owner, request),
            (Route::Refuse, _) => self.check_failure(request, began, "was refused"),
            _ => return self.retry_later(request),
        }
        if !request.is_call {
            self.pause(request.client);
        }
    }

    fn route_cast(&self, holder: Option<NodeId>) -> Route {
        let participant = holder.and_then(|node| self.gateway.participants.get(&node));
        let is_dead = holder.is_some_and(|node| self.gateway.dead.contains(&node));
        let owner = match (participant, self.mutant) {
            (None, Some(Mutant::SendsToDeadOwner)) if is_dead => Owner::Serving,
            (Some(_), Some(Mutant::LastOwnerAcceptsCasts)) => Owner::Serving,
            (Some(participant), _) if participant.draining => Owner::Draining,
            (Some(_), _) => Owner::Serving,
            (None, _) if is_dead => Owner::Down,
            (None, _) => Owner::Pending,
        };
        casts::route(owner, self.gateway.has_successor(GATEWAY))
    }

    fn send_request(&mut self, owner: NodeId, request: Request) {
        if !request.is_call {
            self.record_accepted(owner, request);
        }
        self.send_message(GATEWAY, owner, Message::Request(request));
    }

    pub(super) fn send_obstacle(&mut self, slot: usize, obstacle: Obstacle) {
        let Some(owner) = self.gateway.holders[slot] else {
            return;
        };
        let (count, time, deferred) = match obstacle {
            Obstacle::Callback(time) => (1, time, None),
            Obstacle::DeferredReply(time) => (1, Duration::ZERO, Some(time)),
            Obstacle::Backlog(time) => (
                time.as_micros() / BACKLOG_CAST.as_micros(),
                BACKLOG_CAST,
                None,
            ),
            Obstacle::SlowEncoding(_) | Obstacle::FailingEncoding => return,
        };
        for _ in 0..count {
            let request = Request {
                is_call: deferred.is_some(),
                deferred,
                ..self.new_request(OBSTACLES, slot, time)
            };
            self.send_request(owner, request);
        }
    }
}
