//! The canonical encoding of names, so that each name has the same bytes on all nodes.
//!
//! A name is a term in the external term format, with the version byte. Names are compared byte
//! for byte, so each term may be written in only one way. Except for maps, ports and `-0.0`, that
//! is how `term_to_binary(Name, [{minor_version, 2}])` of OTP 25 to 29 writes it.
//!
//! | term | must be written as |
//! |---|---|
//! | atom | `SMALL_ATOM_UTF8_EXT` up to 255 bytes, `ATOM_UTF8_EXT` above; at most 255 characters |
//! | binary | `BINARY_EXT` |
//! | bit string | `BIT_BINARY_EXT` with 1 to 7 bits in the last byte, and the other bits zero |
//! | integer | the shortest of `SMALL_INTEGER_EXT`, `INTEGER_EXT`, `SMALL_BIG_EXT` and `LARGE_BIG_EXT` |
//! | float | `NEW_FLOAT_EXT`, finite; `-0.0` as `0.0`, because they are one term before OTP 27 |
//! | tuple | `SMALL_TUPLE_EXT` up to 255 elements, `LARGE_TUPLE_EXT` above |
//! | list | `NIL_EXT`; `STRING_EXT` for a proper list of bytes; else one `LIST_EXT` |
//! | map | `MAP_EXT`, with the entries in ascending order of their encoded keys |
//! | pid, reference | `NEW_PID_EXT`, `NEWER_REFERENCE_EXT` |
//! | port | `NEW_PORT_EXT` for an id of up to 28 bits, `V4_PORT_EXT` above |
//! | `fun M:F/A` | `EXPORT_EXT` |
//!
//! Anonymous functions are refused: their encoding depends on the release and on the process that
//! created them.
//!
//! The first releases accepted only atoms, UTF-8 binaries, integers up to `SMALL_BIG_EXT`, tuples
//! and proper lists, in this same encoding. They replicate other names, but do not look them up.
//!
//! Source: the *External Term Format* chapter of the ERTS user's guide.

use core::fmt;

use super::key::MAX_NAME_BYTES;
use crate::bytes::{DecodeError, Reader};

/// Maximum nesting of tuples, lists and maps in a name. Real names need about three levels.
pub const MAX_NAME_DEPTH: usize = 16;

const VERSION: u8 = 131;
const FLOAT: u8 = 70;
const BIT_BINARY: u8 = 77;
const PID: u8 = 88;
const PORT: u8 = 89;
const REFERENCE: u8 = 90;
const SMALL_INTEGER: u8 = 97;
const INTEGER: u8 = 98;
const SMALL_TUPLE: u8 = 104;
const LARGE_TUPLE: u8 = 105;
const NIL: u8 = 106;
const STRING: u8 = 107;
const LIST: u8 = 108;
const BINARY: u8 = 109;
const SMALL_BIG: u8 = 110;
const LARGE_BIG: u8 = 111;
const EXPORT: u8 = 113;
const MAP: u8 = 116;
const ATOM_UTF8: u8 = 118;
const SMALL_ATOM_UTF8: u8 = 119;
const V4_PORT: u8 = 120;

/// Checks that `bytes` are the canonical encoding of a term that may be a name.
///
/// # Errors
///
/// The bytes are another term, or another encoding: [`NameError`] gives the reason and the offset.
pub fn check(bytes: &[u8]) -> Result<(), NameError> {
    let error = |reason, at| NameError { reason, at };
    if bytes.len() > MAX_NAME_BYTES {
        return Err(error(Reason::Long { bytes: bytes.len() }, MAX_NAME_BYTES));
    }
    match leading(bytes)?.len() {
        end if end < bytes.len() => Err(error(Reason::Trailing, end)),
        _ => Ok(()),
    }
}

/// Returns the name with which `bytes` begin, whatever its length.
pub(crate) fn leading(bytes: &[u8]) -> Result<&[u8], NameError> {
    let mut input = Reader::new(bytes);
    if input.u8()? != VERSION {
        return Err(NameError {
            reason: Reason::Version,
            at: 0,
        });
    }
    let mut checker = Checker { bytes, input };
    checker.term(0)?;
    Ok(&bytes[..checker.input.at()])
}

