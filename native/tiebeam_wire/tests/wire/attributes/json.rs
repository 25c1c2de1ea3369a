//! JSON data behind attributes is read as `serde_json` reads it, at any size.

use proptest::test_runner::{TestRng, TestRunner};
use serde_json::{Value, json};
use tiebeam_wire::value::DEPTH_MAX;

use super::*;

data! {
    #[serde(untagged)]
    pub(super) enum Json {
        Null,
        Flag(bool),
        Integer(i64),
        Float(f64),
        Text(String),
        List(Vec<Json>),
        Object(BTreeMap<String, Json>),
    }
    #[serde(untagged)]
    pub(super) enum Filter<V> {
        And { and: Vec<Filter<V>> },
        Or { or: Vec<Filter<V>> },
        Not { not: Box<Filter<V>> },
        Is { field: String, op: Op, value: V },
    }
    #[serde(rename_all = "snake_case")]
    pub(super) enum Op { Eq, Less }
    #[serde(tag = "type", rename_all = "snake_case")]
    enum Block {
        List { content: Vec<Block> },
        Text { text: Either<String, Vec<String>>, size: Option<f32> },
        Link(Section),
        Rule,
    }
    struct Section {
        content: Vec<Section>,
        #[serde(flatten)]
        user: Option<User>,
        #[serde(flatten)]
        rest: BTreeMap<String, Value>,
    }
    /// Its variants overlap, and the structs also read lists.
    #[serde(untagged)]
    enum Loose {
        User(User),
        Pair(Box<Loose>, Box<Loose>),
        Many(Vec<Loose>),
        Op(Op),
        Text(String),
        Float(f64),
        Integer(i64),
        Field(Field<Box<Loose>>),
        Profile(Profile),
        Other(Value),
    }
}

const WORDS: &[&str] = &[
    "eq", "less", "age", "name", "email", "v", "bio", "ok", "é b",
];

/// Generates documents.
struct Documents(TestRng);

impl Documents {
    fn below(&mut self, bound: usize) -> usize {
        self.0.next_u32() as usize % bound
    }

    fn word(&mut self) -> &'static str {
        WORDS[self.below(WORDS.len())]
    }

    fn list(&mut self, depth: usize, element: fn(&mut Self, usize) -> Value) -> Value {
        let len = if depth == 0 { 0 } else { self.below(5) };
        (0..len).map(|_| element(self, depth - 1)).collect()
    }

    fn any(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 6 } else { 12 }) {
            0 => Value::Null,
            1 => json!(self.below(2) == 0),
            2 => json!([0, 7, 97, 300, -1, 1_700_000_000_000_i64][self.below(6)]),
            3 => json!(self.below(100) as f64 / 8.0),
            4 | 5 => json!(self.word()),
            6..9 => self.list(depth, Self::any),
            _ => (0..self.below(5))
                .map(|_| (self.word(), self.any(depth - 1)))
                .collect(),
        }
    }

    fn filter(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 1 } else { 4 }) {
            0 => json!({"field": self.word(), "op": WORDS[self.below(2)], "value": self.any(1)}),
            1 => json!({"not": self.filter(depth - 1)}),
            2 => json!({"and": self.list(depth, Self::filter)}),
            _ => json!({"or": self.list(depth, Self::filter)}),
        }
    }

    fn block(&mut self, depth: usize) -> Value {
        match self.below(8) {
            0 => json!({"type": "rule"}),
            1 => json!({"type": "text", "text": self.word(), "size": 1.5}),
            2 => json!({"type": "text", "text": [self.word(), self.word()], "size": null}),
            3 => json!({"type": "link", "content": self.list(depth, Self::section)}),
            _ => json!({"type": "list", "content": self.list(depth, Self::block)}),
        }
    }

    fn section(&mut self, depth: usize) -> Value {
        let content = self.list(depth, Self::section);
        match self.below(3) {
            0 => json!({"content": content, "name": self.word(), "email": self.word()}),
            _ => json!({"content": content, WORDS[self.below(4)]: self.any(2)}),
        }
    }
}

