//! Work placement: singletons, pools, rings, dynamic supervisors and replicated state machines.
//!
//! These build on claims, which the Raft group grants to one holder at a time, and on process
//! groups, through which participants discover each other. BEAM nodes running Tiebeam participate
//! like Rust nodes.

// The modules named here are in `placement/`. `ring`, `pool` and `singleton` are the patterns, and
// `../dynamic_supervisor/` builds on a ring. Each describes itself in a `spec`, with `settings`,
// and starts a `manager`: the process that claims slots as the core's slot reconciler decides.
// Every slot that it holds gets a `runner`, which acts only under its `lease`. That of a ring is
// `ring/owner`. `callbacks` is that of the others: acquire, run, release.
//
// The path of a cast to a ring:
//
// 1. `ring/routing` hashes the key, and `ring` sends the cast to the manager with its partition.
//    While that has no owner, the cast waits in `outgoing`.
// 2. There, `manager/requests` makes it a `request`, and puts it into the partition's `queue`.
//    While the partition moves, `manager/casts` keeps it for the next owner.
// 3. `ring/dispatch` moves it to `ring/schedule`, behind its key's other requests.
// 4. A worker takes it from there. `ring/handler` decodes it for the handler. A panic on a
//    poisoned lock goes to `ring/poison`.
//
// The path of a call:
//
// 1. `ring/attempts` sends it within a `call_span`, and retries while the partition moves.
//    `failover` ends it if the owner freezes and is replaced.
// 2. It reaches `ring/schedule` like a cast, and waits there for the earlier requests of its key.
//    `ring/reentry` exempts a handler's call to its own key.
// 3. `ring/dispatch` spawns a job for it. `ring` runs the handler, and replies via the `request`.
//
// Calls to workers, singletons and supervised children pass through a `gate` instead. `eventual`
// holds a singleton without Raft, `links` warns children of a stop, `mismatch` logs settings that
// differ, and `restart` restarts a failed manager or a replica of a state machine.
// `crash_loops` finds the slots that keep failing, and `failing` publishes them and such children.
// `log_batch` logs each cause of a loss once.

mod call_span;
mod callbacks;
mod crash_loops;
mod eventual;
pub(crate) mod failing;
pub(crate) mod failover;
pub(crate) mod gate;
mod holder;
pub(crate) mod lease;
pub(crate) mod links;
pub(crate) mod log_batch;
pub(crate) mod manager;
mod mismatch;
mod outgoing;
mod pool;
mod queue;
pub(crate) mod release;
pub(crate) mod request;
pub(crate) mod restart;
pub(crate) mod ring;
pub(crate) mod runner;
pub(crate) mod settings;
mod singleton;
pub(crate) mod spec;

pub use crate::dynamic_supervisor::{
    ClusterChild, ClusterChildError, DynamicSupervisor, FailingChild,
};
pub use crate::state_machine::{
    MAX_MACHINE_COMMAND_BYTES, Machine, MachineHandle, MachineInfo, StateMachine,
};
pub use holder::{SingletonHolder, SlotHolder};
pub use manager::TaskMember;
pub use pool::{ClusterPool, ClusterPoolMember, Route, RouteError};
pub use ring::{DiscardError, Ring, RingError, RingHandler, RingMember};
pub use runner::ReleaseReason;
pub use settings::{Operator, OperatorError, Participation, Placement, Rebalance};
pub use singleton::{PassiveReason, Singleton, SingletonError, Standby};
pub use tiebeam_core::placement::Participant;
