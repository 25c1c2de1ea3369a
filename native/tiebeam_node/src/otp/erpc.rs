//! `erpc`: a remote call is a process whose exit reason carries the result.

use tiebeam_wire::Term;

use crate::node::Node;
use crate::node::function::{Args, Exception};
use crate::node::process::Destination;
use crate::otp::Mfa;

pub(super) fn export(node: &Node) {
    node.export_process(
        "erpc",
        "execute_call",
        4,
        |process, Args(args)| async move {
            let [reference, module, function, args] = args.as_slice() else {
                return Err(Exception::error(Term::atom("badarg")));
            };
            let (node, pid) = (process.node().clone(), process.pid().clone());
            let result = match Mfa::parse(module, function, args) {
                Ok(Mfa {
                    module,
                    function,
                    args,
                }) => node.run_function(process, module, function, args).await,
                Err(exception) => Err(exception),
            };
            let reason = exit_reason(reference, result);
            // Exit signals are never refused, so a burst of large results would overflow the queue
            // and close the connection.
            if let Some(caller) = reference.as_reference() {
                let caller = Destination::Alias(caller.clone());
                node.router()
                    .wait_for_capacity(&pid, &caller, &reason)
                    .await;
            }
            Err(Exception::Exit(reason))
        },
    );
    node.export_process(
        "erpc",
        "execute_cast",
        3,
        |process, Args(args)| async move {
            let [module, function, args] = args.as_slice() else {
                return Err(Exception::error(Term::atom("badarg")));
            };
            let node = process.node().clone();
            let Mfa {
                module,
                function,
                args,
            } = Mfa::parse(module, function, args)?;
            node.run_function(process, module, function, args).await
        },
    );
}

/// Returns the exit reason that carries the result of the call with this tag.
pub(crate) fn exit_reason(tag: &Term, result: Result<Term, Exception>) -> Term {
    let (class, values) = match result {
        Ok(value) => ("return", vec![value]),
        Err(Exception::Throw(value)) => ("throw", vec![value]),
        Err(Exception::Exit(reason)) => ("exit", vec![reason]),
        Err(Exception::Error { reason, stack }) => ("error", vec![reason, Term::List(stack)]),
    };
    Term::Tuple(
        [tag.clone(), Term::atom(class)]
            .into_iter()
            .chain(values)
            .collect(),
    )
}