/// The term for a document, with its keys and its other strings as atoms or as binaries.
fn to_erlang(document: &Value, atoms @ (keys, values): (bool, bool)) -> Term {
    let text = |text: &str, is_atom| match is_atom {
        true => Atom::new(text).unwrap().into(),
        false => Term::from(text),
    };
    match document {
        Value::String(string) => text(string, values),
        Value::Array(list) => Term::List(list.iter().map(|it| to_erlang(it, atoms)).collect()),
        Value::Object(map) => {
            let pair = |(key, value): (&String, _)| (text(key, keys), to_erlang(value, atoms));
            Term::Map(map.iter().map(pair).collect())
        }
        other => to_term(other).unwrap(),
    }
}

/// The document that a term could stand for.
pub(super) fn from_erlang(term: &Term) -> Option<Value> {
    let is_native = |term: &Term| match term {
        Term::Map(map) => map.iter().any(|(key, _)| {
            key.is_atom("__struct__") || !matches!(key, Term::Atom(_) | Term::Binary(_))
        }),
        term => matches!(term, Term::Tuple(_) | Term::Big(_)),
    };
    from_term(term).ok().filter(|_| !contains(term, &is_native))
}

/// A map without the fields that hold an Elixir struct, which a type may ignore as in JSON.
pub(super) fn without_structs(term: &Term) -> Term {
    let is_struct = |term: &Term| match term {
        Term::Map(map) => map.iter().any(|(key, _)| key.is_atom("__struct__")),
        _ => false,
    };
    match term {
        Term::Map(map) => {
            let fields = map.iter().filter(|(_, value)| !contains(value, &is_struct));
            Term::Map(
                fields
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect(),
            )
        }
        other => other.clone(),
    }
}

#[track_caller]
fn agrees<T: Data>(document: &Value) {
    let expected: T = serde_json::from_value(document.clone()).unwrap();
    for atoms in [(false, false), (true, false), (false, true), (true, true)] {
        let (term, replay) = (to_erlang(document, atoms), replay(&config()));
        assert_eq!(read(&term), Ok(expected.clone()), "{replay}: {term}");
    }
}

/// Whether a list holds only code points and such lists, so that a `String` may read it.
fn is_charlist(value: &Value) -> bool {
    let is_part = |part: &Value| part.is_u64() || is_charlist(part);
    value
        .as_array()
        .is_some_and(|list| list.iter().all(is_part))
}

