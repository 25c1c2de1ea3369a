//! `tiebeam groups`: lists the process groups in one member's copy of the registry.

use tiebeam_node::Term;

use crate::arguments::RegistryArguments;
use crate::client;
use crate::failure::Failure;
use crate::registry::{self, Row};

pub(crate) async fn run(arguments: RegistryArguments) -> Result<(), Failure> {
    let reply = registry::query("groups", &arguments).await?;
    let mut rows = Vec::new();
    for group in &reply {
        let Some([name, Term::List(members)]) = group.as_tuple() else {
            return Err(registry::unexpected(&arguments.member.node, group));
        };
        for member in members {
            match member.as_tuple() {
                Some([Term::Pid(pid), meta]) => rows.push(Row::new(name, pid, meta)),
                _ => return Err(registry::unexpected(&arguments.member.node, member)),
            }
        }
    }
    rows.sort();
    if arguments.json {
        return client::print_json(&rows);
    }
    client::print(format_args!("{}", registry::table("GROUP", &rows)))
}
