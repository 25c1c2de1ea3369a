//! Derives the Elixir type of a Rust type from its `Deserialize` implementation, so that `@spec`s
//! follow serde's attributes and need no derive of their own.
//!
//! A probe is a deserializer without data. It descends along a path of child indexes, and fails
//! with the shape that the implementation asks for at the end of the path. [`describe`] runs one
//! probe for each part of a type. Parts that no probe can reach become `term()`.

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::StrDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Visitor};
use tiebeam_wire::value::RowPlan;

use super::Type;

/// Maximum nesting depth of a described type. Deeper parts would make a `@spec` unreadable.
const MAX_DEPTH: usize = 8;

/// Maximum number of fields in a plan with nested rows. The plan of structs that refer to each other
/// grows exponentially with its depth, and so would the contract and the generated code.
const MAX_PLAN_FIELDS: usize = 200;

type Names = &'static [&'static str];

/// What a `Deserialize` implementation asks for.
#[derive(Debug, PartialEq)]
enum Shape {
    Leaf(Type),
    Newtype,
    Option,
    List,
    Map,
    Tuple(usize),
    Struct(&'static str, Names),
    Enum(&'static str, Names),
    UnitVariant,
}

pub(crate) fn describe<T: Deserialize<'static>>() -> Type {
    let probe = |path: &[usize]| enter(PhantomData::<T>, path).err();
    let mut ty = explore(&|path| probe(path).unwrap_or(unknown()), &[]);
    ty.plan = ty.plan.map(|plan| {
        let mut plans = (1..MAX_DEPTH).rev().map(|depth| truncate(&plan, depth));
        let deepest = plans.find(|plan| field_count(plan) <= MAX_PLAN_FIELDS);
        deepest.unwrap_or_else(|| truncate(&plan, 0))
    });
    ty
}

/// Keeps `depth` levels of nested rows. Deeper structs travel as maps.
fn truncate(plan: &RowPlan, depth: usize) -> RowPlan {
    let nested = |plan: &RowPlan| Some(truncate(plan, depth.checked_sub(1)?));
    let fields = plan.fields.iter();
    let fields = fields.map(|(key, plan)| (*key, plan.as_ref().and_then(nested)));
    let mut truncated = plan.clone();
    truncated.fields = fields.collect();
    truncated
}

fn field_count(plan: &RowPlan) -> usize {
    let nested = plan.fields.iter().filter_map(|(_, plan)| plan.as_ref());
    plan.fields.len() + nested.map(field_count).sum::<usize>()
}

/// Returns the field names of a struct, also of an optional one.
pub(crate) fn fields<T: Deserialize<'static>>() -> Option<Names> {
    let probe = |path: &[usize]| enter(PhantomData::<T>, path).err();
    match (probe(&[])?, probe(&[0])) {
        (Shape::Struct(_, names), _) | (Shape::Option, Some(Shape::Struct(_, names))) => {
            Some(names)
        }
        _ => None,
    }
}

fn explore(probe: &dyn Fn(&[usize]) -> Shape, path: &[usize]) -> Type {
    let child = |index| explore(probe, &[path, &[index]].concat());
    let shape = probe(path);
    let is_named = matches!(shape, Shape::Struct(..) | Shape::Enum(..));
    let is_recursive = is_named && (0..path.len()).any(|length| probe(&path[..length]) == shape);
    match shape {
        Shape::Leaf(leaf) => leaf,
        _ if is_recursive || path.len() >= MAX_DEPTH => Type::any(),
        Shape::Newtype | Shape::UnitVariant => child(0),
        Shape::Option => Type::option(child(0)),
        Shape::List => Type::list(child(0)),
        Shape::Map => match child(0) {
            // The keys of a struct with a flattened field are identifiers.
            key if key == Type::any() => Type::basic("map"),
            key => Type::map(key, child(1)),
        },
        Shape::Tuple(length) => Type::tuple((0..length).map(child)),
        // Its coefficient is read as any term, but is a number.
        Shape::Struct(name @ "Elixir.Decimal", names) => {
            Type::structure(name, names, |_| Type::basic("integer"))
        }
        Shape::Struct(name, names) => Type::structure(name, names, child),
        Shape::Enum("Result", ["Ok", "Err"]) => Type::result(child(0), child(1)),
        Shape::Enum(_, []) => Type::basic("none"),
        Shape::Enum(_, names) => Type::union(names.iter().enumerate().map(|(index, name)| {
            let (tag, path) = (Type::literal(name), [path, &[index]].concat());
            let element = |index| explore(probe, &[&path[..], &[index]].concat());
            match probe(&path) {
                Shape::UnitVariant => tag,
                Shape::Tuple(length) => {
                    Type::tuple([tag].into_iter().chain((0..length).map(element)))
                }
                _ => Type::tuple([tag, child(index)]),
            }
        })),
    }
}

