//! The terms inside a buffer, and their parts.

use std::borrow::Cow;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::de::Deserialize;

use super::trace::Guard;
use crate::decode::Head;
use crate::value::containers::STRUCT;
use crate::value::deserializer::is_absent;
use crate::value::input::{Input, Position};
use crate::value::pairs::TRUE;
use crate::value::{Deserializer, Error};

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
}

/// The address and the site of a [`Node`].
pub(super) type Id = (usize, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Role {
    Value,
    Key,
    /// The value in `{tag, Value}`, as the content of a variant.
    Payload,
    /// The elements that follow the tag of this tuple, as the content of a variant.
    Fields,
}

pub(super) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl<'de> Node<'de> {
    pub(super) fn root(
        position: Position<'de>,
        key: Option<&str>,
        is_key: bool,
        depth: usize,
    ) -> Self {
        Self {
            position,
            role: if is_key { Role::Key } else { Role::Value },
            site: digest((key, is_key)),
            depth,
        }
    }

    pub(super) fn child(self, position: Position<'de>, role: Role, site: u64) -> Self {
        Self {
            position,
            role,
            site: digest((site, role)),
            depth: self.depth + 1,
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
}

pub(super) type Pair<'de> = (Position<'de>, Position<'de>);

impl<'a, 'de> View<'a, 'de> {
    pub(super) fn new(input: &'a Input<'de>, node: Node<'de>) -> Self {
        let head = input.head_at(node.position);
        let head = head.unwrap_or(Head::Other("an invalid term"));
        Self { input, node, head }
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.head, Head::List(_) | Head::String(_) | Head::Nil)
    }

    pub(super) fn is_container(&self) -> bool {
        self.is_list() || matches!(self.head, Head::Tuple(_) | Head::Map(_))
    }

    /// Whether the term is `nil`, `undefined` or `null`.
    pub(super) fn is_absent(&self) -> bool {
        matches!(&self.head, Head::Atom(text) if is_absent(text))
    }

    /// Whether the term is an atom that means more than its name.
    pub(super) fn is_special(&self) -> bool {
        let special = ["true", "false", "ok", "error"];
        self.is_absent() || matches!(&self.head, Head::Atom(text) if special.contains(&&**text))
    }

    /// Reads the term as a plain field.
    pub(super) fn plain<T: Deserialize<'de>>(&self) -> Option<T> {
        let _guard = Guard::suspend();
        let mut deserializer = Deserializer::with(self.input.at(self.node.position));
        deserializer.is_key = self.node.role == Role::Key;
        T::deserialize(&mut deserializer).ok()
    }

    pub(super) fn term(&self) -> Result<crate::Term, Error> {
        Ok(self.input.at(self.node.position).read_term()?)
    }

    /// The elements of a tuple or a proper list.
    pub(super) fn elements(&self) -> Option<Vec<Position<'de>>> {
        parts(self.input, self.node.position).filter(|_| !matches!(self.head, Head::Map(_)))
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
    pub(super) fn pairs(&self) -> Option<Vec<Pair<'de>>> {
        let elements = parts(self.input, self.node.position)?;
        if let Head::Map(_) = self.head {
            let pairs = elements.chunks_exact(2);
            return Some(pairs.map(|pair| (pair[0], pair[1])).collect());
        }
        let (mut pairs, mut seen) = (Vec::new(), HashSet::new());
        for element in self.is_list().then_some(elements)? {
            let pair = match self.input.head_at(element)? {
                Head::Atom(_) => (element, Position::Encoded(TRUE)),
                Head::Tuple(2) => parts(self.input, element).map(|pair| (pair[0], pair[1]))?,
                _ => return None,
            };
            let is_repeated = match self.input.head_at(pair.0)? {
                Head::Atom(key) => !seen.insert(key),
                _ => false,
            };
            if !is_repeated {
                pairs.push(pair);
            }
        }
        Some(pairs)
    }

    /// The value of an atom key in a map.
    fn get(&self, name: &str) -> Option<Position<'de>> {
        let Head::Map(_) = self.head else { return None };
        let is_name = |key| matches!(self.input.head_at(key), Some(Head::Atom(key)) if key == name);
        let mut pairs = self.pairs()?.into_iter();
        pairs.find(|(key, _)| is_name(*key)).map(|(_, value)| value)
    }

    /// The module of an Elixir struct.
    pub(super) fn module(&self) -> Option<Cow<'de, str>> {
        self.input.name_at(self.get(STRUCT)?)
    }

    /// The items of a `MapSet`.
    pub(super) fn set_items(&self) -> Option<Vec<Position<'de>>> {
        self.module().filter(|module| module == "Elixir.MapSet")?;
        let map = self.get("map")?;
        let Head::Map(_) = self.input.head_at(map)? else {
            return None;
        };
        Some(parts(self.input, map)?.into_iter().step_by(2).collect())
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

    /// The class, and as much of the term as tells one struct from another.
    pub(super) fn shape(&self) -> u64 {
        let first = self.pairs().and_then(|pairs| pairs.first().copied());
        let first = first.and_then(|(key, _)| self.input.name_at(key));
        digest((self.class(), self.module(), first))
    }
}

/// The elements of a tuple or a proper list, or the alternating keys and values of a map.
fn parts<'de>(input: &Input<'de>, position: Position<'de>) -> Option<Vec<Position<'de>>> {
    let mut input = input.at(position);
    let mut parts = Vec::new();
    let mut is_tail = false;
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
            return Some(parts);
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
