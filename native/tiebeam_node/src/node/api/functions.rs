//! The Rust functions that other nodes may call.

use std::future::Future;
use std::sync::Arc;

use serde::Serialize;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use crate::node::Node;
use crate::node::function::{Args, Exception, FunctionKey};
use crate::node::process::Process;
use crate::node::process::entry::Entry;
use crate::node::process::mailbox::Item;
use crate::otp;
use crate::term::typed;
use crate::util::panic::caught;

impl Node {
    /// Lets other nodes call a Rust function, by `:rpc.call(node, :module, :function, args)`, `:erpc` or `spawn`. It replaces an
    /// earlier function with the same name and arity. Each call runs in a task of its own, as a process that ends with it.
    ///
    /// # Panics
    /// When a name has more than 255 characters.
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

    /// Lets other nodes call a Rust function that receives messages as a process. It works as [`Node::export`], and the process
    /// ends when the function returns.
    ///
    /// # Panics
    /// When a name has more than 255 characters.
    pub fn export_process<F, Fut>(&self, module: &str, function: &str, arity: usize, body: F)
    where
        F: Fn(Process, Args) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Term, Exception>> + Send + 'static,
    {
        let key = function_key(module, function, arity);
        let function = move |process: Process, args: Vec<Term>| -> crate::node::function::Running {
            Box::pin(body(process, Args(args)))
        };
        self.router().export(key, Arc::new(function));
    }

    /// Runs an exported function in this process.
    pub(crate) async fn apply(
        &self,
        process: Process,
        module: Atom,
        function: Atom,
        args: Vec<Term>,
    ) -> Result<Term, Exception> {
        let key = (module, function, args.len());
        match self.router().function(&key) {
            Some(function) => function(process, args).await,
            None => Err(Exception::undef(&key.0, &key.1, &args)),
        }
    }

    /// Runs an exported function in a process of its own, and returns its value.
    pub(crate) async fn evaluate(
        &self,
        call: otp::Mfa,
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
        self.run_entry(&entry, async move {
            let result = match caught(node.apply(process, module, function, args)).await {
                Ok(result) => result,
                Err(panic) => Err(Exception::Exit(panic)),
            };
            let reason = match &result {
                Ok(_) => Term::atom("normal"),
                Err(exception) => exception.clone().exit_reason(),
            };
            // An error only means that the caller no longer waits.
            let _ = sender.send(result);
            reason
        });
        match result.await {
            Ok(result) => result,
            // An exit signal ended the process before the function was done.
            Err(_) => {
                let reason = entry.state().exited.clone();
                Err(Exception::Exit(
                    reason.unwrap_or_else(|| Term::atom("killed")),
                ))
            }
        }
    }

    pub(in crate::node) fn start_function(
        &self,
        entry: Arc<Entry>,
        receiver: mpsc::UnboundedReceiver<Item>,
        module: Atom,
        function: Atom,
        args: Term,
    ) {
        let node = self.clone();
        let process = Process::new(self.clone(), Arc::clone(&entry), receiver, true);
        self.run_entry(&entry, async move {
            let Term::List(args) = args else {
                return Exception::error(Term::atom("badarg")).exit_reason();
            };
            let pid = process.pid().clone();
            match node
                .apply(process, module.clone(), function.clone(), args)
                .await
            {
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

fn function_key(module: &str, function: &str, arity: usize) -> FunctionKey {
    let atom = |text| Atom::new(text).expect("a function's name has at most 255 characters");
    (atom(module), atom(function), arity)
}
