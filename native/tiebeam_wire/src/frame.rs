//! Framing of a connection after the handshake.
//!
//! ```text
//! frame  = length:32 packet             length 0 is a tick
//! packet = 112 131 control [131 payload]          neither an atom cache nor fragments negotiated
//!        | 131 68 header control [payload]        one of them negotiated; see atom_cache
//!        | 131 69 ... | 131 70 ...                fragments negotiated; see fragment
//! ```
//!
//! [`FrameDecoder`] and [`FrameEncoder`] are per connection, because they cache the atoms of
//! earlier packets. Neither performs I/O.
//!
//! Source: OTP manual, ERTS, *Distribution Protocol*, "Protocol between Connected Nodes".

use std::collections::VecDeque;
use std::fmt;
use std::mem::take;

use bytes::{Buf, Bytes, BytesMut};

use crate::atom::Atom;
use crate::atom_cache::{ReceiverCache, SenderCache};
pub use crate::control::EncodeError;
use crate::control::{self, Control, Payload};
use crate::decode::{Backoffs, Decoder, Limits, tag};
use crate::encode::{InlineAtoms, try_write_term};
use crate::error::{DecodeError, DecodeErrorKind};
use crate::flags::Flags;
pub use crate::fragment::LargeMessage;
use crate::fragment::{
    Assembler, CONTINUATION, FRAGMENT_BYTES, PREFIX, Partial, Progress, START, fault,
};
use crate::oversized;
pub use crate::oversized::Oversized;
use crate::term::Term;

/// The first byte of a packet without a header.
const PASS_THROUGH: u8 = 112;

/// The second byte of a packet with a header.
const DIST_HEADER: u8 = 68;

/// Number of packet bytes included in an error.
const MAX_ERROR_BYTES: usize = 32;

/// Maximum spare capacity of a new [`FrameDecoder::buffer`]: the size of a typical socket buffer.
const READ: usize = 64 << 10;

/// Minimum spare capacity. A large cluster has hundreds of mostly idle connections.
const MIN_READ: usize = 4 << 10;

/// The size beyond which a scratch buffer is freed after the packet.
const SCRATCH: usize = 1 << 20;

/// Maximum packet prefix that a [`Run`] stores, enough for two pids and 255 atom references.
const RUN_START_MAX: usize = 1 << 10;

/// Number of bytes inspected in an oversized packet, to cover its header, control tuple and the
/// start of its payload.
const MAX_INSPECTED_BYTES: usize = 64 << 10;

/// Maximum outgoing packet size. OTP closes the connection if its socket driver rejects the length,
/// which happens below 2 GiB.
const PACKET_MAX: usize = 1 << 30;

/// Maximum size of a fragmented message's terms, because a binary's length is 32 bits.
const LARGE_MAX: usize = u32::MAX as usize;

/// A frame that a peer sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A tick (keepalive).
    Tick,
    /// A signal between processes.
    Message {
        /// The signal type and its receiver.
        control: Control,
        /// The message, exit reason or arguments, depending on the [`Control`].
        payload: Option<Term>,
    },
}

/// Limits on the memory that a peer can make a decoder use.
///
/// Buffers grow with the bytes received, never from a declared length alone.
#[derive(Clone, Debug)]
pub struct FrameLimits {
    /// Maximum packet size in bytes. Keep it at least as large as `message` even if fragments are
    /// negotiated: OTP does not fragment a message sent during connection setup, before the flags
    /// are known.
    pub frame: usize,
    /// Maximum number of fragments per message. OTP's fragments are 64 KiB, so the default allows 4
    /// GiB.
    pub fragments: u64,
    /// Maximum number of concurrent fragmented messages. A peer has one for each process that is
    /// sending a large message.
    pub sequences: usize,
    /// Maximum size of a fragmented message in bytes. Larger messages are dropped; see
    /// [`FrameDecoder::oversized`].
    pub message: usize,
    /// Maximum total size of all incomplete messages in bytes. The message that exceeds it is
    /// dropped.
    pub fragmented: usize,
    /// Term decoding limits. A message that exceeds [`Limits::inflated`] is also dropped. That
    /// limit defaults to the same value as `message`, because a message may contain millions of
    /// two-byte atom references.
    pub terms: Limits,
}

