//! Functions that other nodes may call, by `rpc` or `erpc`, or start as a new process.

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

/// An exported function. It runs in a process of its own.
#[derive(Clone)]
pub(crate) struct Function {
    pub(crate) body: Body,
    /// The scheduler lane of its calls. Built-in functions use [`Lane::DEFAULT`].
    pub(crate) lane: Lane,
}

pub(crate) type Body = Arc<dyn Fn(Process, Vec<Term>) -> Running + Send + Sync>;

/// The future of an exported function that runs.
pub(crate) type Running = Pin<Box<dyn Future<Output = Result<Term, Exception>> + Send>>;

/// The arguments of a call from another node.
#[derive(Clone, Debug, PartialEq)]
pub struct Args(pub Vec<Term>);

impl Args {
    /// Reads the arguments as a Rust tuple, or as one value if there is one argument. The error is the one that
    /// Erlang would raise: `badarg`.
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

/// How a function ends without a value: one of Erlang's three classes.
#[derive(Clone, Debug, PartialEq)]
pub enum Exception {
    /// `erlang:error(Reason)`, with a stack of `{M, F, ArityOrArgs, Location}`.
    Error {
        /// The reason, such as `badarg`.
        reason: Term,
        /// The stack; may be empty.
        stack: Vec<Term>,
    },
    /// `exit(Reason)`.
    Exit(Term),
    /// `throw(Value)`.
    Throw(Term),
}

impl Exception {
    /// Creates an error without a stack.
    pub fn error(reason: impl Into<Term>) -> Self {
        Self::Error {
            reason: reason.into(),
            stack: Vec::new(),
        }
    }

    /// Creates the error `undef`, for a function that does not exist.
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

    /// The reason for which a process ends when its function ends like this.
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
