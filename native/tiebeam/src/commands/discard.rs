//! `tiebeam discard`: deletes the stored state with which a child or a partition fails to start.
//!
//! Any participant of the supervisor or ring serves the call `{discard, Id}`.

use tiebeam_node::Term;

use super::placement::task_participants;
use crate::arguments::{DiscardArguments, TargetArguments, TaskKind, seconds};
use crate::client::{self, Client};
use crate::failure::Failure;

pub(crate) async fn run(arguments: DiscardArguments) -> Result<(), Failure> {
    let DiscardArguments { member, name, id } = arguments;
    let kind = TaskKind::Ring;
    let target = TargetArguments { kind, name };
    let participants = task_participants(&member, &target).await?;
    let serving = participants.iter().find(|it| !it.is("draining"));
    let pid = &serving.unwrap_or(&participants[0]).pid;
    let client = Client::to(
        &member.node,
        &member.cookie,
        &member.network,
        member.timeout,
    )
    .await?;
    let mut failure = None;
    for id in readings(&id) {
        let request = Term::tuple([Term::atom("discard"), id]);
        let reply = (client.node()).call_term(pid, request, seconds(member.timeout));
        match reply.await {
            Ok(reply) if reply.is_atom("ok") => {
                client.leave().await;
                return client::print(format_args!("ok"));
            }
            Ok(reply) => failure = failure.or(refusal(&reply)),
            Err(error) => failure = Some(error.to_string()),
        }
    }
    client.leave().await;
    let reason = failure.unwrap_or_else(|| "no such child or partition".to_owned());
    let name = target.name;
    Err(Failure::new(format!(
        "failed to discard the state of {id} in {name}: {reason}"
    )))
}

/// The terms that an ID may stand for: the text itself, and the text in Erlang syntax.
fn readings(id: &str) -> impl Iterator<Item = Term> {
    std::iter::once(Term::binary(id)).chain(Term::parse(id).ok())
}

/// Describes an error reply, unless the ID is unknown.
fn refusal(reply: &Term) -> Option<String> {
    let reason = reply.as_tuple().and_then(<[Term]>::last).unwrap_or(reply);
    match reason.as_atom().map(|reason| reason.as_str()) {
        Some("not_found" | "no_such_slot") => None,
        Some("running") => Some("it is running, so its state is in use".to_owned()),
        Some("no_owner") => Some("it has no owner; try again when the quorum is back".to_owned()),
        _ => Some(format!("request rejected: {reason}")),
    }
}
