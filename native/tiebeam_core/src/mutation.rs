//! Protocol rules that a test can switch off, one at a time, to prove that the tests notice.
//!
//! They exist only with the cargo feature `mutants`, which only the simulator enables. They are not part of the public
//! interface.

/// A rule that is switched off. Each variant names the resulting fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    not(feature = "mutants"),
    expect(unreachable_pub, reason = "public with the feature only")
)]
pub enum Mutation {
    /// The incarnation that heads every message refutes nothing.
    NoSenderIncarnation,
    /// A suspect is not told of its suspicion, neither when it is sent a message nor when it sends one.
    NoBuddy,
    /// A suspicion ends without a last ping.
    NoLastCall,
    /// A death at an older incarnation counts.
    StaleDeadWins,
    /// A member that was declared dead stays dead, whatever it says.
    DeadCannotRefute,
    /// Helpers do not say that they heard nothing.
    NoNack,
    /// Missed answers do not make this node wait longer before it blames others.
    NoLocalHealth,
    /// A suspicion always lasts its minimum.
    NoDynamicSuspicion,
    /// Suspicions of other members do not shorten this node's own.
    NoConfirmation,
    /// Tables are exchanged only when a node joins.
    NoPushPull,
    /// Dead members are not dialled.
    NoReconnect,
    /// A late timer is treated like one that came in time.
    NoStallGuard,
    /// Another creation is treated as the same life.
    CreationIgnored,
    /// Updates are not passed on more often while messages are lost.
    NoRetransmitGrowth,
    /// The verdict of one guardian suffices.
    OneGuardian,
    /// An answer of an observed node does not end a suspicion.
    PositiveEvidenceLoses,
    /// A node evicts without seeing a majority.
    EvictWithoutMajority,
    /// A node evicts a member whose connection carries bytes.
    EvictHeard,
    /// A node evicts while it is slow itself.
    EvictUnhealthy,
    /// The end of a connection counts as a death.
    NodedownIsDeath,
    /// A contested suspect whose connection ends is told to others as dead.
    ContestedDeathSpreads,
    /// A host that refuses connections says nothing about its node.
    NoHostAsked,
    /// No other members are asked to probe as well.
    NoIndirectProbe,
    /// A leaving member does not say so.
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
