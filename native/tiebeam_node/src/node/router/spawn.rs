//! Incoming and outgoing spawn requests.
//!
//! Source: *Distribution Protocol*, `SPAWN_REQUEST` and `SPAWN_REPLY`.

use std::collections::VecDeque;
use std::sync::Arc;

use tiebeam_wire::control::{Control, SpawnResult};
use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::sync::oneshot;

use crate::node::error::SpawnError;
use crate::node::process::Target;
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::{Mailbox, Receiver};
use crate::node::router::{Outcome, Routed, Router};

/// Options for spawning a process on another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpawnOptions {
    /// Whether to link the new process to its parent.
    pub link: bool,
    /// Whether the parent monitors the new process.
    pub monitor: bool,
}

/// An outgoing spawn request awaiting its reply.
#[derive(Debug)]
pub(crate) struct Spawning {
    /// The target node.
    pub(super) node: Atom,
    parent: Arc<Entry>,
    /// Delivers the pid to the waiting task. Unused by RPCs, which wait for the exit instead.
    reply: Option<oneshot::Sender<Result<Pid, Atom>>>,
}

/// An incoming spawn request.
pub(super) struct SpawnRequest {
    pub(super) reference: Reference,
    pub(super) from: Pid,
    pub(super) group_leader: Pid,
    pub(super) module: Atom,
    pub(super) function: Atom,
    pub(super) options: Term,
    pub(super) args: Term,
}

/// A process created for a spawn request, and the function to run in it.
pub(crate) struct Spawned {
    pub(crate) entry: Arc<Entry>,
    pub(crate) receiver: Receiver,
    pub(crate) module: Atom,
    pub(crate) function: Atom,
    pub(crate) args: Term,
    /// The request reference, which doubles as the requester's monitor reference.
    pub(crate) reference: Reference,
    pub(crate) is_remote: bool,
}

impl Router {
    /// Handles a spawn request. The reply precedes any signal from the new process.
    pub(super) fn spawn_requested(&self, request: SpawnRequest) {
        let SpawnRequest {
            reference,
            from,
            group_leader,
            module,
            function,
            options,
            args,
        } = request;
        let refuse = |reason| self.refuse_spawn(reference.clone(), from.clone(), reason);
        let Some(SpawnOptions { link, monitor }) = read_options(&options) else {
            return refuse("badopt");
        };
        let Some(starter) = self.starter.get() else {
            return refuse("notsup");
        };
        let (mailbox, receiver) = Mailbox::task(self.limits());
        let Ok(entry) = self.add_process(mailbox, group_leader) else {
            return refuse("system_limit");
        };
        {
            let mut state = entry.state();
            if monitor {
                let target = Target::Pid(entry.pid.clone());
                state
                    .watched_by
                    .insert(reference.clone(), (from.clone(), target));
            }
            if link {
                state.links.linked_by(from.clone());
            }
        }
        let is_remote = from.node != self.name;
        let reply = Control::SpawnReply {
            reference: reference.clone(),
            to: from.clone(),
            linked: link,
            monitored: monitor,
            result: SpawnResult::Pid(entry.pid.clone()),
        };
        self.route(from.node, reply, None);
        starter(Spawned {
            entry,
            receiver,
            module,
            function,
            args,
            reference,
            is_remote,
        });
    }

    /// Replies to a spawn request with an error.
    pub(super) fn refuse_spawn(&self, reference: Reference, from: Pid, reason: &'static str) {
        let node = from.node.clone();
        let control = Control::SpawnReply {
            reference,
            to: from,
            linked: false,
            monitored: false,
            result: SpawnResult::Error(Atom::of(reason)),
        };
        self.route(node, control, None);
    }

    /// Records an outgoing spawn request, so that its reply can be routed to the parent.
    pub(crate) fn track_spawn_request(
        &self,
        reference: &Reference,
        node: Atom,
        parent: &Arc<Entry>,
    ) -> oneshot::Receiver<Result<Pid, Atom>> {
        let (sender, receiver) = oneshot::channel();
        let spawning = Spawning {
            node,
            parent: Arc::clone(parent),
            reply: Some(sender),
        };
        self.spawning.insert(reference.clone(), spawning);
        receiver
    }

