//! The atom cache, which encodes a connection's recurring atoms as slot numbers.
//!
//! ```text
//! header = nrefs:8 [ flags:(nrefs / 2 + 1) bytes, reference * nrefs ]
//! flags  = one nibble per reference, low half first: new:1 segment:3;
//!          the nibble after the last reference: 0:3 long_atoms:1
//! reference = new:    slot:8 length:8 (16 if long_atoms) text
//!             cached: slot:8
//! ```
//!
//! Each direction of a connection has 2048 slots, in 8 segments of 256. The sender assigns them and
//! the receiver mirrors them. In a packet's terms, tag 82 and an index select a reference in its
//! header.
//!
//! Source: OTP manual, ERTS, *External Term Format*, "Distribution Header".

use crate::atom::{Atom, CHARACTERS_MAX};
use crate::decode::tag;
use crate::encode::{AtomWriter, InlineAtoms};
use crate::error::DecodeErrorKind;
use crate::frame::{Fault, FrameErrorKind};

/// Number of segments per direction, each with up to 256 slots.
const SEGMENTS: usize = 8;

/// Maximum number of references in a header, whose count is one byte.
const REFERENCES_MAX: usize = 255;

/// First slot of the segment reserved for large messages. See [`SenderCache::detach`].
const LARGE: usize = 7 * 256;

/// Initial number of sender slots. Doubles up to [`LARGE`].
const FIRST: usize = LARGE / 32;

const NEW: u8 = 8;
const LONG_ATOMS: u8 = 1;

/// Atoms cached by the peer for incoming packets.
#[derive(Debug)]
pub(crate) struct ReceiverCache {
    /// Segments only extend to their last used slot, because a large mesh has hundreds of caches
    /// with a few atoms each.
    segments: [Vec<Option<Atom>>; SEGMENTS],
}

impl ReceiverCache {
    pub(crate) fn new() -> Self {
        Self {
            segments: Default::default(),
        }
    }

    /// Reads the header at offset `at` into `atoms`, and returns the offset after it.
    ///
    /// Must be called for every packet in arrival order, even if its terms are discarded.
    pub(crate) fn read(
        &mut self,
        packet: &[u8],
        at: usize,
        atoms: &mut Vec<Atom>,
    ) -> Result<usize, Fault> {
        atoms.clear();
        let mut header = Cursor { packet, at };
        let count = usize::from(header.byte()?);
        if count == 0 {
            return Ok(header.at);
        }
        let flags = header.take(count / 2 + 1)?;
        let nibble = |index: usize| flags[index / 2] >> (4 * (index % 2)) & 0xf;
        let long_atoms = nibble(count) & LONG_ATOMS != 0;
        for index in 0..count {
            let nibble = nibble(index);
            let start = header.at;
            let (segment, slot) = (usize::from(nibble & 7), usize::from(header.byte()?));
            let slots = &mut self.segments[segment];
            if nibble & NEW == 0 {
                match slots.get(slot) {
                    Some(Some(atom)) => atoms.push(atom.clone()),
                    _ => {
                        let slot = segment << 8 | slot;
                        return Err(Fault::new(FrameErrorKind::EmptySlot { slot }, start));
                    }
                }
            } else {
                let len = if long_atoms {
                    usize::from(header.byte()?) << 8 | usize::from(header.byte()?)
                } else {
                    usize::from(header.byte()?)
                };
                let text = header.take(len)?;
                let atom = Atom::from_utf8(text).ok_or_else(|| {
                    Fault::new(FrameErrorKind::Term(DecodeErrorKind::Atom), start)
                })?;
                if slots.len() <= slot {
                    slots.resize(slot + 1, None);
                }
                slots[slot] = Some(atom.clone());
                atoms.push(atom);
            }
        }
        Ok(header.at)
    }
}

struct Cursor<'a> {
    packet: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], Fault> {
        match self.packet.get(self.at..).and_then(|rest| rest.get(..len)) {
            Some(slice) => {
                self.at += len;
                Ok(slice)
            }
            None => Err(Fault::new(
                FrameErrorKind::Term(DecodeErrorKind::Truncated),
                self.packet.len(),
            )),
        }
    }

    fn byte(&mut self) -> Result<u8, Fault> {
        self.take(1).map(|slice| slice[0])
    }
}

/// Atoms cached for outgoing packets, and the references of the current packet.
///
/// A packet's terms are written first, with this cache as their [`AtomWriter`]. The header is
/// written last and updates the slots, so abandoning a packet before then has no effect.
///
/// Colliding atoms would keep evicting each other, so the slot count doubles after a packet with a
/// collision. A connection with few atoms uses little memory.
#[derive(Debug)]
pub(crate) struct SenderCache {
    slots: Vec<Option<Atom>>,
    marks: Vec<Mark>,
    /// Whether a collision occurred since the last resize.
    had_collision: bool,
    /// Wrapping sequence number of the current packet.
    packet: u32,
    references: Vec<(usize, Atom)>,
}

