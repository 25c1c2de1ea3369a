//! Code shared by the benchmarks.

pub mod cpu_time;
pub mod memory;
pub mod options;
pub mod process;
pub mod report;
pub mod voter;

/// The cookie shared by all benchmark nodes.
pub const COOKIE: &str = "bench";
