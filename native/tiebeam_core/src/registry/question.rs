//! Liveness queries: check that a name's holder is alive before replying that the name is taken.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::change::Gone;
use super::command::{Answer, MAX_QUESTIONS};
use super::key::Key;
use super::message::{Message, encode};
use super::own::Registration;
use super::{Registry, Timer};
use crate::command::CallId;
use crate::identity::NodeName;
use crate::ready::Question::Check;
use crate::ready::Ready;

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
    Question(u64),
    /// A peer's query about this name.
    Peer { node: NodeName, ask: u64, key: Key },
}

impl Registry {
    /// Queries the holder's node before replying that a name is taken. A process that just exited
    /// must not block its successor.
    pub(super) fn ask(
        &mut self,
        call: CallId,
        registration: Registration,
        node: &NodeName,
        stamp: u64,
        pid: Arc<[u8]>,
        ready: &mut Ready,
    ) -> Option<Answer> {
        let key = registration.key.clone();
        if self.asking >= MAX_QUESTIONS {
            return Some(Answer::Taken {
                pid,
                node: node.clone(),
            });
        }
        self.asking += 1;
        if let Some(id) = self.question_of.get(&key)
            && let Some(question) = self.questions.get_mut(id)
        {
            question.callers.push((call, registration));
            return None;
        }
        let id = self.next_id();
        self.question_of.insert(key.clone(), id);
        self.questions.insert(
            id,
            LivenessQuery {
                node: node.clone(),
                key: key.clone(),
                stamp,
                callers: Vec::from([(call, registration)]),
            },
        );
        self.timers
            .set(Timer::Question(id), self.now + self.limits.ask_timeout);
        if *node == self.me {
            let check = self.next_id();
            self.checks.insert(check, CheckOrigin::Question(id));
            ready.questions.push(Check { id: check, pid });
        } else if let Some(of) = self.life_of(node) {
            let question = Message::Question {
                of,
                ask: id,
                key,
                stamp,
            };
            ready.messages.push((node.clone(), encode(&question)));
        }
        None
    }

    /// Completes a query after its reply or timeout. Retries each waiting registration once, and
    /// replies to its caller.
    pub(crate) fn answer_question(&mut self, id: u64, ready: &mut Ready) {
        let Some(question) = self.questions.remove(&id) else {
            return;
        };
        self.question_of.remove(&question.key);
        self.timers.cancel(&Timer::Question(id));
        self.asking -= question.callers.len();
        for (call, registration) in question.callers {
            if let Some(result) = self.register(call, registration, false, ready) {
                answer(ready, call, result);
            }
        }
    }

    /// Handles a peer's reply to a liveness query.
    pub(crate) fn replied(&mut self, from: &NodeName, id: u64, held: bool, ready: &mut Ready) {
        let Some(question) = self
            .questions
            .get(&id)
            .filter(|question| question.node == *from)
        else {
            return;
        };
        if !held {
            let (key, stamp) = (question.key.clone(), question.stamp);
            self.strike(from, &key, stamp, ready);
        }
        self.answer_question(id, ready);
    }

    /// Handles a peer's liveness query about a local registration.
    pub(crate) fn questioned(
        &mut self,
        from: &NodeName,
        ask: u64,
        key: Key,
        stamp: u64,
        ready: &mut Ready,
    ) {
        let own = self
            .items
            .get(&key)
            .filter(|own| own.stamp == stamp && !own.is_void());
        let held = match own {
            Some(own) if self.ended.contains(&own.pid) => {
                self.drop_own(&key, Gone::Exited, ready);
                false
            }
            Some(own) if self.checks.len() < MAX_QUESTIONS => {
                let pid = own.pid.clone();
                let id = self.next_id();
                let node = from.clone();
                self.checks.insert(id, CheckOrigin::Peer { node, ask, key });
                ready.questions.push(Check { id, pid });
                return;
            }
            Some(_) => true,
            None => false,
        };
        self.reply(from, ask, held, ready);
    }

    fn reply(&mut self, to: &NodeName, ask: u64, held: bool, ready: &mut Ready) {
        // Flush the removal first, so that the peer no longer sees the name when the reply arrives.
        self.flush(ready);
        ready
            .messages
            .push((to.clone(), encode(&Message::Reply { ask, held })));
    }

    pub(crate) fn process_checked(&mut self, id: u64, alive: bool, ready: &mut Ready) {
        match self.checks.remove(&id) {
            None => {}
            Some(CheckOrigin::Question(question)) => {
                let key = self
                    .questions
                    .get(&question)
                    .map(|question| question.key.clone());
                if let (false, Some(key)) = (alive, key) {
                    self.end(&key, ready);
                }
                self.answer_question(question, ready);
            }
            Some(CheckOrigin::Peer { node, ask, key }) => {
                if !alive {
                    self.end(&key, ready);
                }
                self.reply(&node, ask, alive, ready);
            }
        }
    }

    /// Drops all entries of the exited process that holds `key`.
    fn end(&mut self, key: &Key, ready: &mut Ready) {
        if let Some(own) = self.items.get(key).filter(|own| !own.is_void()) {
            let pid = own.pid.clone();
            self.drop_own(key, Gone::Exited, ready);
            self.process_ended(&pid, ready);
        }
    }

    /// Fails the pending registrations of an exited process.
    pub(super) fn give_up_for(&mut self, pid: &Arc<[u8]>, ready: &mut Ready) {
        for question in self.questions.values_mut() {
            question.callers.retain(|(call, registration)| {
                let ended = registration.pid == *pid;
                if ended {
                    self.asking -= 1;
                    answer(ready, *call, Answer::Exited);
                }
                !ended
            });
        }
    }
}

/// Replies to a local caller.
pub(super) fn answer(ready: &mut Ready, call: CallId, answer: Answer) {
    let answer = crate::command::Answer::Registry(answer);
    ready.answers.push((call, answer));
}
