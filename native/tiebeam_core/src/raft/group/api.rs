//! The types that the Raft group exchanges with its driver.

pub(super) mod command;
pub(super) mod config;
pub(super) mod ownership;
pub(super) mod phase;
pub(super) mod policy;
pub(super) mod position;
pub(super) mod report;
pub(super) mod watchdog;
