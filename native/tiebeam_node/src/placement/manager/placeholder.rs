//! Represents a manager that waits to restart, so that admin requests still reach its node.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::placement::Participant;
use tiebeam_core::placement::reconciler::AdminRequest;
use tiebeam_wire::{Pid, Term};
use tokio::time::timeout;

use crate::node::process::{Process, Signal};
use crate::placement::request::{PASSES_CASTS, tagged_error};
use crate::placement::ring::serve_discard;
use crate::placement::settings::AdminRequestTerm;
use crate::placement::spec::Spec;
use crate::util::sync::Mutex;

/// The metadata key that distinguishes a placeholder from a manager.
const RESTARTING: &str = "restarting";

/// How long a stalled cluster server may delay the exit of a failed instance.
const ENTER_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps the properties with which the manager's next instance starts.
#[derive(Clone)]
pub(super) struct Placeholder {
    spec: Arc<Spec>,
    next: Arc<Mutex<Participant>>,
    /// It is listed from before one instance exits until the next is listed, because an operator
    /// who drains a whole node would miss a manager that is absent for a moment.
    process: Arc<tokio::sync::Mutex<Option<Process>>>,
}

impl Placeholder {
    pub(super) fn new(spec: Arc<Spec>) -> Self {
        let next = Arc::new(Mutex::new(spec.participant.clone()));
        let process = Arc::default();
        Self {
            spec,
            next,
            process,
        }
    }

    /// Returns the properties for a new instance: its settings, with the operators' changes.
    pub(super) fn participant(&self) -> Participant {
        self.next.lock().clone()
    }

    /// Applies an admin request to the next instance, and returns the reply.
    pub(super) fn apply(&self, request: AdminRequest) -> Term {
        match request.apply_offline(&mut self.next.lock()) {
            Ok(()) => Term::atom("ok"),
            Err(refusal) => Term::tuple([Term::atom("error"), Term::atom(refusal.as_str())]),
        }
    }

    /// Keeps a pin that the running instance has accepted.
    pub(super) fn keep_pin(&self, slot: usize) {
        AdminRequest::Pin(slot).change(&mut self.next.lock());
    }

    /// Runs an instance of the manager. If it fails, the placeholder is listed before it exits.
    pub(super) async fn around(
        self,
        mut instance: impl Future<Output = Result<(), Term>> + Unpin,
    ) -> Result<(), Term> {
        let result = tokio::select! {
            biased;
            result = &mut instance => result,
            _ = self.leave() => instance.await,
        };
        if result.is_err() && self.spec.rejoins {
            let _ = timeout(ENTER_TIMEOUT, self.enter()).await;
        }
        result
    }

    /// Lists the placeholder, whose requests wait for [`Self::run`].
    async fn enter(&self) -> Option<()> {
        let mut process = self.process.lock().await;
        if process.is_none() && !self.spec.is_singleton() {
            let new = process.insert(self.spec.node().spawn_anonymous().ok()?);
            new.refuse_system_messages();
            self.publish(new.pid().clone(), &self.participant()).await?;
        }
        Some(())
    }

    /// Passes the remaining requests to a new instance once that is listed, and exits.
    async fn leave(&self) -> Option<()> {
        let mut process = self.process.lock().await.take()?;
        let mut updates = self.spec.updates();
        let instance = loop {
            match running_manager(&self.spec) {
                Some(instance) => break instance,
                None => updates.changed().await,
            }
        };
        while let Some(signal) = process.try_recv() {
            if let Signal::Call(call) = signal {
                let (request, from) = call.into_parts();
                let call = Term::tuple([Term::atom("$gen_call"), from.to_term(), request]);
                self.spec.node().send(&instance, call).ok()?;
            }
        }
        Some(())
    }

    async fn publish(&self, pid: Pid, next: &Participant) -> Option<()> {
        let draining = Participant {
            draining: true,
            ..next.clone()
        };
        let mut spec = Spec::clone(&self.spec);
        // New owners would wait for its reply.
        spec.meta.retain(|(key, _)| *key != PASSES_CASTS);
        let mut meta = spec.metadata(&draining);
        meta.insert(Term::atom(RESTARTING), Term::atom("true"));
        let groups = self.spec.cluster.groups();
        groups
            .join_term(self.spec.group(), &pid, &meta.into())
            .await
            .ok()
    }

    /// Answers admin requests as a draining participant, which gets no slots. Returns if the
    /// application starts a manager itself, or the node stops.
    pub(super) async fn run(self) -> Option<()> {
        self.enter().await?;
        let spec = &self.spec;
        let mut listed = self.process.lock().await;
        let process = listed.as_mut()?;
        let mut updates = spec.updates();
        let mut published = None;
        while running_manager(spec).is_none() {
            let next = self.participant();
            if published.as_ref() != Some(&next) {
                self.publish(process.pid().clone(), published.insert(next))
                    .await?;
            }
            let signal = tokio::select! {
                signal = process.recv() => signal?,
                () = updates.changed() => continue,
            };
            if let Signal::Call(call) = signal {
                let (request, from) = call.into_parts();
                let Some(from) = serve_discard(spec, &request, from) else {
                    continue;
                };
                // The caller may be gone.
                let _ = from.reply_term(match AdminRequest::parse(&request) {
                    Some(request) => self.apply(request),
                    None => tagged_error("bad_request", request),
                });
            }
        }
        *listed = None;
        None
    }
}

/// Returns this node's manager, unless it is a placeholder.
pub(super) fn running_manager(spec: &Spec) -> Option<Pid> {
    let is_placeholder = |meta: Term| {
        meta.as_map()
            .is_some_and(|it| it.get_atom(RESTARTING).is_some())
    };
    let members = spec.cluster.groups().local_members(spec.group());
    members
        .into_iter()
        .filter(|member| !member.meta_term().is_ok_and(is_placeholder))
        .map(|member| member.pid)
        .find(|pid| spec.node().is_process_alive(pid))
}
