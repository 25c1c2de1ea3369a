//! Feeds events to a partition's state machine, and carries out its effects.

mod forward;

use std::collections::{HashMap, VecDeque};
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tiebeam_core::dynamic_supervisor::Exit;
use tiebeam_core::dynamic_supervisor::partition::{
    ChildId, Effect, Event, Notice, Partition, Reply, RequestId, StoreReply, StoreRequest,
};
use tiebeam_core::placement::release::Mode;
use tiebeam_wire::Term;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::instance::{Command, Context, Instance, Outcome};
use super::owner::tagged;
use super::partitions::Partitions;
use super::requests::Requests;
use super::store::{Store, is_rejection};
use super::warnings::Cause;
use crate::cluster::raft::{LeadershipError, Token, lost_claim};
use crate::node::loss::Loss;
use crate::node::process::{Process, Signal};
use crate::placement::failing::{FailingEntry, reason_text};
use crate::placement::runner::{ReleaseReason, Report, RunnerControl, Slot};
use crate::placement::spec::Spec;
use crate::term::name::{Name, term_of};
use crate::util::time::core_duration;

type StoreCall = Pin<Box<dyn Future<Output = Result<StoreReply, LeadershipError>> + Send>>;

pub(super) struct Driver {
    machine: Partition,
    /// Time origin of the state machine.
    origin: Instant,
    context: Arc<Context>,
    slot: Slot,
    /// The token with which the lease was last seen valid, or `None` while suspended.
    token: Option<Token>,
    instances: HashMap<ChildId, Instance>,
    outcomes: mpsc::UnboundedReceiver<Outcome>,
    /// Each with whether it was logged as unreadable.
    failing: HashMap<ChildId, (FailingEntry, bool)>,
    /// [`Partitions::writes`] at the previous timer of a stop.
    seen_writes: Option<u64>,
    requests: Requests,
    store: Arc<Store>,
    store_call: Option<StoreCall>,
    /// Why the store last rejected a write.
    rejection: Option<Term>,
    /// Reports to send before the next event.
    reports: VecDeque<Report>,
    /// Holds the reservation. Declared after `instances`, so that it outlives the children.
    claimant: Process,
    /// Whether the manager knows that only the children that stay are left.
    is_settled: bool,
    needs_peers: bool,
    has_exited: bool,
}

impl Driver {
    pub(super) fn new(partitions: Arc<Partitions>, slot: Slot) -> Result<Self, Term> {
        let (settings, lease) = (&partitions.settings, Arc::clone(&slot.lease));
        let claimant = settings.node().spawn_anonymous();
        let claimant = claimant.map_err(|error| Term::from(error.to_string()))?;
        let store = Store::new(
            settings,
            slot.number(),
            Arc::clone(&lease),
            claimant.pid().clone(),
        );
        let (sender, outcomes) = mpsc::unbounded_channel();
        Ok(Self {
            machine: partitions.new_machine(),
            origin: Instant::now(),
            token: Some(lease.token()),
            context: Arc::new(Context {
                partitions,
                lease,
                outcomes: sender,
            }),
            slot,
            instances: HashMap::new(),
            outcomes,
            failing: HashMap::new(),
            seen_writes: None,
            requests: Requests::default(),
            store: Arc::new(store),
            store_call: None,
            rejection: None,
            reports: VecDeque::new(),
            claimant,
            is_settled: false,
            needs_peers: false,
            has_exited: false,
        })
    }

