//! `tiebeam names`: lists the names in one member's copy of the registry.

use tiebeam_node::Term;

use crate::arguments::RegistryArguments;
use crate::failure::Failure;
use crate::registry::{self, DEFAULT_SCOPE, Row};
use crate::{client, member};

pub(crate) async fn run(arguments: RegistryArguments) -> Result<(), Failure> {
    let reply = query(&arguments).await?;
    let mut rows = Vec::with_capacity(reply.len());
    for row in &reply {
        match row.as_tuple() {
            Some([name, Term::Pid(pid), meta]) => rows.push(Row::new(name, pid, meta)),
            Some([Term::Atom(scope), name, Term::Pid(pid), meta]) => rows.push(Row {
                scope: (scope.as_str() != DEFAULT_SCOPE).then(|| scope.as_str().to_owned()),
                ..Row::new(name, pid, meta)
            }),
            _ => return Err(registry::unexpected(&arguments.member.node, row)),
        }
    }
    rows.sort();
    if arguments.json {
        return client::print_json(&rows);
    }
    client::print(format_args!("{}", registry::table("NAME", &rows)))
}

/// Requests the names of the given scope, or else of all scopes.
async fn query(arguments: &RegistryArguments) -> Result<Vec<Term>, Failure> {
    if arguments.scope.is_some() {
        return registry::query("names", arguments).await;
    }
    match member::call(&arguments.member, Term::atom("all_names")).await? {
        Term::List(rows) => Ok(rows),
        reply => Err(registry::unexpected(&arguments.member.node, &reply)),
    }
}