struct Checker<'a> {
    bytes: &'a [u8],
    input: Reader<'a>,
}

impl Checker<'_> {
    /// Checks the next term, which is inside `depth` containers, and returns its tag.
    fn term(&mut self, depth: usize) -> Result<u8, NameError> {
        let at = self.input.at();
        if depth > MAX_NAME_DEPTH {
            return Err(NameError {
                reason: Reason::Deep,
                at,
            });
        }
        let input = &mut self.input;
        let tag = input.u8()?;
        let canonical = match tag {
            NIL => true,
            SMALL_INTEGER => input.u8().map(|_| true)?,
            INTEGER => !(0..=255).contains(&i32::from_be_bytes(input.array()?)),
            SMALL_BIG => {
                let length = input.u8()?.into();
                self.big(length)?
            }
            LARGE_BIG => {
                let length = input.u32()? as usize;
                self.big(length)? && length > 255
            }
            FLOAT => {
                let float = f64::from_bits(input.u64()?);
                if !float.is_finite() {
                    let reason = Reason::NotFinite;
                    return Err(NameError { reason, at });
                }
                float != 0.0 || float.is_sign_positive()
            }
            SMALL_ATOM_UTF8 | ATOM_UTF8 => self.atom_text(tag, at)?,
            BINARY => {
                let length = input.u32()? as usize;
                input.take(length).map(|_| true)?
            }
            BIT_BINARY => {
                let (length, bits) = (input.u32()? as usize, input.u8()?);
                let last = input.take(length)?.last();
                (1..8).contains(&bits) && last.is_some_and(|last| last << bits == 0)
            }
            STRING => {
                let length = input.u16()?.into();
                !input.take(length)?.is_empty()
            }
            SMALL_TUPLE => {
                let arity = input.u8()?.into();
                self.elements(arity, depth).map(|_| true)?
            }
            LARGE_TUPLE => {
                let arity = input.u32()?;
                self.elements(arity, depth).map(|_| arity > 255)?
            }
            LIST => self.list(depth)?,
            MAP => self.map(depth)?,
            PID | PORT | V4_PORT | REFERENCE => self.identifier(tag)?,
            EXPORT => self.atom()? && self.atom()? && self.input.array::<2>()?[0] == SMALL_INTEGER,
            tag => {
                let reason = Reason::Kind { tag };
                return Err(NameError { reason, at });
            }
        };
        let reason = Reason::NotCanonical;
        canonical.then_some(tag).ok_or(NameError { reason, at })
    }

    /// Checks `count` elements of a container, and returns whether all of them are bytes.
    fn elements(&mut self, count: u32, depth: usize) -> Result<bool, NameError> {
        let mut all_bytes = true;
        for _ in 0..count {
            all_bytes &= self.term(depth + 1)? == SMALL_INTEGER;
        }
        Ok(all_bytes)
    }

    // The methods below read the rest of a term, and return whether it is canonical.

    fn list(&mut self, depth: usize) -> Result<bool, NameError> {
        let length = self.input.u32()?;
        let all_bytes = self.elements(length, depth)?;
        Ok(match self.term(depth + 1)? {
            NIL => !all_bytes,
            LIST | STRING => false,
            _ => length > 0,
        })
    }

    fn map(&mut self, depth: usize) -> Result<bool, NameError> {
        let mut previous: &[u8] = &[];
        for _ in 0..self.input.u32()? {
            let start = self.input.at();
            self.term(depth + 1)?;
            let key = &self.bytes[start..self.input.at()];
            if key <= previous {
                return Ok(false);
            }
            previous = key;
            self.term(depth + 1)?;
        }
        Ok(true)
    }

    fn big(&mut self, length: usize) -> Result<bool, NameError> {
        let sign = self.input.u8()?;
        let digits = self.input.take(length)?;
        let fits_32_bits = match *digits {
            [a, b, c, d] => {
                let magnitude = i64::from(u32::from_le_bytes([a, b, c, d]));
                i32::try_from(if sign == 1 { -magnitude } else { magnitude }).is_ok()
            }
            _ => length < 4,
        };
        Ok(sign <= 1 && !fits_32_bits && digits.last() != Some(&0))
    }

    /// Reads a pid, a port or a reference.
    fn identifier(&mut self, tag: u8) -> Result<bool, NameError> {
        let words = if tag == REFERENCE {
            self.input.u16()?.into()
        } else {
            0
        };
        if !self.atom()? {
            return Ok(false);
        }
        let input = &mut self.input;
        let canonical = match tag {
            PID => input.take(8).map(|_| true)?,
            PORT => input.u32()? < 1 << 28,
            V4_PORT => input.u64()? >= 1 << 28,
            _ => input.take(4 * words).map(|_| (1..=5).contains(&words))?,
        };
        // The creation, which precedes the words of a reference but has the same size.
        input.u32()?;
        Ok(canonical)
    }

    fn atom(&mut self) -> Result<bool, NameError> {
        let at = self.input.at();
        match self.input.u8()? {
            tag @ (SMALL_ATOM_UTF8 | ATOM_UTF8) => self.atom_text(tag, at),
            _ => Ok(false),
        }
    }

    fn atom_text(&mut self, tag: u8, at: usize) -> Result<bool, NameError> {
        let length = match tag {
            ATOM_UTF8 => self.input.u16()?.into(),
            _ => self.input.u8()?.into(),
        };
        let text = core::str::from_utf8(self.input.take(length)?);
        let text = text.map_err(|_| NameError {
            reason: Reason::Utf8,
            at,
        })?;
        if text.chars().count() > 255 {
            return Err(NameError {
                reason: Reason::Atom,
                at,
            });
        }
        Ok((tag == ATOM_UTF8) == (length > 255))
    }
}

