//! Which node does the work: singletons, pools, rings, supervised children, and state machines that
//! run on all nodes.
//!
//! The patterns use claims, which the cluster's group gives to one holder at a time, and groups of the registry, in which
//! the participants find each other. BEAM nodes with Tiebeam take part as Rust nodes do.

mod dynamic_supervisor;
mod eventual;
mod gate;
mod machine;
mod member;
mod pool;
mod ring;
mod runner;
mod settings;
mod singleton;
mod task;

pub use dynamic_supervisor::{ClusterChild, ClusterChildError, DynamicSupervisor};
pub use machine::{MAX_MACHINE_COMMAND_BYTES, Machine, MachineHandle, MachineInfo, StateMachine};
pub use member::TaskMember;
pub use pool::{ClusterPool, ClusterPoolMember, Route, RouteError};
pub use ring::{Ring, RingError, RingHandler, RingMember};
pub use runner::ReleaseReason;
pub use settings::{Operator, OperatorError, Participation, Placement, Rebalance};
pub use singleton::{PassiveReason, Singleton, SingletonHolder, Standby};
pub use task::SlotHolder;
pub use tiebeam_core::placement::Participant;
