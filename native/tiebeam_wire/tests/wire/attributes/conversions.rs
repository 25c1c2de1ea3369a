//! A value of one type, read as any other, is refused unless the documentation lists the pair.

use super::*;
use Either::{Left, Right};
use tiebeam_wire::value::read_result;
use tiebeam_wire::value::undefined::NoneAsUndefined;

type Pair = (&'static str, &'static str);

/// Reads a term as some type, and returns what that type writes.
type Rewrite = fn(&Term) -> Option<Term>;

fn rewrite<T: Data>(term: &Term) -> Option<Term> {
    Some(to_term(&from_term::<T>(term).ok()?).unwrap())
}

/// The types, by their names in the table.
const TYPES: &[(&str, Rewrite)] = &[
    ("`bool`", rewrite::<bool>),
    ("integer", rewrite::<i64>),
    ("integer", rewrite::<u128>),
    ("float", rewrite::<f64>),
    ("`char`", rewrite::<char>),
    ("`String`", rewrite::<String>),
    ("`Binary`", rewrite::<Binary>),
    ("`Atom`", rewrite::<Atom>),
    ("`()`", rewrite::<()>),
    ("`Pid`", rewrite::<Pid>),
    ("`Vec`", rewrite::<Vec<u8>>),
    ("`Vec`", rewrite::<Vec<String>>),
    ("`Vec`", rewrite::<Vec<(Atom, Term)>>),
    ("`Vec`", rewrite::<BTreeSet<u32>>),
    ("tuple", rewrite::<(Term, Term)>),
    ("tuple", rewrite::<(Term, Term, Term)>),
    ("tuple", rewrite::<Rgb>),
    ("array", rewrite::<[u8; 1]>),
    ("array", rewrite::<[u8; 3]>),
    ("map", rewrite::<BTreeMap<String, Term>>),
    ("struct", rewrite::<User>),
    ("struct", rewrite::<Profile>),
    ("struct", rewrite::<Post>),
    ("enum", rewrite::<Shape>),
    ("enum", rewrite::<Result<(), String>>),
    ("enum", rewrite::<Result<u8, ()>>),
    ("`Date`", rewrite::<Date>),
];

/// The pairs of the table "Conversions".
fn documented() -> BTreeSet<Pair> {
    let source = include_str!("../../../src/value.rs");
    let lines = source.lines();
    let rows = lines.skip_while(|line| !line.contains("| a value of |"));
    let mut pairs = BTreeSet::new();
    for row in rows.skip(2).take_while(|line| line.contains('|')) {
        let cells: Vec<_> = row.split(" | ").skip(1).collect();
        let writers = cells[0].split(", ");
        pairs.extend(writers.flat_map(|from| cells[1].split(", ").map(move |to| (from, to))));
    }
    pairs.retain(|(from, to)| from != to);
    pairs
}

/// The conversions between types, of the values that they read from a term.
fn conversions(source: &Term) -> BTreeSet<Pair> {
    let mut pairs = BTreeSet::new();
    for (from, write) in TYPES {
        let Some(written) = write(source) else {
            continue;
        };
        let readers = TYPES.iter().filter(|(_, read)| read(&written).is_some());
        pairs.extend(readers.map(|(to, _)| (*from, *to)));
    }
    pairs.retain(|(from, to)| from != to);
    pairs
}

#[test]
fn table_lists_exactly_the_conversions_of_everyday_values() {
    let texts = LEAVES.iter().chain(&["[97]"]);
    let found: BTreeSet<_> = texts.flat_map(|text| conversions(&term(text))).collect();
    let documented = documented();
    let differences: Vec<_> = found.symmetric_difference(&documented).collect();
    assert!(differences.is_empty(), "{differences:?}");
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn random_values_convert_only_as_documented(texts in prop::collection::vec(any_term(), 50)) {
        let documented = documented();
        for text in texts {
            let found = conversions(&term(&text));
            let others: Vec<_> = found.difference(&documented).collect();
            prop_assert!(others.is_empty(), "{}: {text}: {others:?}", replay(&config()));
        }
    }
}

