//! Copies an encoded term while its atoms change between inline text and cache references.
//!
//! A list of structs repeats a few atoms, with short runs of bytes between them. So each atom is
//! encoded once, and copies have a fixed size, which needs no call to `memcpy`.

use crate::atom::{Atom, cache_slot, digest};
use crate::decode::tag;
use crate::encode::{AtomWriter, InlineAtoms};

/// Size of a fixed copy, in bytes.
const CHUNK: usize = 32;

/// Appends the first `len` bytes of `source`.
#[inline(always)]
pub(crate) fn append_prefix(out: &mut Vec<u8>, source: &[u8], len: usize) {
    match source.first_chunk::<CHUNK>() {
        Some(chunk) if len <= CHUNK && out.capacity() - out.len() >= CHUNK => {
            let end = out.len() + len;
            out.extend_from_slice(chunk);
            out.truncate(end);
        }
        _ => out.extend_from_slice(&source[..len]),
    }
}

/// Writes the atoms of a packet's header inline.
pub(crate) struct Inliner<'a> {
    atoms: &'a [Atom],
    /// The encoding of each atom that fits.
    chunks: Vec<[u8; CHUNK]>,
}

impl<'a> Inliner<'a> {
    pub(crate) fn new(atoms: &'a [Atom]) -> Self {
        let encode = |atom: &Atom| {
            let mut chunk = [0; CHUNK];
            if let Some(text) = chunk.get_mut(2..InlineAtoms::len(atom)) {
                text.copy_from_slice(atom.as_bytes());
                chunk[..2].copy_from_slice(&[tag::SMALL_ATOM_UTF8, atom.len() as u8]);
            }
            chunk
        };
        let chunks = atoms.iter().map(encode).collect();
        Self { atoms, chunks }
    }

    #[inline(always)]
    pub(crate) fn write(&self, index: u8, out: &mut Vec<u8>) {
        let index = usize::from(index);
        match InlineAtoms::len(&self.atoms[index]) {
            len @ ..=CHUNK => append_prefix(out, &self.chunks[index], len),
            _ => InlineAtoms.write(&self.atoms[index], out),
        }
    }
}

/// The cache references of recently written atoms, by their text. They are valid for one packet.
#[derive(Default)]
pub(crate) struct References<'a>([Option<(&'a [u8], u8)>; 32]);

impl<'a> References<'a> {
    /// Returns false, and writes nothing, if the text is not an atom.
    #[inline(always)]
    pub(crate) fn write(
        &mut self,
        text: &'a [u8],
        out: &mut Vec<u8>,
        atoms: &mut impl AtomWriter,
    ) -> bool {
        let index = cache_slot(digest(text), text.len()) % self.0.len();
        let slot = &mut self.0[index];
        if let Some((_, index)) = slot.filter(|(known, _)| *known == text) {
            out.extend_from_slice(&[tag::ATOM_CACHE_REF, index]);
            return true;
        }
        let Some(atom) = Atom::from_utf8(text) else {
            return false;
        };
        let start = out.len();
        atoms.write(&atom, out);
        if let [tag::ATOM_CACHE_REF, index] = out[start..] {
            *slot = Some((text, index));
        }
        true
    }
}
