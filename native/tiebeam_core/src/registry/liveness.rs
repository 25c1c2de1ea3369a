//! Liveness queries: check that a name's holder is alive before replying that the name is taken.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::change::Gone;
use super::command::{Answer, MAX_QUESTIONS};
use super::entry::OnConflict;
use super::key::Key;
use super::local::Registration;
use super::message::{Message, encode};
use super::{Registry, Timer};
use crate::call_id::CallId;
use crate::identity::NodeName;
use crate::ready::Question::Check;
use crate::ready::Ready;
use crate::time::Duration;

/// A pending liveness query for a name's holder, shared by all callers that want the name.
#[derive(Debug)]
pub(crate) struct LivenessQuery {
    /// The queried node. A local query goes to the driver.
    pub(crate) node: NodeName,
    key: Key,
    stamp: u64,
    callers: Vec<(CallId, Registration)>,
}

/// The origin of a liveness check on a local process.
#[derive(Debug)]
pub(crate) enum CheckOrigin {
    /// A local registration's query.
    Query(u64),
    /// A conflict whose resolver is about to run.
    Dispute(u64),
    /// A registration that wants the place of this standby process.
    Standby(Arc<[u8]>),
    /// A peer's query about this name.
    Peer {
        node: NodeName,
        request_id: u64,
        key: Key,
    },
}

impl Registry {
    /// Queries the holder's node before replying that a name is taken. A process that just exited
    /// must not block its successor.
    pub(super) fn query_holder(
        &mut self,
        call: CallId,
        registration: Registration,
        node: &NodeName,
        stamp: u64,
        pid: Arc<[u8]>,
        ready: &mut Ready,
    ) -> Option<Answer> {
        let key = registration.key.clone();
        if self.waiting_commands >= MAX_QUESTIONS {
            return Some(Answer::Taken {
                pid,
                node: node.clone(),
            });
        }
        self.waiting_commands += 1;
        if let Some(id) = self.query_by_key.get(&key)
            && let Some(query) = self.queries.get_mut(id)
        {
            query.callers.push((call, registration));
            return None;
        }
        let id = self.next_id();
        self.query_by_key.insert(key.clone(), id);
        self.queries.insert(
            id,
            LivenessQuery {
                node: node.clone(),
                key: key.clone(),
                stamp,
                callers: Vec::from([(call, registration)]),
            },
        );
        // Callers often take turns, as in a supervisor, so only the first waits for a hung node.
        let timeout = match self.peers.get(node) {
            Some(peer) if peer.silent => Duration::ZERO,
            _ => self.limits.ask_timeout,
        };
        self.timers.set(Timer::Query(id), self.now + timeout);
        if *node == self.me {
            let check = self.next_id();
            self.checks.insert(check, CheckOrigin::Query(id));
            ready.questions.push(Check { id: check, pid });
        } else if let Some(instance_id) = self.instance_of(node) {
            let query = Message::Query {
                instance_id,
                request_id: id,
                key,
                stamp,
            };
            ready.messages.push((node.clone(), encode(&query)));
        }
        None
    }

    /// Checks the local standby that is in a registration's way. A supervisor may have restarted it
    /// before its exit was reported.
    pub(super) fn check_standby(&mut self, registration: &Registration, ready: &mut Ready) {
        if registration.on_conflict == OnConflict::Standby
            && let Some(pid) = self.standby_of(&registration.key).cloned()
        {
            let id = self.next_id();
            self.checks.insert(id, CheckOrigin::Standby(pid.clone()));
            ready.questions.push(Check { id, pid });
        }
    }

    pub(super) fn query_timed_out(&mut self, id: u64, ready: &mut Ready) {
        let query = self.queries.get(&id);
        if let Some(peer) = query.and_then(|query| self.peers.get_mut(&query.node)) {
            peer.silent = true;
        }
        self.complete_query(id, ready);
    }

