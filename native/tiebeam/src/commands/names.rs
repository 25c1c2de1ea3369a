//! `tiebeam names`: lists the names in one member's copy of the registry.

use tiebeam_node::Term;

use crate::arguments::RegistryArguments;
use crate::failure::Failure;
use crate::{member, registry};

pub(crate) async fn run(arguments: RegistryArguments) -> Result<(), Failure> {
    registry::print("NAME", &query(&arguments).await?, &arguments)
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
