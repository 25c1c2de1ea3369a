//! Leader election, keys, locks and strong names on real Rust nodes, with static addresses instead
//! of epmd.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tiebeam_node::testing::{TestCluster, eventually};
use tiebeam_node::{
    ClusterConfig, ClusterError, ClusterEvent, ClusterHandle, Config, Consistency, Cookie,
    EpmdMode, Expected, GroupCondition, KvChange, Leader, LeadershipError, Map, MissingVoters,
    Name, Node, NodeName, OnFollower, Process, RegistryError, Signal, StoreError, StrongEvent,
    Term, Timing, Token,
};

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

const NAMES: [&str; 3] = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];

fn millis(millis: u64) -> tiebeam_core::Duration {
    tiebeam_core::Duration::from_millis(millis)
}

/// Timeouts long enough that a brief stall causes no election or session expiry.
fn settings() -> ClusterConfig {
    let timing = Timing {
        greet_first: millis(50),
        greet_max: millis(400),
        ..Timing::lan()
    };
    let mut config = ClusterConfig::lan()
        .timing(timing)
        .session(Duration::from_secs(15))
        .join(NAMES)
        .voters(NAMES)
        .in_memory();
    config.leadership.election = millis(500);
    config
}

async fn with_deadline<T>(description: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, future).await {
        Ok(value) => value,
        Err(_) => panic!("did not come in time: {description}"),
    }
}

async fn start(name: &str) -> Node {
    let config = Config::new(name, Cookie::new("secret")).epmd(EpmdMode::None, 0);
    Node::start(config).await.unwrap()
}

/// A temporary directory, removed on drop.
struct Directory(
    PathBuf,
    #[expect(dead_code, reason = "a guard")] tempfile::TempDir,
);

impl Directory {
    fn new() -> Self {
        let parent = tempfile::tempdir().unwrap();
        Self(parent.path().join("data"), parent)
    }

    fn node_dir(&self, node: &str) -> PathBuf {
        self.0.join(node)
    }
}

struct Fixture {
    nodes: Vec<Node>,
    clusters: Vec<ClusterHandle>,
    kit: TestCluster,
}

impl Fixture {
    async fn start(directory: Option<&Directory>) -> Self {
        Self::start_with(&settings(), directory).await
    }

    async fn start_with(settings: &ClusterConfig, directory: Option<&Directory>) -> Self {
        let kit = TestCluster::start_with(3, |at, _| match directory {
            Some(directory) => settings.clone().data_dir(directory.node_dir(NAMES[at])),
            None => settings.clone(),
        })
        .await;
        let nodes = (0..3).map(|at| kit.node(at).clone()).collect();
        let clusters = kit.handles().to_vec();
        Self {
            nodes,
            clusters,
            kit,
        }
    }

    /// Waits until a node holds the leader lease, and returns its index.
    async fn leader(&self) -> usize {
        let token_of = |cluster: &ClusterHandle| cluster.leader().is_leader().is_some();
        eventually("a node leads", async || {
            self.clusters.iter().position(token_of)
        })
        .await
    }

    /// Waits until this node holds the leader lease.
    async fn await_lease(&self, at: usize) {
        let leader = self.clusters[at].leader();
        eventually("this node leads", async || leader.is_leader()).await;
    }

    /// Kills a node's cluster process without notifying peers, to simulate a crash.
    fn kill(&self, at: usize) {
        let node = &self.nodes[at];
        let process = node.whereis("tiebeam").expect("a member");
        node.send_exit(&process, Term::atom("kill"));
    }

    async fn stop(self) {
        for node in &self.nodes {
            node.stop().await;
        }
    }
}

/// Continuously polls which nodes claim leadership.
struct LeaderMonitor {
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Vec<(usize, Token)>>>,
    thread: std::thread::JoinHandle<Option<String>>,
}

