//! Dynamic supervisors: child placement, uniqueness and restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use tiebeam_node::{
    Answer, ChildError, ClusterChild, ClusterChildError, DynamicSupervisor, Flow, GenServer, Pid,
    Process, ReplyTo, Restart, Shutdown, Signal, TaskMember,
};
use tokio::sync::{Semaphore, mpsc};

use super::*;

/// A child that records whether it is running, and detects concurrent copies. Hands off its use
/// count.
struct Device {
    name: String,
    uses: u32,
    tracker: Arc<DeviceTracker>,
}

#[derive(Default)]
struct DeviceTracker {
    running: Mutex<BTreeSet<String>>,
    duplicates: AtomicUsize,
}

impl Device {
    fn new((name, uses): (String, u32), tracker: Arc<DeviceTracker>) -> Self {
        if !tracker.running.lock().unwrap().insert(name.clone()) {
            tracker.duplicates.fetch_add(1, Ordering::Relaxed);
        }
        Self {
            name,
            uses,
            tracker,
        }
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        self.tracker.running.lock().unwrap().remove(&self.name);
    }
}

impl GenServer for Device {
    type Call = bool;
    type Cast = ();
    type Reply = (String, u32);

    async fn handle_call(
        &mut self,
        succeeds: bool,
        _: &ReplyTo,
        _: &Process,
    ) -> Answer<Self::Reply> {
        assert!(succeeds, "on purpose");
        self.uses += 1;
        Answer::Reply((self.name.clone(), self.uses))
    }

