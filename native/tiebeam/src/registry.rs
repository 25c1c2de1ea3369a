//! Queries a member's copy of the registry for names and process groups.

use serde::Serialize;
use tiebeam_node::{Pid, Term};

use crate::arguments::RegistryArguments;
use crate::failure::Failure;
use crate::{client, member, table};

/// The scope of names and groups that were registered without one.
const DEFAULT_SCOPE: &str = "default";

/// A name and its process, or a group and one of its members.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Row {
    /// Set if several scopes were requested, and this is not the default one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<String>,
    /// In Erlang syntax, like all terms in this row.
    pub(crate) name: String,
    pub(crate) node: String,
    pub(crate) pid: String,
    pub(crate) meta: String,
}

impl Row {
    pub(crate) fn new(name: &Term, pid: &Pid, meta: &Term) -> Self {
        Self {
            scope: None,
            name: name.to_string(),
            node: pid.node.as_str().to_owned(),
            pid: Term::from(pid).to_string(),
            meta: meta.to_string(),
        }
    }
}

/// Sends a `names` or `groups` request to a member.
pub(crate) async fn query(
    request: &'static str,
    arguments: &RegistryArguments,
) -> Result<Vec<Term>, Failure> {
    let RegistryArguments { member, scope, .. } = arguments;
    let scope = scope.as_deref().unwrap_or(DEFAULT_SCOPE);
    let request = Term::tuple([Term::atom(request), Term::from(scope)]);
    match member::call(member, request).await? {
        Term::List(rows) => Ok(rows),
        reply => Err(unexpected(&member.node, &reply)),
    }
}

/// Prints rows of the form `{Name, Pid, Meta}` or `{Scope, Name, Pid, Meta}`.
pub(crate) fn print(
    description: &str,
    reply: &[Term],
    arguments: &RegistryArguments,
) -> Result<(), Failure> {
    let mut rows = Vec::with_capacity(reply.len());
    for row in reply {
        match row.as_tuple() {
            Some([name, Term::Pid(pid), meta]) => rows.push(Row::new(name, pid, meta)),
            Some([Term::Atom(scope), name, Term::Pid(pid), meta]) => rows.push(Row {
                scope: (scope.as_str() != DEFAULT_SCOPE).then(|| scope.as_str().to_owned()),
                ..Row::new(name, pid, meta)
            }),
            _ => return Err(unexpected(&arguments.member.node, row)),
        }
    }
    rows.sort();
    if arguments.json {
        return client::print_json(&rows);
    }
    client::print(format_args!("{}", table(description, &rows)))
}

/// Error for an unexpected reply: the member runs a different release, or rejected the request.
pub(crate) fn unexpected(node: &str, reply: &Term) -> Failure {
    Failure::new(format!("unexpected reply from {node}: {reply}"))
}

/// Formats rows as a table with a header row. A column for scopes comes last, so that the others
/// keep their positions.
pub(crate) fn table(description: &str, rows: &[Row]) -> String {
    if rows.iter().all(|row| row.scope.is_none()) {
        let cells = |row: &Row| [&row.name, &row.node, &row.pid, &row.meta].map(String::clone);
        let heads = [description, "NODE", "PID", "METADATA"];
        return table::table(heads, rows.iter().map(cells));
    }
    let cells = |row: &Row| {
        let scope = row.scope.as_deref().unwrap_or(DEFAULT_SCOPE);
        [&*row.name, &row.node, &row.pid, &row.meta, scope].map(str::to_owned)
    };
    let heads = [description, "NODE", "PID", "METADATA", "SCOPE"];
    table::table(heads, rows.iter().map(cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_print_as_table_and_json() {
        let row = |name: &str, meta: &str| Row {
            scope: None,
            name: name.to_owned(),
            node: "a@h".to_owned(),
            pid: "<5.0>".to_owned(),
            meta: meta.to_owned(),
        };
        let rows = [row("<<\"cache\">>", "nil"), row("db", "")];
        assert_eq!(
            table("NAME", &rows),
            "NAME         NODE  PID    METADATA\n\
             <<\"cache\">>  a@h   <5.0>  nil\n\
             db           a@h   <5.0>"
        );
        assert_eq!(
            serde_json::to_string(&rows[1]).unwrap(),
            r#"{"name":"db","node":"a@h","pid":"<5.0>","meta":""}"#
        );
    }
}
