//! A `nil` that stands for a field's default fails the first read, which then starts again.

use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use tiebeam_wire::Term;
use tiebeam_wire::value::{Error, from_bytes, from_term, to_vec};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename = "Elixir.Order")]
struct Order {
    #[serde(default)]
    discount: i64,
    #[serde(default)]
    note: String,
    cents: u32,
}

fn order(discount: &str, note: &str, cents: &str) -> String {
    let fields = format!("discount => {discount}, note => {note}, cents => {cents}");
    format!("#{{'__struct__' => 'Elixir.Order', {fields}}}")
}

fn expected(discount: i64, note: &str, cents: u32) -> Order {
    Order {
        discount,
        note: note.into(),
        cents,
    }
}

/// Reads a term, and its bytes with `nil` in the short and in the long encoding of an atom.
fn read<T: DeserializeOwned + PartialEq + Debug>(text: &str) -> Result<T, Error> {
    let term = Term::parse(text).unwrap();
    let (value, bytes) = (from_term(&term), to_vec(&term).unwrap());
    assert_eq!(from_bytes(&bytes), value, "{text}");
    let (mut long, mut rest) = (Vec::new(), &bytes[..]);
    while let Some(at) = rest.windows(5).position(|it| it == b"\x77\x03nil") {
        long.extend([&rest[..at], b"\x76\x00\x03nil"].concat());
        rest = &rest[at + 5..];
    }
    long.extend(rest);
    assert_eq!(from_bytes(&long), value, "{text}");
    value
}

#[test]
fn set_and_unset_fields_mix_in_nested_containers() {
    let orders = [
        order("1", "tea", "2"),
        order("nil", "milk", "3"),
        order("4", "nil", "5"),
        order("nil", "nil", "6"),
    ];
    let value =
        read::<(Result<Vec<Order>, ()>, u8)>(&format!("{{{{ok, [{}]}}, 7}}", orders.join(",")));
    let orders = [(1, "tea", 2), (0, "milk", 3), (4, "", 5), (0, "", 6)];
    let orders = orders.map(|(discount, note, cents)| expected(discount, note, cents));
    assert_eq!(value, Ok((Ok(orders.into()), 7)));
}

#[test]
fn nil_without_a_default_is_reported_at_its_place() {
    let orders = [order("nil", "nil", "1"), order("nil", "tea", "nil")];
    let error = read::<Vec<Order>>(&format!("[{}]", orders.join(","))).unwrap_err();
    assert_eq!(error.path(), "[1].cents");
    assert!(error.message().contains("nil"), "{error}");
}

/// An invalid value counts as absent.
#[derive(Debug, PartialEq)]
struct Lenient<T>(Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Ok(Self(T::deserialize(input).ok()))
    }
}

#[test]
fn type_that_ignores_such_an_error_shifts_nothing() {
    let (invalid, valid) = (order("1", "tea", "nil"), order("nil", "milk", "3"));
    let value = read(&format!("{{[{invalid}, {invalid}], 7}}"));
    assert_eq!(value, Ok((Lenient::<Vec<Order>>(None), 7)));
    let value = read(&format!("{{{invalid}, {valid}, 7}}"));
    assert_eq!(
        value,
        Ok((Lenient::<Order>(None), expected(0, "milk", 3), 7))
    );
    let value = read(&format!("{{{valid}, {invalid}, 7}}"));
    assert_eq!(
        value,
        Ok((expected(0, "milk", 3), Lenient::<Order>(None), 7))
    );
}
