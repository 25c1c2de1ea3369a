//! Mutation testing: disables one protocol rule at a time, to prove that the tests detect it.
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
    /// The incarnation in the message header refutes nothing.
    NoSenderIncarnation,
    /// No buddy system: neither messages nor replies to a suspect inform it of the suspicion.
    NoBuddy,
    /// A suspicion times out without a final ping.
    NoLastCall,
    /// A death at an older incarnation is accepted.
    StaleDeadWins,
    /// A member cannot refute its death.
    DeadCannotRefute,
    /// Helpers send no nacks.
    NoNack,
    /// The local health multiplier never changes.
    NoLocalHealth,
    /// A suspicion always uses the minimum timeout.
    NoDynamicSuspicion,
    /// Confirmations do not shorten a suspicion.
    NoConfirmation,
    /// Tables are exchanged only when a node joins.
    NoPushPull,
    /// Dead members are not dialled.
    NoReconnect,
    /// Late timers are not detected as stalls.
    NoStallGuard,
    /// Another creation is treated as the same node instance.
    CreationIgnored,
    /// Retransmissions do not increase under message loss.
    NoRetransmitGrowth,
    /// The verdict of one guardian suffices.
    OneGuardian,
    /// A reply from a plain node does not refute its suspicion.
    PositiveEvidenceLoses,
    /// A node evicts without seeing a majority.
    EvictWithoutMajority,
    /// A node evicts a member despite traffic on its connection.
    EvictHeard,
    /// A node evicts despite poor local health.
    EvictUnhealthy,
    /// A closed connection counts as a death.
    NodedownIsDeath,
    /// A contested suspect that disconnects is gossiped as dead.
    ContestedDeathSpreads,
    /// A refused host check is ignored.
    NoHostAsked,
    /// No indirect probes are sent.
    NoIndirectProbe,
    /// A leaving member sends no leave message.
    SilentLeave,
}

#[cfg(feature = "mutants")]
impl Mutation {
    /// All mutations.
    pub const ALL: [Self; 24] = [
        Self::NoSenderIncarnation,
        Self::NoBuddy,
        Self::NoLastCall,
        Self::StaleDeadWins,
        Self::DeadCannotRefute,
        Self::NoNack,
        Self::NoLocalHealth,
        Self::NoDynamicSuspicion,
        Self::NoConfirmation,
        Self::NoPushPull,
        Self::NoReconnect,
        Self::NoStallGuard,
        Self::CreationIgnored,
        Self::NoRetransmitGrowth,
        Self::OneGuardian,
        Self::PositiveEvidenceLoses,
        Self::EvictWithoutMajority,
        Self::EvictHeard,
        Self::EvictUnhealthy,
        Self::NodedownIsDeath,
        Self::ContestedDeathSpreads,
        Self::NoHostAsked,
        Self::NoIndirectProbe,
        Self::SilentLeave,
    ];
}
