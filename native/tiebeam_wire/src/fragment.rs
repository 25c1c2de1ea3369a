//! Fragmentation of large messages, which avoids head-of-line blocking.
//!
//! ```text
//! start        = 131 69 sequence:64 fragment:64 header control part
//! continuation = 131 70 sequence:64 fragment:64 part
//! ```
//!
//! `fragment` counts down to 1. The start packet contains the entire control tuple, and the
//! concatenated parts form the payload. Other sequences and unfragmented messages may be
//! interleaved.
//!
//! Source: OTP manual, ERTS, *External Term Format*, "Distribution Header for fragmented messages".

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use crate::atom::Atom;
use crate::decode::tag;
use crate::frame::{Fault, FrameErrorKind, FrameLimits};

/// The second byte of a start packet.
pub(crate) const START: u8 = 69;

/// The second byte of a continuation.
pub(crate) const CONTINUATION: u8 = 70;

/// Offset of the header, or of a continuation's data: two bytes and two 64-bit words.
pub(crate) const PREFIX: usize = 18;

/// Bytes of term data per outgoing fragment, as in OTP.
pub(crate) const FRAGMENT_BYTES: usize = 64 << 10;

/// A partially received message.
#[derive(Debug)]
pub(crate) struct Partial {
    /// The atoms of the start packet's header: atom references in all parts refer to these.
    pub(crate) atoms: Vec<Atom>,
    /// The control tuple and payload so far, kept encoded to save memory.
    pub(crate) terms: Vec<u8>,
    /// Packet bytes received for this message, excluding the header's atoms.
    received: usize,
    /// The number of the next fragment.
    next: u64,
    /// Whether the message is too large: its remaining fragments are dropped.
    refused: bool,
}

/// The state of a message after one of its fragments.
#[derive(Debug)]
pub(crate) enum Progress {
    /// More fragments are expected.
    Open,
    /// This was the last fragment.
    Complete(Partial),
    /// This fragment exceeds the size limit for one message, or for all incomplete messages. The
    /// remaining fragments are dropped.
    Refused {
        /// The beginning of the message.
        message: Partial,
        /// The name of the quantity that exceeds its limit.
        quantity: &'static str,
        /// The limit.
        limit: usize,
    },
}

impl Partial {
    /// Reserves capacity for all announced parts of this size, capped at three times the bytes
    /// received so far. Copying and touching memory dominate the cost of a large message.
    fn reserve(&mut self, part: usize) {
        if self.terms.capacity() - self.terms.len() < part {
            // The number includes this part.
            let announced = usize::try_from(self.next + 1).unwrap_or(usize::MAX);
            let capacity = part
                .saturating_mul(announced)
                .min(3 * self.terms.len())
                .max(part);
            self.terms.reserve_exact(capacity);
        }
    }
}

/// Reassembles fragmented messages.
#[derive(Debug, Default)]
pub(crate) struct Assembler {
    open: HashMap<u64, Partial>,
    received: usize,
}

impl Assembler {
    /// Handles the first of two or more fragments, given its header's atoms and the data after the
    /// header.
    pub(crate) fn start(
        &mut self,
        sequence: u64,
        fragments: u64,
        atoms: Vec<Atom>,
        terms: &[u8],
        limits: &FrameLimits,
    ) -> Result<Progress, Fault> {
        if self.open.len() >= limits.sequences {
            return Err(limit("concurrent fragmented messages", limits.sequences));
        }
        let Entry::Vacant(vacant) = self.open.entry(sequence) else {
            return Err(fault(sequence, fragments, "the sequence is already open"));
        };
        let received = PREFIX + terms.len();
        vacant.insert(Partial {
            atoms,
            terms: terms.to_vec(),
            received,
            next: fragments - 1,
            refused: false,
        });
        self.received += received;
        Ok(self.check(sequence, received, limits))
    }