/// An invalid name, with the reason and the byte offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameError {
    reason: Reason,
    at: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    Long { bytes: usize },
    Version,
    Short,
    Trailing,
    Deep,
    Kind { tag: u8 },
    Utf8,
    Atom,
    NotFinite,
    NotCanonical,
}

impl NameError {
    /// Byte offset of the rejected term.
    pub fn at(&self) -> usize {
        self.at
    }
}

/// The reader only fails here on truncated input.
impl From<DecodeError> for NameError {
    fn from(error: DecodeError) -> Self {
        Self {
            reason: Reason::Short,
            at: error.at(),
        }
    }
}

impl fmt::Display for NameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.reason {
            Reason::Long { bytes } => write!(
                f,
                "name too long: {bytes} bytes when encoded, the limit is {MAX_NAME_BYTES}"
            ),
            Reason::Version => {
                f.write_str("the name is not in the external term format (version 131)")
            }
            Reason::Short => f.write_str("the name is truncated"),
            Reason::Trailing => f.write_str("the name has trailing bytes"),
            Reason::Deep => write!(f, "the name is nested deeper than {MAX_NAME_DEPTH}"),
            Reason::Kind { tag: 112 | 117 } => {
                f.write_str("a name cannot contain an anonymous function")
            }
            Reason::Kind { tag } => write!(f, "a name cannot contain a term with the tag {tag}"),
            Reason::Utf8 => f.write_str("an atom in the name is not UTF-8"),
            Reason::Atom => f.write_str("an atom in the name has more than 255 characters"),
            Reason::NotFinite => f.write_str("a float in the name is not finite"),
            Reason::NotCanonical => {
                f.write_str("a term in the name is not in its canonical encoding")
            }
        }?;
        write!(f, " (at byte {})", self.at)
    }
}

impl core::error::Error for NameError {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;
    use alloc::string::ToString;

