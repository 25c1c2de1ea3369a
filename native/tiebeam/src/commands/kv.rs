//! `tiebeam kv`: reads and writes the replicated key-value store, through any member.

mod input;
mod value;

use std::io::IsTerminal;

use serde::Serialize;
use tiebeam_node::Term;
use tiebeam_node::wire::decode::{Decoder, Limits};

use crate::arguments::{KvAction, KvArguments};
use crate::commands::{backup, leader};
use crate::failure::Failure;
use crate::{client, member, registry, table};

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Row {
    key: String,
    /// The value in Erlang syntax.
    value: String,
    revision: u64,
}

#[derive(Serialize)]
struct Done<'a> {
    key: &'a str,
    revision: u64,
}

pub(crate) async fn run(arguments: KvArguments) -> Result<(), Failure> {
    if arguments.overwrite && arguments.action != KvAction::Import {
        return Err(Failure::usage("--overwrite is only valid for import"));
    }
    let verb = match arguments.action {
        KvAction::Export => return backup::export(&arguments).await,
        KvAction::Import => return backup::import(&arguments).await,
        KvAction::Put => "put",
        KvAction::Get => "get",
        KvAction::Delete => "delete",
        KvAction::List => "list",
    };
    let request = request(&arguments, verb).await?;
    let KvArguments {
        member,
        action,
        key,
        term,
        json,
        ..
    } = arguments;
    let key = key.unwrap_or_default();
    let reply = member::call(&member, request).await?;
    let node = member.node;
    let unexpected = || registry::unexpected(&node, &reply);
    if reply.is_atom("not_found") {
        return Err(Failure::new(format!("key {key:?} not found")));
    }
    let reply = match reply.as_tuple() {
        Some([error, reason]) if error.is_atom("error") => return Err(refused(&node, reason)),
        Some([ok, reply @ ..]) if ok.is_atom("ok") => reply,
        _ => return Err(unexpected()),
    };
    let text = match (action, reply) {
        (KvAction::Put | KvAction::Delete, [revision]) => {
            let revision = number(revision).ok_or_else(unexpected)?;
            match json {
                true => serde_json::to_string(&Done {
                    key: &key,
                    revision,
                })?,
                false => revision.to_string(),
            }
        }
        (KvAction::Get, [value, revision]) => match json {
            true => serde_json::to_string(&Row {
                key,
                value: value.to_string(),
                revision: number(revision).ok_or_else(unexpected)?,
            })?,
            false => format_value(value, term, std::io::stdout().is_terminal()),
        },
        (KvAction::List, [Term::List(rows)]) => {
            let rows = rows.iter().map(|row| self::row(row, json, term));
            let rows = rows.collect::<Option<Vec<_>>>().ok_or_else(unexpected)?;
            match json {
                true => serde_json::to_string(&rows)?,
                false => table(&rows),
            }
        }
        _ => return Err(unexpected()),
    };
    client::print(format_args!("{text}"))
}

/// Builds the request to the member.
async fn request(arguments: &KvArguments, verb: &'static str) -> Result<Term, Failure> {
    let KvArguments {
        action, key, value, ..
    } = arguments;
    let mut request = vec![Term::atom("kv"), Term::atom(verb)];
    match (key, action) {
        (Some(key), _) => request.push(Term::binary(key)),
        (None, KvAction::List) => request.push(Term::binary("")),
        (None, _) => {
            return Err(Failure::usage(format!(
                "missing key; usage: kv NAME@HOST {verb} KEY, with -- before a key that is named \
                 like an option"
            )));
        }
    }
    match (value, action) {
        (Some(text), KvAction::Put) => request.push(value::read(text, arguments).await?),
        (None, KvAction::Put) => {
            return Err(Failure::usage(
                "missing value; usage: kv NAME@HOST put KEY VALUE, with -- before a value that is \
                 named like an option",
            ));
        }
        (Some(_), _) => return Err(Failure::usage(format!("{verb} takes no value"))),
        (None, _) => {}
    }
    match action {
        KvAction::Get | KvAction::List if arguments.local => request.push(Term::atom("local")),
        _ if arguments.local => {
            return Err(Failure::usage(format!(
                "--local is not valid for {verb}, which needs the leader"
            )));
        }
        _ => {}
    }
    Ok(Term::tuple(request))
}

