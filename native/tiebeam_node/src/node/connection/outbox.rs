//! The messages that a connection has to write: a buffer for small ones, and a lane for each large one.

use std::collections::VecDeque;

use tiebeam_wire::control::Control;
use tiebeam_wire::flags::Flags;
use tiebeam_wire::frame::{Encoded, FrameEncoder, LargeMessage};
use tiebeam_wire::{Pid, Term};

use super::write_stream::WriteStream;
use super::{Refused, Rejected, Urgency};
use crate::node::process::bad_reply;

/// The large messages that may be under way at once. The send queue bounds the size of each; this count bounds the work of
/// taking turns. Large exit reasons may exceed it: they must not be lost, and the queue bounds them too.
const LANES_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Outbox {
    encoder: FrameEncoder,
    pub(super) buffer: Vec<u8>,
    /// Bytes taken out of the buffer and not written yet.
    pub(super) in_flight: usize,
    lanes: VecDeque<Lane>,
    /// The bytes that wait in lanes.
    waiting: usize,
    pub(super) closed: bool,
    /// `None` while somebody writes.
    pub(super) line: Option<WriteStream>,
    /// Whether the writer has ended, and the line with it.
    ended: bool,
    /// Whether there are bytes to write at once. Whoever writes, or was woken to write, takes them too.
    pub(super) urgent: bool,
    /// Whether the writer will soon write what is there, urgent or not.
    pub(super) lingers: bool,
    /// The number of bytes that had come from the peer at the last message.
    heard: u64,
    /// The number of messages since something came from the peer.
    row: usize,
    /// The messages that were taken, and could not be encoded when their turn came.
    pub(super) refused: Vec<Rejected>,
}

/// What the writer of a connection does next.
#[derive(Debug)]
pub(super) enum Step {
    /// Writes.
    Write(WriteStream),
    /// Waits a moment for company to the signals that are there.
    Linger,
    /// Waits until it is woken.
    Wait,
    /// Closes the stream: the connection has ended, and all is written.
    End(WriteStream),
}

/// A large message under way, and the messages that its sender sent after it.
#[derive(Debug)]
struct Lane {
    from: Option<Pid>,
    large: LargeMessage,
    then: VecDeque<Waiting>,
}

