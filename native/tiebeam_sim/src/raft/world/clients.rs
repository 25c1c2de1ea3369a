//! Simulated clients. Each has one request in flight, retries it with the same number, and
//! eventually gives up.

use tiebeam_core::raft::{Refusal, RequestId, Requester};

use super::{Event, MS, World};
use crate::raft::engine::Engine;
use crate::raft::history::Call;
use crate::raft::store::{Command, Operation, Outcome};

/// Timeout for one attempt.
const TIMEOUT: u64 = 400 * MS;

/// Maximum number of attempts. Some clients give up earlier.
const MAX_ATTEMPTS: u64 = 6;

#[derive(Debug)]
pub(super) struct Client {
    id: u64,
    /// Sequence number of the latest request.
    number: u64,
    /// Member to try first.
    preferred: usize,
    /// The pending request, if any.
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    /// Index of the request in the history.
    call: usize,
    /// Unique attempt ID, used to discard late replies.
    attempt: u64,
    tries: u64,
    /// Whether an engine has accepted the request and not yet replied.
    accepted: bool,
    /// The member on which a read began, with its term at that time. Retries repeat it, like late
    /// messages, and reach any leader.
    requester: Option<Requester>,
}

impl<E: Engine> World<E> {
    pub(super) fn fresh_client(&mut self) -> Client {
        self.next_client += 1;
        Client {
            id: self.next_client,
            number: 0,
            preferred: 0,
            open: None,
        }
    }

    /// Returns a unique logical timestamp for the history.
    fn moment(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    /// Lets the client issue or retry a request.
    pub(super) fn client(&mut self, client: usize) {
        if client >= self.clients.len() {
            return;
        }
        let gap = self.random_between((2 * MS, 20 * MS));
        self.after(gap, Event::Client { client });
        if self.clients[client]
            .open
            .as_ref()
            .is_some_and(|open| open.accepted)
        {
            return;
        }
        if self.clients[client].open.is_none() {
            let (key, invoked_at) = (
                self.random.below(u64::from(self.plan.keys)) as u8,
                self.moment(),
            );
            let number = self.clients[client].number + 1;
            self.clients[client].number = number;
            let value = self.clients[client].id << 20 | number;
            let operation = match self.random.below(10) {
                0..=4 => Operation::Read,
                5..=7 => Operation::Put(value),
                _ => {
                    let at = self.random.below(self.machines.len() as u64) as usize;
                    Operation::Cas {
                        expected: self.machines[at].store.read(key),
                        new: value,
                    }
                }
            };
            self.history.calls.push(Call {
                key,
                operation,
                invoked_at,
                completed: None,
            });
            let call = self.history.calls.len() - 1;
            let is_forwarded = operation == Operation::Read && self.chance(500);
            let requester = is_forwarded.then(|| self.random_requester()).flatten();
            self.clients[client].open = Some(Open {
                call,
                attempt: invoked_at,
                tries: 0,
                accepted: false,
                requester,
            });
        }
        self.submit(client);
    }

    /// Picks a member for a read to begin on. `None` if it is down.
    fn random_requester(&mut self) -> Option<Requester> {
        let at = self.random.below(self.machines.len() as u64) as usize;
        let machine = &self.machines[at];
        Some(Requester {
            member: machine.id,
            term: machine.engine.as_ref()?.status().term,
        })
    }

    /// Tries each member in turn until one accepts, which may be a stale leader.
    fn submit(&mut self, client: usize) {
        let count = self.machines.len();
        let first = if self.chance(250) {
            self.random.below(count as u64) as usize
        } else {
            self.clients[client].preferred
        };
        for member in (0..count).map(|step| (first + step) % count) {
            if self.machines[member].paused || self.machines[member].engine.is_none() {
                continue;
            }
            let attempt = self.moment();
            let request = RequestId(self.next_request);
            self.next_request += 1;
            let Client {
                id,
                number,
                open: Some(open),
                ..
            } = &mut self.clients[client]
            else {
                return;
            };
            open.attempt = attempt;
            let Call { key, operation, .. } = self.history.calls[open.call];
            let command = Command {
                client: *id,
                number: *number,
                key,
                operation,
            };
            self.requests.insert(request, (client, attempt));
            open.accepted = true;
            let requester = open.requester;
            let mut refused: Option<Refusal> = None;
            self.dispatch(member, |engine, now| {
                refused = match operation {
                    Operation::Read => match requester {
                        Some(requester) => engine.read_for(now, request, requester),
                        None => engine.read(now, request),
                    },
                    Operation::Put(_) | Operation::Cas { .. } => {
                        engine.propose(now, request, command.encode())
                    }
                }
                .err();
            });
            if refused.is_none() {
                self.clients[client].preferred = member;
                self.after(TIMEOUT, Event::Timeout { client, attempt });
                return;
            }
            self.requests.remove(&request);
            if let Some(open) = &mut self.clients[client].open {
                open.accepted = false;
            }
        }
    }

    /// Returns the client whose current attempt is `request`.
    fn waiting_client(&mut self, request: RequestId) -> Option<usize> {
        let (client, attempt) = self.requests.remove(&request)?;
        let open = self.clients.get(client)?.open.as_ref()?;
        (open.attempt == attempt).then_some(client)
    }

    pub(super) fn reply(&mut self, request: RequestId, outcome: impl FnOnce(u8) -> Outcome) {
        let Some(client) = self.waiting_client(request) else {
            return;
        };
        let at = self.moment();
        let Some(open) = self.clients[client].open.take() else {
            return;
        };
        let call = &mut self.history.calls[open.call];
        call.completed = Some((at, outcome(call.key)));
        if call.operation == Operation::Read {
            self.counters.reads += 1;
        } else {
            self.counters.changes += 1;
        }
    }

    pub(super) fn retry_request(&mut self, request: RequestId) {
        if let Some(client) = self.waiting_client(request) {
            self.retry(client);
        }
    }

    pub(super) fn timeout(&mut self, client: usize, attempt: u64) {
        let is_waiting = |client: &Client| {
            client
                .open
                .as_ref()
                .is_some_and(|open| open.attempt == attempt && open.accepted)
        };
        if self.clients.get(client).is_some_and(is_waiting) {
            self.retry(client);
        }
    }

    /// Retries the request with the same number, or gives up and continues as a new client.
    fn retry(&mut self, client: usize) {
        let gives_up = self.chance(150);
        let Some(open) = &mut self.clients[client].open else {
            return;
        };
        open.accepted = false;
        open.tries += 1;
        if gives_up || open.tries >= MAX_ATTEMPTS {
            self.counters.unknown += 1;
            self.clients[client] = self.fresh_client();
        }
    }
}
