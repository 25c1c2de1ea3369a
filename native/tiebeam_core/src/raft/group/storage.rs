//! This node's replica of the state machine, and its disk writes.

pub(super) mod disk_monitor;
pub(super) mod machine_copy;
pub(super) mod writes;
