//! Properties of Elixir's data types. A real Elixir node generates the values and judges the
//! results; see `data.exs`.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_node::elixir::{
    Date, DateTime, Decimal, Keyword, MapSet, NaiveDateTime, Time, Uuid, inspect,
};
use tiebeam_node::{Atom, Binary, Node, Term};

use super::beam::Beam;

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Buffered<T> {
    #[serde(rename = "buffered")]
    Buffered { value: T },
}

/// Exports `echo:{name}/1`, and `buffered:{name}/1`, which reads through serde's buffer.
fn echo<T: Serialize + DeserializeOwned + Send + 'static>(node: &Node, name: &str) {
    node.export("echo", name, 1, |args| async move { args.decode::<T>() });
    node.export("buffered", name, 1, |args| async move {
        let Buffered::<T>::Buffered { value } = args.decode()?;
        Ok(value)
    });
}

/// Runs a property of `data.exs`, which raises at the first counterexample.
async fn check(beam: &Beam, property: &str) {
    let is_full = std::env::var_os("TIEBEAM_FULL").is_some();
    let seed: u32 = match std::env::var("SEED") {
        Ok(seed) => seed.parse().expect("SEED is a number"),
        Err(_) if is_full => rand::random(),
        Err(_) => 1,
    };
    let cases = if is_full { 300 } else { 50 };
    println!("replay with SEED={seed}");
    beam.eval(&format!("Data.check(:{property}, rust, {seed}, {cases})"))
        .await;
}

#[tokio::test]
async fn extended_elixir_data_round_trips_or_fails() {
    let beam = Beam::start().await;
    let node = &beam.node;
    echo::<Date>(node, "date");
    echo::<Time>(node, "time");
    echo::<NaiveDateTime>(node, "naive");
    echo::<DateTime>(node, "datetime");
    echo::<Decimal>(node, "decimal");
    echo::<Uuid>(node, "uuid");
    echo::<Keyword<Vec<(Atom, Term)>>>(node, "keyword");
    echo::<MapSet<Term>>(node, "set");
    node.export("echo", "new_set", 1, |args| async move {
        Ok(MapSet::from_iter(args.decode::<Vec<Term>>()?))
    });
    echo::<Binary>(node, "iodata");
    echo::<String>(node, "string");
    node.export("echo", "inspect", 1, |args| async move {
        Ok(inspect(&args.0[0]).limit(usize::MAX).to_string())
    });
    beam.eval(concat!(include_str!("data.exs"), "\n:ok")).await;
    for property in [
        "round_trip",
        "other_structs",
        "validity",
        "new_set",
        "iodata",
        "iso8601",
        "inspect",
    ] {
        check(&beam, property).await;
    }
}

#[cfg(all(
    feature = "chrono",
    feature = "jiff",
    feature = "rust_decimal",
    feature = "uuid"
))]
#[tokio::test]
async fn third_party_conversions_preserve_values() {
    use tiebeam_node::elixir::convert::{self, Convert};

    #[derive(Serialize, Deserialize)]
    struct Field<T: Convert>(#[serde(with = "convert")] T);

    /// Exports a function that returns how the crate's type displays its argument, and the
    /// argument.
    fn show<T: Convert + ToString + Send + 'static>(node: &Node, library: &str, name: &str) {
        node.export(library, name, 1, |args| async move {
            let value: Field<T> = args.decode()?;
            Ok((value.0.to_string(), value))
        });
    }

    let beam = Beam::start().await;
    let node = &beam.node;
    show::<chrono::NaiveDate>(node, "chrono", "date");
    show::<chrono::NaiveTime>(node, "chrono", "time");
    show::<chrono::NaiveDateTime>(node, "chrono", "naive");
    show::<chrono::DateTime<chrono::Utc>>(node, "chrono", "datetime");
    show::<jiff::civil::Date>(node, "jiff", "date");
    show::<jiff::civil::Time>(node, "jiff", "time");
    show::<jiff::civil::DateTime>(node, "jiff", "naive");
    show::<jiff::Timestamp>(node, "jiff", "datetime");
    show::<rust_decimal::Decimal>(node, "rust_decimal", "decimal");
    show::<uuid::Uuid>(node, "uuid", "uuid");
    beam.eval(concat!(include_str!("data.exs"), "\n:ok")).await;
    check(&beam, "conversions").await;
}
