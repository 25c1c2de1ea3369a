//! Cluster membership: members, their status and their metadata.

mod capability;
pub(super) mod config;
pub(super) mod event;
pub(super) mod handle;
mod health;
mod join;
pub(crate) mod metrics;
mod settings;

pub use capability::{Announced, Announcement, Capabilities};
pub use config::{ClusterConfig, ClusterError};
pub use event::{ClusterEvent, ClusterEvents};
pub use handle::{ClusterHandle, CommandError};
pub(crate) use handle::{PlacementUpdates, suspects};
pub use metrics::METRICS_CONTENT_TYPE;
pub use tiebeam_core::health::HealthError;
pub use tiebeam_core::{
    Contest, Health, Kind, MAX_BROADCAST_BYTES, MAX_HEALTH_MULTIPLIER, MAX_METADATA_BYTES, Member,
    Metrics, NodeName, Random, SettingError, Status, Timing,
};
