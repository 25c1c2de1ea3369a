//! Decides which replica writes a snapshot. A snapshot replaces the commands, so whatever its
//! writer drops is lost for all replicas.
//!
//! Two labels show who wrote the state. A snapshot's id ends in `-KIND`, which is `beam` or `rust`.
//! The key of a batch that may be the first ends in `-KIND-DIGEST`, with the hexadecimal digest of
//! the sender's initial state. Without a label, BEAM replicas go first, because they can hold any
//! term.
//!
//! For the same reason, a BEAM replica that ran before the first command goes first, whoever sent
//! that command: a new Rust port must not take the state over by being the first to write. A Rust
//! replica cannot know of such a replica, so it goes second while there is any BEAM member.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::keys::Digest;
use super::settings::Settings;
use crate::membership::Kind;
use crate::time::Duration;

/// When a replica writes a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// At a checkpoint after its own command, or if that command's node fails to.
    First,
    /// Once the replicas in the other language have had their time, or space runs low.
    Second,
    /// Likewise, but after all others. The replica loses data, as its release has declared.
    Last,
    /// Never, because the replica would lose data.
    Never,
}

impl Priority {
    /// The priority after the snapshot with this id.
    pub(super) fn after_snapshot(settings: &Settings, id: &str, is_reproduced: bool) -> Self {
        let is_own_kind = id.ends_with("-rust") == (settings.kind == Kind::Rust);
        match (is_reproduced, is_own_kind) {
            (true, true) => Self::First,
            (true, false) => Self::Second,
            (false, _) => Self::lossy(settings),
        }
    }

    /// The priority for the first snapshot, given the key of the first batch and the digest of this
    /// replica's initial state. `has_beam` is whether a BEAM replica may have run before that
    /// batch: for a BEAM replica, itself.
    pub(super) fn after_first_batch(
        settings: &Settings,
        key: &[u8],
        initial: Option<Digest>,
        has_beam: bool,
    ) -> Self {
        let is_rust = settings.kind == Kind::Rust;
        let key = String::from_utf8_lossy(key);
        let number = key.rsplit('/').next().unwrap_or_default();
        match number.split('-').collect::<Vec<_>>()[..] {
            _ if has_beam && !is_rust => Self::First,
            [_, kind, digest] if kind != label(settings.kind) => {
                match initial.is_some_and(|own| hex(own) == digest) {
                    true => Self::Second,
                    false => Self::lossy(settings),
                }
            }
            _ if has_beam => Self::Second,
            _ => Self::First,
        }
    }

    fn lossy(settings: &Settings) -> Self {
        match settings.allow_data_loss {
            true => Self::Last,
            false => Self::Never,
        }
    }

    /// How long the replica awaits another's snapshot: longer than each higher priority, with its
    /// jitter and its write.
    pub(super) fn delay(self, settings: &Settings) -> Duration {
        settings.takeover_delay.times(match self {
            Self::First => 1,
            Self::Second => 3,
            Self::Last | Self::Never => 5,
        })
    }
}

pub(super) fn snapshot_id(kind: Kind, random: u64) -> String {
    format!("{random:016x}-{}", label(kind))
}

/// The key suffix of a batch that may be the first.
pub(super) fn batch_label(kind: Kind, initial: Option<Digest>) -> String {
    match (kind, initial) {
        (Kind::Rust, None) => String::new(),
        _ => format!("-{}-{}", label(kind), initial.map(hex).unwrap_or_default()),
    }
}

fn label(kind: Kind) -> &'static str {
    match kind {
        Kind::Rust => "rust",
        Kind::Beam | Kind::Plain => "beam",
    }
}

fn hex(digest: Digest) -> String {
    format!("{:032x}", u128::from_be_bytes(digest))
}
