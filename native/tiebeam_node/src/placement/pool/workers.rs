//! Runs a node's workers of a pool, or a singleton's server.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tiebeam_core::placement::casts;
use tiebeam_core::placement::reconciler::Sharing;
use tiebeam_core::placement::release::{Action, Event};
use tiebeam_wire::{Map, Term};
use tokio::time::{Instant, sleep};

use super::{ClusterPool, Route};
use crate::cluster::raft::Token;
use crate::node::gen_server::{GenServer, Startup, run_lifecycle};
use crate::node::loss::{Cause, Loss};
use crate::node::process::Process;
use crate::placement::callbacks::{self, Callbacks};
use crate::placement::gate::{self, Draining, Gate, Gated, Identity, ServerProcess};
use crate::placement::lease::Lease;
use crate::placement::links;
use crate::placement::release::Watcher;
use crate::placement::runner::{ReleaseReason, Slot, Work};
use crate::placement::spec::Spec;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::time::{core_duration, std_duration};

/// Creates a worker's server. It hides the server's type, so that all pools share their code.
pub(crate) trait Factory: Send + Sync {
    fn create(&self, token: Option<Token>, gate: Arc<Gate>, has_replicas: bool) -> Body;
}

/// Runs a server in its process.
type Body = Box<dyn FnOnce(Process, Startup) -> BoxFuture<'static, Result<(), Term>> + Send>;

impl<S: GenServer, F: Fn(Option<Token>) -> S + Send + Sync> Factory for F {
    fn create(&self, token: Option<Token>, gate: Arc<Gate>, has_replicas: bool) -> Body {
        let mut server = Gated::new(self(token), gate);
        server.has_replicas = has_replicas;
        Box::new(|process, startup| Box::pin(run_lifecycle(server, process, startup)))
    }
}

/// The `Work` implementation for pools: the local workers, by slot.
pub(crate) struct Workers {
    spec: Spec,
    /// The process group in which callers find the workers.
    group: Name,
    worker: Arc<dyn Factory>,
    running: Mutex<HashMap<u32, Arc<Worker>>>,
}

/// A worker's process, which is killed when this is dropped.
struct Worker {
    server: ServerProcess,
    gate: Arc<Gate>,
}

impl Worker {
    /// Waits for the casts of senders that have not seen the worker leave its group.
    async fn await_late_casts(&self) {
        let (began, mut latest) = (Instant::now(), Instant::now());
        let age = |since: Instant| core_duration(since.elapsed());
        while !casts::have_ceased(age(latest), age(began)) {
            sleep(std_duration(casts::POLL_INTERVAL)).await;
            if self.gate.take_new_cast() {
                latest = Instant::now();
            }
        }
    }

    /// Runs a release up to [`Action::Stop`]. Returns false if it gives up.
    async fn drain(&self, watcher: &mut Watcher<'_>) -> bool {
        let mut draining = Draining::new(&self.server, &self.gate, false);
        draining.next(watcher, || {}).await != Action::GiveUp
    }
}

impl Workers {
    pub(crate) fn new(spec: &Spec, group: Name, worker: Arc<dyn Factory>) -> Self {
        Self {
            spec: spec.clone(),
            group,
            worker,
            running: Mutex::default(),
        }
    }

    /// Accounts for the casts that a worker leaves. Those of a pool's worker that was killed for its
    /// lease go to the next one.
    fn pass_on(&self, lease: Arc<Lease>, gate: Arc<Gate>) -> impl FnOnce(Vec<Term>) + use<> {
        let spec = self.spec.clone();
        move |mut casts| {
            let cause = match lease.current() {
                _ if gate.is_shedding() => Cause::Shutdown,
                None => Cause::LeaseLost,
                Some(_) => Cause::Crash,
            };
            if cause == Cause::LeaseLost && !spec.is_singleton() && !casts.is_empty() {
                let pool = ClusterPool::new(spec.clone());
                casts.retain(|cast| pool.cast_term(Route::LocalFirst, cast.clone()).is_err());
            }
            let lost = Loss::Casts(casts.len() + gate.take_shed());
            let work = format_args!("the {}", spec.label());
            spec.node().losses().report(work, lost, cause);
        }
    }

    fn running(&self) -> MutexGuard<'_, HashMap<u32, Arc<Worker>>> {
        self.running.lock()
    }
}

