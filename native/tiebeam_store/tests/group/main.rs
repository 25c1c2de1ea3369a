//! Tests the store under a real Raft group, whose writes are more varied than scripted ones.

mod formats;
mod kills;
mod single_node;
mod space;