fn unknown() -> Shape {
    Shape::Leaf(Type::any())
}

fn basic<T>(name: &'static str) -> Result<T, Shape> {
    Err(Shape::Leaf(Type::basic(name)))
}

/// Probes a value. Some of Tiebeam's types look like any term to serde, so they are known by name.
fn enter<'de, S: DeserializeSeed<'de>>(seed: S, path: &[usize]) -> Result<S::Value, Shape> {
    let name = type_name::<S::Value>();
    let name = name.split('<').next().unwrap_or(name);
    let own = name.strip_prefix("tiebeam_wire::");
    match own.and_then(|name| name.rsplit("::").next()) {
        Some("Pid") => basic("pid"),
        Some("Port") => basic("port"),
        Some("Reference") => basic("reference"),
        Some("Map") => basic("map"),
        Some("Keyword") => basic("keyword"),
        Some("Uuid") => basic("string"),
        _ => seed.deserialize(Probe(path)),
    }
}

#[derive(Clone, Copy)]
struct Probe<'a>(&'a [usize]);

impl<'a> Probe<'a> {
    /// Takes the next step of the path, or reports the shape if the path ends here.
    fn descend(self, shape: Shape) -> Result<Child<'a>, Shape> {
        let (&index, path) = self.0.split_first().ok_or(shape)?;
        let names = &[];
        Ok(Child { index, path, names })
    }
}

macro_rules! leaves {
    ($($name:literal: $($method:ident)+;)+) => {$($(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
            basic($name)
        }
    )+)+};
}

