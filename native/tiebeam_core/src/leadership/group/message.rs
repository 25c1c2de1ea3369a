//! The messages between the group parts of two nodes, besides the packets of their engines.
//!
//! No answer is certain to come: a node that asks repeats its question.

use alloc::vec::Vec;

use super::config::Founding;
use crate::identity::NodeName;
use crate::leadership::entry::{Index, MemberId, RaftTerm};
use crate::leadership::machine::SessionId;

/// A message and the cluster that it is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Envelope {
    /// A number made from the name of the cluster. Messages for another cluster have no effect.
    pub(super) cluster: u64,
    pub(super) message: Message,
}

/// The content of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    /// Introduces the sender, with its knowledge of the group.
    Announce(Announce),
    /// Asks for a promise to found no other group. Sent by the first of the voters.
    Ask(Founding),
    /// Gives the promise, which is on disk.
    Promise { group: u64 },
    /// Releases the receiver from its promise: the sender did not found the group.
    Withdraw { group: u64 },
    /// Carries a message from one engine to another.
    Packet {
        group: u64,
        from: MemberId,
        to: MemberId,
        bytes: Vec<u8>,
    },
    /// Asks the leader to append a command. The sender sees the success in the log.
    Propose {
        group: u64,
        attempt: u64,
        command: Vec<u8>,
    },
    /// Says that a command was not appended, and will not be by this attempt.
    Declined {
        session: SessionId,
        number: u64,
        attempt: u64,
    },
    /// Asks for the entry that a linearizable read must wait for (6.4).
    ReadIndex { group: u64, id: u64 },
    /// Answers [`Message::ReadIndex`]. `None`: the sender does not lead; ask again.
    ReadAt { id: u64, index: Option<Index> },
    /// Asks the leader of this term for something that is no command.
    Order {
        group: u64,
        id: u64,
        term: RaftTerm,
        order: Order,
    },
    /// Reports the outcome of an [`Order`].
    Ordered { id: u64, outcome: Outcome },
    /// Says that the group is full, so the leader has no place for the receiver. `limit` is the number of its members.
    Full { group: u64, limit: u64 },
}

/// The value of [`Announce::expects`] for a node that is about to leave the group. Older nodes take it for a number of
/// voters with which no group is founded.
pub(super) const LEAVES: u8 = u8::MAX;

/// The value of [`Announce::expects`] for a node whose voters are named, and that asks for its own vote when it returns
/// without a disk. Older nodes say 0, and may never ask. They take this value for a number of voters, too.
pub(super) const NAMED: u8 = u8::MAX - 1;

/// The value of [`Announce::expects`] for a node that waits for its seeds or for discovery, and asks
/// its peers not to bootstrap a group yet. Older nodes take it for a number of voters, too.
pub(super) const WAITS: u8 = u8::MAX - 2;

/// A node's introduction: its member, and its knowledge of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Announce {
    pub(super) member: MemberId,
    /// The founding that the sender agreed to, or promised.
    pub(super) founding: Option<Founding>,
    /// The number of voters with which the sender would found a group; [`NAMED`] or 0 if its voters are named,
    /// [`LEAVES`] if it is about to leave, [`WAITS`] if nobody may bootstrap yet.
    pub(super) expects: u8,
    /// Whether the sender has heard an announcement of the receiver. If not, it wants one.
    pub(super) heard: bool,
}

/// A task that only a leader can carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Order {
    /// Hand over leadership.
    StepDown { to: Option<NodeName> },
    /// Make the node a voter.
    AddVoter(NodeName),
    /// Make the node a learner.
    RemoveVoter(NodeName),
}

/// The outcome of an [`Order`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The order is under way.
    Begun,
    /// The order is done, since this entry or term.
    Done(u64),
    /// The node takes no part in the group.
    NoMember,
    /// The order cannot be carried out.
    Refused(Why),
    /// The receiver of the order does not lead in that term.
    NotLeader,
}

/// Why an [`Order`] cannot be carried out. Numbers are append-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Why {
    NoSuccessor = 1,
    NotAVoter = 2,
    Changing = 3,
    LastVoter = 4,
    TooManyVoters = 5,
    Impossible = 6,
}

impl Why {
    pub(super) const ALL: [Self; 6] = [
        Self::NoSuccessor,
        Self::NotAVoter,
        Self::Changing,
        Self::LastVoter,
        Self::TooManyVoters,
        Self::Impossible,
    ];

    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::NoSuccessor => "no other voter is known to be alive",
            Self::NotAVoter => "the node is no voter of the group",
            Self::Changing => "another change of the members is under way; wait for it",
            Self::LastVoter => "it is the last voter: nobody would be left to agree",
            Self::TooManyVoters => "the group has as many voters as it can have",
            Self::Impossible => "the members asked for cannot follow those that are",
        }
    }
}
