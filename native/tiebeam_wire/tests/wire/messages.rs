//! Tests each row of the type mapping in the messages guide. Elixir generated the input; see
//! `test/fixture/messages.exs`.
#![allow(clippy::disallowed_methods, reason = "tests read the vectors")]

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_wire::decode::decode;
use tiebeam_wire::value::names::AtomNames;
use tiebeam_wire::value::{from_bytes, from_term, to_term};
use tiebeam_wire::{Atom, Binary, Term};

/// Elixir's encoding of the named expression.
fn sent(name: &str) -> Vec<u8> {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/vectors/elixir/messages.txt"
    );
    let text = std::fs::read_to_string(path).unwrap();
    let row = text.lines().find_map(|line| {
        let (found, rest) = line.split_once('\t')?;
        (found == name).then(|| rest.split('\t').next())?
    });
    let hex = row.unwrap_or_else(|| panic!("no message is called {name}"));
    hex::decode(hex).unwrap()
}

fn term(name: &str) -> Term {
    decode(&Bytes::from(sent(name))).unwrap()
}

/// Reads a message from its bytes and from its term, which must not differ.
fn try_read<T: DeserializeOwned + PartialEq + Debug>(name: &str) -> Result<T, String> {
    let read = from_term::<T>(&term(name)).map_err(|error| error.to_string());
    let round_tripped = from_bytes::<T>(&sent(name)).map_err(|error| error.to_string());
    assert_eq!(read, round_tripped, "{name}");
    read
}

fn read<T: DeserializeOwned + PartialEq + Debug>(name: &str) -> T {
    try_read(name).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Checks that the value serializes to the named Elixir message.
fn writes<T: Serialize>(value: &T, name: &str) {
    assert_eq!(to_term(value).unwrap(), term(name), "{name}");
}

#[test]
fn maps_accept_any_key_type() {
    let map = HashMap::from([("id".to_owned(), 1), ("color".to_owned(), 2)]);
    assert_eq!(read::<HashMap<String, i32>>("atom_keys"), map);
    assert_eq!(read::<HashMap<String, i32>>("string_keys"), map);
    assert_eq!(read::<HashMap<String, i32>>("mixed_keys"), map);
    writes(&map, "string_keys");
    writes(
        &BTreeMap::from([(Atom::of("id"), 1), (Atom::of("color"), 2)]),
        "atom_keys",
    );
}

#[derive(Serialize, Deserialize, Debug, PartialEq, Clone)]
struct Item {
    id: u32,
    #[serde(flatten)]
    more: BTreeMap<String, i32>,
}

#[derive(Serialize, Deserialize, Debug, PartialEq, Clone)]
struct Colored {
    id: u32,
    #[serde(flatten)]
    look: Look,
}

#[derive(Serialize, Deserialize, Debug, PartialEq, Clone)]
struct Look {
    color: i32,
}

#[test]
fn flattened_structs_match_elixir() {
    let item = Item {
        id: 1,
        more: BTreeMap::from([("color".to_owned(), 2)]),
    };
    for name in ["atom_keys", "string_keys", "mixed_keys"] {
        assert_eq!(read::<Item>(name), item);
    }
    writes(&item, "string_keys");
    writes(&AtomNames(&item), "mixed_keys");

    let colored = Colored {
        id: 1,
        look: Look { color: 2 },
    };
    assert_eq!(read::<Colored>("atom_keys"), colored);
    writes(&colored, "string_keys");
    writes(&AtomNames(&colored), "atom_keys");
    assert_eq!(read::<AtomNames<Colored>>("atom_keys"), AtomNames(colored));
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Tagged {
    Login { name: String },
}

#[derive(Serialize, Deserialize, Debug, PartialEq)]
#[serde(rename_all = "snake_case")]
enum Command {
    Login { name: String },
    Logout,
}

#[test]
fn enums_match_elixir() {
    let login = Tagged::Login { name: "Ada".into() };
    assert_eq!(read::<Tagged>("tag_atom"), login);
    assert_eq!(read::<Tagged>("tag_string"), login);
    writes(&login, "tag_string");
    writes(&AtomNames(login), "tag_atom");

    let login = Command::Login { name: "Ada".into() };
    assert_eq!(read::<Command>("variant"), login);
    assert_eq!(read::<Command>("unit_variant"), Command::Logout);
    writes(&login, "variant");
    writes(&Command::Logout, "unit_variant");
}

#[test]
fn results_map_to_tagged_tuples() {
    assert_eq!(read::<Result<i32, String>>("result_ok"), Ok(5));
    assert_eq!(read::<Result<(), String>>("result_ok_alone"), Ok(()));
    assert_eq!(
        read::<Result<i32, String>>("result_error"),
        Err("no".into())
    );
    writes(&Ok::<i32, String>(5), "result_ok");
    writes(&Ok::<(), String>(()), "result_ok_alone");
    writes(&Err::<i32, String>("no".into()), "result_error");
}

#[test]
fn elixir_structs_map_to_rust_structs() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(rename = "Elixir.MyApp.User")]
    struct User {
        name: String,
        age: Option<u8>,
    }
    let user = User {
        name: "Ada".into(),
        age: None,
    };
    assert_eq!(read::<User>("struct"), user);
    writes(&user, "struct");
}

