//! `tiebeam leader`: shows the Raft leader as seen by one member. Fails if there is none, so that
//! scripts can wait for a leader.

use serde::Serialize;
use tiebeam_node::Term;

use crate::arguments::MembersArguments;
use crate::failure::Failure;
use crate::{client, member, registry};

#[derive(Serialize)]
struct Led {
    leader: Option<String>,
    /// The leader's term; `None` if there is no leader.
    term: Option<u64>,
}

pub(crate) async fn run(arguments: MembersArguments) -> Result<(), Failure> {
    let MembersArguments { member, json } = arguments;
    let reply = member::call(&member, Term::atom("leader")).await?;
    let Some(leadership) = read(&reply) else {
        return Err(registry::unexpected(&member.node, &reply));
    };
    if json {
        let known = leadership.is_some();
        let (leader, term) = leadership.unzip();
        client::print_json(&Led { leader, term })?;
        return known.then_some(()).ok_or_else(Failure::silent);
    }
    if let Some((leader, term)) = leadership {
        return client::print(format_args!("{leader} (term {term})"));
    }
    let health = member::call(&member, Term::atom("health")).await?;
    match group_of(&health).and_then(describe_problem) {
        Some(reason) => client::print(format_args!(
            "none, as far as {} knows: {reason}",
            member.node
        ))?,
        None => client::print(format_args!("none, as far as {} knows", member.node))?,
    }
    Err(Failure::silent())
}

/// Extracts the Raft group condition from a health reply.
fn group_of(health: &Term) -> Option<&Term> {
    match health {
        Term::Map(fields) => fields.get_atom("group"),
        _ => None,
    }
}

/// Describes a persistent Raft group problem, or returns `None` if there is none.
pub(crate) fn describe_problem(condition: &Term) -> Option<String> {
    let [tag, detail] = condition.as_tuple()? else {
        return None;
    };
    let nodes = |nodes: &Term| {
        let names = nodes.as_list()?.iter();
        let names: Vec<String> = names.map(ToString::to_string).collect();
        Some(names.join(", ").replace('\'', ""))
    };
    match (tag.as_atom()?.as_str(), detail) {
        ("not_founded", count) if count.as_integer().is_some() => Some(format!(
            "the Raft group is not bootstrapped yet: {count} more nodes are expected"
        )),
        ("not_founded", missing) => Some(format!(
            "the Raft group is not bootstrapped yet: these voters are missing: {}; each must be \
             running and connected, with the same --voters or --expect",
            nodes(missing)?
        )),
        ("no_replica", limit) => Some(format!(
            "this node is not in the Raft group, which is at its limit of {limit} members; use \
             one of those"
        )),
        ("foreign", foreign) => Some(format!(
            "these nodes are in a separately bootstrapped Raft group: {}",
            nodes(foreign)?
        )),
        ("stopped", reason) => {
            let reason = String::from_utf8_lossy(reason.as_binary()?.as_slice()).into_owned();
            Some(format!("Raft has stopped on this node: {reason}"))
        }
        _ => None,
    }
}

/// Describes why an admin request failed. Returns `None` for request-specific reasons.
pub(crate) fn refusal(reason: &Term) -> Option<String> {
    let reason = match reason.as_atom().map(|reason| reason.as_str()) {
        Some("no_group") => "no leader: the cluster has no voters",
        Some("no_quorum") => "no leader: failed to reach a quorum of voters",
        Some("unknown_request") => "unsupported request; use a member that runs this release",
        _ => return describe_problem(reason),
    };
    Some(reason.to_owned())
}

/// Parses the leader and its term from a reply. The outer `None` means a malformed reply.
pub(crate) fn read(reply: &Term) -> Option<Option<(String, u64)>> {
    if reply.is_atom("none") {
        return Some(None);
    }
    match reply.as_tuple()? {
        [ok, Term::Atom(leader), term] if ok.is_atom("ok") => {
            let term = u64::try_from(term.as_integer()?).ok()?;
            Some(Some((leader.as_str().to_owned(), term)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_errors_are_readable() {
        let describe = |text: &str| describe_problem(&Term::parse(text).unwrap());
        let cases = [
            ("{not_founded, ['b@h', 'c@h']}", "missing: b@h, c@h"),
            ("{not_founded, 2}", "2 more nodes"),
            ("{no_replica, 255}", "255 members"),
            (
                "{foreign, ['b@h']}",
                "separately bootstrapped Raft group: b@h",
            ),
            (
                "{stopped, <<\"disk full\">>}",
                "stopped on this node: disk full",
            ),
        ];
        for (condition, text) in cases {
            let description = describe(condition).expect(condition);
            assert!(description.contains(text), "{description}");
        }
        for healthy in ["ok", "none", "no_leader", "{ok, 1}", "{not_founded, none}"] {
            assert_eq!(describe(healthy), None, "{healthy}");
        }
    }

    #[test]
    fn leader_reply_decodes() {
        let read = |text| read(&Term::parse(text).unwrap());
        assert_eq!(read("none"), Some(None));
        assert_eq!(read("{ok, a@h, 7}"), Some(Some(("a@h".to_owned(), 7))));
        for text in ["{ok, a@h}", "{ok, a@h, -1}", "{error, unknown_request}"] {
            assert_eq!(read(text), None);
        }
    }
}
