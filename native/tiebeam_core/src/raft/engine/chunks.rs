//! Chunked snapshot transfer to a member that needs entries which the leader has compacted (5.1).
//!
//! The first chunk is sent alone, as a probe: the reply reports how much of the snapshot the member
//! already has, or that it needs none. Further chunks are pipelined. If a heartbeat interval passes
//! without progress, the leader assumes a loss and probes again, as long as the member replies to
//! heartbeats.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::configuration::Configuration;
use super::entry::{Index, RaftTerm};
use super::snapshot::Snapshot;

/// Maximum chunk size, in bytes. Equal to the size of an entry batch, so that neither delays
/// heartbeats for long.
pub(super) const CHUNK_BYTES: usize = 64 * 1024;

/// Maximum number of chunks in flight. 512 KiB per 1 ms round trip allows about 512 MiB/s.
const WINDOW: usize = 8;

/// Maximum snapshot size, in bytes. A member keeps its whole snapshot in memory, plus a second one
/// while receiving.
pub const MAX_SNAPSHOT_BYTES: usize = 256 * 1024 * 1024;

/// An outgoing snapshot transfer to one member.
#[derive(Debug, Clone)]
pub(super) struct Sending {
    snapshot: Snapshot,
    /// Number of acknowledged chunks.
    acked: usize,
    /// Next chunk to send.
    next: usize,
    /// Whether the transfer made progress since the last heartbeat.
    progressed: bool,
    /// Current limit on chunks in flight.
    window: usize,
}

/// One chunk of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chunk {
    /// Last log index included in the snapshot.
    pub(super) index: Index,
    pub(super) term: RaftTerm,
    /// Total snapshot size, in bytes.
    pub(super) total: u32,
    /// Byte offset of this chunk.
    pub(super) offset: u32,
    /// The configuration. Present only in the first chunk.
    pub(super) configuration: Option<Configuration>,
    pub(super) bytes: Vec<u8>,
}

impl Sending {
    pub(super) fn new(snapshot: Snapshot) -> Self {
        Self {
            snapshot,
            acked: 0,
            next: 0,
            progressed: true,
            window: 1,
        }
    }

    /// Last log index included in the snapshot.
    pub(super) fn index(&self) -> Index {
        self.snapshot.index
    }

    /// Number of chunks. An empty state still needs one.
    fn parts(&self) -> usize {
        self.snapshot.state.len().div_ceil(CHUNK_BYTES).max(1)
    }

    /// Returns the next chunk to send, if the window allows one.
    pub(super) fn next_chunk(&mut self) -> Option<Chunk> {
        if self.next == self.parts() || self.next >= self.acked + self.window {
            return None;
        }
        let (state, offset) = (&self.snapshot.state, self.next * CHUNK_BYTES);
        let end = state.len().min(offset + CHUNK_BYTES);
        self.next += 1;
        Some(Chunk {
            index: self.snapshot.index,
            term: self.snapshot.term,
            total: state.len() as u32,
            offset: offset as u32,
            configuration: (offset == 0).then(|| self.snapshot.configuration.clone()),
            bytes: state[offset..end].to_vec(),
        })
    }

    /// Records that the member has `bytes` bytes of the snapshot at `index`. If `is_stale`, a later
    /// message was already acknowledged, so a smaller count is stale. Otherwise a smaller count
    /// means that the member started over, and the transfer rewinds.
    pub(super) fn received(&mut self, index: Index, bytes: u32, is_stale: bool) {
        let acked = (bytes as usize).div_ceil(CHUNK_BYTES).min(self.parts());
        if index != self.snapshot.index || (is_stale && acked <= self.acked) {
            return;
        }
        if acked < self.acked {
            (self.next, self.window) = (acked, 1);
        } else if acked > self.acked {
            self.progressed = true;
            self.window = WINDOW;
        }
        self.acked = acked;
        self.next = self.next.max(acked);
    }

    /// Sends no chunk until the next retransmission.
    pub(super) fn pause(&mut self) {
        self.window = 0;
    }

    /// Retransmits lost chunks. Called on each heartbeat. A stalled transfer switches to `latest`,
    /// the leader's newest snapshot, so that the member gets that one when it returns.
    pub(super) fn on_heartbeat(&mut self, latest: Option<&Snapshot>) {
        if core::mem::take(&mut self.progressed) {
            return;
        }
        match latest {
            Some(latest) if latest.index > self.snapshot.index => {
                *self = Self {
                    progressed: false,
                    ..Self::new(latest.clone())
                };
            }
            // Resend even the last chunk: its reply may have been lost.
            _ => (self.next, self.window) = (self.acked.min(self.parts() - 1), 1),
        }
    }
}

/// A partially received snapshot.
#[derive(Debug, Clone)]
pub(super) struct Incoming {
    index: Index,
    term: RaftTerm,
    configuration: Configuration,
    total: u32,
    /// Bytes received so far. Grows as they arrive, and is never preallocated to the announced
    /// length.
    state: Vec<u8>,
}

impl Incoming {
    /// Appends a chunk if it is the next one expected. Drops chunks that are out of order or belong
    /// to an older snapshot. Returns the number of bytes received of the chunk's snapshot.
    pub(super) fn take(incoming: &mut Option<Self>, chunk: Chunk) -> u32 {
        let newer = incoming.as_ref().is_none_or(|old| old.index < chunk.index);
        if newer {
            *incoming = chunk.configuration.map(|configuration| Self {
                index: chunk.index,
                term: chunk.term,
                configuration,
                total: chunk.total,
                state: Vec::new(),
            });
        }
        match incoming {
            Some(same)
                if (same.index, same.term, same.total)
                    == (chunk.index, chunk.term, chunk.total) =>
            {
                if chunk.offset as usize == same.state.len() {
                    same.state.extend_from_slice(&chunk.bytes);
                }
                same.state.len() as u32
            }
            _ => 0,
        }
    }

    /// Takes the snapshot once it is complete.
    pub(super) fn complete(incoming: &mut Option<Self>) -> Option<Snapshot> {
        let complete =
            incoming.take_if(|incoming| incoming.state.len() == incoming.total as usize)?;
        Some(Snapshot {
            index: complete.index,
            term: complete.term,
            configuration: complete.configuration,
            state: Arc::from(complete.state),
        })
    }
}