    fn state(&self) -> Term {
        Term::tuple([Term::from(&*self.name), Term::from(i64::from(self.uses))])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn children_are_unique_and_move_gracefully() {
    let fixture = Fixture::start().await;
    let tracker = Arc::new(DeviceTracker::default());
    let devices: Vec<_> = fixture
        .clusters
        .iter()
        .map(|cluster| {
            let tracker = Arc::clone(&tracker);
            let make = move |details: (String, u32)| Device::new(details, Arc::clone(&tracker));
            cluster
                .dynamic_supervisor("devices")
                .delete_on_give_up()
                .factory("lamp", make)
                .handoff("lamp")
        })
        .collect();
    let members: Vec<_> = devices
        .iter()
        .map(|devices| devices.start().unwrap())
        .collect();
    let name = |device: usize| format!("lamp:{device}");

    // Any node can start children, and all nodes can look them up.
    for device in 0..30 {
        let child = ClusterChild::new("lamp", &(name(device), 0));
        devices[device % 3]
            .start_child(name(device), child)
            .await
            .unwrap();
    }
    let hosts = |observer: usize| {
        let pids = (0..30).map(|device| devices[observer].whereis(name(device)));
        pids.map(|pid| Some(pid?.node.as_str().to_owned()))
            .collect::<Option<BTreeSet<String>>>()
    };
    for at in 0..3 {
        let on_all_nodes = || (hosts(at)?.len() == 3).then_some(());
        eventually("children on all nodes", on_all_nodes).await;
    }

    // Invalid requests are rejected without side effects.
    let device = |factory: &str| ClusterChild::new(factory, &("lamp:0", 0));
    let conflict = devices[1].start_child("lamp:0", device("lamp")).await;
    assert!(matches!(
        conflict,
        Err(ClusterChildError::Child(ChildError::AlreadyStarted(pid))) if Some(&pid) == devices[1].whereis("lamp:0").as_ref()
    ));
    let unknown = devices[1].start_child("fan", device("fan")).await;
    assert!(matches!(unknown, Err(ClusterChildError::NoFactory(_))));
    let unreadable = devices[1]
        .start_child("fan", ClusterChild::new("lamp", &7))
        .await;
    assert!(matches!(
        unreadable,
        Err(ClusterChildError::Child(ChildError::Start(_)))
    ));
    // Only a stored argument may be chardata.
    let parts = ClusterChild::new("lamp", &(vec!["lamp:", "x"], 0));
    let joined = devices[1].start_child("fan", parts).await;
    assert!(
        matches!(joined, Err(ClusterChildError::Child(ChildError::Start(_)))),
        "{joined:?}"
    );
    devices[2].terminate_child("lamp:29").await.unwrap();
    let removed = devices[2].terminate_child("lamp:29").await;
    assert!(matches!(
        removed,
        Err(ClusterChildError::Child(ChildError::NotFound))
    ));
    assert_eq!(devices[0].children().await.unwrap().len(), 29);

    // A failed child is restarted. The supervisor gives up on one that keeps failing.
    let broken = devices[0].whereis("lamp:1").unwrap();
    let failed = fixture.nodes[0]
        .call::<_, (String, u32)>(&broken, &false, DEADLINE)
        .await;
    assert!(failed.is_err());
    let restarted = || devices[0].whereis("lamp:1").filter(|pid| *pid != broken);
    let mut pid = eventually("another process", restarted).await;
    with_deadline("the end of the child", async {
        while devices[0].children().await.unwrap().len() == 29 {
            let _ = fixture.nodes[0]
                .call::<_, (String, u32)>(&pid, &false, DEADLINE)
                .await;
            tokio::time::sleep(Duration::from_millis(5)).await;
            pid = devices[0].whereis("lamp:1").unwrap_or(pid);
        }
    })
    .await;

    // When a node leaves, its children move to the others with their state.
    for device in (2..29).chain([0]) {
        let pid = devices[0].whereis(name(device)).unwrap();
        let reply: Result<(String, u32), _> = fixture.nodes[0].call(&pid, &true, DEADLINE).await;
        assert_eq!(reply.unwrap(), (name(device), 1));
    }
    with_deadline("the drain", members[2].drain()).await;
    with_deadline("the children on the other nodes", async {
        for device in (2..29).chain([0]) {
            loop {
                let pid = devices[0].whereis(name(device));
                if let Some(pid) = pid.filter(|pid| pid.node.as_str() != NAMES[2]) {
                    let reply: Result<(String, u32), _> =
                        fixture.nodes[1].call(&pid, &true, DEADLINE).await;
                    assert_eq!(reply.unwrap(), (name(device), 2));
                    break;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    })
    .await;
    assert_eq!(tracker.running.lock().unwrap().len(), 28);
    assert_eq!(tracker.duplicates.load(Ordering::Relaxed), 0);
    fixture.stop().await;
}

/// Blocks its thread for a while on request.
struct Busy(Arc<Semaphore>);

impl GenServer for Busy {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        self.0.add_permits(1);
        std::thread::sleep(Duration::from_millis(200));
        Flow::Continue
    }
}

/// The successor cannot start until the killed process has released its resources. That delay must
/// not count as further failures, or the supervisor would give up on the child.
#[tokio::test(flavor = "multi_thread")]
async fn killed_busy_child_exits_once() {
    let (node, cluster) = single_node().await;
    let computes = Arc::new(Semaphore::new(0));
    let make = {
        let computes = Arc::clone(&computes);
        move |(): ()| Busy(Arc::clone(&computes))
    };
    let devices = cluster
        .dynamic_supervisor("devices")
        .restarts(1, DEADLINE)
        .factory("busy", make);
    devices.start().unwrap();
    let child = ClusterChild::new("busy", &());
    let pid = with_deadline("the child", devices.start_child("x", child)).await;
    let pid = pid.unwrap();
    node.cast(&pid, &()).unwrap();
    let started = with_deadline("the work", computes.acquire()).await;
    started.unwrap().forget();
    node.send_exit(&pid, Term::atom("kill"));
    let next = || devices.whereis("x").filter(|next| *next != pid);
    eventually("the next process", next).await;
    assert_eq!(devices.children().await.unwrap().len(), 1);
    node.stop().await;
}

/// Traps exits, and never returns from a cast.
struct HangingChild(Arc<Semaphore>);

impl GenServer for HangingChild {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        process.trap_exit(true);
        Ok(())
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        self.0.add_permits(1);
        std::future::pending().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_child_outlives_its_partition() {
    let (node, cluster) = single_node().await;
    let hangs = Arc::new(Semaphore::new(0));
    let shared = Arc::clone(&hangs);
    let devices = cluster
        .dynamic_supervisor("devices")
        .ring(|ring| ring.release_timeout(Duration::from_millis(100)))
        .factory("stubborn", move |(): ()| HangingChild(Arc::clone(&shared)));
    let member = devices.start().unwrap();
    let child = ClusterChild::new("stubborn", &());
    let pid = with_deadline("the child", devices.start_child("x", child)).await;
    let pid = pid.unwrap();
    node.cast(&pid, &()).unwrap();
    with_deadline("the cast", hangs.acquire())
        .await
        .unwrap()
        .forget();
    with_deadline("the drain", member.drain()).await;
    assert!(!node.is_process_alive(&pid));
    node.stop().await;
}

/// Traps exits, and is never ready.
struct Unready(mpsc::UnboundedSender<Pid>);

impl GenServer for Unready {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        process.trap_exit(true);
        self.0.send(process.pid().clone()).unwrap();
        std::future::pending().await
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn starting_child_never_outlives_partition() {
    let (node, cluster) = single_node().await;
    let (starts, mut started) = mpsc::unbounded_channel();
    let devices = cluster
        .dynamic_supervisor("devices")
        .ring(|ring| ring.release_timeout(Duration::from_millis(100)))
        .factory("unready", move |(): ()| Unready(starts.clone()));
    let member = devices.start().unwrap();
    let caller = tokio::spawn(async move {
        let child = ClusterChild::new("unready", &());
        devices.start_child("x", child).await
    });
    let pid = with_deadline("the child", started.recv()).await.unwrap();
    with_deadline("the drain", member.drain()).await;
    assert!(!node.is_process_alive(&pid));
    caller.abort();
    node.stop().await;
}

/// Exits immediately: with an error for the first `failures` runs, then normally.
struct Job {
    id: String,
    failures: usize,
    runs: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl GenServer for Job {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        *self
            .runs
            .lock()
            .unwrap()
            .entry(self.id.clone())
            .or_default() += 1;
        process.send(process.pid(), Term::atom("end")).unwrap();
        Ok(())
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }

    async fn handle_info(&mut self, _: Signal, _: &Process) -> Flow {
        let is_done = self.runs.lock().unwrap()[&self.id] > self.failures;
        Flow::Stop(Term::atom(if is_done { "normal" } else { "no_disk" }))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn short_job_reruns_only_on_failure() {
    let (node, cluster) = single_node().await;
    let runs = Arc::default();
    let job_runs = Arc::clone(&runs);
    let make = move |(id, failures): (String, usize)| Job {
        id,
        failures,
        runs: Arc::clone(&job_runs),
    };
    let jobs = cluster.dynamic_supervisor("jobs").factory("job", make);
    jobs.start().unwrap();
    for (id, failures) in [("good", 0), ("bad", 1)] {
        let job = ClusterChild::new("job", &(id, failures)).restart(Restart::Transient);
        let started = with_deadline("the job", jobs.start_child(id, job)).await;
        started.unwrap();
    }
    with_deadline("the end of both", async {
        while !jobs.children().await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let expected = [("bad".to_owned(), 2), ("good".to_owned(), 1)];
    assert_eq!(*runs.lock().unwrap(), BTreeMap::from(expected));
    node.stop().await;
}

/// Returns a server's parent, using the `:sys.get_status` request.
async fn parent(node: &Node, server: &Pid) -> Pid {
    let mut caller = node.spawn_anonymous().unwrap();
    let from = Term::tuple([Term::from(caller.pid()), Term::atom("answer")]);
    let request = [Term::atom("system"), from, Term::atom("get_status")];
    node.send(server, Term::tuple(request)).unwrap();
    let reply = with_deadline("the status", caller.recv()).await;
    if let Some(Signal::Message(reply)) = &reply
        && let Some([_, status]) = reply.as_tuple()
        && let Some([.., Term::List(details)]) = status.as_tuple()
        && let [_, _, Term::Pid(parent), ..] = details.as_slice()
    {
        return parent.clone();
    }
    panic!("not a status: {reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn child_restarts_after_its_supervisor_is_killed() {
    let (node, cluster) = single_node().await;
    let tracker = Arc::new(DeviceTracker::default());
    let make = move |details: (String, u32)| Device::new(details, Arc::clone(&tracker));
    let devices = cluster
        .dynamic_supervisor("devices")
        .restarts(0, DEADLINE)
        .factory("lamp", make);
    devices.start().unwrap();
    let child = ClusterChild::new("lamp", &("x", 0));
    let pid = with_deadline("the child", devices.start_child("x", child)).await;
    let pid = pid.unwrap();
    let supervisor = parent(&node, &pid).await;
    node.send_exit(&supervisor, Term::atom("kill"));
    let next = || devices.whereis("x").filter(|next| *next != pid);
    let next = eventually("the next process", next).await;
    assert_ne!(parent(&node, &next).await, supervisor);
    assert_eq!(devices.children().await.unwrap().len(), 1);
    node.stop().await;
}

/// An exit caused by node shutdown must not count as completion, which would remove the child.
#[tokio::test(flavor = "multi_thread")]
async fn children_survive_node_stop() {
    const CHILDREN: usize = 20;
    let directory = tempfile::tempdir().unwrap();
    let begin = async || {
        let node = start(NAMES[0], &[]).await;
        let config = ClusterConfig::lan()
            .expect(1)
            .join([node.name().as_str()])
            .data_dir(directory.path());
        let cluster = node.cluster(config).await.unwrap();
        let tracker = Arc::new(DeviceTracker::default());
        let make = move |details: (String, u32)| Device::new(details, Arc::clone(&tracker));
        let devices = cluster.dynamic_supervisor("devices").factory("lamp", make);
        devices.start().unwrap();
        (node, devices)
    };
    let (node, devices) = begin().await;
    for device in 0..CHILDREN {
        let child = ClusterChild::new("lamp", &(device.to_string(), 0)).restart(Restart::Transient);
        let started = devices.start_child(device.to_string(), child);
        with_deadline("the child", started).await.unwrap();
    }
    // Extra processes prolong the node's shutdown.
    let others: Vec<_> = (0..20_000)
        .map(|_| node.spawn_anonymous().unwrap())
        .collect();
    node.stop().await;
    drop(others);
    let (node, devices) = begin().await;
    for device in 0..CHILDREN {
        let runs = || devices.whereis(device.to_string());
        eventually("the child", runs).await;
    }
    node.stop().await;
}

/// A counter whose second start blocks until the test releases it.
struct Slow {
    uses: u32,
    starts: Arc<AtomicUsize>,
    second: Arc<Semaphore>,
}

impl GenServer for Slow {
    type Call = ();
    type Cast = ();
    type Reply = u32;

    async fn init(&mut self, _: &Process) -> Result<(), Term> {
        if self.starts.fetch_add(1, Ordering::SeqCst) == 1 {
            let _ = self.second.acquire().await;
        }
        Ok(())
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<u32> {
        self.uses += 1;
        Answer::Reply(self.uses)
    }

    fn state(&self) -> Term {
        Term::from(i64::from(self.uses))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_move_during_start() {
    let (node, cluster) = single_node().await;
    let (starts, second) = (Arc::default(), Arc::new(Semaphore::new(0)));
    let shared = (Arc::clone(&starts), Arc::clone(&second));
    let make = move |uses: u32| Slow {
        uses,
        starts: Arc::clone(&shared.0),
        second: Arc::clone(&shared.1),
    };
    let devices = cluster
        .dynamic_supervisor("devices")
        .factory("slow", make)
        .handoff("slow");
    let member = devices.start().unwrap();
    let started = devices.start_child("x", ClusterChild::new("slow", &0));
    let pid = with_deadline("the child", started).await.unwrap();
    assert_eq!(node.call::<_, u32>(&pid, &(), DEADLINE).await.unwrap(), 1);
    member.drain().await;
    let member = devices.start().unwrap();
    let started = || (starts.load(Ordering::SeqCst) == 2).then_some(());
    eventually("the second start", started).await;
    member.drain().await;
    second.close();
    devices.start().unwrap();
    let pid = eventually("the child", || devices.whereis("x")).await;
    assert_eq!(node.call::<_, u32>(&pid, &(), DEADLINE).await.unwrap(), 2);
    node.stop().await;
}

/// A counter that takes two seconds per cast.
struct SlowCounter(u32);

impl GenServer for SlowCounter {
    type Call = ();
    type Cast = ();
    type Reply = u32;

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<u32> {
        Answer::Reply(self.0)
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.0 += 1;
        Flow::Continue
    }

    fn state(&self) -> Term {
        Term::from(i64::from(self.0))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_child_keeps_its_state() {
    let (node, cluster) = single_node().await;
    let devices = cluster
        .dynamic_supervisor("devices")
        .factory("busy", SlowCounter)
        .handoff("busy");
    let member = devices.start().unwrap();
    let started = devices.start_child("x", ClusterChild::new("busy", &0));
    let pid = with_deadline("the child", started).await.unwrap();
    node.cast(&pid, &()).unwrap();
    member.drain().await;
    devices.start().unwrap();
    let next = || devices.whereis("x").filter(|next| *next != pid);
    let pid = eventually("the child", next).await;
    assert_eq!(node.call::<_, u32>(&pid, &(), DEADLINE).await.unwrap(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn start_fails_unless_child_is_stored() {
    let fixture = Fixture::with_session(SESSION).await;
    let tracker = Arc::new(DeviceTracker::default());
    let make = move |details: (String, u32)| Device::new(details, Arc::clone(&tracker));
    let devices = fixture.clusters[2].dynamic_supervisor("devices");
    let devices = devices.factory("lamp", make);
    devices.start().unwrap();
    let start = || devices.start_child("x", ClusterChild::new("lamp", &("x", 0)));
    with_deadline("the child", start()).await.unwrap();
    let ring = fixture.clusters[0].ring("devices", 256);
    eventually("the owner", || ring.node_for("x")).await;
    let terminated = devices.terminate_child("x");
    with_deadline("its end", terminated).await.unwrap();
    fixture.cut().await;
    let (first, second) = (start(), start());
    let heal = async {
        eventually("the expiry", || ring.node_for("x").is_none().then_some(())).await;
        fixture.heal().await;
    };
    let mut both = std::pin::pin!(futures_util::future::select(
        Box::pin(first),
        Box::pin(second)
    ));
    tokio::select! {
        reply = &mut both => panic!("a reply without a quorum: {:?}", reply.factor_first().0),
        () = heal => {}
    }
    let (first, second) = with_deadline("a reply", both).await.factor_first();
    let replies = [first, with_deadline("the other reply", second).await];
    assert_eq!(replies.iter().flatten().count(), 1, "{replies:?}");
    assert_eq!(devices.children().await.unwrap().len(), 1);
    fixture.stop().await;
}

/// Returns two ids in the same partition.
fn neighbours(cluster: &ClusterHandle) -> [String; 2] {
    let ring = cluster.ring("devices", 256);
    let first = ring.partition_for("0");
    let mut others = (1..).map(|id: u32| id.to_string());
    let second = others.find(|id| ring.partition_for(id.as_str()) == first);
    ["0".to_owned(), second.unwrap()]
}

/// Blocks its start until the test releases it.
struct Waiting(Arc<[Semaphore; 2]>);

impl GenServer for Waiting {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, _: &Process) -> Result<(), Term> {
        let [started, may_start] = &*self.0;
        started.add_permits(1);
        may_start.acquire().await.unwrap().forget();
        Ok(())
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn terminate_removes_starting_child() {
    let (node, cluster) = single_node().await;
    let gates = Arc::new([Semaphore::new(0), Semaphore::new(0)]);
    let shared = Arc::clone(&gates);
    let devices = cluster
        .dynamic_supervisor("devices")
        .factory("waiting", move |(): ()| Waiting(Arc::clone(&shared)));
    devices.start().unwrap();
    let [id, other] = neighbours(&cluster);
    let starting = {
        let (devices, id) = (devices.clone(), id.clone());
        let child = ClusterChild::new("waiting", &());
        tokio::spawn(async move { devices.start_child(id, child).await })
    };
    let started = with_deadline("the start", gates[0].acquire()).await;
    started.unwrap().forget();
    let stopping = {
        let (devices, id) = (devices.clone(), id.clone());
        tokio::spawn(async move { devices.terminate_child(id).await })
    };
    // Once these return, the earlier request is in progress.
    for _ in 0..10 {
        let none = with_deadline("the answer", devices.terminate_child(other.as_str())).await;
        assert!(none.is_err());
        cluster.kv().put("a key", &()).await.unwrap();
    }
    gates[1].add_permits(1);
    with_deadline("the end of the start", starting)
        .await
        .unwrap()
        .unwrap();
    with_deadline("the end", stopping).await.unwrap().unwrap();
    assert_eq!(devices.children().await.unwrap(), []);
    assert_eq!(devices.whereis(id), None);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_job_can_restart_immediately() {
    let (node, cluster) = single_node().await;
    let runs = Arc::default();
    let job_runs = Arc::clone(&runs);
    let make = move |(id, failures): (String, usize)| Job {
        id,
        failures,
        runs: Arc::clone(&job_runs),
    };
    let jobs = cluster.dynamic_supervisor("jobs").factory("job", make);
    jobs.start().unwrap();
    for restart in [Restart::Temporary, Restart::Transient] {
        for _ in 0..50 {
            let job = ClusterChild::new("job", &("x", 0)).restart(restart);
            let pid = with_deadline("the job", jobs.start_child("x", job)).await;
            with_deadline("its end", node.wait_for_exit(&pid.unwrap())).await;
        }
    }
    assert_eq!(runs.lock().unwrap()["x"], 100);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handoff_omits_removed_children() {
    let (node, cluster) = single_node().await;
    let tracker = Arc::new(DeviceTracker::default());
    let make = move |details: (String, u32)| Device::new(details, Arc::clone(&tracker));
    let devices = cluster
        .dynamic_supervisor("devices")
        .factory("lamp", make)
        .handoff("lamp");
    let kv = cluster.kv();
    let handoff_count = async || kv.list("tiebeam/handoff/").await.unwrap().len();
    let member = devices.start().unwrap();
    let start = || devices.start_child("x", ClusterChild::new("lamp", &("x", 0)));
    let pid = with_deadline("the child", start()).await.unwrap();
    let uses = async |pid| {
        node.call::<_, (String, u32)>(pid, &true, DEADLINE)
            .await
            .unwrap()
            .1
    };
    assert_eq!(uses(pid).await, 1);
    member.drain().await;
    assert_eq!(handoff_count().await, 1);

    // A handoff state whose child no longer exists.
    for child in kv.list("tiebeam/child/").await.unwrap() {
        kv.delete(&child.key).await.unwrap();
    }
    let member = devices.start().unwrap();
    assert_eq!(
        uses(with_deadline("the child", start()).await.unwrap()).await,
        1
    );
    devices.terminate_child("x").await.unwrap();
    member.drain().await;
    assert_eq!(handoff_count().await, 0);
    node.stop().await;
}

/// Traps exits, and blocks in its first cast until the test releases it.
struct Worker(String, Arc<WorkGates>);

struct WorkGates {
    started: Semaphore,
    done: Semaphore,
    /// The workers that had time to clean up.
    clean: Mutex<Vec<String>>,
}

impl GenServer for Worker {
    type Call = ();
    type Cast = ();
    type Reply = ();

    async fn init(&mut self, process: &Process) -> Result<(), Term> {
        process.trap_exit(true);
        Ok(())
    }

    async fn handle_call(&mut self, (): (), _: &ReplyTo, _: &Process) -> Answer<()> {
        Answer::Reply(())
    }

    async fn handle_cast(&mut self, (): (), _: &Process) -> Flow {
        self.1.started.add_permits(1);
        self.1.done.acquire().await.unwrap().forget();
        Flow::Stop(Term::atom("normal"))
    }

    async fn terminate(&mut self, _: &Term, _: &Process) {
        self.1.clean.lock().unwrap().push(self.0.clone());
    }
}

/// Starts two workers in the same partition, and returns once the second is busy.
async fn workers(
    node: &Node,
    cluster: &ClusterHandle,
) -> (DynamicSupervisor, TaskMember, Pid, Arc<WorkGates>) {
    let gates = Arc::new(WorkGates {
        started: Semaphore::new(0),
        done: Semaphore::new(0),
        clean: Mutex::default(),
    });
    let worker_gates = Arc::clone(&gates);
    let devices = cluster
        .dynamic_supervisor("devices")
        .ring(|ring| ring.release_timeout(DEADLINE))
        .factory("worker", move |id| Worker(id, Arc::clone(&worker_gates)));
    let member = devices.start().unwrap();
    let mut pids = Vec::new();
    for id in neighbours(cluster) {
        let child = ClusterChild::new("worker", &id).restart(Restart::Transient);
        let child = child.shutdown(Shutdown::Infinity);
        let started = with_deadline("the child", devices.start_child(id, child)).await;
        pids.push(started.unwrap());
    }
    let busy = pids.pop().unwrap();
    node.cast(&busy, &()).unwrap();
    let started = with_deadline("the work", gates.started.acquire()).await;
    started.unwrap().forget();
    (devices, member, busy, gates)
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_child_does_not_block_sibling_cleanup() {
    let (node, cluster) = single_node().await;
    let (_, member, _, gates) = workers(&node, &cluster).await;
    let drained = tokio::spawn(async move { member.drain().await });
    let [other, _] = neighbours(&cluster);
    let is_clean = || gates.clean.lock().unwrap().contains(&other).then_some(());
    eventually("the end of the other", is_clean).await;
    gates.done.add_permits(1);
    with_deadline("the drain", drained).await.unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_finished_during_move_is_not_rerun() {
    let (node, cluster) = single_node().await;
    let (devices, member, busy, gates) = workers(&node, &cluster).await;
    let drained = tokio::spawn(async move { member.drain().await });
    let is_notified = || node.mailbox_len(&busy).filter(|signals| *signals > 0);
    eventually("the order to end", is_notified).await;
    gates.done.add_permits(1);
    with_deadline("the drain", drained).await.unwrap();
    let [moves, _] = neighbours(&cluster);
    let remaining = devices.children().await.unwrap();
    assert_eq!(remaining, [(moves.into(), None)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_survives_graceful_leave() {
    let fixture = Fixture::start().await;
    let tracker = Arc::new(DeviceTracker::default());
    let devices: Vec<_> = fixture
        .clusters
        .iter()
        .map(|cluster| {
            let tracker = Arc::clone(&tracker);
            let make = move |details: (String, u32)| Device::new(details, Arc::clone(&tracker));
            cluster
                .dynamic_supervisor("devices")
                .factory("lamp", make)
                .handoff("lamp")
        })
        .collect();
    for devices in &devices {
        devices.start().unwrap();
    }
    let ring = fixture.clusters[0].ring("devices", 256);
    let has_share = |name: &str| ring.owned_by(name).len() >= 256 / 3;
    let is_even = || NAMES.into_iter().all(has_share).then_some(());
    eventually("an even spread", is_even).await;
    let child = ClusterChild::new("lamp", &("x", 0));
    let pid = with_deadline("the child", devices[0].start_child("x", child)).await;
    let pid = pid.unwrap();
    let is_host = |name: &&str| pid.node.as_str() == *name;
    let host = NAMES.iter().position(is_host).unwrap();
    let uses = async |pid: &Pid| {
        let reply = fixture.nodes[host].call::<_, (String, u32)>(pid, &true, DEADLINE);
        reply.await.unwrap().1
    };
    assert_eq!(uses(&pid).await, 1);
    with_deadline("the node to leave", fixture.clusters[host].leave()).await;
    let next = || {
        devices[(host + 1) % 3]
            .whereis("x")
            .filter(|next| *next != pid)
    };
    assert_eq!(uses(&eventually("the child", next).await).await, 2);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn started_child_is_found_at_once_from_another_node() {
    let fixture = Fixture::start().await;
    let (owner, _) = super::probe::probes(&fixture.clusters[0], "found");
    owner.start().unwrap();
    let client = fixture.clusters[1].dynamic_supervisor("found");
    for id in 0..200_u32 {
        let child = tiebeam_node::ClusterChild::new("stateless", &(0, ""));
        let pid = client.start_child(id, child).await.unwrap();
        assert_eq!(client.whereis(id), Some(pid));
    }
    fixture.stop().await;
}

/// Stands in for an owner whose reply overtakes the child's name, by not registering that.
struct UnlistedOwner {
    child: Pid,
    replies: Arc<Semaphore>,
}

impl tiebeam_node::RingHandler for UnlistedOwner {
    type Call = Term;
    type Reply = Term;

    async fn on_own(&self, _: u32, _: tiebeam_node::Token) -> Result<(), Term> {
        Ok(())
    }

    async fn on_release(&self, _: u32, _: tiebeam_node::ReleaseReason) {}

    async fn handle_call(&self, _: u32, _: Term, _: Term) -> Term {
        self.replies.add_permits(1);
        let started = Term::tuple([Term::atom("ok"), Term::from(&self.child)]);
        Term::tuple([Term::atom("answer"), started])
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn start_returns_only_once_the_name_is_visible() {
    let (node, cluster) = single_node().await;
    let (child, replies) = (node.spawn_anonymous().unwrap(), Arc::new(Semaphore::new(0)));
    let owner = UnlistedOwner {
        child: child.pid().clone(),
        replies: Arc::clone(&replies),
    };
    let _member = cluster.ring("late", 256).start(owner).unwrap();
    let client = cluster.dynamic_supervisor("late");
    let start = async {
        let pid = client.start_child("x", ClusterChild::new("any", &())).await;
        assert_eq!(client.whereis("x"), Some(pid.unwrap()));
    };
    let register = async {
        let _replied = replies.acquire().await;
        // These follow the owner's reply, so a start that did not wait has returned by then.
        for _ in 0..10 {
            let ring = cluster.ring("late", 256);
            let _: Term = ring.call("x", &(), DEADLINE).await.unwrap();
        }
        let names = cluster.registry().scope("tiebeam_children");
        names.register(("late", "x"), child.pid()).await.unwrap();
    };
    with_deadline("the start", async { tokio::join!(start, register) }).await;
    node.stop().await;
}
