//! `tiebeam stepdown`: transfers leadership to another voter, through any member.

use serde::Serialize;
use tiebeam_node::wire::handshake::NodeName;
use tiebeam_node::{Atom, Term};

use crate::arguments::StepDownArguments;
use crate::commands::{leader, singletons};
use crate::failure::Failure;
use crate::{client, member, registry};

#[derive(Serialize)]
struct Done {
    /// The new leader's term.
    term: u64,
}

pub(crate) async fn run(arguments: StepDownArguments) -> Result<(), Failure> {
    let StepDownArguments {
        member,
        to,
        singleton,
        json,
    } = arguments;
    if let Some(name) = singleton {
        return singletons::step_down(&member, &name, json).await;
    }
    let request = match &to {
        None => Term::atom("step_down"),
        Some(to) => {
            let to = NodeName::parse(to).map_err(Failure::usage)?;
            let to = Atom::new(to.as_str())?;
            Term::tuple([Term::atom("step_down"), Term::from(to)])
        }
    };
    let reply = member::call(&member, request).await?;
    let unexpected = || registry::unexpected(&member.node, &reply);
    let term = match reply.as_tuple() {
        Some([ok, term]) if ok.is_atom("ok") => term.as_integer(),
        Some([error, reason]) if error.is_atom("error") => {
            return Err(refused(&member.node, reason));
        }
        _ => None,
    };
    let term = term.and_then(|term| u64::try_from(term).ok());
    let term = term.ok_or_else(unexpected)?;
    if json {
        return client::print_json(&Done { term });
    }
    client::print(format_args!("leadership transferred (term {term})"))
}

fn refused(node: &str, reason: &Term) -> Failure {
    if let Some([tag, Term::Atom(to)]) = reason.as_tuple()
        && tag.is_atom("no_member")
    {
        return Failure::new(format!("{node}: {} is not a voter", to.as_str()));
    }
    let reason = leader::refusal(reason)
        .unwrap_or_else(|| format!("failed to transfer leadership: {reason}"));
    Failure::new(format!("{node}: {reason}"))
}