    /// Makes registrations wait for a silent node again, because its names may soon be hidden.
    pub(crate) fn expect_departure(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.silent = false;
        }
    }

    /// Completes a query after its reply or timeout. Retries each waiting registration once, and
    /// replies to its caller.
    pub(crate) fn complete_query(&mut self, id: u64, ready: &mut Ready) {
        let Some(query) = self.queries.remove(&id) else {
            return;
        };
        self.query_by_key.remove(&query.key);
        self.timers.cancel(&Timer::Query(id));
        self.waiting_commands -= query.callers.len();
        for (call, registration) in query.callers {
            if let Some(result) = self.register(call, registration, false, ready) {
                reply(ready, call, result);
            }
        }
    }

    /// Handles a peer's reply to a liveness query.
    pub(crate) fn replied(&mut self, from: &NodeName, id: u64, held: bool, ready: &mut Ready) {
        let Some(query) = self.queries.get(&id).filter(|query| query.node == *from) else {
            return;
        };
        if !held {
            let (key, stamp) = (query.key.clone(), query.stamp);
            self.drop_released(from, &key, stamp, ready);
        }
        self.complete_query(id, ready);
    }

    /// Handles a peer's liveness query about a local registration.
    pub(crate) fn handle_query(
        &mut self,
        from: &NodeName,
        request_id: u64,
        key: Key,
        stamp: u64,
        ready: &mut Ready,
    ) {
        let own = self
            .items
            .get(&key)
            .filter(|own| own.stamp == stamp && !own.is_tombstone());
        let held = match own {
            Some(own) if self.exited.contains(&own.pid) => {
                self.drop_own(&key, Gone::Exited, ready);
                false
            }
            Some(own) if self.checks.len() < MAX_QUESTIONS => {
                let pid = own.pid.clone();
                let id = self.next_id();
                let node = from.clone();
                self.checks.insert(
                    id,
                    CheckOrigin::Peer {
                        node,
                        request_id,
                        key,
                    },
                );
                ready.questions.push(Check { id, pid });
                return;
            }
            Some(_) => true,
            None => false,
        };
        self.reply(from, request_id, held, ready);
    }

    fn reply(&mut self, to: &NodeName, request_id: u64, held: bool, ready: &mut Ready) {
        // Flush the removal first, so that the peer no longer sees the name when the reply arrives.
        self.flush(ready);
        ready
            .messages
            .push((to.clone(), encode(&Message::Reply { request_id, held })));
    }

    pub(crate) fn process_checked(&mut self, id: u64, alive: bool, ready: &mut Ready) {
        match self.checks.remove(&id) {
            None => {}
            Some(CheckOrigin::Query(query)) => {
                let key = self.queries.get(&query).map(|query| query.key.clone());
                if let (false, Some(key)) = (alive, key) {
                    self.purge_holder(&key, ready);
                }
                self.complete_query(query, ready);
            }
            Some(CheckOrigin::Standby(pid)) if !alive => self.on_process_exit(&pid, ready),
            Some(CheckOrigin::Standby(_)) => {}
            Some(CheckOrigin::Dispute(dispute)) => self.start_resolver(dispute, alive, ready),
            Some(CheckOrigin::Peer {
                node,
                request_id,
                key,
            }) => {
                if !alive {
                    self.purge_holder(&key, ready);
                }
                self.reply(&node, request_id, alive, ready);
            }
        }
    }

    /// Drops all entries of the exited process that holds `key`.
    pub(super) fn purge_holder(&mut self, key: &Key, ready: &mut Ready) {
        if let Some(own) = self.items.get(key).filter(|own| !own.is_tombstone()) {
            let pid = own.pid.clone();
            self.drop_own(key, Gone::Exited, ready);
            self.on_process_exit(&pid, ready);
        }
    }

    /// Fails the pending registrations of an exited process.
    pub(super) fn fail_pending(&mut self, pid: &Arc<[u8]>, ready: &mut Ready) {
        for query in self.queries.values_mut() {
            query.callers.retain(|(call, registration)| {
                let exited = registration.pid == *pid;
                if exited {
                    self.waiting_commands -= 1;
                    reply(ready, *call, Answer::Exited);
                }
                !exited
            });
        }
    }
}

/// Replies to a local caller.
pub(super) fn reply(ready: &mut Ready, call: CallId, reply: Answer) {
    let reply = crate::command::Answer::Registry(reply);
    ready.answers.push((call, reply));
}