#[test]
fn string_refuses_every_list_that_contains_a_binary() {
    for text in [
        r#"[<<"a">>]"#,
        r#"[<<>>]"#,
        r#"[<<"a">>, <<"b">>]"#,
        r#"[97, <<"b">>]"#,
        r#"["a", [[<<"b">>]]]"#,
        r#"[97 | <<"b">>]"#,
    ] {
        never::<char>(text);
        never::<Option<String>>(text);
        read::<Binary>(&term(text)).unwrap();
        let map = term(&format!("#{{t => a, v => {text}}}"));
        for error in [
            read::<String>(&term(text)).unwrap_err(),
            read::<Flat<Field<String>>>(&map).unwrap_err(),
            read::<Internal<String>>(&map).unwrap_err(),
        ] {
            assert!(error.contains("IO.chardata_to_string/1"), "{text}: {error}");
        }
    }
    // What `io_lib:format("~ts~ts", [<<"t">>, <<"ea">>])` returns.
    always("[[116], [101, 97]]", "tea".to_owned());
    let many = Right::<Field<String>, _>(Field {
        v: vec!["a".to_owned()],
    });
    always(r#"#{v => [<<"a">>]}"#, many);
}

#[test]
fn bare_atom_is_no_text_in_a_result() {
    data! { struct Token(String); }
    fn result<T: Data>(text: &str) -> Option<T> {
        read_result(&mut term(text), |term| read(term)).ok()
    }
    assert_eq!(result::<String>("eof"), None);
    assert_eq!(result::<char>("a"), None);
    assert_eq!(result::<Option<String>>("eof"), None);
    assert_eq!(result::<Token>("eof"), None);
    assert_eq!(result::<Either<u8, String>>("eof"), None);
    assert_eq!(result::<Either<String, u8>>("eof"), None);

    assert_eq!(result("nil"), Some(None::<String>));
    assert_eq!(result("dot"), Some(Shape::Dot));
    assert_eq!(result("dot"), Some(Left::<_, String>(Shape::Dot)));
    assert_eq!(result("eof"), Some(Right::<String, _>(Atom::of("eof"))));
    assert_eq!(result("eof"), Some(Right::<String, _>(term("eof"))));
    assert_eq!(result("{ok, red}"), Some(Ok::<_, ()>("red".to_owned())));
    always("eof", "eof".to_owned());
}

#[test]
fn set_has_no_positions() {
    let set = "#{'__struct__' => 'Elixir.MapSet', map => #{1 => [], 2 => [], 3 => []}}";
    never::<(u8, u8, u8)>(set);
    never::<[u8; 3]>(set);
    never::<Rgb>(set);
    always(set, BTreeSet::from([1_u8, 2, 3]));
}

#[test]
fn set_stays_a_set_for_gleam() {
    let sets = Gleam((BTreeSet::from([1_u8, 2]), BTreeSet::<u8>::new(), vec![3_u8]));
    let text = "{{set, #{1 => [], 2 => []}}, {set, #{}}, [3]}";
    assert_eq!(to_term(&sets), Ok(term(text)));
    always(text, sets);
    let hashed = Gleam(std::collections::HashSet::from([1_u8]));
    assert_eq!(to_term(&hashed), Ok(term("{set, #{1 => []}}")));
    never::<Gleam<(u8, u8)>>("{set, #{1 => [], 2 => []}}");
}

data! {
    #[serde(rename_all = "snake_case")]
    pub(super) enum Level { Undefined, Nil, High }
}

#[test]
fn variant_called_undefined_returns_from_an_option() {
    let levels = vec![Some(Level::Undefined), None, Some(Level::High)];
    assert_eq!(to_term(&levels), Ok(term("[undefined, nil, high]")));
    always("[undefined, nil, high]", levels);
    always("undefined", Some(Level::Undefined));
    let absent = (None::<Shape>, None::<Term>, None::<Atom>, None::<Shape>);
    always("{undefined, undefined, undefined, undefined}", absent);
}

#[test]
fn undefined_is_none_where_none_is_written_so() {
    let none = Field { v: None::<Level> };
    let record = to_term(&Records(&none)).unwrap();
    assert_eq!(read(&record).as_ref(), Ok(&none));
    assert_eq!(read(&term("[undefined]")), Ok(Records(vec![None::<Level>])));
    assert_eq!(read(&term("#{v => undefined}")), Ok(NoneAsUndefined(none)));
    for error in [
        to_term(&Records(Some(Level::Undefined))),
        to_term(&NoneAsUndefined(Some(Level::Undefined))),
        to_term(&Some(Level::Nil)),
    ] {
        assert!(error.unwrap_err().message().contains("rename the variant"));
    }
}

#[test]
fn type_that_ignores_errors_does_not_read_undefined() {
    #[derive(Debug, PartialEq)]
    struct Lenient(Option<u8>);
    impl<'de> Deserialize<'de> for Lenient {
        fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
            Ok(Self(u8::deserialize(input).ok()))
        }
    }
    let read = from_term::<Vec<Option<Lenient>>>(&term("[undefined, 1, undefined]"));
    assert_eq!(read, Ok(vec![None, Some(Lenient(Some(1))), None]));
}
