//! Decides whether a call of an exported function may start, and in which scheduler lane.

use tiebeam_wire::{Atom, Term};

use crate::node::Node;
use crate::node::drain::{self, Permit};
use crate::node::function::{Exception, FunctionKey};
use crate::node::runtime::Lane;
use crate::util::log::warn;
use crate::util::log_throttle::LogThrottle;
use crate::util::sync::Mutex;

/// An accepted call.
pub(crate) struct Admission {
    pub(crate) lane: Lane,
    /// `None` for the node's built-in functions, which are never refused or cancelled.
    pub(crate) permit: Option<Permit>,
}

#[derive(Default)]
struct RefusalLog(Mutex<LogThrottle>);

impl Node {
    /// Admits a call, or returns the exception that refuses it.
    pub(crate) fn admit(
        &self,
        (module, function, args): (&Atom, &Atom, &[Term]),
        is_remote: bool,
    ) -> Result<Admission, Exception> {
        let key = target(module, function, args);
        let lane = self
            .router()
            .function(&key)
            .map_or(Lane::DEFAULT, |function| function.lane);
        if lane == Lane::DEFAULT {
            return Ok(Admission { lane, permit: None });
        }
        let permit = self.router().gate().admit(is_remote);
        let (module, function, arity) = key;
        if permit.is_none() {
            self.log_refusal(&format!(
                "refusing {module}:{function}/{arity} while draining"
            ));
            return Err(Exception::error(drain::refusal()));
        }
        let limit = self.router().limits().queued_calls;
        if self.runtime().waiting(lane) >= limit {
            let text = format!(
                "{module}:{function}/{arity} is overloaded, {limit} calls are waiting for a \
                 thread; retry later, or raise Limits::queued_calls"
            );
            self.log_refusal(&text);
            let reason = Term::tuple([Term::atom("overloaded"), text.into()]);
            return Err(Exception::error(reason));
        }
        Ok(Admission { lane, permit })
    }

    /// Logs a refusal, rate-limited. A refused cast leaves no other trace.
    fn log_refusal(&self, text: &str) {
        let is_due = self.extension::<RefusalLog>().0.lock().is_due(text);
        if is_due {
            warn!(node = %self.name(), "{text}");
        }
    }
}

/// Returns the function that a request runs, looking through `erpc` and `apply`.
fn target<'a>(mut module: &'a Atom, mut function: &'a Atom, mut args: &'a [Term]) -> FunctionKey {
    loop {
        (module, function, args) = match (module.as_str(), function.as_str(), args) {
            ("erpc", "execute_call", [_, Term::Atom(m), Term::Atom(f), Term::List(a)])
            | ("erpc", "execute_cast", [Term::Atom(m), Term::Atom(f), Term::List(a)])
            | ("erlang", "apply", [Term::Atom(m), Term::Atom(f), Term::List(a)]) => (m, f, &a[..]),
            ("erlang", "apply", [Term::Export(fun), Term::List(a)]) => {
                (&fun.module, &fun.function, &a[..])
            }
            _ => return (module.clone(), function.clone(), args.len()),
        };
    }
}
