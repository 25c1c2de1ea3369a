//! A supervised counter that blocks, fails and calls its neighbours on request.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

use serde::{Deserialize, Serialize};
use tiebeam_node::{
    Answer, ClusterChild, ClusterChildError, DynamicSupervisor, Flow, GenServer, Node,
    PoolSettings, Process, ReplyTo, Restart, Sender, WorkerPool,
};
use tokio::sync::Semaphore;
use tokio::task::{JoinHandle, JoinSet};

use super::*;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Request {
    Increment,
    Token,
    Crash,
    /// Pads the handoff state to this many bytes.
    Pad(usize),
    /// Returns the size of the padding.
    Padding,
    /// Links to a new process.
    LinkHelper,
    LinkChild(u32),
    /// Starts a linked worker pool, and queues casts that keep it busy.
    LinkPool,
    /// Starts a timer that increments, and restarts itself.
    Tick,
    /// Increments before and after a short wait in the callback.
    Query,
    /// Spawns a task that the child owns.
    Spawn,
    /// Blocks in the callback.
    Block,
    /// Blocks in a concurrent call.
    BlockConcurrently,
    /// Blocks in a spawned task, which then replies.
    BlockInTask,
    /// Counts a job, and replies from a task after this many milliseconds.
    ReplyAfter(u64),
    /// Blocks, then increments another child.
    BlockAndCall(u32),
}

/// Controls and observes the children of one node.
pub(super) struct Control {
    pub(super) fails_starts: AtomicBool,
    /// Whether `init` spawns a task, and joins the `pg` group "probes".
    pub(super) spawns_in_init: AtomicBool,
    /// What each `init` could have passed to a task.
    pub(super) handles: Mutex<Vec<(Sender, Node)>>,
    /// The number of requests that are blocked.
    pub(super) blocked: AtomicUsize,
    /// The number of casts that linked pools have begun.
    pub(super) jobs: AtomicUsize,
    unblock: Semaphore,
    /// Each task of a child has a clone.
    tasks: Arc<()>,
}

impl Control {
    async fn block(self: Arc<Self>) -> u64 {
        self.blocked.fetch_add(1, SeqCst);
        let _ = self.unblock.acquire().await;
        self.blocked.fetch_sub(1, SeqCst);
        0
    }

    pub(super) fn running_tasks(&self) -> usize {
        Arc::strong_count(&self.tasks) - 1
    }

    pub(super) fn unblock(&self) {
        self.unblock.close();
    }

    pub(super) async fn await_blocked(&self, count: usize) {
        until("blocked requests", || self.blocked.load(SeqCst) == count).await;
    }
}

fn tick(process: &Process) {
    process.send_after(process.pid(), Term::atom("tick"), Duration::from_millis(20));
}

struct Job(Arc<Control>);

impl GenServer for Job {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        self.0.jobs.fetch_add(1, SeqCst);
        tokio::time::sleep(Duration::from_millis(100)).await;
        Flow::Continue
    }
}

struct Probe {
    count: u64,
    padding: String,
    helper: Option<Process>,
    tasks: JoinSet<()>,
    control: Arc<Control>,
    supervisor: DynamicSupervisor,
}

impl Probe {
    fn spawn(&mut self) {
        let running = Arc::clone(&self.control.tasks);
        self.tasks.spawn(async move {
            let _running = running;
            std::future::pending().await
        });
    }
}

