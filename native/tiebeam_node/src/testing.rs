//! Clusters of real nodes inside one test, like `Tiebeam.Test`. Requires the feature `test-util`.
//!
//! Nodes use free loopback ports and no epmd, so tests can run in parallel. Every function here
//! panics on failure. See the [guide](crate::guide::testing).
//!
//! # Paused time
//!
//! Under `#[tokio::test(start_paused = true)]`, processes and their timers use virtual time, which
//! waits for running processes. `sleep(HOUR)` fires an hour of timers as fast as the processes
//! handle them. That includes the periodic checks of singletons, rings and pools, so test long
//! periods on a plain server.
//!
//! Connections, failure detection and Raft use real time, so wait for them with `eventually`. While
//! it waits, or while a node with peers or a cluster waits for a call, the clock follows real time.

mod link;

use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::panic::Location;
use std::time::Duration;

use tiebeam_core::Status;
use tokio::time::{sleep, timeout};

use crate::application::shutdown::leave_and_stop;
use crate::cluster::membership::{ClusterConfig, ClusterHandle};
use crate::node::Node;
use crate::setup::{Config, Cookie, EpmdMode};
use crate::util::paused_clock::pace;
use crate::util::time::core_duration;
use link::Link;

/// Long enough for a loaded machine. A passing test never waits for it.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The soft limit of open files is raised to this. A macOS terminal allows 256, which a few
/// parallel tests exceed.
const OPEN_FILES: u64 = 65_536;

/// Maximum number of voters by default.
const VOTERS: usize = 5;

/// Nodes named `a@127.0.0.1`, `b@127.0.0.1` and so on, addressed by index from 0. They stop when
/// the test's runtime shuts down.
#[derive(Debug)]
pub struct TestCluster {
    handles: Vec<ClusterHandle>,
    configs: Vec<(Config, ClusterConfig)>,
    links: Vec<Link>,
    cookie: Cookie,
}

impl TestCluster {
    /// Starts 1 to 26 nodes, and waits until all see each other and are
    /// [ready](ClusterHandle::check_ready). They use [`ClusterConfig::fast`], and the first five
    /// are voters.
    pub async fn start(size: usize) -> Self {
        Self::start_with(size, |_, config| config).await
    }

    /// Like [`TestCluster::start`], but `configure` adjusts each node's configuration, given its
    /// index.
    pub async fn start_with(
        size: usize,
        mut configure: impl FnMut(usize, ClusterConfig) -> ClusterConfig,
    ) -> Self {
        assert!((1..=26).contains(&size), "a test cluster has 1 to 26 nodes");
        // If that fails, the current limit may still be enough.
        let _ = rlimit::increase_nofile_limit(OPEN_FILES);
        let names: Vec<_> = ('a'..)
            .take(size)
            .map(|name| format!("{name}@127.0.0.1"))
            .collect();
        let mut links = Vec::new();
        for from in 0..size {
            for to in (0..size).filter(|to| *to != from) {
                links.push(Link::bind(from, to).expect("failed to bind a proxy"));
            }
        }
        // Another test may reuse the port of a stopped node.
        let cookie = Cookie::new(format!("{:x}", rand::random::<u128>()));
        let mut defaults = ClusterConfig::fast()
            .in_memory()
            .join(&names)
            .voters(names.iter().take(VOTERS));
        defaults.timing.greet_first = core_duration(Duration::from_millis(50));
        defaults.timing.greet_max = core_duration(Duration::from_millis(400));

        let (mut nodes, mut configs) = (Vec::new(), Vec::new());
        for (index, name) in names.iter().enumerate() {
            let mut config = node_config(name, &cookie);
            for link in links.iter().filter(|link| link.from == index) {
                config
                    .addresses
                    .insert(names[link.to].clone(), link.address);
            }
            configs.push((config.clone(), configure(index, defaults.clone())));
            nodes.push(Node::start(config).await.expect("failed to start a node"));
        }
        for link in &mut links {
            link.open(&nodes[link.to]);
        }
        let mut handles = Vec::new();
        for (node, (_, config)) in nodes.iter().zip(&configs) {
            let joined = node.cluster(config.clone()).await;
            handles.push(joined.expect("failed to start a cluster member"));
        }
        for handle in &handles {
            eventually("all nodes are ready", async || {
                handle.check_ready_with(size, None)
            })
            .await;
        }
        Self {
            handles,
            configs,
            links,
            cookie,
        }
    }

    /// Returns a node.
    #[track_caller]
    pub fn node(&self, index: usize) -> &Node {
        self.handle(index).node()
    }

    /// Returns a node's handle to the cluster.
    #[track_caller]
    pub fn handle(&self, index: usize) -> &ClusterHandle {
        &self.handles[index]
    }

    /// Returns the handles of all nodes, including stopped ones.
    pub fn handles(&self) -> &[ClusterHandle] {
        &self.handles
    }

    /// Returns the configuration for a further node, such as `client@127.0.0.1`, that can dial
    /// these nodes. Partitions do not affect it.
    pub fn config(&self, name: &str) -> Config {
        let mut config = node_config(name, &self.cookie);
        for node in self.handles.iter().map(ClusterHandle::node) {
            let address = (Ipv4Addr::LOCALHOST, node.port()).into();
            config
                .addresses
                .insert(node.name().as_str().to_owned(), address);
        }
        config
    }

