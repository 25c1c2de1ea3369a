//! Writes a string unless the key holds a value of another type.

use tiebeam_node::Term;
use tiebeam_node::wire::text::excerpt;
use tokio::time::Instant;

use crate::arguments::{MemberArguments, seconds};
use crate::client::Client;
use crate::failure::Failure;
use crate::member::{self, PROCESS};

/// Maximum length of the value that an error quotes, in bytes.
const MAX_EXCERPT: usize = 60;

/// Returns the member's reply, which has the form of that to a `put`.
pub(super) async fn keeping_type(
    arguments: &MemberArguments,
    key: &Term,
    string: &Term,
) -> Result<Term, Failure> {
    let MemberArguments {
        node,
        cookie,
        network,
        timeout,
    } = arguments;
    let client = Client::to(node, cookie, network, *timeout).await?;
    let timeout = seconds(*timeout);
    let call = async |request| {
        let reply = client
            .node()
            .call_term((PROCESS, node.as_str()), request, timeout);
        reply.await.map_err(|error| member::failure(node, error))
    };
    let reply = compare_and_swap(call, key, string, Instant::now() + timeout).await;
    client.leave().await;
    reply
}

/// Reads the key, and writes it if it still has that revision. Repeats that until `deadline`.
async fn compare_and_swap(
    mut call: impl AsyncFnMut(Term) -> Result<Term, Failure>,
    key: &Term,
    string: &Term,
    deadline: Instant,
) -> Result<Term, Failure> {
    let request = |verb: &'static str, rest: &[Term]| {
        Term::tuple([&[Term::atom("kv"), Term::atom(verb), key.clone()], rest].concat())
    };
    loop {
        let found = call(request("get", &[])).await?;
        let revision = match found.as_tuple() {
            Some([_ok, Term::Binary(_), revision]) => revision.clone(),
            Some([_ok, value, _revision]) => {
                return Err(Failure::usage(format!(
                    "the key holds {}, which is not a string; pass --term to write a term in \
                     Erlang syntax, or --string to change the type",
                    excerpt(value, MAX_EXCERPT)
                )));
            }
            None if found.is_atom("not_found") => Term::from(0),
            _ => return Ok(found),
        };
        let reply = call(request("cas", &[revision, string.clone()])).await?;
        let reason = match reply.as_tuple() {
            Some([error, reason]) if error.is_atom("error") => reason,
            _ => return Ok(reply),
        };
        if !matches!(reason.as_tuple(), Some([tag, _]) if tag.is_atom("differs")) {
            return Ok(reply);
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(
                "the key changes too often to check its type, so nothing was done; pass --string \
                 to write it regardless",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const GET: &str = "{kv,get,k}";

    /// Puts `new` through a member that expects these requests, and gives these replies.
    async fn put(wait: u64, script: &[(&str, &str)]) -> String {
        let mut script = script.iter();
        let member = async |request: Term| {
            let (expected, reply) = script.next().unwrap();
            assert_eq!(request.to_string(), *expected);
            Ok(Term::parse(reply).unwrap())
        };
        let deadline = Instant::now() + Duration::from_secs(wait);
        let reply = compare_and_swap(member, &Term::atom("k"), &Term::atom("new"), deadline).await;
        assert_eq!(script.next(), None);
        match reply {
            Ok(reply) => reply.to_string(),
            Err(failure) => failure.line().unwrap().to_owned(),
        }
    }

    #[tokio::test]
    async fn concurrent_write_is_checked_too() {
        let (absent, lost) = (
            (GET, "not_found"),
            ("{kv,cas,k,0,new}", "{error,{differs,7}}"),
        );
        let refused = put(600, &[absent, lost, (GET, "{ok,true,7}")]).await;
        assert!(refused.contains("holds true"), "{refused}");
        let won = [
            absent,
            lost,
            (GET, "{ok,<<>>,7}"),
            ("{kv,cas,k,7,new}", "{ok,8}"),
        ];
        assert_eq!(put(600, &won).await, "{ok,8}");
        assert!(put(0, &[absent, lost]).await.contains("too often"));
    }

    #[tokio::test]
    async fn only_a_write_that_was_refused_is_repeated() {
        let (absent, cas) = ((GET, "not_found"), "{kv,cas,k,0,new}");
        let unknown = "{error,unknown}";
        assert_eq!(put(600, &[absent, (cas, unknown)]).await, unknown);
    }
}
