//! Processes and servers, their messages, and the supervisors that restart them.

pub(crate) mod actor_ref;
pub(crate) mod supervisor;
mod worker_pool;

pub use crate::node::error::{CallError, SendError, SpawnError};
pub use crate::node::gen_server::{Answer, CallbackError, Flow, GenServer};
pub use crate::node::process::{
    Call, Destination, Process, ReceiveError, ReplyTo, Sender, Signal, Target, ThreadProcess,
    TimedOut, Timer,
};
pub use actor_ref::{ActorRef, BatchReport};
pub use supervisor::{
    ChildCounts, ChildError, ChildId, ChildInfo, ChildKind, ChildSpec, ChildStatus, Restart,
    Shutdown, Strategy, Supervisor, SupervisorRef,
};
pub use worker_pool::{Balance, PoolError, PoolSettings, WorkerPool};