    pub(super) async fn run(mut self) -> Result<(), Term> {
        let mut imports = self.context.partitions.imports.subscribe();
        self.handle(Event::Timer, None);
        while !self.has_exited {
            while let Some(report) = self.reports.pop_front() {
                // Without a manager, this future is about to be dropped.
                let _ = self.slot.reports.send((self.slot.id, report)).await;
            }
            let since_origin = self
                .machine
                .deadline()
                .map(|at| Duration::from_micros(at.as_micros()));
            let deadline = since_origin.and_then(|delay| self.origin.checked_add(delay));
            let mut reason = None;
            let event = tokio::select! {
                biased;
                Ok(()) = self.slot.control.changed() => {
                    let control = *self.slot.control.borrow_and_update();
                    control_event(control, &self.context.partitions.settings.ring_spec)
                }
                signal = self.claimant.recv() => match signal {
                    Some(signal) if lost_claim(&signal).is_some() => Event::Lost,
                    Some(Signal::Call(call)) => {
                        let slot = self.slot.number();
                        let factories = &self.context.partitions.settings.factories;
                        let accept = |it| self.requests.accept(slot, it, &self.instances, factories);
                        forward::open(call).and_then(accept).unwrap_or(Event::Timer)
                    }
                    // The reservation was suspended or resumed.
                    Some(_) => Event::Timer,
                    None => return Err(Term::atom("killed")),
                },
                result = wait_for(self.store_call.as_mut()) => self.store_event(result),
                Some((event, cause)) = self.outcomes.recv() => {
                    reason = cause;
                    event
                }
                Ok(()) = imports.changed() => Event::Changed(None),
                Some(queued) = self.slot.requests.recv() => {
                    let (request, _) = queued.start();
                    let slot = self.slot.number();
                    let factories = &self.context.partitions.settings.factories;
                    let event = self.requests.accept(slot, request, &self.instances, factories);
                    event.unwrap_or(Event::Timer)
                }
                () = self.context.lease.changed(self.token) => Event::Timer,
                () = wait_for(deadline.map(sleep_until)) => Event::Timer,
            };
            self.handle(event, reason.as_ref());
            if std::mem::take(&mut self.needs_peers) && !self.read_peers() && self.is_settled {
                self.handle(Event::Release(Mode::Drain), None);
            }
            if self.is_settled != self.machine.is_settled() {
                self.is_settled = !self.is_settled;
                self.reports.push_back(Report::Settled(self.is_settled));
            }
        }
        self.store.release_reservation().await;
        Ok(())
    }

    fn store_event(&mut self, result: Result<StoreReply, LeadershipError>) -> Event {
        self.store_call = None;
        Event::Store(match result {
            Ok(reply) => reply,
            Err(error) if is_rejection(&error) => {
                self.rejection = Some(error.reason());
                StoreReply::Rejected
            }
            Err(_) => StoreReply::Unavailable,
        })
    }

    /// Handles an event, after the changes to the lease and the peers that it depends on.
    fn handle(&mut self, event: Event, reason: Option<&Term>) {
        if self
            .context
            .partitions
            .settings
            .node()
            .router()
            .is_stopping()
        {
            return self.step(Event::Lost, None);
        }
        let token = self.context.lease.current();
        if std::mem::replace(&mut self.token, token) != token && event != Event::Lost {
            self.step(token.map_or(Event::Suspend, |_| Event::Resume), None);
        }
        let needs_peers = match &event {
            Event::Release(_) => true,
            Event::Exited(id, _) => self
                .instances
                .remove(id)
                .is_none_or(|exited| !exited.is_stopping()),
            _ => false,
        };
        if needs_peers {
            self.read_peers();
        }
        self.watch_writes(&event);
        if let Event::Exited(id, Exit::Crashed) = &event
            && !self.failing.contains_key(id)
        {
            let warnings = &self.context.partitions.warnings;
            warnings.add(Cause::Crashed, id, reason);
        }
        self.step(event, reason);
    }

    /// Returns whether this node may keep children that have stayed behind.
    fn read_peers(&mut self) -> bool {
        let peers = self.context.partitions.peers();
        self.step(Event::Peers(peers.nodes), None);
        !peers.is_excluded
    }

    /// Reports whether the other partitions of a stop have stored states.
    fn watch_writes(&mut self, event: &Event) {
        let writes = self.context.partitions.writes.load(Ordering::Relaxed);
        match event {
            Event::Release(Mode::Stop(_)) => self.seen_writes = Some(writes),
            Event::Timer if self.seen_writes.is_some_and(|seen| seen != writes) => {
                self.seen_writes = Some(writes);
                self.step(Event::StoreProgress, None);
            }
            _ => {}
        }
    }

