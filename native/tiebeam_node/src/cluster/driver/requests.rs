//! Passes requests from handles and processes to the core.

use std::pin::pin;
use std::sync::Arc;

use tiebeam_core::raft::fsm::MAX_WATCHES;
use tiebeam_core::raft::group;
use tiebeam_core::{Answer, Command, Event, registry};
use tokio::sync::{mpsc, oneshot};

use crate::cluster::codec::pid_of;
use crate::cluster::driver::Driver;
use crate::cluster::driver::calls::reply;
use crate::cluster::driver::watched::MAX_REMOTE;
use crate::cluster::membership::handle::{DriverRequest, MAX_REQUESTS, Requester};
use crate::cluster::raft::kv::KvChanges;
use crate::node::process::Process;

impl Driver {
    /// Steps the core once with a batch of queued requests, so that the registry replicates them in
    /// one message.
    pub(super) fn requests(
        &mut self,
        first: DriverRequest,
        waiting: &mut mpsc::Receiver<DriverRequest>,
        process: &Process,
    ) {
        let mut events = Vec::new();
        let mut next = Some(first);
        let mut count = 0;
        while let Some(request) = next {
            // Dropped watches must not count toward the limit for this one.
            if matches!(request.requester, Requester::Watch(..))
                && pin!(self.leadership.replica.watch_dropped.notified()).enable()
            {
                events.extend(self.cancel_dropped_watches());
            }
            events.extend(self.request_event(request, process));
            count += 1;
            next = (count < MAX_REQUESTS)
                .then(|| waiting.try_recv().ok())
                .flatten();
        }
        self.step(events, process);
    }

    /// Registers the entries of the previous cluster server, unless their processes have exited. A
    /// name that another node has taken meanwhile is then lost in an ordinary conflict.
    pub(in crate::cluster) fn restore(
        &mut self,
        entries: Vec<registry::Command>,
        process: &Process,
    ) {
        let request = |entry| DriverRequest {
            command: Command::Registry(entry),
            requester: Requester::Handle(oneshot::channel().0),
        };
        let requests = entries.into_iter().map(request);
        let events: Vec<_> = requests
            .filter_map(|it| self.request_event(it, process))
            .collect();
        self.step(events, process);
    }

    pub(super) fn cancel_dropped_watches(&mut self) -> Vec<Event> {
        let dropped = self.watches.remove_dropped().into_iter();
        let cancel = |watch| self.without_reply(group::Command::Unwatch { watch });
        dropped.map(cancel).collect()
    }

    /// Converts a request to a core event. Returns `None` if it needs no further reply.
    pub(super) fn request_event(
        &mut self,
        DriverRequest {
            mut command,
            requester,
        }: DriverRequest,
        process: &Process,
    ) -> Option<Event> {
        let requester = match (requester, &mut command) {
            (Requester::Watch(_, changes, _), _) if changes.is_closed() => return None,
            (Requester::Watch(waiting, changes, overflow), Command::Raft(request)) => {
                if let group::Command::Watch { watch, prefix } = &mut request.command {
                    let Some((shared, receiver)) = self.watches.add(*watch, prefix, overflow)
                    else {
                        let busy = group::Answer::Busy { limit: MAX_WATCHES };
                        reply(Requester::Handle(waiting), Answer::Raft(busy));
                        return None;
                    };
                    *watch = shared;
                    drop(changes.send(KvChanges::new(self.leadership.clone(), receiver)));
                }
                Requester::Handle(waiting)
            }
            (requester, _) => requester,
        };
        if let Some(pid) = process_of(&command) {
            let Some(pid) = pid_of(pid, &mut self.atoms) else {
                reply(requester, Answer::Registry(registry::Answer::Exited));
                return None;
            };
            // The process may have exited since the request was sent. The monitor reports any later
            // exit.
            let own = pid.node == *self.node.name();
            if own && !self.node.is_process_alive(&pid) {
                reply(requester, Answer::Registry(registry::Answer::Exited));
                return None;
            }
            if !self.watched.add(&pid, process) {
                let full = registry::Refusal::Full { limit: MAX_REMOTE };
                reply(requester, Answer::Registry(registry::Answer::Refused(full)));
                return None;
            }
        }
        if let Command::Registry(registry::Command::Unregister { scope, name, pid }) = &command {
            self.unregistering(scope, name, pid.as_deref());
        }
        let call = self.calls.add(requester);
        Some(Event::Asked { call, command })
    }
}

/// Returns the process that a command registers, joins to a group or acquires a claim for. The
/// driver monitors it and reports its exit to the core.
fn process_of(command: &Command) -> Option<&Arc<[u8]>> {
    match command {
        Command::Registry(
            registry::Command::Register { pid, .. } | registry::Command::Join { pid, .. },
        ) => Some(pid),
        Command::Raft(request) => match &request.command {
            group::Command::Acquire { pid, .. } => Some(pid),
            _ => None,
        },
        _ => None,
    }
}
