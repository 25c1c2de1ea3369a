//! The logic of a Tiebeam cluster, without any I/O.
//!
//! The driver tells a [`Cluster`] what happened and when, and the cluster says what must be done. It owns no socket, clock,
//! thread or source of randomness, so the same code runs in a Tokio task, in a GenServer behind a NIF, and, many times
//! over, in a simulator with a clock of its own.
//!
//! # The driver's contract
//!
//! A turn of the driver passes one or more events to [`Cluster::handle`], all with the same time, and then does what
//! [`Cluster::ready`] returns. Events that this causes at once belong to the same turn.
//!
//! 1. One owner drives a cluster. No function blocks.
//! 2. The time never goes back (a smaller one counts as the greatest seen). It goes on while the machine is suspended,
//!    because the leases that others granted run out by their clocks.
//! 3. [`Ready`] is done in the order of its fields.
//! 4. [`Ready::messages`] are best effort: bytes may be lost, but two messages over one connection are never swapped, and
//!    the bytes of a connection arrive between its [`Event::Connected`] and its [`Event::Disconnected`]. A message to a node
//!    that is not connected makes the driver dial it in the background; the bytes themselves may be dropped.
//! 5. Each [`Question`] is answered by one event in the same turn. No [`Task`] makes the driver wait.
//! 6. [`Event::Woke`] comes at [`Cluster::deadline`], and at the end of each turn in which the deadline is due: the
//!    registry then sends all its news in one message. Early is safe. Late is safe too, but it counts against the node: if a
//!    deadline passes by more than two rounds of gossip without any event, the node takes itself to have stalled, and its
//!    [`Health`] gets worse. The first deadline is [`Instant::ZERO`].
//! 7. [`Task::Evict`] and [`Task::EvictAt`] close connections. When one of this node's own connections ends that way, the
//!    driver reports [`Event::Disconnected`], as for any other.
//! 8. The driver answers for its host process: a node that no longer serves anything else must not go on. Both drivers run
//!    where the work of their node runs.
//! 9. The driver logs [`Cluster::diagnostics`], and reports to [`Cluster::contact`] which nodes
//!    discovery found and which do not run.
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
//! // A connection comes up: each side hears of it, and what one sends the other receives.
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
//! assert!(a.view().members().map(|member| &member.node).eq(b.view().members().map(|member| &member.node)));
//! ```
//!
//! # Reading path
//!
//! `cluster` is the one file that knows all state machines; `event`, `command`, `ready` and `notice` are its vocabulary.
//! `membership` decides which nodes are members, and its first lines name the file for each part of SWIM. `message` has the
//! messages between cores, and `message/codec` their bytes. [`registry`] keeps names and groups, [`placement`] assigns keys
//! and slots to nodes, [`discovery`] finds nodes, [`delivery`] keeps messages until they are handled.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod action;
mod activity;
mod bytes;
mod cluster;
mod command;
mod config;
pub mod delivery;
mod diagnostic;
pub mod discovery;
mod event;
mod growth;
mod hash;
mod identity;
pub mod leadership;
mod membership;
mod message;
mod mutation;
mod notice;
pub mod placement;
mod random;
mod ready;
pub mod registry;
mod time;
mod timers;

#[allow(deprecated)]
pub use action::Action;
pub use activity::Activity;
pub use bytes::DecodeError;
pub use cluster::{Cluster, Contact, View};
pub use command::{Answer, CallId, Command};
pub use config::{Config, ConfigError, MAX_CLUSTER_BYTES, MAX_COUNT, MAX_SEEDS, Timing};
pub use diagnostic::Diagnostic;
pub use event::Event;
pub use identity::{Identity, MAX_NODE_NAME_BYTES, MAX_NODE_NAME_CHARS, NodeName, NodeNameError};
pub use membership::{
    Health, Kind, MAX_BROADCAST_BYTES, MAX_HEALTH_MULTIPLIER, MAX_METADATA_BYTES, MAX_PEERS,
    Member, Metrics, Status,
};
pub use message::{MAX_DATAGRAM_BYTES, MAX_MESSAGE_BYTES};
#[cfg(feature = "mutants")]
#[doc(hidden)]
pub use mutation::Mutation;
pub use notice::{Contest, Notice, Why};
pub use random::Random;
pub use ready::{Question, Ready, Task};
pub use time::{Duration, Instant};
