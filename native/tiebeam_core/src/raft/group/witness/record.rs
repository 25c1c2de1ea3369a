//! The witness's record. It is one line of text, so that an operator can read it:
//!
//! ```text
//! tiebeam/1 group=7 epoch=3 taker=11 voters=11,12 stopped= ttl=25000000 tokens=9 nonce=5 node=a@h
//! ```
//!
//! All numbers are decimal, and `ttl` is in microseconds. A node never replaces a record that it
//! cannot read, so another format needs another number.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::identity::NodeName;
use crate::raft::engine::entry::{Index, MemberId, RaftTerm};
use crate::raft::fsm::MAX_TOKEN;
use crate::time::Duration;

const FORMAT: &str = "tiebeam/1";

/// Maximum size of a record. Nine voters and the longest node name need less.
const MAX_BYTES: usize = 2048;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) group: u64,
    /// The Raft term that a member must have committed before it may take over.
    pub(super) epoch: RaftTerm,
    /// The member for which the witness votes in that term.
    pub(super) taker: Option<MemberId>,
    /// The voters, if all are known to use the witness.
    pub(super) voters: BTreeSet<MemberId>,
    /// Those of them that have stopped without a disk.
    pub(super) stopped: BTreeSet<MemberId>,
    /// How long after its write the record expires.
    pub(super) ttl: Duration,
    /// An upper bound of the group's tokens when the record was written.
    pub(super) tokens: Index,
    /// Makes each record unique, so that a late swap never matches a later one.
    pub(super) nonce: u64,
    /// The node that wrote it.
    pub(super) node: NodeName,
}

impl Record {
    pub(super) fn encode(&self) -> String {
        format!(
            "{FORMAT} group={} epoch={} taker={} voters={} stopped={} ttl={} tokens={} nonce={} \
             node={}",
            self.group,
            self.epoch,
            list(&self.taker),
            list(&self.voters),
            list(&self.stopped),
            self.ttl.as_micros(),
            self.tokens,
            self.nonce,
            self.node
        )
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let mut words = text.splitn(10, ' ');
        if text.len() > MAX_BYTES || words.next()? != FORMAT {
            return None;
        }
        let mut field = |name: &str| words.next()?.strip_prefix(name)?.strip_prefix('=');
        let bounded = |text: &str| text.parse().ok().filter(|&number| number <= MAX_TOKEN);
        Some(Self {
            group: field("group")?.parse().ok()?,
            epoch: bounded(field("epoch")?)?,
            taker: members(field("taker")?)?.pop_first(),
            voters: members(field("voters")?)?,
            stopped: members(field("stopped")?)?,
            ttl: Duration::from_micros(bounded(field("ttl")?)?),
            tokens: bounded(field("tokens")?)?,
            nonce: field("nonce")?.parse().ok()?,
            node: NodeName::parse(field("node")?).ok()?,
        })
    }

    /// Whether every voter has stopped for good.
    pub(super) fn is_released(&self) -> bool {
        !self.voters.is_empty() && self.voters == self.stopped
    }

    /// A token above all that the group can issue before the record expires. No group commits an
    /// entry per microsecond.
    pub(super) fn next_token(&self) -> Index {
        (self.tokens + self.ttl.as_micros() + 1).min(MAX_TOKEN)
    }
}

fn list<'a>(members: impl IntoIterator<Item = &'a MemberId>) -> String {
    let ids: Vec<String> = members.into_iter().map(|id| id.0.to_string()).collect();
    ids.join(",")
}

fn members(text: &str) -> Option<BTreeSet<MemberId>> {
    let ids = text.split_terminator(',');
    ids.map(|id| id.parse().ok().map(MemberId)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    const FORMAT_1: &str = include_str!("../../../../vectors/witness.txt");

    #[test]
    fn format_1_is_read_and_written_unchanged() {
        let records: Vec<Record> = FORMAT_1.lines().filter_map(Record::decode).collect();
        assert!(records.iter().map(Record::encode).eq(FORMAT_1.lines()));
        assert_eq!(
            (records[0].epoch, records[0].taker),
            (3, Some(MemberId(11)))
        );
        assert!(!records[0].is_released() && records[1].is_released());
    }

    #[test]
    fn other_formats_and_truncated_records_are_rejected() {
        let line = FORMAT_1.lines().next().unwrap();
        assert_eq!(Record::decode(&line.replace("/1", "/2")), None);
        assert!((0..line.len()).all(|end| Record::decode(&line[..end]).is_none()));
    }

    #[test]
    fn corrupt_records_never_panic() {
        let mut random = Random::from_seed(1);
        for _ in 0..5_000 {
            let mut bytes = FORMAT_1.lines().next().unwrap().as_bytes().to_vec();
            let at = random.below(bytes.len() as u64) as usize;
            let byte = b"9, =x"[random.below(5) as usize];
            bytes.splice(at..at, (0..random.below(24)).map(|_| byte));
            if let Some(record) = Record::decode(str::from_utf8(&bytes).unwrap()) {
                assert!(record.next_token() <= MAX_TOKEN);
                assert_eq!(Record::decode(&record.encode()), Some(record));
            }
        }
    }
}
