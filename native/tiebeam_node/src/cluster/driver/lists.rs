//! Answers with lists that may be long.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tracing::debug;

use crate::cluster::driver::remote::leadership_codec;
use crate::cluster::driver::remote::registry_codec::Read;
use crate::cluster::leadership::kv::Kv;
use crate::cluster::registry::Shared;
use crate::node::process::Call;

/// Makes lists one after the other: each takes as much memory as the table.
pub(in crate::cluster) struct Lists(Arc<Semaphore>);

impl Default for Lists {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl Lists {
    /// Answers with a list that may be long, in a task of its own, so that the driver goes on.
    pub(super) fn names(&self, registry: Shared, scope: String, read: Read, call: Call) {
        let listing = Arc::clone(&self.0);
        let (_, reply_to) = call.into_parts();
        tokio::spawn(async move {
            // Nobody closes the semaphore, so this does not fail.
            let _turn = listing.acquire().await;
            let reply = read.answer(&scope, registry);
            if let Err(error) = reply_to.reply_term_paced(reply).await {
                debug!("a list was not sent: {error}");
            }
        });
    }

    /// Answers with a list of keys, which is read in steps, in a task of its own.
    pub(super) fn keys(&self, kv: Kv, prefix: Vec<u8>, call: Call) {
        let kv = kv.timeout(leadership_codec::TIMEOUT);
        let listing = Arc::clone(&self.0);
        let (_, reply_to) = call.into_parts();
        tokio::spawn(async move {
            let _turn = listing.acquire().await;
            let reply = leadership_codec::keys(kv.list(prefix).await);
            if let Err(error) = reply_to.reply_term_paced(reply).await {
                debug!("a list was not sent: {error}");
            }
        });
    }
}
