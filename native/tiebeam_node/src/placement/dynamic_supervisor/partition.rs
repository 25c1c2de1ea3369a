//! A partition on its owner, and its children.
//!
//! They run below a [`Supervisor`] of their own, which starts and stops them, and never restarts them: each child has a task that
//! does. The keys of a partition are those of `Tiebeam.DynamicSupervisor.Store`.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tiebeam_wire::{Pid, Term};
use tokio::sync::{self, OwnedMutexGuard, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tracing::{error, warn};

use super::child::Child;
use super::handoff::HandoffStates;
use super::partitions::Settings;
use super::{SCOPE, prefix};
use crate::actor::supervisor::{
    ChildError, ChildId, ChildSpec, Restart, Shutdown, Strategy, Supervisor, SupervisorRef,
};
use crate::cluster::leadership::Kv;
use crate::cluster::registry::{RegisterOptions, Registry};
use crate::node::Node;
use crate::term::name::Name;
use crate::util::sync::{Mutex, MutexGuard};

/// The pause before the cluster is asked again for something that it did not do.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The pause before this looks again whether the task of a child has heard of the end of its process.
const EXIT_POLL: Duration = Duration::from_millis(1);

/// The pause before a child is started again that has just ended for the second time.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// How long a name is asked for at a time.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Partition {
    pub(super) settings: Arc<Settings>,
    pub(super) slot: u32,
    pub(super) kv: Kv,
    supervisor: SupervisorRef,
    names: Registry,
    /// The supervisor has this, too: it notes the processes that it starts.
    children: Arc<Mutex<HashMap<Name, Entry>>>,
    /// The tasks of the children.
    tasks: Mutex<JoinSet<()>>,
    /// The children that requests are about. Those about one child come one after the other.
    child_locks: Mutex<HashMap<Name, Arc<sync::Mutex<()>>>>,
    /// Whether the next owner starts the children that end from now on.
    is_released: AtomicBool,
    handed: Mutex<HandoffStates>,
}

/// A child of a partition. Its task ends with this.
#[derive(Default)]
struct Entry {
    /// `None` before the first start.
    child: Option<Child>,
    /// `None` between two starts.
    pid: Option<Pid>,
    /// The latest process, also while it starts.
    latest: Option<Pid>,
    task: Option<AbortHandle>,
    /// Whether the task only removes what the cluster keeps of it.
    is_forgotten: bool,
}

impl Entry {
    /// Ends the task, which would start the child again.
    fn abandon(&self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.abandon();
    }
}

/// A process of a child.
pub(super) struct Running {
    pid: Pid,
    /// Gets the reason of its end. A short job ends before anybody can monitor it.
    ends: mpsc::Receiver<Term>,
    /// Whether the process has its name.
    named: bool,
}

impl Partition {
    /// Starts the supervisor of a partition that has no children yet.
    pub(super) async fn start(settings: Arc<Settings>, slot: u32) -> Result<Arc<Self>, Term> {
        let node = settings.cluster.node();
        let supervisor = Supervisor::new(Strategy::OneForOne).start(node).await;
        let supervisor = supervisor.map_err(|error| Term::from(error.to_string()))?;
        Ok(Arc::new(Self {
            kv: settings.cluster.kv(),
            names: settings.cluster.registry().scope(SCOPE),
            slot,
            settings,
            supervisor,
            children: Arc::default(),
            tasks: Mutex::default(),
            child_locks: Mutex::default(),
            is_released: AtomicBool::new(false),
            handed: Mutex::default(),
        }))
    }

