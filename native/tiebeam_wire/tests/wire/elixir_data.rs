//! Elixir's data round-trips or is refused, in each of serde's representations.

use std::collections::HashMap;
use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_wire::elixir::{Date, Decimal, Keyword, MapSet, Time, Uuid, inspect};
use tiebeam_wire::encode::encode;
use tiebeam_wire::value::{from_bytes, from_term, to_term, unbuffered};
use tiebeam_wire::{Atom, Binary, Term};

fn term(text: &str) -> Term {
    Term::parse(text).unwrap()
}

/// The text of the struct `MyApp.{module}`.
fn struct_text(module: &str, fields: &str) -> String {
    format!("#{{'__struct__' => 'Elixir.MyApp.{module}', {fields}}}")
}

/// Reads a value from a term and from its bytes, which must agree.
pub(crate) fn read<T: DeserializeOwned + PartialEq + Debug>(text: &str) -> Result<T, String> {
    let mut bytes = Vec::new();
    encode(&term(text), &mut bytes);
    let value = from_term::<T>(&term(text)).map_err(|error| error.to_string());
    assert_eq!(
        from_bytes::<T>(&bytes).ok().as_ref(),
        value.as_ref().ok(),
        "{text}"
    );
    value
}

fn refusal<T: DeserializeOwned + PartialEq + Debug>(text: &str) -> String {
    read::<T>(text).expect_err(text)
}

fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T, text: &str) {
    assert_eq!(to_term(&value).unwrap(), term(text));
    assert_eq!(read::<T>(text), Ok(value));
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
#[serde(rename = "Elixir.MyApp.Created")]
struct Created {
    id: u64,
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
#[serde(rename = "Elixir.MyApp.Deleted")]
struct Deleted {
    id: u64,
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
#[serde(rename = "Elixir.MyApp.Renamed")]
struct Renamed {
    name: String,
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
struct Holder<T> {
    value: T,
}

#[derive(Deserialize, Debug, PartialEq)]
struct Flattened<T> {
    #[serde(flatten)]
    inner: Holder<T>,
}

#[derive(Deserialize, Debug, PartialEq)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Internal<T> {
    A { value: T },
}

#[derive(Deserialize, Debug, PartialEq)]
#[serde(tag = "type", content = "value", rename_all = "snake_case")]
enum Adjacent<T> {
    A(T),
}

#[derive(Deserialize, Debug, PartialEq)]
#[serde(untagged)]
enum Untagged<T> {
    Other { other: u8 },
    A { value: T },
}

/// Reads the value directly, and through each of serde's buffers.
fn in_every_mode<T: DeserializeOwned + PartialEq + Debug>(value: &str) -> [Result<T, String>; 5] {
    let text = format!("#{{value => {value}, type => a}}");
    [
        read(&text).map(|holder: Holder<T>| holder.value),
        read(&text).map(|outer: Flattened<T>| outer.inner.value),
        read(&text).map(|Internal::A { value }| value),
        read(&text).map(|Adjacent::A(value)| value),
        read(&text).map(|untagged| match untagged {
            Untagged::A { value } => value,
            Untagged::Other { .. } => unreachable!(),
        }),
    ]
}

fn always_read<T: DeserializeOwned + PartialEq + Debug>(text: &str, expected: T) {
    for (mode, result) in in_every_mode::<T>(text).into_iter().enumerate() {
        assert_eq!(result.as_ref(), Ok(&expected), "mode {mode}");
    }
}

fn always_refused<T: DeserializeOwned + PartialEq + Debug>(text: &str) {
    for (mode, result) in in_every_mode::<T>(text).into_iter().enumerate() {
        assert!(result.is_err(), "mode {mode} read {text} as {result:?}");
    }
}

#[test]
fn unnamed_types_read_any_struct() {
    let created = struct_text("Created", "id => 7");
    always_read(&created, term(&created));
    always_read(
        &created,
        from_term::<HashMap<Atom, Term>>(&term(&created)).unwrap(),
    );

    #[derive(Deserialize, Debug, PartialEq)]
    struct View {
        id: u64,
    }
    always_read(&created, View { id: 7 });
}

#[test]
fn shadowed_untagged_variant_is_rejected() {
    #[derive(Deserialize, Debug, PartialEq)]
    #[serde(untagged)]
    enum Event {
        Created(Created),
        Deleted(Deleted),
        Renamed(Renamed),
        Other(Term),
    }
    let (created, renamed) = (
        struct_text("Created", "id => 7"),
        struct_text("Renamed", "name => a"),
    );
    let unknown = struct_text("Unknown", "size => 1");
    assert_eq!(
        read(&format!("[{renamed}, {created}, {unknown}]")),
        Ok(vec![
            Event::Renamed(Renamed { name: "a".into() }),
            Event::Created(Created { id: 7 }),
            Event::Other(term(&unknown)),
        ])
    );
    let error = refusal::<Event>(&struct_text("Deleted", "id => 7"));
    assert!(
        error.starts_with("cannot read %MyApp.Deleted{} as Created"),
        "{error}"
    );
    assert!(error.contains("struct_tag!"), "{error}");
    let deleted = struct_text("Deleted", "id => 7");
    always_refused::<Event>(&deleted);
    refusal::<Vec<Event>>(&format!("[{renamed}, {deleted}, {renamed}]"));
    always_read(&renamed, Event::Renamed(Renamed { name: "a".into() }));
}

#[test]
fn enums_dispatch_on_full_module_name() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(tag = "__struct__")]
    enum Tagged {
        #[serde(rename = "Elixir.MyApp.Created")]
        Created { id: u64 },
        #[serde(rename = "Elixir.MyApp.Deleted")]
        Deleted(Deleted),
        #[serde(rename = "Elixir.MyApp.Moved")]
        Mislabeled(Created),
    }
    round_trip(
        Tagged::Created { id: 7 },
        &struct_text("Created", "id => 7"),
    );
    round_trip(
        Tagged::Deleted(Deleted { id: 7 }),
        &struct_text("Deleted", "id => 7"),
    );
    to_term(&Tagged::Mislabeled(Created { id: 7 })).unwrap_err();

    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(untagged)]
    enum Event {
        Created(#[serde(with = "unbuffered")] Created),
        Deleted(#[serde(with = "unbuffered")] Deleted),
    }
    round_trip(
        Event::Deleted(Deleted { id: 7 }),
        &struct_text("Deleted", "id => 7"),
    );
}

#[test]
fn struct_with_flatten_keeps_its_module() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(tag = "__struct__", rename = "Elixir.MyApp.Order")]
    struct Order {
        id: u64,
        #[serde(flatten)]
        rest: Holder<Result<(), u8>>,
    }
    let order = Order {
        id: 7,
        rest: Holder { value: Ok(()) },
    };
    assert_eq!(
        to_term(&order).unwrap(),
        term(&struct_text("Order", "id => 7, value => ok"))
    );

    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    struct User {
        id: u64,
        #[serde(flatten)]
        rest: HashMap<Atom, Term>,
    }
    let user = struct_text("User", "id => 7, role => admin");
    assert_eq!(to_term(&read::<User>(&user).unwrap()).unwrap(), term(&user));
}

