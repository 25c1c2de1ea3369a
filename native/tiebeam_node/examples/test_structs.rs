//! The service that `test/tiebeam/rust_service/rows_test.exs` calls.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_node::service::{self, Handle};
use tiebeam_node::wire::elixir::{Date, Decimal, struct_tag};
use tiebeam_node::wire::value::records;
use tiebeam_node::{Atom, Term};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename = "line")]
struct Line {
    sku: String,
    #[serde(rename = "n")]
    count: u8,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "Elixir.Shop.Order")]
struct Order {
    #[serde(default)]
    id: u32,
    #[serde(skip)]
    _cache: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    first: Option<Line>,
    lines: Vec<Vec<Option<Line>>>,
    any: Term,
    name: Option<Atom>,
    day: Date,
    total: Decimal,
    pair: (Line, Vec<f64>),
    by_name: BTreeMap<String, Line>,
    flat: Flat,
    either: Either,
    event: Event,
    tagged: Tagged,
    children: Vec<Order>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Flat {
    #[serde(flatten)]
    line: Line,
    any: Term,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Either {
    Line(Line),
    Pair(String, u8),
    Other(Term),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "t", content = "c", rename_all = "snake_case")]
enum Event {
    Added(Either),
    Moved { line: Line },
}

struct_tag!(Tag = "Elixir.Shop.Tagged");

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Tagged {
    __struct__: Tag,
    #[serde(default)]
    rank: u8,
}

/// The contract lacks these shapes, because they cannot be deserialized.
#[derive(Serialize)]
#[serde(tag = "kind")]
enum View {
    Whole(Line),
    Keys {
        map: BTreeMap<Line, Term>,
    },
    Record {
        #[serde(with = "records")]
        value: (Line, Term),
    },
    Mixed {
        items: Vec<Result<Line, Term>>,
    },
    Empty,
}

#[derive(Serialize)]
#[serde(tag = "sku")]
enum Duplicate {
    Line(Line),
}

#[derive(Serialize)]
#[serde(rename = "Elixir.URI")]
struct IncompleteUri {
    port: f64,
}

/// A struct with a field for each bit that is set.
struct Sparse(u8, Term);

impl Serialize for Sparse {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;
        let mut fields = serializer.serialize_struct("Sparse", self.0.count_ones() as usize)?;
        for (bit, key) in ["a", "b", "c", "d", "e", "f"].into_iter().enumerate() {
            if self.0 & (1 << bit) != 0 {
                fields.serialize_field(key, &self.1)?;
            }
        }
        fields.end()
    }
}

#[derive(Serialize, Deserialize)]
struct Held {
    handle: Handle<u8>,
    value: u8,
}

#[derive(Serialize, Deserialize)]
#[serde(rename = "Elixir.Shop.Point")]
struct Point {
    x: u8,
    y: u8,
    z: u8,
}

#[derive(Serialize, Deserialize)]
struct Lenient {
    #[serde(deserialize_with = "or_zero")]
    tip: u32,
    amount: u32,
    count: u32,
}

fn or_zero<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    Ok(u32::deserialize(deserializer).unwrap_or(0))
}

/// Defines structs that each have four fields of the next type.
macro_rules! levels {
    ($($name:ident: $next:ty),+) => {$(
        #[derive(Serialize, Deserialize)]
        struct $name {
            a: $next,
            b: $next,
            c: $next,
            d: $next,
        }
    )+};
}

levels!(Tree: Branch, Branch: Twig, Twig: Option<Point>);

struct Structs;

#[tiebeam_node::service]
impl Structs {
    /// Also returns the text, which shows what Rust has read.
    fn orders(&self, orders: Vec<Order>, line: Option<Line>) -> (String, Vec<Order>) {
        (format!("{orders:?} {line:?}"), orders)
    }

    fn views(&self, before: Term, line: Line, any: Term) -> (Term, Vec<View>, Term) {
        let views = vec![
            View::Whole(line.clone()),
            View::Keys {
                map: [(line.clone(), any.clone())].into(),
            },
            View::Record {
                value: (line.clone(), any.clone()),
            },
            View::Mixed { items: Vec::new() },
            View::Mixed {
                items: vec![Err(any.clone()), Ok(line)],
            },
            View::Empty,
        ];
        (before, views, any)
    }

    fn mixed(&self, first: Term, line: Line, any: Term) -> (Line, Vec<Either>, Line) {
        let list = vec![
            Either::Other(first),
            Either::Line(line.clone()),
            Either::Other(any),
        ];
        (line.clone(), list, line)
    }

    fn sparse(&self, any: Term) -> Vec<Sparse> {
        (0..64).map(|bits| Sparse(bits, any.clone())).collect()
    }

    fn duplicate(&self, line: Line) -> Duplicate {
        Duplicate::Line(line)
    }

    fn incomplete(&self, divisor: f64) -> Vec<IncompleteUri> {
        vec![IncompleteUri {
            port: 1.0 / divisor,
        }]
    }

    fn hold(&self, value: u8) -> Vec<Held> {
        let handle = Handle::collected(value);
        vec![Held { handle, value }]
    }

    fn sum(&self, held: Vec<Held>) -> u8 {
        held.iter().map(|held| *held.handle + held.value).sum()
    }

    fn lenient(&self, list: Vec<Lenient>, last: Option<Lenient>) -> Vec<Lenient> {
        list.into_iter().chain(last).collect()
    }

    fn tree(&self, tree: Tree) -> Tree {
        tree
    }

    fn points(&self, points: Vec<Point>) -> Vec<Point> {
        points
    }

    /// Returns once `gate` exists.
    fn wait(&self, line: Line, gate: &Path) -> Line {
        while !gate.exists() {
            std::thread::sleep(Duration::from_millis(5));
        }
        line
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    service::run(async |_context| Ok(Structs)).await
}
