//! Deprecated flat form of [`Ready`], for applications that predate it. Omits newer effects,
//! because a new variant would break an exhaustive `match`.
#![allow(deprecated)]

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::call_id::CallId;
use crate::cluster::Cluster;
use crate::command::Answer;
use crate::event::Event;
use crate::identity::NodeName;
use crate::leadership::group::{self, Group, Report};
use crate::leadership::machine::{Stored, WatchId};
use crate::leadership::{Index, RaftTerm};
use crate::notice::{Notice, Why};
#[cfg(doc)]
use crate::ready::Ready;
use crate::ready::{Question, Task};
use crate::registry::{Change, Entry, Key, Loss};
use crate::time::Instant;

impl Cluster {
    /// Handles an event, and appends its effects to `actions` in order.
    #[deprecated(note = "pass events to `handle`, then drain the effects with `ready`")]
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        self.handle(now, event);
        let ready = self.ready();
        actions.extend(ready.questions.into_iter().map(Action::from));
        actions.extend(ready.names.into_iter().map(Action::Table));
        let reports = ready.reports.into_iter().filter_map(Output::from_report);
        actions.extend(reports.map(Action::Leadership));
        actions.extend(
            ready
                .writes
                .into_iter()
                .map(|disk| Action::Persist(Box::new(disk))),
        );
        actions.extend(
            ready
                .messages
                .into_iter()
                .map(|(to, bytes)| Action::Send { to, bytes }),
        );
        actions.extend(ready.tasks.into_iter().filter_map(Action::from_task));
        actions.extend(ready.notices.into_iter().map(Action::Notify));
        actions.extend(
            ready
                .answers
                .into_iter()
                .map(|(call, reply)| Action::Answer {
                    call,
                    answer: reply,
                }),
        );
    }
}

impl Group {
    /// Drains the pending effects, in order.
    #[deprecated(note = "use `ready`")]
    pub fn outputs(&mut self) -> impl Iterator<Item = Output> + use<> {
        let ready = self.ready();
        let reports = ready.reports.into_iter().filter_map(Output::from_report);
        let writes = ready.writes.into_iter().map(Box::new).map(Output::Persist);
        let messages = ready.messages.into_iter();
        let messages = messages.map(|(to, bytes)| Output::Send { to, bytes });
        let ignored = ready.notices.into_iter().filter_map(|notice| match notice {
            Notice::Ignored {
                from,
                why: Why::MalformedPacket(reason),
            } => Some(Output::Ignored { from, why: reason }),
            _ => None,
        });
        let replies = ready.answers.into_iter().filter_map(|reply| match reply {
            (call, Answer::Leadership(reply)) => Some(Output::Answer {
                call,
                answer: reply,
            }),
            _ => None,
        });
        reports
            .chain(writes)
            .chain(messages)
            .chain(ignored)
            .chain(replies)
    }
}

/// One effect for the driver: an item of [`Ready`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(note = "use the fields of `Ready`")]
#[allow(missing_docs)]
pub enum Action {
    /// An item of [`Ready::messages`].
    Send { to: NodeName, bytes: Vec<u8> },
    /// [`Task::Observe`]
    Observe { node: NodeName, probe: u64 },
    /// [`Question::Sample`]
    Sample { node: NodeName },
    /// [`Task::Evict`]
    Evict { node: NodeName },
    /// [`Task::EvictAt`]
    EvictAt { at: NodeName, node: NodeName },
    /// An item of [`Ready::names`].
    Table(Change),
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
    /// An item of [`Ready::writes`].
    Persist(Box<group::Disk>),
    /// An item of [`Ready::reports`].
    Leadership(Output),
    /// An item of [`Ready::answers`].
    Answer { call: CallId, answer: Answer },
    /// An item of [`Ready::notices`].
    Notify(Notice),
}

impl From<Question> for Action {
    fn from(query: Question) -> Self {
        match query {
            Question::Sample { node } => Self::Sample { node },
            Question::Check { id, pid } => Self::Check { id, pid },
        }
    }
}

impl Action {
    fn from_task(task: Task) -> Option<Self> {
        Some(match task {
            Task::Observe { node, probe } => Self::Observe { node, probe },
            // The core also probes a disconnected member, so the host check is optional.
            Task::AskHost { .. } => return None,
            Task::Evict { node } => Self::Evict { node },
            Task::EvictAt { at, node } => Self::EvictAt { at, node },
            Task::Lost(loss) => Self::Lost(loss),
            Task::Promoted { key, pid } => Self::Promoted { key, pid },
            Task::Resolve { id, older, younger } => Self::Resolve { id, older, younger },
        })
    }
}

/// One effect of the Raft group: a [`Report`], or an item of another [`Ready`] field.
#[derive(Debug, Clone, PartialEq, Eq)]
#[deprecated(note = "use the fields of `Ready`")]
#[allow(missing_docs)]
pub enum Output {
    Send {
        to: NodeName,
        bytes: Vec<u8>,
    },
    Persist(Box<group::Disk>),
    Row(group::Row),
    Answer {
        call: CallId,
        answer: group::Answer,
    },
    Led(group::Led),
    Lease {
        term: RaftTerm,
        until: Option<Instant>,
    },
    Lost(group::Lost),
    Watched {
        watch: WatchId,
        key: Vec<u8>,
        stored: Option<Stored>,
        revision: Index,
    },
    Members {
        voters: Vec<NodeName>,
        learners: Vec<NodeName>,
    },
    Foreign {
        node: NodeName,
    },
    Stopped(group::Stopped),
    Condition(group::Condition),
    Ignored {
        from: NodeName,
        why: String,
    },
}

