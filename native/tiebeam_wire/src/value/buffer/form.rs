//! The form in which a reader must find a term, to get what it gets from a plain field.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use super::budget;
use super::content::{Content, Whole};
use super::node::{Node, Role, View, is_named_after};
use super::reader::{Kind, Reader};
use crate::Binary;
use crate::decode::Head;
use crate::value::deserializer::is_absent;
use crate::value::keys::Keys;
use crate::value::{address, pairs, rules};

#[derive(Clone, Debug, PartialEq, Hash)]
pub(super) enum Form<'de> {
    Leaf(Content<'de>),
    /// The elements of a list or a tuple.
    Elements,
    /// The items of a `MapSet`.
    Items,
    /// The pairs of a map or a proplist.
    Pairs,
    /// A tagged tuple as a map from this name to the rest, which is how serde buffers a variant.
    Variant(Cow<'de, str>),
    /// The term as the only field of a record.
    Field,
    /// A form that only a [`Whole`] reads.
    Sealed,
    /// The reader might accept the term, but the buffer cannot tell.
    Unknown,
    /// Two keys might be read as the same.
    Collision,
}

const UNIT: Form<'static> = Form::Leaf(Content::Unit);

/// How close a reading is to what the reader writes. The closest one decides the form, so a list of
/// integers goes to a `Vec<u32>` although a `String` can read it as a charlist.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fit {
    Exact,
    Lenient,
    Any,
}