    fn forward(&mut self, request: RequestId, id: ChildId) {
        let holders = self.store.holders().filter(|(_, ids)| ids.contains(&id));
        let holders: Vec<_> = holders.map(|(holder, _)| holder).collect();
        let node = self.context.partitions.settings.node();
        let (slot, outcomes) = (self.slot.number(), self.context.outcomes.clone());
        self.requests.forward(request, &id, |term| {
            let (caller, id) = (node.clone(), id.clone());
            node.runtime().work(async move {
                let answer = forward::ask(&caller, holders, slot, term_of(&id), term).await;
                // The partition may have exited.
                let _ = outcomes.send((Event::Forwarded(request, id, answer.is_some()), answer));
            })
        });
    }

    fn step(&mut self, event: Event, reason: Option<&Term>) {
        let now = tiebeam_core::Instant::from_micros(self.origin.elapsed().as_micros() as u64);
        let mut effects = Vec::new();
        let missing_code = matches!(event, Event::Exited(_, Exit::MissingCode));
        self.machine.handle(now, event, &mut effects);
        for effect in effects {
            self.execute(effect, reason, missing_code);
        }
    }

    fn execute(&mut self, effect: Effect, reason: Option<&Term>, missing_code: bool) {
        match effect {
            Effect::Store(request) => self.call_store(request),
            Effect::Start {
                id, spec, state, ..
            } => self.start(id, &spec, state.as_deref()),
            Effect::Register(id) => self.with_instance(&id, Instance::register),
            Effect::Drain(id, mode) => {
                self.with_instance(&id, |it| it.command(Command::Drain(mode)))
            }
            Effect::Admit(id) => self.with_instance(&id, |it| it.command(Command::Admit)),
            Effect::Forward(request, id) => self.forward(request, id),
            // The events must follow the remaining effects.
            Effect::ReadPeers => self.needs_peers = true,
            Effect::WarnLinks(id) => {
                self.with_instance(&id, |instance| instance.command(Command::Interrupt));
            }
            Effect::Stop(id) => self.stop(id),
            Effect::Kill(id) => self.with_instance(&id, |instance| instance.server().kill()),
            // Children read the lease themselves, so they are already suspended or resumed.
            Effect::Suspend => self.instances.values_mut().for_each(Instance::suspend),
            Effect::Resume => {}
            // The partition exits, and has just killed the child.
            Effect::Reply(request, id, Reply::Terminated) if self.instances.contains_key(&id) => {
                let caller = self.requests.take(request, &id);
                let finished = self.instances[&id].finished();
                let runtime = self.context.partitions.settings.node().runtime();
                runtime.services().spawn(async move {
                    finished.await;
                    if let Some(caller) = caller {
                        caller.reply(tagged("answer", Term::atom("ok")));
                    }
                });
            }
            Effect::Reply(request, id, reply) => {
                let server = self.instances.get(&id).map(Instance::server);
                let pid = server
                    .filter(|server| server.is_alive())
                    .map(|server| server.pid());
                let reason = match reply {
                    Reply::Rejected => self.rejection.as_ref(),
                    _ => reason,
                };
                self.requests.reply(request, &id, &reply, pid, reason);
            }
            Effect::Notify(id, notice) => self.notify(&id, notice, reason, missing_code),
            Effect::Relocate => self.reports.push_back(Report::Relocate),
            Effect::Decline => self.reports.push_back(Report::Decline),
            Effect::Movable => self.reports.push_back(Report::Movable),
            Effect::Detach => self.reports.push_back(Report::Detach),
            Effect::Exit => {
                self.instances.clear();
                self.has_exited = true;
            }
            Effect::Stalled(total) => self.context.partitions.settings.node().stop_stalled(total),
            Effect::RequestTurn(_) | Effect::EndTurn => {
                debug_assert!(false, "partitions on a Rust node take no turns");
            }
        }
    }

    fn with_instance(&mut self, id: &ChildId, apply: impl FnOnce(&mut Instance)) {
        if let Some(instance) = self.instances.get_mut(id) {
            apply(instance);
        }
    }

    fn start(&mut self, id: ChildId, spec: &[u8], state: Option<&[u8]>) {
        match Instance::start(&self.context, id.clone(), spec, state) {
            Ok(instance) => {
                self.requests.record_start(&id, instance.server().pid());
                self.instances.insert(id, instance);
            }
            // The receiver is in `self`.
            Err((exit, reason)) => drop(
                self.context
                    .outcomes
                    .send((Event::Exited(id, exit), Some(reason))),
            ),
        }
    }

