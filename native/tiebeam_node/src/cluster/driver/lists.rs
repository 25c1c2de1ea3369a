//! Replies that may contain long lists.

use std::sync::Arc;

use tiebeam_core::raft::fsm::Kind;
use tiebeam_wire::value::to_term;
use tiebeam_wire::{Binary, Term};
use tokio::sync::Semaphore;

use crate::cluster::driver::remote::raft_codec;
use crate::cluster::driver::remote::registry_codec::Read;
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::kv::Kv;
use crate::cluster::raft::replica::Replica;
use crate::cluster::registry::Shared;
use crate::cluster::status::{Status, owners};
use crate::cluster::term;
use crate::node::process::Call;
use crate::util::log::debug;

/// Builds one list of each class at a time, since each can use as much memory as the table.
pub(in crate::cluster) struct Lists {
    any: Arc<Semaphore>,
    /// Claims and the status are local, and must not wait behind an import or a read without a
    /// quorum.
    claims: Arc<Semaphore>,
    cluster: ClusterHandle,
}

impl Lists {
    pub(in crate::cluster) fn new(cluster: ClusterHandle) -> Self {
        Self {
            cluster,
            any: Arc::new(Semaphore::new(1)),
            claims: Arc::new(Semaphore::new(1)),
        }
    }

    /// Replies with the document of `/status`.
    pub(super) fn status(&self, call: Call) {
        let cluster = self.cluster.clone();
        reply_in_turn(Arc::clone(&self.claims), call, async move {
            let status = Status::read(cluster.node(), Some(&cluster), cluster.check_ready());
            to_term(&status).unwrap_or_else(|error| Term::binary(error.to_string()))
        });
    }

    /// Replies with the nodes of all singletons and partitions.
    pub(super) fn owners(&self, call: Call) {
        let cluster = self.cluster.clone();
        reply_in_turn(
            Arc::clone(&self.claims),
            call,
            async move { owners(&cluster) },
        );
    }

    /// Replies with a list of names or groups.
    pub(super) fn names(&self, registry: Shared, scope: String, read: Read, call: Call) {
        self.reply(call, async move { read.serve(&scope, registry) });
    }

    /// Replies with the held locks, or the active singletons.
    pub(super) fn claims(&self, replica: Arc<Replica>, kind: Kind, call: Call) {
        let claims = async move { raft_codec::claims(&replica, kind) };
        reply_in_turn(Arc::clone(&self.claims), call, claims);
    }

    /// Replies with a list of keys.
    pub(super) fn keys(&self, kv: Kv, prefix: Vec<u8>, call: Call) {
        let kv = kv.timeout(raft_codec::TIMEOUT);
        let keys = async move { raft_codec::keys(kv.list(prefix).await) };
        self.reply(call, keys);
    }

    /// Replies with a backup of the keys.
    pub(super) fn export(&self, kv: Kv, call: Call) {
        self.reply(call, async move {
            let backup = kv.timeout(raft_codec::TIMEOUT).export().await;
            raft_codec::result(backup.map(Term::binary).map_err(|error| error.reason()))
        });
    }

    /// Imports a backup and replies with the number of keys written.
    pub(super) fn import(&self, kv: Kv, backup: Binary, call: Call) {
        self.reply(call, async move {
            let keys = kv.import(backup.as_slice()).await;
            let keys = keys.map(|keys| Term::from(keys as u64));
            raft_codec::result(keys.map_err(|error| error.reason()))
        });
    }

    /// Restores a backup and replies with what it did.
    pub(super) fn restore(&self, kv: Kv, backup: Binary, call: Call) {
        self.reply(call, async move {
            let restored = kv.restore(backup.as_slice()).await.map(|restored| {
                let replaced = restored.replaced.into_iter().map(Term::binary).collect();
                term::map([
                    ("written", Term::from(restored.written as u64)),
                    ("replaced", Term::List(replaced)),
                ])
            });
            raft_codec::result(restored.map_err(|error| error.reason()))
        });
    }

    fn reply(&self, call: Call, reply: impl Future<Output = Term> + Send + 'static) {
        reply_in_turn(Arc::clone(&self.any), call, reply);
    }
}

/// Builds the reply in a separate task, so that it does not block the driver.
fn reply_in_turn(
    listing: Arc<Semaphore>,
    call: Call,
    reply: impl Future<Output = Term> + Send + 'static,
) {
    let (_, reply_to) = call.into_parts();
    tokio::spawn(async move {
        // The semaphore is never closed, so this cannot fail.
        let _turn = listing.acquire().await;
        if let Err(error) = reply_to.reply_term_paced(reply.await).await {
            debug!("failed to send list reply: {error}");
        }
    });
}
