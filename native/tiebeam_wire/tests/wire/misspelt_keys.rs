//! A key that resembles an absent field is refused. Other unknown keys are ignored.

use std::collections::BTreeMap;

use serde::Deserialize;
use tiebeam_wire::Term;
use tiebeam_wire::value::{from_bytes, from_term, stored, storing, to_vec};

#[derive(Debug, PartialEq, Deserialize)]
struct Line {
    cents: u32,
    #[serde(alias = "discounted")]
    discount: Option<u32>,
    #[serde(default, alias = "dryRun")]
    dry_run: bool,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    One(Line),
    Many(Vec<Line>, u8),
    Named(BTreeMap<String, Option<Line>>),
    Nested { line: Line, width: Option<u8> },
}

/// Reads a line in each position, from a term and from bytes. Returns the errors.
fn errors(line: &str) -> Vec<String> {
    let requests = [
        format!("{{one, {line}}}"),
        format!("{{many, [#{{cents => 1}}, {line}], 7}}"),
        format!("{{named, #{{a => {line}}}}}"),
        format!("{{nested, [{{line, {line}}}, {{width, 7}}]}}"),
    ];
    let read = |text: &String| {
        let term = Term::parse(text).unwrap();
        let request = from_term::<Request>(&term);
        assert_eq!(from_bytes(&to_vec(&term).unwrap()), request, "{text}");
        request.err().map(|error| error.to_string())
    };
    requests.iter().filter_map(read).collect()
}

#[test]
fn misspelt_key_is_refused_unless_it_is_stored() {
    for (line, key) in [
        ("#{cents => 1, discont => 2}", "discont"),
        (r#"#{<<"Dry-Run">> => true, <<"cents">> => 1}"#, "Dry-Run"),
        ("[{cents, 1}, {other, [1]}, {disocunt, 2}]", "disocunt"),
        ("[dryrun, {cents, 1}]", "dryrun"),
    ] {
        let refusals = errors(line);
        assert_eq!(refusals.len(), 4, "{line}");
        for refusal in &refusals {
            assert!(
                refusal.contains(&format!("unknown field `{key}`, expected `d")),
                "{refusal}"
            );
        }
        assert!(
            refusals[1].contains("[1]") && refusals[3].contains("line"),
            "{refusals:?}"
        );
        assert_eq!(storing(|| errors(line)), refusals);
        assert_eq!(stored(|| errors(line)), [""; 0]);
    }
}

#[test]
fn struct_variant_refuses_a_misspelt_key() {
    let term = Term::parse("{nested, #{line => #{cents => 1}, widht => 2}}").unwrap();
    let error = from_term::<Request>(&term).unwrap_err();
    assert!(
        error
            .message()
            .starts_with("unknown field `widht`, expected `width`"),
        "{error}"
    );
}

#[test]
fn wider_values_are_read() {
    for line in [
        "#{cents => 1, count => 2, sku => tea}",
        "#{cents => 1, discont => 2, discount => 3}",
        "#{cents => 1, discont => 2, discount => nil}",
        "#{cents => 1, dryRun => true, dryrun => true}",
        "#{cents => 1, discounts => [], '__struct__' => 'Elixir.Item'}",
        "#{'__struct__' => 'Elixir.Item', cents => 1, discounts => []}",
        "[{cents, 1}, {dry_runs, 2}, dry_run]",
    ] {
        assert_eq!(errors(line), [""; 0], "{line}");
    }
}
