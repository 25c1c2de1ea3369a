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
use tracing::warn;

use crate::node::Node;

/// Maximum number of concurrent lookups and probes, each of which uses a socket. The rest wait.
const MAX_AT_A_TIME: usize = 64;

/// Connect timeout of a probe.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Maximum number of connections per probe. The OS still accepts connections for an exiting
/// process, and resets them shortly after.
const ATTEMPTS: u32 = 3;

/// Known node addresses and in-flight probes.
#[derive(Debug)]
pub(in crate::cluster) struct Hosts {
    nodes: HashMap<NodeName, Known>,
    last_number: u64,
    tasks: JoinSet<Outcome>,
    room: Arc<Semaphore>,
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
    found: Found,
}

#[derive(Debug)]
enum Found {
    Addresses(Vec<SocketAddr>),
    Answer { creation: u32, answer: Answer },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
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
            room: Arc::new(Semaphore::new(MAX_AT_A_TIME)),
        }
    }
}

impl Hosts {
    /// Looks up the addresses of a node that has just connected.
    pub(in crate::cluster) fn connected(&mut self, own: &Node, node: NodeName) {
        if self.nodes.len() >= MAX_PEERS {
            self.nodes.retain(|node, known| {
                let kept = Atom::new(node.as_str())
                    .is_ok_and(|node| own.router().connection(&node).is_some());
                if !kept {
                    known.task.abort();
                }
                kept
            });
        }
        let (own, room, name) = (own.clone(), Arc::clone(&self.room), node.clone());
        self.start(node, Vec::new(), async move {
            // The semaphore is never closed, so this cannot fail.
            let _place = room.acquire().await;
            Found::Addresses(own.transport().locate(name.as_str()).await)
        });
    }

    /// Probes the host of a disconnected node. An accepted connection is watched for `linger`.
    pub(in crate::cluster) fn ask(&mut self, node: NodeName, creation: u32, linger: Duration) {
        let Some(known) = self.nodes.remove(&node) else {
            return;
        };
        known.task.abort();
        if known.addresses.is_empty() {
            return;
        }
        let (room, addresses) = (Arc::clone(&self.room), known.addresses.clone());
        self.start(node, known.addresses, async move {
            let _place = room.acquire().await;
            let answer = ask_once(&addresses, linger).await;
            Found::Answer { creation, answer }
        });
    }

    fn start(
        &mut self,
        node: NodeName,
        addresses: Vec<SocketAddr>,
        task: impl Future<Output = Found> + Send + 'static,
    ) {
        self.last_number += 1;
        let (number, name) = (self.last_number, node.clone());
        let task = self.tasks.spawn(async move {
            let found = task.await;
            Outcome {
                node: name,
                number,
                found,
            }
        });
        let known = Known {
            number,
            addresses,
            task,
        };
        if let Some(earlier) = self.nodes.insert(node, known) {
            earlier.task.abort();
        }
    }

    /// Waits for the next probe result and returns it as an event.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::cluster) async fn answered(&mut self) -> Event {
        loop {
            let Outcome {
                node,
                number,
                found,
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
            let (creation, answer) = match found {
                Found::Addresses(addresses) => {
                    known.addresses = addresses;
                    continue;
                }
                Found::Answer { creation, answer } => (creation, answer),
            };
            // Keep the addresses of an unresponsive host, which will be probed again.
            if answer != Answer::Silence {
                self.nodes.remove(&node);
            }
            return match answer {
                Answer::Refusal => Event::Gone { node, creation },
                Answer::Connection => Event::Reachable { node },
                Answer::Silence => Event::Silent { node },
            };
        }
    }
}

/// Probes each of a node's addresses once. It may listen on only one, so a refusal counts only if
/// no other address timed out.
async fn ask_once(addresses: &[SocketAddr], linger: Duration) -> Answer {
    let mut answers = Vec::new();
    for &address in addresses {
        match ask_address(address, linger).await {
            Some(Answer::Connection) => return Answer::Connection,
            answer => answers.extend(answer),
        }
    }
    match answers.first() {
        Some(Answer::Refusal) if !answers.contains(&Answer::Silence) => Answer::Refusal,
        _ => Answer::Silence,
    }
}

/// Probes one address. Returns `None` if there is no route, as is common for IPv6.
async fn ask_address(address: SocketAddr, linger: Duration) -> Option<Answer> {
    for _ in 0..ATTEMPTS {
        let mut stream = match timeout(ANSWER_TIME, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                return Some(Answer::Refusal);
            }
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionReset => continue,
            Ok(Err(error)) if error.kind() != ErrorKind::TimedOut => return None,
            Ok(Err(_)) | Err(_) => return Some(Answer::Silence),
        };
        let ends = timeout(linger, stream.read(&mut [0])).await;
        if !matches!(ends, Ok(Ok(0) | Err(_))) {
            return Some(Answer::Connection);
        }
    }
    Some(Answer::Connection)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpListener;

    use super::*;
    use crate::ports::free_port;

    /// Probes a node whose port stays open for 100 ms.
    async fn answer_about_slow_end() -> Event {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let listener = TcpListener::bind(address).await.unwrap();
        let node = NodeName::parse("slow@127.0.0.1").unwrap();
        let mut hosts = Hosts::default();
        hosts.start(node.clone(), vec![address], pending());
        hosts.ask(node, 7, Duration::from_millis(500));
        tokio::time::sleep(Duration::from_millis(100)).await;
        drop(listener);
        hosts.answered().await
    }

    #[tokio::test]
    async fn a_process_that_is_slow_to_close_its_port_is_found_gone() {
        // Under load, the 100 ms sleep can outlast the probe.
        for _ in 0..20 {
            if let Event::Gone { creation: 7, .. } = answer_about_slow_end().await {
                return;
            }
        }
        panic!("the node was taken for reachable each time");
    }
}
