//! Represents a participant that waits to restart, so that admin requests still reach its node.

use std::sync::Arc;

use tiebeam_core::placement::Participant;
use tiebeam_core::placement::keeper::Order;
use tiebeam_wire::{Pid, Term};

use crate::node::process::Signal;
use crate::placement::request::tagged_error;
use crate::placement::settings::AdminRequestTerm;
use crate::placement::task::Task;
use crate::util::sync::Mutex;

/// The metadata key that distinguishes a stand-in from a participant.
const RESTARTING: &str = "restarting";

/// Keeps the properties with which the participant's next instance starts.
#[derive(Clone)]
pub(super) struct StandIn {
    task: Arc<Task>,
    next: Arc<Mutex<Participant>>,
}

impl StandIn {
    pub(super) fn new(task: Arc<Task>) -> Self {
        let next = Arc::new(Mutex::new(task.participant.clone()));
        Self { task, next }
    }

    /// Returns the properties for a new instance: its settings, with the operators' changes.
    pub(super) fn participant(&self) -> Participant {
        self.next.lock().clone()
    }

    /// Applies an admin request to the next instance, and returns the reply.
    pub(super) fn apply(&self, request: Order) -> Term {
        match request.apply_offline(&mut self.next.lock()) {
            Ok(()) => Term::atom("ok"),
            Err(refusal) => Term::tuple([Term::atom("error"), Term::atom(refusal.as_str())]),
        }
    }

    /// Keeps a pin that the running instance has accepted.
    pub(super) fn keep_pin(&self, slot: usize) {
        Order::Pin(slot).change(&mut self.next.lock());
    }

    /// Answers admin requests as a draining participant, which gets no slots. Returns if the
    /// application starts a participant itself, or the node stops.
    pub(super) async fn run(self) -> Option<()> {
        let task = Some(&self.task).filter(|task| !task.is_singleton())?;
        let mut process = task.node().spawn_anonymous().ok()?;
        process.refuse_system_messages();
        let (groups, mut updates) = (task.cluster.groups(), task.updates());
        let mut published = None;
        while running_participant(task).is_none() {
            let next = Participant {
                draining: true,
                ..self.participant()
            };
            if published.as_ref() != Some(&next) {
                let mut meta = task.metadata(published.insert(next));
                meta.insert(Term::atom(RESTARTING), Term::atom("true"));
                groups
                    .join_term(task.group(), process.pid(), &meta.into())
                    .await
                    .ok()?;
            }
            let signal = tokio::select! {
                signal = process.recv() => signal?,
                () = updates.changed() => continue,
            };
            if let Signal::Call(call) = signal {
                let (request, from) = call.into_parts();
                // The caller may be gone.
                let _ = from.reply_term(match Order::parse(&request) {
                    Some(request) => self.apply(request),
                    None => tagged_error("bad_request", request),
                });
            }
        }
        None
    }
}

/// Returns this node's participant, unless it is a stand-in.
pub(super) fn running_participant(task: &Task) -> Option<Pid> {
    let is_stand_in = |meta: Term| {
        meta.as_map()
            .is_some_and(|it| it.get_atom(RESTARTING).is_some())
    };
    let members = task.cluster.groups().local_members(task.group());
    members
        .into_iter()
        .filter(|member| !member.meta_term().is_ok_and(is_stand_in))
        .map(|member| member.pid)
        .find(|pid| task.node().is_process_alive(pid))
}
