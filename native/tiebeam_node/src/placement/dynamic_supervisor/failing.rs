//! Publishes failing children in the registry, where any node can list them.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use tiebeam_core::NodeName;
use tiebeam_wire::Term;
use tokio::sync::watch;

use super::partitions::Settings;
use super::warnings::reason_text;
use super::{DynamicSupervisor, REGISTER_TIMEOUT};
use crate::cluster::registry::{
    OnConflict, RegisterOptions, Registration, Registry, RegistryError,
};
use crate::cluster::status::FAILING_SCOPE;
use crate::node::process::Process;
use crate::node::runtime::Work;
use crate::term::name::Name;
use crate::util::log::debug;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Metadata {
    reason: String,
    /// When the child was first listed, in milliseconds since the Unix epoch.
    since: u64,
    /// How often it has failed since then.
    failures: u64,
    /// Whether its node lacks the factory, or cannot decode the stored argument or states.
    missing_code: bool,
}

/// A child that keeps failing and is retried with backoff; see
/// [`DynamicSupervisor::failing_children`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailingChild {
    /// The child's id.
    pub id: Name,
    /// The node that retries it.
    pub node: NodeName,
    /// The reason for its latest failure, truncated to 500 bytes.
    pub reason: String,
}

impl DynamicSupervisor {
    /// Returns the [failing](Self#failures) children on all nodes, in no particular order. Reads a
    /// local table without blocking.
    pub fn failing_children(&self) -> Vec<FailingChild> {
        let supervisor = self.settings.name.to_term();
        let parse = |(name, entry): (Name, Registration)| match name.to_term().as_tuple()? {
            [owner, id] if *owner == supervisor => Some(FailingChild {
                id: Name::from_term(id).ok()?,
                reason: entry.meta::<Metadata>().ok()?.reason,
                node: entry.node,
            }),
            _ => None,
        };
        registry(&self.settings)
            .entries()
            .filter_map(parse)
            .collect()
    }
}

fn registry(settings: &Settings) -> Registry {
    settings.task.cluster.registry().scope(FAILING_SCOPE)
}

/// Lists a child as failing until this is dropped.
pub(super) struct FailingEntry {
    metadata: watch::Sender<Metadata>,
    _publisher: Work<()>,
}

impl FailingEntry {
    pub(super) fn new(settings: &Settings, id: &[u8]) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (metadata, mut changes) = watch::channel(Metadata {
            since: now.as_millis() as u64,
            ..Metadata::default()
        });
        let (node, registry) = (settings.node().clone(), registry(settings));
        let name = Name::from((&settings.name, Name::from_bytes_unchecked(id)));
        let publisher = async move {
            // The entry disappears with this process. After an error, the next failure retries.
            let mut holder = None;
            while changes.changed().await.is_ok() {
                let metadata = changes.borrow_and_update().clone();
                holder = holder.or_else(|| node.spawn_anonymous().ok());
                if let Some(holder) = &holder
                    && let Err(error) = publish(&registry, &name, holder, metadata).await
                {
                    debug!(child = %name, "failed to list the child as failing: {error}");
                }
            }
        };
        Self {
            metadata,
            _publisher: settings.node().runtime().work(publisher),
        }
    }

    pub(super) fn fails_health(&self) -> bool {
        self.metadata.borrow().missing_code
    }

    pub(super) fn record(&self, reason: &Term, missing_code: bool) {
        self.metadata.send_modify(|metadata| {
            metadata.reason = reason_text(reason);
            metadata.failures += 1;
            metadata.missing_code = missing_code;
        });
    }
}

async fn publish(
    registry: &Registry,
    name: &Name,
    holder: &Process,
    metadata: Metadata,
) -> Result<(), RegistryError> {
    if registry.whereis(name).as_ref() == Some(holder.pid()) {
        return registry.update_meta(name, &metadata).await;
    }
    let options = RegisterOptions::internal()
        .on_conflict(OnConflict::Standby)
        .meta(&metadata)?;
    registry
        .register_with_retry(name, holder.pid(), options, REGISTER_TIMEOUT)
        .await
}
