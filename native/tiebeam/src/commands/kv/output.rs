//! Prints keys and values.

use std::io::IsTerminal;

use serde::Serialize;
use tiebeam_node::Term;
use tiebeam_node::wire::decode::{Decoder, Limits};
use tracing::warn;

use super::number;
use crate::failure::Failure;
use crate::{client, table};

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Row {
    pub(super) key: String,
    /// In JSON, the value is in Erlang syntax.
    pub(super) value: String,
    pub(super) revision: u64,
    #[serde(skip)]
    pub(super) is_string: bool,
}

/// Parses `{Key, Value, Revision}`. JSON gets the key verbatim, so that scripts can look it up.
pub(super) fn row(row: &Term, json: bool, term: bool) -> Option<Row> {
    let [key, value, revision] = row.as_tuple()? else {
        return None;
    };
    Some(Row {
        key: match text(key) {
            Some(key) if json => key.to_owned(),
            None if json => key.to_string(),
            _ => format_key(key),
        },
        value: format_cell(value, json || term),
        revision: number(revision)?,
        is_string: value.as_binary().is_some(),
    })
}

/// Formats a key for a person. Those of supervised children contain encoded terms.
pub(in crate::commands) fn format_key(key: &Term) -> String {
    let bytes = key.as_binary().map(|key| key.as_slice());
    let segments = bytes.and_then(|key| segments(key.strip_prefix(b"tiebeam/")?));
    segments.map_or_else(|| format_cell(key, false), |rest| format!("tiebeam/{rest}"))
}

/// Formats a path whose segments are text, or terms in the external term format.
fn segments(mut path: &[u8]) -> Option<String> {
    let (limits, mut segments) = (Limits::default(), Vec::new());
    loop {
        let mut decoder = Decoder::from_slice(path, &limits);
        let (segment, length) = match decoder.version() {
            Ok(()) => (decoder.term().ok()?, decoder.position()),
            Err(_) => {
                let text = path.split(|byte| *byte == b'/').next()?;
                (Term::binary(text), text.len())
            }
        };
        segments.push(format_cell(&segment, false));
        match path.get(length..)? {
            [] => return Some(segments.join("/")),
            [b'/', rest @ ..] => path = rest,
            _ => return None,
        }
    }
}

/// Formats a table cell: a string verbatim if a reader can tell its bytes from that, and anything
/// else in Erlang syntax.
fn format_cell(value: &Term, term: bool) -> String {
    let is_plain = |text: &str| {
        text == text.trim() && !text.starts_with("<<") && !text.contains(char::is_control)
    };
    match text(value) {
        Some(text) if !term && is_plain(text) => text.to_owned(),
        _ => value.to_string(),
    }
}

/// Prints the result of `get` as a string, or else in Erlang syntax with a warning.
pub(super) fn print_value(value: &Term) -> Result<(), Failure> {
    match string_output(value, std::io::stdout().is_terminal()) {
        Ok(bytes) => client::write(&bytes),
        Err(reason) => {
            warn!("the value {reason}, so it is printed in Erlang syntax, as with --term");
            client::print(format_args!("{value}"))
        }
    }
}

/// Returns a string's exact bytes for a file or a pipe, and its lines for a terminal.
fn string_output(value: &Term, terminal: bool) -> Result<Vec<u8>, &'static str> {
    let string = value.as_binary().ok_or("is not a string")?;
    if !terminal {
        return Ok(string.as_slice().to_vec());
    }
    let is_interpreted = |c: char| c.is_control() && c != '\n' && c != '\t';
    match text(value) {
        Some(text) if !text.contains(is_interpreted) => Ok(format!("{text}\n").into_bytes()),
        _ => Err("has bytes that only a file or a pipe can take"),
    }
}

fn text(value: &Term) -> Option<&str> {
    std::str::from_utf8(value.as_binary()?.as_slice()).ok()
}

/// Formats rows as a table. Where strings are printed bare beside other terms, a last column tells
/// them apart.
pub(super) fn table(rows: &[Row], term: bool) -> String {
    let cells = |row: &Row| [row.key.clone(), row.revision.to_string(), row.value.clone()];
    if term || rows.iter().all(|row| row.is_string) {
        return table::table(["KEY", "REVISION", "VALUE"], rows.iter().map(cells));
    }
    let typed = rows.iter().map(|row| {
        let [key, revision, value] = cells(row);
        let kind = if row.is_string { "string" } else { "term" };
        [key, revision, value, kind.to_owned()]
    });
    table::table(["KEY", "REVISION", "VALUE", "TYPE"], typed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_print_as_table() {
        let rows = Term::parse("[{<<\"user:1\">>, <<\"Alice\">>, 7}, {<<\"n\">>, {a, <<1>>}, 12}]");
        let Ok(Term::List(rows)) = rows else {
            panic!("a list");
        };
        let rows: Option<Vec<_>> = rows
            .iter()
            .map(|row| self::row(row, false, false))
            .collect();
        assert_eq!(
            table(&rows.unwrap(), false),
            "KEY     REVISION  VALUE      TYPE\n\
             user:1  7         Alice      string\n\
             n       12        {a,<<1>>}  term"
        );
        assert_eq!(format_cell(&Term::binary("a "), false), "<<\"a \">>");
        assert_eq!(format_cell(&Term::binary("<<1>>"), false), "<<\"<<1>>\">>");
        assert_eq!(format_cell(&Term::binary("a"), true), "<<\"a\">>");
        assert_eq!(
            format_cell(&Term::binary("a\u{1b}[2J"), false),
            "<<\"a\\e[2J\">>"
        );
    }

    #[test]
    fn keys_of_children_print_as_text() {
        let name = b"\x83m\0\0\0\x03a/b".as_slice();
        let key = |id: &[u8]| Term::binary([b"tiebeam/child/", name, b"/12/", id].concat());
        for (id, text) in [
            (b"\x83m\0\0\0\x05final".as_slice(), "final"),
            (b"\x83h\x02w\x04gamea/", "{game,47}"),
            (b"\x83m\0\0\0\x01\x1b", "<<\"\\e\">>"),
        ] {
            assert_eq!(format_key(&key(id)), format!("tiebeam/child/a/b/12/{text}"));
        }
        assert!(format_key(&key(b"\x83m\0")).starts_with("<<116,"));
    }

    #[test]
    fn json_output_preserves_keys() {
        let listed = Term::parse("{<<\"a\\tb\">>, <<\"c\\td\">>, 7}").unwrap();
        let row = row(&listed, true, false).unwrap();
        assert_eq!(row.key, "a\tb");
        assert_eq!(row.value, "<<\"c\\td\">>");
    }

    #[test]
    fn only_a_terminal_gets_other_than_the_bytes() {
        let lines = Term::binary("[a]\n\tb = 1");
        assert_eq!(string_output(&lines, true).unwrap(), b"[a]\n\tb = 1\n");
        for bytes in [b"a\x1b[2J".as_slice(), b"caf\xe9"] {
            assert_eq!(string_output(&Term::binary(bytes), false).unwrap(), bytes);
            assert!(string_output(&Term::binary(bytes), true).is_err());
        }
    }
}
