//! The tagged fields that make up a log record.

use std::path::Path;

use tiebeam_core::raft::group::{BootstrapRecord, Disk, Stored};
use tiebeam_core::raft::{Entry, HardState, Index, MemberId, Restored, Snapshot};

use crate::error::StoreError;
use crate::record::{self, Input, Malformed};

/// The tag of a field. A later field overrides an earlier one with the same tag, except for
/// snapshot chunks and entries.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
enum Kind {
    /// The member ID and the store's owner.
    Identity,
    Bootstrap,
    HardState,
    Committed,
    /// The next snapshot chunk.
    Snapshot,
    /// The last log index discarded by compaction.
    Purged,
    /// The first log index of a truncated suffix.
    Truncated,
    /// An index and its entry. It replaces all entries from that index on.
    Entry,
}

impl Kind {
    const ALL: [Self; 8] = [
        Self::Identity,
        Self::Bootstrap,
        Self::HardState,
        Self::Committed,
        Self::Snapshot,
        Self::Purged,
        Self::Truncated,
        Self::Entry,
    ];
}

/// A member's persisted state, excluding its snapshot and entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberState {
    /// `node in cluster`, for the node that opened the store last.
    pub(crate) owner: String,
    pub(crate) member: MemberId,
    pub(crate) bootstrap: Option<BootstrapRecord>,
    pub(crate) hard_state: HardState,
    pub(crate) committed: Index,
}

impl MemberState {
    /// The state of a member that has written nothing.
    pub(crate) fn new(owner: String, member: MemberId) -> Self {
        Self {
            owner,
            member,
            bootstrap: None,
            hard_state: HardState::default(),
            committed: 0,
        }
    }

    /// Combines this state with a snapshot and entries.
    pub(crate) fn with(&self, snapshot: Option<Snapshot>, entries: Vec<Entry>) -> Stored {
        Stored {
            bootstrap: self.bootstrap.clone(),
            restored: Restored {
                hard: self.hard_state,
                committed: self.committed,
                snapshot,
                entries,
            },
        }
    }

    /// Rejects state that belongs to another cluster. A member may change its node name, but a
    /// script that runs without one must not act as that member.
    pub(crate) fn check_owner(&self, path: &Path, expected: &str) -> Result<(), StoreError> {
        // A node name contains no space.
        let [(_, cluster), (node, expected_cluster)] =
            [&self.owner, expected].map(|owner| owner.split_once(' ').unwrap_or_default());
        if self.owner == expected || cluster == expected_cluster && node != "nonode@nohost" {
            return Ok(());
        }
        Err(StoreError::Foreign {
            path: path.to_owned(),
            owner: self.owner.clone(),
            wanted: expected.to_owned(),
        })
    }

    /// Applies the fields that a write replaces.
    pub(crate) fn replace(&mut self, disk: &Disk) {
        if disk.clear {
            self.hard_state = HardState::default();
        }
        if let Some(bootstrap) = &disk.bootstrap {
            self.bootstrap = Some(bootstrap.clone());
        }
        if let Some(hard_state) = disk.write.hard {
            self.hard_state = hard_state;
        }
        self.committed = disk.write.committed;
    }
}

#[derive(Debug, Default)]
pub(crate) struct RecordFields {
    pub(crate) bytes: Vec<u8>,
    /// The index of the last entry among them.
    pub(crate) last_entry: Option<Index>,
}

impl RecordFields {
    /// Adds a snapshot chunk.
    pub(crate) fn put_snapshot(&mut self, part: &[u8]) {
        self.put(Kind::Snapshot, &[part]);
    }

    /// Adds the contents of a write, except for its snapshot.
    pub(crate) fn put_write(&mut self, disk: &Disk) {
        let write = &disk.write;
        if let Some(bootstrap) = &disk.bootstrap {
            self.put(Kind::Bootstrap, &[&record::bootstrap(bootstrap)]);
        }
        if let Some(hard_state) = &write.hard {
            self.put(Kind::HardState, &[&record::hard_state(hard_state)]);
        }
        self.put(Kind::Committed, &[&write.committed.to_be_bytes()]);
        if let Some(from) = write.truncate {
            self.put(Kind::Truncated, &[&from.to_be_bytes()]);
        }
        for entry in &write.entries {
            self.put_entry(entry);
        }
    }

