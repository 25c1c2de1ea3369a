//! A replicated state machine on every node: the real rules on the real store.
//!
//! | module | job |
//! |---|---|
//! | `state` | the machine's state, and the record of all states that any replica has had |
//! | `host` | the driver of a replica, and its callers |
//! | `scenario` | the faults, and what must hold after them |

mod host;
mod scenario;
mod state;

pub(super) use host::{Host, Input};
pub(super) use scenario::{MACHINE_SCENARIOS, MachineScenario};
pub(super) use state::Ledger;

use tiebeam_core::state_machine::{Limits, Replica};

/// A replica whose callers are command ids, and whose errors are texts.
pub type MachineReplica = Replica<u64, host::Query, String>;

/// The limits are small, so that a few hundred commands reach them.
const LIMITS: Limits = Limits {
    store: 96 * 1024,
    state: 16 * 1024,
    chunk: 500,
    checkpoint: 16 * 1024,
    log: 128 * 1024,
    spacing: 2_000,
};

/// The growth of the Raft log after which a member that is behind gets a Raft snapshot.
const RAFT_LOG_BYTES: usize = 16 * 1024;

const SNAPSHOT_EVERY: u64 = 5;

/// The number of chunks in a snapshot.
const CHUNKS: usize = state::STATE_BYTES / LIMITS.chunk;

const BATCH_PREFIX: &[u8] = b"tiebeam/machine/m/c/";
const CHUNK_PREFIX: &[u8] = b"tiebeam/snapshot/";
const SNAPSHOT_KEY: &[u8] = b"tiebeam/machine/m/snapshot";