/// The packet and reference that last used a slot.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    packet: u32,
    index: u8,
}

impl SenderCache {
    pub(crate) fn new() -> Self {
        Self {
            slots: vec![None; FIRST],
            marks: vec![Mark::default(); FIRST],
            had_collision: false,
            packet: 0,
            references: Vec::new(),
        }
    }

    /// Starts a packet, clearing the previous packet's references.
    pub(crate) fn begin(&mut self) {
        self.references.clear();
        if self.had_collision && self.slots.len() < LARGE {
            self.grow();
        }
        self.packet = self.packet.wrapping_add(1);
        if self.packet == 0 {
            self.marks.fill(Mark::default());
            self.packet = 1;
        }
    }

    /// Doubles the slot count. This remaps all atoms, so each is sent to the peer again.
    fn grow(&mut self) {
        let slots = 2 * self.slots.len();
        self.slots = vec![None; slots];
        self.marks = vec![Mark::default(); slots];
        self.had_collision = false;
    }

    /// Appends the current packet's header. The packet must then be sent, and before any packet
    /// started later.
    pub(crate) fn write_header(&mut self, out: &mut Vec<u8>) {
        let (slots, had_collision) = (&mut self.slots, &mut self.had_collision);
        write_header(&self.references, out, |slot, atom| {
            let new = slots[slot].as_ref() != Some(atom);
            if new {
                *had_collision |= slots[slot].replace(atom.clone()).is_some();
            }
            new
        });
    }

    /// Appends a self-contained header for the current packet, which may be sent at any later time.
    ///
    /// All its atoms are marked new and stored in a segment that other packets never reference. The
    /// header therefore neither depends on earlier packets nor affects later ones.
    pub(crate) fn detach(&mut self, out: &mut Vec<u8>) {
        for (index, (slot, _)) in self.references.iter_mut().enumerate() {
            *slot = LARGE + index;
        }
        write_header(&self.references, out, |_, _| true);
    }
}

/// Appends a header. Calls `is_new` once per reference, in order.
fn write_header(
    references: &[(usize, Atom)],
    out: &mut Vec<u8>,
    mut is_new: impl FnMut(usize, &Atom) -> bool,
) {
    let count = references.len();
    out.push(count as u8);
    if count == 0 {
        return;
    }
    let mut flags = [0u8; REFERENCES_MAX / 2 + 1];
    let mut long_atoms = false;
    for (index, (slot, atom)) in references.iter().enumerate() {
        let mut nibble = (slot >> 8) as u8;
        if is_new(*slot, atom) {
            nibble |= NEW;
            long_atoms |= atom.as_str().len() > usize::from(u8::MAX);
        }
        flags[index / 2] |= nibble << (4 * (index % 2));
    }
    if long_atoms {
        flags[count / 2] |= LONG_ATOMS << (4 * (count % 2));
    }
    out.extend_from_slice(&flags[..count / 2 + 1]);
    for (index, (slot, atom)) in references.iter().enumerate() {
        out.push(*slot as u8);
        if flags[index / 2] >> (4 * (index % 2)) & NEW != 0 {
            let text = atom.as_str().as_bytes();
            // At most 1,020 bytes: four for each character.
            const { assert!(CHARACTERS_MAX * 4 <= u16::MAX as usize) };
            if long_atoms {
                out.extend_from_slice(&(text.len() as u16).to_be_bytes());
            } else {
                out.push(text.len() as u8);
            }
            out.extend_from_slice(text);
        }
    }
}

/// Maps an atom to a slot by hashing the address of its text, which equal interned atoms share.
/// This avoids reading the text. Equal atoms beyond the intern limit have different addresses, so
/// they share a slot only by chance and are sent as new.
fn slot_of(atom: &Atom, slots: usize) -> usize {
    let address = atom.as_str().as_ptr() as u64;
    let mixed = address.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    ((mixed * slots as u64) >> 32) as usize
}

