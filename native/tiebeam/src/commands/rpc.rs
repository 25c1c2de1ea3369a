//! `tiebeam rpc`: calls a function on a node and prints the result.

use serde::Serialize;
use tiebeam_node::{RpcError, Term};

use crate::arguments::{RpcArguments, seconds};
use crate::client::{self, Client};
use crate::failure::Failure;

#[derive(Serialize)]
struct Answer {
    /// The value in Erlang syntax.
    value: String,
}

pub(crate) async fn run(arguments: RpcArguments) -> Result<(), Failure> {
    let args = list(&arguments.args)?;
    let RpcArguments {
        node,
        cookie,
        network,
        timeout,
        ..
    } = &arguments;
    let client = Client::to(node, cookie, network, *timeout).await?;
    let value = client
        .node()
        .rpc(
            node,
            &arguments.module,
            &arguments.function,
            args,
            seconds(*timeout),
        )
        .await;
    client.leave().await;
    let value = value
        .map_err(|error| failure(error, &arguments.module))?
        .to_string();
    match arguments.json {
        true => client::print_json(&Answer { value }),
        false => client::print(format_args!("{value}")),
    }
}

/// Describes a failed call on one line, in Erlang syntax like the arguments and the result.
fn failure(error: RpcError, module: &str) -> Failure {
    let lacks_prefix = module.starts_with(char::is_uppercase) && !module.starts_with("Elixir.");
    Failure::new(match error {
        RpcError::Throw(value) => format!("the function threw {value}"),
        RpcError::Exit(reason) => format!("the function exited: {reason}"),
        RpcError::Error { reason, .. } if reason.is_atom("undef") && lacks_prefix => {
            format!("the function failed: undef; Elixir modules have a prefix, try Elixir.{module}")
        }
        RpcError::Error { reason, stack } => format!("the function failed: {reason} at {stack}"),
        other => other.to_string(),
    })
}

fn list(text: &str) -> Result<Vec<Term>, Failure> {
    match Term::parse(text) {
        Ok(Term::List(args)) => Ok(args),
        Ok(term) => Err(Failure::usage(format!(
            "invalid arguments: {term} is not a list; write '[{term}]'"
        ))),
        Err(error) => Err(Failure::usage(format!(
            "failed to parse the arguments as an Erlang term: {error}"
        ))),
    }
}
