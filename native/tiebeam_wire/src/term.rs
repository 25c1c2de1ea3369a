//! Terms: the values that Erlang processes exchange.
//!
//! A [`Term`] owns its data. Binaries longer than a few words share the received packet
//! ([`Binary`]), so large ones are not copied. Equality and hashing are exact, like Erlang's `=:=`:
//! `1` is not `1.0`, and map order is ignored. `0.0` is not `-0.0`, as in OTP 27 and later; older
//! releases reject a map with both as keys.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;
use num_bigint::BigInt;

use crate::atom::Atom;
pub use crate::opaque::Opaque;

/// An Erlang term.
///
/// Cloning, comparing, hashing, printing, encoding and dropping are recursive. A decoded term nests
/// no deeper than [`Limits::depth`](crate::Limits), which fits every thread's stack. Code that
/// builds terms must also respect that limit.
#[derive(Clone)]
pub enum Term {
    /// A 64-bit integer.
    Integer(i64),
    /// An integer that does not fit in 64 bits. `Term::from(BigInt)` upholds this invariant.
    Big(Box<BigInt>),
    /// A finite float.
    Float(f64),
    /// An atom.
    Atom(Atom),
    /// A binary.
    Binary(Binary),
    /// A bit string whose length is not a multiple of eight.
    BitString(Box<BitString>),
    /// A tuple.
    Tuple(Vec<Term>),
    /// A proper list; `[]` is the empty one.
    List(Vec<Term>),
    /// An improper list, such as the `[alias|Ref]` of a call.
    Improper(Box<Improper>),
    /// A map.
    Map(Map),
    /// A process identifier.
    Pid(Pid),
    /// A port.
    Port(Port),
    /// A reference.
    Reference(Reference),
    /// A closure, which can be stored and sent but not called.
    Fun(Box<Fun>),
    /// An external function, `fun M:F/A`.
    Export(Box<Export>),
    /// A term kept in encoded form; see [`Opaque`].
    Opaque(Opaque),
}

/// A binary. Short ones are stored inline, and longer ones share their source buffer.
///
/// Copying a short binary is cheaper than reference counting, and does not keep a whole packet
/// alive. The BEAM makes the same distinction between heap and reference-counted binaries.
#[derive(Clone)]
pub struct Binary(Storage);

/// Maximum size of an inline binary, given by the space available in a [`Term`].
pub const INLINE_MAX: usize = 22;

#[derive(Clone)]
enum Storage {
    Inline {
        len: u8,
        bytes: [u8; INLINE_MAX],
    },
    /// A slice of a packet. One shared owner per packet and 32-bit offsets keep a term at four
    /// words.
    Shared {
        owner: Arc<Bytes>,
        at: u32,
        len: u32,
    },
}

impl Binary {
    /// Shares the bytes, or copies them if they fit inline.
    ///
    /// # Panics
    /// If there are 2^32 or more bytes, which the external term format cannot express.
    pub fn new(bytes: Bytes) -> Self {
        if bytes.len() <= INLINE_MAX {
            return Self::copy(&bytes);
        }
        let len = u32::try_from(bytes.len()).expect("a binary has fewer than 2^32 bytes");
        Self(Storage::Shared {
            owner: Arc::new(bytes),
            at: 0,
            len,
        })
    }

    /// Shares a range of a packet, or copies it if it fits inline.
    pub(crate) fn from_range(owner: &Arc<Bytes>, range: Range<usize>) -> Self {
        if range.len() <= INLINE_MAX {
            return Self::copy(&owner[range]);
        }
        match (u32::try_from(range.start), u32::try_from(range.len())) {
            (Ok(at), Ok(len)) => Self(Storage::Shared {
                owner: Arc::clone(owner),
                at,
                len,
            }),
            _ => Self::new(owner.slice(range)),
        }
    }

    /// Copies the bytes into a new binary.
    pub fn copy(slice: &[u8]) -> Self {
        if slice.len() <= INLINE_MAX {
            let mut bytes = [0; INLINE_MAX];
            bytes[..slice.len()].copy_from_slice(slice);
            Self(Storage::Inline {
                len: slice.len() as u8,
                bytes,
            })
        } else {
            Self::new(Bytes::copy_from_slice(slice))
        }
    }