    /// Handles a continuation packet.
    pub(crate) fn resume(
        &mut self,
        sequence: u64,
        fragment: u64,
        part: &[u8],
        limits: &FrameLimits,
    ) -> Result<Progress, Fault> {
        let Entry::Occupied(mut entry) = self.open.entry(sequence) else {
            return Err(fault(sequence, fragment, "the sequence has no start"));
        };
        let partial = entry.get_mut();
        if fragment != partial.next {
            return Err(fault(sequence, fragment, "fragment out of order"));
        }
        partial.next -= 1;
        if partial.refused {
            if fragment == 1 {
                entry.remove();
            }
            return Ok(Progress::Open);
        }
        // An empty part counts too: otherwise a peer could keep a connection busy for free.
        partial.received += PREFIX + part.len();
        self.received += PREFIX + part.len();
        let message = partial.received;
        let refusal = self.check(sequence, message, limits);
        if let Progress::Refused { .. } = refusal {
            return Ok(refusal);
        }
        let Entry::Occupied(mut entry) = self.open.entry(sequence) else {
            return Err(fault(sequence, fragment, "the sequence has no start"));
        };
        let partial = entry.get_mut();
        partial.reserve(part.len());
        partial.terms.extend_from_slice(part);
        if fragment > 1 {
            return Ok(Progress::Open);
        }
        let mut partial = entry.remove();
        self.received -= partial.received;
        partial.terms.shrink_to_fit();
        Ok(Progress::Complete(partial))
    }

    /// Rejects a message that exceeds the per-message or total limit. The connection stays open.
    fn check(&mut self, sequence: u64, message: usize, limits: &FrameLimits) -> Progress {
        let (quantity, limit) = if message > limits.message {
            ("bytes in a message", limits.message)
        } else if self.received > limits.fragmented {
            (
                "bytes in unfinished messages of a connection",
                limits.fragmented,
            )
        } else {
            return Progress::Open;
        };
        let Entry::Occupied(mut entry) = self.open.entry(sequence) else {
            return Progress::Open;
        };
        self.received -= message;
        let next = entry.get().next;
        let rest = Partial {
            atoms: Vec::new(),
            terms: Vec::new(),
            received: 0,
            next,
            refused: true,
        };
        let message = entry.insert(rest);
        if next == 0 {
            entry.remove();
        }
        Progress::Refused {
            message,
            quantity,
            limit,
        }
    }
}

pub(crate) fn fault(sequence: u64, fragment: u64, reason: &'static str) -> Fault {
    Fault::new(
        FrameErrorKind::Fragment {
            sequence,
            fragment,
            why: reason,
        },
        2,
    )
}

fn limit(what: &'static str, limit: usize) -> Fault {
    Fault::new(FrameErrorKind::Limit { what, limit }, 2)
}

/// An encoded message that must be sent in fragments.
///
/// It is independent of earlier and later packets, so it may be delayed and interleaved with any
/// other messages or fragments. Once the first fragment is sent, the rest must follow, or the
/// receiver buffers the message until the connection closes.
#[derive(Debug)]
pub struct LargeMessage {
    sequence: u64,
    /// The header of the start packet.
    header: Vec<u8>,
    /// The control tuple and the payload.
    terms: Vec<u8>,
    /// Bytes of term data in the start packet.
    start: usize,
    /// Bytes of term data sent so far.
    at: usize,
    /// Number of remaining fragments.
    fragments: u64,
}

impl LargeMessage {
    /// Splits encoded terms into fragments. `control` is the length of the control tuple at their
    /// beginning.
    pub(crate) fn new(sequence: u64, header: Vec<u8>, terms: Vec<u8>, control: usize) -> Self {
        let start = control.max(FRAGMENT_BYTES).min(terms.len());
        let fragments = 1 + (terms.len() - start).div_ceil(FRAGMENT_BYTES) as u64;
        Self {
            sequence,
            header,
            terms,
            start,
            at: 0,
            fragments,
        }
    }

    /// Appends the next fragment, with its length prefix, and returns whether there are more.
    pub fn next_fragment(&mut self, out: &mut Vec<u8>) -> bool {
        if self.fragments == 0 {
            return false;
        }
        let (second, header, end) = if self.at == 0 {
            (START, &self.header[..], self.start)
        } else {
            let end = self.terms.len().min(self.at + FRAGMENT_BYTES);
            (CONTINUATION, &[][..], end)
        };
        let part = &self.terms[self.at..end];
        let length = PREFIX + header.len() + part.len();
        out.reserve(4 + length);
        out.extend_from_slice(&(length as u32).to_be_bytes());
        out.extend_from_slice(&[tag::VERSION, second]);
        out.extend_from_slice(&self.sequence.to_be_bytes());
        out.extend_from_slice(&self.fragments.to_be_bytes());
        out.extend_from_slice(header);
        out.extend_from_slice(part);
        self.at = end;
        self.fragments -= 1;
        self.fragments > 0
    }

    /// Encoded size of the message's terms, in bytes.
    #[expect(
        clippy::len_without_is_empty,
        reason = "a large message is never empty"
    )]
    pub fn len(&self) -> usize {
        self.terms.len()
    }

    /// Bytes of term data not yet sent.
    pub fn remaining(&self) -> usize {
        self.terms.len() - self.at
    }
}