impl Output {
    fn from_report(report: Report) -> Option<Self> {
        Some(match report {
            Report::Row(row) => Self::Row(row),
            Report::Led(leadership) => Self::Led(leadership),
            Report::Lease { term, until } => Self::Lease { term, until },
            Report::Lost(lost) => Self::Lost(lost),
            Report::Watched {
                watch,
                key,
                stored,
                revision,
            } => Self::Watched {
                watch,
                key,
                stored,
                revision,
            },
            Report::Members { voters, learners } => Self::Members { voters, learners },
            Report::Foreign { node } => Self::Foreign { node },
            Report::Stopped(reason) => Self::Stopped(reason),
            Report::Condition(condition) => Self::Condition(condition),
            Report::OldCopy { .. } | Report::Readiness(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::{Config, Kind, registry};

    fn step(cluster: &mut Cluster, now: Instant, event: Event) -> Vec<Action> {
        let mut actions = vec![];
        cluster.step(now, event, &mut actions);
        actions
    }

    /// The bytes that an action sends. Applications match exhaustively like this, so it must keep
    /// compiling.
    fn sent(action: Action) -> Option<Vec<u8>> {
        match action {
            Action::Send { bytes, .. } => Some(bytes),
            Action::Observe { .. } | Action::Sample { .. } | Action::Evict { .. } => None,
            Action::EvictAt { .. } | Action::Table(_) | Action::Lost(_) => None,
            Action::Promoted { .. } | Action::Resolve { .. } | Action::Check { .. } => None,
            Action::Persist(_) | Action::Answer { .. } | Action::Notify(_) => None,
            Action::Leadership(output) => match output {
                Output::Send { bytes, .. } => Some(bytes),
                Output::Persist(_) | Output::Row(_) | Output::Answer { .. } => None,
                Output::Led(_) | Output::Lease { .. } | Output::Lost(_) => None,
                Output::Watched { .. } | Output::Members { .. } | Output::Foreign { .. } => None,
                Output::Stopped(_) | Output::Condition(_) | Output::Ignored { .. } => None,
            },
        }
    }

    /// An application on the deprecated API performs no host checks.
    #[test]
    fn deprecated_api_detects_death_without_host_checks() {
        let [a, b] = ["a@h", "b@h"].map(|name| NodeName::parse(name).unwrap());
        let cluster =
            |name: &NodeName| Cluster::new(Config::new(name.clone(), 1, Kind::Rust)).unwrap();
        let (mut cluster_a, mut cluster_b) = (cluster(&a), cluster(&b));
        let connected = |to: &NodeName| Event::Connected {
            to: to.clone(),
            visible: true,
        };
        let mut from_a = step(&mut cluster_a, Instant::ZERO, connected(&b));
        step(&mut cluster_b, Instant::ZERO, connected(&a));
        while !from_a.is_empty() {
            let received = |from: &NodeName, bytes| Event::Received {
                from: from.clone(),
                bytes,
            };
            let to_b = from_a.drain(..).filter_map(sent);
            let from_b =
                to_b.flat_map(|bytes| step(&mut cluster_b, Instant::ZERO, received(&a, bytes)));
            let to_a: Vec<_> = from_b.filter_map(sent).collect();
            for bytes in to_a {
                from_a.extend(step(&mut cluster_a, Instant::ZERO, received(&b, bytes)));
            }
        }
        step(
            &mut cluster_a,
            Instant::ZERO,
            Event::Disconnected { from: b.clone() },
        );
        let is_death = |action: &Action| matches!(action, Action::Notify(Notice::Down(member)) if member.node == b);
        loop {
            let now = cluster_a.deadline().unwrap();
            assert!(now < Instant::from_millis(60_000), "it is still a member");
            if step(&mut cluster_a, now, Event::Woke).iter().any(is_death) {
                break;
            }
        }
    }

    /// A driver may be interrupted between two actions.
    #[test]
    fn table_update_precedes_reply() {
        let node = NodeName::parse("a@h").unwrap();
        let mut cluster = Cluster::new(Config::new(node, 1, Kind::Rust)).unwrap();
        let mut actions = vec![];
        cluster.step(Instant::ZERO, Event::Woke, &mut actions);
        let known = actions.len();
        let command = registry::Command::Join {
            scope: "default".into(),
            group: b"g"[..].into(),
            pid: b"p"[..].into(),
            meta: b""[..].into(),
        };
        let call = CallId(7);
        let command = crate::Command::Registry(command);
        cluster.step(Instant::ZERO, Event::Asked { call, command }, &mut actions);
        let reply = Answer::Registry(registry::Answer::Done);
        assert!(matches!(actions[known], Action::Table(Change::Joined(_))));
        assert_eq!(
            actions[known + 1..],
            [Action::Answer {
                call,
                answer: reply
            }]
        );
    }
}
