//! Questions whether the process that has a name still runs, before a caller is told that the name is taken.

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

/// A question whether the process that has a name still runs. All callers that want the name share it.
#[derive(Debug)]
pub(crate) struct LivenessQuery {
    /// The node that was asked. If it is this one, its own driver is asked.
    pub(crate) node: NodeName,
    key: Key,
    stamp: u64,
    callers: Vec<(CallId, Registration)>,
}

/// The asker of a check whether a process of this node still runs.
#[derive(Debug)]
pub(crate) enum CheckOrigin {
    /// The question of a registration on this node.
    Question(u64),
    /// Another node's question about this name.
    Peer { node: NodeName, ask: u64, key: Key },
}

impl Registry {
    /// Asks the node that answers for the process with the name, before a caller is told that the name is taken. A
    /// process that ended a moment ago must not block its successor.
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

    /// Ends a question, after its answer or its timeout. Each caller that waited tries once more, and gets its answer.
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

    /// Handles a peer's answer whether a process still has its name.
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

    /// Handles a peer's question whether a process of this node still has a name.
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
        // The operation that ended the registration goes first, so that the other node does not still see the name when
        // it gets the reply.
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

    /// Drops the entries of a process that was found to have ended, by one of its names.
    fn end(&mut self, key: &Key, ready: &mut Ready) {
        if let Some(own) = self.items.get(key).filter(|own| !own.is_void()) {
            let pid = own.pid.clone();
            self.drop_own(key, Gone::Exited, ready);
            self.process_ended(&pid, ready);
        }
    }

    /// Answers the waiting registrations of a process that has ended.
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

/// Answers a local caller.
pub(super) fn answer(ready: &mut Ready, call: CallId, answer: Answer) {
    let answer = crate::command::Answer::Registry(answer);
    ready.answers.push((call, answer));
}