impl Work for Workers {
    fn run(self: Arc<Self>, slot: Slot, spec: Arc<Spec>) -> BoxFuture<'static, Result<(), Term>> {
        Box::pin(async move { callbacks::run(&self, slot, &spec).await })
    }
}

impl Callbacks for Workers {
    async fn on_acquire(&self, slot: u32, lease: &Arc<Lease>) -> Result<(), Term> {
        let token = lease.token();
        let (node, local) = (self.spec.node(), self.spec.sharing == Sharing::Local);
        let mut meta = Map::new();
        if !local {
            meta.insert(Term::atom("slot"), Term::from(slot));
            meta.insert(Term::atom("token"), Term::from(token.0));
        }
        let reason = |error: &dyn fmt::Display| Term::from(error.to_string());
        // Spawn first: otherwise a spawn failure would drop the server here, where its destructor
        // must not block.
        let mut process = node.spawn_anonymous().map_err(|error| reason(&error))?;
        let gate = Arc::default();
        process.on_unhandled_casts(self.pass_on(Arc::clone(lease), Arc::clone(&gate)));
        let has_replicas = !self.spec.is_singleton();
        let body = (self.worker).create((!local).then_some(token), Arc::clone(&gate), has_replicas);
        let (startup, started) = Startup::new(None, None);
        let (work, id) = (self.group.clone(), None);
        let server = ServerProcess::run(process, lease, |process| {
            Identity { work, id }.scope(body(process, startup))
        });
        // From here on the worker is killed if this future is dropped.
        let worker = Arc::new(Worker { server, gate });
        started.wait().await.map_err(|error| reason(&error))?;
        let (cluster, group, pid) = (&self.spec.cluster, self.group.clone(), worker.server.pid());
        let meta = gate::publish(meta, pid);
        let joined = match self.spec.is_singleton() {
            true => cluster.groups().join_term(group, pid, &meta).await,
            false => cluster.offers().add(group, pid, meta, !local).await,
        };
        // A worker that has already exited did start, and `hold` returns its reason.
        if worker.server.is_alive() {
            joined.map_err(|error| reason(&error))?;
        }
        self.running().insert(slot, worker);
        Ok(())
    }

    async fn hold(&self, slot: u32, _lease: &Arc<Lease>) -> Term {
        let exit = self.running().get(&slot).map(|it| it.server.exited());
        match exit {
            Some(exit) => exit.await,
            None => Term::atom("noproc"),
        }
    }

    async fn drain(&self, slot: u32, watcher: &mut Watcher<'_>) {
        let worker = self.running().get(&slot).cloned();
        let Some(worker) = worker.filter(|it| !it.server.is_suspended_without_messages()) else {
            return watcher.report(Event::Finished);
        };
        let spec = &self.spec;
        if spec.is_singleton() {
            worker.drain(watcher).await;
            return;
        }
        // Callers must still find the only worker while it awaits a slow reply.
        let is_alone = spec.cluster.group_members(&self.group).len() <= 1;
        if is_alone && worker.gate.owes_replies() && !worker.drain(watcher).await {
            return;
        }
        let offers = spec.cluster.offers();
        // If this fails, the worker still leaves the group when it exits.
        let _ = offers.remove(self.group.clone(), worker.server.pid()).await;
        worker.await_late_casts().await;
        watcher.restart();
        worker.drain(watcher).await;
    }

    fn release(&self, slot: u32, reason: ReleaseReason) -> impl Future<Output = ()> + Send {
        let worker = self.running().remove(&slot);
        async move {
            let Some(worker) = worker else {
                return;
            };
            if reason == ReleaseReason::Lost || worker.server.is_suspended_without_messages() {
                return;
            }
            if worker.gate.has_open_calls() {
                warn!(
                    task = %self.spec.group(),
                    "stopping a server with unanswered calls, which fail"
                );
            }
            let (node, server) = (self.spec.node(), &worker.server);
            links::warn(node, server.pid(), self.spec.release_timeout).await;
            // The `sys:terminate/2` message, which is handled after all earlier messages.
            let end = Term::tuple([Term::atom("terminate"), Term::atom("shutdown")]);
            server.system_request(end).await;
            server.exited().await;
        }
    }
}
