//! `tiebeam discard`: deletes the stored states with which children or partitions fail to start,
//! or those of a ring that runs nowhere.
//!
//! Any participant of the supervisor or ring serves the call `{discard, Id}`, and refuses it for
//! work that runs.

mod stored;

use std::collections::BTreeSet;

use tiebeam_node::wire::elixir::inspect;
use tiebeam_node::{Node, Term};
use tokio::task::JoinSet;

use super::placement::{Participant, is_called, participants};
use super::work::{FAILING_SCOPE, names};
use crate::arguments::{DiscardArguments, MemberArguments, TaskKind, seconds};
use crate::client::{self, Client};
use crate::failure::Failure;
use crate::member;

/// Maximum number of concurrent calls, far below a member's limit on pending requests.
const MAX_CALLS: usize = 32;

pub(crate) async fn run(arguments: DiscardArguments) -> Result<(), Failure> {
    let DiscardArguments {
        member,
        name,
        id,
        removed,
        ..
    } = arguments;
    let mut participants = participants(&member).await?;
    participants.retain(|it| it.kind == TaskKind::Ring);
    let works = Vec::from_iter(participants.iter().map(|it| it.name.clone()));
    let work = resolve(&member, &name, works).await?;
    participants.retain(|it| Some(&it.name) == work.as_ref());
    // One that drains may be about to stop.
    participants.sort_by_key(|it| it.is("draining"));
    let count = match (participants.first(), id) {
        (Some(participant), Some(id)) => return one(&member, participant, &name, &id).await,
        (Some(_), None) => all(&member, &participants).await?,
        (None, None) => stored::free(&member, &name, removed).await?,
        (None, Some(_)) => {
            return Err(Failure::new(format!(
                "{name} runs on no node; to free the states of a removed ring, pass --all instead \
                 of an ID"
            )));
        }
    };
    client::print(format_args!("states discarded: {count}"))
}

async fn one(
    member: &MemberArguments,
    participant: &Participant,
    name: &str,
    id: &str,
) -> Result<(), Failure> {
    let listed = resolve(member, id, unreadable(member, &participant.name).await?).await?;
    // The work may not have failed often enough to be listed.
    let readings = listed.map_or_else(
        || Vec::from_iter([Term::binary(id)].into_iter().chain(Term::parse(id))),
        |id| vec![id],
    );
    let mut refusal = None;
    for id in readings {
        match discard(member, participant, vec![id]).await?.pop() {
            Some(Outcome::Discarded) => return client::print(format_args!("ok")),
            Some(Outcome::Running) => {
                refusal = Some("it is running, so its state is in use".into())
            }
            Some(Outcome::Failed(reason)) => refusal = refusal.or(Some(reason)),
            Some(Outcome::Unknown) | None => {}
        }
    }
    let reason = refusal.unwrap_or_else(|| "no such child or partition is failing".to_owned());
    Err(Failure::new(format!(
        "failed to discard the state of {id} in {name}: {reason}"
    )))
}

/// Discards every state that the work cannot read, and returns their number.
async fn all(member: &MemberArguments, participants: &[Participant]) -> Result<usize, Failure> {
    let first = &participants[0];
    let mut ids = Vec::new();
    if !first.is("reservations") {
        // The states of a former, higher partition count keep all partitions down.
        let counts = participants.iter().map(|it| it.metadata("partitions"));
        let count = counts.flatten().filter_map(Term::as_integer).max();
        let parts = stored::parts(member, stored::STATES).await?.into_iter();
        let own = parts.filter(|part| part.work == first.name);
        let mut partitions = BTreeSet::from_iter(own.filter_map(|part| part.partition));
        partitions.retain(|partition| count.is_some_and(|count| *partition >= count));
        ids.extend(partitions.into_iter().map(Term::from));
    }
    ids.extend(unreadable(member, &first.name).await?);
    let (mut count, mut failures) = (0, Vec::new());
    for outcome in discard(member, first, ids).await? {
        match outcome {
            Outcome::Discarded => count += 1,
            Outcome::Failed(reason) => failures.push(reason),
            Outcome::Running | Outcome::Unknown => {}
        }
    }
    match failures.first() {
        None => Ok(count),
        Some(reason) => Err(Failure::new(format!(
            "failed to discard {} of {} states: {reason}",
            failures.len(),
            failures.len() + count
        ))),
    }
}

