//! Runs a Rust node in a cluster of Erlang and Elixir nodes.
//!
//! # Where to start
//!
//! | to | use | guide |
//! |---|---|---|
//! | call Rust from an Elixir application, which builds and supervises it | [`service`](mod@service) | [Rust services](guide::services) |
//! | make your own Rust application a cluster member | [`Application`] | [A Rust application](guide::rust_application) |
//! | use names, locks, keys, singletons, pools and rings | [`ClusterHandle`] | [Concepts](guide::concepts) |
//! | call Elixir, and serve its calls | [`Node`], [`GenServer`] | [Messages](guide::messages) |
//!
//! This program joins the cluster that its `TIEBEAM_*` variables describe, and serves calls until
//! it is stopped:
//!
//! ```no_run
//! use tiebeam_node::prelude::*;
//!
//! struct Pricing;
//!
//! impl GenServer for Pricing {
//!     type Call = i64;
//!     type Cast = ();
//!     type Reply = i64;
//!
//!     // 60 = GenServer.call({:pricing, :"rust@127.0.0.1"}, 20)
//!     async fn handle_call(&mut self, quantity: i64, _: &ReplyTo, _: &Process) -> Answer<i64> {
//!         Answer::Reply(quantity * 3)
//!     }
//! }
//!
//! // TIEBEAM_NAME=rust@127.0.0.1 TIEBEAM_COOKIE=secret TIEBEAM_JOIN=app@127.0.0.1 cargo run
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     tracing_subscriber::fmt().init(); // prints Tiebeam's warnings
//!     let app = Application::from_env().await?;
//!     app.node().start_server("pricing", Pricing).await?;
//!     shutdown_signal()?.await;
//!     app.shutdown().await;
//!     Ok(())
//! }
//! ```
//!
//! The [`guide`] is the whole manual, for both languages.
//!
//! Each topic has a module, such as [`actor`] or [`leadership`]. Their items are also re-exported
//! at the crate root: `tiebeam_node::Supervisor`.
//!
//! # Threads
//!
//! A node starts in your application's Tokio runtime, of any flavor, and stops when that runtime
//! shuts down. Connections, ticks and the cluster protocols run on dedicated threads, which never
//! run your code.
//!
//! Processes run on a separate pool, with one thread per CPU. This pool runs all user code that the
//! node calls: servers, exported functions, singleton, ring and pool workers, state machines and
//! discovery. That code runs in the context of your runtime, so `tokio::spawn`, timers and sockets
//! use it. A process that blocks its thread, with a long computation or a synchronous driver,
//! delays only itself: after 10 ms, another thread takes over the other processes. There are
//! limits:
//!
//! - At most 512 threads can be blocked at a time. Beyond that, processes wait until one unblocks,
//!   and the node logs a warning.
//! - Exported functions are scheduled round-robin, so a flood of calls to one does not delay the
//!   others. Once 448 threads are busy, each function may use only four. Its further calls are
//!   queued, up to [`Limits::queued_calls`].
//! - Each thread has 8 MiB of stack, like a main thread. `RUST_MIN_STACK` raises that, in bytes.
//! - A blocked process cannot be interrupted. If it is killed, its links and monitors fire
//!   immediately, but its code runs until the next `await`.
//! - A synchronous driver may start its own Tokio runtime, as the `postgres` crate does. Tokio then
//!   panics, because the process is already inside a runtime. Wrap calls to such a driver in
//!   `tokio::task::block_in_place`. A [`GenServer`] may keep the driver in its state, which the
//!   node drops in the same way.
//! - Tasks that you spawn run on your own runtime. Blocking there delays other tasks as usual, and
//!   also the timers of your processes. Run blocking code in a process, or in
//!   `tokio::task::spawn_blocking`.
#![deny(unsafe_code)]
#![warn(clippy::disallowed_macros)]

pub mod actor;
pub mod application;
mod cluster;
pub mod discovery;
mod dynamic_supervisor;
pub mod epmd;
pub mod gen_stage;
pub mod guide;
#[cfg(feature = "http")]
pub mod http;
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
#[cfg(test)]
#[path = "../tests/skip/mod.rs"]
mod skip;
mod state_machine;
pub mod term;
#[cfg(feature = "test-util")]
pub mod testing;
mod transport;
mod util;
#[cfg(test)]
#[path = "../tests/vectors/mod.rs"]
mod vectors;

/// Commonly used items: `use tiebeam_node::prelude::*`.
pub mod prelude {
    #[doc(no_inline)]
    pub use crate::{
        Answer, Atom, Call, CallError, CallbackError, ChildSpec, ClusterConfig, ClusterHandle,
        Config, Cookie, Flow, GenServer, Node, Pid, Process, ReplyTo, Signal, Supervisor, Term,
        from_term, to_term,
    };
    #[doc(no_inline)]
    pub use crate::{Application, ResultExt as _, shutdown_signal};
}