    /// Handles a spawn reply. Installs the link and monitor before any signal from the child is
    /// read.
    pub(super) fn spawn_replied(
        &self,
        reference: &Reference,
        to: Pid,
        linked: bool,
        monitored: bool,
        result: SpawnResult,
        work: &mut VecDeque<Routed>,
    ) {
        let child = match result {
            SpawnResult::Error(reason) => return self.spawn_refused(reference, reason),
            SpawnResult::Pid(child) => child,
        };
        let spawning = self
            .spawning
            .remove(reference)
            .map(|(_, spawning)| spawning);
        let parent = spawning
            .as_ref()
            .map(|spawning| Arc::clone(&spawning.parent));
        let adopted = parent.is_some_and(|parent| {
            let mut state = parent.state();
            if state.exited.is_some() {
                return false;
            }
            if linked {
                state.links.linked_by(child.clone());
            }
            if monitored {
                let target = Target::Pid(child.clone());
                state
                    .monitoring
                    .insert(reference.clone(), (target, child.node.clone()));
            }
            true
        });
        if adopted {
            // A remote call waits for the exit, not for the pid.
            if let Some(reply) = spawning.and_then(|spawning| spawning.reply) {
                let _ = reply.send(Ok(child));
            }
        } else {
            // The parent exited in the meantime, so notify the child.
            if monitored {
                let control = Control::Demonitor {
                    from: to.clone(),
                    target: tiebeam_wire::control::Target::Pid(child.clone()),
                    reference: reference.clone(),
                };
                work.push_back(Routed::new(child.node.clone(), control, None));
            }
            if linked {
                let control = Control::Exit {
                    from: to,
                    to: child.clone(),
                };
                let reason = Some(Term::atom("noproc"));
                work.push_back(Routed::new(child.node, control, reason));
            }
        }
    }

    /// Fails a spawn request after a refusal or a disconnect.
    pub(super) fn spawn_refused(&self, reference: &Reference, reason: Atom) {
        if let Some((_, spawning)) = self.spawning.remove(reference)
            && let Some(reply) = spawning.reply
        {
            let _ = reply.send(Err(reason.clone()));
        }
        self.complete_request(reference, Outcome::Refused(reason));
    }

    pub(crate) fn spawn_forgotten(&self, reference: &Reference) {
        self.spawning.remove(reference);
    }

    /// Creates a process that a task reads.
    pub(crate) fn new_task_process(&self) -> Result<(Arc<Entry>, Receiver), SpawnError> {
        let (mailbox, receiver) = Mailbox::task(self.limits());
        Ok((self.add_process(mailbox, self.group_leader())?, receiver))
    }
}

/// Parses OTP spawn options. Returns `None` for an improper list, or an option unknown to OTP.
fn read_options(options: &Term) -> Option<SpawnOptions> {
    let mut read = SpawnOptions::default();
    for option in options.as_list()? {
        match option {
            Term::Atom(atom) => match atom.as_str() {
                "link" => read.link = true,
                "monitor" => read.monitor = true,
                _ => return None,
            },
            Term::Tuple(pair) if pair.len() == 2 => match pair[0].as_atom()?.as_str() {
                "monitor" => read.monitor = true,
                setting if is_setting(setting, &pair[1]) => {}
                _ => return None,
            },
            _ => return None,
        }
    }
    Some(read)
}

/// Whether this is a valid BEAM process tuning option. These have no effect on Rust processes.
fn is_setting(name: &str, value: &Term) -> bool {
    let size = value.as_integer().is_some_and(|size| size >= 0);
    let one_of = |values: &[&str]| values.iter().any(|known| value.is_atom(known));
    match name {
        "priority" => one_of(&["low", "normal", "high", "max"]),
        "fullsweep_after" | "min_heap_size" | "min_bin_vheap_size" => size,
        "max_heap_size" => size || value.as_map().is_some(),
        "message_queue_data" => one_of(&["on_heap", "off_heap", "mixed"]),
        "async_dist" => one_of(&["true", "false"]),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn otp_spawn_options_parse() {
        let options = Term::list([
            Term::atom("link"),
            Term::tuple([Term::atom("priority"), Term::atom("high")]),
            Term::atom("monitor"),
        ]);
        assert_eq!(
            read_options(&options),
            Some(SpawnOptions {
                link: true,
                monitor: true
            })
        );
        assert_eq!(read_options(&Term::list([])), Some(SpawnOptions::default()));
    }

    #[test]
    fn unknown_spawn_options_are_rejected() {
        assert_eq!(read_options(&Term::list([Term::atom("fast")])), None);
        let priority = Term::tuple([Term::atom("priority"), Term::atom("none")]);
        assert_eq!(read_options(&Term::list([priority])), None);
        assert_eq!(read_options(&Term::atom("link")), None);
    }
}