    /// Ends the children in good order, and hands their states over. Returns when the cluster has forgotten those that are done.
    /// [`Partition::kill`] ends those that take too long.
    pub(super) async fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
        let running = {
            let children = self.children();
            let is_down = |entry: &&Entry| entry.pid.is_none() && !entry.is_forgotten;
            children.values().filter(is_down).for_each(Entry::abandon);
            let running = children.iter().filter_map(|(id, entry)| {
                let child = entry.child.as_ref();
                let child = child.filter(|child| self.settings.hands_off(child))?;
                Some((id.clone(), child.clone(), entry.pid.clone()?))
            });
            running.collect()
        };
        self.hand_off(running).await;
        self.shut_down_children();
        self.supervisor.stop().await;
        let mut tasks = std::mem::take(&mut *self.tasks());
        while tasks.join_next().await.is_some() {}
    }

    /// Tells all children to end. The supervisor ends one after the other, and a slow one would leave the others no time. A server
    /// takes this order from its parent only.
    fn shut_down_children(&self) {
        let running = |entry: &Entry| {
            let child = entry.child.as_ref()?;
            let may_clean_up = child.shutdown() != Shutdown::Brutal;
            entry.pid.clone().filter(|_| may_clean_up)
        };
        let running: Vec<Pid> = self.children().values().filter_map(running).collect();
        let (router, supervisor) = (self.node().router(), self.supervisor.pid());
        for pid in running {
            router.exit2(&supervisor, &pid, Term::atom("shutdown"));
        }
    }

    /// Ends the children at once.
    pub(super) fn kill(&self) {
        let kill = |pid: &Pid| self.node().send_exit(pid, Term::atom("kill"));
        let children = std::mem::take(&mut *self.children());
        kill(&self.supervisor.pid());
        // A child that traps exits outlives its supervisor for a while.
        let latest = children.values().filter_map(|entry| entry.latest.as_ref());
        latest.for_each(kill);
    }

    /// Waits until the supervisor has ended, and its children with it. Returns the reason.
    pub(super) async fn supervisor_ended(&self) -> Term {
        self.node().wait_for_end(&self.supervisor.pid()).await
    }

    pub(super) fn node(&self) -> &Node {
        self.settings.cluster.node()
    }

    fn children(&self) -> MutexGuard<'_, HashMap<Name, Entry>> {
        self.children.lock()
    }

    fn tasks(&self) -> MutexGuard<'_, JoinSet<()>> {
        self.tasks.lock()
    }

    /// Runs the task of a child.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let mut tasks = self.tasks();
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task)
    }

    /// Waits until no other request is about this child, and keeps others waiting until the returned value is dropped.
    async fn lock_child(&self, id: &Name) -> OwnedMutexGuard<()> {
        let turn = {
            let mut child_locks = self.child_locks.lock();
            child_locks.retain(|_, turn| Arc::strong_count(turn) > 1);
            Arc::clone(child_locks.entry(id.clone()).or_default())
        };
        turn.lock_owned().await
    }

    pub(super) fn handed(&self) -> MutexGuard<'_, HandoffStates> {
        self.handed.lock()
    }

    fn prefix(&self) -> Vec<u8> {
        prefix("child", &self.settings.name, Some(self.slot))
    }

    fn key(&self, id: &Name) -> Vec<u8> {
        [&*self.prefix(), &**id.bytes()].concat()
    }

    /// Reads the children that the last owner had. Without a majority this lasts until the partition is lost.
    pub(super) async fn load(&self) -> Vec<(Name, Child)> {
        let rows = loop {
            match self.kv.list(self.prefix()).await {
                Ok(rows) => break rows,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        let mut children = Vec::with_capacity(rows.len());
        for row in rows {
            // A later release may write other values, which this one leaves alone.
            if let Ok((1, child)) = row.value::<(u32, Child)>()
                && let Ok(id) = Name::from_term(&child.id)
            {
                match child.restart() {
                    Restart::Temporary => self.forget(&id).await,
                    _ => children.push((id, child)),
                }
            }
        }
        // A later child of the same id must not get the state of one that is gone.
        let mut handed = self.handed();
        let loaded = children.iter().map(|(id, _)| id);
        *handed = loaded.filter_map(|id| handed.remove_entry(id)).collect();
        children
    }

    /// Starts a child that the cluster does not have yet. It is kept only after it has started, so one that cannot start leaves
    /// no trace.
    pub(super) async fn start_new(self: &Arc<Self>, id: Name, child: Child) -> Result<Term, Term> {
        let spec = self.spec(&child, None)?;
        let _turn = self.lock_child(&id).await;
        while self.has_just_exited(&id) {
            sleep(EXIT_POLL).await;
        }
        let was_forgotten = {
            let mut children = self.children();
            // The next child of this id need not wait until the cluster has forgotten this one.
            if let Some(entry) = children.get(&id).filter(|entry| !entry.is_forgotten) {
                let running = entry.pid.clone().map(ChildError::AlreadyStarted);
                return Err(running.unwrap_or(ChildError::AlreadyPresent).reason());
            }
            children.insert(id.clone(), Entry::default()).is_some()
        };
        let mut running = self.start_child(&id, spec).await.map_err(|error| {
            match was_forgotten {
                true => self.forget_later(&id),
                false => drop(self.children().remove(&id)),
            }
            error.reason()
        })?;
        let pid = running.pid.clone();
        // The name is on the way to the other nodes while the cluster agrees to keep the child. If this fails, its task tries again.
        let named = self.names.register((&self.settings.name, &id), &pid).await;
        running.named = named.is_ok();
        if let Err(why) = self.kv.put(self.key(&id), &(1, &child)).await {
            let _ = self.supervisor.terminate_child(&child.id).await;
            self.forget_later(&id);
            return Err(why.reason());
        }
        self.supervise(id, child, Some(running));
        Ok(Term::tuple([Term::atom("ok"), Term::from(pid)]))
    }

    /// Makes the specification of a child, if this node can. `state` is the argument that the last owner handed over.
    pub(super) fn spec(&self, child: &Child, state: Option<&Term>) -> Result<ChildSpec, Term> {
        let no_factory = |name| Term::tuple([Term::atom("no_factory"), name]);
        let Some((name, argument)) = child.factory() else {
            return Err(no_factory(Term::atom("nil")));
        };
        let Some(factory) = self.settings.factories.get(name) else {
            return Err(no_factory(Term::from(name)));
        };
        let spec = factory(ChildId(child.id.clone()), state.unwrap_or(argument));
        let spec = spec.map_err(|misfit| Term::from(misfit.to_string()))?;
        Ok(spec.restart(Restart::Temporary).shutdown(child.shutdown()))
    }

    /// Whether the process of a child has ended, and its task does not know that yet.
    fn has_just_exited(&self, id: &Name) -> bool {
        let children = self.children();
        let pid = children.get(id).and_then(|entry| entry.pid.as_ref());
        pid.is_some_and(|pid| !self.node().is_process_alive(pid))
    }

    async fn start_child(&self, id: &Name, spec: ChildSpec) -> Result<Running, ChildError> {
        let (told, ends) = mpsc::channel(1);
        let (children, of) = (Arc::clone(&self.children), id.clone());
        // A killed partition has no children any more. Its supervisor may not have ended yet, and must start none.
        let begins = move |pid: &Pid| {
            let mut children = children.lock();
            let entry = children.get_mut(&of);
            entry
                .map(|entry| entry.latest = Some(pid.clone()))
                .is_some()
        };
        let spec = spec.report_exits(told).only_if(begins);
        let pid = self.supervisor.start_child(spec).await?;
        if let Some(entry) = self.children().get_mut(id) {
            entry.pid = Some(pid.clone());
        }
        Ok(Running {
            pid,
            ends,
            named: false,
        })
    }

    /// Ends a child for good. `pid` is the process that must still be the child, or `nil`.
    pub(super) async fn terminate(&self, id: &Name, pid: &Term) -> Result<Term, Term> {
        let _turn = self.lock_child(id).await;
        let is_child = |entry: &Entry| {
            pid.is_atom("nil") || entry.pid.clone().map(Term::from).as_ref() == Some(pid)
        };
        if !self.children().get(id).is_some_and(is_child) {
            return Err(ChildError::NotFound.reason());
        }
        let deleted = self.kv.delete(self.key(id)).await;
        deleted.map_err(|error| error.reason())?;
        self.children().remove(id);
        self.handed().remove(id);
        // An error means that the child has just ended.
        let _ = self.supervisor.terminate_child(&id.to_term()).await;
        Ok(Term::atom("ok"))
    }

    /// Makes a task that looks after a child until it ends for good. `running` is its process, if it has one.
    pub(super) fn supervise(
        self: &Arc<Self>,
        id: Name,
        child: Child,
        mut running: Option<Running>,
    ) {
        let mut children = self.children();
        let entry = children.entry(id.clone()).or_default();
        entry.child = Some(child.clone());
        let partition = Arc::clone(self);
        entry.task = Some(self.spawn(async move {
            let mut restarts = VecDeque::new();
            loop {
                let started = match running.take() {
                    Some(running) => Ok(running),
                    None => partition.restart(&id, &child).await,
                };
                let reason = match started {
                    Ok(running) => partition.wait_for_end(&id, running).await,
                    Err(ChildError::Ended) => None,
                    Err(error) => Some(error.reason()),
                };
                // A child that ends with its supervisor or its node is started by the next owner.
                let Some(reason) = reason.filter(|_| !partition.node().router().is_stopping())
                else {
                    return;
                };
                // So is one that ends while the partition moves: because it was told to, or in a way after which it starts again.
                let goes_on = child.restarts_after(&reason) || reason.is_atom("shutdown");
                if goes_on && partition.is_released.load(Ordering::Relaxed) {
                    return;
                }
                let pause = partition.next_start(&id, &child, &reason, &mut restarts);
                partition.ended(&id, pause.is_none());
                match pause {
                    Some(pause) => sleep(pause).await,
                    None => break,
                }
            }
            partition.forget(&id).await;
        }));
    }

    /// Returns the pause before a child that has ended for this reason is started again; `None` if it is not.
    fn next_start(
        &self,
        id: &Name,
        child: &Child,
        reason: &Term,
        restarts: &mut VecDeque<Instant>,
    ) -> Option<Duration> {
        if !child.restarts_after(reason) {
            return None;
        }
        let pause = restart_delay(restarts, Instant::now(), self.settings.restarts);
        if pause.is_none() {
            error!(supervisor = %self.settings.name, child = %id, "is given up, for it ended too often: {reason}");
        }
        pause
    }

    /// Notes that a child has no process, and whether it gets no other one.
    fn ended(&self, id: &Name, is_forgotten: bool) {
        if let Some(entry) = self.children().get_mut(id) {
            entry.pid = None;
            entry.is_forgotten = is_forgotten;
        }
    }

    /// Starts a child that the cluster has. In a deploy, an old node may get a child that only new nodes can make: it waits until it
    /// moves on.
    async fn restart(&self, id: &Name, child: &Child) -> Result<Running, ChildError> {
        let state = self.handed().get(id).cloned();
        // Another release may have handed over a state that this one cannot read.
        let spec = self.spec(child, state.as_ref());
        let spec = match spec.or_else(|_| self.spec(child, None)) {
            Ok(spec) => spec,
            Err(why) => {
                warn!(supervisor = %self.settings.name, child = %id, "waits until it moves to a node that can make it: {why}");
                std::future::pending().await
            }
        };
        let started = self.start_child(id, spec).await;
        // Until then the partition may move on, and the next owner needs the state.
        self.handed().remove(id);
        started
    }

    /// Waits until a process of a child has ended, and meanwhile gives it its name. Returns the reason, or `None` if the supervisor
    /// ended, and the child with it.
    async fn wait_for_end(&self, id: &Name, running: Running) -> Option<Term> {
        let Running {
            pid,
            mut ends,
            mut named,
        } = running;
        loop {
            // This node may still list the process of the last owner.
            let (name, options) = ((&self.settings.name, id), RegisterOptions::new());
            tokio::select! {
                biased;
                reason = ends.recv() => return reason,
                answer = self.names.register_with_retry(name, &pid, options, REGISTER_TIMEOUT), if !named => {
                    named = answer.is_ok();
                }
            }
            if !named {
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Forgets a child that was not kept, but may be after all. Without a majority that takes long, and the caller does not wait for it.
    fn forget_later(self: &Arc<Self>, id: &Name) {
        let (partition, forgotten) = (Arc::clone(self), id.clone());
        let task = self.spawn(async move { partition.forget(&forgotten).await });
        if let Some(entry) = self.children().get_mut(id) {
            entry.pid = None;
            entry.is_forgotten = true;
            entry.task = Some(task);
        }
    }

    /// Removes what the cluster keeps of a child that does not run any more, unless there is another one of its id.
    async fn forget(&self, id: &Name) {
        loop {
            let turn = self.lock_child(id).await;
            let is_another = |entry: &Entry| !entry.is_forgotten;
            if self.children().get(id).is_some_and(is_another) {
                return;
            }
            if self.kv.delete(self.key(id)).await.is_ok() {
                self.children().remove(id);
                return;
            }
            drop(turn);
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the pause before a child is started again, or `None` if that has happened too often.
fn restart_delay(
    restarts: &mut VecDeque<Instant>,
    now: Instant,
    (most, period): (usize, Duration),
) -> Option<Duration> {
    while restarts
        .front()
        .is_some_and(|at| now.duration_since(*at) >= period)
    {
        restarts.pop_front();
    }
    if restarts.len() >= most {
        return None;
    }
    restarts.push_back(now);
    Some(if restarts.len() == 1 {
        Duration::ZERO
    } else {
        RESTART_DELAY
    })
}