#[doc(hidden)]
pub use cluster::status;
pub use cluster::{delivery, membership, raft as leadership, registry};
pub use node::{Node, NodeEvent, NodeEvents, WeakNode};
/// See the module [`service`](mod@service) and the [guide](guide::services).
///
#[cfg(feature = "service")]
pub use tiebeam_macros::service;
pub use tiebeam_wire as wire;
#[doc(hidden)]
pub use util::{list::split_list, log_filter::log_filter};

// Hidden, so that each item is documented only in its module.
#[doc(hidden, no_inline)]
pub use self::{
    actor::{
        ActorRef, Answer, Balance, BatchError, Call, CallError, CallbackError, ChildCounts,
        ChildError, ChildId, ChildInfo, ChildKind, ChildSpec, ChildStatus, Destination, Flow,
        GenServer, PoolError, PoolSettings, Process, ReceiveError, ReplyTo, Restart, ResultExt,
        SendError, Sender, Shutdown, Signal, SpawnError, Strategy, Supervisor, SupervisorRef,
        Target, ThreadProcess, TimedOut, Timer, WorkerPool,
    },
    application::{Application, ApplicationError, ShutdownSignal, shutdown_signal},
    delivery::{Delivery, Handled, Inbox, Outbox, OutboxError, Receipt},
    leadership::{
        BackupError, Consistency, Expected, GroupCondition, ImportError, Kv, KvChange, KvChanges,
        KvEntry, KvValue, Leader, LeaderChange, LeaderChanges, LeadershipError, LeadershipTiming,
        Limit, LockGuard, LockHolder, Locks, MAX_KEY_BYTES, MAX_LIST, MAX_MEMBERS, MAX_VALUE_BYTES,
        MAX_VOTERS, MissingVoters, OnFollower, RaftMemberStatus, Readiness, StrongEvent,
        StrongEvents, StrongNames, StrongRegistration, Token, Voters,
    },
    membership::{
        Announced, Announcement, Capabilities, ClusterConfig, ClusterError, ClusterEvent,
        ClusterEvents, ClusterHandle, CommandError, Contest, Health, HealthError, Kind,
        MAX_BROADCAST_BYTES, MAX_HEALTH_MULTIPLIER, MAX_METADATA_BYTES, METRICS_CONTENT_TYPE,
        Member, Metrics, NodeName, Random, Status, Timing,
    },
    otp::{
        Args, Arguments, DrainError, Exception, Global, GlobalError, GlobalLock, GlobalName, Pg,
        PgError, PgEvent, PgEvents, Resolver, RpcError, SpawnOptions,
    },
    placement::{
        ClusterChild, ClusterChildError, ClusterPool, ClusterPoolMember, DiscardError,
        DynamicSupervisor, FailingChild, MAX_MACHINE_COMMAND_BYTES, Machine, MachineHandle,
        MachineInfo, Operator, OperatorError, Participant, Participation, PassiveReason, Placement,
        Rebalance, ReleaseReason, Ring, RingError, RingHandler, RingMember, Route, RouteError,
        Singleton, SingletonError, SingletonHolder, SlotHolder, Standby, StateMachine, TaskMember,
    },
    registry::{
        Conflict, Departure, EntryEvent, EntryEvents, Groups, Keep, MAX_META_BYTES, MAX_NAME_BYTES,
        MAX_NAME_DEPTH, MAX_SCOPES, Name, NameError, OnConflict, Refusal, RegisterOptions,
        Registration, Registry, RegistryError, RegistryEvent, RegistryEvents, RegistryLimits,
        RemovalReason, Service, ServiceChange, ServiceChanges, ServiceFilter, ServiceOptions,
        Services,
    },
    resilience::{
        Backoff, BreakerError, BreakerSettings, BreakerState, CircuitBreaker, Delays, Failure,
        Jitter, RetryPolicy,
    },
    setup::{
        Config, ConnectError, Cookie, CookieError, EpmdMode, HandshakeFailure, Limits, StartError,
        TlsConfig, TlsError, TlsFailure, default_epmd_port,
    },
    term::{
        Atom, Binary, Correlated, DecodeError, FromTerm, Map, Message, MessageVersion, Migration,
        Pid, Reference, Term, TypeError, VersionMismatch, Versioned, elixir, from_term, to_term,
    },
};

#[cfg(feature = "store")]
#[doc(hidden, no_inline)]
pub use self::leadership::StoreError;
