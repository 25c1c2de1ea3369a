//! `tiebeam singletons` and `tiebeam children`: list where work runs, and where it keeps failing.

use std::collections::BTreeMap;

use serde::Serialize;
use tiebeam_node::{Pid, Term};

use crate::arguments::{MemberArguments, MembersArguments};
use crate::failure::Failure;
use crate::{client, member, registry, table};

pub(super) const FAILING_SCOPE: &str = "tiebeam_failing";

#[derive(Serialize)]
struct Singleton {
    /// In Erlang syntax.
    name: String,
    node: String,
    /// `active`, `suspended`, `unknown` or `failing`.
    state: String,
    token: Option<i64>,
    /// The last exit reason of one that is failing.
    reason: Option<String>,
}

#[derive(Serialize)]
struct Child {
    /// In Erlang syntax, like the ID and the pid.
    supervisor: String,
    id: String,
    node: String,
    /// `running` or `failing`.
    state: &'static str,
    pid: Option<String>,
    /// The last exit reason of one that is failing.
    reason: Option<String>,
}

pub(crate) async fn singletons(arguments: MembersArguments) -> Result<(), Failure> {
    let MembersArguments { member, json } = arguments;
    let mut rows = BTreeMap::new();
    for row in owners(&member, "singletons").await? {
        if let Some([name, Term::Atom(node), token, Term::Atom(state)]) = row.as_tuple() {
            let row = Singleton {
                name: name.to_string(),
                node: node.as_str().to_owned(),
                state: state.as_str().to_owned(),
                token: token.as_integer(),
                reason: None,
            };
            rows.insert((row.name.clone(), row.node.clone()), row);
        }
    }
    for (name, pid, metadata) in names(&member, FAILING_SCOPE).await? {
        if let Some([kind, name, _, _]) = name.as_tuple()
            && kind.is_atom("singleton")
        {
            let key = (name.to_string(), pid.node.as_str().to_owned());
            let row = Singleton {
                name: key.0.clone(),
                node: key.1.clone(),
                state: "failing".to_owned(),
                token: rows.get(&key).and_then(|row| row.token),
                reason: reason(&metadata),
            };
            rows.insert(key, row);
        }
    }
    let rows = Vec::from_iter(rows.into_values());
    if json {
        return client::print_json(&rows);
    }
    let cells = |row: Singleton| {
        let token = row.token.map_or("-".to_owned(), |token| token.to_string());
        [row.name, row.state, row.node, token, one_line(row.reason)]
    };
    let heads = ["SINGLETON", "STATE", "NODE", "TOKEN", "REASON"];
    client::print(format_args!(
        "{}",
        table::table(heads, rows.into_iter().map(cells))
    ))
}

pub(crate) async fn children(arguments: MembersArguments) -> Result<(), Failure> {
    let MembersArguments { member, json } = arguments;
    let mut rows = BTreeMap::new();
    for scope in ["tiebeam_children", FAILING_SCOPE] {
        for (name, pid, metadata) in names(&member, scope).await? {
            let Some([supervisor, id]) = name.as_tuple() else {
                continue;
            };
            let key = (supervisor.to_string(), id.to_string());
            let row = rows
                .entry(key)
                .or_insert_with_key(|(supervisor, id)| Child {
                    supervisor: supervisor.clone(),
                    id: id.clone(),
                    node: pid.node.as_str().to_owned(),
                    state: "running",
                    pid: None,
                    reason: None,
                });
            match scope {
                FAILING_SCOPE => (row.state, row.reason) = ("failing", reason(&metadata)),
                _ => row.pid = Some(Term::from(&pid).to_string()),
            }
        }
    }
    let rows = Vec::from_iter(rows.into_values());
    if json {
        return client::print_json(&rows);
    }
    let cells = |row: Child| {
        let state = row.state.to_owned();
        [
            row.supervisor,
            row.id,
            state,
            row.node,
            one_line(row.reason),
        ]
    };
    let heads = ["SUPERVISOR", "ID", "STATE", "NODE", "REASON"];
    client::print(format_args!(
        "{}",
        table::table(heads, rows.into_iter().map(cells))
    ))
}

/// Fetches one list of the reply to `owners`.
pub(super) async fn owners(
    member: &MemberArguments,
    list: &'static str,
) -> Result<Vec<Term>, Failure> {
    let reply = member::call(member, Term::atom("owners")).await?;
    match reply.as_map().and_then(|map| map.get_atom(list)?.as_list()) {
        Some(rows) => Ok(rows.to_vec()),
        None => Err(registry::unexpected(&member.node, &reply)),
    }
}

/// Fetches the names of a scope, with their processes and metadata.
pub(super) async fn names(
    member: &MemberArguments,
    scope: &'static str,
) -> Result<Vec<(Term, Pid, Term)>, Failure> {
    let request = Term::tuple([Term::atom("names"), Term::atom(scope)]);
    let reply = member::call(member, request).await?;
    let row = |row: &Term| match row.as_tuple()? {
        [name, Term::Pid(pid), metadata] => Some((name.clone(), pid.clone(), metadata.clone())),
        _ => None,
    };
    let rows = reply
        .as_list()
        .and_then(|rows| rows.iter().map(row).collect());
    rows.ok_or_else(|| registry::unexpected(&member.node, &reply))
}

fn reason(metadata: &Term) -> Option<String> {
    let reason = metadata.as_map()?.get_atom("reason")?.as_binary()?;
    Some(String::from_utf8_lossy(reason).into_owned())
}

/// A cell is short, so it starts at the innermost of Elixir's `** ` banners.
fn one_line(reason: Option<String>) -> String {
    let reason = reason.unwrap_or_default();
    let cause = reason.rsplit("\n    ** ").next().unwrap_or_default();
    Vec::from_iter(cause.split_whitespace()).join(" ")
}