impl<'de> View<'_, 'de> {
    /// The form that corresponds to the term's own type, if there is one.
    pub(super) fn natural(&self) -> Option<Form<'de>> {
        let leaf = match &self.head {
            Head::Integer(integer) => Content::Integer((*integer).into()),
            Head::Big(integer) => Content::Integer(u64::try_from(integer).ok()?.into()),
            Head::Float(float) => Content::Float(float.to_bits()),
            Head::Atom(text) if text == "true" || text == "false" => Content::Bool(text == "true"),
            Head::Atom(_) if self.is_absent() => Content::None,
            Head::Atom(text) => Content::Name(text.clone()),
            Head::Binary(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => Content::Text(text),
                Err(_) => Content::Bytes(Cow::Borrowed(bytes)),
            },
            Head::Other(_) => return None,
            _ if self.is_too_deep() => return None,
            Head::Map(_) => return Some(Form::Pairs),
            _ => return self.elements().map(|_| Form::Elements),
        };
        Some(Form::Leaf(leaf))
    }

    /// The form that a reader needs. `None` if it rejects the term as a plain field.
    pub(super) fn form_for(&self, reader: &Reader) -> Option<(Fit, Form<'de>)> {
        let exact = |form| (Fit::Exact, form);
        let lenient = |form| (Fit::Lenient, form);
        let name = |name: &Cow<'de, str>| exact(Form::Leaf(Content::Name(name.clone())));
        let text = |text: String| Form::Leaf(Content::Name(text.into()));
        if self.is_too_deep() {
            return None;
        }
        match (self.node.role, reader.expected.as_str()) {
            (Role::Fields, expected) => {
                // `{ok, A, B}` holds a tuple.
                let is_result =
                    matches!(self.tag()?, Head::Atom(it) if it == "ok" || it == "error");
                let is_variant = matches!(expected, "tuple variant" | "struct variant");
                let fits = is_variant || (is_result && reader.kind == Kind::Tuple);
                return fits.then_some(exact(Form::Elements));
            }
            (Role::Payload, "tuple variant") => return None,
            // `{tag, Value}` holds the fields by name, or else is a record.
            (Role::Payload, "struct variant") => {
                let is_named = self.pairs().is_some_and(|pairs| match pairs {
                    [] => !reader.needs_fields,
                    _ => !reader.lacks_fields,
                });
                return Some(exact(if is_named { Form::Pairs } else { Form::Field }));
            }
            _ => {}
        }
        match (reader.kind, &self.head) {
            (Kind::Term(Whole::Binary), _) if self.is_list() => {
                self.plain::<Binary>().map(|_| (Fit::Any, Form::Sealed))
            }
            (Kind::Json, Head::Map(_)) if self.has_collision() => Some((Fit::Any, Form::Collision)),
            (Kind::Json, _) => Some((Fit::Any, self.natural()?)),
            (Kind::Other, _) if self.is_absent() => self.natural().map(lenient),
            (Kind::Other, _) => self.natural().map(exact),
            (Kind::Boolean, _) => self.plain::<bool>().and(self.natural()).map(exact),
            (Kind::Integer, _) if reader.holds(self.plain()?) => self.natural().map(exact),
            (Kind::Float(f32::MANTISSA_DIGITS), _) if self.plain::<f32>().is_none() => None,
            (Kind::Float(_), _) => {
                let float = Content::Float(self.plain::<f64>()?.to_bits());
                Some(exact(self.natural().unwrap_or(Form::Leaf(float))))
            }

            (Kind::Char | Kind::Text | Kind::Bytes | Kind::Identifier, Head::Binary(_)) => {
                self.natural().map(exact)
            }
            (Kind::Text, Head::Atom(atom)) => self.plain::<String>().map(|_| name(atom)),
            (Kind::Identifier, Head::Atom(atom)) => Some(name(atom)),
            (Kind::Char, Head::Atom(_)) => self.plain::<char>().and(self.natural()).map(exact),
            (Kind::Char, _) => Some(lenient(text(self.plain::<char>()?.into()))),
            (Kind::Text, _) => Some(lenient(text(self.plain()?))),
            (Kind::Bytes, _) if self.is_list() => {
                let bytes = self.plain::<Binary>()?.to_vec();
                Some(lenient(Form::Leaf(Content::Bytes(bytes.into()))))
            }
            (Kind::Address | Kind::Uuid, Head::Binary(bytes)) if address::is_text(bytes) => {
                self.natural().map(exact)
            }
            (Kind::Address, Head::Tuple(_)) => Some(exact(text(self.address(reader)?))),
            (Kind::Address, _) => Some(lenient(text(self.address(reader)?))),
            (Kind::Uuid, _) => Some(lenient(text(self.plain::<address::Uuid>()?.0.to_string()))),

            (Kind::Unit | Kind::UnitVariant, _) if self.is_absent() => Some(exact(UNIT)),
            (Kind::Unit, Head::Atom(name)) if name == "ok" => Some(lenient(UNIT)),
            (Kind::UnitStruct, Head::Atom(name)) if reader.identifier()? == name => {
                Some(exact(UNIT))
            }
            (Kind::UnitStruct, Head::Atom(name)) if reader.is_named_after(name) => {
                Some(exact(Form::Unknown))
            }
            (Kind::Enum(None), _) if self.would_become_text() => None,
            (Kind::Enum(variants), _) => self.variant(variants).map(exact),

            (Kind::Sequence | Kind::Array, Head::Binary(bytes)) if reader.is_bytes => {
                let bytes = bytes.iter().map(|byte| Content::Integer((*byte).into()));
                Some(lenient(Form::Leaf(Content::Seq(bytes.collect()))))
            }
            (Kind::Sequence, Head::Tuple(_)) => None,
            (Kind::Array | Kind::Tuple, Head::Map(_)) if !rules::current().is_stored => None,
            (Kind::Sequence | Kind::Array | Kind::Tuple, Head::Map(_)) => {
                self.set_items().map(|_| lenient(Form::Items))
            }
            (Kind::Sequence | Kind::Array | Kind::Tuple, _) => {
                self.elements().map(|_| exact(Form::Elements))
            }

            (Kind::Struct, Head::Tuple(arity)) => {
                let Head::Atom(tag) = self.tag()? else {
                    return None;
                };
                let fits = reader.count == Some(arity - 1) && tag != "ok" && tag != "error";
                match is_named_after(reader.identifier()?, &tag) {
                    true => Some(exact(Form::Unknown)),
                    false => fits.then_some((Fit::Any, Form::Unknown)),
                }
            }
            (Kind::Struct, _) if reader.lacks_fields && !reader.needs_fields => None,
            // The struct fails however it reads the keys, so their collision is a later reader's.
            (Kind::Struct, _) if reader.lacks_fields && self.has_collision() => None,
            (Kind::Struct | Kind::Tagged | Kind::Map, _) => {
                self.pairs()?;
                // A struct detects a repeated field, but a flattened map would lose a value.
                let may_lose = reader.count.is_none() && self.has_collision();
                Some(match (may_lose, self.is_list()) {
                    (true, true) => (Fit::Any, Form::Collision),
                    (true, false) => exact(Form::Collision),
                    (false, true) => lenient(Form::Pairs),
                    (false, false) => exact(Form::Pairs),
                })
            }
            _ => None,
        }
    }

    /// The node, with what its parts inherit if it has this form.
    pub(super) fn as_parent(&self, form: &Form<'de>) -> Node<'de> {
        let mut node = self.node;
        node.is_contested = false;
        if self.readers.len() > 1 && !matches!(form, Form::Leaf(_)) {
            let enters = |it: &&Reader| self.may_accept(it, form) || self.needs(it, form);
            let entering = || self.readers.iter().filter(enters);
            node.is_forked = node.is_forked || entering().nth(1).is_some();
            node.is_contested = self.is_list() || entering().all(|it| it.kind == Kind::Map);
        }
        node
    }

    fn needs(&self, reader: &Reader, form: &Form<'de>) -> bool {
        self.form_for(reader).is_some_and(|(_, own)| own == *form)
    }

    /// Whether one of these readers accepts the original term.
    pub(super) fn is_whole_for(&self, readers: &[Reader]) -> bool {
        readers.iter().any(|reader| match reader.kind {
            Kind::Term(Whole::Atom) => matches!(self.head, Head::Atom(_)),
            Kind::Term(Whole::Binary) => matches!(self.head, Head::Binary(_)),
            _ => reader.is_term(),
        })
    }

    /// The form for a later variant that writes this very term, if `first` would convert it.
    pub(super) fn form_for_rival(&self, first: &Reader, rival: &Reader) -> Option<Form<'de>> {
        use Kind::*;
        let form = match (&self.head, first.kind, rival.kind) {
            (Head::Atom(_), Text | Char, Term(Whole::Atom)) => Form::Sealed,
            (Head::Atom(_), Text | Char, Enum(Some(_))) => self.form_for(rival)?.1,
            (Head::Binary(_), Sequence | Array, Term(Whole::Binary)) => Form::Sealed,
            (Head::Atom(name), Unit, Term(Whole::Atom)) if name != "nil" => Form::Sealed,
            _ => return None,
        };
        // Otherwise `first` takes it anyway, as it does from JSON.
        (!self.needs(first, &form)).then_some(form)
    }

    pub(super) fn has_collision(&self) -> bool {
        *self.has_collision.get_or_init(|| self.find_collision())
    }

    fn find_collision(&self) -> bool {
        let keys = || self.pairs().into_iter().flatten().map(|(key, _)| *key);
        budget::scan(keys().count());
        let all = |is_kind: fn(Head<'_>) -> bool| {
            keys().all(|key| self.input.head_at(key).is_some_and(is_kind))
        };
        let is_stored = rules::current().is_stored;
        let is_none =
            |key: &_| matches!(self.input.head_at(*key), Some(Head::Atom(it)) if is_absent(&it));
        if !is_stored && keys().filter(is_none).nth(1).is_some() {
            return true;
        }
        if all(|key| matches!(key, Head::Atom(_)))
            || (!self.is_list() && all(|key| matches!(key, Head::Binary(_))))
        {
            return false;
        }
        pairs::collision(self.input, keys()).is_some()
            || (self.is_list() && pairs::duplicate(self.input, keys()).is_some())
            || (!is_stored
                && !all(|key| matches!(key, Head::Integer(_)))
                && Keys::default().collision(self.input, keys()).is_some())
    }

    /// Whether a `String` would take this `nil` or boolean in the form of a variant's name,
    /// although another type reads it as it is. Probes miss an enum's variants if several types
    /// read the container, so the enum may well refuse the name.
    fn would_become_text(&self) -> bool {
        let is_rival = |it: &Reader| !matches!(it.kind, Kind::Enum(_) | Kind::Identifier);
        let mut rivals = self.readers.iter().filter(|it| is_rival(it));
        self.node.is_forked
            && matches!(self.head, Head::Atom(_))
            && self.readers.iter().any(|it| it.kind == Kind::Text)
            && self.plain::<String>().is_none()
            && rivals.any(|it| self.form_for(it).is_some())
    }

    fn variant(&self, variants: Option<&'static [&'static str]>) -> Option<Form<'de>> {
        let (tag, arity) = match &self.head {
            Head::Tuple(arity) => (self.tag()?, *arity),
            _ => (self.input.head_at(self.node.position)?, 0),
        };
        let name = match tag {
            Head::Atom(name) => name,
            Head::Binary(name) => std::str::from_utf8(name).ok()?.into(),
            _ => return None,
        };
        let is_result = variants == Some(&["Ok", "Err"]);
        let name: Cow<'de, str> = match &*name {
            "ok" if is_result => "Ok".into(),
            "error" if is_result => "Err".into(),
            _ => name,
        };
        if variants.is_some_and(|variants| !variants.contains(&&*name)) {
            return None;
        }
        Some(Form::Leaf(match arity {
            0 if is_result => Content::Map(vec![(Content::Name(name), Content::Unit)]),
            0 if matches!(self.head, Head::Binary(_)) => return self.natural(),
            0 | 1 => Content::Name(name),
            _ => return Some(Form::Variant(name)),
        }))
    }

    /// In the buffer, addresses read only their text.
    fn address(&self, reader: &Reader) -> Option<String> {
        Some(match reader.expected.as_str() {
            "IP address" => self.plain::<IpAddr>()?.to_string(),
            "IPv4 address" => self.plain::<Ipv4Addr>()?.to_string(),
            "IPv6 address" => self.plain::<Ipv6Addr>()?.to_string(),
            "IPv4 socket address" => self.plain::<SocketAddrV4>()?.to_string(),
            "IPv6 socket address" => self.plain::<SocketAddrV6>()?.to_string(),
            _ => self.plain::<SocketAddr>()?.to_string(),
        })
    }

    /// Whether a reader might accept a form that it does not need, and so get a wrong value.
    pub(super) fn may_misread(&self, reader: &Reader, form: &Form<'de>) -> bool {
        self.may_accept(reader, form) && !self.needs(reader, form)
    }

    fn may_accept(&self, reader: &Reader, form: &Form<'de>) -> bool {
        use Kind::*;
        match (form, reader.kind) {
            (Form::Elements | Form::Items | Form::Field | Form::Leaf(Content::Seq(_)), kind) => {
                // The struct variants of an untagged enum read no sequence.
                let is_struct = kind == Struct && !reader.expected.starts_with("struct variant ");
                is_struct
                    || kind.is_sequence()
                    || matches!(kind, Tuple | Tagged | Bytes | Uuid | Json)
            }
            (Form::Pairs, Enum(_)) => self.pairs().is_some_and(|pairs| pairs.len() == 1),
            (Form::Pairs | Form::Variant(_) | Form::Leaf(Content::Map(_)), kind) => {
                matches!(kind, Enum(_) | Struct | Map | Tagged | Json)
            }
            (Form::Leaf(Content::Name(_) | Content::Bytes(_)), Text) => {
                self.plain::<String>().is_none() && !matches!(self.head, Head::Binary(_))
            }
            (Form::Leaf(Content::Name(_) | Content::Bytes(_)), Bytes | Json)
            | (Form::Leaf(Content::Integer(_) | Content::Float(_)), Float(_))
            | (Form::Leaf(Content::Unit), UnitStruct) => true,
            _ => false,
        }
    }
}
