//! The local member's state and cluster identifier.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::conflict::Rival;
use super::member::{Member, Status};
use crate::membership::message::{
    Body, Claim, Held, Hello, Message, Metadata, Update, cluster_digest,
};

/// The local member. Only the node itself raises its incarnation.
#[derive(Debug)]
pub(super) struct ThisNode {
    pub(super) member: Member,
    /// The incarnation in which this node set its metadata.
    metadata_version: u64,
    /// Another instance with this name that is reported alive.
    pub(super) rival: Option<Rival>,
    pub(super) cluster: String,
    cluster_digest: u32,
}

impl ThisNode {
    pub(super) fn new(member: Member, cluster: String) -> Self {
        Self {
            metadata_version: member.incarnation,
            member,
            rival: None,
            cluster_digest: cluster_digest(&cluster),
            cluster,
        }
    }

    /// Whether a message's sender is in this node's cluster.
    pub(super) fn is_same_cluster(&self, message: &Message) -> bool {
        message.cluster == self.cluster_digest
    }

    /// Replaces the metadata. Returns whether it changed.
    pub(super) fn set_metadata(&mut self, metadata: Vec<u8>) -> bool {
        let changed = *self.member.metadata != *metadata;
        if changed {
            self.member.metadata = Arc::from(metadata);
            self.bump_incarnation(self.member.incarnation);
        }
        changed
    }

    /// Raises the local incarnation above `incarnation`.
    pub(super) fn bump_incarnation(&mut self, incarnation: u64) {
        self.member.incarnation = incarnation.saturating_add(1);
        self.metadata_version = self.member.incarnation;
    }

    /// Marks this node as having left.
    pub(super) fn leave(&mut self) {
        self.member.status = Status::Left;
    }

    pub(super) fn metadata(&self) -> Metadata {
        Metadata {
            version: self.metadata_version,
            bytes: Arc::clone(&self.member.metadata),
        }
    }

    pub(super) fn update(&self) -> Update {
        Update {
            node: self.member.node.clone(),
            creation: self.member.creation,
            incarnation: self.member.incarnation,
            kind: self.member.kind,
            claim: Claim::Alive,
            metadata: Some(self.metadata()),
        }
    }

    /// Builds a message without updates or broadcasts.
    pub(super) fn message(&self, body: Body) -> Message {
        Message {
            cluster: self.cluster_digest,
            creation: self.member.creation,
            incarnation: self.member.incarnation,
            body,
            updates: Vec::new(),
            broadcasts: Vec::new(),
        }
    }

    /// Builds a hello, including the local view of the receiver.
    pub(super) fn hello(&self, held: Option<Held>) -> Hello {
        Hello {
            cluster: self.cluster.clone(),
            node: self.member.node.clone(),
            kind: self.member.kind,
            metadata: self.metadata(),
            held,
        }
    }

    /// Builds the ack for a ping.
    pub(super) fn ack(&self, number: u64) -> Body {
        Body::Ack {
            number,
            creation: self.member.creation,
            incarnation: self.member.incarnation,
        }
    }
}
