//! Behind `flatten`, `tag`, `content` and `untagged`, a type reads what it reads as a plain field
//! or from JSON, and what Rust writes comes back.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::CString;
use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_wire::elixir::{self, Date};
use tiebeam_wire::value::gleam::Gleam;
use tiebeam_wire::value::records::Records;
use tiebeam_wire::value::{from_bytes, from_term, to_term, to_vec};
use tiebeam_wire::{Atom, Binary, Pid, Term};
use uuid::Uuid;

use crate::deferred::received;
use crate::support::contains;

trait Data: Serialize + DeserializeOwned + PartialEq + Debug + Clone {}
impl<T: Serialize + DeserializeOwned + PartialEq + Debug + Clone> Data for T {}

macro_rules! data {
    ($($item:item)*) => { $(#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)] $item)* };
}

data! {
    struct Field<T> { v: T }
    struct Flat<T> { #[serde(flatten)] inner: T }
    #[serde(tag = "t", rename_all = "snake_case")]
    enum Internal<T> { A { v: T } }
    #[serde(tag = "t", content = "v", rename_all = "snake_case")]
    enum Adjacent<T> { A(T) }
    #[serde(untagged)]
    enum Either<L, R> { Left(L), Right(R) }

    #[serde(rename = "user")]
    struct User { name: String, email: String }
    struct Profile { bio: Option<String>, age: Option<u8> }
    #[serde(rename = "Elixir.Post")]
    struct Post { name: String, #[serde(default, skip_serializing_if = "Vec::is_empty")] tags: Vec<u8> }
    #[serde(rename_all = "snake_case")]
    enum Shape {
        Null,
        Dot,
        Circle(u8),
        Many(Vec<u8>),
        Line(u8, u8),
        Rect { bio: u8, age: u8 },
        Search { filter: Option<BTreeMap<String, String>> },
    }
    struct Ping;
    struct Rgb(u8, u8, u8);
}

mod conversions;
mod cost;
mod json;
mod keys;
mod stored;
mod untagged;

/// Terms as programs send them.
const LEAVES: &[&str] = &[
    "0",
    "1",
    "97",
    "-1",
    "300",
    "16777217",
    "9007199254740993",
    "18446744073709551616",
    "1.5",
    "1.0e300",
    "nil",
    "undefined",
    "null",
    "true",
    "ok",
    "error",
    "dot",
    "a",
    "'Ping'",
    "<<>>",
    "<<\"a\">>",
    "<<\"red\">>",
    "<<\"dot\">>",
    "<<\"ok\">>",
    "<<\"null\">>",
    "<<\"abcd\">>",
    "<<255, 0, 1, 2>>",
    "<<10, 0, 0, 1>>",
    "<<0:128>>",
    "<<\"sixteen letters!\">>",
    "<<\"10.0.0.1\">>",
    "\"10.0.0.1\"",
    "<<\"2001:db8::1:2:33\">>",
    "<<\"10.0.0.1:80\">>",
    "<<\"550e8400-e29b-41d4-a716-446655440000\">>",
    "[]",
    "\"abc\"",
    "[1, 2, 3]",
    "[a, b]",
    "[<<\"a\">>, <<\"b\">>]",
    "[<<\"a\">> | <<\"b\">>]",
    "[{bio, <<\"a\">>}, {age, 1}]",
    "[{other, 1}]",
    "[{1, a}, {1, b}]",
    "\"host\"",
    "{}",
    "{1, 2}",
    "{1, 2, 3}",
    "{10, 0, 0, 1}",
    "{0, 0, 0, 0, 0, 0, 0, 1}",
    "{{10, 0, 0, 1}, 80}",
    "{'V4', {10, 0, 0, 1}}",
    "{ok, 1}",
    "{ok, 1, 2}",
    "{ok, nil}",
    "{error, <<\"denied\">>}",
    "{user, <<\"a\">>, <<\"b\">>}",
    "{dot}",
    "{dot, nil}",
    "{circle, 1}",
    "{many, 1, 2}",
    "{many, [1]}",
    "{line, 1, 2}",
    "{line, {1, 2}}",
    "{rect, 1, 2}",
    "{rect, #{bio => 1, age => 2}}",
    "{search, #{}}",
    "{search, nil}",
    "{search, #{<<\"a\">> => <<\"1\">>}}",
    "#{}",
    "#{circle => 1}",
    "#{0 => a, 1 => b}",
    "#{a => 1, <<\"a\">> => 2}",
    "#{undefined => 1}",
    "#{name => a, email => <<\"b\">>}",
    "#{bio => null, age => nil}",
    "#{secs => 1, nanos => 2}",
    "#{'__struct__' => 'Elixir.Ecto.Association.NotLoaded', '__field__' => profile}",
    "#{'__struct__' => 'Elixir.MapSet', map => #{1 => []}}",
    "#{'__struct__' => 'Elixir.Date', calendar => 'Elixir.Calendar.ISO', year => 2024, month => 2, day => 9}",
    "#Pid<a@h, 1, 2, 3>",
];

/// Calls a generic function for each of the types that programs declare.
macro_rules! for_each_type {
    ($check:ident, $term:expr) => {
        for_each_type!($check, $term;
            u8, i64, u128, f32, f64, bool, char, (), String, Option<String>, Option<Term>, Atom,
            Binary, CString, Pid, Term, Vec<u8>, Vec<u32>, Vec<String>, Vec<Option<Term>>,
            BTreeSet<u8>, [u8; 4], (u8, u8), (Atom, String), Rgb, Ping, User, Profile, Shape,
            Vec<Shape>, Result<u8, String>, Result<(), ()>, Result<(u8, u8), Term>,
            BTreeMap<String, Term>, BTreeMap<Atom, Option<Shape>>, IpAddr, Ipv4Addr, Ipv6Addr,
            Option<Shape>, Flat<Profile>, SocketAddr, Uuid, elixir::Uuid, Date, Duration, serde_json::Value)
    };
    ($check:ident, $term:expr; $($type:ty),*) => { [$($check::<$type>($term)),*].concat() };
}

fn term(text: &str) -> Term {
    Term::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Reads a value from a term and from its bytes, which must agree.
fn read<T: Data>(term: &Term) -> Result<T, String> {
    let value = from_term::<T>(term).map_err(|error| error.to_string());
    let encoded = from_bytes::<T>(&to_vec(term).unwrap());
    assert_eq!(encoded.as_ref().ok(), value.as_ref().ok(), "{term}");
    value
}

/// Reads a term behind each attribute. `None` means that a catch-all took it.
fn behind_attributes<T: Data>(value: &Term) -> [(&'static str, Result<Option<T>, String>); 6] {
    let map = term(&format!("#{{v => {value}, t => a}}"));
    let left = |either| match either {
        Either::Left(value) => Some(value),
        Either::<T, Term>::Right(term) => {
            assert_eq!(term, *value);
            None
        }
    };
    type Nested<T> = Internal<Vec<Either<Adjacent<T>, ()>>>;
    let nested = read(&term(&format!("#{{t => a, v => [{map}]}}")));
    let nested = nested.map(|Nested::A { mut v }| match v.remove(0) {
        Either::Left(Adjacent::A(value)) => Some(value),
        Either::Right(()) => None,
    });
    let flat = |flat: Flat<Option<Field<T>>>| flat.inner.map(|field| field.v);
    [
        (
            "flatten",
            read(&map).map(|flat: Flat<Field<T>>| Some(flat.inner.v)),
        ),
        ("flattened Option", read(&map).map(flat)),
        ("tag", read(&map).map(|Internal::A { v }| Some(v))),
        ("content", read(&map).map(|Adjacent::A(value)| Some(value))),
        ("untagged", read(value).map(left)),
        ("nested", nested),
    ]
}

/// What `serde_json` reads behind an attribute, if the term is JSON data that a plain field refuses.
fn only_from_json<T: Data>(value: &Term) -> Option<T> {
    // Our own types have another representation in JSON.
    let is_ours = std::any::type_name::<T>().contains("tiebeam_wire");
    let json = json::from_erlang(&json::without_structs(value)).filter(|_| !is_ours)?;
    read::<T>(&to_term(&json).unwrap()).err()?;
    let tagged = serde_json::from_value(serde_json::json!({"t": "a", "v": json}));
    tagged.map(|Internal::A { v }| v).ok()
}

/// The [`differences`] other than refusals that recommend `unbuffered`.
fn changes<T: Data>(value: &Term) -> Vec<String> {
    let differences = differences::<T>(value).into_iter();
    differences.filter(|it| !is_refusal(it)).collect()
}

fn is_refusal(difference: &str) -> bool {
    difference.contains("value::unbuffered")
}

/// Describes each attribute that changes the result, other than by the rules of JSON.
fn differences<T: Data>(value: &Term) -> Vec<String> {
    let (plain, lenient) = (read::<T>(value).ok(), only_from_json::<T>(value));
    // As from JSON, a catch-all takes 128-bit integers.
    let is_caught = std::any::type_name::<T>() == "u128" && json::from_erlang(value).is_some();
    let is_right = |result: &Result<Option<T>, String>| match result {
        Ok(None) => plain.is_none() || is_caught,
        Ok(read) => *read == plain || *read == lenient,
        Err(_) => plain.is_none(),
    };
    let name = std::any::type_name::<T>();
    let results = behind_attributes::<T>(value).into_iter();
    results
        .filter(|(_, result)| !is_right(result))
        .map(|(mode, result)| format!("{value} as {name} behind {mode}: {result:?}, not {plain:?}"))
        .collect()
}

/// Like [`changes`], for what Rust writes of the value that it has read.
fn changes_on_return<T: Data>(value: &Term) -> Vec<String> {
    let Ok(value) = read::<T>(value) else {
        return Vec::new();
    };
    let written = to_term(&value).unwrap();
    let record = to_term(&Records(&value)).inspect_err(|error| {
        assert!(error.message().contains("use a newtype variant"), "{error}");
    });
    assert_eq!(read(&written), Ok(value), "{written}");
    let terms = std::iter::once(written).chain(record);
    terms.flat_map(|term| changes::<T>(&term)).collect()
}

/// The number of refusals is pinned, or a reader that refused every term would pass. All are
/// for records and 128-bit integers.
fn assert_no_changes(step: usize, expected_refusals: usize) {
    let leaves = LEAVES.iter().step_by(step);
    let differences = leaves.flat_map(|text| for_each_type!(differences, &term(text)));
    let (refusals, changes): (Vec<_>, Vec<_>) = differences.partition(|it| is_refusal(it));
    assert_eq!(changes.join("\n"), "");
    assert_eq!(refusals.len(), expected_refusals, "{refusals:#?}");
}

#[test]
fn attributes_keep_the_meaning_of_some_everyday_terms() {
    assert_no_changes(8, 8);
}

#[test]
#[ignore = "full tier"]
fn attributes_keep_the_meaning_of_all_everyday_terms() {
    assert_no_changes(1, 28);
}

fn any_term() -> impl Strategy<Value = String> {
    let leaf = prop::sample::select(LEAVES).prop_map(str::to_owned);
    leaf.prop_recursive(2, 6, 3, |inner| {
        let forms = [
            "[$1]",
            "[$1, $2]",
            "{$1, $2}",
            "{ok, $1}",
            "{error, $1}",
            "{circle, $1}",
            "{many, $1}",
            "{search, $1}",
            "{rect, $1}",
            "{line, $1, $2}",
            "#{bio => $1, age => $2}",
            "#{name => $1, <<\"email\">> => $2}",
            "[{age, $1}, {bio, $2}]",
        ];
        (prop::sample::select(forms.to_vec()), inner.clone(), inner)
            .prop_map(|(form, first, second)| form.replace("$1", &first).replace("$2", &second))
    })
}

/// A case crosses its term with every type and attribute, so only the full tier runs many. It also
/// takes a new seed for each run, which a failure prints. `PROPTEST_RNG_SEED` and `PROPTEST_CASES`
/// override the seed and the number of cases.
fn config() -> ProptestConfig {
    static NEW_SEED: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
    let seed = std::env::var_os("TIEBEAM_FULL").map_or(1, |_| *NEW_SEED);
    let mut config = ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(seed);
    }
    let is_set = |name| std::env::var_os(name).is_some();
    if !is_set("PROPTEST_CASES") && !is_set("TIEBEAM_FULL") {
        config.cases = 6;
    }
    config
}

/// The environment that repeats a run.
fn replay(config: &ProptestConfig) -> String {
    let (seed, cases) = (config.rng_seed, config.cases);
    format!("PROPTEST_RNG_SEED={seed} PROPTEST_CASES={cases}")
}

/// Whether a term has a shape of `map_that_is_nearly_json_can_become_an_empty_struct`.
fn has_map_that_is_nearly_json(term: &Term) -> bool {
    let is_number = |it: &Term| matches!(it, Term::Integer(_) | Term::Big(_) | Term::Float(_));
    let is_beyond_json = |it: &Term| match it {
        Term::Binary(bytes) => str::from_utf8(bytes).is_err(),
        Term::Map(map) => map.iter().any(|(key, _)| is_number(key)),
        _ => false,
    };
    contains(term, &|it| match it {
        Term::Map(map) => map.iter().any(|(_, it)| contains(it, &is_beyond_json)),
        _ => false,
    })
}

/// A term, and a map with it as its field, each as a tree and as a typed server receives it.
fn requests(value: &Term) -> [[Term; 2]; 2] {
    let map = term(&format!("#{{v => {value}, t => a}}"));
    [value.clone(), map].map(|tree| [received(&tree), tree])
}

/// Describes each value or error text that differs between the two forms of [`requests`].
fn changes_when_deferred<T: Data>([value, map]: &[[Term; 2]; 2]) -> Vec<String> {
    fn change<T: Data>([deferred, tree]: &[Term; 2]) -> Option<String> {
        let found = from_term::<T>(deferred);
        let expected = from_term::<T>(tree);
        let name = std::any::type_name::<T>();
        (found != expected).then(|| format!("{tree} as {name}: {found:?}, not {expected:?}"))
    }
    let changes = [
        change::<T>(value),
        change::<Either<T, Term>>(value),
        change::<Flat<Field<T>>>(map),
        change::<Internal<T>>(map),
        change::<Adjacent<T>>(map),
    ];
    changes.into_iter().flatten().collect()
}

#[test]
fn deferred_everyday_terms_are_read_like_their_trees() {
    let step = std::env::var_os("TIEBEAM_FULL").map_or(4, |_| 1);
    for text in LEAVES.iter().step_by(step) {
        let requests = requests(&term(text));
        assert!(requests[0][0].is_deferred(), "{text}");
        assert_eq!(for_each_type!(changes_when_deferred, &requests), [""; 0]);
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn attributes_keep_the_meaning_of_random_terms(text in any_term()) {
        let term = term(&text);
        let mut changes = for_each_type!(changes, &term);
        if has_map_that_is_nearly_json(&term) {
            changes.retain(|change| !change.contains("Profile { bio: None, age: None }"));
        }
        prop_assert!(changes.is_empty(), "{}:\n{}", replay(&config()), changes.join("\n"));
    }

    #[test]
    fn deferred_random_terms_are_read_like_their_trees(text in any_term()) {
        let requests = requests(&term(&text));
        let changes = for_each_type!(changes_when_deferred, &requests);
        prop_assert!(changes.is_empty(), "{}:\n{}", replay(&config()), changes.join("\n"));
    }

    #[test]
    fn written_values_return_from_behind_attributes(text in any_term()) {
        let changes = for_each_type!(changes_on_return, &term(&text));
        prop_assert!(changes.is_empty(), "{}:\n{}", replay(&config()), changes.join("\n"));
    }
}

/// Checks that a term is read as this value, plainly and behind every attribute.
#[track_caller]
fn always<T: Data>(text: &str, expected: T) {
    assert_eq!(read(&term(text)).as_ref(), Ok(&expected));
    for (mode, result) in behind_attributes::<T>(&term(text)) {
        assert_eq!(result, Ok(Some(expected.clone())), "{text} behind {mode}");
    }
}

#[track_caller]
fn never<T: Data>(text: &str) {
    read::<T>(&term(text)).unwrap_err();
    assert_eq!(changes::<T>(&term(text)), [""; 0]);
}

#[test]
fn catch_all_does_not_hide_a_default() {
    let post = Post {
        name: "a".into(),
        tags: vec![],
    };
    assert_eq!(changes::<Post>(&to_term(&post).unwrap()), [""; 0]);
}

#[test]
fn absent_values_are_not_text() {
    for absent in ["nil", "undefined", "null"] {
        always(absent, None::<String>);
        always(absent, serde_json::Value::Null);
        always(absent, term(absent));
        never::<String>(absent);
    }
    let mixed = (
        None::<Shape>,
        Shape::Null,
        (),
        term("undefined"),
        Atom::of("null"),
        term("nil"),
    );
    always("{nil, null, undefined, undefined, null, nil}", mixed);
}

#[test]
fn null_in_an_option_is_read_by_name() {
    data! { enum Level { Low, #[serde(other)] Other } }
    let named = (
        Some(Shape::Null),
        Some(Atom::of("null")),
        Some(term("null")),
    );
    always("{null, null, null}", named);
    let absent = (
        None::<Level>,
        None::<Pid>,
        None::<()>,
        None::<serde_json::Value>,
    );
    always("{null, null, null, null}", absent);
}

#[test]
fn unit_variant_has_no_content() {
    for content in ["nil", "undefined", "ok", "[]", "#{}"] {
        never::<Shape>(&format!("{{dot, {content}}}"));
    }
    always("{ok, nil}", Ok::<(), ()>(()));
}

#[test]
fn flattened_fields_are_read_inside_another_attribute() {
    let inner = Profile {
        bio: None,
        age: Some(1),
    };
    always(
        "#{age => 1}",
        Flat {
            inner: inner.clone(),
        },
    );
    always("[{age, 1}]", Flat { inner });
    let inner = Internal::A {
        v: Shape::Line(1, 2),
    };
    always("#{t => a, v => {line, 1, 2}}", Flat { inner });
    never::<Flat<Option<User>>>("#{'__struct__' => 'Elixir.NotLoaded'}");
    never::<Flat<BTreeMap<String, Term>>>("#{a => 1, <<\"a\">> => 2}");
}

#[test]
fn content_of_a_struct_variant_is_read_like_a_struct() {
    data! {
        #[serde(tag = "t", content = "v", rename_all = "snake_case")]
        enum Update { Set { age: Option<u8> } }
    }
    always("#{v => [{age, 1}], t => set}", Update::Set { age: Some(1) });
    never::<Update>("#{t => set, v => [{id, 1}]}");
    // As from JSON.
    let unset = read(&term("#{t => set, v => #{id => 1}}"));
    assert_eq!(unset, Ok(Update::Set { age: None }));
}

#[test]
fn flags_of_a_proplist_are_buffered_as_true() {
    let inner = Field { v: true };
    always("[other, v]", Flat { inner });
    let v = Either::<Shape, _>::Right(true);
    always("[other, v]", Field { v });
}

#[test]
fn record_with_one_field_returns_or_is_refused() {
    let search = |key: Option<&str>| Shape::Search {
        filter: Some(
            key.map(|key| (key.to_owned(), "1".to_owned()))
                .into_iter()
                .collect(),
        ),
    };
    for ambiguous in [search(None), search(Some("filter"))] {
        let error = to_term(&Records(ambiguous)).unwrap_err();
        assert!(error.message().contains("use a newtype variant"), "{error}");
    }
    let text = r#"[{search, #{<<"a">> => <<"1">>}}, {search, #{filter => #{}}}, {search, #{}}]"#;
    always(
        text,
        vec![
            search(Some("a")),
            search(None),
            Shape::Search { filter: None },
        ],
    );
}

#[test]
fn reading_that_discards_everything_fails() {
    for foreign in ["#{'__struct__' => 'Elixir.NotLoaded'}", "[{id, 1}]"] {
        never::<Profile>(foreign);
        never::<Flat<Profile>>(foreign);
    }
    never::<Profile>("#{id => 1}");
    never::<Profile>("#{id => {1, 2}}");
    never::<Flat<Profile>>("#{id => {1, 2}}");
    always(
        "#{}",
        Profile {
            bio: None,
            age: None,
        },
    );
    always(
        "#{id => 1, age => nil}",
        Profile {
            bio: None,
            age: None,
        },
    );
    let filter = Some([("a".to_owned(), "1".to_owned())].into());
    always(
        "{search, #{<<\"a\">> => <<\"1\">>}}",
        Shape::Search { filter },
    );

    for colliding in ["#{a => 1, <<\"a\">> => 2}", "[{\"a\", 1}, {<<\"a\">>, 2}]"] {
        never::<BTreeMap<String, u8>>(colliding);
        never::<Flat<BTreeMap<String, u8>>>(colliding);
    }
    never::<BTreeMap<u8, u8>>("[{1, 1}, {1, 2}]");
    never::<HashMap<Binary, u8>>("#{\"a\" => 1, <<\"a\">> => 2}");
}

#[test]
fn addresses_and_uuids_read_text_bytes_and_tuples() {
    let v4 = Ipv4Addr::new(10, 0, 0, 1);
    for text in [
        "<<\"10.0.0.1\">>",
        "\"10.0.0.1\"",
        "<<10, 0, 0, 1>>",
        "{10, 0, 0, 1}",
    ] {
        always(text, v4);
        always(text, IpAddr::V4(v4));
    }
    let v6: Ipv6Addr = "2001:db8::1:2:33".parse().unwrap();
    for text in [
        "<<\"2001:db8::1:2:33\">>",
        "{8193, 3512, 0, 0, 0, 1, 2, 51}",
    ] {
        always(text, v6);
        always(text, IpAddr::V6(v6));
    }
    for text in [
        "<<\"10.0.0.1:80\">>",
        "{{10, 0, 0, 1}, 80}",
        "{'V4', {{10, 0, 0, 1}, 80}}",
    ] {
        always(text, SocketAddr::from((v4, 80)));
    }
    // The bytes of the first two are UTF-8.
    let uuids = [
        "1b6f2c41-7d09-4ec3-a912-5e3a60770b24".parse().unwrap(),
        Uuid::nil(),
        Uuid::max(),
    ];
    for uuid in uuids {
        always(&format!("<<\"{uuid}\">>"), uuid);
        always(&to_term(&uuid).unwrap().to_string(), uuid);
        always(&to_term(uuid.as_bytes()).unwrap().to_string(), uuid);
        let ours = elixir::Uuid::from_bytes(uuid.into_bytes());
        always(&to_term(&uuid).unwrap().to_string(), ours);
        always(&to_term(uuid.as_bytes()).unwrap().to_string(), ours);
    }
    never::<IpAddr>("<<\"host\">>");
    never::<Uuid>("<<\"sixteen letters!\">>");
    never::<Ipv4Addr>("\"host\"");
    never::<Uuid>("\"sixteen letters!\"");
    never::<Rgb>("<<\"red\">>");
}

#[test]
fn control_characters_are_not_text() {
    for list in ["[1, 2, 3]", "[7, 8]", "[97, 0]", "[[200, 130]]"] {
        never::<String>(list);
    }
    always("[10]", "\n".to_owned());
    always("[27, \"[0m\"]", "\x1b[0m".to_owned());
}

#[test]
fn gleam_conventions_are_opt_in() {
    data! {
        #[serde(rename = "account")]
        struct Account { name: Option<String>, saved: Result<(), Option<Shape>> }
    }
    let search = Shape::Search {
        filter: Some(BTreeMap::new()),
    };
    for (text, name, saved) in [
        ("{account, none, {ok, nil}}", None, Ok(())),
        (
            "{account, {some, <<\"none\">>}, {error, {some, {search, {some, #{}}}}}}",
            Some("none".into()),
            Err(Some(search)),
        ),
    ] {
        let account = Gleam(Account { name, saved });
        assert_eq!(to_term(&account), Ok(term(text)));
        always(text, account);
    }
    never::<Gleam<Option<u8>>>("1");
    always("none", Some("none".to_owned()));
}

#[test]
fn gleam_none_is_not_text_behind_an_attribute() {
    data! {
        struct Page { cursor: Option<String>, order: String }
        struct Query { #[serde(flatten)] page: Page }
        struct Exact { #[serde(with = "tiebeam_wire::value::gleam")] cursor: Option<String> }
        struct ExactQuery { #[serde(flatten)] page: Exact }
    }
    for (order, expected) in [("asc", "asc"), ("<<\"none\">>", "none")] {
        let text = format!("#{{cursor => none, order => {order}}}");
        let (cursor, order) = (None, expected.to_owned());
        let page = Page { cursor, order };
        assert_eq!(read(&term(&text)), Ok(Gleam(Query { page })));
    }
    let (cursor, order) = (None, "none".to_owned());
    let page = Page { cursor, order };
    let beside_a_tuple = term("#{cursor => none, order => none, at => {1, 2}}");
    assert_eq!(read(&beside_a_tuple), Ok(Gleam(Query { page })));
    for (text, cursor) in [("none", None), ("{some, <<\"a\">>}", Some("a".into()))] {
        let query = Gleam(ExactQuery {
            page: Exact { cursor },
        });
        assert_eq!(read(&term(&format!("#{{cursor => {text}}}"))), Ok(query));
    }
}

#[test]
fn gleam_types_without_labels_have_their_constructor() {
    data! {
        struct UserId(u8);
        #[serde(rename = "at")]
        struct Point(u8, UserId);
        struct Origin();
        #[serde(transparent)]
        struct Meters(u8);
    }
    let value = Gleam((UserId(7), Point(1, UserId(2)), Origin(), Meters(3)));
    let text = "{{user_id, 7}, {at, 1, {user_id, 2}}, origin, 3}";
    assert_eq!(to_term(&value), Ok(term(text)));
    always(text, value.clone());
    // Earlier releases wrote them without it.
    assert_eq!(read(&term("{7, {1, 2}, {}, 3}")), Ok(value));
    read::<Gleam<UserId>>(&term("{order_id, 7}")).unwrap_err();
    assert_eq!(to_term(&UserId(7)), Ok(term("7")));
}

#[test]
fn gleam_constructor_behind_an_attribute_is_refused_with_advice() {
    data! { struct UserId(u8); }
    fn check<T: Data>(text: &str) {
        let map = term(&format!("#{{t => a, v => {text}}}"));
        for error in [
            read::<Gleam<Flat<Field<T>>>>(&map).unwrap_err(),
            read::<Gleam<Internal<T>>>(&map).unwrap_err(),
            read::<Gleam<Either<T, ()>>>(&term(text)).unwrap_err(),
        ] {
            assert_eq!(error.matches("value::gleam").count(), 1, "{error}");
        }
    }
    check::<UserId>("{user_id, 7}");
    check::<Option<u8>>("{some, 7}");
    check::<User>("{user, <<\"a\">>, <<\"b\">>}");
}
