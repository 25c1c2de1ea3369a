//! Look-ups that share their answers.
//!
//! When hundreds of nodes of one host meet, each looks up each other one, and the epmd of that host gets tens of thousands of
//! questions at a time. So a node asks an epmd one question at a time. Look-ups that wait meanwhile are answered together, by a list
//! of all nodes of that host.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use tiebeam_wire::epmd::{Entry, NameAndPort};
use tokio::time::Instant;

use super::{EpmdError, look_up, names};
use crate::util::sync::Mutex;

/// The epmds that are being asked.
#[derive(Debug, Default)]
pub(crate) struct Directory(Mutex<HashMap<SocketAddr, Weak<Host>>>);

/// The last list of an epmd. Whoever holds the lock asks.
type Host = tokio::sync::Mutex<Option<List>>;

#[derive(Debug)]
struct List {
    /// When the epmd was asked for it.
    asked: Instant,
    nodes: Vec<NameAndPort>,
}

impl Directory {
    /// Asks the epmd at `address` where the node `alive` listens; `None` if it is not registered there. The answer is as new as one
    /// to a question of its own.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub(crate) async fn look_up(
        &self,
        address: SocketAddr,
        alive: &str,
    ) -> Result<Option<Entry>, EpmdError> {
        let began = Instant::now();
        let host = self.host(address);
        let mut list = match host.try_lock() {
            Ok(_alone) => return look_up(address, alive).await,
            Err(_) => host.lock().await,
        };
        let nodes = match &mut *list {
            Some(list) if list.asked >= began => &list.nodes,
            list => {
                let asked = Instant::now();
                let nodes = names(address).await?.nodes;
                &list.insert(List { asked, nodes }).nodes
            }
        };
        // A list tells no versions: the handshake finds out whether they fit.
        let found = nodes.iter().find(|node| node.name == alive);
        Ok(found.map(|node| Entry::new(alive, node.port, false)))
    }

    fn host(&self, address: SocketAddr) -> Arc<Host> {
        // Nothing that can panic runs under the lock.
        let mut hosts = self.0.lock();
        if let Some(host) = hosts.get(&address).and_then(Weak::upgrade) {
            return host;
        }
        hosts.retain(|_, host| host.strong_count() > 0);
        let host = Arc::default();
        hosts.insert(address, Arc::downgrade(&host));
        host
    }
}
