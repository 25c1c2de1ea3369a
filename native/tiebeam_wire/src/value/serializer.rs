//! The serde serializer.

use std::any::{TypeId, type_name};
use std::borrow::Cow;
use std::net::Ipv6Addr;
use std::ops::Range;

use num_bigint::BigInt;
use serde::ser::{self, Serialize};

use super::containers::STRUCT;
use super::embedded::{ATOM, TERM};
use super::gleam::{self, GLEAM};
use super::input::Input;
use super::layouts::Layouts;
use super::names::NAMES;
use super::records::RECORDS;
use super::row_writer::{Field, RowWriter, is_unsearched};
use super::sets::{self, SortKey, is_random_set, is_set};
use super::undefined::UNDEFINED;
use super::variant::has_key;
use super::{Error, from_term, null, passthrough, rules, to_term};
use crate::decode::{Decoder, Limits, tag};
use crate::encode::{
    AtomWriter, InlineAtoms, header, try_write_term, write_big, write_binary, write_float,
    write_integer, write_tuple,
};
use crate::{Atom, Term, atom::AtomTooLong};

/// Writes values as encoded terms, without a version byte.
pub struct Serializer<'a, A = InlineAtoms> {
    out: &'a mut Vec<u8>,
    atoms: &'a mut A,
    /// The offset of the last `()` written: `Ok(())` is `ok`, not `{ok, nil}`.
    unit_at: Option<usize>,
    /// Whether the type that wrote it has been checked.
    is_unit_checked: bool,
    /// The offset of the last `Some` written.
    some_at: Option<usize>,
    /// Whether field names and enum tags are written as atoms instead of strings; see
    /// [`super::names`].
    names_are_atoms: bool,
    /// Whether structs are written as [records](super::records).
    structs_are_records: bool,
    /// The atom for `None`.
    none: &'static str,
    /// Whether [Gleam's conventions](super::gleam) apply.
    is_gleam: bool,
    /// The offset of the last `__struct__` atom that a value wrote.
    struct_key_at: Option<usize>,
    /// Captures a top-level term instead of encoding it, if enabled.
    capture: Option<Capture>,
    /// Number of open containers.
    depth: usize,
    max_depth: usize,
    /// Records the Elixir structs, if enabled.
    pub(super) layouts: Option<Layouts>,
    pub(super) rows: RowWriter,
    /// Sorts the elements of [hash sets](sets), if enabled.
    pub(super) set_order: Option<SortKey>,
}

/// State of top-level term capture.
enum Capture {
    Requested,
    Written(Term),
}

impl<'a, A: AtomWriter> Serializer<'a, A> {
    /// Appends to `out`, and writes atoms with `atoms`.
    pub fn new(out: &'a mut Vec<u8>, atoms: &'a mut A) -> Self {
        Self {
            out,
            atoms,
            unit_at: None,
            is_unit_checked: false,
            some_at: None,
            names_are_atoms: false,
            structs_are_records: false,
            none: "nil",
            is_gleam: false,
            struct_key_at: None,
            capture: None,
            depth: 0,
            max_depth: usize::MAX,
            layouts: None,
            rows: RowWriter::default(),
            set_order: None,
        }
    }

    /// Like [`Serializer::new`], but records the layouts of Elixir structs.
    pub(super) fn recording(out: &'a mut Vec<u8>, atoms: &'a mut A, max_depth: usize) -> Self {
        Self {
            layouts: Some(Layouts::default()),
            max_depth,
            ..Self::new(out, atoms)
        }
    }

    /// Like [`Serializer::new`], but captures a top-level term or binary for
    /// [`Serializer::into_term`] instead of encoding it.
    pub(super) fn capturing(out: &'a mut Vec<u8>, atoms: &'a mut A, max_depth: usize) -> Self {
        Self {
            capture: Some(Capture::Requested),
            max_depth,
            ..Self::new(out, atoms)
        }
    }

    /// Returns the captured term, if any.
    pub(super) fn into_term(self) -> Option<Term> {
        match self.capture {
            Some(Capture::Written(term)) => Some(term),
            _ => None,
        }
    }

    /// Encodes a term, or captures it if it is the top-level value.
    fn term(&mut self, term: Term) -> Result<(), Error> {
        if term.is_atom(STRUCT) {
            self.struct_key_at = Some(self.out.len());
        }
        match &mut self.capture {
            Some(capture @ Capture::Requested) if self.out.is_empty() => {
                *capture = Capture::Written(term)
            }
            _ => try_write_term(&term, self.out, self.atoms)
                .map_err(|error| Error::shape(error.to_string()))?,
        }
        Ok(())
    }

