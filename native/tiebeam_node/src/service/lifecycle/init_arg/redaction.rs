//! Describes why an init argument does not decode, without quoting it. The description is built
//! from the parts of an error that are known to come from code.

use serde::de::DeserializeOwned;
use tiebeam_wire::value::Error;

use crate::service::contract::probe;
use crate::term::Term;

/// The beginnings of serde's messages that end with what the type expects.
const MISMATCHES: [&str; 5] = [
    "invalid type: ",
    "invalid value: ",
    "invalid length ",
    "unknown variant `",
    "unknown field `",
];

pub(super) fn describe<T: DeserializeOwned>(error: &Error, argument: &Term) -> String {
    let problem = problem(&error.message());
    let path = error.path();
    if path.is_empty() {
        return problem;
    }
    let ty = probe::describe::<T>().term;
    let is_name = |key: &str| has_atom(&ty, key) || has_atom(argument, key);
    let segments: Vec<_> = path.split('.').map(|it| segment(it, is_name)).collect();
    format!("{}: {problem}", segments.join("."))
}

/// A type's own error may quote any part of its input, so none of it is kept.
fn problem(message: &str) -> String {
    if MISMATCHES.iter().any(|start| message.starts_with(start))
        && let Some((_found, expected)) = message.rsplit_once(", expected ")
    {
        return format!("expected {expected}");
    }
    match message.split_once(", found ") {
        Some((expected, _found)) if expected.starts_with("expected ") => expected.to_owned(),
        _ if message.starts_with("missing field `") => message.to_owned(),
        _ => "its type refuses the value".to_owned(),
    }
}

/// Keeps a field with its indexes, as in `hosts[2]`. The keys of a map may be secrets themselves.
fn segment(segment: &str, is_name: impl Fn(&str) -> bool) -> &str {
    let (key, indexes) = segment.split_at(segment.find('[').unwrap_or(segment.len()));
    let is_index = |c: char| c.is_ascii_digit() || matches!(c, '[' | ']');
    match (key.is_empty() || is_name(key)) && indexes.chars().all(is_index) {
        true => segment,
        false => "_",
    }
}

fn has_atom(term: &Term, name: &str) -> bool {
    let mut pending = vec![term];
    while let Some(term) = pending.pop() {
        match term {
            Term::Atom(atom) if atom.as_str() == name => return true,
            Term::List(elements) | Term::Tuple(elements) => pending.extend(elements),
            Term::Map(map) => pending.extend(map.iter().flat_map(|(key, value)| [key, value])),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;
    use crate::term::from_term;

    #[derive(Deserialize)]
    #[serde(try_from = "String")]
    struct Url;

    impl TryFrom<String> for Url {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(format!("no scheme, expected one in {text}"))
        }
    }

    #[derive(Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Auth {
        Anonymous,
    }

    #[derive(Deserialize)]
    #[allow(dead_code, reason = "only decoded")]
    struct Database {
        port: u16,
    }

    #[derive(Deserialize)]
    #[allow(dead_code, reason = "only decoded")]
    struct Settings {
        pin: Option<String>,
        url: Option<Url>,
        auth: Option<Auth>,
        limit: Option<u8>,
        databases: Option<Vec<Database>>,
        tokens: Option<BTreeMap<String, u8>>,
    }

    #[test]
    fn error_names_the_field_and_quotes_no_value() {
        for (argument, start) in [
            (r#"<<"4815">>"#, "expected "),
            ("[{pin, 4815}]", "pin: expected a string"),
            (r#"[{url, <<"4815">>}]"#, "url: its type refuses"),
            (r#"[{auth, <<"4815">>}]"#, "auth: expected "),
            ("[{limit, 4815}]", "limit: expected u8"),
            (r#"[{limit, <<"a, expected 4815">>}]"#, "limit: expected u8"),
            ("[{databases, [#{}]}]", "databases[0]: missing field `port`"),
            (
                r#"#{<<"databases">> => [#{<<"port">> => <<"4815">>}]}"#,
                "databases[0].port: expected u16",
            ),
            (r#"[{tokens, #{<<"4815">> => a}}]"#, "tokens._: expected u8"),
            (r#"[{tokens, #{<<"x.4815">> => a}}]"#, "tokens._._: "),
        ] {
            let term = Term::parse(argument).unwrap();
            let error = from_term::<Settings>(&term).err().unwrap();
            let text = describe::<Settings>(&error, &term);
            assert!(text.starts_with(start), "{argument}: {text}");
            assert!(!text.contains("4815"), "{argument}: {text}");
        }
    }
}
