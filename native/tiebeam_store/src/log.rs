//! The write-ahead log file. Each write appends one record and syncs once.
//!
//! ```text
//! log    = head  record*                                  integers are unsigned, big-endian
//! head   = "tiebeam3"  synced:64  checksum:32             all bytes before `synced` were durable
//! record = length:64  checksum:32  field*                  length and CRC-32 of the fields
//! field  = kind:8  length:64  bytes
//! ```
//!
//! An incomplete record after `synced` is a torn write, and the log ends before it. Before
//! `synced`, it is corruption and the log is rejected, because a member must never roll back to a
//! state with a different vote.
//!
//! After a power failure, `synced` may not cover the last acknowledged record, since a second sync
//! per write would double its latency. A torn write leaves a short file or zeroed sectors, so an
//! invalid record with neither is rejected too.

use std::fmt::Debug;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::path::Path;

use tiebeam_core::raft::Index;
use tiebeam_core::raft::group::Stored;

use crate::error::StoreError;
use crate::fields::{MemberState, RecordFields, Replay};
use crate::record::{Malformed, read_index};

const MAGIC: &[u8; 8] = b"tiebeam3";

/// Size of the file header. Small enough to be written atomically.
const HEAD_BYTES: u64 = 20;

/// Size of a record header.
const RECORD_HEAD_BYTES: u64 = 12;

/// Size of the copy buffer.
const COPY_BYTES: u64 = 1024 * 1024;

/// The smallest unit that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

/// A seekable file that can be synced.
pub(crate) trait Medium: Read + Write + Seek + Debug + Send + Sync {
    fn set_len(&mut self, length: u64) -> io::Result<()>;

    /// Blocks until all written data is durable.
    fn sync(&mut self) -> io::Result<()>;
}

impl Medium for File {
    fn set_len(&mut self, length: u64) -> io::Result<()> {
        Self::set_len(self, length)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}

/// An open log.
#[derive(Debug)]
pub(crate) struct Log {
    file: Box<dyn Medium>,
    /// End offset of the last record.
    end: u64,
    /// Last log index and file offset of each record that contains entries.
    entries_at: Vec<(Index, u64)>,
    dropped: u64,
}

impl Log {
    /// Creates a log in an empty file.
    pub(crate) fn begin(file: Box<dyn Medium>) -> Self {
        Self {
            file,
            end: HEAD_BYTES,
            entries_at: Vec::new(),
            dropped: 0,
        }
    }

    /// Size of the torn write that [`Log::read`] removed, in bytes.
    pub(crate) const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Appends a record, which is durable after the next [`Log::sync`].
    pub(crate) fn append(&mut self, fields: &RecordFields) -> io::Result<()> {
        let length = fields.bytes.len() as u64;
        self.file.seek(SeekFrom::Start(self.end))?;
        let sum = crc32fast::hash(&fields.bytes).to_be_bytes();
        // A single write, so that no sector reaches the disk with only a part of its bytes.
        let record = [&length.to_be_bytes()[..], &sum, &fields.bytes].concat();
        self.file.write_all(&record)?;
        let entries_at = fields.last_entry.map(|last| (last, self.end));
        self.entries_at.extend(entries_at);
        self.end += RECORD_HEAD_BYTES + length;
        Ok(())
    }

    /// Appends the tail of another log, starting at its first record with an entry after `purged`.
    pub(crate) fn append_end_of(&mut self, other: &mut Self, purged: Index) -> io::Result<()> {
        let needed = other.entries_at.iter().position(|&(last, _)| last > purged);
        let Some(needed) = needed.map(|first| &other.entries_at[first..]) else {
            return Ok(());
        };
        let begin = needed[0].1;
        let moved = needed
            .iter()
            .map(|&(last, at)| (last, at - begin + self.end));
        self.entries_at.extend(moved);
        self.file.seek(SeekFrom::Start(self.end))?;
        other.file.seek(SeekFrom::Start(begin))?;
        let mut remaining = other.end - begin;
        self.end += remaining;
        let mut chunk = vec![0; remaining.min(COPY_BYTES) as usize];
        while remaining > 0 {
            let chunk = &mut chunk[..remaining.min(COPY_BYTES) as usize];
            other.file.read_exact(chunk)?;
            self.file.write_all(chunk)?;
            remaining -= chunk.len() as u64;
        }
        Ok(())
    }

    /// Makes all records durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.file.sync()?;
        // The header becomes durable with the next record, or on OS writeback. Until then,
        // corruption of the last record could look like a torn write.
        self.write_head()
    }