    /// Writes a string as an atom.
    fn as_atom<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let start = self.out.len();
        value.serialize(&mut *self)?;
        // The text begins after the tag and the length.
        let atom = Atom::from_utf8(&self.out[start + 5..]);
        self.out.truncate(start);
        let atom = atom.ok_or_else(|| Error::shape("invalid atom: not UTF-8, or too long"))?;
        if atom == STRUCT {
            self.struct_key_at = Some(start);
        }
        self.atoms.write(&atom, self.out);
        Ok(())
    }

    /// Writes a map key or value. Derived code passes only field names and enum tags as a bare
    /// `str`.
    fn part<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
        if self.names_are_atoms && is_name::<T>() {
            self.as_atom(part)
        } else {
            self.nested(part)
        }
    }

    /// Writes an element of a container.
    #[inline]
    fn nested<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.depth == self.max_depth {
            return Err(too_deep(self.max_depth));
        }
        self.depth += 1;
        let written = value.serialize(&mut *self);
        self.depth -= 1;
        written
    }

    /// Follows the content of a `Some`, a newtype or a variant, which began at `start`. A JSON null
    /// and an untagged unit variant are data, although serde presents them as `()`.
    #[inline]
    fn end_content<T: ?Sized>(&mut self, value: &T, start: usize) {
        if self.unit_at != Some(start) {
            return;
        }
        let is_data = match rules::current().is_stored {
            true => is_json::<T>(),
            false => !std::mem::replace(&mut self.is_unit_checked, true) && !is_unit(value),
        };
        if is_data {
            self.unit_at = None;
        }
    }

    /// Fails if `Some` of this unit variant would be read as `None`.
    fn check_some(&self, variant: &str) -> Result<(), Error> {
        let is_none = match (variant, rules::current()) {
            (_, rules) if rules.is_stored && !rules.is_storing => false,
            (null::UNDEFINED, rules) => rules.is_stored || self.none == variant,
            _ => variant == "nil",
        };
        match is_none {
            true => Err(Error::shape(format!(
                "Some of the variant {variant} would be read as None; rename the variant"
            ))),
            false => Ok(()),
        }
    }

    /// Writes the content of a wrapper that has no term of its own.
    #[inline]
    fn content<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let start = self.out.len();
        value.serialize(&mut *self)?;
        self.end_content(value, start);
        Ok(())
    }

    #[inline]
    fn atom(&mut self, text: &str) -> Result<(), Error> {
        let too_long = |error: AtomTooLong| Error::shape(error.to_string());
        self.atoms.write_text(text, self.out).map_err(too_long)
    }

    /// Begins a tuple of a tag and `len` elements. In Gleam, a tag without elements is an atom.
    fn constructor(&mut self, tag: &str, len: usize) -> Result<Elements<'_, 'a, A>, Error> {
        if len > 0 || !self.is_gleam {
            write_tuple(len + 1, self.out);
        }
        self.atom(tag)?;
        Ok(Elements(self))
    }

    /// Begins a list or a map. Its length is set at the end.
    fn open(&mut self, tag: u8) -> usize {
        let start = self.out.len();
        header(tag, 0, self.out);
        start
    }

    /// Begins a map, or the tuple of a row.
    #[inline]
    fn pairs(&mut self, row: Option<usize>) -> Pairs<'_, 'a, A> {
        self.rows.unsearched += usize::from(row.is_none());
        Pairs {
            start: self.open(row.map_or(tag::MAP, |_| tag::LARGE_TUPLE)),
            serializer: self,
            len: 0,
            module: None,
            struct_key: None,
            names: Vec::new(),
            is_record: false,
            first: None,
            layout: None,
            row,
        }
    }

    fn set_len(&mut self, start: usize, len: usize) -> Result<(), Error> {
        let len = u32::try_from(len).map_err(|_| Error::shape("more than 2^32 elements"))?;
        self.out[start + 1..start + 5].copy_from_slice(&len.to_be_bytes());
        Ok(())
    }

    /// Names the variants of `Result` as Erlang does: `{ok, Value}`.
    fn variant(name: &str, variant: &'static str) -> &'static str {
        match (name, variant) {
            ("Result", "Ok") => "ok",
            ("Result", "Err") => "error",
            _ => variant,
        }
    }
}

