//! The terms inside a buffer, and their parts.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;

use serde::de::Deserialize;

use super::budget;
use super::plan::Stage;
use super::reader::{Reader, Readers};
use super::trace::Guard;
use crate::decode::Head;
use crate::value::containers::STRUCT;
use crate::value::deserializer::is_absent;
use crate::value::input::{Input, Position};
use crate::value::pairs::TRUE;
use crate::value::{DEPTH_MAX, Deserializer, Error};

/// Maximum size of a map whose keys are taken for the names of fields, and not for data.
pub(in crate::value) const FIELDS_MAX: usize = 64;

/// A term in a buffer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node<'de> {
    pub(super) position: Position<'de>,
    pub(super) role: Role,
    /// A digest of the way to the term. Terms with the same site usually have the same readers.
    pub(super) site: u64,
    pub(super) depth: usize,
    /// Whether several variants read a container around the term. Its readers are then not
    /// interchangeable: which of them counts depends on other terms.
    pub(super) is_forked: bool,
    /// Whether the term, or the list around it, may have several readers.
    pub(super) is_contested: bool,
    /// Whether Gleam's `none` is absent.
    pub(super) is_gleam: bool,
}

/// The address and the site of a [`Node`].
pub(super) type Id = (usize, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Value,
    Key,
    /// An element of a list or a tuple.
    Element,
    /// The value in `{tag, Value}`, as the content of a variant.
    Payload,
    /// The elements that follow the tag of this tuple, as the content of a variant.
    Fields,
}

pub(super) fn digest(value: impl Hash) -> u64 {
    let mut hasher = Digest::default();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A folded multiplication, since every term needs digests in every pass. A forged collision can
/// only confuse two parts of the forger's own message.
#[derive(Default)]
pub(in crate::value) struct Digest(u64);

/// A map whose keys are addresses, or are too few to matter if they collide.
pub(in crate::value) type Table<K, V> = HashMap<K, V, BuildHasherDefault<Digest>>;

const OFFSET: u64 = 0x243F_6A88_85A3_08D3;
const FACTOR: u128 = 0x9E37_79B9_7F4A_7C15;

impl Hasher for Digest {
    fn write(&mut self, bytes: &[u8]) {
        for word in bytes.chunks(8) {
            self.write_u64(word.iter().fold(0, |word, it| word << 8 | u64::from(*it)));
        }
        self.write_usize(bytes.len());
    }

    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word ^ OFFSET) * FACTOR;
        self.0 = (product >> 64) as u64 ^ product as u64;
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl<'de> Node<'de> {
    pub(super) fn root(position: Position<'de>, key: Option<&str>, role: Role) -> Self {
        Self {
            position,
            role,
            site: digest((key, role)),
            depth: 0,
            is_forked: false,
            // The values of a flattened struct or a tagged enum have a key.
            is_contested: key.is_none(),
            is_gleam: false,
        }
    }

    pub(super) fn child(self, position: Position<'de>, role: Role, site: u64) -> Self {
        Self {
            position,
            role,
            site: digest((site, role)),
            depth: self.depth + 1,
            ..self
        }
    }

    pub(super) fn id(self) -> Id {
        (self.position.address(), self.site)
    }
}

/// A [`Node`] with access to the input.
pub(super) struct View<'a, 'de> {
    pub(super) input: &'a Input<'de>,
    pub(super) node: Node<'de>,
    pub(super) head: Head<'de>,
    /// Its readers, once they are known.
    pub(super) readers: Readers,
    pub(super) has_collision: OnceCell<bool>,
    parts: OnceCell<Option<Parts<'de>>>,
    pairs: OnceCell<Option<Vec<Pair<'de>>>>,
}

pub(super) type Parts<'de> = Arc<[Position<'de>]>;

pub(super) type Pair<'de> = (Position<'de>, Position<'de>);

