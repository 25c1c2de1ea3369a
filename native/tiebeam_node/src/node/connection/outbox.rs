//! A connection's send queue: a buffer for small messages, and a lane for each large one.
//!
//! A large message's header redefines every atom in a part of the atom cache that ordinary packets
//! never use, so it can be written at any point.

use std::collections::VecDeque;

use tiebeam_wire::control::Control;
use tiebeam_wire::flags::Flags;
use tiebeam_wire::frame::{Encoded, FrameEncoder, LargeMessage};
use tiebeam_wire::{Pid, Term};

use super::write_stream::WriteStream;
use super::{Refused, Rejected, Urgency};

/// Maximum number of large messages in flight. The send queue limit bounds their size; this bounds
/// the cost of interleaving them. Large exit reasons may exceed it, because they must not be lost,
/// but the queue limit still applies.
const LANES_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Outbox {
    encoder: FrameEncoder,
    pub(super) buffer: Vec<u8>,
    /// Bytes taken out of the buffer and not written yet.
    pub(super) in_flight: usize,
    lanes: VecDeque<Lane>,
    /// Bytes queued in lanes.
    waiting: usize,
    pub(super) closed: bool,
    /// `None` while a write is in progress.
    pub(super) stream: Option<WriteStream>,
    /// Whether the writer has exited and dropped the stream.
    writer_exited: bool,
    /// Whether there is data to write immediately. The current or already woken writer picks it up.
    pub(super) urgent: bool,
    /// Whether a delayed flush of non-urgent data is pending.
    pub(super) lingers: bool,
    /// During a [direct read](super::direct), the number of messages held back until its end.
    pub(super) corked: Option<u32>,
    /// Total bytes received from the peer as of the last outgoing message.
    bytes_received: u64,
    /// Number of messages sent since data last arrived from the peer.
    consecutive_sends: usize,
    /// Accepted messages that failed to encode when dequeued.
    pub(super) refused: Vec<Rejected>,
}

/// The writer's next action.
#[derive(Debug)]
pub(super) enum Step {
    /// Write the loaded chunk.
    Write(WriteStream),
    /// Wait briefly to batch the queued signals with later ones.
    Linger,
    /// Wait for a wakeup.
    Wait,
    /// Shut down the stream: the connection is closed and flushed.
    Shutdown(WriteStream),
}

/// A large message in flight, and later messages from the same sender.
#[derive(Debug)]
struct Lane {
    from: Option<Pid>,
    large: LargeMessage,
    queued: VecDeque<Waiting>,
}

/// A message queued behind a large one from the same sender. It is encoded when dequeued, against
/// the atom cache at that time.
#[derive(Debug)]
struct Waiting {
    control: Control,
    payload: Option<Term>,
    weight: usize,
}

impl Outbox {
    pub(super) fn new(flags: Flags) -> Self {
        Self {
            encoder: FrameEncoder::new(flags),
            buffer: Vec::new(),
            in_flight: 0,
            lanes: VecDeque::new(),
            waiting: 0,
            closed: false,
            stream: None,
            writer_exited: false,
            urgent: false,
            lingers: false,
            corked: None,
            bytes_received: 0,
            consecutive_sends: 0,
            refused: Vec::new(),
        }
    }

    /// Takes the stream, loaded with all buffered data. Returns `None` if nothing is urgent, or a
    /// write is in progress.
    pub(super) fn load(&mut self) -> Option<WriteStream> {
        if !self.urgent {
            return None;
        }
        let mut stream = self.stream.take()?;
        if stream.is_done() {
            let chunk = stream.next_chunk();
            std::mem::swap(&mut self.buffer, chunk);
            self.turn(chunk);
            self.in_flight = chunk.len();
            self.urgent = !self.lanes.is_empty();
        }
        Some(stream)
    }

    /// Takes the stream and rejects further messages, unless there is something to write.
    pub(super) fn close_if_idle(&mut self) -> Option<WriteStream> {
        if self.queued() > 0 {
            return None;
        }
        self.closed = true;
        self.stream.take()
    }