impl AtomWriter for SenderCache {
    fn write(&mut self, atom: &Atom, out: &mut Vec<u8>) {
        let slot = slot_of(atom, self.slots.len());
        let mark = self.marks[slot];
        let index = if mark.packet == self.packet {
            // On a collision within a packet, the first atom keeps the slot.
            if self.references[usize::from(mark.index)].1 != *atom {
                self.had_collision = true;
                return InlineAtoms.write(atom, out);
            }
            mark.index
        } else {
            if self.references.len() == REFERENCES_MAX {
                return InlineAtoms.write(atom, out);
            }
            let index = self.references.len() as u8;
            self.references.push((slot, atom.clone()));
            self.marks[slot] = Mark {
                packet: self.packet,
                index,
            };
            index
        };
        out.extend_from_slice(&[tag::ATOM_CACHE_REF, index]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn atom(text: &str) -> Atom {
        Atom::new(text).unwrap()
    }

    /// A fully grown cache, in which collisions are rare.
    fn grown() -> SenderCache {
        let mut cache = SenderCache::new();
        while cache.slots.len() < LARGE {
            cache.grow();
        }
        cache
    }

    /// Writes atoms as one packet; returns its header and terms.
    fn packet(cache: &mut SenderCache, atoms: &[Atom]) -> (Vec<u8>, Vec<u8>) {
        let (mut header, mut terms) = (Vec::new(), Vec::new());
        cache.begin();
        for atom in atoms {
            cache.write(atom, &mut terms);
        }
        cache.write_header(&mut header);
        (header, terms)
    }

    /// Resolves the terms of [`packet`].
    fn resolve(atoms: &[Atom], terms: &[u8]) -> Vec<Atom> {
        let bytes = bytes::Bytes::copy_from_slice(terms);
        let limits = crate::decode::Limits::default();
        let mut decoder = crate::decode::Decoder::new(&bytes, 0, &limits).with_atoms(atoms);
        let mut resolved = Vec::new();
        while decoder.remaining() > 0 {
            resolved.push(decoder.atom().unwrap());
        }
        resolved
    }

    fn receive(cache: &mut ReceiverCache, header: &[u8]) -> Vec<Atom> {
        let mut atoms = Vec::new();
        assert_eq!(cache.read(header, 0, &mut atoms).unwrap(), header.len());
        atoms
    }

    /// Two atoms that collide at every cache size.
    fn colliding() -> (Atom, Atom) {
        let mut seen = std::collections::HashMap::new();
        (0..)
            .find_map(|n| {
                let atom = atom(&format!("colliding_{n}"));
                let other = seen.insert(slot_of(&atom, LARGE), atom.clone())?;
                Some((other, atom))
            })
            .unwrap()
    }

    #[test]
    fn atom_is_defined_once() {
        let mut cache = grown();
        let atoms = [atom("one"), atom("two"), atom("one")];
        let (header, terms) = packet(&mut cache, &atoms);
        assert_eq!(terms, [82, 0, 82, 1, 82, 0]);
        let (one, two) = (slot_of(&atoms[0], LARGE), slot_of(&atoms[1], LARGE));
        let nibbles = (8 | (one >> 8) as u8) | (8 | (two >> 8) as u8) << 4;
        let expected = [
            &[2, nibbles, 0, one as u8, 3][..],
            b"one",
            &[two as u8, 3],
            b"two",
        ];
        assert_eq!(header, expected.concat());
        let (header, _) = packet(&mut cache, &atoms);
        assert_eq!(header, [2, nibbles & 0x77, 0, one as u8, two as u8]);
        assert_eq!(packet(&mut cache, &[]), (vec![0], vec![]));
    }

    #[test]
    fn long_atom_widens_all_length_fields() {
        let mut cache = grown();
        let atoms = [atom("short"), atom(&"\u{1f600}".repeat(255))];
        let (header, _) = packet(&mut cache, &atoms);
        assert_eq!(header[2], LONG_ATOMS);
        assert_eq!(header[4..6], [0, 5]);
        assert_eq!(header.len(), 3 + 1 + 2 + 5 + 1 + 2 + 1020);
        assert_eq!(receive(&mut ReceiverCache::new(), &header), atoms);
        // A cached atom has no length field, so it does not set the long-atoms flag.
        let (header, _) = packet(&mut cache, &[atoms[1].clone(), atom("other")]);
        assert_eq!(header[2], 0);
    }

    #[test]
    fn slot_collision_inlines_second_atom() {
        let (mut sender, mut receiver) = (SenderCache::new(), ReceiverCache::new());
        let (a, b) = colliding();
        for atoms in [
            [a.clone(), b.clone(), a.clone()],
            [b.clone(), a.clone(), b.clone()],
        ] {
            let (header, terms) = packet(&mut sender, &atoms);
            assert_eq!(header[0], 1);
            assert!(terms.starts_with(&[82, 0, tag::SMALL_ATOM_UTF8]));
            let defined = receive(&mut receiver, &header);
            assert_eq!(resolve(&defined, &terms), atoms);
        }
    }

    #[test]
    fn slots_grow_with_atoms() {
        let (mut sender, mut receiver) = (SenderCache::new(), ReceiverCache::new());
        let atoms: Vec<Atom> = (0..1600).map(|n| atom(&format!("of_1600_{n}"))).collect();
        for _ in 0..10 {
            let (header, _) = packet(&mut sender, &atoms[..1]);
            receive(&mut receiver, &header);
        }
        assert_eq!(sender.slots.len(), FIRST);
        // Collisions are random, but every round has some, so the cache doubles at least once.
        let rounds = (LARGE / FIRST).ilog2() as usize + 1;
        for atoms in std::iter::repeat_n(atoms.chunks(200), rounds).flatten() {
            let (header, terms) = packet(&mut sender, atoms);
            let defined = receive(&mut receiver, &header);
            assert_eq!(resolve(&defined, &terms), atoms);
        }
        assert_eq!(sender.slots.len(), LARGE);
    }

    #[test]
    fn atoms_beyond_header_limit_are_inlined() {
        let (mut sender, mut receiver) = (grown(), ReceiverCache::new());
        let atoms: Vec<Atom> = (0..600).map(|n| atom(&format!("of_600_{n}"))).collect();
        let (header, terms) = packet(&mut sender, &atoms);
        assert_eq!(header[0], 255);
        let defined = receive(&mut receiver, &header);
        assert_eq!(resolve(&defined, &terms), atoms);
    }

    #[test]
    fn abandoned_packet_defines_no_atoms() {
        let mut cache = SenderCache::new();
        let atoms = [atom("given_up")];
        cache.begin();
        cache.write(&atoms[0], &mut Vec::new());
        let (header, _) = packet(&mut cache, &atoms);
        assert_eq!(receive(&mut ReceiverCache::new(), &header), atoms);
    }

    #[test]
    fn detached_header_is_order_independent() {
        let atoms: Vec<Atom> = (0..300).map(|n| atom(&format!("of_300_{n}"))).collect();
        // The detached header arrives late, early and twice: neither its meaning nor that of later
        // headers changes.
        for position in 0..3 {
            let (mut sender, mut receiver) = (SenderCache::new(), ReceiverCache::new());
            let (mut detached, mut terms) = (Vec::new(), Vec::new());
            sender.begin();
            for atom in &atoms {
                sender.write(atom, &mut terms);
            }
            sender.detach(&mut detached);
            let others = [&atoms[..200], &atoms[100..], &atoms[50..250]];
            let headers = others.map(|atoms| packet(&mut sender, atoms));
            for (n, (header, other)) in headers.iter().enumerate() {
                if n == position || n == 2 {
                    let defined = receive(&mut receiver, &detached);
                    assert_eq!(resolve(&defined, &terms), atoms);
                }
                let defined = receive(&mut receiver, header);
                assert_eq!(resolve(&defined, other), others[n]);
            }
        }
    }

    #[test]
    fn packet_counter_wraps() {
        let mut cache = SenderCache::new();
        let atoms = [atom("first"), atom("second")];
        packet(&mut cache, &atoms);
        assert_eq!(cache.packet, 1);
        cache.packet = u32::MAX;
        // Stale marks from the first packet must not apply to this one, which has the same number.
        let (header, terms) = packet(&mut cache, &atoms[1..]);
        assert_eq!((cache.packet, header[0]), (1, 1));
        assert_eq!(terms, [82, 0]);
    }

    #[test]
    fn malformed_headers_are_rejected() {
        let new_atom: &[u8] = &[1, 8, 5, 2, b'o', b'k'];
        assert_eq!(
            receive(&mut ReceiverCache::new(), new_atom),
            [Atom::of("ok")]
        );
        let mut atoms = Vec::new();
        for end in 0..new_atom.len() {
            let error = ReceiverCache::new().read(&new_atom[..end], 0, &mut atoms);
            let truncated = FrameErrorKind::Term(DecodeErrorKind::Truncated);
            assert_eq!(error.unwrap_err().kind(), &truncated);
        }
        let too_long = [&[1, 0x18, 5, 1, 0][..], &[b'x'; 256]].concat();
        for invalid in [&[1, 8, 5, 1, 0xff][..], &too_long] {
            let error = ReceiverCache::new().read(invalid, 0, &mut atoms);
            let not_an_atom = FrameErrorKind::Term(DecodeErrorKind::Atom);
            assert_eq!(error.unwrap_err().kind(), &not_an_atom);
        }
        let error = ReceiverCache::new().read(&[1, 7, 255], 0, &mut atoms);
        let empty = FrameErrorKind::EmptySlot { slot: 2047 };
        assert_eq!(error.unwrap_err().kind(), &empty);
    }
}
