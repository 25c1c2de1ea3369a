//! Runs a Rust node in an Erlang cluster.
//!
//! ```no_run
//! # async fn start() -> Result<(), Box<dyn std::error::Error>> {
//! use tiebeam_node::prelude::*;
//!
//! let node = Node::start(Config::new("rust@127.0.0.1", Cookie::from_home()?)).await?;
//! node.connect("app@127.0.0.1").await?; // now in Node.list() over there
//!
//! let mut pricing = node.spawn("pricing")?; // a process is a mailbox, here with a name
//! while let Some(signal) = pricing.recv().await {
//!     // {:ok, 60} = GenServer.call({:pricing, :"rust@127.0.0.1"}, 20)
//!     if let Signal::Call(call) = signal {
//!         let price = call.decode().map(|quantity: i64| quantity * 3);
//!         call.reply(&price.map_err(|error| error.to_string()))?; // {:error, text} for what is no number
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Start with [`Node`]: everything that a node does is a method of it, or of what these return. The [`guide`] explains how to begin, what
//! each call promises, and how to operate a cluster.
//!
//! Each topic has a module, such as [`actor`] or [`leadership`]. Their names are also at the root of the crate: `tiebeam_node::Supervisor`.
//!
//! # Threads
//!
//! A node starts in your program's Tokio runtime, of any flavor, and ends with it. Connections, ticks and the node's part in its cluster
//! have threads of their own, which run none of your code.
//!
//! Processes have other threads, as many as there are processors. These threads run all of your code that the node calls: servers,
//! exported functions, the work of singletons, rings and pools, state machines, searches for nodes. The code is inside your runtime:
//! `tokio::spawn`, timers and sockets are those of your runtime. A process that blocks its thread, with a long computation or a driver
//! that is not `async`, delays only itself: after ten milliseconds another thread takes over the other processes. This has limits:
//!
//! - At most 512 threads are blocked at a time. Beyond that, processes wait until one of them comes back, and the log says so.
//! - Exported functions take turns, so a flood of calls to one does not delay the others. Once 448
//!   threads are busy, each function may use only four. Its further calls wait, up to
//!   [`Limits::queued_calls`].
//! - A blocked process cannot be ended. Its links and monitors are told at once, but its code goes on up to its next `await`.
//! - A driver that is not `async` may start a Tokio runtime inside, as the crate `postgres` does. Tokio panics then, because the process
//!   runs in a runtime already. Wrap the calls of such a driver in `tokio::task::block_in_place`. A [`GenServer`] may keep it in its
//!   state: the node drops that in the same way.
//! - Tasks that you spawn yourself run in your own runtime. A task that blocks there delays others, as in any program, and also the timers
//!   of your processes. Put blocking code into a process, or into `tokio::task::spawn_blocking`.
#![forbid(unsafe_code)]

pub mod actor;
mod cluster;
pub mod discovery;
pub mod epmd;
pub mod gen_stage;
pub mod guide;
mod node;
pub mod otp;
pub mod phoenix;
pub mod placement;
#[cfg(test)]
#[path = "../tests/ports/mod.rs"]
mod ports;
pub mod resilience;
#[cfg(feature = "service")]
pub mod service;
pub mod setup;
pub mod term;
mod transport;
mod util;

/// The names that most programs use: `use tiebeam_node::prelude::*`.
pub mod prelude {
    #[doc(no_inline)]
    pub use crate::{
        Answer, Atom, Call, CallError, ChildSpec, ClusterConfig, ClusterHandle, Config, Cookie,
        Flow, GenServer, Node, Pid, Process, ReplyTo, Signal, Supervisor, Term, from_term, to_term,
    };
}

#[doc(hidden)]
pub use cluster::status;
pub use cluster::{delivery, leadership, membership, registry};
pub use node::{Node, NodeEvent, NodeEvents, WeakNode};
/// See the module [`service`](mod@service) and the [guide](guide::services).
///
#[cfg(feature = "service")]
pub use tiebeam_macros::service;
pub use tiebeam_wire as wire;

// Each name is shown once, in its module.
#[doc(hidden, no_inline)]
pub use self::{
    actor::*, delivery::*, leadership::*, membership::*, otp::*, placement::*, registry::*,
    resilience::*, setup::*, term::*,
};
