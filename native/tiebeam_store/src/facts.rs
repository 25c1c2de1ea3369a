//! Facts: the tagged items that make up a log record.

use std::path::Path;

use tiebeam_core::leadership::group::{Disk, Founding, Stored};
use tiebeam_core::leadership::{Entry, HardState, Index, MemberId, Restored, Snapshot};

use crate::error::StoreError;
use crate::record::{self, Input, Malformed};

/// The tag of a fact. A later fact overrides an earlier one with the same tag, except for snapshot
/// chunks and entries.
#[derive(Debug, Clone, Copy)]
#[repr(u8)]
enum Kind {
    /// The member ID and the store's owner.
    Identity,
    Founding,
    Hard,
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
        Self::Founding,
        Self::Hard,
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
    /// `node in cluster`.
    pub(crate) owner: String,
    pub(crate) member: MemberId,
    pub(crate) founding: Option<Founding>,
    pub(crate) hard: HardState,
    pub(crate) committed: Index,
}

impl MemberState {
    /// The state of a member that has written nothing.
    pub(crate) fn new(owner: String, member: MemberId) -> Self {
        Self {
            owner,
            member,
            founding: None,
            hard: HardState::default(),
            committed: 0,
        }
    }

    /// Combines this state with a snapshot and entries.
    pub(crate) fn with(&self, snapshot: Option<Snapshot>, entries: Vec<Entry>) -> Stored {
        Stored {
            founding: self.founding.clone(),
            restored: Restored {
                hard: self.hard,
                committed: self.committed,
                snapshot,
                entries,
            },
        }
    }

    /// Rejects state that belongs to another node or cluster.
    pub(crate) fn check_owner(&self, path: &Path, wanted: &str) -> Result<(), StoreError> {
        if self.owner == wanted {
            return Ok(());
        }
        Err(StoreError::Foreign {
            path: path.to_owned(),
            owner: self.owner.clone(),
            wanted: wanted.to_owned(),
        })
    }

    /// Applies the fields that a write replaces.
    pub(crate) fn replace(&mut self, disk: &Disk) {
        if disk.clear {
            self.hard = HardState::default();
        }
        if let Some(founding) = &disk.founding {
            self.founding = Some(founding.clone());
        }
        if let Some(hard) = disk.write.hard {
            self.hard = hard;
        }
        self.committed = disk.write.committed;
    }
}

/// The facts of one record.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) bytes: Vec<u8>,
    /// The index of the last entry among them.
    pub(crate) last_entry: Option<Index>,
}

impl Facts {
    /// Adds a snapshot chunk.
    pub(crate) fn put_snapshot(&mut self, part: &[u8]) {
        self.put(Kind::Snapshot, &[part]);
    }

    /// Adds the contents of a write, except for its snapshot.
    pub(crate) fn put_write(&mut self, disk: &Disk) {
        let write = &disk.write;
        if let Some(founding) = &disk.founding {
            self.put(Kind::Founding, &[&record::founding(founding)]);
        }
        if let Some(hard) = &write.hard {
            self.put(Kind::Hard, &[&record::hard(hard)]);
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

    /// Adds the member state and the last compacted index.
    pub(crate) fn put_member_state(&mut self, member_state: &MemberState, purged: Index) {
        let member = member_state.member.0.to_be_bytes();
        self.put(Kind::Identity, &[&member, member_state.owner.as_bytes()]);
        if let Some(founding) = &member_state.founding {
            self.put(Kind::Founding, &[&record::founding(founding)]);
        }
        self.put(Kind::Hard, &[&record::hard(&member_state.hard)]);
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
    founding: Option<Founding>,
    hard: HardState,
    committed: Index,
    snapshot: Vec<u8>,
    purged: Index,
    entries: Vec<Entry>,
}

impl Replay {
    /// Adds the facts of the next record. Returns the index of the last entry among them.
    pub(crate) fn add(&mut self, facts: &[u8]) -> Result<Option<Index>, Malformed> {
        let (mut input, mut last_entry) = (Input(facts, "record"), None);
        while !input.0.is_empty() {
            let kind = usize::from(input.byte()?);
            let kind = *Kind::ALL.get(kind).ok_or(input.malformed())?;
            let length = usize::try_from(input.u64()?).map_err(|_| input.malformed())?;
            let fact = input.take(length)?;
            match kind {
                Kind::Identity => {
                    let mut identity = Input(fact, "identity");
                    let member = MemberId(identity.u64()?);
                    let owner = String::from_utf8_lossy(identity.rest()).into_owned();
                    self.identity = Some((member, owner));
                }
                Kind::Founding => self.founding = Some(record::read_founding(fact)?),
                Kind::Hard => self.hard = record::read_hard(fact)?,
                Kind::Committed => self.committed = record::read_index(fact)?,
                Kind::Snapshot => self.snapshot.extend_from_slice(fact),
                Kind::Purged => self.purged = record::read_index(fact)?,
                Kind::Truncated => self.truncate(record::read_index(fact)?),
                Kind::Entry => {
                    let mut entry = Input(fact, "entry");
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
        let kept = self.entries.partition_point(|entry| entry.index < from);
        self.entries.truncate(kept);
    }

    pub(crate) fn finish(mut self) -> Result<(MemberState, Stored), Malformed> {
        let (member, owner) = self.identity.ok_or(Malformed("identity"))?;
        self.entries.retain(|entry| entry.index > self.purged);
        let snapshot = (!self.snapshot.is_empty()).then(|| record::read_snapshot(&self.snapshot));
        let member_state = MemberState {
            owner,
            member,
            founding: self.founding,
            hard: self.hard,
            committed: self.committed,
        };
        let stored = member_state.with(snapshot.transpose()?, self.entries);
        Ok((member_state, stored))
    }
}
