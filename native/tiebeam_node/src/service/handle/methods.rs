//! The methods for handles that every service has. They are not part of its contract.

use crate::service::contract::{Handler, Method, Type};
use crate::service::invocation::{Invocation, Outcome, unit};
use crate::term::Term;

/// Starts the name of a built-in method, which thus cannot collide with a Rust identifier.
pub(crate) const PREFIX: char = '$';

pub(crate) fn all<S>() -> [Method<S>; 3] {
    let method = |name, arity, handler: Handler<S>| Method {
        name,
        docs: &[],
        arguments: vec![("", Type::any()); arity],
        reply: Type::any(),
        is_stream: false,
        reads_ahead: false,
        is_blocking: false,
        handler,
    };
    [
        method("$close", 1, |_, call| Box::pin(close(call))),
        method("$give_away", 2, |_, call| Box::pin(give_away(call))),
        method("$count", 0, |_, call| Box::pin(count(call))),
    ]
}

async fn close(mut call: Invocation) -> Outcome {
    let key = call.argument("handle")?;
    if let Some(value) = call.request.handles().table.close(key)? {
        value.release().await;
    }
    unit()
}

async fn give_away(mut call: Invocation) -> Outcome {
    let (key, owner) = (call.argument("handle")?, call.argument("owner")?);
    let scope = call.request.handles();
    scope.table.give_away(key, scope.owner(&owner))?;
    unit()
}

async fn count(call: Invocation) -> Outcome {
    let count = *call.request.handles().table.count().borrow();
    Ok(Term::from(count as u64).into())
}
