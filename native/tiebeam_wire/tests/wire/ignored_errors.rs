//! A type that ignores an error, or its whole term, must not shift the terms that follow.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::net::IpAddr;

use proptest::prelude::*;
use serde::de::{DeserializeOwned, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tiebeam_wire::value::gleam::Gleam;
use tiebeam_wire::value::{RowPlan, from_bytes, from_decoder, from_rows, from_term, to_vec};
use tiebeam_wire::{Atom, Binary, Decoder, Limits, Pid, Term};

use crate::signals::random;
use crate::support::any_term;

/// An invalid value counts as absent.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lenient<T>(Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Ok(Self(T::deserialize(input).ok()))
    }
}

/// Does not read its term.
#[derive(Debug, PartialEq)]
struct Unread;

impl<'de> Deserialize<'de> for Unread {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Ok(Self)
    }
}

/// Counts the valid parts of a list, a map or a variant, and ignores the errors of the others.
#[derive(Debug, PartialEq)]
struct Valid<const KIND: char>(usize);

impl<'de, const KIND: char> Deserialize<'de> for Valid<KIND> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        match KIND {
            'l' => input.deserialize_seq(Self(0)),
            'm' | 'k' => input.deserialize_map(Self(0)),
            _ => input.deserialize_enum("Valid", &["ok"], Self(0)),
        }
    }
}

