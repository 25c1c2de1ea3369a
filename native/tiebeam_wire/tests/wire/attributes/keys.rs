//! Two keys of a map never become one.

use std::hash::Hash;

use super::*;

macro_rules! keys {
    ($($item:item)*) => { data! { $(#[derive(Eq, Hash)] $item)* } };
}

keys! {
    struct Id { id: u8, name: Option<String> }
    #[serde(rename_all = "snake_case")]
    enum Slot { Null, Undefined, Named(String) }
    #[serde(untagged)]
    enum Untagged<L, R> { Left(L), Right(R) }
    #[serde(from = "f32")]
    struct Float(u32);
}

impl From<f32> for Float {
    fn from(float: f32) -> Self {
        Self(float.to_bits())
    }
}

fn map(first: &str, second: &str) -> Term {
    term(&format!("#{{{first} => 1, {second} => 2}}"))
}

#[track_caller]
fn collide<K: Data + Eq + Hash>(first: &str, second: &str) {
    for text in [first, second] {
        read::<HashMap<K, u8>>(&term(&format!("#{{{text} => 1}}"))).unwrap();
    }
    let list = term(&format!("[{{{first}, 1}}, {{{second}, 2}}]"));
    for pairs in [map(first, second), map(second, first), list] {
        let error = read::<HashMap<K, u8>>(&pairs).unwrap_err();
        assert!(error.contains("two keys"), "{pairs}: {error}");
    }
}

#[track_caller]
fn differ<K: Data + Eq + Hash>(first: &str, second: &str) {
    let entries = read::<HashMap<K, u8>>(&map(first, second)).map(|map| map.len());
    assert_eq!(entries, Ok(2));
}

#[test]
fn keys_that_are_read_alike_are_refused() {
    let date = "#{'__struct__' => 'Elixir.Date', calendar => 'Elixir.Calendar.ISO', \
        year => 2024, month => 2, day => 9}";
    collide::<(String, u8)>("{a, 1}", r#"{<<"a">>, 1}"#);
    collide::<(String, u8)>(r#"{["a", "é"], 1}"#, r#"{["aé", []], 1}"#);
    collide::<(Term, String)>("{a, b}", r#"{a, <<"b">>}"#);
    collide::<(u8, u8)>("{1, 2}", "[1, 2]");
    collide::<Option<u8>>("nil", "undefined");
    collide::<Option<String>>("nil", "null");
    collide::<(Option<u8>,)>("{null}", "{undefined}");
    collide::<char>("97", r#"<<"a">>"#);
    collide::<Float>("1", "1.0");
    collide::<Float>("0.1", "0.1000000000001");
    collide::<String>(date, r#"<<"2024-02-09">>"#);
    collide::<Vec<u8>>("<<1>>", "[1]");
    collide::<(Binary,)>("{<<1, 2>>}", "{[<<1>>, 2]}");
    collide::<Slot>("{named, a}", r#"{<<"named">>, "a"}"#);
    collide::<Id>("#{id => 1}", r#"#{<<"id">> => 1}"#);
    collide::<Id>("#{id => 1}", "#{id => 1, name => nil}");
    collide::<Id>("#{id => 1, other => 1}", "#{id => 1, other => 2}");
    collide::<Id>("#{id => 1}", "#{'__struct__' => 'Id', id => 1}");
    collide::<Id>("[{id, 1}, {name, a}]", "[{name, a}, {id, 1}]");
    collide::<Untagged<u8, String>>("a", r#"<<"a">>"#);
}

#[test]
fn keys_that_a_type_tells_apart_are_kept() {
    differ::<(String, u8)>("{a, 1}", r#"{<<"a">>, 2}"#);
    differ::<(Term, u8)>("{a, 1}", r#"{<<"a">>, 1}"#);
    differ::<Term>("{1, 2}", "[1, 2]");
    differ::<Atom>("nil", "undefined");
    differ::<String>("null", "undefined");
    differ::<Option<Slot>>("nil", "null");
    differ::<Option<Slot>>("null", "undefined");
    differ::<Option<String>>("nil", r#"<<"nil">>"#);
    differ::<Id>("#{id => 1}", "#{id => 1, name => a}");
    differ::<Untagged<Atom, String>>("a", r#"<<"a">>"#);
    differ::<Untagged<bool, String>>("true", r#"<<"true">>"#);
}

#[test]
fn keys_do_not_collapse_behind_an_attribute() {
    never::<HashMap<(String, u8), u8>>(r#"#{{a, 1} => 1, {<<"a">>, 1} => 2}"#);
    never::<HashMap<(u8, u8), u8>>("#{{1, 2} => 1, [1, 2] => 2}");
    never::<HashMap<Option<u8>, u8>>("#{nil => 1, undefined => 2}");
    let grid = HashMap::from([((1_u8, 2_u8), 1_u8), ((2, 1), 2)]);
    always("#{{1, 2} => 1, {2, 1} => 2}", grid);
}