    /// Returns the first `len` bytes, if they fit inline. Copying the whole array takes two
    /// instructions.
    #[inline]
    pub(crate) fn start_of(bytes: &[u8; INLINE_MAX], len: usize) -> Option<Self> {
        let bytes = *bytes;
        (len <= INLINE_MAX).then_some(Self(Storage::Inline {
            len: len as u8,
            bytes,
        }))
    }

    /// The bytes.
    pub fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Storage::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Storage::Shared { owner, at, len } => &owner[*at as usize..][..*len as usize],
        }
    }

    /// Converts to a shared buffer. Only inline binaries are copied.
    pub fn into_bytes(self) -> Bytes {
        match &self.0 {
            Storage::Inline { len, bytes } => Bytes::copy_from_slice(&bytes[..usize::from(*len)]),
            Storage::Shared { owner, at, len } => {
                owner.slice(*at as usize..*at as usize + *len as usize)
            }
        }
    }
}

impl Deref for Binary {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl AsRef<[u8]> for Binary {
    fn as_ref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for Binary {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}
impl Eq for Binary {}

impl Hash for Binary {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_slice().hash(state);
    }
}

impl fmt::Debug for Binary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.as_slice().escape_ascii())
    }
}

impl From<Bytes> for Binary {
    fn from(bytes: Bytes) -> Self {
        Self::new(bytes)
    }
}
impl From<Vec<u8>> for Binary {
    fn from(bytes: Vec<u8>) -> Self {
        Self::new(Bytes::from(bytes))
    }
}
impl From<&[u8]> for Binary {
    fn from(bytes: &[u8]) -> Self {
        Self::copy(bytes)
    }
}
impl From<&str> for Binary {
    fn from(text: &str) -> Self {
        Self::copy(text.as_bytes())
    }
}

/// A bit string whose last byte is not full.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BitString {
    /// The bytes; the unused low bits of the last one are zero.
    pub bytes: Binary,
    /// Number of high bits used in the last byte, 1 to 7.
    pub bits: u8,
}

impl BitString {
    /// Creates a bit string that uses the first `bits` bits of the last byte, and zeroes the rest.
    /// Returns the binary as the error if it is empty or `bits` is 8.
    ///
    /// # Panics
    /// If `bits` is not 1 to 8.
    pub fn new(bytes: Binary, bits: u8) -> Result<Self, Binary> {
        assert!((1..=8).contains(&bits), "the last byte has 1 to 8 bits");
        let Some((last, _)) = bytes.split_last().filter(|_| bits < 8) else {
            return Err(bytes);
        };
        let masked = last & 0xff << (8 - bits);
        if masked == *last {
            return Ok(Self { bytes, bits });
        }
        let mut owned = bytes.to_vec();
        if let Some(last) = owned.last_mut() {
            *last = masked;
        }
        Ok(Self {
            bytes: owned.into(),
            bits,
        })
    }
}

/// An improper list: one whose tail is not a list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Improper {
    /// The elements before the tail; at least one.
    pub elements: Vec<Term>,
    /// The tail; not a list.
    pub tail: Term,
}

/// A map with unique keys, in insertion order.
#[derive(Clone, Default)]
pub struct Map(
    /// Alternating keys and values.
    pub(crate) Vec<Term>,
);

/// Maximum number of pairs for linear search. Larger maps are hashed for comparison.
const FEW_PAIRS: usize = 12;

impl Map {
    /// Creates an empty map.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty map with capacity for this many pairs.
    pub fn with_capacity(pairs: usize) -> Self {
        Self(Vec::with_capacity(pairs.saturating_mul(2)))
    }

    /// Looks up a key, in linear time.
    pub fn get(&self, key: &Term) -> Option<&Term> {
        self.iter().find(|(k, _)| *k == key).map(|(_, v)| v)
    }

    /// Looks up an atom key by its text, in linear time.
    pub fn get_atom(&self, text: &str) -> Option<&Term> {
        self.iter().find(|(k, _)| k.is_atom(text)).map(|(_, v)| v)
    }

