//! TCP probes that check whether a disconnected node is still listening. A refused connection means
//! that the host is up but the node's OS process is not. The core decides which hosts to probe and
//! when to retry.
//!
//! Addresses are resolved while the node is still connected: epmd drops a node when it exits, and
//! never lists one that cannot be dialled.

use std::collections::HashMap;
use std::future::pending;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::{Event, MAX_PEERS, NodeName};
use tiebeam_wire::Atom;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::node::Node;
use crate::util::log::warn;

/// Maximum number of concurrent lookups and probes, each of which uses a socket. The rest wait.
const MAX_CONCURRENCY: usize = 64;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of connections per probe. The OS still accepts connections for an exiting
/// process, and resets them shortly after.
const ATTEMPTS: u32 = 3;

/// Known node addresses and in-flight probes.
#[derive(Debug)]
pub(in crate::cluster) struct Hosts {
    nodes: HashMap<NodeName, Known>,
    last_number: u64,
    tasks: JoinSet<Outcome>,
    permits: Arc<Semaphore>,
}

#[derive(Debug)]
struct Known {
    /// Task number, to discard results that belong to earlier connections.
    number: u64,
    /// The node's listen addresses, or empty if unknown.
    addresses: Vec<SocketAddr>,
    task: AbortHandle,
}

/// The result of a task.
#[derive(Debug)]
struct Outcome {
    node: NodeName,
    number: u64,
    result: TaskResult,
}

#[derive(Debug)]
enum TaskResult {
    Addresses(Vec<SocketAddr>),
    Reply { creation: u32, reply: Reply },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reply {
    Refusal,
    Connection,
    Silence,
}

impl Default for Hosts {
    fn default() -> Self {
        Self {
            nodes: HashMap::new(),
            last_number: 0,
            tasks: JoinSet::new(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENCY)),
        }
    }
}

impl Hosts {
    /// Looks up the addresses of a node that has just connected.
    pub(in crate::cluster) fn connected(&mut self, own: &Node, node: NodeName) {
        if self.nodes.len() >= MAX_PEERS {
            self.nodes.retain(|node, known| {
                let retained = Atom::new(node.as_str())
                    .is_ok_and(|node| own.router().connection(&node).is_some());
                if !retained {
                    known.task.abort();
                }
                retained
            });
        }
        let (own, permits, name) = (own.clone(), Arc::clone(&self.permits), node.clone());
        self.start(node, Vec::new(), async move {
            // The semaphore is never closed, so this cannot fail.
            let _permit = permits.acquire().await;
            TaskResult::Addresses(own.transport().locate(name.as_str()).await)
        });
    }

    /// Probes the host of a disconnected node. An accepted connection is watched for `linger`.
    pub(in crate::cluster) fn probe(&mut self, node: NodeName, creation: u32, linger: Duration) {
        let Some(known) = self.nodes.remove(&node) else {
            return;
        };
        known.task.abort();
        if known.addresses.is_empty() {
            return;
        }
        let (permits, addresses) = (Arc::clone(&self.permits), known.addresses.clone());
        self.start(node, known.addresses, async move {
            let _permit = permits.acquire().await;
            let reply = probe_once(&addresses, linger).await;
            TaskResult::Reply { creation, reply }
        });
    }

    fn start(
        &mut self,
        node: NodeName,
        addresses: Vec<SocketAddr>,
        task: impl Future<Output = TaskResult> + Send + 'static,
    ) {
        self.last_number += 1;
        let (number, name) = (self.last_number, node.clone());
        let task = self.tasks.spawn(async move {
            let result = task.await;
            Outcome {
                node: name,
                number,
                result,
            }
        });
        let known = Known {
            number,
            addresses,
            task,
        };
        if let Some(previous) = self.nodes.insert(node, known) {
            previous.task.abort();
        }
    }

    /// Waits for the next probe result and returns it as an event.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::cluster) async fn next_event(&mut self) -> Event {
        loop {
            let Outcome {
                node,
                number,
                result,
            } = match self.tasks.join_next().await {
                None => return pending().await,
                Some(Ok(outcome)) => outcome,
                Some(Err(error)) if error.is_cancelled() => continue,
                Some(Err(error)) => {
                    warn!("host probe task failed: {error}");
                    continue;
                }
            };
            let Some(known) = self
                .nodes
                .get_mut(&node)
                .filter(|known| known.number == number)
            else {
                continue;
            };
            let (creation, reply) = match result {
                TaskResult::Addresses(addresses) => {
                    known.addresses = addresses;
                    continue;
                }
                TaskResult::Reply { creation, reply } => (creation, reply),
            };
            // Keep the addresses of an unresponsive host, which will be probed again.
            if reply != Reply::Silence {
                self.nodes.remove(&node);
            }
            return match reply {
                Reply::Refusal => Event::Gone { node, creation },
                Reply::Connection => Event::Reachable { node },
                Reply::Silence => Event::Silent { node },
            };
        }
    }
}

/// Probes each of a node's addresses once. It may listen on only one, so a refusal counts only if
/// no other address timed out.
async fn probe_once(addresses: &[SocketAddr], linger: Duration) -> Reply {
    let mut replies = Vec::new();
    for &address in addresses {
        match probe_address(address, linger).await {
            Some(Reply::Connection) => return Reply::Connection,
            reply => replies.extend(reply),
        }
    }
    match replies.first() {
        Some(Reply::Refusal) if !replies.contains(&Reply::Silence) => Reply::Refusal,
        _ => Reply::Silence,
    }
}

/// Probes one address. Returns `None` if there is no route, as is common for IPv6.
async fn probe_address(address: SocketAddr, linger: Duration) -> Option<Reply> {
    for _ in 0..ATTEMPTS {
        let mut stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                return Some(Reply::Refusal);
            }
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionReset => continue,
            Ok(Err(error)) if error.kind() != ErrorKind::TimedOut => return None,
            Ok(Err(_)) | Err(_) => return Some(Reply::Silence),
        };
        let closed = timeout(linger, stream.read(&mut [0])).await;
        if !matches!(closed, Ok(Ok(0) | Err(_))) {
            return Some(Reply::Connection);
        }
    }
    Some(Reply::Connection)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;
    use crate::ports::free_port;

    #[tokio::test]
    async fn slowly_closing_port_is_detected() {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let listener = TcpListener::bind(address).await.unwrap();
        let node = NodeName::parse("slow@127.0.0.1").unwrap();
        let mut hosts = Hosts::default();
        hosts.start(node.clone(), vec![address], pending());
        hosts.probe(node, 7, Duration::from_secs(60));
        let (mut stream, _) = listener.accept().await.unwrap();
        let closed = timeout(Duration::from_millis(100), stream.read(&mut [0])).await;
        assert!(closed.is_err(), "the probe stopped watching: {closed:?}");
        drop((listener, stream));
        let event = hosts.next_event().await;
        assert!(matches!(event, Event::Gone { creation: 7, .. }));
    }
}