    /// Closes the connections between two sides, and rejects new ones until [`TestCluster::heal`].
    /// Returns once they are closed. Failure detection and failover follow later.
    pub async fn partition(&self, side: &[usize], other: &[usize]) {
        for index in side.iter().chain(other) {
            assert!(*index < self.handles.len(), "there is no node {index}");
            assert!(
                side.contains(index) != other.contains(index),
                "node {index} is on both sides"
            );
        }
        let crosses = |from, to| side.contains(&from) && other.contains(&to);
        let mut links: Vec<_> = self.links.iter().collect();
        links.retain(|link| crosses(link.from, link.to) || crosses(link.to, link.from));
        for link in &links {
            link.is_cut.send_replace(true);
        }
        for link in links {
            eventually("the sides disconnect", async || !self.is_connected(link)).await;
        }
    }

    /// Removes all partitions. Returns once the remaining members see each other as alive.
    pub async fn heal(&self) {
        for link in &self.links {
            link.is_cut.send_replace(false);
        }
        for link in &self.links {
            eventually("the sides reconnect", async || self.is_healed(link)).await;
        }
    }

    /// Stops a node gracefully, like [`ClusterHandle::shutdown`]: it finishes its calls and the
    /// casts of its worker pools, hands off its work and leaves the cluster.
    ///
    /// # Panics
    /// If calls were still running after 60 seconds, so that the stop aborted them.
    pub async fn stop_node(&self, index: usize) {
        let node = self.node(index);
        let drained = node.drain(TIMEOUT).await;
        node.resume_forwarded_calls();
        leave_and_stop(node, Some(self.handle(index))).await;
        if let Err(error) = drained {
            panic!(
                "{} did not stop gracefully, and was killed: {error}",
                node.name()
            );
        }
    }

    /// Stops a node without a handoff. Its peers see a crash.
    pub async fn kill_node(&self, index: usize) {
        self.node(index).stop().await;
    }

    /// Starts a node again with its name and configuration, after killing it if it is running. Only
    /// what it stored in a `data_dir` survives, and its earlier handles stay
    /// stopped. Returns once it and the running members that it can reach see each other as alive.
    pub async fn restart_node(&mut self, index: usize) {
        self.kill_node(index).await;
        let (config, cluster) = self.configs[index].clone();
        let node = Node::start(config).await.expect("failed to start a node");
        for link in self.links.iter_mut().filter(|link| link.to == index) {
            eventually("the node's ports are free", async || link.rebind()).await;
            link.open(&node);
        }
        let joined = node.cluster(cluster).await;
        self.handles[index] = joined.expect("failed to start a cluster member");
        for link in &self.links {
            if (link.from == index || link.to == index) && !*link.is_cut.borrow() {
                eventually("the node rejoins", async || self.is_healed(link)).await;
            }
        }
    }

    /// Whether the nodes of a link are in contact, unless one of them has stopped.
    fn is_healed(&self, link: &Link) -> bool {
        let (from, to) = (link.from, link.to);
        !(self.sees(from, from) && self.sees(to, to))
            || self.is_connected(link) && self.sees(from, to)
    }

    fn is_connected(&self, link: &Link) -> bool {
        self.node(link.from)
            .nodes()
            .contains(self.node(link.to).name())
    }

    /// Whether `observer` is running, and lists `peer` as alive.
    fn sees(&self, observer: usize, peer: usize) -> bool {
        let observer = self.handle(observer);
        let member = observer.member(self.node(peer).name().as_str());
        !observer.is_stopped() && member.is_some_and(|member| member.status == Status::Alive)
    }
}

fn node_config(name: &str, cookie: &Cookie) -> Config {
    Config::new(name, cookie.clone())
        .epmd(EpmdMode::None, 0)
        // `global` would react to a partition by also closing connections within a side.
        .prevent_overlapping_partitions(false)
}

/// Polls `condition` until it returns `true`, `Some` or `Ok`, and returns the value.
///
/// # Panics
/// After 60 seconds, with `description` and the last result.
#[track_caller]
pub fn eventually<C: Condition>(
    description: &str,
    mut condition: impl AsyncFnMut() -> C,
) -> impl Future<Output = C::Output> {
    let caller = Location::caller();
    async move {
        let _pace = pace();
        let mut last = "the condition did not return".to_owned();
        let poll = async {
            loop {
                match condition().await.into_result() {
                    Ok(value) => return value,
                    Err(result) => last = result,
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let result = timeout(TIMEOUT, poll).await;
        result
            .unwrap_or_else(|_| panic!("timed out at {caller} waiting until {description}: {last}"))
    }
}

/// A result that [`eventually`] can wait for.
pub trait Condition {
    /// The value of a condition that holds.
    type Output;

    /// Returns the value, or describes why the condition does not hold.
    fn into_result(self) -> Result<Self::Output, String>;
}

impl Condition for bool {
    type Output = ();

    fn into_result(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "false".to_owned())
    }
}

impl<T> Condition for Option<T> {
    type Output = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl<T, E: Debug> Condition for Result<T, E> {
    type Output = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:?}"))
    }
}