impl Default for FrameLimits {
    fn default() -> Self {
        let message = 256 << 20;
        Self {
            frame: message,
            fragments: 65_536,
            sequences: 16_384,
            message,
            fragmented: 1 << 30,
            terms: Limits {
                inflated: message,
                ..Limits::DEFAULT
            },
        }
    }
}

/// A fatal connection error. The protocol is stateful, so decoding cannot resume after a malformed
/// frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameError {
    /// The cause.
    pub kind: FrameErrorKind,
    /// Offset in the packet, or in the reassembled terms of a fragmented message.
    pub at: usize,
    /// Stream offset of the frame, counted from the end of the handshake.
    pub position: u64,
    /// The length of the packet.
    pub length: usize,
    /// The first bytes of the packet, at most 32.
    pub head: Vec<u8>,
}

/// The cause of a frame error.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameErrorKind {
    /// The packet is longer than [`FrameLimits::frame`].
    Length {
        /// The limit.
        limit: usize,
    },
    /// The packet prefix does not match the negotiated flags.
    Head {
        /// The expected prefix.
        expected: &'static str,
    },
    /// The header has atoms although no atom cache was negotiated.
    Header {
        /// The number of atoms.
        references: u8,
    },
    /// The header references an empty atom cache slot.
    EmptySlot {
        /// The slot.
        slot: usize,
    },
    /// The control tuple has no elements.
    EmptyTuple,
    /// Unknown combination of opcode and arity.
    Operation {
        /// The opcode.
        operation: i64,
        /// The tuple size, including the opcode.
        arity: usize,
    },
    /// A required payload is missing.
    PayloadMissing {
        /// The message.
        message: &'static str,
    },
    /// A fragment is inconsistent with its sequence.
    Fragment {
        /// The sequence ID.
        sequence: u64,
        /// The fragment ID.
        fragment: u64,
        /// The reason.
        why: &'static str,
    },
    /// The frame exceeds a limit of [`FrameLimits`].
    Limit {
        /// The name of the limit.
        what: &'static str,
        /// The value of the limit.
        limit: usize,
    },
    /// A term is malformed.
    Term(DecodeErrorKind),
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            FrameErrorKind::Length { limit } => {
                write!(f, "packet exceeds {limit} bytes")?;
            }
            FrameErrorKind::Head { expected } => write!(f, "expected {expected}")?,
            FrameErrorKind::Header { references } => write!(
                f,
                "{references} atoms in a header, but no atom cache was negotiated"
            )?,
            FrameErrorKind::EmptySlot { slot } => {
                write!(f, "slot {slot} of the atom cache is empty")?;
            }
            FrameErrorKind::EmptyTuple => write!(f, "empty control tuple")?,
            FrameErrorKind::Operation { operation, arity } => write!(
                f,
                "unknown operation {operation} with a control tuple of {arity} elements"
            )?,
            FrameErrorKind::PayloadMissing { message } => {
                write!(f, "missing payload for {message}")?;
            }
            FrameErrorKind::Fragment {
                sequence,
                fragment,
                why,
            } => write!(f, "fragment {fragment} of sequence {sequence}: {why}")?,
            FrameErrorKind::Limit { what, limit } => write!(f, "more than {limit} {what}")?,
            FrameErrorKind::Term(kind) => {
                let kind = kind.clone();
                write!(f, "{}", DecodeError { kind, at: self.at })?;
            }
        }
        if !matches!(self.kind, FrameErrorKind::Term(_)) {
            write!(f, " (offset {})", self.at)?;
        }
        write!(
            f,
            " in a packet of {} bytes at byte {} of the connection:",
            self.length, self.position
        )?;
        for byte in &self.head {
            write!(f, " {byte:02x}")?;
        }
        Ok(())
    }
}

impl std::error::Error for FrameError {}

/// An error in a packet, with its offset there.
#[derive(Debug)]
pub(crate) struct Fault {
    kind: FrameErrorKind,
    at: usize,
}

impl Fault {
    pub(crate) fn new(kind: FrameErrorKind, at: usize) -> Self {
        Self { kind, at }
    }

