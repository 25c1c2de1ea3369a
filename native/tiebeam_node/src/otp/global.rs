//! OTP's `global`: cluster-wide names and locks, and the full mesh.
//!
//! ```text
//!  node events ─────────────────────┐                    ┌──► messages, calls and monitors
//!  messages to global_name_server ─►│ driver ─► machine ─┤──► dials and disconnects
//!  replies to locker and registrar ►│                    │──► the tables that lookups read
//!  requests from handles ──────────►┘                    └──► replies
//! ```
//!
//! [`machine`] is a pure (sans-I/O) state machine. [`session`] merges two partitions, [`locker`]
//! locks them for the merge, [`registrar`] performs this node's registrations, [`partition`]
//! prevents overlapping partitions, and [`names`] and [`locks`] are the tables. The driver is its
//! only caller, and the only part that does I/O or reads the clock.
//!
//! As on the BEAM, the service has three processes: the registered `global_name_server`, the locker
//! and the registrar. A lock belongs to the process that requested it, so the last two must be
//! distinct live processes that can be monitored.
//!
//! A joining node that does not finish the exchange leaves locks on its peers. If this service
//! fails (a panic, a killed process, a mailbox overflow), the node therefore disconnects from all
//! peers to release those locks, and restarts the service.
//!
//! Source: `global.erl` in OTP 25; protocol version 8.

mod call;
mod driver;
mod functions;
mod handle;
mod locker;
mod locks;
mod machine;
mod messages;
mod names;
mod partition;
mod registrar;
mod resolver;
mod session;

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use crate::setup::Config;

pub(crate) use driver::start;
pub(crate) use handle::Shared;
pub use handle::{Global, GlobalError, GlobalLock, GlobalName};
pub use resolver::Resolver;

/// The options of `global` on a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) connect_all: bool,
    pub(crate) prevent_overlapping_partitions: bool,
    pub(crate) rejoin: bool,
}

impl From<&Config> for Options {
    fn from(config: &Config) -> Self {
        Self {
            connect_all: config.connect_all,
            prevent_overlapping_partitions: config.prevent_overlapping_partitions,
            rejoin: config.rejoin,
        }
    }
}