    /// Releases the stream after a write. Returns the chunk size if it was fully written,
    /// otherwise 0.
    pub(super) fn return_stream(&mut self, stream: WriteStream) -> usize {
        let is_done = stream.is_done();
        self.stream = (!self.writer_exited).then_some(stream);
        if is_done {
            std::mem::take(&mut self.in_flight)
        } else {
            self.urgent = true;
            0
        }
    }

    /// Closes the stream by dropping it. If a sender is currently writing, it drops the stream
    /// afterwards.
    pub(super) fn drop_stream(&mut self) {
        self.writer_exited = true;
        self.stream = None;
    }

    /// Returns the writer's next action.
    pub(super) fn step(&mut self) -> Step {
        if let Some(stream) = self.load() {
            return Step::Write(stream);
        }
        if self.closed
            && !self.urgent
            && let Some(stream) = self.stream.take()
        {
            return Step::Shutdown(stream);
        }
        if self.lingers {
            Step::Linger
        } else {
            Step::Wait
        }
    }

    /// Handles the linger timeout: buffered signals become urgent.
    pub(super) fn lingered(&mut self) {
        self.lingers = false;
        self.urgent |= !self.buffer.is_empty();
    }

    /// Records an urgent message. Returns whether this node and the peer are alternating single
    /// messages. `bytes_received` is the total number of bytes received from the peer.
    pub(super) fn is_alternating(&mut self, bytes_received: u64) -> bool {
        if bytes_received == self.bytes_received {
            self.consecutive_sends += 1;
            return false;
        }
        self.bytes_received = bytes_received;
        std::mem::replace(&mut self.consecutive_sends, 1) <= 1
    }

    /// The size of an inline write, in bytes, or `None` if large messages are in flight.
    pub(super) fn small(&self) -> Option<usize> {
        self.lanes.is_empty().then_some(self.buffer.len())
    }

    pub(super) fn queued(&self) -> usize {
        self.buffer.len() + self.in_flight + self.waiting
    }

    /// The number of bytes that count against the limits. Excludes the largest message in flight,
    /// which would otherwise block all others until written. Like a mailbox, a connection accepts
    /// one message of any size.
    pub(super) fn counted(&self) -> usize {
        let largest = self.lanes.iter().map(|lane| lane.large.remaining()).max();
        self.queued().saturating_sub(largest.unwrap_or(0))
    }

    /// The number of bytes queued ahead of a small message from a process without a lane.
    pub(super) fn bytes_ahead(&self) -> usize {
        self.buffer.len() + self.in_flight
    }

    /// Whether waiting large messages may proceed. Most lanes are reserved for sends that do not
    /// wait.
    pub(super) fn has_free_lanes(&self) -> bool {
        self.lanes.len() < LANES_MAX / 16
    }

    /// Whether `sender` has a large message in flight.
    pub(super) fn has_lane(&self, sender: &Pid) -> bool {
        let mut lanes = self.lanes.iter();
        lanes.any(|lane| lane.from.as_ref() == Some(sender))
    }

    pub(super) fn add(
        &mut self,
        control: Control,
        payload: Option<Term>,
        sender: Option<&Pid>,
        urgency: Urgency,
    ) -> Result<(), Box<Rejected>> {
        if !self.lanes.is_empty() {
            let from = sender.or(control.from());
            if let Some(lane) = self
                .lanes
                .iter_mut()
                .find(|lane| lane.from.as_ref() == from)
            {
                let weight = weight(payload.as_ref());
                lane.queued.push_back(Waiting {
                    control,
                    payload,
                    weight,
                });
                self.waiting += weight;
                return Ok(());
            }
        }
        match encode(
            &mut self.encoder,
            &control,
            payload.as_ref(),
            &mut self.buffer,
        ) {
            Ok(Encoded::Whole) => Ok(()),
            Ok(Encoded::Large(_))
                if urgency == Urgency::Ordinary && self.lanes.len() >= LANES_MAX =>
            {
                let queued = self.counted();
                Err(Rejected::new(control, Refused::Busy { queued }))
            }
            Ok(Encoded::Large(large)) => {
                self.waiting += large.remaining();
                self.lanes.push_back(Lane {
                    from: sender.or(control.from()).cloned(),
                    large,
                    queued: VecDeque::new(),
                });
                Ok(())
            }
            Err(refused) => Err(Rejected::new(control, refused)),
        }
    }

