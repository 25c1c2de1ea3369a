//! Exporting Rust functions to other nodes.

use std::future::Future;
use std::sync::Arc;

use serde::Serialize;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::{oneshot, watch};

use crate::node::Node;
use crate::node::admission::Admission;
use crate::node::function::{Args, Exception, FunctionKey};
use crate::node::process::Process;
use crate::node::router::Spawned;
use crate::node::runtime::Lane;
use crate::otp;
use crate::term::typed;
use crate::util::log::warn;
use crate::util::panic::caught;

impl Node {
    /// Exports a Rust function to other nodes, for `:rpc.call(node, :module, :function, args)`,
    /// `:erpc` and `spawn`. Replaces any function with the same name and arity. Each call runs in
    /// its own task, as a process that exits when the call returns.
    ///
    /// When the caller of `:rpc.call` or `:erpc.call` times out, exits or disconnects, the future
    /// is dropped at its next `await`. Move work that must complete into `tokio::spawn`. Casts and
    /// spawned processes always run to completion.
    ///
    /// A call is refused with `{:overloaded, text}` beyond
    /// [`Limits::queued_calls`](crate::Limits::queued_calls), and with `{:draining, text}` after
    /// [`Node::drain`].
    ///
    /// # Panics
    /// If a name is longer than 255 characters.
    pub fn export<F, Fut, T>(&self, module: &str, function: &str, arity: usize, body: F)
    where
        F: Fn(Args) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, Exception>> + Send + 'static,
        T: Serialize,
    {
        self.export_process(module, function, arity, move |process, args| {
            let running = body(args);
            async move {
                let value = running.await?;
                drop(process);
                typed::to_term(&value).map_err(|error| Exception::error(error.to_string()))
            }
        });
    }

    /// Like [`Node::export`], but passes the function its process, so that it can receive messages.
    /// The process exits when the function returns.
    ///
    /// # Panics
    /// If a name is longer than 255 characters.
    pub fn export_process<F, Fut>(&self, module: &str, function: &str, arity: usize, body: F)
    where
        F: Fn(Process, Args) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Term, Exception>> + Send + 'static,
    {
        let key = function_key(module, function, arity);
        let function = move |process: Process, args: Vec<Term>| -> crate::node::function::Running {
            Box::pin(body(process, Args(args)))
        };
        // Applications get the node only once its transport is set.
        let is_builtin = self.0.transport.get().is_none();
        self.router().export(key, Arc::new(function), is_builtin);
    }

    /// Runs an exported function in this process.
    pub(crate) async fn run_function(
        &self,
        process: Process,
        module: Atom,
        function: Atom,
        args: Vec<Term>,
    ) -> Result<Term, Exception> {
        let key = (module, function, args.len());
        match self.router().function(&key) {
            Some(function) => (function.body)(process, args).await,
            None => Err(Exception::undef(&key.0, &key.1, &args)),
        }
    }

    /// Runs an exported function in a new process, and returns its result.
    pub(crate) async fn evaluate(
        &self,
        call: otp::Mfa,
        lane: Lane,
        group_leader: Option<Pid>,
    ) -> Result<Term, Exception> {
        let (entry, receiver) = self
            .router()
            .new_task_process()
            .map_err(|error| Exception::error(error.to_string()))?;
        if let Some(group_leader) = group_leader {
            entry.state().group_leader = group_leader;
        }
        let otp::Mfa {
            module,
            function,
            args,
        } = call;
        let process = Process::new(self.clone(), Arc::clone(&entry), receiver, true);
        let node = self.clone();
        let (sender, result) = oneshot::channel();
        self.run_call(&entry, Admission { lane, permit: None }, async move {
            let result = match caught(node.run_function(process, module, function, args)).await {
                Ok(result) => result,
                Err(panic) => Err(Exception::Exit(panic)),
            };
            let reason = match &result {
                Ok(_) => Term::atom("normal"),
                Err(exception) => exception.clone().exit_reason(),
            };
            // An error only means that the caller stopped waiting.
            let _ = sender.send(result);
            reason
        });
        match result.await {
            Ok(result) => result,
            // An exit signal terminated the process before the function returned.
            Err(_) => {
                let reason = entry.state().exited.clone();
                Err(Exception::Exit(
                    reason.unwrap_or_else(|| Term::atom("killed")),
                ))
            }
        }
    }

    /// Runs the function of a spawn request, or refuses it.
    pub(in crate::node) fn start_function(&self, spawned: Spawned) {
        let Spawned {
            entry,
            receiver,
            module,
            function,
            args,
            reference,
            is_remote,
        } = spawned;
        let Term::List(args) = args else {
            let reason = Exception::error(Term::atom("badarg")).exit_reason();
            return self.router().exit(&entry, reason);
        };
        let is_erpc = module == "erpc";
        // A remote call tags its exit reason with its first argument.
        let call = args
            .first()
            .filter(|_| is_erpc && function == "execute_call");
        let mut admission = match (self.admit((&module, &function, &args), is_remote), call) {
            (Ok(admission), _) => admission,
            (Err(refusal), Some(tag)) => {
                return self
                    .router()
                    .exit(&entry, otp::erpc::exit_reason(tag, Err(refusal)));
            }
            (Err(refusal), None) => {
                return self.router().exit(&entry, refusal.exit_reason());
            }
        };
        let caller = match call.and(admission.permit.as_ref()) {
            Some(_) => entry.state().watched_by.watch_removal(&reference),
            None => None,
        };
        if !is_erpc {
            // A spawned process may live forever, so a drain does not wait for it.
            admission.permit = None;
        }
        let node = self.clone();
        let process = Process::new(self.clone(), Arc::clone(&entry), receiver, true);
        self.run_call(&entry, admission, async move {
            let pid = process.pid().clone();
            let result = tokio::select! {
                biased;
                () = abandoned(caller) => {
                    return Term::tuple([Term::atom("shutdown"), Term::atom("cancelled")]);
                }
                result = node.run_function(process, module.clone(), function.clone(), args) => result,
            };
            match result {
                Ok(_) => Term::atom("normal"),
                Err(exception) => {
                    if let Exception::Error { reason, .. } = &exception {
                        warn!(?pid, "{module}:{function} failed: {reason}");
                    }
                    exception.exit_reason()
                }
            }
        });
    }
}

/// Waits until the caller's monitor is gone. Without a caller, waits forever.
async fn abandoned(caller: Option<watch::Receiver<()>>) {
    match caller {
        Some(mut caller) => while caller.changed().await.is_ok() {},
        None => std::future::pending().await,
    }
}

fn function_key(module: &str, function: &str, arity: usize) -> FunctionKey {
    let atom = |text| Atom::new(text).expect("module or function name exceeds 255 characters");
    (atom(module), atom(function), arity)
}
