//! Mutation testing: Raft rules that can be disabled one at a time, to check that a test fails.
//!
//! Available only with the Cargo feature `mutants`, which only the simulator enables. Not part of
//! the public API.

/// A disabled rule. Each variant is named after the bug that it injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(
    not(feature = "mutants"),
    expect(unreachable_pub, reason = "public with the feature only")
)]
pub enum Mutation {
    /// The vote is not persisted with its term (3.8).
    VoteNotPersisted,
    /// A follower acknowledges entries before persisting them (3.8).
    AckBeforePersist,
    /// A vote is sent before it is persisted (3.8).
    VoteBeforePersist,
    /// The leader serves reads without contacting a quorum (6.4).
    LocalReads,
    /// A read is confirmed by replies to messages that predate it (6.4).
    ReadReusesRound,
    /// A member's request confirms its read although the member is in a later term.
    ReadIgnoresTerm,
    /// A member's request confirms its read although it forms no quorum with the leader.
    AnyRequesterIsQuorum,
    /// The leader role alone counts as a lease (6.4.1).
    RoleIsLease,
    /// A lease starts when the acknowledgement arrives, not when the message was sent (6.4.1).
    LeaseFromArrival,
    /// A leader elected by early votes does not wait for the old lease to expire.
    NoLeaseWait,
    /// A restarted member votes immediately, although it acknowledged a lease before the restart.
    RestartForgetsLease,
    /// A restarted member forgets its commit index.
    RestartForgetsCommit,
    /// A leader never lowers a member's match index within a term.
    FirstWordCounts,
    /// Half of an even number of voters suffices (3.4).
    HalfIsMajority,
    /// One voter less than a majority suffices.
    MinorityCommits,
    /// An entry from an older term is committed by counting replicas (3.6.2).
    CommitsOldTerms,
    /// Voters do not check that the candidate's log is up to date (3.6.1).
    VoteIgnoresLog,
    /// A member votes twice in a term (3.4).
    VotesTwice,
    /// A follower appends without checking the previous entry (3.5).
    AppendIgnoresPrevious,
    /// A follower keeps entries that conflict with the leader's (3.5).
    KeepsConflicts,
    /// A follower adopts the leader's commit index beyond its verified entries (3.5).
    CommitBeyondVerified,
    /// A member acknowledges a snapshot before persisting it (3.8, 5.1).
    SnapshotBeforePersist,
    /// A member keeps the entries after a snapshot although its log conflicts with the snapshot
    /// (5.1).
    SnapshotKeepsConflicts,
    /// A snapshot claims to cover all committed entries, though not all of them were applied.
    SnapshotOfCommitted,
    /// A member ignores the configuration of a snapshot (5.1).
    SnapshotForgetsMembers,
    /// The membership changes before an entry of the leader's term is committed (the bug found in
    /// 2015).
    ChangeWithoutNoop,
    /// The membership changes while another change is uncommitted (4.1).
    TwoChangesAtOnce,
    /// Several voters are replaced without a joint configuration (4.3).
    ChangeWithoutJoint,
    /// A joint configuration needs only the majority of its new half (4.3).
    JointNeedsOneMajority,
    /// Learners count towards quorums (4.2.1).
    LearnersCount,
    /// A removed leader does not step down (4.2.2).
    RemovedLeaderStays,
    /// Quorums exclude any number of voters that returned with new member IDs.
    AnyNumberLost,
    /// A configuration takes effect when it is appended, and once more when it is applied (4.1).
    ChangeAppliedTwice,
    /// The reported lease is 400 ms too long.
    LeaseToldTooLong,
    /// The reported lease never expires, and holds until it is revoked.
    LeaseWithoutEnd,
    /// A claim counts as granted as soon as the command is in the leader's log.
    GrantedBeforeCommit,
    /// A holder keeps its claim until the log frees it, ignoring local expiry.
    ClaimUntilFreed,
    /// A claim's TTL starts when the grant arrives, not when it was requested.
    ClaimFromArrival,
    /// A release works with any token.
    ReleaseWithoutToken,
    /// A duplicate command is executed again (6.3).
    RepliesForgotten,
    /// A request with an unknown outcome is reported as having had no effect.
    DoubtForgotten,
    /// A leader serves its own node's reads from local state.
    LeaderReadsLocally,
    /// A watch starts at the log index, which falls behind the revisions after a merge.
    WatchesFromLogIndex,
    /// A disconnected voter is replaced almost immediately, as if permanently lost.
    GoneAtOnce,
    /// A node that leaves does not give up its vote.
    VoteTakenAlong,
    /// A node abandons a Raft group that still has a quorum for a forced successor.
    SuccessorBesideMajority,
    /// A voter that returned with a new member ID is ready before it regains its slot.
    ReadyWithoutPlace,
    /// A write ignores its fence.
    UnfencedWrite,
    /// A claim is released while writes under its fence are pending.
    ReleaseOvertakesWrite,
    /// A retained claim is lost as soon as the lease expires.
    LapseDestroys,
    /// A reacquired claim resumes although another process held it meanwhile.
    ResumeAfterOtherOwner,
    /// A leader counts its own stall against sessions.
    StallCounted,
    /// Bulk writes are sent immediately, and may fill the store.
    UnpacedBulk,
    /// A node whose disk has stalled stays ready and keeps its session alive.
    StalledDiskIgnored,
    /// A node that no longer hears its leader keeps its session alive.
    DeafNodeRenews,
    /// The nodes that the leader does not reach keep their shares of the slots.
    UnreachedKeepsShare,
    /// A lease assumes that all members have the leader's election timeout.
    LeaseIgnoresTimeouts,
    /// A member votes early for a candidate that waits less than the lease may last.
    VoteOutlastedByLease,
    /// A member is only contacted under the name that the configuration records.
    NameIsMember,
    /// Two running nodes may share a member ID.
    CopyAccepted,
    /// A node bootstraps although discovery does not list it.
    BootstrapsUnlisted,
    /// A node bootstraps beside a listed node that is still booting.
    BootstrapsBesideBooting,
    /// A node bootstraps after a minute, although the listed nodes that are down may hold the data.
    BootstrapsInOutage,
    /// A node with a disk bootstraps beside a listed node that has another cluster ID.
    BootstrapsBesideOtherCluster,
    /// An initiator keeps its proposal when it meets a lower one that needs other members.
    RivalProposalKept,
    /// A node that cannot join the working Raft group beside it accepts traffic.
    StrandedNodeServes,
    /// Children outrank the keys of a Raft group with more voters.
    ChildrenOutrankKeys,
    /// A node without a Raft group reports that it is ready.
    ReadyWithoutGroup,
    /// A node gets a vote on which the quorum depends, before it has proven itself.
    NoProbation,
    /// A node bootstraps after 30 s, although it cannot reach a seed.
    BootstrapsBehindFirewall,
    /// Spreading the voters over the zones replaces a living voter before a dead one.
    ZonesBeforeLiveness,
    /// The Raft group shrinks as soon as a voter with a disk stops.
    ShrinksDuringFullStop,
    /// A dead member is dialled although discovery no longer lists it.
    DialsUnlisted,
    /// A Raft group yields to one that discovery does not list.
    YieldsToStranger,
    /// A node stops waiting for a discovered node that does not reply.
    BootstrapsUnasked,
    /// Two Raft groups that meet both keep running.
    NeverYields,
    /// A node with application keys joins the prevailing Raft group.
    YieldDropsKeys,
    /// A Raft group that absorbs another keeps its lower tokens.
    MergeKeepsTokens,
    /// A learner stops without telling the leader.
    LearnerLeavesSilently,
    /// A node stays in a Raft group whose log nobody has.
    GroupOutlivesLog,
    /// A new Raft group counts its tokens from zero.
    TokensRestart,
    /// A session that has expired continues in a forced Raft group.
    ForceKeepsSession,
    /// Voters are selected regardless of their zones.
    ZonesIgnored,
    /// A node that declines to vote is promoted.
    DeclineIgnored,
    /// With a witness, a change to or from two voters is not joint.
    PairChangesInOneStep,
    /// A voter takes over although the other one already has.
    DeposedVoterTakesOver,
    /// A voter takes over from a node that has no witness.
    TakesOverFromAnyNode,
    /// A voter continues alone when its peer's name is reused, although that may have taken over.
    LostPeerBypassesWitness,
    /// A swap that found another record counts as accepted.
    ConflictCountsAsSwap,
    /// A Raft group is bootstrapped without winning the record.
    BootstrapIgnoresWitness,
    /// A leader serves after the record has expired.
    ServesWithoutWitness,
    /// A leader renews sessions until the record expires.
    SessionOutlastsWitness,
    /// The witness lease starts when a reply or an offer arrives.
    WitnessLeaseFromArrival,
    /// The first voter that stops releases the record.
    FirstVoterReleases,
    /// A new Raft group ignores the tokens in the record.
    WitnessForgetsTokens,
    /// A record that was only read grants a vote and a lease.
    ReadCountsAsSwap,
    /// Two branches of one Raft group both keep running.
    ForkPersists,
    /// A branch that has accepted writes joins the other.
    ForkDropsWrites,
    /// A Raft group never replaces the expired record of another that had higher tokens.
    ForeignRecordPersists,
    /// A voter keeps its vote until it resigns, however long its application takes to stop.
    SlowStopIgnored,
    /// A voter whose exit ends the quorum does not wait for the members that are still stopping.
    SavingMembersIgnored,
}