impl GenServer for Probe {
    type Call = Request;
    type Cast = ();
    type Reply = u64;

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        if self.control.spawns_in_init.load(SeqCst) {
            self.spawn();
            let handles = (process.sender(), process.node().clone());
            self.control.handles.lock().unwrap().push(handles);
            let pg = process.node().pg().unwrap();
            pg.join("probes", process.pid()).unwrap();
        }
        match self.control.fails_starts.load(SeqCst) {
            true => Err(Term::atom("no_database")),
            false => Ok(()),
        }
    }

    async fn handle_info(&mut self, _: tiebeam_node::Signal, process: &Process) -> Flow {
        self.count += 1;
        tick(process);
        Flow::Continue
    }

    /// Increments.
    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        self.count += 1;
        Flow::Continue
    }

    async fn handle_call(
        &mut self,
        request: Request,
        from: &ReplyTo,
        process: &Process,
    ) -> Answer<u64> {
        let block = Arc::clone(&self.control).block();
        match request {
            Request::Increment => self.count += 1,
            Request::Token => return Answer::Reply(DynamicSupervisor::token(process).unwrap().0),
            Request::Crash => return Answer::ReplyAndStop(0, Term::atom("crash")),
            Request::Pad(bytes) => self.padding = "x".repeat(bytes),
            Request::Padding => return Answer::Reply(self.padding.len() as u64),
            Request::LinkHelper => process.link(
                self.helper
                    .insert(process.node().spawn_anonymous().unwrap())
                    .pid(),
            ),
            Request::LinkChild(id) => process.link(&self.supervisor.whereis(id).unwrap()),
            Request::Tick => tick(process),
            Request::LinkPool => {
                let control = Arc::clone(&self.control);
                let pool = WorkerPool::new(PoolSettings::new(1), move || Job(Arc::clone(&control)));
                pool.supervisor().start_linked(process).await.unwrap();
                (0..1_000).for_each(|_| pool.cast(&()).unwrap());
            }
            Request::Query => {
                self.count += 1;
                tokio::time::sleep(Duration::from_millis(20)).await;
                self.count += 1;
            }
            Request::Spawn => self.spawn(),
            Request::Block => return Answer::Reply(block.await),
            Request::BlockConcurrently => return process.reply_concurrently(from, block).await,
            Request::BlockInTask => {
                let from = from.clone();
                tokio::spawn(async move { from.reply(&block.await) });
                return Answer::Later;
            }
            Request::ReplyAfter(millis) => {
                self.control.jobs.fetch_add(1, SeqCst);
                let from = from.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(millis)).await;
                    from.reply(&0_u64)
                });
                return Answer::Later;
            }
            Request::BlockAndCall(id) => {
                block.await;
                return Answer::Reply(increment(&self.supervisor, id).await);
            }
        }
        Answer::Reply(self.count)
    }

    fn state(&self) -> Term {
        Term::tuple([Term::from(self.count), Term::from(&*self.padding)])
    }
}

/// Returns a supervisor with the factories `stateful`, `stateless` and `unsuspendable`.
pub(super) fn probes(cluster: &ClusterHandle, name: &str) -> (DynamicSupervisor, Arc<Control>) {
    let control = Arc::new(Control {
        fails_starts: AtomicBool::new(false),
        spawns_in_init: AtomicBool::new(false),
        handles: Mutex::default(),
        blocked: AtomicUsize::new(0),
        jobs: AtomicUsize::new(0),
        unblock: Semaphore::new(0),
        tasks: Arc::default(),
    });
    let (shared, client) = (Arc::clone(&control), cluster.dynamic_supervisor(name));
    let make = move |(count, padding)| Probe {
        count,
        padding,
        helper: None,
        tasks: JoinSet::new(),
        control: Arc::clone(&shared),
        supervisor: client.clone(),
    };
    let supervisor = cluster
        .dynamic_supervisor(name)
        .ring(|ring| {
            ring.settle(Duration::from_millis(20))
                .release_timeout(DEADLINE * 2)
        })
        .factory("stateless", make.clone())
        .factory("stateful", make.clone())
        .handoff("stateful")
        .factory("unsuspendable", make)
        .handoff("unsuspendable")
        .unsuspendable("unsuspendable");
    (supervisor, control)
}

/// Starts a child whose count is 1, and would be 0 after a restart.
pub(super) async fn add(supervisor: &DynamicSupervisor, id: u32, factory: &str, restart: Restart) {
    let child = ClusterChild::new(factory, &(0, "")).restart(restart);
    supervisor.start_child(id, child).await.unwrap();
    assert_eq!(increment(supervisor, id).await, 1);
}

pub(super) async fn call(supervisor: &DynamicSupervisor, id: u32, request: Request) -> u64 {
    supervisor.call(id, &request, DEADLINE).await.unwrap()
}

pub(super) async fn increment(supervisor: &DynamicSupervisor, id: u32) -> u64 {
    call(supervisor, id, Request::Increment).await
}

pub(super) fn spawn_call(
    supervisor: &DynamicSupervisor,
    id: u32,
    request: Request,
) -> JoinHandle<Result<u64, ClusterChildError>> {
    let supervisor = supervisor.clone();
    tokio::spawn(async move { supervisor.call(id, &request, DEADLINE).await })
}

/// Returns ids in partition 0.
pub(super) fn siblings<const N: usize>(cluster: &ClusterHandle) -> [u32; N] {
    let ring = cluster.ring("any", 256);
    let mut ids = (0_u32..).filter(|id| ring.partition_for(*id) == 0);
    std::array::from_fn(|_| ids.next().unwrap())
}

pub(super) async fn until(description: &str, mut holds: impl FnMut() -> bool) {
    eventually(description, || holds().then_some(())).await;
}

/// A server that does nothing.
pub(super) struct Idle;

impl GenServer for Idle {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }
}
