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
//! - A blocked process cannot be ended. Its links and monitors are told at once, but its code goes on up to its next `await`.
//! - A driver that is not `async` may start a Tokio runtime inside, as the crate `postgres` does. Tokio panics then, because the process
//!   runs in a runtime already. Wrap the calls of such a driver in `tokio::task::block_in_place`. A [`GenServer`] may keep it in its
//!   state: the node drops that in the same way.
//! - Tasks that you spawn yourself run in your own runtime. A task that blocks there delays others, as in any program, and also the timers
//!   of your processes. Put blocking code into a process, or into `tokio::task::spawn_blocking`.
#![forbid(unsafe_code)]

mod actor_ref;
mod backoff;
mod circuit_breaker;
mod cluster;
mod config;
mod connection;
mod correlated;
pub mod discovery;
pub mod epmd;
mod error;
mod function;
mod gen_server;
pub mod gen_stage;
pub mod guide;
mod kernel;
mod message;
mod metrics;
mod node;
mod patterns;
pub mod phoenix;
#[cfg(test)]
#[path = "../tests/ports/mod.rs"]
mod ports;
mod process;
mod publisher;
mod retry;
mod router;
mod runtime;
mod seldom;
mod supervisor;
mod text_file;
mod time;
mod tls;
mod transport;
mod typed;
mod waiting_room;
mod worker_pool;

/// The names that most programs use: `use tiebeam_node::prelude::*`.
pub mod prelude {
    #[doc(no_inline)]
    pub use crate::{
        Answer, Atom, Call, CallError, ChildSpec, ClusterConfig, ClusterHandle, Config, Cookie,
        Flow, GenServer, Node, Pid, Process, ReplyTo, Signal, Supervisor, Term, from_term, to_term,
    };
}

/// How a node starts and connects: its name, cookie, limits and TLS, and what can be wrong with them.
pub mod setup {
    pub use crate::config::{Config, Cookie, CookieError, Limits, default_epmd_port};
    #[doc(no_inline)]
    pub use crate::epmd::EpmdMode;
    pub use crate::tls::{TlsConfig, TlsError, TlsFailure};
    pub use crate::transport::{ConnectError, HandshakeFailure, StartError};
}

/// Processes and servers, their messages, and the supervisors that restart them.
pub mod actor {
    pub use crate::actor_ref::{ActorRef, BatchReport};
    pub use crate::error::{CallError, SendError, SpawnError};
    pub use crate::gen_server::{Answer, Flow, GenServer};
    pub use crate::process::{
        Call, Destination, Process, ReceiveError, ReplyTo, Sender, Signal, Target, ThreadProcess,
        TimedOut,
    };
    pub use crate::supervisor::{
        ChildCounts, ChildError, ChildId, ChildInfo, ChildKind, ChildSpec, ChildStatus, Restart,
        Shutdown, Strategy, Supervisor, SupervisorRef,
    };
    pub use crate::worker_pool::{Balance, PoolError, PoolSettings, WorkerPool};
}

/// What OTP has on every node: functions that others call, `:global` and `:pg`.
pub mod otp {
    pub use crate::error::RpcError;
    pub use crate::function::{Args, Exception};
    pub use crate::kernel::global::{Global, GlobalError, GlobalLock, GlobalName, Resolver};
    pub use crate::kernel::pg::{Pg, PgError, PgEvent, PgEvents};
    pub use crate::router::SpawnOptions;
}

/// Calls that fail: retries, pauses between them, and circuit breakers.
pub mod resilience {
    pub use crate::backoff::{Backoff, Jitter, Pauses};
    pub use crate::circuit_breaker::{BreakerError, BreakerSettings, BreakerState, CircuitBreaker};
    pub use crate::retry::{Failure, RetryPolicy};
}

/// Messages that are kept until their receivers have handled them.
pub mod delivery {
    pub use crate::cluster::{Delivery, Handled, Inbox, Outbox, OutboxError, Receipt};
}

/// The members of the cluster: who is here, who went, and what each of them tells of itself.
pub mod membership {
    pub use crate::cluster::{
        Announced, Announcement, Capabilities, ClusterConfig, ClusterError, ClusterEvent,
        ClusterEvents, ClusterHandle, CommandError,
    };
    pub use crate::metrics::METRICS_CONTENT_TYPE;
    pub use tiebeam_core::{
        Contest, Health, Kind, MAX_BROADCAST_BYTES, MAX_HEALTH_MULTIPLIER, MAX_METADATA_BYTES,
        Member, Metrics, NodeName, Random, Status, Timing,
    };
}

/// Names, groups and services that all nodes know.
pub mod registry {
    pub use crate::cluster::{
        Conflict, Groups, Name, RegisterOptions, Registration, Registry, RegistryError,
        RegistryEvent, RegistryEvents, Service, ServiceChange, ServiceChanges, ServiceFilter,
        ServiceOptions, Services,
    };
    pub use tiebeam_core::registry::name::{MAX_NAME_DEPTH, NameError};
    pub use tiebeam_core::registry::{
        Departure, Gone, Keep, Limits as RegistryLimits, MAX_META_BYTES, MAX_NAME_BYTES,
        MAX_SCOPES, OnConflict, Refusal,
    };
}

/// What a majority of voters agrees on: the leader, keys, locks, and names that belong to one process at every instant.
pub mod leadership {
    pub use crate::cluster::{
        Consistency, Expected, Kv, KvChange, KvChanges, KvEntry, KvValue, Leader, LeaderChange,
        LeaderChanges, LeadershipError, LockGuard, LockHolder, Locks, OnFollower, StrongEvent,
        StrongEvents, StrongNames, StrongRegistration, Token, Voters,
    };
    pub use tiebeam_core::leadership::group::{
        Condition as GroupCondition, MAX_LIST, Missing as MissingVoters, Readiness, Standing,
        Timing as LeadershipTiming,
    };
    pub use tiebeam_core::leadership::machine::{Limit, MAX_KEY_BYTES, MAX_VALUE_BYTES};
    pub use tiebeam_core::leadership::{MAX_MEMBERS, MAX_VOTERS};
    #[cfg(feature = "store")]
    pub use tiebeam_store::StoreError;
}

/// Which node does the work: singletons, pools, rings, supervised children, and state machines that run on all nodes.
pub mod placement {
    pub use crate::patterns::{
        ClusterChild, ClusterChildError, ClusterPool, ClusterPoolMember, DynamicSupervisor,
        MAX_MACHINE_COMMAND_BYTES, Machine, MachineHandle, MachineInfo, Operator, OperatorError,
        Participation, PassiveReason, Placement, Rebalance, ReleaseReason, Ring, RingError,
        RingHandler, RingMember, Route, RouteError, Singleton, SingletonHolder, SlotHolder,
        Standby, StateMachine, TaskMember,
    };
    pub use tiebeam_core::placement::Participant;
}

/// Erlang's terms, Rust values as terms, and messages with versions.
pub mod term {
    pub use crate::correlated::Correlated;
    pub use crate::message::{
        FromTerm, Message, MessageVersion, Migration, Misfit, VersionMismatch, Versioned,
    };
    pub use crate::typed::{Error as TypeError, from_term, to_term};
    pub use tiebeam_wire::{Atom, Binary, Map, Pid, Reference, Term};
}

pub use node::{Node, NodeEvent, NodeEvents, WeakNode};
pub use tiebeam_wire as wire;

// Each name is shown once, in its module.
#[doc(hidden)]
pub use self::{
    actor::*, delivery::*, leadership::*, membership::*, otp::*, placement::*, registry::*,
    resilience::*, setup::*, term::*,
};
