//! The settings and limits of a replica.

use alloc::string::String;
use alloc::vec::Vec;

use crate::membership::Kind;
use crate::raft::fsm::MAX_STORE_BYTES;
use crate::time::Duration;

/// Maximum size of a command in the external term format, in bytes. A batch with one such command
/// fits into a stored value.
pub const MAX_COMMAND_BYTES: usize = 110 * 1024;

/// Maximum size of a state that gets a snapshot, in bytes.
pub const MAX_STATE_BYTES: usize = 8 * 1024 * 1024;

/// Maximum number of commands that wait for a batch.
pub const MAX_QUEUED_COMMANDS: usize = 4096;

/// The settings of a [`Replica`](super::Replica).
#[derive(Debug, Clone)]
pub struct Settings {
    /// The machine's name, which is part of its keys. On the BEAM, it need not be text.
    pub name: Vec<u8>,
    /// The name of the host's node, for the commands that errors suggest.
    pub node: String,
    /// The host's language.
    pub kind: Kind,
    /// A random number, from which the replica derives the keys that only it writes.
    pub seed: u64,
    /// The number of commands between checkpoints. Must be the same for all replicas.
    pub snapshot_every: u64,
    /// Whether this replica may overwrite a snapshot that it cannot reproduce.
    pub allow_data_loss: bool,
    /// How long the replica awaits another's snapshot before it writes one, at least.
    pub takeover_delay: Duration,
    /// The sizes at which the rules change.
    pub limits: Limits,
}

impl Settings {
    /// The default of [`Settings::snapshot_every`].
    pub const SNAPSHOT_EVERY: u64 = 1000;

    /// Returns the default settings.
    pub fn new(name: impl AsRef<[u8]>, kind: Kind, seed: u64) -> Self {
        Self {
            name: name.as_ref().into(),
            node: "NODE".into(),
            kind,
            seed,
            snapshot_every: Self::SNAPSHOT_EVERY,
            allow_data_loss: false,
            takeover_delay: Duration::from_secs(5),
            limits: Limits::DEFAULT,
        }
    }
}

/// Sizes in bytes, on which all replicas must agree. Only simulations change them.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The capacity of the store.
    pub store: usize,
    /// The largest state that gets a snapshot.
    pub state: usize,
    /// A chunk of a snapshot, which must fit into a value.
    pub chunk: usize,
    /// The commands after which a checkpoint follows, however few they are. This bounds a replay.
    pub checkpoint: usize,
    /// The commands without a snapshot at which further ones are refused.
    pub log: usize,
    /// A state is encoded once in as many checkpoints as it has parts of this size.
    pub spacing: usize,
}

impl Limits {
    /// Two snapshots and the commands that they do not cover fill half of the store.
    pub const DEFAULT: Self = Self {
        store: MAX_STORE_BYTES,
        state: MAX_STATE_BYTES,
        chunk: 100 * 1024,
        checkpoint: 4 * 1024 * 1024,
        log: 16 * 1024 * 1024,
        spacing: 64 * 1024,
    };
}