    /// Names as encoded by OTP 25: `[term_to_binary(N, [{minor_version, 2}]) || N <- Names]`.
    const OTP_VECTORS: &[(&str, &[u8])] = &[
        ("foo", &[131, 119, 3, 102, 111, 111]),
        (
            "'Elixir.Foo'",
            &[131, 119, 10, 69, 108, 105, 120, 105, 114, 46, 70, 111, 111],
        ),
        ("''", &[131, 119, 0]),
        (
            "list_to_atom(lists:duplicate(255,$\\x{e9}))",
            &[
                131, 118, 1, 254, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195, 169, 195,
                169,
            ],
        ),
        (
            "<<\"cache\">>",
            &[131, 109, 0, 0, 0, 5, 99, 97, 99, 104, 101],
        ),
        ("<<>>", &[131, 109, 0, 0, 0, 0]),
        ("<<\"\\x{e9}\"/utf8>>", &[131, 109, 0, 0, 0, 2, 195, 169]),
        ("0", &[131, 97, 0]),
        ("255", &[131, 97, 255]),
        ("256", &[131, 98, 0, 0, 1, 0]),
        ("-1", &[131, 98, 255, 255, 255, 255]),
        ("2147483647", &[131, 98, 127, 255, 255, 255]),
        ("2147483648", &[131, 110, 4, 0, 0, 0, 0, 128]),
        ("-2147483648", &[131, 98, 128, 0, 0, 0]),
        ("-2147483649", &[131, 110, 4, 1, 1, 0, 0, 128]),
        ("1 bsl 27", &[131, 98, 8, 0, 0, 0]),
        ("1 bsl 64", &[131, 110, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]),
        ("-(1 bsl 70)", &[131, 110, 9, 1, 0, 0, 0, 0, 0, 0, 0, 0, 64]),
        ("{}", &[131, 104, 0]),
        ("{a,1}", &[131, 104, 2, 119, 1, 97, 97, 1]),
        (
            "{user,<<\"x\">>,{2,3}}",
            &[
                131, 104, 3, 119, 4, 117, 115, 101, 114, 109, 0, 0, 0, 1, 120, 104, 2, 97, 2, 97, 3,
            ],
        ),
        ("[]", &[131, 106]),
        ("\"abc\"", &[131, 107, 0, 3, 97, 98, 99]),
        (
            "[1,2,256]",
            &[131, 108, 0, 0, 0, 3, 97, 1, 97, 2, 98, 0, 0, 1, 0, 106],
        ),
        (
            "[a,b]",
            &[131, 108, 0, 0, 0, 2, 119, 1, 97, 119, 1, 98, 106],
        ),
        (
            "[[1],[2]]",
            &[131, 108, 0, 0, 0, 2, 107, 0, 1, 1, 107, 0, 1, 2, 106],
        ),
        (
            "[<<\"x\">>,[],{}]",
            &[131, 108, 0, 0, 0, 3, 109, 0, 0, 0, 1, 120, 106, 104, 0, 106],
        ),
        ("[1|[2]]", &[131, 107, 0, 2, 1, 2]),
        ("[{1}]", &[131, 108, 0, 0, 0, 1, 104, 1, 97, 1, 106]),
    ];

    #[test]
    fn otp_encoded_names_are_valid() {
        for (term, bytes) in OTP_VECTORS.iter().chain(OTHER_KINDS) {
            assert_eq!(check(bytes), Ok(()), "{term}");
            for cut in 0..bytes.len() {
                assert!(check(&bytes[..cut]).is_err(), "{term} cut at {cut}");
            }
            assert!(
                check(&[*bytes, &[106][..]].concat()).is_err(),
                "{term} and more"
            );
        }
    }

    /// Names that the first releases refused, also encoded by OTP 25.
    const OTHER_KINDS: &[(&str, &[u8])] = &[
        ("1.5", &[131, 70, 63, 248, 0, 0, 0, 0, 0, 0]),
        (
            "{a,[1.0]}",
            &[
                131, 104, 2, 119, 1, 97, 108, 0, 0, 0, 1, 70, 63, 240, 0, 0, 0, 0, 0, 0, 106,
            ],
        ),
        (
            "self()",
            &[
                131, 88, 119, 13, 110, 111, 110, 111, 100, 101, 64, 110, 111, 104, 111, 115, 116,
                0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0,
            ],
        ),
        ("#{}", &[131, 116, 0, 0, 0, 0]),
        ("<<1:3>>", &[131, 77, 0, 0, 0, 1, 3, 32]),
        ("<<255>>", &[131, 109, 0, 0, 0, 1, 255]),
        ("[a|b]", &[131, 108, 0, 0, 0, 1, 119, 1, 97, 119, 1, 98]),
        (
            "make_ref()",
            &[
                131, 90, 0, 3, 119, 13, 110, 111, 110, 111, 100, 101, 64, 110, 111, 104, 111, 115,
                116, 0, 0, 0, 0, 0, 0, 161, 122, 25, 64, 0, 3, 176, 22, 234, 10,
            ],
        ),
        (
            "1 bsl 3000",
            &[
                131, 111, 0, 0, 1, 120, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
                0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1,
            ],
        ),
    ];