impl<'a, 'de> View<'a, 'de> {
    pub(super) fn new(input: &'a Input<'de>, node: Node<'de>) -> Self {
        let head = input.head_at(node.position);
        Self {
            input,
            node,
            head: head.unwrap_or(Head::Other("an invalid term")),
            readers: Readers::default(),
            has_collision: OnceCell::new(),
            parts: OnceCell::new(),
            pairs: OnceCell::new(),
        }
    }

    /// Another term of the same input.
    pub(super) fn at(&self, node: Node<'de>) -> Self {
        Self::new(self.input, node)
    }

    pub(super) fn has_term(&self) -> bool {
        self.readers.iter().any(Reader::is_term)
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.head, Head::List(_) | Head::String(_) | Head::Nil)
    }

    pub(super) fn is_container(&self) -> bool {
        self.is_list() || matches!(self.head, Head::Tuple(_) | Head::Map(_))
    }

    pub(super) fn is_too_deep(&self) -> bool {
        self.is_container() && self.node.depth >= DEPTH_MAX
    }

    /// Whether the term is `nil`, `undefined`, `null` or Gleam's `none`.
    pub(super) fn is_absent(&self) -> bool {
        let is_none = |text: &str| self.node.is_gleam && text == "none";
        matches!(&self.head, Head::Atom(text) if is_absent(text) || is_none(text))
    }

    /// Whether the term is an atom that means more than its name.
    pub(super) fn is_special(&self) -> bool {
        let special = ["true", "false", "ok", "error"];
        self.is_absent() || matches!(&self.head, Head::Atom(text) if special.contains(&&**text))
    }

    /// Reads the term as a plain field.
    pub(super) fn plain<T: Deserialize<'de>>(&self) -> Option<T> {
        self.try_plain().ok()
    }

    pub(super) fn try_plain<T: Deserialize<'de>>(&self) -> Result<T, Error> {
        let _guard = Guard::suspend();
        let mut deserializer = Deserializer::with(self.input.at(self.node.position));
        deserializer.is_key = self.node.role == Role::Key;
        T::deserialize(&mut deserializer)
    }

    /// The elements of a tuple or a proper list.
    pub(super) fn elements(&self) -> Option<&[Position<'de>]> {
        self.parts().filter(|_| !matches!(self.head, Head::Map(_)))
    }

    fn parts(&self) -> Option<&[Position<'de>]> {
        let find = || parts(self.input, self.node.position);
        self.parts.get_or_init(find).as_deref()
    }

    /// Takes the parts of a container from earlier passes, since finding them scans all of it.
    pub(super) fn recall(&self, known: &mut Table<usize, Option<Parts<'de>>>) {
        if self.is_container() {
            let entry = known.entry(self.node.position.address());
            let parts = entry.or_insert_with(|| parts(self.input, self.node.position));
            self.parts.get_or_init(|| parts.clone());
        }
    }

    /// The first element of a tuple, if it can name a variant.
    pub(super) fn tag(&self) -> Option<Head<'de>> {
        let Head::Tuple(1..) = self.head else {
            return None;
        };
        let mut input = self.input.at(self.node.position);
        input.head().ok()?;
        let tag = input.head().ok()?;
        matches!(tag, Head::Atom(_) | Head::Binary(_)).then_some(tag)
    }

    /// The pairs of a map or a proplist, where the first of duplicate atom keys wins.
    pub(super) fn pairs(&self) -> Option<&[Pair<'de>]> {
        self.pairs.get_or_init(|| self.find_pairs()).as_deref()
    }

    fn find_pairs(&self) -> Option<Vec<Pair<'de>>> {
        let elements = self.parts()?;
        budget::scan(elements.len());
        if let Head::Map(_) = self.head {
            let pairs = elements.chunks_exact(2);
            return Some(pairs.map(|pair| (pair[0], pair[1])).collect());
        }
        let (mut pairs, mut seen) = (Vec::new(), HashSet::new());
        for &element in self.is_list().then_some(elements)? {
            let mut input = self.input.at(element);
            let (key, value) = match input.head().ok()? {
                Head::Atom(_) => (element, Position::Encoded(TRUE)),
                Head::Tuple(2) => {
                    let key = input.position();
                    input.skip().ok()?;
                    (key, input.position())
                }
                _ => return None,
            };
            if !matches!(self.input.head_at(key)?, Head::Atom(key) if !seen.insert(key.clone())) {
                pairs.push((key, value));
            }
        }
        Some(pairs)
    }

    /// The name that a key of a map or a proplist holds.
    pub(super) fn name_under(&self, key: &str) -> Option<Cow<'de, str>> {
        let is_key = |pair: &&Pair<'de>| self.input.name_at(pair.0).is_some_and(|it| it == key);
        self.input.name_at(self.pairs()?.iter().find(is_key)?.1)
    }

    /// The value of an atom key in a map.
    fn get(&self, name: &str) -> Option<Position<'de>> {
        let Head::Map(_) = self.head else { return None };
        let is_name = |key| matches!(self.input.head_at(key), Some(Head::Atom(key)) if key == name);
        Some(self.pairs()?.iter().find(|(key, _)| is_name(*key))?.1)
    }

    /// The module of an Elixir struct.
    pub(super) fn module(&self) -> Option<Cow<'de, str>> {
        self.input.name_at(self.get(STRUCT)?)
    }

    /// The items of a `MapSet`.
    pub(super) fn set_items(&self) -> Option<Vec<Position<'de>>> {
        self.module().filter(|module| module == "Elixir.MapSet")?;
        let map = self.at(self.node.child(self.get("map")?, Role::Value, 0));
        let pairs = map.pairs().filter(|_| !map.is_list())?;
        Some(pairs.iter().map(|(key, _)| *key).collect())
    }

    /// The site, and as much of the term as decides which probes apply to it.
    pub(super) fn class(&self) -> u64 {
        let detail = match &self.head {
            Head::Atom(text) if self.is_special() => digest(text),
            Head::Tuple(arity) => digest((arity, self.tag().is_some())),
            _ => 0,
        };
        digest((self.node.site, std::mem::discriminant(&self.head), detail))
    }

    /// Whether the search asks which structs know the term's keys.
    pub(super) fn is_told_by_keys(&self, stage: Stage) -> bool {
        stage == Stage::Exact || self.node.role == Role::Payload || self.module().is_some()
    }

    /// The class, and as much of the term as tells one struct from another.
    pub(super) fn shape(&self, stage: Stage) -> u64 {
        let pairs = self.pairs().filter(|_| self.is_told_by_keys(stage));
        let first = pairs.and_then(|pairs| pairs.first().copied());
        let first = first.and_then(|(key, _)| self.input.name_at(key));
        digest((self.class(), self.module(), first))
    }
}

