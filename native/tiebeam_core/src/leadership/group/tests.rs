//! Raft group tests on a simulated network. Each checks a rule from the module documentation.

mod bootstrap;
mod chaos;
mod claims;
mod contention;
mod deploys;
mod disks;
mod graceful_leave;
mod history;
mod inheritance;
mod leader;
mod members;
mod merge;
mod names;
mod net;
mod ownership;
mod readiness;
mod reads;
mod seeds;
mod slow_stops;
mod snapshots;
mod stray;
mod token_floor;
mod too_old;
mod voter_slots;
mod watchdog;
mod writes;