/// Returns the IDs of the children or partitions of `work` that fail to start with their states.
async fn unreadable(member: &MemberArguments, work: &Term) -> Result<Vec<Term>, Failure> {
    let id = |(name, _, metadata): (Term, _, Term)| {
        let has_state = metadata.as_map()?.get_atom("stored_state")?.is_atom("true");
        let ([name, id] | [_, name, id, _]) = name.as_tuple()? else {
            return None;
        };
        (has_state && name == work).then(|| id.clone())
    };
    let rows = names(member, FAILING_SCOPE).await?;
    let mut ids = Vec::from_iter(rows.into_iter().filter_map(id));
    // A partition may fail on several nodes.
    ids.sort_by_cached_key(Term::to_string);
    ids.dedup();
    Ok(ids)
}

/// Finds the term that `text` stands for: as the member's status spells it, or else as a string, as
/// an atom, or in Erlang syntax.
async fn resolve(
    member: &MemberArguments,
    text: &str,
    terms: Vec<Term>,
) -> Result<Option<Term>, Failure> {
    // Only the BEAM can run a struct's own `Inspect` implementation.
    let request = Term::tuple([Term::atom("inspect"), Term::list(terms.clone())]);
    let spellings = match member::call(member, request).await? {
        Term::List(spellings) => spellings,
        _ => Vec::from_iter(
            (terms.iter()).map(|term| Term::binary(inspect(term).limit(usize::MAX).to_string())),
        ),
    };
    let (string, parsed) = (Term::binary(text), Term::parse(text).ok());
    let spelled = terms.iter().zip(spellings).filter(|(_, it)| *it == string);
    let mut spelled = spelled.map(|(term, _)| term);
    let first = spelled.next();
    if spelled.any(|other| Some(other) != first) {
        return Err(Failure::new(format!(
            "{text} is ambiguous; write it in Erlang syntax"
        )));
    }
    let is_meant = |term: &&Term| is_called(term, text) || parsed.as_ref() == Some(term);
    let found = first
        .or_else(|| terms.iter().find(|term| **term == string))
        .or_else(|| terms.iter().find(is_meant));
    Ok(found.cloned())
}

enum Outcome {
    Discarded,
    Running,
    /// There is no such child or partition.
    Unknown,
    Failed(String),
}

/// Returns the outcomes in any order.
async fn discard(
    member: &MemberArguments,
    participant: &Participant,
    ids: Vec<Term>,
) -> Result<Vec<Outcome>, Failure> {
    let call = |node: Node, id| {
        let (pid, timeout) = (participant.pid.clone(), seconds(member.timeout));
        let request = Term::tuple([Term::atom("discard"), id]);
        async move {
            match node.call_term(&pid, request, timeout).await {
                Ok(reply) => outcome(&reply),
                Err(error) => Outcome::Failed(error.to_string()),
            }
        }
    };
    call_each(member, ids, call).await
}

fn outcome(reply: &Term) -> Outcome {
    let reason = reply.as_tuple().and_then(<[Term]>::last).unwrap_or(reply);
    match reason.as_atom().map(|reason| reason.as_str()) {
        Some("ok") => Outcome::Discarded,
        Some("running") => Outcome::Running,
        Some("not_found" | "no_such_slot") => Outcome::Unknown,
        Some("no_owner") => Outcome::Failed("no node has tried to start it; try again".to_owned()),
        _ => Outcome::Failed(format!("request rejected: {reason}")),
    }
}

/// Makes a call for each argument from one client node. Returns the results in any order.
async fn call_each<F: Future<Output: Send + 'static> + Send + 'static>(
    member: &MemberArguments,
    arguments: Vec<Term>,
    call: impl Fn(Node, Term) -> F,
) -> Result<Vec<F::Output>, Failure> {
    let client = Client::to(
        &member.node,
        &member.cookie,
        &member.network,
        member.timeout,
    )
    .await?;
    let mut results = Vec::new();
    for chunk in arguments.chunks(MAX_CALLS) {
        let calls = (chunk.iter()).map(|it| call(client.node().clone(), it.clone()));
        results.extend(JoinSet::from_iter(calls).join_all().await);
    }
    client.leave().await;
    Ok(results)
}