    #[test]
    fn terms_without_canonical_encoding_are_rejected() {
        let infinity = [&[131, 70][..], &f64::INFINITY.to_be_bytes()].concat();
        for (bytes, reason) in [
            (&[131, 112, 0, 0, 0, 0][..], "an anonymous function"),
            (&infinity, "not finite"),
            (&[131, 119, 1, 255], "not UTF-8"),
        ] {
            let error = check(bytes).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn noncanonical_encodings_are_rejected() {
        for bytes in [
            &[131, 98, 0, 0, 0, 7][..],
            &[131, 98, 0, 0, 0, 255],
            &[131, 110, 1, 0, 7],
            &[131, 110, 4, 0, 255, 255, 255, 127],
            &[131, 110, 4, 1, 0, 0, 0, 128],
            &[131, 110, 5, 0, 1, 2, 3, 4, 0],
            &[131, 110, 5, 2, 1, 2, 3, 4, 5],
            &[131, 118, 0, 1, b'a'],
            &[131, 100, 0, 1, b'a'],
            &[131, 107, 0, 0],
            &[131, 108, 0, 0, 0, 0, 106],
            &[131, 108, 0, 0, 0, 1, 97, 1, 106],
            &[131, 105, 0, 0, 0, 1, 97, 1],
            &[131, 80, 0, 0, 0, 2],
            &[131, 111, 0, 0, 0, 5, 0, 1, 2, 3, 4, 5],
            // -0.0
            &[131, 70, 128, 0, 0, 0, 0, 0, 0, 0],
            // Unused bits that are set, and a bit string of whole bytes.
            &[131, 77, 0, 0, 0, 1, 3, 33],
            &[131, 77, 0, 0, 0, 1, 8, 1],
            // A list in two parts, and a tail without elements.
            &[131, 108, 0, 0, 0, 1, 106, 107, 0, 1, 1],
            &[131, 108, 0, 0, 0, 0, 97, 1],
            // Keys out of order, and a repeated key.
            &[131, 116, 0, 0, 0, 2, 97, 2, 106, 97, 1, 106],
            &[131, 116, 0, 0, 0, 2, 97, 1, 106, 97, 1, 106],
            // A pid with a Latin-1 node name, and a small port with the large tag.
            &[131, 88, 115, 1, b'a', 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1],
            &[131, 120, 119, 1, b'a', 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1],
        ] {
            assert!(check(bytes).is_err(), "{bytes:?}");
        }
        // The smallest numbers that need more than 32 bits are allowed.
        assert_eq!(check(&[131, 110, 4, 0, 0, 0, 0, 128]), Ok(()));
        assert_eq!(check(&[131, 110, 4, 1, 1, 0, 0, 128]), Ok(()));
    }

    #[test]
    fn depth_and_length_are_bounded() {
        let nested = |depth: usize| [&[131][..], &[104, 1].repeat(depth), &[106]].concat();
        assert_eq!(check(&nested(MAX_NAME_DEPTH)), Ok(()));
        let error = check(&nested(MAX_NAME_DEPTH + 1)).unwrap_err();
        assert_eq!(error.reason, Reason::Deep);
        assert!(
            check(&[131; MAX_NAME_BYTES + 1])
                .unwrap_err()
                .to_string()
                .contains("1025")
        );
    }

    #[test]
    fn arbitrary_bytes_never_panic() {
        let seed = 0x7133;
        let mut random = Random::from_seed(seed);
        let mut good = 0;
        let names = [OTP_VECTORS, OTHER_KINDS].concat();
        for round in 0..50_000 {
            let (_, bytes) = names[round % names.len()];
            let mut bytes = bytes.to_vec();
            let at = random.below(bytes.len() as u64) as usize;
            bytes[at] = random.bits() as u8;
            match check(&bytes) {
                Ok(()) => good += 1,
                Err(error) => assert!(error.at() <= bytes.len(), "seed {seed:#x}"),
            }
        }
        assert!(good > 1000, "only {good} were names");
    }
}
