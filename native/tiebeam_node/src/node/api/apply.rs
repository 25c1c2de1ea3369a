//! Typed calls of remote functions.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiebeam_wire::Term;
use tiebeam_wire::value::read_result;

use crate::node::Node;
use crate::node::api::rpc::Output;
use crate::node::error::{CallError, RpcError, SendError};
use crate::term::typed;

/// The arguments of [`Node::apply`]: a tuple of up to 12 serializable values.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a tuple of serializable arguments",
    note = "pass `()` for no arguments, and `(value,)` for one"
)]
pub trait Arguments {
    /// Converts each argument to a term.
    fn to_terms(&self) -> Result<Vec<Term>, typed::Error>;
}

impl Arguments for () {
    fn to_terms(&self) -> Result<Vec<Term>, typed::Error> {
        Ok(Vec::new())
    }
}

/// Implements [`Arguments`] for the tuple of these types, and for all shorter ones.
macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: Serialize, $($rest: Serialize),*> Arguments for ($first, $($rest),*) {
            #[allow(non_snake_case, reason = "the type names double as bindings")]
            fn to_terms(&self) -> Result<Vec<Term>, typed::Error> {
                let ($first, $($rest),*) = self;
                Ok(vec![typed::to_term($first)?, $(typed::to_term($rest)?),*])
            }
        }
        tuples!($($rest)*);
    };
}

tuples!(A B C D E F G H I J K L);

impl Node {
    /// Calls a function on another node with a tuple of arguments, and deserializes its result.
    ///
    /// Elixir modules are written with their prefix: `Elixir.Date`. Unlike with [`Node::rpc`], the
    /// function's output and log events stay on its own node.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn due(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use tiebeam_node::elixir::Date;
    ///
    /// let (today, timeout) = (Date::new(2024, 2, 28)?, Duration::from_secs(5));
    /// let due: Date =
    ///     node.apply("app@127.0.0.1", "Elixir.Date", "add", (today, 30), timeout).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// An exception displays as Elixir prints it. A result of another type is
    /// [`CallError::Reply`]. So is a bare atom, such as `:error`, in place of a `String`.
    ///
    /// # Cancel safety
    /// Dropping the future discards the result. A function on a BEAM node keeps running.
    pub async fn apply<R: DeserializeOwned>(
        &self,
        node: &str,
        module: &str,
        function: &str,
        args: impl Arguments,
        timeout: Duration,
    ) -> Result<R, RpcError> {
        let unsendable =
            |error: typed::Error| CallError::Send(SendError::Encode(error.to_string()));
        let args = args.to_terms().map_err(unsendable)?;
        let call = self.call_function(node, (module, function), args, Output::Remote, timeout);
        let mut reply = call.await?;
        read_result(&mut reply, |reply| typed::from_term(reply)).map_err(|error| {
            let reason = error.to_string();
            CallError::Reply { reply, reason }.into()
        })
    }
}