impl LeaderMonitor {
    fn start(fixture: &Fixture) -> Self {
        let leaders: Vec<Leader> = fixture.clusters.iter().map(ClusterHandle::leader).collect();
        let (stop, seen) = (
            Arc::new(AtomicBool::new(false)),
            Arc::new(Mutex::new(Vec::new())),
        );
        let (stopped, observed) = (Arc::clone(&stop), Arc::clone(&seen));
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                for (at, leader) in leaders.iter().enumerate() {
                    let Some(token) = leader.is_leader() else {
                        continue;
                    };
                    for (other, competitor) in leaders.iter().enumerate() {
                        // If the first node leads both before and after this read, no other may
                        // lead in between.
                        let competitor = (other != at).then(|| competitor.is_leader()).flatten();
                        if competitor.is_some() && leader.is_leader() == Some(token) {
                            return Some(format!(
                                "{at} under {token}, {other} under {competitor:?}"
                            ));
                        }
                    }
                    let mut seen = observed.lock().unwrap();
                    if seen.last() != Some(&(at, token)) {
                        seen.push((at, token));
                    }
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            None
        });
        Self { stop, seen, thread }
    }

    /// Waits until it has seen this many leaders, or two simultaneous ones.
    async fn await_leaders(&self, leaders: usize) {
        with_deadline("what the watchman sees", async {
            while self.seen.lock().unwrap().len() < leaders && !self.thread.is_finished() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }

    /// Panics if there were two simultaneous leaders.
    fn report(self) {
        self.stop.store(true, Ordering::Relaxed);
        let two = self.thread.join().unwrap();
        assert_eq!(two, None, "two nodes led at once");
        let seen = self.seen.lock().unwrap();
        assert!(
            seen.is_sorted_by(|a, b| a.1 < b.1 || a == b),
            "tokens only grow: {seen:?}"
        );
    }
}

/// Retries a put until it is acknowledged.
async fn put(cluster: &ClusterHandle, key: &str, value: i64) -> u64 {
    let kv = cluster.kv().timeout(Duration::from_secs(2));
    with_deadline("an acknowledged write", async {
        loop {
            match kv.put(key, &value).await {
                Ok(revision) => return revision,
                Err(
                    LeadershipError::NoQuorum
                    | LeadershipError::NotFounded(_)
                    | LeadershipError::Unknown,
                ) => {}
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await
}

async fn get(cluster: &ClusterHandle, key: &str) -> Option<i64> {
    let kv = cluster.kv().timeout(Duration::from_secs(2));
    with_deadline("a read", async {
        loop {
            match kv.get(key).await {
                Ok(found) => return found.map(|found| found.value),
                Err(
                    LeadershipError::NoQuorum
                    | LeadershipError::NotFounded(_)
                    | LeadershipError::Unknown,
                ) => {}
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await
}

/// Reaching the process limit must not be reported as an exit of the cluster server.
#[tokio::test]
async fn lock_fails_at_process_limit() {
    let mut config = Config::new("a@127.0.0.1", Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    config.limits.processes = 20;
    let node = Node::start(config).await.unwrap();
    let config = ClusterConfig::fast().voters(["a@127.0.0.1"]).in_memory();
    let locks = node
        .cluster(config)
        .await
        .unwrap()
        .locks()
        .timeout(DEADLINE);
    let mut held = Vec::new();
    let refused = loop {
        match locks.acquire(format!("lock {}", held.len()), None).await {
            Ok(lock) => held.push(lock),
            Err(error) => break error,
        }
    };
    assert!(!held.is_empty() && held.len() < 20);
    let message = refused.to_string();
    assert!(
        matches!(refused, LeadershipError::Processes { limit: 20 }),
        "{message}"
    );
    assert!(message.contains("process limit of 20 reached"), "{message}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_agree_on_leader_and_keys() {
    let fixture = Fixture::start(None).await;
    let at = fixture.leader().await;
    let [a, b, c] = [0, 1, 2].map(|at| &fixture.clusters[at]);
    for cluster in [a, b, c] {
        let mut changes = cluster.leader().watch();
        with_deadline("the leader", async {
            loop {
                let change = changes.recv().await.expect("a driver");
                if change
                    .leader
                    .is_some_and(|leader| leader.as_str() == NAMES[at])
                {
                    return;
                }
            }
        })
        .await;
        let (leader, term) = cluster.leader().current().expect("a leader");
        assert_eq!((leader.as_str(), term > 0), (NAMES[at], true));
    }

    let mut watch = c.kv().watch("user:").await.unwrap();
    let first = put(a, "user:1", 7).await;
    let found = b.kv().get::<i64>("user:1").await.unwrap().unwrap();
    assert_eq!((found.value, found.revision), (7, first));
    let local = c.kv().consistency(Consistency::AtLeast(first));
    assert_eq!(local.get::<i64>("user:1").await.unwrap().unwrap().value, 7);
    // The node has applied the entry, so a local read sees it.
    let local = c.kv().consistency(Consistency::Local);
    assert_eq!(local.get::<i64>("user:1").await.unwrap().unwrap().value, 7);

    let cas = b.kv().cas("user:1", Expected::Revision(first), &8).await;
    let second = cas.unwrap();
    let stale = a.kv().cas("user:1", Expected::Revision(first), &9).await;
    assert!(
        matches!(stale, Err(LeadershipError::Differs { revision }) if revision == second),
        "{stale:?}"
    );
    let conflict = a.kv().cas("user:1", Expected::Absent, &9).await;
    assert!(matches!(conflict, Err(LeadershipError::Differs { .. })));
    let eight = Expected::value(&8).unwrap();
    let third = a.kv().cas("user:1", eight, &9).await.unwrap();
    put(b, "user:2", 2).await;
    // Equal maps with different key order.
    let [written, expected] = [["x", "y"], ["y", "x"]].map(|keys| {
        let pairs = keys.map(|key| (Term::atom(key), Term::from(key)));
        Term::from(pairs.into_iter().collect::<Map>())
    });
    a.kv().put_term("other", &written).await.unwrap();
    let expected = Expected::value(&expected).unwrap();
    let other = b.kv().cas("other", expected, &3).await.unwrap();
    let stale = a.kv().delete_if("other", Expected::Revision(first)).await;
    assert!(
        matches!(stale, Err(LeadershipError::Differs { revision }) if revision == other),
        "{stale:?}"
    );
    assert_eq!(get(c, "other").await, Some(3));
    let deleted = a.kv().delete_if("other", Expected::Revision(other)).await;
    assert!(deleted.unwrap() > other);
    assert_eq!(get(c, "other").await, None);
    let listed = c.kv().list("user:").await.unwrap();
    let listed = listed
        .iter()
        .map(|entry| (entry.key_text().into_owned(), entry.value::<i64>().unwrap()));
    assert_eq!(
        listed.collect::<Vec<_>>(),
        [("user:1".to_owned(), 9), ("user:2".to_owned(), 2)]
    );
    a.kv().delete("user:1").await.unwrap();
    assert_eq!(get(c, "user:1").await, None);
    // A follower can refuse instead of forwarding; at most one node leads.
    let mut refused = 0;
    for cluster in [a, b, c] {
        let kv = cluster.kv().on_follower(OnFollower::Error);
        let put = kv.put("refused", &1).await;
        refused += usize::from(matches!(put, Err(LeadershipError::NotLeader { .. })));
    }
    assert!(refused > 0, "three nodes lead");

    let mut seen = Vec::new();
    while seen.len() < 5 {
        match with_deadline("a change", watch.recv())
            .await
            .expect("a driver")
        {
            KvChange::Put(entry) => seen.push((entry.key_text().into_owned(), entry.value().ok())),
            KvChange::Deleted { key, .. } => {
                seen.push((String::from_utf8(key).unwrap(), None::<i64>));
            }
            other => panic!("{other:?}"),
        }
    }
    let expected = [
        ("user:1", Some(7)),
        ("user:1", Some(8)),
        ("user:1", Some(9)),
        ("user:2", Some(2)),
        ("user:1", None),
    ];
    assert_eq!(seen, expected.map(|(key, value)| (key.to_owned(), value)));
    assert!(third > second && second > first);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_leader_fails_over() {
    let fixture = Fixture::start(None).await;
    let first = fixture.leader().await;
    let monitor = LeaderMonitor::start(&fixture);
    let token = fixture.clusters[first].leader().is_leader();
    put(&fixture.clusters[first], "k", 1).await;
    monitor.await_leaders(1).await;
    fixture.kill(first);
    let other = &fixture.clusters[(first + 1) % 3];
    assert_eq!(get(other, "k").await, Some(1));
    put(other, "k", 2).await;
    let next = fixture.leader().await;
    assert_ne!(next, first);
    assert!(fixture.clusters[next].leader().is_leader() > token);
    assert_eq!(fixture.clusters[first].leader().is_leader(), None);
    monitor.await_leaders(2).await;
    monitor.report();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfer_cancels_leader_work() {
    let fixture = Fixture::start(None).await;
    let first = fixture.leader().await;
    let monitor = LeaderMonitor::start(&fixture);
    let leader = fixture.clusters[first].leader();
    let to = (first + 1) % 3;
    let (started, started_rx) = tokio::sync::oneshot::channel();
    let work = {
        let leader = leader.clone();
        tokio::spawn(async move {
            let work = |token| async move {
                let _ = started.send(token);
                std::future::pending::<()>().await
            };
            leader.with_leadership(work).await
        })
    };
    with_deadline("the work", started_rx).await.unwrap();
    let term = leader.step_down(Some(NAMES[to])).await.unwrap();
    let lost = with_deadline("the end of the work", work).await.unwrap();
    assert!(matches!(lost, Err(LeadershipError::Lost)), "{lost:?}");
    fixture.await_lease(to).await;
    assert_eq!(fixture.clusters[to].leader().is_leader(), Some(Token(term)));
    let refused = leader.with_leadership(|_| async {}).await;
    assert!(
        matches!(refused, Err(LeadershipError::NotLeader { .. })),
        "{refused:?}"
    );
    let handle = fixture.clusters[to].leader();
    let done = handle.with_leadership(|token| async move { token }).await;
    assert_eq!(done.unwrap(), Token(term));
    // A follower forwards the request to the leader.
    let transfer = leader.step_down(Some(NAMES[first])).await.unwrap();
    assert!(transfer > term);
    fixture.await_lease(first).await;
    let missing = leader.step_down(Some("nobody@127.0.0.1")).await;
    assert!(missing.is_err());
    monitor.report();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_are_durable() {
    let directory = Directory::new();
    let fixture = Fixture::start(Some(&directory)).await;
    let mut revision = 0;
    for number in 0..20 {
        revision = put(
            &fixture.clusters[number % 3],
            &format!("k{number}"),
            number as i64,
        )
        .await;
    }
    // All nodes crash simultaneously, without a graceful leave.
    for at in 0..3 {
        fixture.kill(at);
    }
    fixture.stop().await;
    let fixture = Fixture::start(Some(&directory)).await;
    for number in 0..20 {
        let found = get(&fixture.clusters[0], &format!("k{number}")).await;
        assert_eq!(found, Some(number));
    }
    assert!(put(&fixture.clusters[1], "k0", 100).await > revision);
    fixture.stop().await;
}

/// Reporting a stale leader, possibly itself, would keep leader-only work running on this node
/// while another node leads.
#[tokio::test(flavor = "multi_thread")]
async fn disk_failure_clears_known_leader() {
    let directory = Directory::new();
    let node = start(NAMES[0]).await;
    let config = ClusterConfig::lan()
        .expect(1)
        .join([node.name().as_str()])
        .in_memory()
        .data_dir(directory.node_dir("a"));
    let cluster = node.cluster(config).await.unwrap();
    put(&cluster, "k", 1).await;
    let names = cluster.registry().strong();
    let ledger = node.spawn_anonymous().unwrap();
    names.register("ledger", ledger.pid()).await.unwrap();
    let leader = cluster.leader();
    let mut changes = leader.watch();
    let first = with_deadline("the leader", changes.recv()).await.unwrap();
    assert_eq!(first.leader.unwrap().as_str(), NAMES[0]);
    let mut keys = cluster.kv().watch("k").await.unwrap();
    let mut events = names.subscribe();

    // The log is rewritten after a few megabytes. A directory at the new path makes that fail.
    std::fs::create_dir(directory.node_dir("a").join("leadership.log.next")).unwrap();
    let value = "x".repeat(100_000);
    while cluster.kv().put("k", &value).await.is_ok() {}
    let last = with_deadline("the end of its part", changes.recv())
        .await
        .unwrap();
    assert_eq!((last.leader, last.term), (None, first.term));
    assert_eq!((leader.current(), leader.is_leader()), (None, None));
    let refused = cluster.kv().get::<String>("k").await;
    assert!(matches!(refused, Err(LeadershipError::Stopped)));
    // Watches and subscriptions are closed.
    while with_deadline("the end of the watch", keys.recv())
        .await
        .is_some()
    {}
    assert_eq!(with_deadline("the end", events.recv()).await, None);
    let refused = cluster.kv().watch("k").await;
    assert!(matches!(refused, Err(LeadershipError::Stopped)));
    // The node has lost its names, which other nodes may soon claim.
    assert_eq!(names.whereis("ledger"), None);
    node.stop().await;
}

/// Keys must not appear missing while a leaving node releases its claims.
#[tokio::test(flavor = "multi_thread")]
async fn leaving_node_serves_local_reads() {
    let fixture = Fixture::start(None).await;
    put(&fixture.clusters[0], "k", 1).await;
    let leaver = fixture.clusters[0].clone();
    let ledger = fixture.nodes[0].spawn_anonymous().unwrap();
    let names = leaver.registry().strong();
    names.register("ledger", ledger.pid()).await.unwrap();
    let copy = leaver.kv().consistency(Consistency::Local);
    let leave = tokio::spawn(async move { leaver.leave().await });
    let refused = with_deadline("the end of the reads", async {
        loop {
            match copy.get::<i64>("k").await {
                Ok(found) => assert_eq!(found.expect("a value").value, 1),
                Err(reason) => return reason,
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(matches!(refused, LeadershipError::Left), "{refused:?}");
    leave.await.unwrap();
    fixture.stop().await;
}

/// Waits until the Raft group has these voters and learners.
async fn await_members(cluster: &ClusterHandle, voters: &[&str], learners: &[&str]) {
    with_deadline("the members of the group", async {
        loop {
            let (actual_voters, actual_learners) = cluster.leader().composition();
            let equal = |nodes: &[NodeName], names: &[&str]| {
                nodes.iter().map(NodeName::as_str).eq(names.iter().copied())
            };
            if equal(&actual_voters, voters) && equal(&actual_learners, learners) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

const D: &str = "d@127.0.0.1";

#[tokio::test(flavor = "multi_thread")]
async fn learner_is_promoted_on_request() {
    let fixture = Fixture::start(None).await;
    fixture.leader().await;
    put(&fixture.clusters[0], "k", 1).await;
    let node = Node::start(fixture.kit.config(D)).await.unwrap();
    let d = node.cluster(settings()).await.unwrap();
    await_members(&fixture.clusters[0], &NAMES, &[D]).await;
    let local = d.kv().consistency(Consistency::Local);
    with_deadline("what was there before", async {
        while local.get::<i64>("k").await.unwrap().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    // The new node is a learner, but it can write.
    put(&d, "k", 2).await;
    assert_eq!(get(&fixture.clusters[1], "k").await, Some(2));

    let leader = fixture.clusters[0].leader().timeout(DEADLINE);
    leader.add_voter(D).await.unwrap();
    await_members(
        &fixture.clusters[1],
        &[NAMES[0], NAMES[1], NAMES[2], D],
        &[],
    )
    .await;
    let members = leader.members().await.unwrap();
    assert_eq!(members.iter().filter(|member| member.voter).count(), 4);
    leader.remove_voter(D).await.unwrap();
    await_members(&fixture.clusters[1], &NAMES, &[D]).await;
    let missing = leader.add_voter("nobody@127.0.0.1").await;
    assert!(
        matches!(missing, Err(LeadershipError::NoMember(_))),
        "{missing:?}"
    );
    node.stop().await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_survivor_forces_bootstrap() {
    let directory = Directory::new();
    let fixture = Fixture::start(Some(&directory)).await;
    fixture.leader().await;
    let revision = put(&fixture.clusters[0], "k", 1).await;
    let last = fixture.clusters[2].clone();
    let stored = last
        .kv()
        .timeout(DEADLINE)
        .consistency(Consistency::AtLeast(revision));
    assert!(stored.get::<i64>("k").await.unwrap().is_some());
    fixture.kill(0);
    fixture.kill(1);
    let short = last.kv().timeout(Duration::from_millis(500));
    assert!(short.put("k", &2).await.is_err());
    let leader = last.leader().timeout(DEADLINE);
    leader.force_new_cluster().await.unwrap();
    await_members(&last, &NAMES[2..], &[]).await;
    assert_eq!(get(&last, "k").await, Some(1));
    assert!(put(&last, "k", 3).await > revision);
    // This also holds after a restart.
    fixture.kill(2);
    fixture.nodes[2].stop().await;
    let node = start(NAMES[2]).await;
    let path = directory.node_dir(NAMES[2]);
    let restarted = node.cluster(settings().data_dir(path)).await.unwrap();
    assert_eq!(get(&restarted, "k").await, Some(3));
    node.stop().await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_voter_resumes_under_another_name() {
    let directory = Directory::new();
    let config = ClusterConfig::lan().expect_range(1..=3).in_memory();
    let mut last = None;
    for (name, value) in NAMES.into_iter().zip(1..) {
        let node = start(name).await;
        let config = config.clone().join([name]).data_dir(&directory.0);
        let cluster = node.cluster(config).await.unwrap();
        assert_eq!(get(&cluster, "k").await, last);
        put(&cluster, "k", value).await;
        last = Some(value);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_rise_across_bootstraps_and_advances() {
    let mut highest = 0;
    for (name, has_range) in NAMES.into_iter().zip([true, false, false]) {
        let node = start(name).await;
        let config = match has_range {
            true => ClusterConfig::lan().expect_range(1..=3).join([name]),
            false => ClusterConfig::lan().expect(1).join([node.name().as_str()]),
        }
        .in_memory();
        let cluster = node.cluster(config).await.unwrap();
        let revision = put(&cluster, "k", 1).await;
        assert!((highest + 1..1 << 53).contains(&revision), "{revision}");
        let refused = cluster.leader().force_new_cluster().await;
        assert!(matches!(refused, Err(LeadershipError::Unsafe(_))));
        cluster.leader().advance_tokens().await.unwrap();
        highest = put(&cluster, "k", 2).await;
        assert!(highest > revision + 1_000);
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        eventually("the clock passes the tokens", async || {
            now().as_micros() > highest.into()
        })
        .await;
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_is_exclusive() {
    let directory = Directory::new();
    let a = start(NAMES[0]).await;
    let config_for = |path: &Path| settings().data_dir(path);
    let path = directory.node_dir("a");
    let cluster = a.cluster(config_for(&path)).await.unwrap();
    let b = start(NAMES[1]).await;
    let error = b.cluster(config_for(&path)).await.unwrap_err();
    let ClusterError::Store(error) = error else {
        panic!("{error}");
    };
    assert!(matches!(*error, StoreError::InUse { .. }), "{error}");
    drop(cluster);
    a.stop().await;
    let other_cluster = config_for(&path).cluster_id("other");
    let text = b.cluster(other_cluster).await.unwrap_err().to_string();
    assert!(text.contains("belongs to a@127.0.0.1"), "{text}");
    let error = b.cluster(ClusterConfig::lan().data_dir(&path)).await;
    assert!(matches!(error, Err(ClusterError::NothingToKeep)));
    // The failed starts left nothing behind.
    b.cluster(config_for(&directory.node_dir("b")))
        .await
        .unwrap();
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_exclusive_and_released_on_exit() {
    let fixture = Fixture::start(None).await;
    fixture.leader().await;
    let [a, b, c] = [0, 1, 2].map(|at| fixture.clusters[at].locks());
    let lock = with_deadline("the lock", a.acquire("billing", None))
        .await
        .unwrap();
    let first = lock.token();
    let held = b.try_acquire("billing", None).await;
    assert!(
        matches!(held, Err(LeadershipError::Held { token, .. }) if token == first),
        "{held:?}"
    );
    for locks in [&a, &b] {
        let held = locks
            .try_acquire(tiebeam_node::Atom::of("billing"), None)
            .await;
        assert!(
            matches!(held, Err(LeadershipError::Held { token, by: Some(_) }) if token == first),
            "{held:?}"
        );
    }
    let holder = b.holder("billing").await.unwrap().expect("a holder");
    assert_eq!(holder.token, first);
    assert_eq!(holder.pid.unwrap().node, *fixture.nodes[0].name());

    // The waiter acquires the lock as soon as the guard is dropped.
    let waiting = tokio::spawn(async move { b.acquire("billing", None).await });
    drop(lock);
    let lock = with_deadline("the lock", waiting).await.unwrap().unwrap();
    assert!(lock.token() > first && lock.is_held());
    let second = lock.token();
    lock.release().await.unwrap();
    let third = with_deadline(
        "the lock",
        c.with("billing", None, |token| async move { token }),
    )
    .await;
    assert!(third.unwrap() > second);
    let free = a.holder("billing").await.unwrap();
    assert_eq!(free, None);

    // A lock expires after its TTL unless it is renewed.
    let ttl = Duration::from_secs(3);
    let mut short = a.acquire("short", Some(ttl)).await.unwrap();
    short.renew(ttl).await.unwrap();
    with_deadline("the end of the lock", short.lost()).await;
    assert!(!short.is_held());
    assert!(matches!(
        short.renew(ttl).await,
        Err(LeadershipError::NotHeld)
    ));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn minority_holder_is_notified_of_lock_loss() {
    // Locks are lost when the session expires.
    let settings = settings().session(Duration::from_secs(3));
    let fixture = Fixture::start_with(&settings, None).await;
    let leader = fixture.leader().await;
    let locks = fixture.clusters[leader].locks();
    let mut lock = with_deadline("the lock", locks.acquire("billing", None))
        .await
        .unwrap();
    for at in [1, 2].map(|step| (leader + step) % 3) {
        fixture.kill(at);
    }
    with_deadline("the loss", lock.lost()).await;
    assert!(!lock.is_held());
    assert!(locks.held().is_empty());
    let short = locks.timeout(Duration::from_millis(300));
    let refused = short.acquire("other", None).await;
    assert!(
        matches!(
            refused,
            Err(LeadershipError::NoQuorum | LeadershipError::Unknown)
        ),
        "{refused:?}"
    );
    assert_eq!(fixture.clusters[leader].leader().is_leader(), None);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strong_name_is_unique() {
    let fixture = Fixture::start(None).await;
    fixture.leader().await;
    let [a, b, _] = [0, 1, 2].map(|at| fixture.clusters[at].registry().strong());
    let ledger = fixture.nodes[0].spawn_anonymous().unwrap();
    let competitor = fixture.nodes[1].spawn_anonymous().unwrap();
    let token = a.register_with("ledger", ledger.pid(), &6).await.unwrap();
    // The holder can register again with different metadata.
    let repeated = a.register_with("ledger", ledger.pid(), &7).await;
    assert_eq!(repeated.unwrap(), token);
    let held = b.register("ledger", competitor.pid()).await;
    assert!(
        matches!(held, Err(LeadershipError::Held { .. })),
        "{held:?}"
    );
    let not_local = b.register("ledger", ledger.pid()).await;
    assert!(matches!(not_local, Err(LeadershipError::Elsewhere { .. })));
    let found = b.holder("ledger").await.unwrap().expect("a holder");
    assert_eq!((&found.pid, found.token), (ledger.pid(), token));
    assert_eq!(found.meta::<i64>().unwrap(), 7);
    with_deadline("the name here", async {
        while b.whereis("ledger").as_ref() != Some(ledger.pid()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;

    // The name is released when its process exits.
    drop(ledger);
    let conflict = with_deadline("the name", async {
        loop {
            match b.register("ledger", competitor.pid()).await {
                Ok(token) => return token,
                Err(LeadershipError::Held { .. }) => {
                    tokio::time::sleep(Duration::from_millis(5)).await
                }
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await;
    assert!(conflict > token);
    b.unregister("ledger", conflict).await.unwrap();
    assert_eq!(a.holder("ledger").await.unwrap(), None);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strong_names_support_await_update_and_subscribe() {
    let fixture = Fixture::start(None).await;
    fixture.leader().await;
    let [a, b, _] = [0, 1, 2].map(|at| fixture.clusters[at].registry().strong());
    let mut events = b.subscribe();
    let missing = b.await_name("ledger", Duration::from_millis(10)).await;
    assert_eq!(missing.unwrap(), None);
    let awaited = tokio::spawn({
        let b = b.clone();
        async move { b.await_name("ledger", DEADLINE).await }
    });
    let ledger = fixture.nodes[0].spawn_anonymous().unwrap();
    let token = a.register_with("ledger", ledger.pid(), &1).await.unwrap();
    let found = with_deadline("the name", awaited).await.unwrap().unwrap();
    let found = found.expect("a process");
    assert_eq!((&found.pid, found.token), (ledger.pid(), token));
    // An unchanged registration emits no event.
    let repeated = a.register_with("ledger", ledger.pid(), &1).await;
    assert_eq!(repeated.unwrap(), token);

    a.update_meta("ledger", &2).await.unwrap();
    let local = a.lookup("ledger").expect("a process");
    assert_eq!((local.token, local.meta::<i64>().unwrap()), (token, 2));
    let remote = b.update_meta("ledger", &3).await;
    let not_local = |remote| {
        matches!(
            remote,
            Err(LeadershipError::Elsewhere { .. } | LeadershipError::NotHeld)
        )
    };
    assert!(not_local(remote));
    a.unregister("ledger", token).await.unwrap();
    let removed = a.update_meta("ledger", &4).await;
    assert!(
        matches!(removed, Err(LeadershipError::NotHeld)),
        "{removed:?}"
    );

    for (description, meta) in [("registered", 1), ("updated", 2), ("unregistered", 2)] {
        let event = with_deadline(description, events.recv())
            .await
            .expect("a driver");
        let (kind, name, registration) = match event {
            StrongEvent::Registered { name, registration } => ("registered", name, registration),
            StrongEvent::Updated { name, registration } => ("updated", name, registration),
            StrongEvent::Unregistered { name, registration } => {
                ("unregistered", name, registration)
            }
            other => panic!("{other:?}"),
        };
        assert_eq!((kind, name), (description, Name::from("ledger")));
        assert_eq!(registration.meta::<i64>().unwrap(), meta);
        assert_eq!(registration.token, token);
    }
    fixture.stop().await;
    assert_eq!(with_deadline("the end", events.recv()).await, None);
}

/// A worker exits, and its successor immediately claims the same name and lock.
#[tokio::test(flavor = "multi_thread")]
async fn process_exit_releases_claims() {
    let node = start(NAMES[0]).await;
    // An unreleased claim would outlast every timeout below.
    let config = ClusterConfig::fast()
        .voters([NAMES[0]])
        .in_memory()
        .session(Duration::from_secs(20));
    let cluster = node.cluster(config).await.unwrap();
    put(&cluster, "k", 1).await;
    let names = cluster.registry().strong();
    for _ in 0..300 {
        let worker = node.spawn_anonymous().unwrap();
        names.register("worker", worker.pid()).await.unwrap();
        assert_eq!(names.whereis("worker").as_ref(), Some(worker.pid()));
        drop(worker);
        assert_eq!(names.whereis("worker"), None);
        drop(cluster.locks().acquire("job", None).await.unwrap());
    }
    let worker = node.spawn_anonymous().unwrap();
    let none = Term::from(f64::NAN);
    let bad = names.register_with("worker", worker.pid(), &none).await;
    assert!(matches!(bad, Err(LeadershipError::Value(_))));
    names.register("worker", worker.pid()).await.unwrap();
    let bad = names.update_meta("worker", &none).await;
    assert!(matches!(bad, Err(LeadershipError::Value(_))));
    node.stop().await;
}

/// Kills and restarts the cluster process.
async fn crash(node: &Node, config: ClusterConfig) -> ClusterHandle {
    node.send_exit(&node.whereis("tiebeam").unwrap(), Term::atom("kill"));
    let restarted = with_deadline("the next one", async {
        loop {
            match node.cluster(config.clone()).await {
                Ok(cluster) => return cluster,
                // The previous process is still exiting, or closing its store.
                Err(ClusterError::Process(_) | ClusterError::Store(_)) => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    })
    .await;
    put(&restarted, "k", 2).await;
    restarted
}

/// The Raft group still maps the name to the process, but in a session that is no longer renewed.
#[tokio::test(flavor = "multi_thread")]
async fn name_is_reacquired_after_cluster_crash() {
    let node = start(NAMES[0]).await;
    let directory = Directory::new();
    let config = ClusterConfig::fast()
        .voters([NAMES[0]])
        .in_memory()
        .data_dir(directory.node_dir("a"))
        .session(Duration::from_secs(1));
    let cluster = node.cluster(config.clone()).await.unwrap();
    put(&cluster, "k", 1).await;
    let ledger = node.spawn_anonymous().unwrap();
    let names = cluster.registry().strong();
    let token = names.register("ledger", ledger.pid()).await.unwrap();
    let restarted = crash(&node, config).await;
    let names = restarted.registry().strong().timeout(DEADLINE);
    assert!(names.register("ledger", ledger.pid()).await.unwrap() > token);
    assert_eq!(names.whereis("ledger").as_ref(), Some(ledger.pid()));
    node.stop().await;
}

/// The Raft group only detects the crash when the session expires. A non-blocking attempt must not
/// wait for that.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn lock_stays_held_after_node_crash() {
    let node = start(NAMES[0]).await;
    let directory = Directory::new();
    let config = ClusterConfig::fast()
        .voters([NAMES[0]])
        .in_memory()
        .data_dir(directory.node_dir("a"))
        .session(Duration::from_secs(10));
    let cluster = node.cluster(config.clone()).await.unwrap();
    put(&cluster, "k", 1).await;
    let lock = cluster.locks().acquire("job", None).await.unwrap();
    node.send_exit(&node.whereis("tiebeam").unwrap(), Term::atom("kill"));
    node.stop().await;
    let token = lock.token();

    let node = start(NAMES[0]).await;
    let cluster = node.cluster(config).await.unwrap();
    put(&cluster, "k", 2).await;
    let locks = cluster.locks().timeout(DEADLINE);
    let held = locks.try_acquire("job", None).await;
    assert!(
        matches!(&held, Err(LeadershipError::Held { token: sender, .. }) if *sender == token),
        "{held:?}"
    );
    // A blocking acquire succeeds once the session expires.
    assert!(locks.acquire("job", None).await.unwrap().token() > token);
    node.stop().await;
}

/// As above, but only the cluster process crashes, and the task that held the lock has exited.
#[tokio::test(flavor = "multi_thread")]
async fn lock_stays_held_after_cluster_crash() {
    let node = start(NAMES[0]).await;
    let directory = Directory::new();
    let config = ClusterConfig::fast()
        .voters([NAMES[0]])
        .in_memory()
        .data_dir(directory.node_dir("a"))
        .session(Duration::from_secs(10));
    let cluster = node.cluster(config.clone()).await.unwrap();
    put(&cluster, "k", 1).await;
    let lock = cluster.locks().acquire("job", None).await.unwrap();
    let token = lock.token();
    let restarted = crash(&node, config).await;
    drop(lock);
    let locks = restarted.locks().timeout(DEADLINE);
    let held = locks.try_acquire("job", None).await;
    assert!(
        matches!(&held, Err(LeadershipError::Held { token: sender, .. }) if *sender == token),
        "{held:?}"
    );
    node.stop().await;
}

async fn call(client: &Node, at: usize, request: &str) -> String {
    let request = Term::parse(request).unwrap();
    let reply = client.call_term(("tiebeam", NAMES[at]), request, DEADLINE);
    reply.await.unwrap().to_string()
}

async fn next_event(process: &mut Process) -> String {
    match with_deadline("an event", process.recv()).await {
        Some(Signal::Message(message)) => message.to_string(),
        other => panic!("{other:?}"),
    }
}

/// As a plain BEAM node would: `GenServer.call({:tiebeam, node}, ...)`.
#[tokio::test(flavor = "multi_thread")]
async fn member_serves_remote_requests() {
    let fixture = Fixture::start(None).await;
    let leader = fixture.leader().await;
    let follower = (leader + 1) % 3;
    let client = Node::start(fixture.kit.config("visitor@127.0.0.1"))
        .await
        .unwrap();
    let (_, term) = fixture.clusters[leader].leader().current().unwrap();
    assert_eq!(
        call(&client, leader, "leader").await,
        format!("{{ok,'{}',{term}}}", NAMES[leader])
    );
    let mut follows = client.spawn_anonymous().unwrap();
    let subscribe = Term::tuple([Term::atom("subscribe_leader"), Term::from(follows.pid())]);
    let subscribed = client.call_term(("tiebeam", NAMES[follower]), subscribe, DEADLINE);
    assert_eq!(subscribed.await.unwrap(), Term::atom("ok"));
    let event = |at: usize, term: u64| {
        format!(
            "{{tiebeam,<<\"default\">>,{{leader,'{}',{term}}}}}",
            NAMES[at]
        )
    };
    // The follower may not know the leader yet.
    while next_event(&mut follows).await != event(leader, term) {}

    let revision = call(&client, follower, "{kv, put, <<\"k\">>, {user, 1}}").await;
    let revision = revision.trim_start_matches("{ok,").trim_end_matches('}');
    assert_eq!(
        call(&client, leader, "{kv, get, <<\"k\">>}").await,
        format!("{{ok,{{user,1}},{revision}}}")
    );
    assert_eq!(
        call(&client, leader, "{kv, list, <<>>}").await,
        format!("{{ok,[{{<<\"k\">>,{{user,1}},{revision}}}]}}")
    );
    let deleted = call(&client, leader, "{kv, delete, <<\"k\">>}").await;
    assert!(deleted.starts_with("{ok,"), "{deleted}");
    assert_eq!(
        call(&client, follower, "{kv, get, <<\"k\">>}").await,
        "not_found"
    );
    let refused = call(&client, follower, "{kv, get, k}").await;
    assert!(refused.starts_with("{error,{invalid,"), "{refused}");

    // The `strong` scope behaves as on a BEAM node.
    let registry = fixture.clusters[leader].registry();
    let ledger = fixture.nodes[leader].spawn_anonymous().unwrap();
    let names = registry.strong();
    let registered = names.register_with("ledger", ledger.pid(), &7).await;
    registered.unwrap();
    let pid = Term::from(ledger.pid());
    let found = call(&client, leader, "{whereis, strong, <<\"ledger\">>}").await;
    assert_eq!(found, pid.to_string());
    let found = call(&client, leader, "{lookup, strong, <<\"ledger\">>}").await;
    assert_eq!(found, format!("{{{pid},7}}"));
    let found = call(&client, leader, "{names, strong}").await;
    assert_eq!(found, format!("[{{<<\"ledger\">>,{pid},7}}]"));
    let refused = call(&client, leader, "{unregister, strong, <<\"ledger\">>}").await;
    assert!(refused.starts_with("{error,{invalid,"), "{refused}");
    let weak = registry.scope("strong");
    let refused = weak.register("ledger", ledger.pid()).await;
    assert!(matches!(refused, Err(RegistryError::Strong)));

    let lock = fixture.clusters[leader]
        .locks()
        .acquire("l", None)
        .await
        .unwrap();
    let locks = call(&client, leader, "locks").await;
    let expected = format!("[{{<<\"l\">>,{},", lock.token());
    assert!(
        locks.starts_with(&expected) && locks.ends_with(",nil}]"),
        "{locks}"
    );

    let handle = fixture.clusters[leader].leader();
    let next = handle.step_down(Some(NAMES[follower])).await.unwrap();
    while next_event(&mut follows).await != event(follower, next) {}
    client.stop().await;
    fixture.stop().await;
}

#[tokio::test]
async fn requests_fail_without_voters() {
    let node = start(NAMES[0]).await;
    let cluster = node.cluster(ClusterConfig::lan()).await.unwrap();
    assert_eq!(cluster.group_condition(), None);
    let put = cluster.kv().put("k", &1).await;
    assert!(matches!(put, Err(LeadershipError::NoGroup)), "{put:?}");
    let local = cluster.kv().consistency(Consistency::Local);
    let read = local.get::<i64>("k").await;
    assert!(matches!(read, Err(LeadershipError::NoGroup)), "{read:?}");
    assert_eq!(cluster.leader().is_leader(), None);
    assert_eq!(cluster.leader().current(), None);
    node.stop().await;
}

#[tokio::test]
async fn bootstrap_reports_missing_voters() {
    let node = start(NAMES[0]).await;
    let cluster = node.cluster(settings()).await.unwrap();
    let missing = MissingVoters::Voters(Vec::from(
        [NAMES[1], NAMES[2]].map(|name| NodeName::parse(name).unwrap()),
    ));
    let kv = cluster.kv().timeout(Duration::from_millis(50));
    let put = kv.put("k", &1).await.unwrap_err();
    assert!(
        matches!(&put, LeadershipError::NotFounded(they) if *they == missing),
        "{put:?}"
    );
    assert!(
        put.to_string().contains("b@127.0.0.1, c@127.0.0.1"),
        "{put}"
    );
    assert_eq!(
        cluster.group_condition(),
        Some(GroupCondition::Unfounded(missing))
    );
    node.stop().await;
}

/// The change may have committed before this node stopped.
#[tokio::test]
async fn node_stop_makes_write_outcome_unknown() {
    let node = start(NAMES[0]).await;
    let cluster = node.cluster(settings()).await.unwrap();
    let kv = cluster.kv().timeout(DEADLINE);
    let (put, get, ()) = tokio::join!(kv.put("k", &1), kv.get::<i64>("k"), node.stop());
    assert!(matches!(put, Err(LeadershipError::Unknown)), "{put:?}");
    assert!(matches!(get, Err(LeadershipError::Ended)), "{get:?}");
    let late = kv.put("k", &1).await;
    assert!(matches!(late, Err(LeadershipError::Ended)), "{late:?}");
}

/// A single voter is its own quorum.
#[tokio::test]
async fn single_node_elects_itself() {
    let node = start(NAMES[0]).await;
    let directory = Directory::new();
    let config = ClusterConfig::lan()
        .expect(1)
        .join([node.name().as_str()])
        .in_memory()
        .data_dir(directory.node_dir("a"));
    let cluster = node.cluster(config.clone()).await.unwrap();
    let mut events = cluster.subscribe();
    let revision = put(&cluster, "k", 1).await;
    assert!(revision > 0);
    with_deadline("the event", async {
        while !matches!(
            events.recv().await.expect("a driver"),
            ClusterEvent::Leader {
                leader: Some(_),
                ..
            }
        ) {}
    })
    .await;
    let mut changes = cluster.leader().watch();
    let present = with_deadline("the leader", changes.recv()).await.unwrap();
    assert!(present.leader.is_some());
    cluster.leave().await;
    let last = with_deadline("the end of its part", changes.recv())
        .await
        .unwrap();
    assert_eq!((last.leader, last.term), (None, present.term));
    let after = cluster.kv().put("k", &2).await;
    assert!(matches!(after, Err(LeadershipError::Left)), "{after:?}");

    let restarted = with_deadline("its return", node.cluster(config))
        .await
        .unwrap();
    assert_eq!(get(&restarted, "k").await, Some(1));
    node.stop().await;
}
