//! Work placement: singletons, pools, rings, dynamic supervisors and replicated state machines.
//!
//! These build on claims, which the Raft group grants to one holder at a time, and on process
//! groups, through which participants discover each other. BEAM nodes running Tiebeam participate
//! like Rust nodes.

mod call_span;
mod callbacks;
mod dispatch;
mod dynamic_supervisor;
mod eventual;
mod failover;
mod gate;
mod lease;
mod links;
mod machine;
mod member;
mod poison;
mod pool;
mod queue;
mod reentry;
mod request;
mod restart;
mod ring;
mod runner;
mod schedule;
mod settings;
mod singleton;
mod task;

pub use dynamic_supervisor::{ClusterChild, ClusterChildError, DynamicSupervisor, FailingChild};
pub use machine::{MAX_MACHINE_COMMAND_BYTES, Machine, MachineHandle, MachineInfo, StateMachine};
pub use member::TaskMember;
pub use pool::{ClusterPool, ClusterPoolMember, Route, RouteError};
pub use ring::{Ring, RingError, RingHandler, RingMember};
pub use runner::ReleaseReason;
pub use settings::{Operator, OperatorError, Participation, Placement, Rebalance};
pub use singleton::{PassiveReason, Singleton, SingletonError, SingletonHolder, Standby};
pub use task::SlotHolder;
pub use tiebeam_core::placement::Participant;
