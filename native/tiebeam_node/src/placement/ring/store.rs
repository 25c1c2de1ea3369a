//! Keeps the state of a partition in the Raft group while it moves, in the format of
//! `Tiebeam.Ring.Store`. Requests are fenced by the claim, and retried until the store answers.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tiebeam_core::dynamic_supervisor::parts::{self, Part};
use tiebeam_core::raft::fsm::Kind;
use tiebeam_core::raft::group::{Fence, RequestOptions};
use tiebeam_wire::Term;
use tokio::time::{Instant, sleep};

use crate::cluster::raft::{Consistency, Kv, KvEntry, LeadershipError};
use crate::placement::lease::Lease;
use crate::placement::task::Task;
use crate::util::log::debug;
use crate::util::time::deadline_in;

/// The prefix of all handed-off states, which share the room for bulk writes.
const STATES: &[u8] = b"tiebeam/handoff/";

/// How long a request waits for a leader, or for room in the store.
const TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_DELAY: Duration = Duration::from_millis(20);

pub(super) struct Store {
    kv: Kv,
    lease: Arc<Lease>,
    claim: Vec<u8>,
    prefix: Vec<u8>,
}

impl Store {
    pub(super) fn new(task: &Task, partition: u32, lease: Arc<Lease>) -> Self {
        let end = format!("/{partition}/part/");
        Self {
            kv: task.cluster.kv().timeout(TIMEOUT),
            lease,
            claim: task.slot(partition).bytes().to_vec(),
            prefix: [STATES, task.name.bytes(), end.as_bytes()].concat(),
        }
    }

    /// Returns the partition's keys, and the state if they have a whole one.
    pub(super) async fn load(&self) -> (Vec<KvEntry>, Option<Vec<u8>>) {
        // The token is the revision of the claim, and the previous owner's writes precede it.
        let rows = self.list(Consistency::AtLeast(self.lease.token().0)).await;
        let values: Vec<Term> = rows.iter().flat_map(KvEntry::value_term).collect();
        let values = values.iter().filter_map(Term::as_binary);
        let parts: Vec<_> = values.flat_map(|it| Part::decode(it.as_slice())).collect();
        let state = parts::join(&parts);
        (rows, state)
    }

    /// Stores a state within `timeout`, or else leaves none.
    pub(super) async fn save(&self, state: &[u8], timeout: Duration) -> Result<(), String> {
        self.clear().await;
        let deadline = deadline_in(timeout);
        let write = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let parts = (0..).map_while(|index| Part::of(&[], write.as_micros() as u64, state, index));
        for (index, part) in parts.enumerate() {
            let key = &[&self.prefix, index.to_string().as_bytes()].concat();
            let value = &Term::binary(part.encode());
            let put = || async move {
                if Instant::now() > deadline {
                    return Ok(None);
                }
                let options = self.fenced().bulk(STATES).followed_by(part.following());
                let kv = self.kv.with_options(options);
                kv.put_term(key, value).await.map(Some)
            };
            if self.retry(put).await.is_none() {
                self.clear().await;
                let bytes = state.len();
                return Err(format!(
                    "the store was full or slow for {timeout:?}; the state has {bytes} bytes"
                ));
            }
        }
        Ok(())
    }

    async fn clear(&self) {
        self.delete(&self.list(Consistency::Linearizable).await)
            .await;
    }

    pub(super) async fn delete(&self, rows: &[KvEntry]) {
        for row in rows {
            let delete = || async { self.kv.with_options(self.fenced()).delete(&row.key).await };
            self.retry(delete).await;
        }
    }

    async fn list(&self, read: Consistency) -> Vec<KvEntry> {
        let kv = self.kv.consistency(read);
        self.retry(|| kv.list(&self.prefix)).await
    }

    fn fenced(&self) -> RequestOptions {
        let fence = Fence::new(Kind::Singleton, self.claim.clone(), self.lease.token().0);
        RequestOptions::default().fenced(fence)
    }

    async fn retry<T, F>(&self, request: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, LeadershipError>>,
    {
        loop {
            self.lease.valid().await;
            match request().await {
                Ok(result) => return result,
                Err(error) => debug!("retrying a request for a partition's state: {error}"),
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
