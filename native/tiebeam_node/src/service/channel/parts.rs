//! Reads the frames of the channel. Large ones cross it in parts, so that other frames can pass
//! between them. `Tiebeam.RustService.Channel.Uploads` is the other side.
//!
//! The parts of a call concatenate to one whole frame, whose header is in the first. Any other
//! frame of that call, such as a cancellation, discards an incomplete one.

use std::io::{self, ErrorKind, Read};

use foldhash::HashMap;

use super::frame::{Frame, HEADER, Header, Kind};

/// Maximum size of a part in bytes, and of a frame that is sent whole.
pub(crate) const MAX_PART: usize = 256 << 10;

/// Maximum size of an incoming term: a request of 256 MiB.
const MAX_TERM: usize = 256 << 20;

/// Maximum allocation for a term before its bytes have arrived.
const MAX_RESERVED: usize = 16 << 20;

pub(crate) trait Source: Read + Sized {
    /// Appends `size` bytes, or fewer at the end of the input. Returns their number.
    fn append(&mut self, size: usize, out: &mut Vec<u8>) -> io::Result<usize> {
        self.take(size as u64).read_to_end(out)
    }
}

#[derive(Default)]
pub(crate) struct Frames {
    /// The size of the rest of the current packet.
    unread: usize,
    /// The frames that lack parts, by call.
    incomplete: HashMap<i64, (Header, Vec<u8>)>,
}

impl Frames {
    pub(crate) fn is_within_packet(&self) -> bool {
        self.unread > 0
    }

    /// Reads a frame. Returns `None` for an empty packet, and for a part that is not the last.
    pub(crate) fn read(&mut self, input: &mut impl Source) -> io::Result<Option<Frame>> {
        if self.unread == 0 {
            let mut size = [0; 4];
            input.read_exact(&mut size)?;
            self.unread = u32::from_be_bytes(size) as usize;
            if self.unread == 0 {
                return Ok(None);
            }
        }
        let outer = Header::read(input)?;
        self.unread = subtract(subtract(self.unread, HEADER)?, outer.size)?;
        let (size, (header, mut term)) = match (outer.kind, self.incomplete.remove(&outer.call)) {
            (Kind::Part, Some(frame)) => (outer.size, frame),
            (Kind::Part, None) => (subtract(outer.size, HEADER)?, begin(Header::read(input)?)?),
            _ => (outer.size, begin(outer)?),
        };
        let missing = subtract(header.size - term.len(), size)?;
        if input.append(size, &mut term)? < size {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if missing > 0 {
            self.incomplete.insert(outer.call, (header, term));
            return Ok(None);
        }
        Ok(Some(Frame {
            kind: header.kind,
            call: header.call,
            reports_start: header.reports_start,
            rows: header.rows,
            term: term.into(),
        }))
    }
}

fn begin(header: Header) -> io::Result<(Header, Vec<u8>)> {
    subtract(MAX_TERM, header.size)?;
    Ok((header, Vec::with_capacity(header.size.min(MAX_RESERVED))))
}

fn subtract(room: usize, size: usize) -> io::Result<usize> {
    room.checked_sub(size)
        .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "oversized frame"))
}

#[cfg(test)]
pub(crate) mod tests {
    use tiebeam_wire::decode::decode;

    use super::*;
    use crate::service::channel::frame::{Packet, part_header};
    use crate::term::Term;

    impl Source for &[u8] {}

    pub(crate) fn read(mut input: &[u8]) -> io::Result<Vec<(Kind, i64, Option<Term>)>> {
        let (mut frames, mut all) = (Frames::default(), Vec::new());
        while !input.is_empty() || frames.is_within_packet() {
            let frame = frames.read(&mut input)?;
            all.extend(frame.map(|it| (it.kind, it.call, decode(&it.term).ok())));
        }
        Ok(all)
    }

    fn split(call: i64, size: usize) -> Vec<Vec<u8>> {
        let packet = Packet::of(Kind::Request, call, &"x".repeat(40).into()).unwrap();
        let part = |bytes: &[u8]| [&part_header(call, bytes.len()), bytes].concat();
        packet.frames().chunks(size).map(part).collect()
    }

    #[test]
    fn interleaved_parts_are_joined() {
        for size in HEADER..64 {
            let packets = split(1, size).into_iter().zip(split(2, size));
            let input: Vec<_> = packets.flat_map(<[_; 2]>::from).flatten().collect();
            let expected = [1, 2].map(|call| (Kind::Request, call, Some("x".repeat(40).into())));
            assert_eq!(read(&input).unwrap(), expected);
        }
    }

    #[test]
    fn whole_frame_discards_parts() {
        let (mut frames, cancel) = (Frames::default(), Packet::of(Kind::Call, 1, &1.into()));
        assert!(frames.read(&mut &split(1, 14)[0][..]).unwrap().is_none());
        assert!(frames.read(&mut cancel.unwrap().bytes()).unwrap().is_some());
        assert!(frames.incomplete.is_empty());
    }

    #[test]
    fn oversized_frame_is_error() {
        assert!(read(&[&part_header(1, HEADER)[..], &[255; HEADER]].concat()).is_err());
        assert!(read(&[&split(1, 14)[0][..], &split(1, 64)[0]].concat()).is_err());
    }
}
