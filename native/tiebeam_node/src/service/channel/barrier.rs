//! Keeps a reply on the channel from overtaking the messages sent over distribution before it.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::node::Node;
use crate::term::{Pid, Term};
use crate::util::sync::Mutex;

/// Interval at which a waiting reply checks whether the connection was lost.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// If the node has sent signals to the parent, it sends the marker `{:sync, count}` after them,
/// and replies wait until the owner of the channel has answered `{:synced, count}`.
#[derive(Default)]
pub(crate) struct Barrier {
    pub(crate) node: OnceLock<Node>,
    pub(crate) owner: OnceLock<Pid>,
    /// The number of markers sent, and the count in the last one.
    markers: Mutex<(u64, u64)>,
    synced: watch::Sender<u64>,
}

impl Barrier {
    pub(crate) async fn wait(&self) {
        if let (Some(node), Some(owner)) = (self.node.get(), self.owner.get()) {
            let count = self.mark(node, owner);
            if count > *self.synced.borrow() {
                Box::pin(self.wait_for(count, node, owner)).await;
            }
        }
    }

    pub(crate) fn confirm(&self, count: u64) {
        self.synced
            .send_modify(|synced| *synced = count.max(*synced));
    }

    /// Ensures that a marker follows the signals sent so far, and returns their count.
    fn mark(&self, node: &Node, owner: &Pid) -> u64 {
        let mut markers = self.markers.lock();
        let count = node.router().counted_signals().saturating_sub(markers.0);
        if count > markers.1 {
            *markers = (markers.0 + 1, count);
            let marker = Term::tuple([Term::atom("sync"), count.into()]);
            if node.send(owner, marker).is_err() {
                self.confirm(count);
            }
        }
        count
    }

    async fn wait_for(&self, count: u64, node: &Node, owner: &Pid) {
        let mut synced = self.synced.subscribe();
        while timeout(CHECK_INTERVAL, synced.wait_for(|synced| *synced >= count))
            .await
            .is_err()
        {
            match node.router().connection(&owner.node) {
                // The marker may have been lost with an earlier connection.
                Some(connection) if connection.creation == owner.creation => {
                    self.markers.lock().1 = 0;
                    self.mark(node, owner);
                }
                _ => self.confirm(count),
            }
        }
    }
}
