//! Asks the hosts of nodes whose connection ended whether the node still listens there. A host that refuses a connection
//! runs, but the node's process does not. The core decides which hosts are asked, and when they are asked again.
//!
//! The address of a node is looked up while the node is connected. Epmd forgets a node that has ended, and never knew a node
//! that nobody can dial.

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

/// The most look-ups and questions at a time, each with a socket; the others wait.
const MAX_AT_A_TIME: usize = 64;

/// How long a host may take to answer.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// The most connections of one question. An operating system accepts connections for a process that is just ending, and resets
/// them a moment later.
const ATTEMPTS: u32 = 3;

/// The known addresses of the nodes, and the questions under way.
#[derive(Debug)]
pub(in crate::cluster) struct Hosts {
    nodes: HashMap<NodeName, Known>,
    last_number: u64,
    tasks: JoinSet<Outcome>,
    room: Arc<Semaphore>,
}

#[derive(Debug)]
struct Known {
    /// The number of its task, which tells it from the tasks of earlier connections.
    number: u64,
    /// The addresses where the node listens; empty if they are not known.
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
            // Nobody closes the semaphore, so this does not fail.
            let _place = room.acquire().await;
            Found::Addresses(own.transport().locate(name.as_str()).await)
        });
    }

    /// Asks the host of a node whose connection ended, and watches an accepted connection for `linger`.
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

    /// Waits for the next answer of a host, and returns its event.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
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
                    warn!("a host was not asked for its node: {error}");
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
            // A silent host will be asked again, at the same addresses.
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

/// Asks all addresses of a node once. The node may listen at only one of them, so a refusal counts only if no other address
/// is silent.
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

/// Asks one address. `None` if this machine has no route to it, as to IPv6 addresses in many networks.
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

    /// Asks for a node whose port stays open for a tenth of a second.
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
        // On a busy machine the tenth of a second may last longer than the question.
        for _ in 0..20 {
            if let Event::Gone { creation: 7, .. } = answer_about_slow_end().await {
                return;
            }
        }
        panic!("the node was taken for reachable each time");
    }
}
