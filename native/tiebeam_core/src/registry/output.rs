//! Deprecated flat form of the registry's effects, for applications that predate [`Ready`].
#![allow(deprecated)]

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Answer, Change, Entry, Key, Loss, Malformed};
use crate::call_id::CallId;
use crate::command::{self};
use crate::identity::NodeName;
use crate::notice::{Notice, Why};
use crate::ready::{Question, Ready, Task};

/// A sink for registry effects: a [`Ready`], or a vector of the deprecated [`Output`].
pub trait Outputs {
    /// Calls `write` with a [`Ready`], and collects its effects.
    fn with(&mut self, write: impl FnOnce(&mut Ready));
}

impl Outputs for Ready {
    fn with(&mut self, write: impl FnOnce(&mut Ready)) {
        write(self);
    }
}

impl Outputs for Vec<Output> {
    fn with(&mut self, write: impl FnOnce(&mut Ready)) {
        let mut ready = Ready::default();
        write(&mut ready);
        let queries = ready.questions.into_iter();
        self.extend(queries.filter_map(|query| match query {
            Question::Check { id, pid } => Some(Output::Check { id, pid }),
            Question::Sample { .. } => None,
        }));
        self.extend(ready.names.into_iter().map(Output::Table));
        let messages = ready.messages.into_iter();
        self.extend(messages.map(|(to, bytes)| Output::Send { to, bytes }));
        self.extend(ready.tasks.into_iter().filter_map(|task| match task {
            Task::Lost(loss) => Some(Output::Lost(loss)),
            Task::Promoted { key, pid } => Some(Output::Promoted { key, pid }),
            Task::Resolve { id, older, younger } => Some(Output::Resolve { id, older, younger }),
            _ => None,
        }));
        self.extend(ready.notices.into_iter().filter_map(|notice| match notice {
            Notice::Ignored {
                from,
                why: Why::MalformedEntry(reason),
            } => Some(Output::Ignored { from, why: reason }),
            _ => None,
        }));
        self.extend(ready.answers.into_iter().filter_map(|reply| match reply {
            (call, command::Answer::Registry(reply)) => Some(Output::Answer {
                call,
                answer: reply,
            }),
            _ => None,
        }));
    }
}

/// One effect for the driver: an element of a [`Ready`] field.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(note = "pass a `Ready`, whose fields contain the same effects")]
#[allow(missing_docs)]
pub enum Output {
    /// An item of [`Ready::messages`].
    Send { to: NodeName, bytes: Vec<u8> },
    /// An item of [`Ready::names`].
    Table(Change),
    /// An item of [`Ready::answers`].
    Answer { call: CallId, answer: Answer },
    /// [`Task::Lost`]
    Lost(Loss),
    /// [`Task::Promoted`]
    Promoted { key: Key, pid: Arc<[u8]> },
    /// [`Task::Resolve`]
    Resolve {
        id: u64,
        older: Entry,
        younger: Entry,
    },
    /// [`Question::Check`]
    Check { id: u64, pid: Arc<[u8]> },
    /// [`Notice::Ignored`]
    Ignored { from: NodeName, why: Malformed },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::{Command, Config, Limits, Registry};
    use crate::time::Instant;

    /// An application that predates [`Ready`] passes a vector, and performs the effects in order.
    #[test]
    fn table_update_precedes_reply() {
        let mut registry = Registry::new(Config {
            node: NodeName::parse("a@h").unwrap(),
            creation: 1,
            epoch: 1,
            limits: Limits::default(),
        });
        let join = Command::Join {
            scope: "default".into(),
            group: b"g"[..].into(),
            pid: b"p"[..].into(),
            meta: b""[..].into(),
        };
        let mut outputs = Vec::new();
        registry.asked(Instant::ZERO, CallId(7), join, &mut outputs);
        let reply = Answer::Done;
        let call = CallId(7);
        assert!(matches!(outputs[0], Output::Table(Change::Joined(_))));
        assert_eq!(
            outputs[1..],
            [Output::Answer {
                call,
                answer: reply
            }]
        );
    }
}
