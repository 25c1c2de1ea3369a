//! Formats cluster events as lines of text or JSON.

use std::fmt;

use serde::Serialize;
use tiebeam_node::{Term, from_term};

use crate::commands::leader;
use crate::escape::plain;
use crate::member::{Member, Metadata};

/// A cluster event.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Event {
    /// Event kind, such as `up`, or `event` for an unknown kind from a newer release.
    event: String,
    /// The affected node, if any.
    node: Option<String>,
    /// Human-readable details.
    details: String,
}

impl Event {
    /// Parses an event. Unknown events from a newer release are shown as raw terms.
    pub(super) fn from_term(event: &Term) -> Self {
        known(event).unwrap_or_else(|| Self::for_cluster("event", event))
    }

    /// Describes a member that is already listed when the watch starts.
    pub(super) fn present(member: &Member) -> Self {
        Self::for_node(&member.status, &member.node, format!("({})", member.kind))
    }

    pub(super) fn leader(leader: &str, term: u64) -> Self {
        Self::for_node("leader", leader, format!("(term {term})"))
    }

    fn for_node(event: &str, node: &str, details: impl fmt::Display) -> Self {
        Self {
            event: event.to_owned(),
            node: Some(node.to_owned()),
            details: details.to_string(),
        }
    }

    fn for_cluster(event: &str, details: impl fmt::Display) -> Self {
        Self {
            event: event.to_owned(),
            node: None,
            details: details.to_string(),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { event, node, .. } = self;
        let (event, details) = (plain(event), plain(&self.details));
        let node = node.as_deref().map(plain);
        match node {
            None if event == "event" => f.write_str(&details),
            None if event == "group" => write!(f, "group: {details}"),
            None => write!(f, "{event} {details}"),
            Some(node) => match event.as_ref() {
                // The details of these events are about the node, or come from it, so a colon
                // separates them.
                "contested" | "conflict" | "refused" | "broadcast" => {
                    write!(f, "{event} {node}: {details}")
                }
                _ => write!(f, "{event} {node} {details}"),
            },
        }
    }
}

/// Parses the leader, if any, and the term from `{leader, Node, Term}`. Returns `None` for other
/// events.
pub(super) fn parse_leader(event: &Term) -> Option<(Option<&str>, u64)> {
    match event.as_tuple()? {
        [tag, Term::Atom(node), term] if tag.is_atom("leader") => {
            let leader = Some(node.as_str()).filter(|node| *node != "nil");
            Some((leader, term.as_integer()?.try_into().ok()?))
        }
        _ => None,
    }
}

fn known(event: &Term) -> Option<Event> {
    let (tag, details) = event.as_tuple()?.split_first()?;
    let name = |at: usize| Some(details.get(at)?.as_atom()?.as_str());
    let number = |at: usize| details.get(at)?.as_integer();
    let member = |at: usize| from_term::<Member>(details.get(at)?).ok();
    let bytes = |at: usize| Some(Metadata(details.get(at)?.as_binary()?.as_slice().to_vec()));
    Some(match tag.as_atom()?.as_str() {
        "member" => {
            let Member {
                node,
                kind,
                metadata,
                ..
            } = member(1)?;
            match name(0)? {
                "updated" => Event::for_node("updated", &node, format!("({kind}): {metadata}")),
                change => Event::for_node(change, &node, format!("({kind})")),
            }
        }
        "contested" => Event::for_node("contested", &member(0)?.node, name(1)?),
        "conflict" => {
            let winner = member(0)?;
            let (winner, creation) = (winner.node, winner.creation);
            let refused = number(1)?;
            let details = format!("creation {creation} is kept, {refused} refused");
            Event::for_node("conflict", &winner, details)
        }
        "refused" => {
            let details = format!("it is in the cluster {}", bytes(1)?);
            Event::for_node("refused", name(0)?, details)
        }
        "broadcast" => Event::for_node("broadcast", name(0)?, bytes(1)?),
        "stalled" => Event::for_cluster("stalled", format!("{} ms", number(0)?)),
        "health" => Event::for_cluster("health", number(0)?),
        "leader" => match parse_leader(event)? {
            (None, term) => Event::for_cluster("leader", format!("none (term {term})")),
            (Some(leader), term) => Event::leader(leader, term),
        },
        "group" => {
            let condition = details.first()?;
            let problem = leader::describe_problem(condition);
            Event::for_cluster("group", problem.unwrap_or_else(|| condition.to_string()))
        }
        "missed" => Event::for_cluster("missed", format!("{} events", number(0)?)),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_print_on_one_line() {
        let member = "#{node => b@h, kind => rust, status => alive, creation => 7, incarnation => \
                      2, metadata => <<\"blue\">>, round_trip => nil}";
        for (event, line) in [
            ("{member, up, M}", "up b@h (rust)"),
            ("{member, updated, M}", "updated b@h (rust): blue"),
            ("{leader, b@h, 7}", "leader b@h (term 7)"),
            ("{leader, nil, 7}", "leader none (term 7)"),
            ("{group, no_leader}", "group: no_leader"),
            (
                "{group, {not_founded, 2}}",
                "group: the Raft group is not bootstrapped yet: 2 more nodes are expected",
            ),
            ("{contested, M, heard}", "contested b@h: heard"),
            (
                "{conflict, M, 9}",
                "conflict b@h: creation 7 is kept, 9 refused",
            ),
            (
                "{refused, c@h, <<\"blue\">>}",
                "refused c@h: it is in the cluster blue",
            ),
            ("{broadcast, c@h, <<\"a\\nb\">>}", "broadcast c@h: a\\nb"),
            ("{stalled, 1200}", "stalled 1200 ms"),
            ("{health, 3}", "health 3"),
            ("{missed, 4}", "missed 4 events"),
            ("{moon, b@h, 4}", "{moon,b@h,4}"),
            ("{member, up}", "{member,up}"),
        ] {
            let event = Term::parse(&event.replace('M', member)).unwrap();
            assert_eq!(Event::from_term(&event).to_string(), line);
        }
    }

    #[test]
    fn json_event_has_node_field() {
        let json = |event: &str| {
            let event = Event::from_term(&Term::parse(event).unwrap());
            serde_json::to_string(&event).unwrap()
        };
        assert_eq!(
            json("{leader, b@h, 7}"),
            r#"{"event":"leader","node":"b@h","details":"(term 7)"}"#
        );
        assert_eq!(
            json("{stalled, 12}"),
            r#"{"event":"stalled","node":null,"details":"12 ms"}"#
        );
    }
}
