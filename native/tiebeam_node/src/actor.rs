//! Processes and servers, their messages, and the supervisors that restart them.
//!
//! Start with a [`GenServer`] under a [`Supervisor`]. The other types are for special cases:
//!
//! | type | use it for |
//! |---|---|
//! | [`ActorRef`] | a typed handle to a server, which finds it again by its name after a restart |
//! | [`WorkerPool`] | several copies of a server on this node, to handle calls concurrently |
//! | [`Process`] | your own receive loop, such as a `select!` over a mailbox and a socket |
//! | [`ThreadProcess`] | a blocking receive loop on your own thread, for state that is not `Send` |

pub(crate) mod actor_ref;
mod result_ext;
pub(crate) mod supervisor;
mod worker_pool;

pub use crate::node::error::{CallError, SendError, SpawnError};
pub use crate::node::gen_server::{Answer, CallbackError, Flow, GenServer};
pub use crate::node::process::{
    Call, Destination, Process, ReceiveError, ReplyTo, Sender, Signal, Target, ThreadProcess,
    TimedOut, Timer,
};
pub use actor_ref::{ActorRef, BatchError};
pub use result_ext::ResultExt;
pub use supervisor::{
    ChildCounts, ChildError, ChildId, ChildInfo, ChildKind, ChildSpec, ChildStatus, Restart,
    Shutdown, Strategy, Supervisor, SupervisorRef,
};
pub use worker_pool::{Balance, PoolError, PoolSettings, WorkerPool};
