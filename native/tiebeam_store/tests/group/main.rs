//! Tests the store under a real Raft group, whose writes are more varied than scripted ones.

mod alone;
mod formats;
mod kills;
mod space;
