//! `tiebeam names`: lists the names in one member's copy of the registry.

use tiebeam_node::Term;

use crate::arguments::RegistryArguments;
use crate::client;
use crate::failure::Failure;
use crate::registry::{self, Row};

pub(crate) async fn run(arguments: RegistryArguments) -> Result<(), Failure> {
    let reply = registry::query("names", &arguments).await?;
    let mut rows = Vec::with_capacity(reply.len());
    for row in &reply {
        match row.as_tuple() {
            Some([name, Term::Pid(pid), meta]) => rows.push(Row::new(name, pid, meta)),
            _ => return Err(registry::unexpected(&arguments.member.node, row)),
        }
    }
    rows.sort();
    if arguments.json {
        return client::print_json(&rows);
    }
    client::print(format_args!("{}", registry::table("NAME", &rows)))
}