/// A message that waits behind a large one of its sender. It is encoded only when its turn comes, with the atom cache of that
/// moment.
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
            line: None,
            ended: false,
            urgent: false,
            lingers: false,
            heard: 0,
            row: 0,
            refused: Vec::new(),
        }
    }

    /// Takes the line to write the bytes that are urgent, and all others with them. `None` if there are none, or somebody else writes.
    pub(super) fn load(&mut self) -> Option<WriteStream> {
        if !self.urgent {
            return None;
        }
        let mut line = self.line.take()?;
        if line.is_done() {
            let chunk = line.next_chunk();
            std::mem::swap(&mut self.buffer, chunk);
            self.turn(chunk);
            self.in_flight = chunk.len();
            self.urgent = !self.lanes.is_empty();
        }
        Some(line)
    }

    /// Takes back the line after a write. Returns the number of bytes that were written, once all of them are.
    pub(super) fn put_back(&mut self, line: WriteStream) -> usize {
        let is_done = line.is_done();
        self.line = (!self.ended).then_some(line);
        if is_done {
            std::mem::take(&mut self.in_flight)
        } else {
            self.urgent = true;
            0
        }
    }

    /// Drops the line, which closes the stream; a sender that writes just now drops it afterwards.
    pub(super) fn end(&mut self) {
        self.ended = true;
        self.line = None;
    }

    /// What the writer does next.
    pub(super) fn step(&mut self) -> Step {
        if let Some(line) = self.load() {
            return Step::Write(line);
        }
        if self.closed
            && !self.urgent
            && let Some(line) = self.line.take()
        {
            return Step::End(line);
        }
        if self.lingers {
            Step::Linger
        } else {
            Step::Wait
        }
    }

    /// The time is over in which signals that are not urgent waited for others.
    pub(super) fn lingered(&mut self) {
        self.lingers = false;
        self.urgent |= !self.buffer.is_empty();
    }

    /// Notes an urgent message. Returns whether this node and the peer send by turns, one message each; `heard` is the number of bytes
    /// that have come from the peer.
    pub(super) fn takes_turns(&mut self, heard: u64) -> bool {
        if heard == self.heard {
            self.row += 1;
            return false;
        }
        self.heard = heard;
        std::mem::replace(&mut self.row, 1) <= 1
    }

    /// The number of bytes that a sender would write by itself; `None` if large messages are under way.
    pub(super) fn small(&self) -> Option<usize> {
        self.lanes.is_empty().then_some(self.buffer.len())
    }

    pub(super) fn queued(&self) -> usize {
        self.buffer.len() + self.in_flight + self.waiting
    }

    /// The number of bytes that count against the limits. The largest message under way does not: it would shut out all others
    /// until it is written. As a mailbox, a connection takes one message of any size.
    pub(super) fn counted(&self) -> usize {
        let largest = self.lanes.iter().map(|lane| lane.large.remaining()).max();
        self.queued().saturating_sub(largest.unwrap_or(0))
    }

    /// The number of bytes that would go before a small message of a process without a lane.
    pub(super) fn ahead(&self) -> usize {
        self.buffer.len() + self.in_flight
    }

    /// Whether large messages that waited may go. They leave most lanes for those that do not wait.
    pub(super) fn has_free_lanes(&self) -> bool {
        self.lanes.len() < LANES_MAX / 16
    }

    /// Whether a large message of this process is under way.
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
                lane.then.push_back(Waiting {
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
                    then: VecDeque::new(),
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
        let more = lane.large.next_fragment(out);
        self.waiting = self
            .waiting
            .saturating_sub(before.saturating_sub(lane.large.remaining()));
        if more {
            self.lanes.push_back(lane);
            return;
        }
        // The large message is out. The later messages of its sender follow, up to the next large one.
        while let Some(Waiting {
            control,
            payload,
            weight,
        }) = lane.then.pop_front()
        {
            self.waiting = self.waiting.saturating_sub(weight);
            match encode(&mut self.encoder, &control, payload.as_ref(), out) {
                Ok(Encoded::Whole) => {}
                Ok(Encoded::Large(large)) => {
                    self.waiting += large.remaining();
                    self.lanes.push_back(Lane {
                        from: lane.from,
                        large,
                        then: lane.then,
                    });
                    break;
                }
                Err(refused) => {
                    self.tell_caller(&control, payload.as_ref(), &refused, out);
                    self.refused.push(Rejected { control, refused });
                }
            }
        }
    }

    /// Answers a caller whose reply cannot be encoded: it would wait in vain, and the server believes that the reply was sent.
    fn tell_caller(
        &mut self,
        control: &Control,
        payload: Option<&Term>,
        refused: &Refused,
        out: &mut Vec<u8>,
    ) {
        if let (Control::AliasSend { .. }, Some(Term::Tuple(reply))) = (control, payload)
            && let [tag @ Term::Improper(_), _] = reply.as_slice()
            && let Refused::Encode(why) = refused
        {
            let told = Term::tuple([tag.clone(), bad_reply(why)]);
            let _ = self.encoder.encode(control, Some(&told), out);
        }
    }
}

/// Encodes a message. The end of a process is told even if its reason cannot be encoded: links and monitors wait for it.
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

/// Estimates how many bytes a message takes while it waits to be sent.
pub(crate) fn weight(payload: Option<&Term>) -> usize {
    size_of::<Waiting>() + payload.map_or(0, held)
}

/// Estimates how many bytes a term takes, in memory or encoded.
pub(crate) fn held(term: &Term) -> usize {
    let mut total = size_of::<Term>();
    // Only nested terms are kept here, so weighing a flat message, as most are, allocates no memory.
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

/// The bytes that a term has beside itself, or `None` if it contains other terms.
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