/// Whether a key or value of this type is a field name or an enum tag.
fn is_name<T: ?Sized>() -> bool {
    typeid::of::<T>() == TypeId::of::<str>()
}

/// Whether this type has no other value than `()`, or is a pointer to that.
fn is_unit<T: ?Sized>(value: &T) -> bool {
    let name = type_name::<T>().trim_end_matches('>');
    size_of_val(value) == 0 || name.strip_suffix("()").is_some_and(is_pointer)
}

/// Whether this is the start of a type name that consists of references and smart pointers.
fn is_pointer(name: &str) -> bool {
    let is_standard = |path: &str| {
        let path = path.trim_start_matches('&').trim_start_matches("mut ");
        path.is_empty() || path.starts_with("alloc::")
    };
    name.split('<').all(is_standard)
}

/// Whether this is `serde_json::Value`, or a pointer to it. Only the name can tell, since this
/// crate does not depend on that one.
fn is_json<T: ?Sized>() -> bool {
    let name = type_name::<T>().trim_end_matches('>');
    name.ends_with("serde_json::value::Value")
}

/// Returns the module that the value of a `__struct__` key names, if any. A string counts only if
/// it is a serde tag: data must not become a struct.
fn module_of<T: Serialize + ?Sized>(value: &T) -> Option<Atom> {
    match to_term(value).ok()? {
        Term::Atom(module) => Some(module),
        Term::Binary(tag) if is_name::<T>() && tag.starts_with(b"Elixir.") => Atom::from_utf8(&tag),
        _ => None,
    }
}

#[cold]
fn too_deep(limit: usize) -> Error {
    Error::shape(format!("nested deeper than the limit of {limit} levels"))
}