    #[cfg(test)]
    pub(crate) fn kind(&self) -> &FrameErrorKind {
        &self.kind
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Self::new(FrameErrorKind::Term(error.kind), error.at)
    }
}

/// The packet format selected by the negotiated flags.
#[derive(Clone, Copy, Debug)]
struct Framing {
    /// Whether packets have a header.
    header: bool,
    /// Whether the header may have atoms.
    atoms: bool,
    /// Whether large messages are fragmented.
    fragments: bool,
}

impl Framing {
    fn new(flags: Flags) -> Self {
        let atoms = flags.contains(Flags::DIST_HDR_ATOM_CACHE);
        let fragments = flags.contains(Flags::FRAGMENTS);
        Self {
            header: atoms || fragments,
            atoms,
            fragments,
        }
    }
}

/// Decodes received bytes into frames.
///
/// A large binary in a payload shares the receive buffer and keeps it alive: its own message if
/// that is large, otherwise up to 64 KiB of adjacent messages. Copy binaries that are retained for
/// long.
///
/// ```
/// use tiebeam_wire::flags::Flags;
/// use tiebeam_wire::frame::{Frame, FrameDecoder, FrameEncoder, FrameLimits};
///
/// let mut decoder = FrameDecoder::new(Flags::OFFERED, FrameLimits::default());
/// let mut bytes = Vec::new();
/// FrameEncoder::tick(&mut bytes);
/// decoder.push(&bytes[..3]);
/// assert_eq!(decoder.next(), Ok(None));
/// decoder.push(&bytes[3..]);
/// assert_eq!(decoder.next(), Ok(Some(Frame::Tick)));
/// ```
#[derive(Debug)]
pub struct FrameDecoder {
    framing: Framing,
    limits: FrameLimits,
    /// Received bytes not yet split into frames.
    buffer: BytesMut,
    /// Complete frames not yet returned to the caller.
    frames: Bytes,
    cache: ReceiverCache,
    /// The atoms of the current packet's header.
    atoms: Vec<Atom>,
    run: Run,
    assembler: Assembler,
    /// Stream offset of `frames`.
    position: u64,
    /// Total bytes received before the last read.
    received: u64,
    /// Bytes of a rejected packet that remain to be discarded.
    skipped: usize,
    payloads: Payloads,
    broken: Option<FrameError>,
}

impl FrameDecoder {
    /// Creates a decoder for a connection with these negotiated flags, from the first byte after
    /// the handshake.
    pub fn new(flags: Flags, limits: FrameLimits) -> Self {
        Self {
            framing: Framing::new(flags),
            limits,
            buffer: BytesMut::new(),
            frames: Bytes::new(),
            cache: ReceiverCache::new(),
            atoms: Vec::new(),
            run: Run::default(),
            assembler: Assembler::default(),
            position: 0,
            received: 0,
            skipped: 0,
            payloads: Payloads {
                oversized: VecDeque::new(),
                backoffs: Backoffs::new(),
            },
            broken: None,
        }
    }

    /// Returns the next message dropped for exceeding a limit. Call it whenever
    /// [`next`](Self::next) returns `None`. Later messages are unaffected.
    pub fn oversized(&mut self) -> Option<Oversized> {
        self.payloads.oversized.pop_front()
    }

