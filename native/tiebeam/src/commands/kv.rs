//! `tiebeam kv`: reads and writes the replicated key-value store, through any member.

mod input;
mod output;
mod put;
mod value;

use serde::Serialize;
use tiebeam_node::Term;

pub(super) use self::output::format_key;
use self::output::{Row, print_value, row, table};
use crate::arguments::{KvAction, KvArguments};
use crate::commands::{backup, leader};
use crate::failure::Failure;
use crate::{client, member, registry};

#[derive(Serialize)]
struct Done<'a> {
    key: &'a str,
    revision: u64,
}

pub(crate) async fn run(arguments: KvArguments) -> Result<(), Failure> {
    if arguments.overwrite && arguments.action != KvAction::Import {
        return Err(Failure::usage("--overwrite is only valid for import"));
    }
    if arguments.string && arguments.action != KvAction::Put {
        return Err(Failure::usage("--string is only valid for put"));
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
        string,
        json,
        ..
    } = arguments;
    let key = key.unwrap_or_default();
    let reply = match request.as_slice() {
        [_, _, key, value] if action == KvAction::Put && !term && !string => {
            put::keeping_type(&member, key, value).await?
        }
        _ => member::call(&member, Term::tuple(request)).await?,
    };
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
                is_string: value.as_binary().is_some(),
            })?,
            false if term => value.to_string(),
            false => return print_value(value),
        },
        (KvAction::List, [Term::List(rows)]) => {
            let rows = rows.iter().map(|listed| row(listed, json, term));
            let rows = rows.collect::<Option<Vec<_>>>().ok_or_else(unexpected)?;
            match json {
                true => serde_json::to_string(&rows)?,
                false => table(&rows, term),
            }
        }
        _ => return Err(unexpected()),
    };
    client::print(format_args!("{text}"))
}

/// Builds the elements of the request to the member.
async fn request(arguments: &KvArguments, verb: &'static str) -> Result<Vec<Term>, Failure> {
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
    Ok(request)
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
