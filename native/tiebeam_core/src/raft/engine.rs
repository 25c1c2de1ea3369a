//! The Raft engine. The [parent module](super) describes its leases and the driver contract.
//!
//! Start with `consensus`, the interface. `entry`, `configuration`, `log` and `progress` define the
//! data, and `replica` combines them. Then read `election` (3.4, 9.6), `replication` (3.5, 10.2),
//! `read_index` (6.4), `lease` (6.4.1), `transfer` (3.10), `membership` (chapter 4), `compaction`
//! and `chunks` (chapter 5). `writes` and `restored` cover persistence. `message` defines the Raft
//! messages, and `codec` their encoding. `takeover` adds elections with a witness.

pub(super) mod chunks;
pub(super) mod codec;
mod compaction;
pub(super) mod configuration;
pub(super) mod consensus;
mod election;
pub(super) mod entry;
mod lease;
pub(super) mod log;
mod membership;
mod message;
pub(super) mod mutation;
mod progress;
mod read_index;
pub(super) mod replica;
pub(super) mod replication;
pub(super) mod restored;
pub(super) mod settings;
pub(super) mod snapshot;
mod takeover;
#[cfg(test)]
mod tests;
#[cfg(feature = "mutants")]
pub mod transcript;
mod transfer;
mod writes;