    pub(crate) fn put_entry(&mut self, entry: &Entry) {
        let index = entry.index.to_be_bytes();
        self.put(Kind::Entry, &[&index, &record::entry(entry)]);
        self.last_entry = self.last_entry.max(Some(entry.index));
    }

    pub(crate) fn put_identity(&mut self, member_state: &MemberState) {
        let member = member_state.member.0.to_be_bytes();
        self.put(Kind::Identity, &[&member, member_state.owner.as_bytes()]);
    }

    /// Adds the member state and the last compacted index.
    pub(crate) fn put_member_state(&mut self, member_state: &MemberState, purged: Index) {
        self.put_identity(member_state);
        if let Some(bootstrap) = &member_state.bootstrap {
            self.put(Kind::Bootstrap, &[&record::bootstrap(bootstrap)]);
        }
        self.put(
            Kind::HardState,
            &[&record::hard_state(&member_state.hard_state)],
        );
        self.put(Kind::Committed, &[&member_state.committed.to_be_bytes()]);
        self.put(Kind::Purged, &[&purged.to_be_bytes()]);
    }

    fn put(&mut self, kind: Kind, parts: &[&[u8]]) {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        self.bytes.push(kind as u8);
        self.bytes.extend_from_slice(&(length as u64).to_be_bytes());
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
    }
}

/// State accumulated by replaying records.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    identity: Option<(MemberId, String)>,
    bootstrap: Option<BootstrapRecord>,
    hard_state: HardState,
    committed: Index,
    snapshot: Vec<u8>,
    purged: Index,
    entries: Vec<Entry>,
}

impl Replay {
    /// Adds the fields of the next record. Returns the index of the last entry among them.
    pub(crate) fn add(&mut self, fields: &[u8]) -> Result<Option<Index>, Malformed> {
        let (mut input, mut last_entry) = (Input(fields, "record"), None);
        while !input.0.is_empty() {
            let kind = usize::from(input.byte()?);
            let kind = *Kind::ALL.get(kind).ok_or(input.malformed())?;
            let length = usize::try_from(input.u64()?).map_err(|_| input.malformed())?;
            let field = input.take(length)?;
            match kind {
                Kind::Identity => {
                    let mut identity = Input(field, "identity");
                    let member = MemberId(identity.u64()?);
                    let owner = String::from_utf8_lossy(identity.rest()).into_owned();
                    self.identity = Some((member, owner));
                }
                Kind::Bootstrap => self.bootstrap = Some(record::read_bootstrap(field)?),
                Kind::HardState => self.hard_state = record::read_hard(field)?,
                Kind::Committed => self.committed = record::read_index(field)?,
                Kind::Snapshot => self.snapshot.extend_from_slice(field),
                Kind::Purged => self.purged = record::read_index(field)?,
                Kind::Truncated => self.truncate(record::read_index(field)?),
                Kind::Entry => {
                    let mut entry = Input(field, "entry");
                    let index = entry.u64()?;
                    self.truncate(index);
                    self.entries.push(record::read_entry(index, entry.rest())?);
                    last_entry = last_entry.max(Some(index));
                }
            }
        }
        Ok(last_entry)
    }

    fn truncate(&mut self, from: Index) {
        let retained = self.entries.partition_point(|entry| entry.index < from);
        self.entries.truncate(retained);
    }

    pub(crate) fn finish(mut self) -> Result<(MemberState, Stored), Malformed> {
        let (member, owner) = self.identity.ok_or(Malformed("identity"))?;
        self.entries.retain(|entry| entry.index > self.purged);
        let snapshot = (!self.snapshot.is_empty()).then(|| record::read_snapshot(&self.snapshot));
        let member_state = MemberState {
            owner,
            member,
            bootstrap: self.bootstrap,
            hard_state: self.hard_state,
            committed: self.committed,
        };
        let stored = member_state.with(snapshot.transpose()?, self.entries);
        Ok((member_state, stored))
    }
}