    /// Syncs a log that is not live yet, so its header may be written before the data is durable.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.write_head()?;
        self.file.sync()
    }

    /// Rewrites everything after this offset. A killed process or a disk error may have left
    /// unsynced records there. After a failed sync, the OS marks those pages clean and would skip
    /// them on the next one.
    fn rewrite_from(&mut self, from: u64) -> io::Result<()> {
        let mut bytes = vec![0; (self.end - from) as usize];
        self.file.seek(SeekFrom::Start(from))?;
        self.file.read_exact(&mut bytes)?;
        self.file.seek(SeekFrom::Start(from))?;
        self.file.write_all(&bytes)
    }

    fn write_head(&mut self) -> io::Result<()> {
        let mut head = MAGIC.to_vec();
        head.extend_from_slice(&self.end.to_be_bytes());
        head.extend_from_slice(&crc32fast::hash(&head).to_be_bytes());
        self.file.seek(SeekFrom::Start(0))?;
        self.file.write_all(&head)
    }

    /// Opens a log file and replays it.
    pub(crate) fn read(
        mut file: Box<dyn Medium>,
    ) -> Result<(Self, MemberState, Stored), ReadError> {
        let length = file.seek(SeekFrom::End(0))?;
        file.seek(SeekFrom::Start(0))?;
        let mut input = BufReader::new(&mut file);
        let synced = read_head(&mut input, length)?;
        let (mut end, mut entries_at, mut replay) = (HEAD_BYTES, Vec::new(), Replay::default());
        while let Some(fields) = read_record(&mut input, length - end)? {
            let last_entry = replay.add(&fields)?;
            entries_at.extend(last_entry.map(|last| (last, end)));
            end += RECORD_HEAD_BYTES + fields.len() as u64;
        }
        if end < synced {
            return Err(ReadError::Broken { end, synced });
        }
        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(end))?;
        file.read_to_end(&mut tail)?;
        if is_corrupt(&tail, end) {
            let synced = length;
            return Err(ReadError::Broken { end, synced });
        }
        let (member_state, stored) = replay.finish()?;
        file.set_len(end)?;
        let mut log = Self {
            file,
            end,
            entries_at,
            dropped: length - end,
        };
        log.rewrite_from(synced)?;
        log.sync()?;
        Ok((log, member_state, stored))
    }
}

/// Whether the invalid record at the start of `tail` was fully written and corrupted later.
/// `offset` is its position in the file.
fn is_corrupt(tail: &[u8], offset: u64) -> bool {
    let Some((length, rest)) = tail.split_first_chunk() else {
        return false;
    };
    let Some((sum, fields)) = rest.split_first_chunk() else {
        return false;
    };
    if !fields.is_empty() && crc32fast::hash(fields) == u32::from_be_bytes(*sum) {
        // Only the length is wrong: corruption, unless its sector was never written.
        return !has_blank_sector(&tail[..RECORD_HEAD_BYTES as usize], offset);
    }
    let length = u64::from_be_bytes(*length);
    let complete = (1..=fields.len() as u64).contains(&length);
    complete && !has_blank_sector(&tail[..(RECORD_HEAD_BYTES + length) as usize], offset)
}

/// Whether `bytes`, which start at `offset` of the file, are all zero within some sector.
fn has_blank_sector(bytes: &[u8], offset: u64) -> bool {
    let first = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let (first, rest) = bytes.split_at(first.min(bytes.len()));
    let mut sectors = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize));
    sectors.any(|sector| sector.iter().all(|&byte| byte == 0))
}

/// Reads the header of a file with this length. Returns the offset up to which the file must be
/// intact.
fn read_head(input: &mut impl Read, length: u64) -> Result<u64, ReadError> {
    let mut head = [0; HEAD_BYTES as usize];
    if length < HEAD_BYTES {
        return Err(Malformed("head").into());
    }
    input.read_exact(&mut head)?;
    let (prefix, sum) = head.split_at(MAGIC.len() + 8);
    match prefix.strip_prefix(MAGIC) {
        Some(synced) if sum == crc32fast::hash(prefix).to_be_bytes() => Ok(read_index(synced)?),
        _ => Err(Malformed("head").into()),
    }
}

/// Reads the next record's fields. `None` if the remaining bytes do not start with a valid record.
fn read_record(input: &mut impl Read, remaining: u64) -> Result<Option<Vec<u8>>, ReadError> {
    if remaining <= RECORD_HEAD_BYTES {
        return Ok(None);
    }
    let mut head = [0; RECORD_HEAD_BYTES as usize];
    input.read_exact(&mut head)?;
    let (length, sum) = head.split_at(8);
    let length = read_index(length)?;
    if length == 0 || length > remaining - RECORD_HEAD_BYTES {
        return Ok(None);
    }
    let mut fields = vec![0; length as usize];
    input.read_exact(&mut fields)?;
    let is_intact = sum == crc32fast::hash(&fields).to_be_bytes();
    Ok(is_intact.then_some(fields))
}

/// An error while reading a log.
#[derive(Debug)]
pub(crate) enum ReadError {
    Io(io::Error),
    Malformed(Malformed),
    /// A record before the offset `synced` is corrupt or missing. Those before `end` are intact.
    Broken {
        end: u64,
        synced: u64,
    },
}

impl ReadError {
    /// Adds the path of the log.
    pub(crate) fn at(self, path: &Path) -> StoreError {
        match self {
            Self::Io(error) => StoreError::io_at(path)(error),
            Self::Malformed(malformed) => malformed.at(path),
            Self::Broken { end, synced } => {
                let reason = format!("only the first {end} of {synced} bytes are intact");
                StoreError::damaged(path, reason)
            }
        }
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Malformed> for ReadError {
    fn from(malformed: Malformed) -> Self {
        Self::Malformed(malformed)
    }
}
