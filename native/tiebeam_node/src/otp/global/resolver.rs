//! Name conflict resolvers.

use tiebeam_wire::{Atom, Pid, Term};

use super::messages::{default_method, method};
use crate::node::Node;
use crate::node::function::{Args, Exception};
use crate::node::process::Process;
use crate::util::log::info;
use crate::util::panic::caught;

/// Decides which process keeps a name that is registered in two merging partitions. One node
/// resolves the conflict for all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resolver {
    /// Kills one process, and the other keeps the name. This is OTP's default,
    /// `global:random_exit_name/3`.
    #[default]
    RandomExit,
    /// Sends `{global_name_conflict, Name}` to one process, and the other keeps the name, like
    /// `global:random_notify_name/3`.
    RandomNotify,
    /// Sends `{global_name_conflict, Name, OtherPid}` to both processes and unregisters the name,
    /// like `global:notify_all_name/3`.
    NotifyAll,
    /// Calls `module:function(Name, Pid1, Pid2)`, which returns the pid that keeps the name, or the
    /// atom `none`. It runs on the node of either process, so all nodes should export it: from a
    /// module on the BEAM, and with [`Node::export`] in Rust.
    Function {
        /// The module name.
        module: Atom,
        /// The function name.
        function: Atom,
    },
}

impl Resolver {
    /// Returns the fun that represents this resolver in the name tables.
    pub(super) fn to_term(&self) -> Term {
        let global_fun = |function| method(Atom::of("global"), Atom::of(function));
        match self {
            Self::RandomExit => default_method(),
            Self::RandomNotify => global_fun("random_notify_name"),
            Self::NotifyAll => global_fun("notify_all_name"),
            Self::Function { module, function } => method(module.clone(), function.clone()),
        }
    }

    /// Converts a fun to a resolver. This node cannot run closures, which are BEAM code. A closure
    /// from the `global` module is OTP's default resolver, and all other closures fall back to it.
    fn from_term(method: &Term) -> Self {
        match method {
            Term::Export(export) if export.module == "global" => match export.function.as_str() {
                "random_notify_name" => Self::RandomNotify,
                "notify_all_name" => Self::NotifyAll,
                _ => Self::RandomExit,
            },
            Term::Export(export) => Self::Function {
                module: export.module.clone(),
                function: export.function.clone(),
            },
            _ => Self::RandomExit,
        }
    }
}

/// Exports `global:resolve_it/4`, which the resolving node calls on the node of one of the
/// conflicting processes.
pub(super) fn export(node: &Node) {
    node.export_process(
        "global",
        "resolve_it",
        4,
        |process, Args(args)| async move {
            let Ok([method, name, Term::Pid(first), Term::Pid(second)]) =
                <[Term; 4]>::try_from(args)
            else {
                return Err(Exception::error(Term::atom("badarg")));
            };
            Ok(resolve(process, Resolver::from_term(&method), name, first, second).await)
        },
    );
    let built_in = [
        ("random_exit_name", Resolver::RandomExit),
        ("random_notify_name", Resolver::RandomNotify),
        ("notify_all_name", Resolver::NotifyAll),
    ];
    for (function, resolver) in built_in {
        node.export_process("global", function, 3, move |process, Args(args)| {
            let resolver = resolver.clone();
            async move {
                let Ok([name, Term::Pid(first), Term::Pid(second)]) = <[Term; 3]>::try_from(args)
                else {
                    return Err(Exception::error(Term::atom("badarg")));
                };
                Ok(resolve(process, resolver, name, first, second).await)
            }
        });
    }
}

/// Returns the pid that keeps the name, or any other term, which means that the name is removed.
async fn resolve(
    process: Process,
    resolver: Resolver,
    name: Term,
    first: Pid,
    second: Pid,
) -> Term {
    let conflict = |other: Option<&Pid>| {
        let mut elements = vec![Term::atom("global_name_conflict"), name.clone()];
        elements.extend(other.map(Term::from));
        Term::Tuple(elements)
    };
    let (winner, loser) = match first.node < second.node {
        true => (&first, &second),
        false => (&second, &first),
    };
    // Send errors are ignored, because delivery is not guaranteed on the BEAM either.
    match resolver {
        Resolver::RandomExit => {
            info!(%name, pid = ?loser, "global: name conflict, terminating");
            process.send_exit(loser, Term::atom("kill"));
            Term::from(winner)
        }
        Resolver::RandomNotify => {
            let _ = process.send(loser, conflict(None));
            Term::from(winner)
        }
        Resolver::NotifyAll => {
            let _ = process.send(&first, conflict(Some(&second)));
            let _ = process.send(&second, conflict(Some(&first)));
            Term::atom("none")
        }
        Resolver::Function { module, function } => {
            let node = process.node().clone();
            let args = vec![name.clone(), Term::from(&first), Term::from(&second)];
            if node
                .router()
                .function(&(module.clone(), function.clone(), 3))
                .is_none()
            {
                info!(%module, %function, "resolver is not exported, killing one process instead");
                process.send_exit(loser, Term::atom("kill"));
                return Term::from(winner);
            }
            match caught(node.run_function(process, module, function, args)).await {
                Ok(Ok(value) | Err(Exception::Throw(value))) => value,
                // Return what `catch` would, which unregisters the name.
                Ok(Err(exception)) => Term::tuple([Term::atom("EXIT"), exception.exit_reason()]),
                Err(panic) => Term::tuple([Term::atom("EXIT"), panic]),
            }
        }
    }
}
