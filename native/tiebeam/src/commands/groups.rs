//! `tiebeam groups`: lists the process groups in one member's copy of the registry.

use tiebeam_node::Term;

use crate::arguments::RegistryArguments;
use crate::failure::Failure;
use crate::{log, member, registry};

pub(crate) async fn run(arguments: RegistryArguments) -> Result<(), Failure> {
    let node = &arguments.member.node;
    if arguments.scope.is_none() {
        match member::call(&arguments.member, Term::atom("all_groups")).await? {
            Term::List(rows) => return registry::print("GROUP", &rows, &arguments),
            reply => log::note(format_args!(
                "tiebeam: listing only the default scope, because {node} replied {reply}"
            )),
        }
    }
    let mut rows = Vec::new();
    for group in &registry::query("groups", &arguments).await? {
        let Some([name, Term::List(members)]) = group.as_tuple() else {
            return Err(registry::unexpected(node, group));
        };
        for member in members {
            let fields = member.as_tuple().unwrap_or_default();
            rows.push(Term::tuple([std::slice::from_ref(name), fields].concat()));
        }
    }
    registry::print("GROUP", &rows, &arguments)
}
