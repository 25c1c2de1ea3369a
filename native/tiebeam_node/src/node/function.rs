//! Exported functions, which other nodes can spawn, or call with `rpc` or `erpc`.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::de::value::UnitDeserializer;
use tiebeam_wire::{Atom, Term};

use crate::node::process::Process;
use crate::node::runtime::Lane;
use crate::term::typed;

/// The key of an exported function: module, function, arity.
pub(crate) type FunctionKey = (Atom, Atom, usize);

/// An exported function. Each call runs in its own process.
#[derive(Clone)]
pub(crate) struct Function {
    pub(crate) body: Body,
    /// The scheduler lane of its calls. Built-in functions use [`Lane::DEFAULT`].
    pub(crate) lane: Lane,
}

pub(crate) type Body = Arc<dyn Fn(Process, Vec<Term>) -> Running + Send + Sync>;

/// The future of a running exported function.
pub(crate) type Running = Pin<Box<dyn Future<Output = Result<Term, Exception>> + Send>>;

/// The arguments of a call from another node.
#[derive(Clone, Debug, PartialEq)]
pub struct Args(pub Vec<Term>);

impl Args {
    /// Decodes the arguments as a tuple, or as a single value if there is one argument. Fails with
    /// `badarg`, as Erlang would.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, Exception> {
        let term = match self.0.as_slice() {
            [one] => one.clone(),
            all => Term::Tuple(all.to_vec()),
        };
        let decoded = typed::from_term(&term).or_else(|error| match self.0.is_empty() {
            // To serde, `()` is a unit and not an empty tuple.
            true => T::deserialize(UnitDeserializer::<typed::Error>::new()).map_err(|_| error),
            false => Err(error),
        });
        decoded.map_err(|error| {
            let reason = Term::tuple([Term::atom("badarg"), Term::from(error.to_string())]);
            Exception::error(reason)
        })
    }
}

/// An Erlang exception, of class `error`, `exit` or `throw`.
#[derive(Clone, Debug, PartialEq)]
pub enum Exception {
    /// `erlang:error(Reason)`, with a stack trace of `{M, F, ArityOrArgs, Location}` entries.
    Error {
        /// The reason, such as `badarg`.
        reason: Term,
        /// The stack trace, possibly empty.
        stack: Vec<Term>,
    },
    /// `exit(Reason)`.
    Exit(Term),
    /// `throw(Value)`.
    Throw(Term),
}

impl Exception {
    /// Creates an error without a stack trace.
    pub fn error(reason: impl Into<Term>) -> Self {
        Self::Error {
            reason: reason.into(),
            stack: Vec::new(),
        }
    }

    /// Creates an `undef` error for an undefined function.
    pub fn undef(module: &Atom, function: &Atom, args: &[Term]) -> Self {
        let frame = [
            Term::from(module.clone()),
            Term::from(function.clone()),
            Term::list(args),
            Term::list([]),
        ];
        Self::Error {
            reason: Term::atom("undef"),
            stack: vec![Term::tuple(frame)],
        }
    }

    /// The exit reason of a process that does not catch this exception.
    pub fn exit_reason(self) -> Term {
        match self {
            Self::Exit(reason) => reason,
            Self::Error { reason, stack } => Term::tuple([reason, Term::List(stack)]),
            Self::Throw(value) => {
                let reason = Term::tuple([Term::atom("nocatch"), value]);
                Term::tuple([reason, Term::list([])])
            }
        }
    }
}