    /// Inserts a pair in linear time, and returns the previous value. Use
    /// [`collect`](Iterator::collect) to build large maps.
    pub fn insert(&mut self, key: Term, value: Term) -> Option<Term> {
        match self.0.chunks_exact_mut(2).find(|pair| pair[0] == key) {
            Some(pair) => Some(std::mem::replace(&mut pair[1], value)),
            None => {
                self.0.extend([key, value]);
                None
            }
        }
    }

    /// The number of pairs.
    pub fn len(&self) -> usize {
        self.0.len() / 2
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the pairs in insertion order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Term, &Term)> + Clone {
        self.0.chunks_exact(2).map(|pair| (&pair[0], &pair[1]))
    }

    /// Returns the pairs in insertion order.
    pub fn into_pairs(self) -> Vec<(Term, Term)> {
        let mut items = self.0.into_iter();
        std::iter::from_fn(|| items.next().zip(items.next())).collect()
    }

    /// Whether all keys are unique. Keys are untrusted, so large maps are hashed with a secret seed
    /// to prevent quadratic behaviour.
    pub(crate) fn has_distinct_keys(&self) -> bool {
        let mut keys = self.iter().map(|(key, _)| key);
        let next = self.iter().skip(1).map(|(key, _)| key);
        if keys.clone().zip(next).all(|(key, next)| key.precedes(next)) {
            return true;
        }
        if self.len() <= FEW_PAIRS {
            let rest = keys.clone();
            return keys
                .enumerate()
                .all(|(i, key)| rest.clone().take(i).all(|other| other != key));
        }
        let mut seen = HashSet::with_capacity(self.len());
        keys.all(|key| seen.insert(key))
    }
}

/// Later pairs replace earlier ones with an equal key.
impl FromIterator<(Term, Term)> for Map {
    fn from_iter<I: IntoIterator<Item = (Term, Term)>>(pairs: I) -> Self {
        let map = Self(pairs.into_iter().flat_map(|(k, v)| [k, v]).collect());
        if map.has_distinct_keys() {
            return map;
        }
        // A duplicate key keeps its first position and its last value.
        let mut values: HashMap<Term, (usize, Term)> = HashMap::new();
        for (at, (key, value)) in map.into_pairs().into_iter().enumerate() {
            let first = values.get(&key).map_or(at, |(first, _)| *first);
            values.insert(key, (first, value));
        }
        let mut pairs: Vec<_> = values.into_iter().collect();
        pairs.sort_unstable_by_key(|(_, (at, _))| *at);
        Self(pairs.into_iter().flat_map(|(k, (_, v))| [k, v]).collect())
    }
}

/// A process identifier, specific to one instance (`creation`) of a node.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Pid {
    /// The node's name.
    pub node: Atom,
    /// The number of the process.
    pub id: u32,
    /// Extends `id` when it wraps around.
    pub serial: u32,
    /// The creation of the node instance.
    pub creation: u32,
}

/// Erlang's pid order: serial, id, node name, then creation.
impl Ord for Pid {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.serial, self.id, &self.node, self.creation).cmp(&(
            other.serial,
            other.id,
            &other.node,
            other.creation,
        ))
    }
}

impl PartialOrd for Pid {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Shows the node name, because the first number in Erlang's `<0.1.2>` is local to one node.
impl fmt::Debug for Pid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}.{}.{}>", self.node, self.id, self.serial)
    }
}

/// A port.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Port {
    /// The node's name.
    pub node: Atom,
    /// The number of the port.
    pub id: u64,
    /// The creation of the node instance.
    pub creation: u32,
}

/// Maximum number of words in a reference (OTP's `V4_NC`).
pub const REFERENCE_WORDS_MAX: usize = 5;

/// A reference: unique in the cluster.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Reference(Arc<ReferenceParts>);

#[derive(PartialEq, Eq, Hash)]
struct ReferenceParts {
    node: Atom,
    creation: u32,
    len: u8,
    words: [u32; REFERENCE_WORDS_MAX],
}