impl<'s, 'a, A: AtomWriter> ser::Serializer for &'s mut Serializer<'a, A> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = List<'s, 'a, A>;
    type SerializeTuple = Elements<'s, 'a, A>;
    type SerializeTupleStruct = Elements<'s, 'a, A>;
    type SerializeTupleVariant = Elements<'s, 'a, A>;
    type SerializeMap = Pairs<'s, 'a, A>;
    type SerializeStruct = Pairs<'s, 'a, A>;
    type SerializeStructVariant = Pairs<'s, 'a, A>;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.atom(if value { "true" } else { "false" })
    }

    fn serialize_i8(self, value: i8) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i16(self, value: i16) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i32(self, value: i32) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_i64(self, value: i64) -> Result<(), Error> {
        write_integer(value, self.out);
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        match i64::try_from(value) {
            Ok(value) => write_integer(value, self.out),
            Err(_) => write_big(&BigInt::from(value), self.out),
        }
        Ok(())
    }

    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_u16(self, value: u16) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_u32(self, value: u32) -> Result<(), Error> {
        self.serialize_i64(value.into())
    }

    fn serialize_u64(self, value: u64) -> Result<(), Error> {
        self.serialize_i128(value.into())
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        match i64::try_from(value) {
            Ok(value) => write_integer(value, self.out),
            Err(_) => write_big(&BigInt::from(value), self.out),
        }
        Ok(())
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        if !value.is_finite() {
            return Err(Error::shape(format!(
                "cannot encode non-finite float {value}"
            )));
        }
        write_float(value, self.out);
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        if u32::try_from(value.len()).is_err() {
            return Err(Error::shape("cannot encode a binary of 4 GiB or more"));
        }
        write_binary(value, self.out);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.atom(if self.is_gleam { "none" } else { self.none })
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        if !self.is_gleam {
            self.some_at = Some(self.out.len());
            return self.content(value);
        }
        write_tuple(2, self.out);
        self.atom("some")?;
        self.nested(value)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.unit_at = Some(self.out.len());
        self.is_unit_checked = false;
        self.atom("nil")
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<(), Error> {
        self.atom(name)
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        _index: u32,
        variant: &'static str,
    ) -> Result<(), Error> {
        if self.some_at == Some(self.out.len()) {
            self.check_some(variant)?;
        }
        self.atom(Serializer::<A>::variant(name, variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        match name {
            ATOM => self.as_atom(value),
            TERM => {
                let term = passthrough::taken_over();
                let is_escaped = self.rows.begin_escape(term.as_ref(), self.out);
                if let Some(term) = term {
                    self.term(term)?;
                } else {
                    // Serde buffered the value, so the encoded term is wrapped in a binary.
                    let start = self.out.len();
                    value.serialize(&mut *self)?;
                    self.out.drain(start..start + 5);
                }
                if is_escaped {
                    write_integer(0, self.out);
                }
                Ok(())
            }
            NAMES => {
                let outer = std::mem::replace(&mut self.names_are_atoms, true);
                let written = value.serialize(&mut *self);
                self.names_are_atoms = outer;
                written
            }
            GLEAM => {
                let outer = (self.structs_are_records, self.is_gleam);
                (self.structs_are_records, self.is_gleam) = (true, true);
                let written = value.serialize(&mut *self);
                (self.structs_are_records, self.is_gleam) = outer;
                written
            }
            RECORDS | UNDEFINED => {
                let outer = (self.structs_are_records, self.none);
                self.structs_are_records |= name == RECORDS;
                self.none = "undefined";
                let written = value.serialize(&mut *self);
                (self.structs_are_records, self.none) = outer;
                written
            }
            _ if self.is_gleam => {
                write_tuple(2, self.out);
                self.atom(&gleam::constructor(name))?;
                self.nested(value)
            }
            _ => self.content(value),
        }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        match (self.structs_are_records, name, variant) {
            (true, "IpAddr", "V4") => return self.nested(value),
            (true, "IpAddr", "V6") => {
                return self.nested(&from_term::<Ipv6Addr>(&to_term(value)?)?.segments());
            }
            _ => {}
        }
        let variant = Serializer::<A>::variant(name, variant);
        let start = self.out.len();
        write_tuple(2, self.out);
        self.atom(variant)?;
        let value_at = self.out.len();
        self.nested(value)?;
        self.end_content(value, value_at);
        if name == "Result" && !self.is_gleam && self.unit_at == Some(value_at) {
            self.out.truncate(start);
            return self.atom(variant);
        }
        Ok(())
    }

    fn serialize_seq(self, _len: Option<usize>) -> Result<List<'s, 'a, A>, Error> {
        Ok(List {
            start: self.open(tag::LIST),
            serializer: self,
            len: 0,
        })
    }

    fn collect_seq<I>(self, elements: I) -> Result<(), Error>
    where
        I: IntoIterator<Item: Serialize>,
    {
        if self.is_gleam && is_set::<I>() && !rules::current().is_stored {
            self.constructor("set", 1)?;
            return self.collect_map(elements.into_iter().map(|it| (it, &[(); 0][..])));
        }
        let mut list = self.serialize_seq(None)?;
        let mut elements = elements.into_iter();
        elements
            .try_for_each(|element| ser::SerializeSeq::serialize_element(&mut list, &element))?;
        if let Some(key) = list.serializer.set_order
            && is_random_set::<I>()
        {
            sets::sort(&mut list.serializer.out[list.start + 5..], key)?;
        }
        ser::SerializeSeq::end(list)
    }

    fn serialize_tuple(self, len: usize) -> Result<Elements<'s, 'a, A>, Error> {
        write_tuple(len, self.out);
        Ok(Elements(self))
    }

    fn serialize_tuple_struct(
        self,
        name: &'static str,
        len: usize,
    ) -> Result<Elements<'s, 'a, A>, Error> {
        if !self.is_gleam {
            return self.serialize_tuple(len);
        }
        self.constructor(&gleam::constructor(name), len)
    }

    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Elements<'s, 'a, A>, Error> {
        self.constructor(variant, len)
    }

    fn serialize_map(self, _len: Option<usize>) -> Result<Pairs<'s, 'a, A>, Error> {
        Ok(self.pairs(None))
    }

    fn serialize_struct(self, name: &'static str, _len: usize) -> Result<Pairs<'s, 'a, A>, Error> {
        let row = match self.structs_are_records {
            true => None,
            false => self.rows.begin(self.out),
        };
        let mut pairs = self.pairs(row);
        if name.starts_with("Elixir.") {
            pairs.set_module(name.into())?;
            let layouts = pairs.serializer.layouts.as_ref().filter(|_| row.is_none());
            pairs.layout = layouts.map(|layouts| (name, layouts.fields.len()));
        } else if pairs.serializer.structs_are_records {
            return pairs.into_record(name);
        }
        Ok(pairs)
    }

    fn serialize_struct_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        _len: usize,
    ) -> Result<Pairs<'s, 'a, A>, Error> {
        if self.structs_are_records {
            return self.serialize_map(None)?.into_record(variant);
        }
        write_tuple(2, self.out);
        self.atom(variant)?;
        self.serialize_map(None)
    }
}

/// A list that is being written.
pub struct List<'s, 'a, A> {
    serializer: &'s mut Serializer<'a, A>,
    start: usize,
    len: usize,
}

impl<A: AtomWriter> ser::SerializeSeq for List<'_, '_, A> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let index = self.len;
        if index == 1 && is_unsearched(&self.serializer.out[self.start + 5..]) {
            self.serializer.rows.unsearched += 1;
        }
        self.len += 1;
        self.serializer
            .nested(value)
            .map_err(|error| error.in_element(index))
    }

    fn end(self) -> Result<(), Error> {
        let out = &mut *self.serializer.out;
        let elements = self.start + 5;
        if self.len > 1 && is_unsearched(&out[elements..]) {
            self.serializer.rows.unsearched -= 1;
        }
        if self.len == 0 {
            out.truncate(self.start);
            out.push(tag::NIL);
            return Ok(());
        }
        // A list of bytes is written as a string, as long as its length fits.
        let is_byte = |element: &[u8]| matches!(element, [tag::SMALL_INTEGER, _]);
        if let Ok(len) = u16::try_from(self.len)
            && out.len() - elements == 2 * self.len
            && out[elements..].chunks_exact(2).all(is_byte)
        {
            let from = self.start + 3;
            out[self.start] = tag::STRING;
            out[self.start + 1..from].copy_from_slice(&len.to_be_bytes());
            for i in 0..self.len {
                out[from + i] = out[elements + 2 * i + 1];
            }
            out.truncate(from + self.len);
            return Ok(());
        }
        out.push(tag::NIL);
        self.serializer.set_len(self.start, self.len)
    }
}

