//! `tiebeam withdraw`: removes a command at which a state machine has halted, in place of a sender
//! that has died.
//!
//! The commands before it in its batch stay, because a Rust sender of 0.3.0 may have acknowledged
//! them. Rewriting their key moves them to the end of the log.

use serde::Deserialize;
use tiebeam_node::Term;
use tiebeam_node::wire::elixir::inspect;
use tiebeam_node::wire::value::{from_bytes, to_vec};

use super::kv::refused;
use crate::arguments::{MemberArguments, WithdrawArguments, seconds};
use crate::client::{self, Client};
use crate::failure::Failure;
use crate::member::{self, Member, PROCESS};
use crate::registry;

/// The key prefix of all batches of commands.
const MACHINES: &str = "tiebeam/machine/";

#[derive(Deserialize)]
struct Status {
    cluster: Cluster,
}

#[derive(Deserialize)]
struct Cluster {
    state_machines: Rows,
}

#[derive(Deserialize)]
struct Rows {
    list: Vec<Replica>,
}

#[derive(Deserialize)]
struct Replica {
    name: String,
    revision: u64,
    failure: Option<String>,
}

pub(crate) async fn run(arguments: WithdrawArguments) -> Result<(), Failure> {
    let WithdrawArguments {
        member,
        revision,
        index,
    } = arguments;
    check_replicas(&member, revision).await?;
    let missing = || {
        Failure::new(format!(
            "no command {index} at revision {revision}; copy the arguments from the current error"
        ))
    };
    let (key, mut commands) = find_batch(&member, revision).await?.ok_or_else(missing)?;
    if index >= commands.len() {
        return Err(missing());
    }
    let withdrawn = commands.split_off(index);
    if commands.is_empty() {
        request(&member, "delete", vec![key]).await?;
    } else {
        let value = Term::binary(to_vec(&commands)?);
        request(&member, "cas", vec![key, Term::from(revision), value]).await?;
    }
    for command in &withdrawn {
        client::print(format_args!("withdrew {}", inspect(command)))?;
    }
    Ok(())
}

/// Requires that a replica has halted at the revision, and that none has passed it.
async fn check_replicas(arguments: &MemberArguments, revision: u64) -> Result<(), Failure> {
    let reply = member::call(arguments, Term::atom("members")).await?;
    let members: Vec<Member> = tiebeam_node::from_term(&reply)?;
    let mut replicas = Vec::new();
    for Member { node, status, .. } in &members {
        if status == "alive" || status == "suspect" {
            let list = replicas_of(node, arguments).await.map_err(|failure| {
                let reason = failure.line().unwrap_or_default();
                Failure::new(format!(
                    "failed to check whether {node} has applied this command, so nothing was done: \
                     {reason}; try again once it answers, or the cluster lists it as dead"
                ))
            })?;
            replicas.extend(list.into_iter().map(|replica| (node, replica)));
        }
    }
    let text = format!("has halted at revision {revision}:");
    let is_halted = |it: &&Replica| it.failure.as_ref().is_some_and(|it| it.contains(&text));
    let Some(halted) = replicas.iter().map(|(_, it)| it).find(is_halted) else {
        return Err(Failure::new(format!(
            "no state machine has halted at revision {revision}, so nothing was done"
        )));
    };
    match (replicas.iter()).find(|(_, it)| it.name == halted.name && it.revision >= revision) {
        Some((node, _)) => Err(Failure::new(format!(
            "{node} has applied this command, so it may have been acknowledged, and nothing was \
             done; run the release of {node} on all nodes"
        ))),
        None => Ok(()),
    }
}

async fn replicas_of(node: &str, arguments: &MemberArguments) -> Result<Vec<Replica>, Failure> {
    let timeout = arguments.timeout;
    let client = Client::to(node, &arguments.cookie, &arguments.network, timeout).await?;
    let reply = (client.node())
        .call_term((PROCESS, node), Term::atom("status"), seconds(timeout))
        .await;
    client.leave().await;
    let status: Status = tiebeam_node::from_term(&reply?)?;
    Ok(status.cluster.state_machines.list)
}

/// Returns the key and the commands of the batch at a revision.
async fn find_batch(
    member: &MemberArguments,
    revision: u64,
) -> Result<Option<(Term, Vec<Term>)>, Failure> {
    let Term::List(rows) = request(member, "list", vec![Term::binary(MACHINES)]).await? else {
        return Ok(None);
    };
    Ok(rows.iter().find_map(|row| match row.as_tuple()? {
        [key, Term::Binary(batch), at] if *at == Term::from(revision) => {
            Some((key.clone(), from_bytes(batch.as_slice()).ok()?))
        }
        _ => None,
    }))
}

async fn request(
    member: &MemberArguments,
    verb: &'static str,
    arguments: Vec<Term>,
) -> Result<Term, Failure> {
    let request = [vec![Term::atom("kv"), Term::atom(verb)], arguments].concat();
    let reply = member::call(member, Term::tuple(request)).await?;
    match reply.as_tuple() {
        Some([ok, result]) if ok.is_atom("ok") => Ok(result.clone()),
        Some([error, reason]) if error.is_atom("error") => Err(refused(&member.node, reason)),
        _ => Err(registry::unexpected(&member.node, &reply)),
    }
}
