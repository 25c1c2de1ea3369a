//! Stores a partition's children and handed-off states as keys, in the format of
//! `Tiebeam.DynamicSupervisor.Store`.

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tiebeam_wire::Term;
use tiebeam_wire::value::to_vec;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::child::Child;
use super::partitions::Settings;
use super::prefix;
use crate::cluster::leadership::{Consistency, Expected, Kv, LeadershipError, Token};
use crate::term::name::Name;
use crate::util::sync::Mutex;

/// Retry delay for requests that must not be lost.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum size of one state, and of all states in one key. Slightly below the value size limit.
const MAX_BYTES: usize = 100 * 1024;

/// Value of a handoff key: child ids with the arguments for their next start. A Rust child has one
/// argument.
type Batch = Vec<(Term, Vec<Term>)>;

pub(super) struct Store {
    settings: Arc<Settings>,
    kv: Kv,
    slot: u32,
    token: Token,
    /// Number of batches written.
    batches: AtomicU64,
    unwritten: Mutex<Unwritten>,
    changed: Notify,
}

/// State changes that [`Store::write_states`] has yet to write.
#[derive(Default)]
struct Unwritten {
    /// States with their sizes.
    saved: HashMap<Name, (Term, usize)>,
    dropped: HashSet<Name>,
}

impl Store {
    pub(super) fn new(settings: Arc<Settings>, slot: u32, token: Token) -> Self {
        Self {
            kv: settings.task.cluster.kv(),
            settings,
            slot,
            token,
            batches: AtomicU64::new(0),
            unwritten: Mutex::default(),
            changed: Notify::new(),
        }
    }

    fn prefix(&self, what: &str) -> Vec<u8> {
        prefix(what, &self.settings.name, Some(self.slot))
    }

    fn key(&self, id: &Name) -> Vec<u8> {
        [&*self.prefix("child"), &**id.bytes()].concat()
    }

    /// Loads the children and their states. Without a quorum, retries until the partition is lost.
    pub(super) async fn load(&self) -> Vec<(Name, Child, Option<Term>)> {
        let rows = persist(|| self.kv.list(self.prefix("child"))).await;
        // The token is the revision of the claim, and the states were stored before that.
        let local = self.kv.consistency(Consistency::AtLeast(self.token.0));
        let mut batches = persist(|| local.list(self.prefix("handoff"))).await;
        batches.sort_by_key(|row| row.revision);
        let mut states = HashMap::new();
        for row in batches {
            for (id, mut arguments) in row.value::<Batch>().unwrap_or_default() {
                states.extend(Name::try_from(id).ok().zip(arguments.pop()));
            }
        }
        let mut children = Vec::with_capacity(rows.len());
        for row in rows {
            // Skip unknown formats, which a later release may write.
            if let Ok((1, child)) = row.value::<(u32, Child)>()
                && let Ok(id) = Name::try_from(child.id.clone())
            {
                let state = states.remove(&id);
                children.push((id, child, state));
            }
        }
        // Drop orphaned states, so that a new child with the same id does not inherit one.
        states.keys().for_each(|id| self.drop_state(id));
        children
    }

    pub(super) async fn put(&self, id: &Name, child: &Child) -> Result<(), LeadershipError> {
        self.kv.put(self.key(id), &(1, child)).await.map(drop)
    }

    pub(super) async fn delete(&self, id: &Name) -> Result<(), LeadershipError> {
        self.kv.delete(self.key(id)).await.map(drop)
    }

    /// Schedules a state to be stored for the next owner.
    pub(super) fn save_state(&self, id: &Name, state: Term) {
        let bytes = to_vec(&(id.to_term(), &state)).map_or(usize::MAX, |bytes| bytes.len());
        if bytes > MAX_BYTES {
            let why = format_args!("it exceeds {MAX_BYTES} bytes");
            return self.settings.state_dropped(id, why);
        }
        let saved = &mut self.unwritten.lock().saved;
        saved.insert(id.clone(), (state, bytes));
        self.changed.notify_one();
    }

    /// Schedules a state for removal, so that no later owner starts the child with stale state.
    pub(super) fn drop_state(&self, id: &Name) {
        self.unwritten.lock().dropped.insert(id.clone());
        self.changed.notify_one();
    }

    /// Writes state changes in batches until `done` completes and none are left. Must not be called
    /// concurrently.
    ///
    /// # Cancel safety
    /// The next call retries any unwritten changes.
    pub(super) async fn write_states<T>(&self, done: impl Future<Output = T>) -> T {
        let mut done = std::pin::pin!(done);
        loop {
            self.flush().await;
            tokio::select! {
                result = &mut done => {
                    self.flush().await;
                    return result;
                }
                () = self.changed.notified() => {}
            }
        }
    }

    async fn flush(&self) {
        loop {
            // Remove a child's old state before storing its new one.
            let (dropped, batch) = {
                let unwritten = self.unwritten.lock();
                (unwritten.dropped.clone(), unwritten.next_batch())
            };
            if !dropped.is_empty() {
                persist(|| self.prune(&dropped)).await;
                let unwritten = &mut self.unwritten.lock().dropped;
                unwritten.retain(|id| !dropped.contains(id));
            } else if !batch.is_empty() {
                self.store(batch).await;
            } else {
                return;
            }
        }
    }

    async fn prune(&self, ids: &HashSet<Name>) -> Result<(), LeadershipError> {
        for row in self.kv.list(self.prefix("handoff")).await? {
            let mut batch: Batch = row.value().unwrap_or_default();
            let (before, expected) = (batch.len(), Expected::Revision(row.revision));
            batch.retain(|(id, _)| Name::try_from(id.clone()).is_ok_and(|id| !ids.contains(&id)));
            if batch.is_empty() {
                self.kv.delete_if(&row.key, expected).await?;
            } else if batch.len() < before {
                self.kv.cas(&row.key, expected, &batch).await?;
            }
        }
        Ok(())
    }

    async fn store(&self, states: Vec<(Name, Term)>) {
        let number = self.batches.fetch_add(1, Ordering::Relaxed);
        let mut key = self.prefix("handoff");
        key.extend(format!("{}-{number}", self.token.0).into_bytes());
        let entry = |(id, state): &(Name, Term)| (id.to_term(), vec![state.clone()]);
        let batch: Batch = states.iter().map(entry).collect();
        let refusal = persist(|| async {
            match self.kv.put(&key, &batch).await {
                Err(error @ LeadershipError::Full(_)) => Ok(Some(error)),
                result => result.map(|_| None),
            }
        });
        let refusal = refusal.await;
        for (id, _) in states {
            self.unwritten.lock().saved.remove(&id);
            if let Some(error) = &refusal {
                let why = format_args!("failed to store it for the next node: {error}");
                self.settings.state_dropped(&id, why);
            }
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        for id in self.unwritten.lock().saved.keys() {
            let why = format_args!("failed to store it for the next node in time");
            self.settings.state_dropped(id, why);
        }
    }
}

impl Unwritten {
    fn next_batch(&self) -> Vec<(Name, Term)> {
        let mut size = 0;
        let fitting = self.saved.iter().take_while(|(_, (_, bytes))| {
            size += bytes;
            size <= MAX_BYTES
        });
        let entry = |(id, (state, _)): (&Name, &(Term, usize))| (id.clone(), state.clone());
        fitting.map(entry).collect()
    }
}

/// Retries a request until it succeeds, or until the partition stops and cancels it.
pub(super) async fn persist<T, F>(mut request: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, LeadershipError>>,
{
    loop {
        if let Ok(result) = request().await {
            return result;
        }
        sleep(RETRY_DELAY).await;
    }
}