#[test]
fn map_sets_decode_as_collections() {
    let set = BTreeSet::from([1, 2, 3]);
    assert_eq!(read::<BTreeSet<i32>>("map_set"), set);
    assert_eq!(read::<BTreeSet<i32>>("map_set_empty"), BTreeSet::new());
    assert_eq!(read::<BTreeSet<i32>>("list"), set);
    writes(&set, "list");
    // A map other than a `MapSet` is not a set.
    assert!(try_read::<BTreeSet<i32>>("atom_keys").is_err());
}

#[test]
fn keyword_lists_decode_as_maps() {
    #[derive(Deserialize, Debug, PartialEq)]
    struct Options {
        name: String,
        age: u8,
    }
    let options = Options {
        name: "Ada".into(),
        age: 36,
    };
    assert_eq!(read::<Options>("keyword"), options);
    assert_eq!(read::<Options>("keyword_repeated"), options);
    let map: BTreeMap<String, Term> = read("keyword_repeated");
    assert_eq!(map["name"], Term::from("Ada"));
    writes(
        &[
            (Atom::of("name"), Term::from("Ada")),
            (Atom::of("age"), Term::from(36)),
        ]
        .as_slice(),
        "keyword",
    );
}

#[test]
fn inet_tuples_map_to_ip_addresses() {
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(transparent)]
    struct Inet(#[serde(with = "tiebeam_wire::value::inet")] IpAddr);

    let four = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let six = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
    assert_eq!(read::<IpAddr>("ipv4"), four);
    assert_eq!(read::<IpAddr>("ipv6"), six);
    assert_eq!(read::<IpAddr>("ipv4_of_serde"), four);
    writes(&four, "ipv4_of_serde");
    assert_eq!(read::<Inet>("ipv4"), Inet(four));
    assert_eq!(read::<Inet>("ipv4_of_serde"), Inet(four));
    writes(&Inet(four), "ipv4");
    writes(&Inet(six), "ipv6");
    assert!(try_read::<IpAddr>("result_ok").is_err());

    // The conversions also work behind a tag, where serde wants text.
    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(tag = "type")]
    enum Message {
        Host {
            #[serde(with = "tiebeam_wire::value::inet")]
            address: IpAddr,
        },
    }
    let host = Message::Host { address: six };
    assert_eq!(from_term(&to_term(&host).unwrap()), Ok(host));
}

#[test]
fn strings_match_elixir() {
    assert_eq!(read::<String>("string"), "héllo");
    assert_eq!(read::<String>("charlist"), "héllo");
    assert_eq!(read::<String>("atom"), "hello");
    // Erlang's "" is the empty list.
    assert_eq!(read::<String>("empty_list"), "");
    writes(&"héllo", "string");
    for (name, expected) in [
        ("true", "invalid type: the atom true, expected a string"),
        ("nothing", "invalid type: the atom nil, expected a string"),
        ("atom_keys", "invalid type: map, expected a string"),
    ] {
        assert_eq!(try_read::<String>(name), Err(expected.to_owned()));
    }
    assert_eq!(read::<Option<String>>("nothing"), None);
    assert_eq!(read::<Vec<String>>("empty_list"), Vec::<String>::new());
}

#[test]
fn bytes_match_elixir() {
    assert_eq!(read::<Binary>("binary"), Binary::from(vec![1, 2, 255]));
    assert_eq!(read::<Vec<u8>>("binary"), [1, 2, 255]);
    assert_eq!(read::<Vec<u8>>("bytes"), [1, 2, 255]);
    writes(&Binary::from(vec![1, 2, 255]), "binary");
    writes(&vec![1u8, 2, 255], "bytes");
}

#[test]
fn dates_and_decimals_match_elixir() {
    for (name, text) in [
        ("date", "2024-02-29"),
        ("time", "08:05:00.120"),
        ("naive", "2024-02-29T08:05:00"),
        ("datetime", "2024-02-29T08:05:00.123456Z"),
        ("datetime_zone", "2024-07-01T08:05:00+02:00"),
        ("decimal", "-123.45"),
    ] {
        assert_eq!(read::<String>(name), text);
    }
    writes(&"2024-02-29", "date_text");
    writes(&"2024-02-29T08:05:00.123456Z", "datetime_text");
    writes(&"-123.45", "decimal_text");

    #[derive(Serialize, Deserialize, Debug, PartialEq)]
    #[serde(rename = "Elixir.Date")]
    struct Date {
        calendar: Atom,
        year: i32,
        month: u8,
        day: u8,
    }
    let date: Date = read("date");
    assert_eq!((date.year, date.month, date.day), (2024, 2, 29));
    writes(&date, "date");
}