impl Reference {
    /// Creates a reference from one to five words.
    ///
    /// # Panics
    /// If there are no words, or more than five.
    pub fn new(node: Atom, creation: u32, words: &[u32]) -> Self {
        assert!(
            (1..=REFERENCE_WORDS_MAX).contains(&words.len()),
            "a reference has one to five words"
        );
        let mut all = [0; REFERENCE_WORDS_MAX];
        all[..words.len()].copy_from_slice(words);
        Self::with_words(node, creation, all, words.len() as u8)
    }

    /// Creates a reference from the first `len` words. The others are zero.
    pub(crate) fn with_words(
        node: Atom,
        creation: u32,
        words: [u32; REFERENCE_WORDS_MAX],
        len: u8,
    ) -> Self {
        Self(Arc::new(ReferenceParts {
            node,
            creation,
            len,
            words,
        }))
    }

    /// The name of the node that created the reference.
    pub fn node(&self) -> &Atom {
        &self.0.node
    }

    /// The creation of that node instance.
    pub fn creation(&self) -> u32 {
        self.0.creation
    }

    /// The ID words, in wire order.
    pub fn words(&self) -> &[u32] {
        &self.0.words[..usize::from(self.0.len)]
    }
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#Ref<{}", self.node())?;
        for word in self.words() {
            write!(f, ".{word}")?;
        }
        write!(f, ">")
    }
}

/// A BEAM closure. It cannot be called from Rust, but can be sent back unchanged.
///
/// As in Erlang, closures are equal if their code and free variables are, regardless of the
/// creating process.
#[derive(Clone, Debug)]
pub struct Fun {
    /// The number of arguments.
    pub arity: u8,
    /// The digest of the module.
    pub uniq: [u8; 16],
    /// The closure's index in its module.
    pub index: u32,
    /// The module.
    pub module: Atom,
    /// The legacy index; a small integer.
    pub old_index: Term,
    /// The legacy hash; an integer.
    pub old_uniq: Term,
    /// The process that created the closure.
    pub pid: Pid,
    /// The free variables.
    pub free: Vec<Term>,
}

impl PartialEq for Fun {
    fn eq(&self, other: &Self) -> bool {
        (&self.module, self.index, &self.uniq) == (&other.module, other.index, &other.uniq)
            && self.free == other.free
    }
}
impl Eq for Fun {}

impl Hash for Fun {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.module, self.index, &self.uniq, &self.free).hash(state);
    }
}

/// An external function, `fun Module:Function/Arity`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Export {
    /// The module.
    pub module: Atom,
    /// The function.
    pub function: Atom,
    /// The number of arguments.
    pub arity: u32,
}

impl Term {
    /// Creates an atom from a literal. See [`Atom::of`].
    pub fn atom(text: &'static str) -> Self {
        Self::Atom(Atom::of(text))
    }

    /// Creates a tuple.
    pub fn tuple(elements: impl Into<Vec<Term>>) -> Self {
        Self::Tuple(elements.into())
    }

    /// Creates a list.
    pub fn list(elements: impl Into<Vec<Term>>) -> Self {
        Self::List(elements.into())
    }

    /// Creates a binary by copying the bytes.
    pub fn binary(bytes: impl AsRef<[u8]>) -> Self {
        Self::Binary(Binary::copy(bytes.as_ref()))
    }

    /// Creates a charlist: a list of the text's code points.
    pub fn charlist(text: &str) -> Self {
        Self::List(
            text.chars()
                .map(|c| Self::Integer(i64::from(u32::from(c))))
                .collect(),
        )
    }

    /// Returns a list with this tail: a proper list if the tail is one, the tail itself if there
    /// are no elements.
    pub fn cons(mut elements: Vec<Term>, tail: Term) -> Self {
        match tail {
            tail if elements.is_empty() => tail,
            Self::List(rest) => {
                elements.extend(rest);
                Self::List(elements)
            }
            Self::Improper(rest) => {
                elements.extend(rest.elements);
                Self::cons(elements, rest.tail)
            }
            tail => Self::Improper(Box::new(Improper { elements, tail })),
        }
    }

