//! The reader of the rows in a service's requests. `rows_test.exs` compares rows with maps.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiebeam_wire::value::{Error, RowPlan, from_bytes, from_rows, to_vec};
use tiebeam_wire::{Decoder, Limits, Term};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Line {
    sku: String,
    count: u8,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Either {
    Line(Line),
    Pair(u8, u8),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Elixir.Order")]
struct Order {
    #[serde(default)]
    id: u32,
    lines: Vec<Option<Line>>,
    either: Either,
}

fn lines() -> RowPlan {
    RowPlan::new("Line", [("sku", None), ("count", None)].into()).in_list()
}

fn encode(text: &str) -> Vec<u8> {
    to_vec(&Term::parse(text).unwrap()).unwrap().split_off(1)
}

fn read<T: DeserializeOwned>(bytes: &[u8], plan: &RowPlan) -> Result<T, Error> {
    from_rows(
        &mut Decoder::from_slice(bytes, &Limits::DEFAULT),
        Some(plan),
    )
}

#[test]
fn fuzz_service_rows() {
    let fields = [("id", None), ("lines", Some(lines())), ("either", None)];
    let plan = RowPlan::new("Elixir.Order", fields.into()).in_list();
    let seeds = [
        "[{nil, [{a, 1}, nil, null, #{sku => b, count => 2}], {1, 2}}]",
        "[{70000, [], #{sku => a, count => 1}}, #{lines => [], either => {3, 4}}]",
    ]
    .map(encode);
    for seed in &seeds {
        read::<Vec<Order>>(seed, &plan).unwrap();
    }
    tiebeam_fuzz::damage("service rows", &seeds, |input| {
        if let Ok(orders) = read::<Vec<Order>>(input, &plan) {
            assert_eq!(from_bytes(&to_vec(&orders).unwrap()), Ok(orders));
        }
    });
}

#[test]
fn a_type_that_departs_from_the_plan_sees_no_row() {
    let (bytes, plan) = (encode("[{ok, 1}]"), lines());
    assert!(read::<Vec<Line>>(&bytes, &plan).is_ok());
    assert!(read::<Vec<Line>>(&encode("[{ok, 1, 2}]"), &plan).is_err());
    assert!(read::<Term>(&bytes, &plan).is_err());
    assert!(read::<Vec<(String, u8)>>(&bytes, &plan).is_err());
    assert!(read::<Vec<Result<u8, u8>>>(&bytes, &plan).is_err());
    assert!(read::<BTreeMap<String, u8>>(&bytes, &plan).is_err());
    assert!(read::<Vec<Either>>(&encode("[{1, 2}]"), &plan).is_err());
}