    fn stop(&mut self, id: ChildId) {
        let Some(instance) = self.instances.get(&id) else {
            return;
        };
        // `Command::Interrupt` includes the stop.
        if !instance.is_stopping() {
            instance.command(Command::Stop);
        }
        let event = Event::Stopping(id, core_duration(instance.shutdown_timeout()));
        // The receiver is in `self`.
        let _ = self.context.outcomes.send((event, None));
    }

    fn call_store(&mut self, request: StoreRequest) {
        // A new child can be looked up as soon as its start is acknowledged.
        let registered = match &request {
            StoreRequest::Create(id, _) => self
                .instances
                .get_mut(id)
                .and_then(|new| new.registered.take()),
            _ => None,
        };
        let store = Arc::clone(&self.store);
        let partitions = Arc::clone(&self.context.partitions);
        let has_states = matches!(request, StoreRequest::Save(_) | StoreRequest::SavePart(..));
        let is_stop = self.slot.control.borrow().stop_began.is_some();
        let fills = has_states && is_stop && !partitions.settings.ring_spec.has_successor();
        self.store_call = Some(Box::pin(async move {
            if let Some(registered) = registered {
                let _ = registered.await;
            }
            let reply = store.execute(request, fills).await?;
            partitions
                .writes
                .fetch_add(has_states.into(), Ordering::Relaxed);
            Ok(reply)
        }));
    }

    fn notify(&mut self, id: &ChildId, notice: Notice, reason: Option<&Term>, missing_code: bool) {
        let Partitions {
            settings, warnings, ..
        } = &*self.context.partitions;
        let cause = match notice {
            Notice::Failing(failures) | Notice::Unreadable(failures) => {
                let is_unreadable = matches!(notice, Notice::Unreadable(_));
                let (entry, is_logged) = self.failing.entry(id.clone()).or_insert_with(|| {
                    warnings.add(Cause::Failing, id, reason);
                    let name = Name::from((&settings.name, Name::from_bytes_unchecked(id)));
                    (FailingEntry::new(&settings.ring_spec.cluster, name), false)
                });
                if is_unreadable && !std::mem::replace(is_logged, true) {
                    warnings.add(Cause::Unreadable, id, reason);
                }
                let mut reason = reason_text(reason.unwrap_or(&Term::atom("unknown")));
                if is_unreadable {
                    reason.push_str("; its stored state is kept until it is discarded");
                }
                entry.set_stored_state(is_unreadable);
                return entry.record(reason, failures, missing_code);
            }
            Notice::Recovered => return drop(self.failing.remove(id)),
            Notice::StateMissing => return settings.node().losses().count(Loss::States(1)),
            Notice::StateConsumed => Cause::StateConsumed,
            Notice::CrashedWithState => Cause::CrashedWithState,
            Notice::Relocating => Cause::Relocating,
            Notice::GaveUp => Cause::GaveUp {
                is_deleted: settings.delete_failing,
            },
            Notice::TemporaryEnded => Cause::TemporaryExited,
            Notice::NotDeleted => Cause::NotDeleted,
            Notice::ShutdownCutShort => Cause::ShutdownCutShort,
            Notice::MovePostponed => Cause::MovePostponed,
            Notice::MovedWithoutState => return warnings.add(Cause::MovedWithoutState, id, None),
            Notice::CopyStopped => Cause::CopyStopped,
            Notice::StateDropped(cause) => Cause::StateDropped(cause),
            Notice::StartedWithoutState | Notice::CastsDropped => {
                return debug_assert!(false, "only the BEAM's partitions cause {notice:?}");
            }
        };
        warnings.add(cause, id, reason);
    }
}

impl Drop for Driver {
    /// A cancelled partition still replies to its callers and logs the states that it drops.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.step(Event::Lost, None);
        }
    }
}

fn control_event(control: RunnerControl, ring_spec: &Spec) -> Event {
    match control.release.filter(|_| !control.kill) {
        Some(ReleaseReason::Lost) | None => Event::Lost,
        Some(_) => Event::Release(control.mode(ring_spec)),
    }
}

async fn wait_for<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}
