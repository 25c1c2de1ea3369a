//! Erlang's conventions: records, `undefined`, proplists and chardata.

use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_wire::elixir::{Date, struct_tag};
use tiebeam_wire::value::records::Records;
use tiebeam_wire::value::undefined::NoneAsUndefined;
use tiebeam_wire::value::{from_bytes, from_term, to_term, to_vec};
use tiebeam_wire::{Atom, Pid, Term};

fn term(text: &str) -> Term {
    Term::parse(text).unwrap()
}

/// Reads a term, and checks that its encoding gives the same value.
#[track_caller]
fn read<T: DeserializeOwned + Debug>(text: &str) -> Result<T, String> {
    let value = from_term::<T>(&term(text));
    let encoded = from_bytes::<T>(&to_vec(&term(text)).unwrap());
    assert_eq!(
        format!("{:?}", value.as_ref().ok()),
        format!("{:?}", encoded.ok())
    );
    value.map_err(|error| error.to_string())
}

#[track_caller]
fn round_trip<T: DeserializeOwned + Serialize + Debug>(text: &str) -> T {
    let value = read(text).unwrap();
    assert_eq!(to_term(&Records(&value)).unwrap(), term(text));
    value
}

#[derive(Serialize, Deserialize, Debug)]
#[serde(rename = "account")]
struct Account {
    name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    children: Vec<Account>,
    limit: Option<u32>,
}

#[test]
fn records_are_written_only_on_request() {
    let text = r#"{account, <<"a">>, [{account, <<"b">>, undefined, undefined}], 5}"#;
    let child = &round_trip::<Account>(text).children[0];
    let forms = (Records(child), NoneAsUndefined(child), child);
    let expected = r#"{{account, <<"b">>, undefined, undefined},
        #{name => <<"b">>, limit => undefined}, #{name => <<"b">>, limit => nil}}"#;
    assert_eq!(to_term(&forms).unwrap(), term(expected));
}

#[test]
fn mismatched_record_is_rejected() {
    for (text, expected) in [
        (
            "{invoice, a, [], 1}",
            "expected a map or the record account",
        ),
        (
            "{account, a, [], 1, 2}",
            "expected a record with 3 fields, found 4",
        ),
        ("{account, a, []}", "invalid length 2"),
        (
            "{account, a, [{account, b, [], x}], 1}",
            "children[0].limit: invalid type",
        ),
        (
            "{account, undefined, [], 1}",
            "name: invalid type: the atom undefined",
        ),
        ("{}", "invalid type: a tuple"),
    ] {
        let error = read::<Account>(text).unwrap_err();
        assert!(error.starts_with(expected), "{text}: {error}");
    }
}

#[test]
fn struct_variants_round_trip_as_records() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(rename_all = "snake_case")]
    enum Shape {
        Circle {
            radius: u8,
        },
        Rectangle {
            #[serde(alias = "w")]
            width: u8,
            height: u8,
        },
        Path {
            points: Vec<(u8, u8)>,
        },
        Labels {
            counts: BTreeMap<String, u8>,
        },
        Dot {
            size: Option<u8>,
        },
    }
    round_trip::<Vec<Shape>>(
        r#"[{circle, 1}, {rectangle, 2, 3}, {path, []}, {path, [{1, 2}]}, {dot, undefined},
            {labels, #{<<"a">> => 1}}]"#,
    );
    assert_eq!(
        read("{circle, #{radius => 1}}"),
        Ok(Shape::Circle { radius: 1 })
    );
    assert_eq!(read("{dot, []}"), Ok(Shape::Dot { size: None }));
    assert_eq!(
        read::<Shape>("{circle, #{}}").unwrap_err(),
        "circle: missing field `radius`"
    );
    read::<Shape>("{rectangle, 1, 2, 3}").unwrap_err();
}

#[test]
fn optional_field_of_variant_keeps_its_list() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(rename_all = "snake_case")]
    enum Setting {
        Tags {
            tags: Option<Vec<Atom>>,
        },
        Limits {
            #[serde(default)]
            limits: Vec<(Atom, u8)>,
        },
        Size {
            size: Option<u8>,
        },
    }
    round_trip::<Vec<Setting>>("[{tags, [a, b]}, {limits, [{a, 1}]}, {limits, []}]");
    assert_eq!(
        read::<Setting>("{tags, [{other, 1}, {tags, [a]}]}"),
        read("{tags, [a]}")
    );
    read::<Setting>("{size, [{other, 1}]}").unwrap_err();
    read::<Setting>("{limits, [{a, many}]}").unwrap_err();
}