    /// Returns the receive buffer, with capacity for a read. After each read, call
    /// [`next`](Self::next) until it returns `None`.
    pub fn buffer(&mut self) -> &mut BytesMut {
        let received = self.position + self.buffer.len() as u64;
        let read = received.saturating_sub(self.received) as usize;
        self.received = received;
        // Twice the last read, so that a busy stream quickly reaches the maximum.
        let capacity = (2 * read).clamp(MIN_READ, READ);
        if self.buffer.capacity() - self.buffer.len() < capacity / 4 {
            if self.buffer.is_empty() {
                self.buffer = BytesMut::with_capacity(capacity);
            } else {
                self.buffer.reserve(capacity);
            }
        }
        &mut self.buffer
    }

    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, if any. A fragmented message is returned once it is
    /// reassembled.
    ///
    /// After an error, every call returns the same error and the connection must be closed.
    #[expect(
        clippy::should_implement_trait,
        reason = "an iterator has no third outcome"
    )]
    pub fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        self.next_deferring(&|_| false)
    }

    /// Like [`next`](Self::next), but may leave the content of a large call, cast or reply encoded,
    /// if `defers` accepts its signal. Its receiver must read it as a Rust value, or else call
    /// [`Term::decode_deferred`].
    #[doc(hidden)]
    pub fn next_deferring(
        &mut self,
        defers: &dyn Fn(&Control) -> bool,
    ) -> Result<Option<Frame>, FrameError> {
        if let Some(error) = &self.broken {
            return Err(error.clone());
        }
        loop {
            if self.frames.is_empty() && !self.split_frames()? {
                return Ok(None);
            }
            let length = u32::from_be_bytes([
                self.frames[0],
                self.frames[1],
                self.frames[2],
                self.frames[3],
            ]) as usize;
            let mut packet = self.frames.split_to(4 + length);
            packet.advance(4);
            match self.packet(&packet, defers) {
                Ok(frame) => {
                    self.position += 4 + length as u64;
                    if frame.is_some() {
                        return Ok(frame);
                    }
                }
                Err(fault) => return Err(self.broken(fault, length, &packet)),
            }
        }
    }

    /// Moves all complete frames to `frames` in one batch, to amortize the cost of sharing the
    /// buffer. Returns `false` if there are none.
    fn split_frames(&mut self) -> Result<bool, FrameError> {
        self.skip();
        let mut end = 0;
        while let Some(prefix) = self.buffer.get(end..end + 4) {
            let length = u32::from_be_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]) as usize;
            if length > self.limits.frame {
                if end > 0 || !self.refuse(length)? {
                    break;
                }
                continue;
            }
            if self.buffer.len() - end < 4 + length {
                break;
            }
            end += 4 + length;
        }
        // An empty split would share the buffer and prevent it from growing in place, so each read
        // of a large packet would copy everything received so far.
        self.frames = match end {
            0 => Bytes::new(),
            end => self.buffer.split_to(end).freeze(),
        };
        Ok(end > 0)
    }

    /// Rejects the oversized packet at the start of the buffer. Returns `false` if more bytes are
    /// needed first.
    fn refuse(&mut self, length: usize) -> Result<bool, FrameError> {
        let limit = self.limits.frame;
        if length >= PACKET_MAX {
            let start = self.buffer.split_off(4).freeze();
            let fault = Fault::new(FrameErrorKind::Length { limit }, 0);
            return Err(self.broken(fault, length, &start));
        }
        let inspected = length.min(MAX_INSPECTED_BYTES);
        if self.buffer.len() < 4 + inspected {
            return Ok(false);
        }
        let mut start = self.buffer.split_to(4 + inspected).freeze();
        start.advance(4);
        match self.decode_prefix(&start) {
            Ok(message) => self.payloads.oversized.push_back(message),
            Err(fault) => return Err(self.broken(fault, length, &start)),
        }
        self.position += 4 + length as u64;
        self.skipped = length - inspected;
        self.skip();
        Ok(true)
    }

    /// Discards the buffered bytes of a rejected packet.
    fn skip(&mut self) {
        let available = self.skipped.min(self.buffer.len());
        self.buffer.advance(available);
        self.skipped -= available;
    }

    /// Decodes the start of an oversized packet.
    fn decode_prefix(&mut self, start: &Bytes) -> Result<Oversized, Fault> {
        let (quantity, limit) = ("bytes in a packet", self.limits.frame);
        if !self.framing.header && start.starts_with(&[PASS_THROUGH]) {
            let mut decoder = Decoder::new(start, 1, &self.limits.terms);
            decoder.version()?;
            return oversized::read(&mut decoder, quantity, limit);
        }
        if !self.framing.header || !start.starts_with(&[tag::VERSION, DIST_HEADER]) {
            return Err(Fault::new(FrameErrorKind::Length { limit }, 0));
        }
        let at = self.header(start, 2)?;
        let mut decoder = Decoder::new(start, at, &self.limits.terms).with_atoms(&self.atoms);
        oversized::read(&mut decoder, quantity, limit)
    }

    fn broken(&mut self, fault: Fault, length: usize, packet: &[u8]) -> FrameError {
        let error = FrameError {
            kind: fault.kind,
            at: fault.at,
            position: self.position,
            length,
            head: packet[..packet.len().min(MAX_ERROR_BYTES)].to_vec(),
        };
        self.broken = Some(error.clone());
        error
    }

    fn packet(&mut self, packet: &Bytes, defers: Defers<'_>) -> Result<Option<Frame>, Fault> {
        if packet.is_empty() {
            return Ok(Some(Frame::Tick));
        }
        let expected = |expected| Fault::new(FrameErrorKind::Head { expected }, 0);
        if !self.framing.header {
            if packet[0] != PASS_THROUGH {
                return Err(expected("a packet without a header: 112"));
            }
            return self.pass_through(packet, defers);
        }
        match (packet[0], packet.get(1)) {
            (tag::VERSION, Some(&DIST_HEADER)) => self.decode_unfragmented(packet, defers),
            (tag::VERSION, Some(&START)) if self.framing.fragments => self.start(packet, defers),
            (tag::VERSION, Some(&CONTINUATION)) if self.framing.fragments => {
                self.continuation(packet, defers)
            }
            _ if self.framing.fragments => {
                Err(expected("a packet with a header: 131 68, 131 69 or 131 70"))
            }
            _ => Err(expected("a packet with a header: 131 68")),
        }
    }

    fn pass_through(&mut self, packet: &Bytes, defers: Defers<'_>) -> Result<Option<Frame>, Fault> {
        let mut decoder = Decoder::new(packet, 1, &self.limits.terms);
        decoder.version()?;
        let (control, payload) = control::read(&mut decoder)?;
        if payload == Payload::Follows && decoder.remaining() > 0 {
            decoder.version()?;
        }
        self.payloads.decode(control, payload, &mut decoder, defers)
    }

    fn decode_unfragmented(
        &mut self,
        packet: &Bytes,
        defers: Defers<'_>,
    ) -> Result<Option<Frame>, Fault> {
        if let Some((at, control)) = self.run.payload_offset(packet) {
            let mut decoder = Decoder::new(packet, at, &self.limits.terms).with_atoms(&self.atoms);
            return self
                .payloads
                .decode(control, Payload::Follows, &mut decoder, defers);
        }
        let at = self.header(packet, 2)?;
        let mut decoder = Decoder::new(packet, at, &self.limits.terms).with_atoms(&self.atoms);
        let (control, payload) = control::read(&mut decoder)?;
        if payload == Payload::Follows {
            self.run.begin(&packet[..decoder.position()], &control);
        }
        self.payloads.decode(control, payload, &mut decoder, defers)
    }

    fn header(&mut self, packet: &Bytes, at: usize) -> Result<usize, Fault> {
        self.run.finish();
        if !self.framing.atoms
            && let Some(references @ 1..) = packet.get(at).copied()
        {
            return Err(Fault::new(FrameErrorKind::Header { references }, at));
        }
        self.cache.read(packet, at, &mut self.atoms)
    }

    fn start(&mut self, packet: &Bytes, defers: Defers<'_>) -> Result<Option<Frame>, Fault> {
        let (sequence, fragments) = fragment_of(packet)?;
        // The atoms of the header are defined even if the message is never completed.
        let at = self.header(packet, PREFIX)?;
        if fragments == 0 {
            return Err(fault(sequence, fragments, "the count must be at least 1"));
        }
        if fragments > self.limits.fragments {
            return Err(fault(sequence, fragments, "the count is beyond the limit"));
        }
        let mut decoder = Decoder::new(packet, at, &self.limits.terms).with_atoms(&self.atoms);
        // The control tuple must not be split, so it is checked here and read again when the
        // message is complete.
        let (control, payload) = control::read(&mut decoder)?;
        if fragments == 1 {
            return self.payloads.decode(control, payload, &mut decoder, defers);
        }
        let atoms = take(&mut self.atoms);
        let progress =
            self.assembler
                .start(sequence, fragments, atoms, &packet[at..], &self.limits)?;
        self.assembled(progress, defers)
    }

    fn continuation(&mut self, packet: &Bytes, defers: Defers<'_>) -> Result<Option<Frame>, Fault> {
        let (sequence, fragment) = fragment_of(packet)?;
        let part = &packet[PREFIX..];
        let progress = self
            .assembler
            .resume(sequence, fragment, part, &self.limits)?;
        self.assembled(progress, defers)
    }

    fn assembled(
        &mut self,
        progress: Progress,
        defers: Defers<'_>,
    ) -> Result<Option<Frame>, Fault> {
        let Partial { atoms, terms, .. } = match progress {
            Progress::Open => return Ok(None),
            Progress::Complete(message) => message,
            Progress::Refused {
                message,
                quantity,
                limit,
            } => {
                let limits = &self.limits.terms;
                let mut decoder =
                    Decoder::from_slice(&message.terms, limits).with_atoms(&message.atoms);
                let refused = oversized::read(&mut decoder, quantity, limit)?;
                self.payloads.oversized.push_back(refused);
                return Ok(None);
            }
        };
        let terms = Bytes::from(terms);
        let mut decoder = Decoder::new(&terms, 0, &self.limits.terms).with_atoms(&atoms);
        let (control, payload) = control::read(&mut decoder)?;
        self.payloads.decode(control, payload, &mut decoder, defers)
    }
}

