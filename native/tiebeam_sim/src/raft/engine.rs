//! The interface through which a world starts a consensus engine.

use tiebeam_core::Instant;
use tiebeam_core::raft::{Configuration, Consensus, MemberId, Replica, Restored, Settings};

use super::plan::Plan;

/// One member's consensus engine, which must be deterministic.
pub trait Engine: Consensus + Sized + 'static {
    /// The engine's name in tables.
    const NAME: &'static str;

    /// Whether a configuration takes effect when applied rather than when appended. If so, entries
    /// after a committed configuration may be committed by the previous quorum, because the leader
    /// had not applied the change yet.
    const CONFIGURED_WHEN_APPLIED: bool;

    /// Starts member `me` from its persisted state.
    ///
    /// # Errors
    ///
    /// Fails if the engine rejects that state.
    fn start(
        now: Instant,
        me: MemberId,
        seed: u64,
        disk: Restored,
        plan: &Plan,
    ) -> Result<Self, String>;

    /// Returns a variant of `bytes` that a newer engine version might send, if the engine's format
    /// can detect unknown messages.
    fn as_newer_version(bytes: &[u8], variant: u64) -> Option<Vec<u8>> {
        let (_bytes, _variant) = (bytes, variant);
        None
    }
}

/// Bootstrap configuration with `count` voters.
pub(super) fn bootstrap(count: usize) -> Configuration {
    Configuration::new((1..=count as u64).map(MemberId), []).expect("a few voters")
}

impl Engine for Replica {
    const NAME: &'static str = "tiebeam";
    const CONFIGURED_WHEN_APPLIED: bool = false;

    fn start(
        now: Instant,
        me: MemberId,
        seed: u64,
        disk: Restored,
        plan: &Plan,
    ) -> Result<Self, String> {
        let mut settings = Settings {
            heartbeat: plan.heartbeat,
            election: plan.election,
            tail: plan.tail,
            ..Settings::lan(me, 1, seed)
        };
        plan.configure.apply(&mut settings);
        Self::new(now, settings, bootstrap(plan.members), disk).map_err(|error| error.to_string())
    }

    /// Changes the version, sets an unknown kind, or appends a trailing byte.
    fn as_newer_version(bytes: &[u8], variant: u64) -> Option<Vec<u8>> {
        let mut modified = bytes.to_vec();
        match variant % 3 {
            0 => *modified.first_mut()? += 1,
            1 => *modified.get_mut(1)? |= 0x40,
            _ => modified.push(0),
        }
        Some(modified)
    }
}