/// A tuple that is being written.
pub struct Elements<'s, 'a, A>(&'s mut Serializer<'a, A>);

impl<A: AtomWriter> ser::SerializeTuple for Elements<'_, '_, A> {
    type Ok = ();
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.0.nested(value)
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

impl<A: AtomWriter> ser::SerializeTupleStruct for Elements<'_, '_, A> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.0.nested(value)
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

impl<A: AtomWriter> ser::SerializeTupleVariant for Elements<'_, '_, A> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.0.nested(value)
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

/// A map, record or row that is being written.
pub struct Pairs<'s, 'a, A> {
    serializer: &'s mut Serializer<'a, A>,
    start: usize,
    len: usize,
    /// The module, once the map is known to be an Elixir struct.
    module: Option<Cow<'static, str>>,
    /// The offset of the pending key, if it is `__struct__`.
    struct_key: Option<usize>,
    /// The field names that were written as strings. In a struct they must be atoms.
    names: Vec<Range<usize>>,
    /// Whether keys are omitted, and the header becomes that of a tuple.
    is_record: bool,
    /// The name and the offset of a struct variant's first field.
    first: Option<(&'static str, usize)>,
    /// The module and the index of the first field, if the struct's layout is recorded.
    layout: Option<(&'static str, usize)>,
    /// The index of the first field, if the struct is a row.
    row: Option<usize>,
}

impl<A: AtomWriter> Pairs<'_, '_, A> {
    fn into_record(mut self, tag: &str) -> Result<Self, Error> {
        self.serializer.atom(tag)?;
        self.is_record = true;
        Ok(self)
    }

    /// Elixir structs and records always have all of their fields.
    fn skip(&mut self, key: &'static str) -> Result<(), Error> {
        match self.module {
            Some(_) if key != STRUCT => self.field(key, &()),
            None if self.is_record => self.field(key, &None::<()>),
            _ => Ok(()),
        }
    }

    /// Writes `__struct__`, once: the serde name, a tag and a field may all supply it.
    fn set_module(&mut self, module: Cow<'static, str>) -> Result<(), Error> {
        match &self.module {
            Some(first) if *first == module => {}
            Some(first) => {
                return Err(Error::shape(format!(
                    "a struct cannot be both {first} and {module}; give its tag and its serde \
                     name the same module"
                )));
            }
            None if self.row.is_some() => self.module = Some(module),
            None => {
                self.len += 1;
                self.serializer.atom(STRUCT)?;
                self.serializer.atom(&module)?;
                self.module = Some(module);
            }
        }
        Ok(())
    }

    fn field<T: Serialize + ?Sized>(&mut self, key: &'static str, value: &T) -> Result<(), Error> {
        if key == STRUCT
            && let Some(module) = module_of(value)
        {
            if std::mem::take(&mut self.is_record) {
                if self.len > 0 {
                    return Err(Error::shape(
                        "among records, `__struct__` must be the first field",
                    ));
                }
                // Remove the record's tag, which follows the header.
                self.serializer.out.truncate(self.start + 5);
            }
            return self.set_module(module.to_string().into());
        }
        self.len += 1;
        if !self.is_record && self.row.is_none() {
            self.serializer.atom(key)?;
        }
        if let (Some(_), Some(layouts)) = (self.layout, &mut self.serializer.layouts) {
            layouts.fields.push(key);
        }
        let count = self.serializer.rows.count;
        let written = self.serializer.part(value);
        if self.row.is_some() {
            let has_rows = self.serializer.rows.count > count;
            self.serializer.rows.fields.push(Field { key, has_rows });
        }
        written.map_err(|error| error.in_key(key))
    }

    /// Fails for a record with one field that would be read as the fields of its variant by name.
    fn check_record(&self) -> Result<(), Error> {
        let (Some((key, at)), 1, true) = (self.first, self.len, self.is_record) else {
            return Ok(());
        };
        let is_ambiguous = match &self.serializer.out[at..] {
            _ if self.serializer.is_gleam => false,
            [tag::NIL] | [tag::MAP, 0, 0, 0, 0] => self.serializer.some_at == Some(at),
            value => {
                let input = Input::Bytes(Decoder::from_slice(value, &Limits::DEFAULT));
                has_key(input, key).unwrap_or(false)
            }
        };
        match is_ambiguous {
            true => Err(Error::shape(
                "as the only field of a record, this value would be read as the variant's fields \
                 by name; use a newtype variant",
            )
            .in_key(key)),
            false => Ok(()),
        }
    }

    fn finish(self) -> Result<(), Error> {
        let Serializer { rows, out, .. } = self.serializer;
        if let Some(start) = self.row {
            rows.finish(self.module, start, out);
            return self.serializer.set_len(self.start, self.len);
        }
        rows.unsearched -= 1;
        if let (Some((module, start)), Some(layouts)) = (self.layout, &mut self.serializer.layouts)
        {
            layouts.finish(module, start);
        }
        if self.is_record {
            let mut header = Vec::new();
            // In Gleam, a constructor without fields is an atom.
            if self.len > 0 || !self.serializer.is_gleam {
                write_tuple(self.len + 1, &mut header);
            }
            self.serializer
                .out
                .splice(self.start..self.start + 5, header);
            self.serializer.unit_at = None;
            return Ok(());
        }
        if self.module.is_some() {
            for name in self.names.into_iter().rev() {
                let text = &self.serializer.out[name.start + 5..name.end];
                let too_long = || Error::shape("a field name is too long for an atom");
                let atom = Atom::from_utf8(text).ok_or_else(too_long)?;
                let mut encoded = Vec::new();
                self.serializer.atoms.write(&atom, &mut encoded);
                self.serializer.out.splice(name, encoded);
                self.serializer.unit_at = None;
            }
        }
        self.serializer.set_len(self.start, self.len)
    }
}

impl<A: AtomWriter> ser::SerializeMap for Pairs<'_, '_, A> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.len += 1;
        let start = self.serializer.out.len();
        self.serializer.struct_key_at = None;
        self.serializer.part(key)?;
        self.struct_key = self.serializer.struct_key_at.filter(|at| *at == start);
        if is_name::<T>() && !self.serializer.names_are_atoms {
            let out = &self.serializer.out;
            self.struct_key = (out[start + 5..] == *STRUCT.as_bytes()).then_some(start);
            self.names.push(start..out.len());
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if let Some(start) = self.struct_key.take()
            && let Some(module) = module_of(value)
        {
            self.serializer.out.truncate(start);
            self.names.pop_if(|name| name.start == start);
            self.len -= 1;
            return self.set_module(module.to_string().into());
        }
        self.serializer.part(value)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl<A: AtomWriter> ser::SerializeStruct for Pairs<'_, '_, A> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        key: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.field(key, value)
    }

    fn skip_field(&mut self, key: &'static str) -> Result<(), Error> {
        self.skip(key)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}

impl<A: AtomWriter> ser::SerializeStructVariant for Pairs<'_, '_, A> {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(
        &mut self,
        key: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.first.get_or_insert((key, self.serializer.out.len()));
        self.serializer.some_at = None;
        self.field(key, value)
    }

    fn skip_field(&mut self, key: &'static str) -> Result<(), Error> {
        if self.is_record {
            self.skip(key)
        } else {
            Ok(())
        }
    }

    fn end(self) -> Result<(), Error> {
        self.check_record()?;
        self.finish()
    }
}