impl<'de> de::Deserializer<'de> for Probe<'_> {
    type Error = Shape;

    leaves! {
        "term": deserialize_any deserialize_ignored_any deserialize_identifier;
        "boolean": deserialize_bool;
        "integer": deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128;
        "byte": deserialize_u8;
        "non_neg_integer": deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128;
        "float": deserialize_f32 deserialize_f64;
        "string": deserialize_char deserialize_str deserialize_string;
        "binary": deserialize_bytes deserialize_byte_buf;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Leaf(Type::literal("nil")))
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: V,
    ) -> Result<V::Value, Shape> {
        Err(Shape::Leaf(Type::literal(name)))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Shape> {
        match name.strip_prefix("$tiebeam::") {
            Some("Atom") => basic("atom"),
            Some("Binary") => basic("binary"),
            Some(_) => basic("term"),
            None => visitor.visit_newtype_struct(Probe(self.descend(Shape::Newtype)?.path)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_some(Probe(self.descend(Shape::Option)?.path))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_seq(self.descend(Shape::List)?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_seq(self.descend(Shape::Tuple(len))?)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Shape> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_map(self.descend(Shape::Map)?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Shape> {
        let child = self.descend(Shape::Struct(name, names))?;
        visitor.visit_map(Child { names, ..child })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: Names,
        visitor: V,
    ) -> Result<V::Value, Shape> {
        let child = self.descend(Shape::Enum(name, names))?;
        visitor.visit_enum(Child { names, ..child })
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = Shape;

    fn unit_variant(self) -> Result<(), Shape> {
        Err(Shape::UnitVariant)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Shape> {
        enter(seed, self.descend(Shape::Newtype)?.path)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Shape> {
        de::Deserializer::deserialize_tuple(self, len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value, Shape> {
        de::Deserializer::deserialize_struct(self, "", names, visitor)
    }
}

/// Leads a visitor to one element, field or variant.
struct Child<'a> {
    index: usize,
    path: &'a [usize],
    /// The names of the fields or variants; empty in sequences and maps.
    names: Names,
}

impl<'de> de::SeqAccess<'de> for Child<'_> {
    type Error = Shape;

    fn next_element_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Shape>
    where
        S: DeserializeSeed<'de>,
    {
        let Some(remaining) = self.index.checked_sub(1) else {
            return enter(seed, self.path).map(Some);
        };
        self.index = remaining;
        seed.deserialize(Placeholder).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Child<'_> {
    type Error = Shape;

    fn next_key_seed<S>(&mut self, seed: S) -> Result<Option<S::Value>, Shape>
    where
        S: DeserializeSeed<'de>,
    {
        match self.names.get(self.index) {
            Some(name) => seed.deserialize(StrDeserializer::new(name)).map(Some),
            None => de::SeqAccess::next_element_seed(self, seed),
        }
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Shape> {
        // Never succeeds, even if the type ignores the probe's error: the visitor would go on.
        enter(seed, self.path).and(Err(unknown()))
    }
}

impl<'de, 'a> de::EnumAccess<'de> for Child<'a> {
    type Error = Shape;
    type Variant = Probe<'a>;

    fn variant_seed<S>(self, seed: S) -> Result<(S::Value, Probe<'a>), Shape>
    where
        S: DeserializeSeed<'de>,
    {
        let name = self.names.get(self.index).ok_or(unknown())?;
        let variant = seed.deserialize(StrDeserializer::new(name))?;
        Ok((variant, Probe(self.path)))
    }
}

/// Supplies a simple value for a map key, or a tuple element, that precedes the probed child.
struct Placeholder;

macro_rules! placeholders {
    ($($visit:ident $arguments:tt: $($method:ident)+;)+) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
            visitor.$visit $arguments
        }
    )+)+};
}

impl<'de> de::Deserializer<'de> for Placeholder {
    type Error = Shape;

    placeholders! {
        visit_u8(1): deserialize_any;
        visit_bool(true): deserialize_bool;
        visit_str("a"): deserialize_char deserialize_str deserialize_string;
        visit_none(): deserialize_option;
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl de::Error for Shape {
    fn custom<T: fmt::Display>(_: T) -> Self {
        unknown()
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for Shape {}

#[cfg(test)]
mod tests {
    #![allow(dead_code)]

    use std::collections::BTreeMap;

    use serde::Deserialize;
    use tiebeam_wire::elixir::{Date, Decimal, Keyword};

    use super::*;
    use crate::service::Handle;
    use crate::{Atom, Binary, Pid, Term};

    #[track_caller]
    fn assert_type<T: Deserialize<'static>>(expected: &str) {
        assert_eq!(describe::<T>().term, Term::parse(expected).unwrap());
    }

    #[test]
    fn containers_and_terms_map_to_typespecs() {
        assert_type::<BTreeMap<String, Vec<f64>>>("{map, [string, {list, float}]}");
        assert_type::<(i8, bool, Option<Atom>, Pid)>(
            "{tuple, [integer, boolean, {union, [atom, {literal, nil}]}, pid]}",
        );
        assert_type::<Result<(), Binary>>(
            "{union, [{literal, ok}, {tuple, [{literal, error}, binary]}]}",
        );
        assert_type::<Term>("term");
        assert_type::<Vec<Date>>("{list, {struct, 'Elixir.Date'}}");
        assert_type::<Keyword<Vec<(Atom, u8)>>>("keyword");
    }

    #[test]
    fn handles_are_found_wherever_a_type_allows_them() {
        #[derive(Deserialize)]
        #[serde(rename = "Elixir.Shop.Row")]
        struct Row<T> {
            day: Date,
            value: T,
        }
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Hidden {
            Handle(Handle<u8>),
        }
        #[derive(Deserialize)]
        struct Flat {
            #[serde(flatten)]
            row: Row<Handle<u8>>,
        }
        fn holds<T: Deserialize<'static>>() -> bool {
            describe::<Vec<Row<Option<T>>>>().may_hold_handle
        }

        assert!(holds::<Handle<u8>>() && holds::<BTreeMap<String, (u8, Handle<u8>)>>());
        assert!(holds::<Term>() && holds::<Hidden>() && holds::<Flat>());
        assert!(holds::<Keyword<Vec<(Atom, Handle<u8>)>>>());
        assert!(!holds::<String>() && !holds::<Result<(f64, Pid), Binary>>());
        assert!(!holds::<Decimal>());
    }

    #[test]
    fn structs_and_enums_follow_serde_attributes() {
        #[derive(Deserialize)]
        #[serde(rename = "Elixir.Shop.User")]
        struct User {}
        #[derive(Deserialize)]
        struct Id(u64);
        #[derive(Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum Event {
            Opened,
            Moved(i32, i32),
            Paid((Id,)),
            Closed { by: User },
        }
        assert_type::<Event>(
            "{union, [{literal, opened}, {tuple, [{literal, moved}, integer, integer]}, \
             {tuple, [{literal, paid}, {tuple, [non_neg_integer]}]}, \
             {tuple, [{literal, closed}, {fields, [{by, {struct, 'Elixir.Shop.User'}}]}]}]}",
        );
    }

    #[test]
    fn recursive_and_self_describing_types_are_terms() {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Label {
            Text(String),
        }
        #[derive(Deserialize)]
        struct Tree {
            label: Label,
            children: Vec<Tree>,
        }
        #[derive(Deserialize)]
        struct Endless(Box<Endless>);
        assert_type::<Tree>("{fields, [{label, term}, {children, {list, term}}]}");
        assert_type::<Endless>("term");
    }
}
