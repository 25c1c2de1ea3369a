//! Per-scope resolvers for name conflicts.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::Event;
use tiebeam_core::registry::{Entry, Keep};
use tokio::task::JoinSet;

use crate::cluster::codec::Atoms;
use crate::cluster::registry::Registration;
use crate::cluster::registry::table::Row;
use crate::node::runtime::Runtime;
use crate::term::name::Name;
use crate::util::log::warn;
use crate::util::panic::caught;
use crate::util::sync::RwLock;

/// Two registrations of one name, made before either node knew of the other's.
#[derive(Clone, Debug)]
pub struct Conflict {
    /// The scope.
    pub scope: String,
    /// The name.
    pub name: Name,
    /// The older registration, owned by this node.
    pub older: Registration,
    /// The newer registration, owned by another node.
    pub younger: Registration,
}

impl Conflict {
    pub(in crate::cluster) fn new(older: &Entry, younger: &Entry) -> Option<Self> {
        let mut atoms = Atoms::default();
        let mut registration =
            |entry| Row::from_entry(entry, &mut atoms).map(Registration::from_row);
        Some(Self {
            scope: older.key.scope().to_owned(),
            name: Name::from_bytes_unchecked(older.key.name()),
            older: registration(older)?,
            younger: registration(younger)?,
        })
    }
}

type Verdict = Pin<Box<dyn Future<Output = Keep> + Send>>;
type Resolve = Arc<dyn Fn(Conflict) -> Verdict + Send + Sync>;

/// Resolvers by scope, shared between handles and the driver.
#[derive(Clone, Default)]
pub(in crate::cluster) struct Resolvers(Arc<RwLock<HashMap<String, Resolve>>>);

impl Resolvers {
    pub(in crate::cluster) fn set<F, Fut>(&self, scope: &str, resolve: F)
    where
        F: Fn(Conflict) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Keep> + Send + 'static,
    {
        let resolve: Resolve = Arc::new(move |conflict| Box::pin(resolve(conflict)));
        self.0.write().insert(scope.to_owned(), resolve);
    }

    /// Whether the scope has a resolver.
    pub(in crate::cluster) fn contains(&self, scope: &str) -> bool {
        self.get(scope).is_some()
    }

    fn get(&self, scope: &str) -> Option<Resolve> {
        let resolvers = self.0.read();
        resolvers.get(scope).cloned()
    }
}

impl fmt::Debug for Resolvers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolvers").finish_non_exhaustive()
    }
}

/// Running resolvers: at most one per local name, each limited to the core's resolve timeout.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Verdicts(JoinSet<Event>);

impl Verdicts {
    /// Starts resolving a conflict. Without a resolver, the older registration wins.
    pub(in crate::cluster) fn start(
        &mut self,
        runtime: &Arc<Runtime>,
        resolvers: &Resolvers,
        id: u64,
        conflict: Option<Conflict>,
        time: Duration,
    ) {
        let resolve = conflict
            .as_ref()
            .and_then(|conflict| resolvers.get(&conflict.scope));
        let runtime = Arc::clone(runtime);
        self.0.spawn(async move {
            let (Some(conflict), Some(resolve)) = (conflict, resolve) else {
                let keep = Keep::Older;
                return Event::Resolved { id, keep };
            };
            let name = conflict.name.clone();
            // A panic affects this conflict only.
            let verdict = runtime.work(caught(async move { resolve(conflict).await }));
            let keep = match tokio::time::timeout(time, verdict).await {
                Ok(Ok(keep)) => keep,
                Ok(Err(error)) => {
                    warn!(
                        %name,
                        "conflict resolver failed, keeping the older registration: {error}"
                    );
                    Keep::Older
                }
                Err(_) => {
                    warn!(
                        %name,
                        "conflict resolver timed out after {time:?}, keeping the older registration"
                    );
                    Keep::Older
                }
            };
            Event::Resolved { id, keep }
        });
    }

    /// Waits for the next resolver result. Stays pending while none is running.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(in crate::cluster) async fn next_result(&mut self) -> Event {
        loop {
            match self.0.join_next().await {
                Some(Ok(event)) => return event,
                // The runtime is shutting down. The core defaults to the older registration.
                Some(Err(_)) => {}
                None => return std::future::pending().await,
            }
        }
    }
}
