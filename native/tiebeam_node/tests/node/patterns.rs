//! Placement patterns on real Rust nodes, with static addresses instead of epmd.

mod failures;
mod leases;
mod machines;
mod moves;
mod operators;
mod pools;
mod probe;
mod releases;
mod rings;
mod singletons;
mod supervisors;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiebeam_node::{
    ClusterConfig, ClusterHandle, Config, Cookie, EpmdMode, LeadershipError, Node, Term, Timing,
    Token,
};
use tokio::net::{TcpListener, TcpStream};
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
        .voters(NAMES);
    config.leadership.election = millis(500);
    config
}

async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(DEADLINE, future).await {
        Ok(value) => value,
        Err(_) => panic!("did not come in time: {what}"),
    }
}

/// Polls until `look` returns a value.
async fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    within(what, async {
        loop {
            if let Some(found) = look() {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await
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

/// A proxy to a node, which can be cut.
struct Link {
    port: u16,
    cut: watch::Sender<bool>,
}

impl Link {
    async fn to(port: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let own = listener.local_addr().unwrap().port();
        let (cut, is_cut) = watch::channel(false);
        tokio::spawn(async move {
            while let Ok((mut from, _)) = listener.accept().await {
                let mut is_cut = is_cut.clone();
                tokio::spawn(async move {
                    let relay = async {
                        let mut to = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
                        tokio::io::copy_bidirectional(&mut from, &mut to).await
                    };
                    tokio::select! {
                        biased;
                        _ = is_cut.wait_for(|cut| *cut) => {}
                        _ = relay => {}
                    }
                });
            }
        });
        Self { port: own, cut }
    }
}

/// Three nodes. All connections to and from the last one use proxies that can be cut.
struct Trio {
    nodes: Vec<Node>,
    clusters: Vec<ClusterHandle>,
    links: Vec<Link>,
}

impl Trio {
    async fn start() -> Self {
        Self::with_session(LONG_SESSION).await
    }

    async fn with_session(session: Duration) -> Self {
        let a = start(NAMES[0], &[]).await;
        let b = start(NAMES[1], &[(NAMES[0], a.port())]).await;
        let links = vec![Link::to(a.port()).await, Link::to(b.port()).await];
        let known = [(NAMES[0], links[0].port), (NAMES[1], links[1].port)];
        let c = start(NAMES[2], &known).await;
        let nodes = vec![a, b, c];
        let mut clusters = Vec::new();
        for node in &nodes {
            clusters.push(node.cluster(settings(session)).await.unwrap());
        }
        for cluster in &clusters {
            let complete = || (cluster.members().len() == NAMES.len()).then_some(());
            eventually("all know all", complete).await;
        }
        Self {
            nodes,
            clusters,
            links,
        }
    }

    /// Isolates the last node.
    fn cut(&self) {
        for link in &self.links {
            link.cut.send_replace(true);
        }
    }

    fn heal(&self) {
        for link in &self.links {
            link.cut.send_replace(false);
        }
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

/// Starts a single-node cluster.
async fn alone() -> (Node, ClusterHandle) {
    let node = start(NAMES[0], &[]).await;
    let config = ClusterConfig::lan().expect(1).session(LONG_SESSION);
    let cluster = node.cluster(config).await.unwrap();
    (node, cluster)
}

/// Events from all nodes, in order.
type History<E> = Arc<Mutex<Vec<E>>>;
