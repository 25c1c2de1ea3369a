//! Rewrites the result of `term_to_binary/2` in the form of `Tiebeam.StateMachine.Encoding`: strings
//! become lists, and the entries of maps are sorted by their encoded keys.
//!
//! The term is cut into a linked list of pieces, one per key and value, and sorting only changes
//! the links. So however deep maps are nested, their values are not copied again.

use std::borrow::Cow;

/// Returns the canonical form, or the offset of the first term that is not plain data.
pub(super) fn rewrite(input: &[u8]) -> Result<Vec<u8>, usize> {
    let mut output = Pieces::new(input.len());
    let mut maps: Vec<OpenMap> = Vec::new();
    // The first pieces of the keys and values of all open maps.
    let mut firsts = Vec::new();
    // The terms left in the current key or value, or in the whole input.
    let mut terms = 1;
    let mut at = 1;
    loop {
        while terms > 0 {
            let rest = input.get(at..).ok_or(at)?;
            let (length, children) = header(rest).ok_or(at)?;
            let header = rest.get(..length).ok_or(at)?;
            output.push(header);
            (at, terms) = (at + length, terms - 1);
            if header[0] == MAP && children > 0 {
                maps.push(OpenMap {
                    start: firsts.len(),
                    children,
                    outer_terms: std::mem::take(&mut terms),
                });
            } else {
                terms += children;
            }
        }
        let Some(map) = maps.last() else {
            let end = output.cut();
            return Ok(output.read(0, end).into_owned());
        };
        firsts.push(output.cut());
        if firsts.len() - map.start <= map.children {
            terms = 1;
        } else {
            output.sort(&firsts[map.start..]);
            firsts.truncate(map.start);
            terms = map.outer_terms;
            maps.pop();
        }
    }
}

const SMALL_INTEGER: u8 = 97;
const NIL: u8 = 106;
const STRING: u8 = 107;
const LIST: u8 = 108;
const MAP: u8 = 116;

struct OpenMap {
    /// Index of its first key in `firsts`.
    start: usize,
    /// Number of keys and values.
    children: usize,
    /// The terms that follow it in the enclosing key or value.
    outer_terms: usize,
}

/// Returns the length of a term without the terms that it contains, and the number of those.
fn header(term: &[u8]) -> Option<(usize, usize)> {
    let number = |width: usize| {
        let digits = term.get(1..=width)?.iter();
        Some(digits.fold(0, |sum, &digit| (sum << 8) | usize::from(digit)))
    };
    let node = |at: usize| match *term.get(at..)? {
        [119, length, ..] => Some(at + 2 + usize::from(length)),
        [118, high, low, ..] => Some(at + 3 + usize::from(u16::from_be_bytes([high, low]))),
        _ => None,
    };
    Some(match *term.first()? {
        NIL => (1, 0),
        SMALL_INTEGER => (2, 0),
        98 => (5, 0),                             // INTEGER_EXT
        70 => (9, 0),                             // NEW_FLOAT_EXT
        110 => (3 + number(1)?, 0),               // SMALL_BIG_EXT
        111 | 77 => (6 + number(4)?, 0),          // LARGE_BIG_EXT, BIT_BINARY_EXT
        119 => (2 + number(1)?, 0),               // SMALL_ATOM_UTF8_EXT
        118 | STRING => (3 + number(2)?, 0),      // ATOM_UTF8_EXT
        109 => (5 + number(4)?, 0),               // BINARY_EXT
        88 => (node(1)? + 12, 0),                 // NEW_PID_EXT
        90 => (node(3)? + 4 + 4 * number(2)?, 0), // NEWER_REFERENCE_EXT
        104 => (2, number(1)?),                   // SMALL_TUPLE_EXT
        105 => (5, number(4)?),                   // LARGE_TUPLE_EXT
        LIST => (5, number(4)? + 1),
        MAP => (5, 2 * number(4)?),
        _ => return None,
    })
}

struct Pieces {
    /// In the order of the input.
    bytes: Vec<u8>,
    pieces: Vec<Piece>,
}

/// A piece ends where the following one in `Pieces::pieces` starts.
struct Piece {
    start: usize,
    /// Its successor in the output.
    next: usize,
}

impl Pieces {
    fn new(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.push(131);
        let pieces = vec![Piece { start: 0, next: 1 }];
        Self { bytes, pieces }
    }

    fn push(&mut self, header: &[u8]) {
        if let [STRING, high, low, text @ ..] = header {
            self.bytes.extend([LIST, 0, 0, *high, *low]);
            let elements = text.iter().flat_map(|&byte| [SMALL_INTEGER, byte]);
            self.bytes.extend(elements.chain([NIL]));
        } else {
            self.bytes.extend_from_slice(header);
        }
    }

    /// Starts a piece, and returns its index.
    fn cut(&mut self) -> usize {
        let index = self.pieces.len();
        let (start, next) = (self.bytes.len(), index + 1);
        self.pieces.push(Piece { start, next });
        index
    }

    /// Follows the links from the piece `first` up to, and without, `end`.
    fn read(&self, first: usize, end: usize) -> Cow<'_, [u8]> {
        let piece = |at: usize| &self.bytes[self.pieces[at].start..self.pieces[at + 1].start];
        if first + 1 == end {
            return Cow::Borrowed(piece(first));
        }
        let mut bytes = Vec::with_capacity(self.pieces[end].start - self.pieces[first].start);
        let mut at = first;
        while at != end {
            bytes.extend_from_slice(piece(at));
            at = self.pieces[at].next;
        }
        Cow::Owned(bytes)
    }

    /// Sorts a map. `firsts` has the first piece of each key and value, and the piece after the map.
    fn sort(&mut self, firsts: &[usize]) {
        let entry = |at: usize| (self.read(firsts[at], firsts[at + 1]), at);
        let mut entries: Vec<_> = (0..firsts.len() - 1).step_by(2).map(entry).collect();
        entries.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        let order: Vec<usize> = entries.into_iter().map(|(_, at)| at).collect();
        let mut last = firsts[0] - 1;
        for at in order {
            self.pieces[last].next = firsts[at];
            last = firsts[at + 2] - 1;
        }
        self.pieces[last].next = firsts[firsts.len() - 1];
    }
}
