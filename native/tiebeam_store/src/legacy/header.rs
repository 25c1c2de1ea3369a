//! A redundant, checksummed copy of the redb file header.
//!
//! The header selects the latest of two commits with one bit that no checksum covers. If that bit
//! flipped after a crash, the store would roll back one write, and its member could forget a vote.
//! A checksummed copy is therefore stored in the rest of the header's page, which redb leaves
//! unused. Both are written together, and the copy wins on startup.
//!
//! After a power failure, one may be older than the other. Either is a state that the header alone
//! could have had on disk, so either is safe to use.

use std::io;

use redb::StorageBackend;

/// Offset of the copy: `length:16`, the header bytes, and their checksum. It is in a different
/// sector from the 320-byte header.
const COPY_AT: usize = 1024;

/// Size of the first page, which holds nothing else.
pub(crate) const PAGE: usize = 4096;

/// Maximum header size that fits twice.
const MAX_HEAD: usize = COPY_AT;

/// A file with a redundant header. The caller holds the file lock, so none is offered to redb.
#[derive(Debug)]
pub(crate) struct RedundantHeader<B>(B);

impl<B: StorageBackend> RedundantHeader<B> {
    /// Opens the file, and repairs the header if it differs from its copy.
    pub(crate) fn new(file: B) -> io::Result<Self> {
        if file.len()? >= PAGE as u64 {
            let mut page = vec![0; PAGE];
            file.read(0, &mut page)?;
            if let Some(head) = backup_header(&page)
                && !page.starts_with(head)
            {
                file.write(0, head)?;
                file.sync_data()?;
            }
        }
        Ok(Self(file))
    }
}

/// Returns the header's copy, unless that is corrupt.
fn backup_header(page: &[u8]) -> Option<&[u8]> {
    let (length, rest) = page[COPY_AT..].split_first_chunk()?;
    let (head, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    let sum = u64::from_be_bytes(*rest.first_chunk()?);
    (!head.is_empty() && head.len() <= MAX_HEAD && sum == checksum(head)).then_some(head)
}

/// FNV-1a. Each step is invertible, so any single-byte change alters the checksum.
fn checksum(bytes: &[u8]) -> u64 {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

impl<B: StorageBackend> StorageBackend for RedundantHeader<B> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        if offset > 0 || data.len() > MAX_HEAD {
            return self.0.write(offset, data);
        }
        let mut both = data.to_vec();
        both.resize(COPY_AT, 0);
        both.extend_from_slice(&(data.len() as u16).to_be_bytes());
        both.extend_from_slice(data);
        both.extend_from_slice(&checksum(data).to_be_bytes());
        self.0.write(0, &both)
    }

    fn close(&self) -> io::Result<()> {
        self.0.close()
    }
}