/// The elements of a tuple or a proper list, or the alternating keys and values of a map.
fn parts<'de>(input: &Input<'de>, position: Position<'de>) -> Option<Parts<'de>> {
    let (mut input, mut parts, mut is_tail) = (input.at(position), Vec::new(), false);
    loop {
        let (len, has_tail) = match input.head().ok()? {
            Head::Tuple(len) if !is_tail => (len, false),
            Head::Map(len) if !is_tail => (2 * len, false),
            Head::List(len) => (len, true),
            Head::Nil => (0, false),
            Head::String(bytes) => {
                parts.extend(bytes.iter().map(Position::Byte));
                (0, false)
            }
            _ => return None,
        };
        for _ in 0..len {
            parts.push(input.position());
            input.skip().ok()?;
        }
        if !has_tail {
            return Some(parts.into());
        }
        is_tail = true;
    }
}

/// Whether the identifier spells the last segments of a module or an atom: `Created` or
/// `UserCreated` for `MyApp.User.Created` and `user_created`.
pub(in crate::value) fn is_named_after(identifier: &str, name: &str) -> bool {
    let mut suffix = String::new();
    name.rsplit(['.', '_']).any(|segment| {
        suffix.insert_str(0, segment);
        suffix.eq_ignore_ascii_case(identifier)
    })
}