/// `serde_json` reads an empty `Profile` here.
#[test]
fn charlist_is_not_dropped_by_a_later_variant() {
    for (list, email) in [(r#""b""#, "b"), (r#"["x", "y"]"#, "xy")] {
        let (name, email) = ("a".into(), email.into());
        let map = term(&format!(r#"#{{name => <<"a">>, email => {list}}}"#));
        let read = read::<Either<User, Profile>>(&map);
        assert_eq!(read, Ok(Either::Left(User { name, email })));
    }
}

/// For each case, two arbitrary documents, a filter, a block and a section.
fn random_documents(config: &ProptestConfig) -> impl Iterator<Item = [Value; 5]> {
    let mut documents = Documents(TestRunner::new(config.clone()).new_rng());
    let kinds = [
        Documents::any,
        Documents::any,
        Documents::filter,
        Documents::block,
        Documents::section,
    ];
    (0..10 * config.cases as usize)
        .map(move |case| kinds.map(|kind| kind(&mut documents, case % 5)))
}

#[test]
fn random_documents_are_read_as_by_serde_json() {
    for [any, _, filter, block, section] in random_documents(&config()) {
        agrees::<Json>(&any);
        agrees::<Filter<Json>>(&filter);
        agrees::<Block>(&block);
        agrees::<Section>(&section);
    }
}

/// An ambiguous shape, which the API reference lists.
#[test]
fn map_that_is_nearly_json_can_become_an_empty_struct() {
    for text in ["#{name => <<255>>}", "#{name => #{0 => a}}"] {
        let map = term(text);
        read::<Profile>(&map).unwrap_err();
        let empty = Profile {
            bio: None,
            age: None,
        };
        assert_eq!(read::<Either<Profile, u8>>(&map), Ok(Either::Left(empty)));
    }
}

/// Ambiguous shapes, which the API reference lists.
#[test]
fn nested_terms_can_be_converted_among_overlapping_variants() {
    for (text, misread) in [
        ("[#{age => #{}, email => []}, []]", r#""email": String("")"#),
        (r#"[#{<<"eq">> => ok}]"#, "Op(Eq)"),
    ] {
        let value = format!("{:?}", read::<Loose>(&term(text)).unwrap());
        assert!(value.contains(misread), "{text}: {value}");
    }
}

/// Whether a document has one of the ambiguous shapes that the API reference lists.
fn is_ambiguous(document: &Value) -> bool {
    match document {
        // A struct also reads a list of its fields.
        Value::Array(list) => {
            let is_field = |it: &Value| it.is_string() || is_charlist(it);
            let is_user = list.len() == 2 && list.iter().all(is_field);
            (is_user && list.iter().any(is_charlist)) || list.iter().any(is_ambiguous)
        }
        Value::Object(map) => map.iter().any(|(key, value)| {
            let is_text = ["name", "email", "bio"].contains(&key.as_str());
            let is_op = ["eq", "less"].contains(&key.as_str()) && map.len() == 1;
            (is_text && is_charlist(value)) || (is_op && value == "ok") || is_ambiguous(value)
        }),
        _ => false,
    }
}

#[test]
fn random_documents_select_among_overlapping_variants() {
    for [_, document, ..] in random_documents(&config()) {
        if !is_ambiguous(&document) {
            agrees::<Loose>(&document);
        }
    }
}

#[test]
fn nil_and_booleans_do_not_become_text_among_overlapping_variants() {
    agrees::<Loose>(&json!([[null, null]]));
    agrees::<Loose>(&json!([[false, "bio"]]));
    agrees::<Loose>(&json!([["ok"], false, []]));
    agrees::<Loose>(&json!([[[], {"age": null}, true, []]]));
}

#[test]
#[ignore = "full tier"]
fn document_is_read_although_its_search_runs_out() {
    let lists = json!([[7, false, "age"], ["v", "ok", "less", false], []]);
    agrees::<Loose>(&json!([[lists, [[]], [], false], 2.5, {}, []]));
}

#[test]
fn documents_are_read_up_to_the_depth_limit() {
    let nest = |levels, leaf, wrap: fn(Value) -> Value| (0..levels).fold(leaf, |it, _| wrap(it));
    let is = json!({"field": "age", "op": "eq", "value": 7});
    agrees::<Filter<u8>>(&nest(DEPTH_MAX - 1, is, |it| json!({"not": it})));
    agrees::<Json>(&nest(DEPTH_MAX, json!("a"), |it| json!([it])));
    let list = |it| json!({"type": "list", "content": [it]});
    agrees::<Block>(&nest(DEPTH_MAX / 2 - 1, json!({"type": "rule"}), list));
    let section = |it| json!({"content": [it], "age": "a"});
    agrees::<Section>(&nest(DEPTH_MAX / 2 - 1, json!({"content": []}), section));
    let too_deep = nest(DEPTH_MAX + 1, json!(1), |it| json!([it]));
    read::<Json>(&to_term(&too_deep).unwrap()).unwrap_err();
}

#[test]
fn rules_of_json_apply_where_a_plain_field_differs() {
    agrees::<Either<User, Vec<String>>>(&json!(["name", "email"]));
    agrees::<Either<Profile, User>>(&json!({"name": "a", "email": "b"}));
    agrees::<Flat<Profile>>(&json!({"id": 1}));
    agrees::<Either<String, Value>>(&json!(["a", "b"]));
    agrees::<Either<String, Value>>(&json!([104, 105]));
    agrees::<Either<Shape, u8>>(&json!({"circle": 1}));
    agrees::<Either<f64, i64>>(&json!(1));
    agrees::<Either<f32, f64>>(&json!(0.1));
    agrees::<Either<Vec<f64>, Vec<i64>>>(&json!([1, 2]));
    agrees::<Either<(u8, u8), Vec<u8>>>(&json!([1, 2]));
    agrees::<Either<String, Shape>>(&json!("dot"));
    agrees::<Either<u128, String>>(&json!("a"));
}
