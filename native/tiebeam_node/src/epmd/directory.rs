//! Coalesces concurrent epmd lookups.
//!
//! When hundreds of nodes on one host form a mesh, each looks up all the others, and epmd receives
//! tens of thousands of concurrent requests. A node therefore keeps one request in flight per epmd.
//! Lookups that queue behind it share a single listing of all nodes on that host.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use tiebeam_wire::epmd::{Entry, NameAndPort};
use tokio::time::Instant;

use super::{EpmdError, look_up, names};
use crate::util::sync::Mutex;

/// The epmds with lookups in progress.
#[derive(Debug, Default)]
pub(crate) struct Directory(Mutex<HashMap<SocketAddr, Weak<Host>>>);

/// The latest listing from an epmd. Only the lock holder sends requests.
type Host = tokio::sync::Mutex<Option<List>>;

#[derive(Debug)]
struct List {
    requested_at: Instant,
    nodes: Vec<NameAndPort>,
}

impl Directory {
    /// Looks up the node `alive` in the epmd at `address`. Returns `None` if it is not registered.
    /// The result is as fresh as that of a dedicated request.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn lookup(
        &self,
        address: SocketAddr,
        alive: &str,
    ) -> Result<Option<Entry>, EpmdError> {
        let started_at = Instant::now();
        let host = self.host(address);
        let mut list = match host.try_lock() {
            Ok(_guard) => return look_up(address, alive).await,
            Err(_) => host.lock().await,
        };
        let nodes = match &mut *list {
            Some(list) if list.requested_at >= started_at => &list.nodes,
            list => {
                let requested_at = Instant::now();
                let nodes = names(address).await?.nodes;
                &list
                    .insert(List {
                        requested_at,
                        nodes,
                    })
                    .nodes
            }
        };
        // A listing has no protocol versions, so the handshake checks compatibility.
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
