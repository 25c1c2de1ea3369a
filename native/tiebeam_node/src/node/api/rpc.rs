//! Remote procedure calls and remote spawns.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Pid, Reference, Term};
use tokio::time::{Instant, timeout_at};

use crate::node::error::{CallError, RpcError, SendError, SpawnError};
use crate::node::process::Destination;
use crate::node::process::entry::Entry;
use crate::node::router::SpawnOptions;
use crate::node::{Node, Outcome, PendingRequest, exception};
use crate::otp::Mfa;
use crate::util::paused_clock::pace;
use crate::util::sync::Mutex;
use crate::util::time::deadline_in;

/// The modules whose only job is to log.
const LOGGERS: [&str; 3] = ["Elixir.Logger", "logger", "error_logger"];

/// Where the output and the log events of a remote function go. Its group leader decides both.
#[derive(Clone, Copy)]
pub(super) enum Output {
    Local,
    Remote,
}

/// The `user` process of connected nodes, with the node's creation. Rust nodes have none.
#[derive(Default)]
struct Consoles(Mutex<HashMap<Atom, (u32, Option<Pid>)>>);

impl Node {
    /// Calls a function on a remote node (or this one) and waits for its result, like
    /// `erpc:call/5`. [`Node::apply`] is the typed equivalent.
    ///
    /// The function's output and log events are forwarded to this node, the latter with the
    /// `tracing` target `beam`. Calls to `Logger` itself log on the remote node. The remote node
    /// formats the text, so each `io:format` takes a second round trip.
    ///
    /// # Cancel safety
    /// Dropping the future discards the result; the function may still run.
    pub async fn rpc(
        &self,
        node: &str,
        module: &str,
        function: &str,
        args: Vec<Term>,
        timeout: Duration,
    ) -> Result<Term, RpcError> {
        let output = if LOGGERS.contains(&module) {
            Output::Remote
        } else {
            Output::Local
        };
        self.call_function(node, (module, function), args, output, timeout)
            .await
    }

    pub(super) async fn call_function(
        &self,
        node: &str,
        (module, function): (&str, &str),
        args: Vec<Term>,
        output: Output,
        timeout: Duration,
    ) -> Result<Term, RpcError> {
        let _pace = pace();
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
        let time = (deadline, timeout);
        let console = match output {
            Output::Local => None,
            Output::Remote => self.console(&node, time).await?,
        };
        let call = Mfa {
            module,
            function,
            args,
        };
        let mut result = self.execute(&node, call, console, time).await;
        if let Err(RpcError::Error { reason, stack }) = &mut result
            && exception::computes_message(reason)
        {
            let call = Mfa {
                module: Atom::of("Elixir.Exception"),
                function: Atom::of("message"),
                args: vec![reason.clone()],
            };
            if let Ok(message) = self.execute(&node, call, None, time).await {
                exception::attach_message(stack, message);
            }
        }
        result
    }

    /// Returns the process that owns a connected node's standard output. It is looked up once.
    async fn console(
        &self,
        node: &Atom,
        time: (Instant, Duration),
    ) -> Result<Option<Pid>, CallError> {
        let Some(connection) = self.router().connection(node) else {
            return Ok(None);
        };
        let consoles = self.extension::<Consoles>();
        if let Some((creation, console)) = consoles.0.lock().get(node)
            && *creation == connection.creation
        {
            return Ok(console.clone());
        }
        let call = Mfa {
            module: Atom::of("erlang"),
            function: Atom::of("whereis"),
            args: vec![Term::atom("user")],
        };
        let console = match self.execute(node, call, None, time).await {
            Ok(Term::Pid(console)) => Some(console),
            Err(RpcError::Call(error)) => return Err(error),
            _ => None,
        };
        let mut consoles = consoles.0.lock();
        consoles.retain(|node, _| self.router().connection(node).is_some());
        consoles.insert(node.clone(), (connection.creation, console.clone()));
        Ok(console)
    }

    /// Runs a function on a connected node, by default with this node's group leader.
    async fn execute(
        &self,
        node: &Atom,
        Mfa {
            module,
            function,
            args,
        }: Mfa,
        group_leader: Option<Pid>,
        (deadline, timeout): (Instant, Duration),
    ) -> Result<Term, RpcError> {
        let node = node.clone();
        let router = self.router();
        let result = router.make_reference();
        let args = Term::list([
            Term::from(&result),
            Term::from(module),
            Term::from(function),
            Term::List(args),
        ]);
        // Spawn requests are never refused, so a burst of large ones would overflow the queue and
        // close the connection.
        let capacity = router.wait_for_request_capacity(router.caller(), &node, &args);
        timeout_at(deadline, capacity)
            .await
            .map_err(|_| CallError::Timeout(timeout))?;
        let pending = PendingRequest::new(router, router.caller(), node.clone());
        drop(router.track_spawn_request(&pending.reference, node.clone(), router.caller_entry()));
        let control = Control::SpawnRequest {
            reference: pending.reference.clone(),
            from: router.caller().clone(),
            group_leader: group_leader.unwrap_or_else(|| router.group_leader()),
            module: Atom::of("erpc"),
            function: Atom::of("execute_call"),
            arity: 4,
            options: Term::list([Term::atom("monitor")]),
        };
        router.route(node.clone(), control, Some(args));
        let reason = match pending.wait(deadline, timeout).await? {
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
        let mut requested = Vec::new();
        if options.link {
            requested.push(Term::atom("link"));
        }
        if options.monitor {
            requested.push(Term::atom("monitor"));
        }
        let control = Control::SpawnRequest {
            reference: reference.clone(),
            from: parent.pid.clone(),
            group_leader: parent.state().group_leader.clone(),
            module,
            function,
            arity: args.len() as i64,
            options: Term::List(requested),
        };
        let args = Term::List(args);
        router
            .wait_for_request_capacity(&parent.pid, &node, &args)
            .await;
        let reply = router.track_spawn_request(&reference, node.clone(), parent);
        router.route(node.clone(), control, Some(args));
        match reply.await {
            Ok(Ok(child)) => Ok((child, options.monitor.then_some(reference))),
            Ok(Err(reason)) if reason == "noconnection" => Err(CallError::NodeDown(node).into()),
            Ok(Err(reason)) => Err(SpawnError::Refused(reason)),
            // The parent was killed in the meantime. Only the child is notified.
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
