//! An error names the Elixir struct that a type refused.

use std::collections::HashMap;
use std::fmt::Debug;
use std::ops::Range;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tiebeam_wire::Term;
use tiebeam_wire::elixir::{Date, Decimal};
use tiebeam_wire::encode::encode;
use tiebeam_wire::value::{from_bytes, from_term};

const DECIMAL: &str = "#{'__struct__' => 'Elixir.Decimal', sign => 1, coef => 15, exp => -1}";
const RANGE: &str = "#{first => 1, last => 300, step => 1, '__struct__' => 'Elixir.Range'}";

const DECIMAL_REMEDY: &str = "; convert the %Decimal{} with Decimal.to_float/1, to_integer/1 or \
                              to_string/1, or read it as a tiebeam_node::elixir::Decimal";
const RANGE_REMEDY: &str = "; convert the Range with Enum.to_list/1, or read it as a struct with \
                            the fields first, last and step";

/// The error for a term, which must be the same for its bytes.
fn refusal<T: DeserializeOwned + Debug>(text: &str) -> String {
    let (term, mut bytes) = (Term::parse(text).unwrap(), Vec::new());
    encode(&term, &mut bytes);
    let error = from_term::<T>(&term).unwrap_err().to_string();
    assert_eq!(from_bytes::<T>(&bytes).unwrap_err().to_string(), error);
    error
}

#[derive(Deserialize, Debug, PartialEq)]
struct Item<T> {
    value: T,
}

#[derive(Deserialize, Debug, PartialEq)]
struct Flattened<T> {
    #[serde(flatten)]
    item: Item<T>,
}

#[derive(Deserialize, Debug, PartialEq)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Tagged<T> {
    Item { value: T },
}

#[derive(Deserialize, Debug, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Variant<T> {
    Newtype(T),
    Tuple(u8, T),
    Struct { value: T },
}

/// Number of [`refusals`] before those behind `flatten` and `tag`.
const UNBUFFERED: usize = 8;

/// The errors of `T` for a term in each kind of container, with their paths.
fn refusals<T: DeserializeOwned + Debug>(text: &str) -> [(&'static str, String); 10] {
    let item = format!("#{{type => item, value => {text}}}");
    [
        ("", refusal::<T>(text)),
        ("", refusal::<Option<T>>(text)),
        ("[0]: ", refusal::<Vec<T>>(&format!("[{text}]"))),
        ("value: ", refusal::<Item<T>>(&item)),
        (
            "value: ",
            refusal::<Item<T>>(&format!("{{'Item', {text}}}")),
        ),
        (
            "newtype: ",
            refusal::<Variant<T>>(&format!("{{newtype, {text}}}")),
        ),
        (
            "tuple[1]: ",
            refusal::<Variant<T>>(&format!("{{tuple, 1, {text}}}")),
        ),
        (
            "struct.value: ",
            refusal::<Variant<T>>(&format!("{{struct, {item}}}")),
        ),
        ("", refusal::<Flattened<T>>(&item)),
        ("", refusal::<Tagged<T>>(&item)),
    ]
}

#[test]
fn a_refused_decimal_or_range_is_named_with_a_remedy() {
    for (errors, found, expected, remedy) in [
        (refusals::<f64>(DECIMAL), "Decimal", "f64", DECIMAL_REMEDY),
        (refusals::<u64>(DECIMAL), "Decimal", "u64", DECIMAL_REMEDY),
        (
            refusals::<Vec<u32>>(RANGE),
            "Range",
            "a sequence",
            RANGE_REMEDY,
        ),
        (refusals::<String>(RANGE), "Range", "a string", RANGE_REMEDY),
        (
            refusals::<(u8, u8)>(RANGE),
            "Range",
            "a tuple of size 2",
            RANGE_REMEDY,
        ),
    ] {
        for (path, error) in errors {
            let message = format!("invalid type: %{found}{{}}, expected {expected}{remedy}");
            assert_eq!(error, format!("{path}{message}"));
        }
    }
}

#[test]
fn a_type_that_reads_other_maps_gives_the_remedy() {
    #[derive(Deserialize, Debug, PartialEq)]
    #[serde(untagged)]
    enum Number {
        Integer(i64),
        Float(f64),
    }

    // Serde's buffer does not reveal which map has failed a type that takes its keys.
    for (errors, remedy) in [
        (&refusals::<Item<u8>>(DECIMAL)[..], DECIMAL_REMEDY),
        (&refusals::<Number>(DECIMAL)[..], DECIMAL_REMEDY),
        (&refusals::<Date>(DECIMAL)[..UNBUFFERED], DECIMAL_REMEDY),
        (&refusals::<Range<u32>>(RANGE)[..UNBUFFERED], RANGE_REMEDY),
        (
            &refusals::<HashMap<String, u32>>(RANGE)[..UNBUFFERED],
            RANGE_REMEDY,
        ),
    ] {
        for (_path, error) in errors {
            assert!(error.ends_with(remedy), "{error}");
            assert_eq!(error.matches(remedy).count(), 1, "{error}");
        }
    }
}

#[test]
fn any_other_struct_is_named() {
    for (path, error) in refusals::<u64>("#{'__struct__' => 'Elixir.MyApp.User', id => 1}") {
        assert_eq!(
            error,
            format!("{path}invalid type: %MyApp.User{{}}, expected u64")
        );
    }
}

#[test]
fn a_struct_is_not_blamed_for_its_content() {
    #[derive(Deserialize, Debug, PartialEq)]
    struct Bounds {
        last: u8,
    }

    assert_eq!(
        refusal::<Bounds>(RANGE),
        "last: invalid value: integer `300`, expected u8"
    );
    assert_eq!(
        refusal::<Decimal>(&DECIMAL.replace("sign => 1", "sign => 2")),
        "invalid sign or coefficient in a Decimal"
    );
    let order = "#{'__struct__' => 'Elixir.MyApp.Order', type => item, value => #{a => 1}}";
    for error in [
        refusal::<Flattened<u64>>(order),
        refusal::<Tagged<u64>>(order),
        refusal::<Variant<Flattened<u64>>>(&format!("{{newtype, {order}}}")),
    ] {
        assert!(
            error.ends_with("invalid type: map, expected u64"),
            "{error}"
        );
    }
}