/// Consecutive messages between the same two processes. Their packets are identical up to the
/// payload, so the control tuple is decoded only once. No packet intervenes, so the header's atoms
/// are unchanged too.
#[derive(Debug, Default)]
struct Run {
    /// The bytes before the payload: head, header and control tuple.
    start: Vec<u8>,
    control: Option<Control>,
}

impl Run {
    fn begin(&mut self, start: &[u8], control: &Control) {
        // Only sends occur in runs.
        if let Control::Send { .. } | Control::RegSend { .. } = control
            && start.len() <= RUN_START_MAX
        {
            self.start.clear();
            self.start.extend_from_slice(start);
            self.control = Some(control.clone());
        }
    }

    fn finish(&mut self) {
        self.control = None;
    }

    /// Returns the offset of the payload, and the control message, if the packet continues the run.
    fn payload_offset(&self, packet: &[u8]) -> Option<(usize, Control)> {
        let control = self.control.as_ref()?;
        packet
            .starts_with(&self.start)
            .then(|| (self.start.len(), control.clone()))
    }
}

fn fragment_of(packet: &Bytes) -> Result<(u64, u64), Fault> {
    match packet.get(2..PREFIX) {
        Some(mut words) => Ok((words.get_u64(), words.get_u64())),
        None => Err(Fault::new(
            FrameErrorKind::Term(DecodeErrorKind::Truncated),
            packet.len(),
        )),
    }
}

