//! Typed reads behind serde's `untagged`, `tag` and `flatten`, beside the same value in JSON.

use std::collections::BTreeMap;
use std::hint::black_box;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_wire::value::{from_bytes, to_vec};

#[derive(Serialize, Deserialize, Clone)]
#[serde(untagged)]
enum Json {
    Null,
    Flag(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

#[derive(Serialize, Deserialize, Clone)]
#[serde(untagged)]
enum Filter<V> {
    And { and: Vec<Filter<V>> },
    Or { or: Vec<Filter<V>> },
    Is { field: String, value: V },
}

#[derive(Serialize, Deserialize, Clone)]
enum Status {
    Open,
}

#[derive(Serialize, Deserialize, Clone)]
#[serde(tag = "type")]
enum Block {
    List { content: Vec<Block> },
    Text { text: String, size: i64 },
}

#[derive(Serialize, Deserialize)]
struct Row {
    id: u64,
    #[serde(flatten)]
    audit: Audit,
}

#[derive(Serialize, Deserialize)]
struct Audit {
    by: String,
    at: i64,
    tags: Vec<String>,
}

/// A value, and how to read it once from each format.
pub struct Case {
    pub what: &'static str,
    pub len: usize,
    pub term: Box<dyn Fn()>,
    pub json: Box<dyn Fn()>,
}

pub fn cases() -> Vec<Case> {
    let text = Block::Text {
        text: "words".into(),
        size: 12,
    };
    let blocks = tree(4, text.clone(), &|_, content| Block::List { content });
    let audit = Audit {
        by: "Ada".into(),
        at: 1_700_000_000_000,
        tags: vec!["new".into(), "sale".into()],
    };
    vec![
        case("untagged, a JSON value", document()),
        case("untagged, a filter of 81 conditions", filter(7)),
        case("tag, a tree of 81 texts", blocks),
        case("tag, one text", text),
        case("flatten, one struct", Row { id: 1, audit }),
        case("the filter, with atoms", filter(Status::Open)),
        case("the filter, with tuples", filter((1, 2))),
    ]
}

fn case<T: Serialize + DeserializeOwned>(what: &'static str, value: T) -> Case {
    let (term, json) = (to_vec(&value).unwrap(), serde_json::to_vec(&value).unwrap());
    let from_term = from_bytes::<T>(&term).unwrap();
    for read in [from_term, serde_json::from_slice(&json).unwrap()] {
        assert!(
            serde_json::to_vec(&read).unwrap() == json,
            "misread: {what}"
        );
    }
    Case {
        what,
        len: term.len(),
        term: Box::new(move || drop(black_box(from_bytes::<T>(&term).unwrap()))),
        json: Box::new(move || drop(black_box(serde_json::from_slice::<T>(&json).unwrap()))),
    }
}

/// A tree with three branches at each level.
fn tree<T: Clone>(levels: usize, leaf: T, branch: &dyn Fn(usize, Vec<T>) -> T) -> T {
    (0..levels).fold(leaf, |inner, level| branch(level, vec![inner; 3]))
}

fn filter<V: Clone>(value: V) -> Filter<V> {
    let field = "age".into();
    tree(4, Filter::Is { field, value }, &|level, all| match level {
        0 | 2 => Filter::And { and: all },
        _ => Filter::Or { or: all },
    })
}

fn document() -> Json {
    let object = |values: Vec<Json>| {
        let keys = (0..).map(|index| format!("key{index}"));
        Json::Object(keys.zip(values).collect())
    };
    let leaf = object(vec![
        Json::Null,
        Json::Flag(true),
        Json::Integer(70_000),
        Json::Float(1.5),
        Json::List(vec![Json::Text("words".into())]),
    ]);
    tree(3, leaf, &|level, all| match level {
        1 => object(all),
        _ => Json::List(all),
    })
}
