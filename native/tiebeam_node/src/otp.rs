//! OTP kernel services: RPC, `:global` and `:pg`.
//!
//! # Inspecting a Rust node
//!
//! `:sys.get_state/1` returns what a server's `state` callback returns. Tiebeam's own processes
//! refuse system messages. `:erlang.process_info/2`, `:os.getpid/0` and `:erlang.memory/0` work by
//! RPC, and Phoenix LiveDashboard shows the uptime and the processes. What Rust lacks, such as
//! heaps, reductions and stack traces, is zero, empty or `:undefined`. A process's `:memory` counts
//! only its queued remote messages, and the node's `:total` is its resident memory on Linux.

// OTP's kernel services, as far as other nodes use them. A service is better absent than partial: a
// monitor on an unknown name gets `noproc` immediately, so callers fail instead of hanging. The
// services that exist reply to every request, if only with an error.
mod erlang;
pub(crate) mod erpc;
pub(crate) mod global;
mod io;
mod live_dashboard;
mod logger;
mod name_hint;
mod net_kernel;
pub(crate) mod pg;
mod process_info;
mod rex;
#[cfg(test)]
mod tests;

use tiebeam_wire::{Atom, Term};

use crate::node::Node;

pub use crate::node::Arguments;
pub use crate::node::drain::DrainError;
pub use crate::node::error::RpcError;
pub use crate::node::function::{Args, Exception};
pub use crate::node::router::SpawnOptions;
pub use global::{Global, GlobalError, GlobalLock, GlobalName, Resolver};
pub use pg::{Pg, PgError, PgEvent, PgEvents};

/// A function and its arguments.
#[derive(Debug)]
pub(crate) struct Mfa {
    pub(crate) module: Atom,
    pub(crate) function: Atom,
    pub(crate) args: Vec<Term>,
}

impl Mfa {
    /// Parses the module, function and arguments of a request.
    pub(crate) fn parse(module: &Term, function: &Term, args: &Term) -> Result<Self, Exception> {
        match (module, function, args) {
            (Term::Atom(module), Term::Atom(function), Term::List(args)) => Ok(Self {
                module: module.clone(),
                function: function.clone(),
                args: args.clone(),
            }),
            _ => {
                let called = Term::list([module.clone(), function.clone(), args.clone()]);
                let frame = [
                    Term::atom("erlang"),
                    Term::atom("apply"),
                    called,
                    Term::list([]),
                ];
                Err(Exception::Error {
                    reason: Term::atom("badarg"),
                    stack: vec![Term::tuple(frame)],
                })
            }
        }
    }
}

/// Starts the kernel services.
pub(crate) fn start(node: &Node) {
    io::start(node);
    logger::start(node);
    net_kernel::start(node);
    rex::start(node);
    erpc::export(node);
    erlang::export(node);
    process_info::export(node);
    live_dashboard::export(node);
    pg::export(node);
}

/// Returns the reply to a request that this node does not support.
pub(crate) fn notsup() -> Term {
    Term::tuple([Term::atom("error"), Term::atom("notsup")])
}