impl<'de, const KIND: char> Visitor<'de> for Valid<KIND> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("parts")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self, A::Error> {
        while let Some(element) = list.next_element::<u8>().transpose() {
            self.0 += usize::from(element.is_ok());
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        if KIND == 'k' {
            return Ok(Self(usize::from(map.next_key::<Atom>().is_ok())));
        }
        while let Some(pair) = map.next_entry::<Atom, u8>().transpose() {
            self.0 += usize::from(pair.is_ok());
        }
        Ok(self)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<Self, A::Error> {
        let (_, content) = variant.variant::<String>()?;
        let is_valid = match KIND {
            'u' => content.unit_variant().is_ok(),
            'n' => content.newtype_variant::<u8>().is_ok(),
            't' => content.tuple_variant(2, Valid::<'l'>(0)).is_ok(),
            _ => true,
        };
        Ok(Self(usize::from(is_valid)))
    }
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename = "line")]
struct Line {
    sku: String,
    count: u8,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Speed {
    Normal,
    Days(u8),
    Between(u8, u8),
    Line { count: u8 },
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum Either {
    Counts(Vec<u8>),
    Count(u8),
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename = "order")]
struct Order<T> {
    tip: T,
    cents: Option<u32>,
}

const CENTS: u32 = 4999;

const INVALID: &[&str] = &[
    "2",
    "[300]",
    "[1, [300], 2]",
    "[1, 2 | {300, []}]",
    "[{a, 1}, {300, 2, 1}, {b, 2}]",
    "[a, {1, 2}, {b, [300]}]",
    "#{cents => 300}",
    "#{1 => [300], a => 2}",
    "[#{count => <<\"2\">>, sku => tea}]",
    "#{'__struct__' => 'Elixir.Decimal', sign => 1, coef => 300, exp => -2}",
    "#{'__struct__' => 'Elixir.MapSet', map => #{a => [], 1 => []}}",
    "{ok, 300}",
    "{ok, 300, [300]}",
    "{some, [300]}",
    "{days, 300, 300}",
    "{between, a, 300}",
    "{line, #{count => [300]}}",
    "{line, 1, 300}",
    "{300, 0, 0, 1}",
    "#Pid<a@h, 1, 2, 3>",
];

fn term(text: &str) -> Term {
    Term::parse(text).unwrap()
}

fn read<T: DeserializeOwned + PartialEq + Debug>(term: &Term) -> T {
    let name = std::any::type_name::<T>();
    let value = from_term(term).unwrap_or_else(|error| panic!("{term} as {name}: {error}"));
    let bytes = to_vec(term).unwrap();
    let encoded = from_bytes::<T>(&bytes);
    assert_eq!(encoded.as_ref(), Ok(&value), "{term} as {name}");
    value
}

/// Reads `tip` before a number, in each kind of container and as an argument.
fn keeps_what_follows<T: DeserializeOwned + PartialEq + Debug>(tip: &Term) {
    let pair = || [tip.clone(), CENTS.into()];
    let fields = || {
        [Term::atom("tip"), Term::atom("cents")]
            .into_iter()
            .zip(pair())
    };
    let orders = [
        Term::Map(fields().collect()),
        Term::List(fields().map(|(k, v)| Term::tuple([k, v])).collect()),
        Term::tuple([Term::atom("order"), tip.clone(), CENTS.into()]),
    ];
    for order in orders {
        assert_eq!(read::<Order<T>>(&order).cents, Some(CENTS), "{order}");
    }
    assert_eq!(read::<(T, u32)>(&Term::tuple(pair())).1, CENTS, "{tip}");
    let result = Term::tuple([Term::atom("ok"), tip.clone()]);
    let results = Term::list([result, CENTS.into()]);
    assert_eq!(read::<(Result<T, ()>, u32)>(&results).1, CENTS, "{tip}");

    let bytes = to_vec(&Term::tuple(pair())).unwrap();
    let mut arguments = Decoder::from_slice(&bytes[3..], &Limits::DEFAULT);
    from_decoder::<T>(&mut arguments).unwrap();
    assert_eq!(from_decoder(&mut arguments), Ok(CENTS), "{tip}");
    assert_eq!(arguments.end(), Ok(()));
}

fn check_all_types(tip: &Term) {
    macro_rules! lenient {
        ($($type:ty),*) => { $(keeps_what_follows::<Lenient<$type>>(tip);)* };
    }
    lenient!(
        u8,
        String,
        Binary,
        Pid,
        IpAddr,
        Line,
        Vec<Line>,
        Speed,
        Either
    );
    lenient!(
        Vec<Lenient<u8>>,
        BTreeMap<Lenient<u8>, u8>,
        Option<Unread>,
        Gleam<Option<Unread>>
    );
    lenient!(Result<Lenient<(u8, u8)>, ()>, Result<Unread, ()>);
    lenient!(
        Valid<'l'>,
        Valid<'m'>,
        Valid<'k'>,
        Valid<'u'>,
        Valid<'n'>,
        Valid<'t'>,
        Valid<'-'>
    );
    keeps_what_follows::<Unread>(tip);
}

#[test]
fn invalid_values_shift_nothing() {
    for text in INVALID {
        check_all_types(&term(text));
    }
}

proptest! {
    #![proptest_config(random(32))]

    #[test]
    fn random_values_shift_nothing(tip in any_term()) {
        check_all_types(&tip);
    }
}

#[test]
fn valid_parts_after_an_invalid_one_are_read() {
    let list = read::<Vec<Lenient<u8>>>(&term("[1, [2], #{3 => 4}, 5]"));
    assert_eq!(list, [Some(1), None, None, Some(5)].map(Lenient));
    assert_eq!(read::<Valid<'l'>>(&term("[1, [2, 3], 4 | {5}]")), Valid(2));
    let map = term("#{{1} => 2, a => [3, 4], b => 5}");
    assert_eq!(read::<Valid<'m'>>(&map), Valid(1));
}

/// The sender then repeats the request with maps, which the type may well accept.
#[test]
fn ignored_error_in_a_row_fails_the_read() {
    let plan = RowPlan::new("line", [("sku", None), ("count", None)].into());
    let bytes = to_vec(&term("{tea, 2}")).unwrap();
    let row = || Decoder::from_slice(&bytes[1..], &Limits::DEFAULT);
    from_rows::<Lenient<BTreeMap<String, Term>>>(&mut row(), Some(&plan)).unwrap_err();
    let line = from_rows::<Lenient<Line>>(&mut row(), Some(&plan)).unwrap();
    assert_eq!(line.0.map(|line| line.count), Some(2));
}

#[test]
fn error_of_a_discarded_pass_does_not_fail_a_row() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Item {
        Line(Line),
        Other(Term),
    }

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "t", content = "c", rename_all = "snake_case")]
    enum Event {
        Added(Item),
    }

    let plan = RowPlan::new("Event", [("t", None), ("c", None)].into());
    let parts = ["tea", "[1 | 0]", "#{a => [1 | 0]}", "{1, 2}", "[]", "1.5"];
    let lines = parts.map(|sku| format!("#{{sku => {sku}, count => 1}}"));
    for item in lines.iter().map(String::as_str).chain(parts) {
        let bytes = to_vec(&term(&format!("{{added, {item}}}"))).unwrap();
        let mut row = Decoder::from_slice(&bytes[1..], &Limits::DEFAULT);
        let map = term(&format!("#{{t => added, c => {item}}}"));
        let expected = from_term::<Event>(&map).unwrap();
        assert_eq!(from_rows(&mut row, Some(&plan)), Ok(expected), "{item}");
    }
}
