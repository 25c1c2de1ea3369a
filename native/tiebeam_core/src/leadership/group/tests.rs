//! Raft group tests on a simulated network. Each checks a rule from the module documentation.

mod chaos;
mod claims;
mod deploys;
mod founding;
mod leading;
mod members;
mod net;
mod ownership;
mod seats;
mod seeds;
mod snapshots;
mod writing;
