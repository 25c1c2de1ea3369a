//! Mutation testing: disables one reconciler rule at a time, to prove that the simulation detects
//! it.
//!
//! Requires the cargo feature `mutants`, which only the simulator enables. Not part of the public
//! API.

/// A disabled rule. Each variant names the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    not(feature = "mutants"),
    expect(unreachable_pub, reason = "public with the feature only")
)]
pub enum Mutation {
    /// A slot runs although another node holds its claim.
    RunsUnclaimed,
    /// A claim is released as soon as its runner is asked to stop.
    ReleasesBeforeExit,
    /// A grant is used although its loss was already reported.
    EarlyLossForgotten,
    /// After a loss, the runner gets the full graceful release timeout.
    LossWithoutHurry,
    /// Losing a claim does not shorten a graceful release in progress.
    LossWhileEndingIgnored,
    /// Slots keep running after the cluster server exits.
    ServerNotNeeded,
    /// A runner that times out is not killed.
    NoKill,
    /// A failed release is not retried.
    ReleasesOnce,
    /// A refused claim is not retried.
    AskedOnce,
    /// A claim that is granted to a draining node is used.
    DrainTakesGrants,
    /// A node that cannot hold claims is still assigned a share of the slots.
    UnableKeepsShare,
    /// A node without a handoff takes slots beside nodes that have one.
    StatesGoAnywhere,
    /// All slots are released at the same time, and a runner is killed if that is slow.
    KillsSlowRelease,
    /// All slots are released at the same time.
    ReleasesAllAtOnce,
}

#[cfg(feature = "mutants")]
impl Mutation {
    /// All mutations, except the three that only harm rings.
    pub const ALL: [Self; 11] = [
        Self::RunsUnclaimed,
        Self::ReleasesBeforeExit,
        Self::EarlyLossForgotten,
        Self::LossWithoutHurry,
        Self::LossWhileEndingIgnored,
        Self::ServerNotNeeded,
        Self::NoKill,
        Self::ReleasesOnce,
        Self::AskedOnce,
        Self::DrainTakesGrants,
        Self::UnableKeepsShare,
    ];
}