#[test]
fn struct_field_is_checked_and_written_once() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(rename = "Elixir.MyApp.User")]
    struct User {
        __struct__: Atom,
    }
    let __struct__ = Atom::of("Elixir.MyApp.User");
    round_trip(
        User { __struct__ },
        "#{'__struct__' => 'Elixir.MyApp.User'}",
    );
    refusal::<User>(&struct_text("Order", "id => 7"));
}

#[test]
fn untrusted_strings_never_become_structs() {
    let json = serde_json::json!({"__struct__": "Elixir.File.Stream"});
    let expected = term("#{<<\"__struct__\">> => <<\"Elixir.File.Stream\">>}");
    assert_eq!(to_term(&json).unwrap(), expected);
}

#[test]
fn skipped_fields_of_struct_are_nil() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(rename = "Elixir.MyApp.Post")]
    struct Post {
        id: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        title: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<String>,
    }
    let post = Post {
        id: 1,
        title: None,
        tags: Vec::new(),
    };
    round_trip(
        post,
        &struct_text("Post", "id => 1, title => nil, tags => nil"),
    );
    assert_eq!(
        refusal::<Post>(&struct_text("Post", "tags => nil, id => nil")),
        "id: invalid type: the atom nil, expected u64"
    );
}

#[test]
fn out_of_range_numbers_are_rejected() {
    for text in ["1.0e300", "-3.5e38", "1.0e-300", "9007199254740993"] {
        always_refused::<f32>(text);
    }
    always_refused::<Vec<f32>>("[1.0, 1.0e300]");
    always_refused::<f64>("9007199254740993");
    always_refused::<f64>("18446744073709551615");
    always_refused::<u8>("256");
    always_refused::<i64>("1.0");
    refusal::<f32>("16777217");

    always_read("0.1", 0.1_f32);
    always_read("0", 0.0_f32);
    always_read("1.0e300", 1.0e300_f64);
    always_read("9007199254740992", 9_007_199_254_740_992.0_f64);
    always_read("9007199254740993", 9_007_199_254_740_993_u64);
}

#[test]
fn errors_include_field_path() {
    let input = term("#{value => [#{value => 1.0}, #{value => 1.0e300}]}");
    let error = from_term::<Holder<Vec<Holder<f32>>>>(&input).unwrap_err();
    assert_eq!(error.path(), "value[1].value");
    assert_eq!(
        error.message(),
        "invalid value: the float 1e300, expected f32"
    );
}

