//! Exports the methods of a service as functions of its node, for `rpc:call` and `erpc`. These
//! calls pass through the dispatcher, and so share its limits.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::actor::Process;
use crate::node::connection::held;
use crate::node::function::{Args, Exception};
use crate::node::{Node, drain};
use crate::service::Interface;
use crate::service::dispatcher::Dispatcher;
use crate::service::handle::methods::PREFIX;
use crate::service::invocation::{Failure, Outcome};
use crate::service::responder::reply::Reply;
use crate::service::responder::{CallId, Responder};
use crate::term::{Atom, Map, Pid, Term};
use crate::util::log::warn;
use crate::util::sync::Mutex;

/// The module of the built-in methods.
const HANDLE_MODULE: &str = "tiebeam_handle";

/// Maximum number of items, and their size in bytes, of a stream that is returned as a list.
const MAX_ITEMS: usize = 1_000_000;
const MAX_BYTES: usize = 64 << 20;

/// Collects the reply to one call.
pub(crate) struct Collector {
    /// The process that runs the exported function.
    pub(crate) process: Pid,
    /// The items of a stream, and their size.
    items: Mutex<(Vec<Term>, usize)>,
    outcome: Mutex<Option<oneshot::Sender<Outcome>>>,
}

impl Collector {
    pub(crate) fn push(&self, item: Term) -> Result<(), String> {
        let (items, size) = &mut *self.items.lock();
        *size += held(&item);
        if items.len() == MAX_ITEMS || *size > MAX_BYTES {
            return Err(format!(
                "the stream exceeds the limit of {MAX_ITEMS} items or {} MiB for an RPC",
                MAX_BYTES >> 20
            ));
        }
        items.push(item);
        Ok(())
    }

    pub(crate) fn finish(&self, outcome: Outcome) {
        if let Some(sender) = self.outcome.lock().take() {
            // An error means that the call was cancelled.
            let _ = sender.send(outcome);
        }
    }
}

/// Cancels a call unless it has succeeded. The node drops the future of an abandoned call.
struct CancelGuard<'a, S: Interface>(&'a Dispatcher<S>, Option<CallId>);

impl<S: Interface> Drop for CancelGuard<'_, S> {
    fn drop(&mut self) {
        if let Some(id) = &self.1 {
            self.0.abandon(id, 0);
        }
    }
}

pub(crate) fn export<S: Interface>(
    node: &Node,
    receiver: &Pid,
    service: &'static str,
    to: &Arc<Dispatcher<S>>,
) {
    for method in to.methods() {
        let (name, arity, is_stream) = (method.name, method.arguments.len(), method.is_stream);
        let (module, function) = match name.strip_prefix(PREFIX) {
            Some(function) => (HANDLE_MODULE, function),
            None => (service, name),
        };
        let key = (Atom::of(module), Atom::of(function), arity);
        if node.router().function(&key).is_some() {
            warn!("did not export the method {module}:{function}/{arity}: the function exists");
            continue;
        }
        let (dispatcher, receiver) = (Arc::clone(to), receiver.clone());
        node.export_process(module, function, arity, move |process, arguments| {
            call(
                Arc::clone(&dispatcher),
                receiver.clone(),
                process,
                name,
                is_stream,
                arguments,
            )
        });
    }
}

async fn call<S: Interface>(
    dispatcher: Arc<Dispatcher<S>>,
    receiver: Pid,
    mut process: Process,
    function: &'static str,
    is_stream: bool,
    Args(arguments): Args,
) -> Result<Term, Exception> {
    // An earlier disconnect must be handled first, or it would close the handles of this call.
    if process.send(&receiver, Term::from(process.pid())).is_ok() {
        process.recv().await;
    }
    let (sender, outcome) = oneshot::channel();
    let collector = Arc::new(Collector {
        process: process.pid().clone(),
        items: Mutex::default(),
        outcome: Mutex::new(Some(sender)),
    });
    let responder = Responder::Rpc(Arc::clone(&collector));
    let id = responder.id();
    let mut guard = CancelGuard(&dispatcher, Some(id.clone()));
    let kind = if is_stream { "stream" } else { "call" };
    let origin = (caller(&process), Map::new());
    if let Some(call) = dispatcher.start(kind, function, arguments.into(), origin, responder) {
        dispatcher.demand(&id, i64::MAX);
        dispatcher.spawn(call, process.node().runtime().schedulers());
    }
    let outcome = outcome.await.unwrap_or(Err(Failure::Restarted));
    let reply = match outcome.and_then(Reply::into_term) {
        Ok(_) if is_stream => Term::List(std::mem::take(&mut collector.items.lock().0)),
        Ok(value) | Err(Failure::Returned(value)) => value,
        Err(failure) => return Err(Exception::error(reason(function, failure))),
    };
    guard.1 = None;
    Ok(reply)
}

/// The caller of `erpc:call` monitors the process. Without one, as in a cast, the process stands
/// in for it, so that the handles in the result are closed.
fn caller(process: &Process) -> Pid {
    let state = process.entry().state();
    let watcher = state.watched_by.values().next();
    watcher.map_or(process.pid(), |caller| &caller.0).clone()
}

/// Refusals have the same form as those of any exported function.
fn reason(function: &str, failure: Failure) -> Term {
    match failure {
        Failure::Draining => drain::refusal(),
        Failure::Overloaded => {
            let text = format!("too many calls of {function} are queued; retry later");
            Term::tuple([Term::atom("overloaded"), text.into()])
        }
        failure => failure.into(),
    }
}