/// The filter of [`FrameDecoder::next_deferring`].
type Defers<'a> = &'a dyn Fn(&Control) -> bool;

/// The state that decoding a payload needs, whichever way its packet was framed.
#[derive(Debug)]
struct Payloads {
    /// Dropped messages not yet reported to the caller.
    oversized: VecDeque<Oversized>,
    backoffs: Backoffs,
}

impl Payloads {
    /// Decodes the payload, if any, and ignores trailing bytes as OTP does. A payload that exceeds
    /// a limit is reported through `oversized`, because the stream is still valid.
    fn decode(
        &mut self,
        control: Control,
        payload: Payload,
        decoder: &mut Decoder<'_>,
        defers: Defers<'_>,
    ) -> Result<Option<Frame>, Fault> {
        if payload == Payload::Follows
            && decoder.is_large()
            && defers(&control)
            && let Some(backoff) = self.backoffs.admit(&control)
            && let payload @ Some(_) = decoder.deferring(&control, backoff)
        {
            return Ok(Some(Frame::Message { control, payload }));
        }
        let payload = match payload {
            Payload::None => None,
            Payload::Inline(reason) => Some(reason),
            Payload::Follows if decoder.remaining() == 0 => {
                let message = control.name();
                return Err(Fault::new(
                    FrameErrorKind::PayloadMissing { message },
                    decoder.position(),
                ));
            }
            Payload::Follows => {
                let start = decoder.position();
                match decoder.term() {
                    Ok(payload) => Some(payload),
                    Err(DecodeError {
                        kind: DecodeErrorKind::Limit { what, limit },
                        ..
                    }) => {
                        decoder.rewind(start);
                        let message = oversized::with_caller(control, decoder, what, limit);
                        self.oversized.push_back(message);
                        return Ok(None);
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        };
        Ok(Some(Frame::Message { control, payload }))
    }
}

/// The outcome of [`FrameEncoder::encode`].
#[derive(Debug)]
pub enum Encoded {
    /// The whole message was appended.
    Whole,
    /// The message is too large for one packet. Nothing was appended; send the fragments at any
    /// later time.
    Large(LargeMessage),
}

/// Encodes messages for one connection.
#[derive(Debug)]
pub struct FrameEncoder {
    flags: Flags,
    framing: Framing,
    cache: Option<Box<SenderCache>>,
    /// Terms of the current packet, buffered because the preceding header depends on them.
    scratch: Vec<u8>,
    /// Sequence ID of the last fragmented message.
    sequence: u64,
}

impl FrameEncoder {
    /// Creates an encoder for a connection with these negotiated flags.
    pub fn new(flags: Flags) -> Self {
        let framing = Framing::new(flags);
        Self {
            flags,
            framing,
            cache: framing.atoms.then(|| Box::new(SenderCache::new())),
            scratch: Vec::new(),
            sequence: 0,
        }
    }

    /// Appends one length-prefixed message to `out`. A large message is returned instead, to be
    /// sent in fragments.
    ///
    /// Messages must be sent in encoding order, because they may define atoms that later packets
    /// reference. Call this under the lock that orders the connection's writes. An error or
    /// [`Encoded::Large`] leaves `out` and the atom cache unchanged.
    pub fn encode(
        &mut self,
        control: &Control,
        payload: Option<&Term>,
        out: &mut Vec<u8>,
    ) -> Result<Encoded, EncodeError> {
        control::check(control, payload.is_some(), self.flags)?;
        if self.scratch.capacity() > SCRATCH {
            self.scratch = Vec::new();
        }
        self.scratch.clear();
        let terms = &mut self.scratch;
        let control_end = match &mut self.cache {
            Some(cache) => {
                cache.begin();
                let follows = control::write(control, payload, self.flags, terms, &mut **cache)?;
                let control_end = terms.len();
                if let (true, Some(payload)) = (follows, payload) {
                    try_write_term(payload, terms, &mut **cache)?;
                }
                control_end
            }
            None => {
                let version = (!self.framing.header).then_some(tag::VERSION);
                terms.extend(version);
                let follows =
                    control::write(control, payload, self.flags, terms, &mut InlineAtoms)?;
                let control_end = terms.len();
                if let (true, Some(payload)) = (follows, payload) {
                    terms.extend(version);
                    try_write_term(payload, terms, &mut InlineAtoms)?;
                }
                control_end
            }
        };
        let length = terms.len();
        if self.framing.fragments && length > FRAGMENT_BYTES && control_end < length {
            if length > LARGE_MAX {
                return Err(self.too_long(length, LARGE_MAX));
            }
            return Ok(Encoded::Large(self.large(control_end)));
        }
        if length > PACKET_MAX {
            return Err(self.too_long(length, PACKET_MAX));
        }
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        if self.framing.header {
            out.extend_from_slice(&[tag::VERSION, DIST_HEADER]);
            match &mut self.cache {
                Some(cache) => cache.write_header(out),
                None => out.push(0),
            }
        } else {
            out.push(PASS_THROUGH);
        }
        out.extend_from_slice(&self.scratch);
        let length = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
        Ok(Encoded::Whole)
    }

    fn large(&mut self, control_end: usize) -> LargeMessage {
        self.sequence += 1;
        let mut header = Vec::new();
        match &mut self.cache {
            Some(cache) => cache.detach(&mut header),
            None => header.push(0),
        }
        LargeMessage::new(self.sequence, header, take(&mut self.scratch), control_end)
    }

    fn too_long(&mut self, length: usize, limit: usize) -> EncodeError {
        self.scratch = Vec::new();
        EncodeError::TooLong { length, limit }
    }

    /// Appends a tick.
    pub fn tick(out: &mut Vec<u8>) {
        out.extend_from_slice(&[0; 4]);
    }
}