/// Converts an error reason into a message with a remedy.
pub(super) fn refused(node: &str, reason: &Term) -> Failure {
    let reason = match reason.as_atom().map(|reason| reason.as_str()) {
        Some("no_group") => {
            "no Raft group is configured; use a member started with --voters or --expect"
        }
        Some("no_quorum") => {
            "no quorum, so nothing was done; start the voters, or use a node that can reach a \
             majority of them"
        }
        Some("unknown") => {
            "timed out with an unknown outcome: the request may have been applied, or may be \
             later; read the key to check"
        }
        Some("busy") => "too many pending requests, so nothing was done; try again",
        Some("full") => "the store is full, so nothing was done; delete some keys",
        Some("stopped") => "Raft has stopped on this node; see its log",
        Some("left") => "the node has left the cluster; use another member",
        Some("unknown_request") => "unsupported request; use a member that runs this release",
        _ => {
            return match leader::describe_problem(reason) {
                Some(reason) => Failure::new(format!("{node}: {reason}; nothing was done")),
                None => Failure::new(format!("{node} rejected the request: {reason}")),
            };
        }
    };
    Failure::new(format!("{node}: {reason}"))
}

fn number(term: &Term) -> Option<u64> {
    u64::try_from(term.as_integer()?).ok()
}

/// Parses `{Key, Value, Revision}`. JSON gets the key verbatim, so that scripts can look it up.
fn row(row: &Term, json: bool, term: bool) -> Option<Row> {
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
    })
}

/// Formats a key for a person. Those of supervised children contain encoded terms.
pub(super) fn format_key(key: &Term) -> String {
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

/// Formats a table cell: strings without control characters verbatim, anything else in Erlang
/// syntax.
fn format_cell(value: &Term, term: bool) -> String {
    match text(value) {
        Some(text) if !term && !text.chars().any(char::is_control) => text.to_owned(),
        _ => value.to_string(),
    }
}

/// Formats the result of `get`. A string is printed verbatim, unless a terminal would interpret its
/// control characters.
fn format_value(value: &Term, term: bool, terminal: bool) -> String {
    let has_control_chars = |text: &str| {
        text.chars()
            .any(|c| c.is_control() && c != '\n' && c != '\t')
    };
    match text(value) {
        Some(text) if !term && (!terminal || !has_control_chars(text)) => text.to_owned(),
        _ => value.to_string(),
    }
}

fn text(value: &Term) -> Option<&str> {
    std::str::from_utf8(value.as_binary()?.as_slice()).ok()
}

fn table(rows: &[Row]) -> String {
    let cells = |row: &Row| [row.key.clone(), row.revision.to_string(), row.value.clone()];
    table::table(["KEY", "REVISION", "VALUE"], rows.iter().map(cells))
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
            table(&rows.unwrap()),
            "KEY     REVISION  VALUE\n\
             user:1  7         Alice\n\
             n       12        {a,<<1>>}"
        );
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
    fn get_preserves_multiline_values() {
        let lines = Term::binary("[a]\n\tb = 1\n");
        assert_eq!(format_value(&lines, false, true), "[a]\n\tb = 1\n");
        assert_eq!(
            format_value(&lines, true, true),
            "<<\"[a]\\n\\tb = 1\\n\">>"
        );
        let clears = Term::binary("a\u{1b}[2J");
        assert_eq!(format_value(&clears, false, false), "a\u{1b}[2J");
        assert_eq!(format_value(&clears, false, true), "<<\"a\\e[2J\">>");
    }
}
