//! Placement patterns on real Rust nodes, with static addresses instead of epmd.

mod busy_work;
mod calling_self;
mod casts;
mod crash_loops;
mod drains;
mod dropped_handles;
mod failures;
mod frozen;
mod handler_state;
mod kept_states;
mod leases;
mod load;
mod machines;
mod moves;
mod operators;
mod pools;
mod probe;
mod recovery;
mod releases;
mod ring_handoff;
mod rings;
mod singleton_servers;
mod singletons;
mod stops;
mod strong_names;
mod supervisors;
mod weights;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiebeam_node::testing::{self, TestCluster};
use tiebeam_node::{
    ClusterConfig, ClusterHandle, Config, Cookie, EpmdMode, LeadershipError, Node, Term, Timing,
    Token,
};
use tokio::sync::watch;

/// Long enough for a loaded machine; a test that passes never waits for it.
const DEADLINE: Duration = Duration::from_secs(60);

const NAMES: [&str; 3] = ["a@127.0.0.1", "b@127.0.0.1", "c@127.0.0.1"];

fn millis(millis: u64) -> tiebeam_core::Duration {
    tiebeam_core::Duration::from_millis(millis)
}

/// Long enough that a stall cannot expire the session.
const LONG_SESSION: Duration = Duration::from_secs(40);

/// For tests that wait for a session to expire.
const SESSION: Duration = Duration::from_secs(5);

/// Timeouts long enough that a brief stall causes no election.
fn settings(session: Duration) -> ClusterConfig {
    let timing = Timing {
        greet_first: millis(50),
        greet_max: millis(400),
        ..Timing::lan()
    };
    let mut config = ClusterConfig::lan()
        .timing(timing)
        .session(session)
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

/// Polls until `poll` returns a value.
async fn eventually<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    testing::eventually(description, async || poll()).await
}

/// Starts a node with static addresses for `others`.
async fn start(name: &str, others: &[(&str, u16)]) -> Node {
    let mut config = Config::new(name, Cookie::new("secret"))
        .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
        .epmd(EpmdMode::None, 0);
    for &(other, port) in others {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        config.addresses.insert(other.to_owned(), address);
    }
    Node::start(config).await.unwrap()
}

/// Three voters.
struct Fixture {
    nodes: Vec<Node>,
    clusters: Vec<ClusterHandle>,
    kit: TestCluster,
}

impl Fixture {
    async fn start() -> Self {
        Self::with_session(LONG_SESSION).await
    }

    async fn with_session(session: Duration) -> Self {
        let kit = TestCluster::start_with(3, |_, _| settings(session)).await;
        Self {
            nodes: (0..3).map(|at| kit.node(at).clone()).collect(),
            clusters: kit.handles().to_vec(),
            kit,
        }
    }

    /// Isolates the last node.
    async fn cut(&self) {
        self.kit.partition(&[0, 1], &[2]).await;
    }

    async fn heal(&self) {
        self.kit.heal().await;
    }

    /// Kills a node's cluster process to simulate a crash.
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

async fn single_node() -> (Node, ClusterHandle) {
    let node = start(NAMES[0], &[]).await;
    let config = ClusterConfig::lan()
        .expect(1)
        .join([node.name().as_str()])
        .in_memory()
        .session(LONG_SESSION);
    let cluster = node.cluster(config).await.unwrap();
    (node, cluster)
}

/// Events from all nodes, in order.
type History<E> = Arc<Mutex<Vec<E>>>;
