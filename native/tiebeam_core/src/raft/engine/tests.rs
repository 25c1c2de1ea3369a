//! Tests of the dissertation's rules, with a few members and a clock that the test controls.

mod elections;
mod group;
mod leases;
mod logs;
mod members;
#[cfg(feature = "mutants")]
mod mutants;
mod reads;
mod snapshots;
mod stale_disks;
mod transfers;