#[test]
fn hostent_round_trips() {
    #[derive(Serialize, Deserialize, Debug)]
    #[serde(rename = "hostent")]
    struct Hostent {
        #[serde(with = "tiebeam_wire::value::charlist")]
        name: String,
        aliases: Vec<Term>,
        family: Atom,
        length: u8,
        addresses: Vec<std::net::IpAddr>,
    }
    round_trip::<Hostent>(r#"{hostent, "db", [], inet, 4, [{127, 0, 0, 1}]}"#);
    round_trip::<Hostent>(r#"{hostent, "db", ["a"], inet6, 16, [{65152, 0, 0, 0, 0, 0, 0, 1}]}"#);
}

#[test]
fn elixir_structs_remain_maps_among_records() {
    struct_tag!(UserTag = "Elixir.User");
    #[derive(Serialize, Default)]
    struct User {
        __struct__: UserTag,
        id: u8,
    }
    let structs = (User::default(), Date::new(2024, 2, 29).unwrap());
    assert_eq!(to_term(&Records(&structs)), to_term(&structs));
}

#[test]
fn missing_value_is_not_text() {
    for missing in ["undefined", "null", "nil", "[undefined]"] {
        read::<String>(missing).unwrap_err();
    }
    assert_eq!(
        read::<BTreeMap<String, u8>>("#{undefined => 1}").unwrap()["undefined"],
        1
    );
}

#[test]
fn buffered_undefined_is_not_text() {
    #[derive(Deserialize, Debug, PartialEq)]
    #[serde(rename_all = "snake_case")]
    enum Level {
        Undefined,
    }
    #[derive(Deserialize, Debug)]
    #[serde(tag = "type", rename_all = "snake_case")]
    enum Tagged<A, B> {
        Pair { a: A, b: B },
    }
    fn pair<A: DeserializeOwned + Debug, B: DeserializeOwned + Debug>() -> Result<(A, B), String> {
        read("#{type => pair, a => undefined, b => undefined}").map(|Tagged::Pair { a, b }| (a, b))
    }
    assert_eq!(pair(), Ok((None::<String>, None::<u8>)));
    assert_eq!(pair(), Ok((term("undefined"), Atom::of("undefined"))));
    assert_eq!(pair(), Ok((Level::Undefined, term("undefined"))));
    assert!(
        pair::<String, Term>()
            .unwrap_err()
            .contains("the atom undefined")
    );
    pair::<Level, String>().unwrap_err();
}

#[test]
fn proplist_flag_is_true() {
    #[derive(Deserialize, Debug, PartialEq)]
    struct Options {
        nodelay: bool,
        active: Option<bool>,
        backlog: u8,
    }
    let text = "[binary, nodelay, {nodelay, false}, {active, false}, active, {backlog, 5}]";
    assert_eq!(
        read(text),
        Ok(Options {
            nodelay: true,
            active: Some(false),
            backlog: 5
        })
    );
    assert_eq!(
        read::<BTreeMap<String, Term>>(text).unwrap()["binary"],
        term("true")
    );
    assert!(
        read::<Options>("[backlog]")
            .unwrap_err()
            .starts_with("backlog: invalid type")
    );
}

#[test]
fn nested_charlist_is_text() {
    let text = r#"["é", [[8364], "é", []], 233 | "!"]"#;
    assert_eq!(read::<String>(text).unwrap(), "é€éé!");
    for invalid in ["[[a]]", "[55296]", "[-1]", "[<<255>>]", "[97 | 98]"] {
        read::<String>(invalid).unwrap_err();
    }
}

#[test]
fn result_reads_several_values_as_tuple() {
    type Reply = Result<(u8, u8), (u8, u8, u8)>;
    assert_eq!(read::<Reply>("{ok, 1, 2}"), Ok(Ok((1, 2))));
    assert_eq!(read::<Reply>("{ok, {1, 2}}"), Ok(Ok((1, 2))));
    assert_eq!(read::<Reply>("{error, 1, 2, 3}"), Ok(Err((1, 2, 3))));
    read::<Reply>("{ok, 1, 2, 3}").unwrap_err();
    read::<Result<Vec<u8>, ()>>("{ok, 1, 2}").unwrap_err();
}

#[test]
fn errors_truncate_keys_and_names() {
    #[derive(Deserialize, Debug)]
    #[serde(deny_unknown_fields)]
    struct Strict {}
    let long = format!("<<\"{}\"/utf8>>", "€".repeat(5_000));
    let map = format!("#{{{long} => x}}");
    for error in [
        read::<BTreeMap<String, u8>>(&map).unwrap_err(),
        read::<Strict>(&map).unwrap_err(),
        read::<Result<(), ()>>(&long).unwrap_err(),
    ] {
        assert!(error.len() < 200, "{error}");
    }
}

#[test]
fn pid_parses_its_display() {
    let text = "#Pid<'a@127.0.0.1',104,0,7>";
    assert_eq!(text.parse::<Pid>().unwrap().to_string(), text);
    assert!("<0.104.0>".parse::<Pid>().is_err() && "ok".parse::<Pid>().is_err());
}