#[cfg(feature = "mutants")]
impl Mutation {
    /// The mutations of the engine.
    pub const ENGINE: [Self; 30] = [
        Self::VoteNotPersisted,
        Self::AckBeforePersist,
        Self::VoteBeforePersist,
        Self::LocalReads,
        Self::ReadReusesRound,
        Self::ReadIgnoresTerm,
        Self::AnyRequesterIsQuorum,
        Self::RoleIsLease,
        Self::LeaseFromArrival,
        Self::NoLeaseWait,
        Self::RestartForgetsLease,
        Self::HalfIsMajority,
        Self::MinorityCommits,
        Self::CommitsOldTerms,
        Self::VoteIgnoresLog,
        Self::VotesTwice,
        Self::AppendIgnoresPrevious,
        Self::KeepsConflicts,
        Self::CommitBeyondVerified,
        Self::SnapshotBeforePersist,
        Self::SnapshotKeepsConflicts,
        Self::SnapshotOfCommitted,
        Self::SnapshotForgetsMembers,
        Self::ChangeWithoutNoop,
        Self::TwoChangesAtOnce,
        Self::ChangeWithoutJoint,
        Self::JointNeedsOneMajority,
        Self::LearnersCount,
        Self::RemovedLeaderStays,
        Self::ChangeAppliedTwice,
    ];

    /// Mutations of the group layer and the state machine, which engine-only simulations cannot
    /// detect. Excludes the voter selection mutations, which have dedicated tests.
    pub const GROUP: [Self; 9] = [
        Self::LeaseToldTooLong,
        Self::LeaseWithoutEnd,
        Self::GrantedBeforeCommit,
        Self::ClaimUntilFreed,
        Self::ClaimFromArrival,
        Self::ReleaseWithoutToken,
        Self::RepliesForgotten,
        Self::DoubtForgotten,
        Self::LeaderReadsLocally,
    ];
}

/// The disabled rule, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Mutations(pub(crate) Option<Mutation>);

impl Mutations {
    /// All rules are enabled.
    pub(crate) const NONE: Self = Self(None);

    /// Whether the rule is disabled.
    pub(crate) fn contains(self, mutation: Mutation) -> bool {
        self.0 == Some(mutation)
    }
}