    /// A partial order on common key types. OTP sends the keys of small maps sorted, so comparing
    /// neighbours proves that they are unique.
    fn precedes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) => a < b,
            (Self::Atom(a), Self::Atom(b)) => a < b,
            (Self::Binary(a), Self::Binary(b)) => a.as_slice() < b.as_slice(),
            (Self::Integer(_), Self::Atom(_) | Self::Binary(_))
            | (Self::Atom(_), Self::Binary(_)) => true,
            _ => false,
        }
    }

    /// Returns the atom, if the term is one.
    pub fn as_atom(&self) -> Option<&Atom> {
        if let Self::Atom(atom) = self {
            Some(atom)
        } else {
            None
        }
    }

    /// Whether the term is the atom with this text.
    pub fn is_atom(&self, text: &str) -> bool {
        self.as_atom().is_some_and(|atom| atom.as_str() == text)
    }

    /// Returns the value, if the term is a 64-bit integer.
    pub fn as_integer(&self) -> Option<i64> {
        if let Self::Integer(integer) = self {
            Some(*integer)
        } else {
            None
        }
    }

    /// Returns the pid, if the term is one.
    pub fn as_pid(&self) -> Option<&Pid> {
        if let Self::Pid(pid) = self {
            Some(pid)
        } else {
            None
        }
    }

    /// Returns the reference, if the term is one.
    pub fn as_reference(&self) -> Option<&Reference> {
        if let Self::Reference(reference) = self {
            Some(reference)
        } else {
            None
        }
    }

    /// Returns the elements, if the term is a tuple.
    pub fn as_tuple(&self) -> Option<&[Term]> {
        if let Self::Tuple(elements) = self {
            Some(elements)
        } else {
            None
        }
    }

    /// Returns the elements, if the term is a proper list.
    pub fn as_list(&self) -> Option<&[Term]> {
        if let Self::List(elements) = self {
            Some(elements)
        } else {
            None
        }
    }

    /// Returns the bytes, if the term is a binary.
    pub fn as_binary(&self) -> Option<&Binary> {
        if let Self::Binary(binary) = self {
            Some(binary)
        } else {
            None
        }
    }

    /// Returns the map, if the term is one.
    pub fn as_map(&self) -> Option<&Map> {
        if let Self::Map(map) = self {
            Some(map)
        } else {
            None
        }
    }
}

impl PartialEq for Map {
    fn eq(&self, other: &Self) -> bool {
        if self.len() != other.len() {
            return false;
        }
        // Maps from one sender usually have the same order, so compare pairwise while the keys
        // match. No pair may be compared twice, or nested maps would take exponential time.
        let mut pairs = self.iter().zip(other.iter());
        let same = |((k1, _), (k2, _)): &((&Term, &Term), (&Term, &Term))| k1 == k2;
        let mut matches = 0;
        for pair in pairs.by_ref() {
            if !same(&pair) {
                break;
            }
            let ((_, v1), (_, v2)) = pair;
            if v1 != v2 {
                return false;
            }
            matches += 1;
        }
        if matches == self.len() {
            return true;
        }
        let index: HashMap<&Term, &Term> = other.iter().skip(matches).collect();
        self.iter()
            .skip(matches)
            .all(|(key, value)| index.get(key).is_some_and(|found| *found == value))
    }
}
impl Eq for Map {}

impl Hash for Map {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The sum does not depend on the order of the pairs.
        let mut sum = 0u64;
        for pair in self.iter() {
            let mut hasher = std::hash::DefaultHasher::new();
            pair.hash(&mut hasher);
            sum = sum.wrapping_add(hasher.finish());
        }
        state.write_usize(self.len());
        state.write_u64(sum);
    }
}

