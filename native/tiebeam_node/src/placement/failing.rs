//! Publishes failing work in the registry, where any node can list it.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tiebeam_core::dynamic_supervisor::ExitReason;
use tiebeam_core::health::failing;
use tiebeam_wire::Term;
use tokio::sync::watch;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::{OnConflict, RegisterOptions, Registry, RegistryError};
use crate::cluster::status::FAILING_SCOPE;
use crate::node::process::Process;
use crate::node::runtime::Work;
use crate::term::name::Name;
use crate::util::log::debug;

const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub(crate) reason: String,
    /// When the work was first listed, in milliseconds since the Unix epoch.
    since: u64,
    /// How often it has failed since it was last healthy.
    failures: u64,
    /// Whether a child's node lacks the factory, or cannot decode the stored argument or states.
    missing_code: bool,
    /// Whether its last start failed with a stored state, which stays until it is discarded.
    #[serde(default)]
    stored_state: bool,
}

/// Lists work as failing until this is dropped.
pub(crate) struct FailingEntry {
    metadata: watch::Sender<Metadata>,
    _publisher: Work<()>,
}

impl FailingEntry {
    /// `name` has one of the forms of [`FAILING_SCOPE`].
    pub(crate) fn new(cluster: &ClusterHandle, name: Name) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (metadata, mut changes) = watch::channel(Metadata {
            since: now.as_millis() as u64,
            ..Metadata::default()
        });
        let node = cluster.node().clone();
        let registry = cluster.registry().scope(FAILING_SCOPE);
        let publisher = async move {
            // The entry disappears with this process. After an error, the next failure retries.
            let mut holder = None;
            while changes.changed().await.is_ok() {
                let metadata = changes.borrow_and_update().clone();
                holder = holder.or_else(|| node.spawn_anonymous().ok());
                if let Some(holder) = &holder
                    && let Err(error) = publish(&registry, &name, holder, metadata).await
                {
                    debug!(work = %name, "failed to list the work as failing: {error}");
                }
            }
        };
        Self {
            metadata,
            _publisher: cluster.node().runtime().work(publisher),
        }
    }

    /// Sets whether the next [`record`](Self::record) is of a start with a stored state.
    pub(crate) fn set_stored_state(&self, stored_state: bool) {
        self.metadata.send_if_modified(|metadata| {
            metadata.stored_state = stored_state;
            false
        });
    }

    /// `reason` is a [`reason_text`].
    pub(crate) fn record(&self, reason: String, failures: u32, missing_code: bool) {
        self.metadata.send_modify(|metadata| {
            metadata.reason = reason;
            metadata.failures = failures.into();
            metadata.missing_code = missing_code;
        });
    }
}

pub(crate) fn reason_text(reason: &Term) -> String {
    failing::reason_text(reason.to_string().as_bytes())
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

/// Returns what the core needs of an exit reason to classify it.
pub(crate) fn reason_shape(reason: &Term) -> ExitReason<'_> {
    match (reason, reason.as_tuple()) {
        (Term::Atom(atom), _) => ExitReason::Atom(atom.as_str()),
        (_, Some([Term::Atom(tag), detail])) => {
            let first = detail
                .as_tuple()
                .and_then(<[Term]>::first)
                .unwrap_or(detail);
            ExitReason::Tagged(
                tag.as_str(),
                first.as_atom().map_or("", |name| name.as_str()),
            )
        }
        _ => ExitReason::Other,
    }
}