#[test]
fn binary_reads_iodata() {
    always_read(
        "[<<\"a\">>, 98, [[], \"c\", [<<255>>]]]",
        Binary::from(&b"abc\xff"[..]),
    );
    assert_eq!(
        read("[[<<\"a\">> | <<\"b\">>] | <<\"c\">>]"),
        Ok(Binary::from("abc"))
    );
    for text in ["[256]", "[-1]", "[a]", "[1 | 2]", "[1.0]", "[<<1:3>>]"] {
        always_refused::<Binary>(text);
    }

    let depth = 100_000;
    let nested = [
        vec![131],
        b"l\0\0\0\x01".repeat(depth),
        b"a!".to_vec(),
        b"j".repeat(depth),
    ];
    assert_eq!(from_bytes(&nested.concat()), Ok(Binary::from("!")));
}

#[test]
fn standard_structs_are_validated() {
    let date = |module: &str, calendar: &str, day: u8| {
        format!(
            "#{{'__struct__' => 'Elixir.{module}', calendar => 'Elixir.Calendar.{calendar}', \
             year => 2023, month => 2, day => {day}}}"
        )
    };
    always_read(&date("Date", "ISO", 28), Date::new(2023, 2, 28).unwrap());
    always_refused::<Date>(&date("Date", "ISO", 29));
    always_refused::<Date>(&date("Date", "Julian", 28));
    always_refused::<Date>(&date("NaiveDateTime", "ISO", 28));

    let time = Time::new(8, 5, 0)
        .unwrap()
        .with_microsecond(120_000, 3)
        .unwrap();
    always_read(&to_term(&time).unwrap().to_string(), time);
    let decimal = Decimal::new(i128::MIN, -2);
    always_read(&to_term(&decimal).unwrap().to_string(), decimal);
    always_refused::<Decimal>(
        "#{'__struct__' => 'Elixir.Decimal', sign => 1, coef => -1, exp => 0}",
    );

    let text = "<<\"00000000-0000-4000-a000-0000000000ff\">>";
    round_trip(
        Uuid::from_bytes(0x4000_a000_0000_0000_00ff_u128.to_be_bytes()),
        text,
    );
    always_refused::<Uuid>(&text.replace("ff", "fg"));
    always_refused::<Uuid>(&text.replace('-', "0"));
}

#[test]
fn keyword_lists_keep_their_form() {
    round_trip(Keyword(Holder { value: 1 }), "[{value, 1}]");
    always_read("[{value, 1}, {value, 2}]", Keyword(Holder { value: 1 }));
    let a = Atom::of("a");
    round_trip(Keyword(vec![(a.clone(), 2), (a, 1)]), "[{a, 2}, {a, 1}]");
    to_term(&Keyword(HashMap::from([("a".to_owned(), 1)]))).unwrap_err();
    always_refused::<Keyword>("[1, 2]");
}

#[test]
fn inspect_is_bounded() {
    let long = Term::from("é".repeat(10_000));
    assert_eq!(inspect(&long).limit(4).to_string(), "\"é...");
    assert_eq!(
        inspect(&Term::List(vec![long; 100])).to_string().len(),
        1024 + 3
    );
    let huge = Term::from(num_bigint::BigInt::from(1) << 1_000_000);
    assert_eq!(inspect(&huge).to_string(), "#Integer<1000001 bits>");
}

#[test]
fn map_set_keeps_its_form_and_all_its_items() {
    let set = |fields: &str| format!("#{{'__struct__' => 'Elixir.MapSet', {fields}}}");
    let current = set("map => #{1 => [], 2 => []}");
    let versioned = set("map => #{1 => [], 2 => []}, version => 2");
    let numbers = MapSet::from_iter([1_u8, 2]);
    assert_eq!(to_term(&numbers).unwrap(), term(&current));
    for text in [current, versioned] {
        let value = read::<MapSet<u8>>(&text).unwrap();
        assert_eq!(value, numbers);
        assert_eq!(to_term(&value).unwrap(), term(&text));
    }

    let other_struct = struct_text("Set", "map => #{1 => []}");
    for text in ["[1, 2]", &other_struct, &set("map => #{a => []}")] {
        assert!(read::<MapSet<u8>>(text).is_err(), "{text}");
    }
    let error = read::<MapSet<String>>(&set("map => #{a => [], <<\"a\">> => []}")).unwrap_err();
    assert!(error.contains("become equal"), "{error}");

    let one = MapSet::from_iter([1_u8]);
    assert_eq!(serde_json::to_string(&one).unwrap(), "[1]");
    assert_eq!(serde_json::from_str::<MapSet<u8>>("[1]").unwrap(), one);
}