impl PartialEq for Term {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Integer(a), Self::Integer(b)) => a == b,
            (Self::Big(a), Self::Big(b)) => a == b,
            (Self::Float(a), Self::Float(b)) => a.to_bits() == b.to_bits(),
            (Self::Atom(a), Self::Atom(b)) => a == b,
            (Self::Binary(a), Self::Binary(b)) => a == b,
            (Self::BitString(a), Self::BitString(b)) => a == b,
            (Self::Tuple(a), Self::Tuple(b)) | (Self::List(a), Self::List(b)) => a == b,
            (Self::Improper(a), Self::Improper(b)) => a == b,
            (Self::Map(a), Self::Map(b)) => a == b,
            (Self::Pid(a), Self::Pid(b)) => a == b,
            (Self::Port(a), Self::Port(b)) => a == b,
            (Self::Reference(a), Self::Reference(b)) => a == b,
            (Self::Fun(a), Self::Fun(b)) => a == b,
            (Self::Export(a), Self::Export(b)) => a == b,
            (Self::Opaque(a), Self::Opaque(b)) => a == b,
            _ => false,
        }
    }
}
impl Eq for Term {}

impl Hash for Term {
    fn hash<H: Hasher>(&self, state: &mut H) {
        std::mem::discriminant(self).hash(state);
        match self {
            Self::Integer(a) => a.hash(state),
            Self::Big(a) => a.hash(state),
            Self::Float(a) => a.to_bits().hash(state),
            Self::Atom(a) => a.hash(state),
            Self::Binary(a) => a.hash(state),
            Self::BitString(a) => a.hash(state),
            Self::Tuple(a) | Self::List(a) => a.hash(state),
            Self::Improper(a) => a.hash(state),
            Self::Map(a) => a.hash(state),
            Self::Pid(a) => a.hash(state),
            Self::Port(a) => a.hash(state),
            Self::Reference(a) => a.hash(state),
            Self::Fun(a) => a.hash(state),
            Self::Export(a) => a.hash(state),
            Self::Opaque(a) => a.hash(state),
        }
    }
}

impl From<i64> for Term {
    fn from(integer: i64) -> Self {
        Self::Integer(integer)
    }
}
impl From<i32> for Term {
    fn from(integer: i32) -> Self {
        Self::Integer(i64::from(integer))
    }
}
impl From<u32> for Term {
    fn from(integer: u32) -> Self {
        Self::Integer(i64::from(integer))
    }
}
impl From<u64> for Term {
    fn from(integer: u64) -> Self {
        i64::try_from(integer).map_or_else(|_| Self::Big(Box::new(integer.into())), Self::Integer)
    }
}
impl From<BigInt> for Term {
    fn from(integer: BigInt) -> Self {
        i64::try_from(&integer).map_or_else(|_| Self::Big(Box::new(integer)), Self::Integer)
    }
}
impl From<f64> for Term {
    fn from(float: f64) -> Self {
        Self::Float(float)
    }
}
impl From<bool> for Term {
    fn from(value: bool) -> Self {
        Self::Atom(Atom::of(if value { "true" } else { "false" }))
    }
}
impl From<Atom> for Term {
    fn from(atom: Atom) -> Self {
        Self::Atom(atom)
    }
}
impl From<Pid> for Term {
    fn from(pid: Pid) -> Self {
        Self::Pid(pid)
    }
}
impl From<&Pid> for Term {
    fn from(pid: &Pid) -> Self {
        Self::Pid(pid.clone())
    }
}
impl From<Reference> for Term {
    fn from(reference: Reference) -> Self {
        Self::Reference(reference)
    }
}
impl From<&Reference> for Term {
    fn from(reference: &Reference) -> Self {
        Self::Reference(reference.clone())
    }
}
impl From<Binary> for Term {
    fn from(binary: Binary) -> Self {
        Self::Binary(binary)
    }
}
impl From<Bytes> for Term {
    fn from(bytes: Bytes) -> Self {
        Self::Binary(Binary::new(bytes))
    }
}
/// Converts the text to a binary (an Elixir string).
impl From<&str> for Term {
    fn from(text: &str) -> Self {
        Self::Binary(text.into())
    }
}
/// Converts the text to a binary (an Elixir string).
impl From<String> for Term {
    fn from(text: String) -> Self {
        Self::Binary(text.into_bytes().into())
    }
}
impl From<Vec<Term>> for Term {
    fn from(elements: Vec<Term>) -> Self {
        Self::List(elements)
    }
}
impl From<Map> for Term {
    fn from(map: Map) -> Self {
        Self::Map(map)
    }
}
