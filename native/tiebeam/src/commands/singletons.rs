//! `tiebeam stepdown --singleton`, and the singletons that `tiebeam drain` leaves on a node.

use serde::Serialize;
use tiebeam_node::{Node, Pid, Term};

use super::placement;
use crate::arguments::{MemberArguments, seconds};
use crate::client::{self, Client};
use crate::failure::Failure;
use crate::{member, registry};

/// An active singleton.
struct Singleton {
    name: Term,
    pid: Pid,
    token: Term,
}

#[derive(Serialize)]
struct SteppedDown<'a> {
    /// In Erlang syntax.
    singleton: String,
    node: &'a str,
}

/// Makes a singleton's active node step down, and waits until it has stopped the work.
pub(super) async fn step_down(
    member: &MemberArguments,
    name: &str,
    json: bool,
) -> Result<(), Failure> {
    let found = active(member, |other, _| placement::is_called(other, name)).await?;
    let Some(Singleton { name, pid, token }) = found.into_iter().next() else {
        return Err(Failure::new(format!(
            "{} knows no active singleton {name}; its status lists them",
            member.node
        )));
    };
    let client = connect(member).await?;
    let request = Term::tuple([Term::atom("step_down"), token]);
    let result = placement::call(client.node().clone(), pid.clone(), request, member.timeout).await;
    client.leave().await;
    let (singleton, node) = (name.to_string(), pid.node.as_str());
    result.map_err(|reason| Failure::new(format!("singleton {singleton} on {node}: {reason}")))?;
    match json {
        true => client::print_json(&SteppedDown { singleton, node }),
        false => client::print(format_args!(
            "singleton {singleton} on {node}: stepped down"
        )),
    }
}

/// Returns a line for each singleton that is active on the member, with the command that moves it.
pub(super) async fn describe_remaining(member: &MemberArguments) -> Result<Vec<String>, Failure> {
    let node = member.node.as_str();
    let describe = |Singleton { name, .. }| {
        let quoted = name.to_string().replace('\'', r"'\''");
        format!(
            "singleton {name} on {node}: stays; to move it: tiebeam stepdown {node} --singleton '{quoted}'"
        )
    };
    let remaining = active(member, |_, pid| pid.node.as_str() == node).await?;
    Ok(remaining.into_iter().map(describe).collect())
}

async fn connect(member: &MemberArguments) -> Result<Client, Failure> {
    Client::to(
        &member.node,
        &member.cookie,
        &member.network,
        member.timeout,
    )
    .await
}

async fn active(
    member: &MemberArguments,
    is_wanted: impl Fn(&Term, &Pid) -> bool,
) -> Result<Vec<Singleton>, Failure> {
    let reply = member::call(member, Term::atom("singletons")).await?;
    let Term::List(claims) = &reply else {
        return Err(registry::unexpected(&member.node, &reply));
    };
    let mut active: Vec<_> = claims.iter().filter_map(parse_claim).collect();
    active.retain(|singleton| is_wanted(&singleton.name, &singleton.pid));

    // Without voters there is no claim, but a process group of the active node and the standbys.
    let groups = placement::groups(member).await?;
    let client = connect(member).await?;
    for (kind, name, members) in groups.iter().filter_map(placement::parse_group) {
        let pids = members
            .iter()
            .filter_map(|member| member.as_tuple()?.first()?.as_pid());
        for pid in pids.filter(|pid| kind == "singleton" && is_wanted(name, pid)) {
            if let Some(token) = active_token(client.node(), pid, member.timeout).await {
                let (name, pid) = (name.clone(), pid.clone());
                active.push(Singleton { name, pid, token });
            }
        }
    }
    client.leave().await;
    Ok(active)
}

/// Parses `{Name, Token, Pid, Meta}`, unless it is the claim on a slot of a ring or a pool.
fn parse_claim(claim: &Term) -> Option<Singleton> {
    let [name, token, Term::Pid(pid), _] = claim.as_tuple()? else {
        return None;
    };
    let is_slot = matches!(name.as_tuple(), Some([kind, _, _]) if kind.is_atom("ring") || kind.is_atom("pool"));
    (!is_slot).then(|| Singleton {
        name: name.clone(),
        pid: pid.clone(),
        token: token.clone(),
    })
}

async fn active_token(node: &Node, pid: &Pid, timeout: u32) -> Option<Term> {
    let status = node.call_term(pid, Term::atom("status"), seconds(timeout));
    match status.await.ok()?.as_tuple()? {
        [active, token] if active.is_atom("active") => Some(token.clone()),
        _ => None,
    }
}