    /// Writes one fragment of the next lane.
    fn turn(&mut self, out: &mut Vec<u8>) {
        let Some(mut lane) = self.lanes.pop_front() else {
            return;
        };
        let before = lane.large.remaining();
        let has_more = lane.large.next_fragment(out);
        self.waiting = self
            .waiting
            .saturating_sub(before.saturating_sub(lane.large.remaining()));
        if has_more {
            self.lanes.push_back(lane);
            return;
        }
        // The large message is complete. Encode the sender's later messages, up to the next large
        // one.
        while let Some(Waiting {
            control,
            payload,
            weight,
        }) = lane.queued.pop_front()
        {
            self.waiting = self.waiting.saturating_sub(weight);
            match encode(&mut self.encoder, &control, payload.as_ref(), out) {
                Ok(Encoded::Whole) => {}
                Ok(Encoded::Large(large)) => {
                    self.waiting += large.remaining();
                    self.lanes.push_back(Lane {
                        from: lane.from,
                        large,
                        queued: lane.queued,
                    });
                    break;
                }
                Err(refused) => self.refused.push(Rejected { control, refused }),
            }
        }
    }
}

/// Encodes a message. An exit is reported even if its reason fails to encode, because links and
/// monitors depend on it.
fn encode(
    encoder: &mut FrameEncoder,
    control: &Control,
    payload: Option<&Term>,
    out: &mut Vec<u8>,
) -> Result<Encoded, Refused> {
    let encoded = encoder.encode(control, payload, out).or_else(|error| {
        if let Control::Exit { .. } | Control::Exit2 { .. } | Control::Down { .. } = control {
            let reason = [Term::atom("system_limit"), Term::from(error.to_string())];
            encoder.encode(control, Some(&Term::tuple(reason)), out)
        } else {
            Err(error)
        }
    });
    encoded.map_err(|error| Refused::Encode(error.to_string()))
}

/// Estimates the size of a queued message, in bytes.
pub(crate) fn weight(payload: Option<&Term>) -> usize {
    size_of::<Waiting>() + payload.map_or(0, held)
}

/// Estimates the size of a term in bytes, in memory or encoded.
pub(crate) fn held(term: &Term) -> usize {
    let mut total = size_of::<Term>();
    // Only nested terms are pushed, so the common case of a flat message does not allocate.
    let mut rest: Vec<&Term> = Vec::new();
    let mut next = Some(term);
    while let Some(term) = next {
        let mut inner = |term| match own_bytes(term) {
            Some(bytes) => total += size_of::<Term>() + bytes,
            None => {
                total += size_of::<Term>();
                rest.push(term);
            }
        };
        match term {
            Term::Tuple(elements) | Term::List(elements) => elements.iter().for_each(inner),
            Term::Improper(list) => {
                list.elements.iter().for_each(&mut inner);
                inner(&list.tail);
            }
            Term::Map(map) => {
                for (key, value) in map.iter() {
                    inner(key);
                    inner(value);
                }
            }
            Term::Fun(fun) => fun.free.iter().for_each(inner),
            flat => total += own_bytes(flat).unwrap_or(0),
        }
        next = rest.pop();
    }
    total
}

/// The heap size of a leaf term, or `None` if it contains other terms.
fn own_bytes(term: &Term) -> Option<usize> {
    match term {
        Term::Binary(binary) => Some(binary.len()),
        Term::BitString(bits) => Some(bits.bytes.len()),
        Term::Big(big) => Some(big.bits() as usize / 8),
        Term::Opaque(opaque) => Some(opaque.bytes().len()),
        Term::Tuple(_) | Term::List(_) | Term::Improper(_) | Term::Map(_) | Term::Fun(_) => None,
        _ => Some(0),
    }
}
