//! The Tiebeam cluster as a pure (sans-I/O) state machine.
//!
//! A driver feeds timestamped events to a [`Cluster`] and performs the effects that it returns. The
//! cluster owns no socket, clock, thread or random source, so the same code runs in a Tokio task,
//! in a GenServer behind a NIF, and in a simulator with many nodes on a virtual clock.
//!
//! **This crate is internal to Tiebeam.** Applications use `tiebeam_node`, which re-exports the
//! types that they need. Everything else can change in any release.
//!
//! # The driver's contract
//!
//! In each turn, the driver passes one or more events with the same timestamp to
//! [`Cluster::handle`], then performs the effects from [`Cluster::ready`]. Events that result
//! immediately belong to the same turn.
//!
//! 1. A cluster has a single owner. No function blocks.
//! 2. Time is monotonic: an earlier timestamp is clamped to the latest seen. It must advance while
//!    the machine is suspended, because leases expire on the clocks of the nodes that granted them.
//! 3. The driver processes the fields of [`Ready`] in order.
//! 4. [`Ready::messages`] are best effort. They may be lost, but are never reordered within a
//!    connection, and arrive between that connection's [`Event::Connected`] and
//!    [`Event::Disconnected`]. A message to an unconnected node triggers a background dial, and may
//!    itself be dropped.
//! 5. The driver replies to each [`Question`] with one event in the same turn. It never blocks on a
//!    [`Task`].
//! 6. The driver sends [`Event::Woke`] at [`Cluster::deadline`], and at the end of each turn in
//!    which the deadline is due, so that the registry flushes its changes in one message. Waking
//!    early or late is safe, but if a deadline passes by more than two gossip intervals without any
//!    event, the node records a stall and its [`Health`] degrades. The first deadline is
//!    [`Instant::ZERO`].
//! 7. [`Task::Evict`] and [`Task::EvictAt`] close connections. If a local connection closes this
//!    way, the driver reports [`Event::Disconnected`] as usual.
//! 8. The driver represents the liveness of its host process, so it must not keep running when the
//!    rest of the node is unresponsive. Both drivers run alongside their node's workload.
//! 9. The driver reports discovered nodes, and nodes that are not running, to [`Cluster::contact`].
//! 10. The driver has a watchdog, which notifies the holders of claims when a lease ends, even if
//!     the driver has stalled. See [`Ready::lease_updates`] and [`Cluster::lease_expired`].
//!
//! # Two nodes
//!
//! ```
//! use tiebeam_core::{Cluster, Config, Event, Instant, Kind, NodeName, Status};
//!
//! let name = |text| NodeName::parse(text).unwrap();
//! let mut a = Cluster::new(Config::new(name("a@host"), 1, Kind::Rust)).unwrap();
//! let mut b = Cluster::new(Config::new(name("b@host"), 1, Kind::Beam)).unwrap();
//!
//! // Report the new connection to both sides, then relay their messages.
//! let now = Instant::from_millis(5);
//! a.handle(now, Event::Connected { to: name("b@host"), visible: true });
//! b.handle(now, Event::Connected { to: name("a@host"), visible: true });
//! loop {
//!     let (from_a, from_b) = (a.ready().messages, b.ready().messages);
//!     if from_a.is_empty() && from_b.is_empty() {
//!         break;
//!     }
//!     for (_, bytes) in from_a {
//!         b.handle(now, Event::Received { from: name("a@host"), bytes });
//!     }
//!     for (_, bytes) in from_b {
//!         a.handle(now, Event::Received { from: name("b@host"), bytes });
//!     }
//! }
//! assert!(a.view().members().all(|member| member.status == Status::Alive));
//! let nodes_of_b = b.view().members().map(|member| &member.node);
//! assert!(a.view().members().map(|member| &member.node).eq(nodes_of_b));
//! ```
//!
//! # Reading path
//!
//! `cluster` dispatches events to all the state machines. `event`, `command`, `ready` and `notice`
//! define its inputs and outputs. `membership` implements SWIM, and its module documentation maps
//! the protocol to files. [`registry`] replicates names and groups, [`placement`] assigns keys and
//! slots to nodes, [`discovery`] finds nodes, [`delivery`] retries messages until they are
//! acknowledged, and [`state_machine`] replicates the state of an application.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod activity;
mod bytes;
mod call_id;
mod cluster;
mod command;
mod config;
pub mod delivery;
mod diagnostic;
pub mod discovery;
pub mod dynamic_supervisor;
mod event;
mod growth;
mod hash;
pub mod health;
mod identity;
mod membership;
mod notice;
pub mod placement;
pub mod raft;
mod random;
mod ready;
pub mod registry;
pub mod search;
mod setting;
pub mod shutdown;
pub mod state_machine;
mod stop_record;
mod time;
mod timers;

pub use activity::{Activity, Unowned};
pub use bytes::DecodeError;
pub use call_id::CallId;
pub use cluster::{Cluster, Contact, View};
pub use command::{Answer, Command};
pub use config::{Config, ConfigError, MAX_CLUSTER_BYTES, MAX_COUNT, MAX_SEEDS, Timing};
pub use diagnostic::Diagnostic;
pub use event::Event;
pub use identity::{Identity, MAX_NODE_NAME_BYTES, MAX_NODE_NAME_CHARS, NodeName, NodeNameError};
pub use membership::message::{MAX_DATAGRAM_BYTES, MAX_MESSAGE_BYTES};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use membership::mutation::Mutation;
pub use membership::{
    Health, Kind, MAX_BROADCAST_BYTES, MAX_HEALTH_MULTIPLIER, MAX_METADATA_BYTES, MAX_PEERS,
    Member, Metrics, Status,
};
pub use notice::{Contest, Notice, Why};
pub use random::Random;
pub use ready::{Question, Ready, Task};
pub use setting::{Setting, SettingError};
pub use stop_record::StopRecord;
pub use time::{Duration, Instant};
