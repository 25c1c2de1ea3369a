//! Functions of other nodes: to call them, and to start processes that run them.

use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::time::timeout_at;

use crate::node::error::{CallError, RpcError, SendError, SpawnError};
use crate::node::process::Destination;
use crate::node::process::entry::Entry;
use crate::node::router::SpawnOptions;
use crate::node::{Node, Outcome, PendingRequest};
use crate::util::time::deadline_in;

impl Node {
    /// Calls a function of another node (or of this one) and waits for its value, as `erpc:call/5`.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the value; the function may still run.
    pub async fn rpc(
        &self,
        node: &str,
        module: &str,
        function: &str,
        args: Vec<Term>,
        timeout: Duration,
    ) -> Result<Term, RpcError> {
        let name = |text: &str| {
            Atom::new(text).map_err(|e| CallError::Send(SendError::Encode(e.to_string())))
        };
        let (node, module, function) = (name(node)?, name(module)?, name(function)?);
        let deadline = deadline_in(timeout);
        let to = Destination::Name {
            name: Atom::of("rex"),
            node: node.clone(),
        };
        self.reach(&to, deadline, timeout).await?;
        let router = self.router();
        let result = router.make_reference();
        let args = Term::list([
            Term::from(&result),
            Term::from(module),
            Term::from(function),
            Term::List(args),
        ]);
        // A request is never refused, so many large ones at a time would close the connection.
        let room = router.room_for_request(router.caller(), &node, &args);
        timeout_at(deadline, room)
            .await
            .map_err(|_| CallError::Timeout(timeout))?;
        let pending = PendingRequest::new(router, router.caller(), node.clone());
        drop(router.spawn_asked(&pending.reference, node.clone(), router.caller_entry()));
        let control = Control::SpawnRequest {
            reference: pending.reference.clone(),
            from: router.caller().clone(),
            group_leader: router.group_leader(),
            module: Atom::of("erpc"),
            function: Atom::of("execute_call"),
            arity: 4,
            options: Term::list([Term::atom("monitor")]),
        };
        router.route(node.clone(), control, Some(args));
        let reason = match pending.answer(deadline, timeout).await? {
            Outcome::Down(reason) => reason,
            Outcome::Refused(reason) if reason == "noconnection" => {
                return Err(CallError::NodeDown(node).into());
            }
            Outcome::Refused(reason) => return Err(RpcError::Refused(reason.into())),
            Outcome::Reply(reply) => reply,
        };
        rpc_result(reason, &result, node)
    }

    pub(crate) async fn spawn_from(
        &self,
        parent: &Arc<Entry>,
        node: &str,
        (module, function): (&str, &str),
        args: Vec<Term>,
        options: SpawnOptions,
    ) -> Result<(Pid, Option<Reference>), SpawnError> {
        let name =
            |text: &str| Atom::new(text).map_err(|error| SpawnError::Invalid(error.to_string()));
        let (node, module, function) = (name(node)?, name(module)?, name(function)?);
        let router = self.router();
        let reference = router.make_reference();
        let mut wanted = Vec::new();
        if options.link {
            wanted.push(Term::atom("link"));
        }
        if options.monitor {
            wanted.push(Term::atom("monitor"));
        }
        let control = Control::SpawnRequest {
            reference: reference.clone(),
            from: parent.pid.clone(),
            group_leader: parent.state().group_leader.clone(),
            module,
            function,
            arity: args.len() as i64,
            options: Term::List(wanted),
        };
        let args = Term::List(args);
        router.room_for_request(&parent.pid, &node, &args).await;
        let answer = router.spawn_asked(&reference, node.clone(), parent);
        router.route(node.clone(), control, Some(args));
        match answer.await {
            Ok(Ok(child)) => Ok((child, options.monitor.then_some(reference))),
            Ok(Err(reason)) if reason == "noconnection" => Err(CallError::NodeDown(node).into()),
            Ok(Err(reason)) => Err(SpawnError::Refused(reason)),
            // The parent was killed meanwhile. The child is told, and no other process.
            Err(_) => Err(SpawnError::Refused(Atom::of("noproc"))),
        }
    }
}

/// Reads the result of a remote call from the exit reason of `erpc:execute_call/4`.
fn rpc_result(reason: Term, result: &Reference, node: Atom) -> Result<Term, RpcError> {
    let elements = match reason {
        Term::Tuple(elements) if elements.first().and_then(Term::as_reference) == Some(result) => {
            elements
        }
        reason if reason.is_atom("noconnection") => return Err(CallError::NodeDown(node).into()),
        reason => return Err(CallError::Exit(reason).into()),
    };
    let class = elements
        .get(1)
        .and_then(Term::as_atom)
        .map(|class| class.as_str().to_owned());
    let mut values = elements.into_iter().skip(2);
    let mut next = || values.next().unwrap_or_else(|| Term::atom("undefined"));
    match class.as_deref() {
        Some("return") => Ok(next()),
        Some("throw") => Err(RpcError::Throw(next())),
        Some("exit") => Err(RpcError::Exit(next())),
        _ => match next() {
            Term::Tuple(mut refused) if refused.len() == 2 && refused[0].is_atom("erpc") => {
                Err(RpcError::Refused(refused.swap_remove(1)))
            }
            reason => Err(RpcError::Error {
                reason,
                stack: next(),
            }),
        },
    }
}
