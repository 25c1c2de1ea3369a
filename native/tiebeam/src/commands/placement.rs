//! `tiebeam rings`, `tiebeam pools` and the placement admin commands: list the participating nodes,
//! and send them admin requests.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use tiebeam_node::{Map, Node, OperatorError, Pid, Term};

use crate::arguments::{
    LabelArguments, MemberArguments, MembersArguments, MoveArguments, NodeOrderArguments,
    RebalanceArguments, TaskKind, WeightArguments, WhatArguments, seconds,
};
use crate::failure::Failure;
use crate::visitor::{self, Visitor};
use crate::{member, registry, table};

/// A participant: one node's process in a ring or a pool.
#[derive(Debug, Clone, PartialEq)]
struct Part {
    kind: TaskKind,
    name: Term,
    pid: Pid,
    meta: Map,
}

impl Part {
    fn said(&self, key: &'static str) -> Option<&Term> {
        self.meta.get(&Term::atom(key))
    }

    fn is(&self, key: &'static str) -> bool {
        self.said(key).is_some_and(|value| value.is_atom("true"))
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let text = |term: &Term| Some(String::from_utf8_lossy(term.as_binary()?).into_owned());
        let labels = self.said("labels").and_then(Term::as_map);
        let pairs = labels.into_iter().flat_map(Map::iter);
        pairs
            .filter_map(|(key, value)| Some((text(key)?, text(value)?)))
            .collect()
    }

    fn pinned(&self) -> Vec<i64> {
        let slots = self.said("pinned").and_then(Term::as_list);
        slots
            .unwrap_or_default()
            .iter()
            .filter_map(Term::as_integer)
            .collect()
    }

    /// Whether `name` refers to this ring or pool, either as the text of an atom or binary, or as a
    /// term in Erlang syntax.
    fn is_called(&self, name: &str) -> bool {
        let text = match &self.name {
            Term::Atom(text) => text.as_str() == name,
            Term::Binary(text) => text.as_slice() == name.as_bytes(),
            _ => false,
        };
        text || self.name.to_string() == name
    }

    fn node(&self) -> &str {
        self.pid.node.as_str()
    }
}

/// Fetches the participants of all rings and pools from a member.
async fn parts(member: &MemberArguments) -> Result<Vec<Part>, Failure> {
    let request = Term::tuple([Term::atom("groups"), Term::atom("default")]);
    let reply = member::ask(member, request).await?;
    let Term::List(groups) = &reply else {
        return Err(registry::unexpected(&member.node, &reply));
    };
    let mut parts: Vec<Part> = groups.iter().flat_map(parts_of).collect();
    parts.sort_by_key(|part| (part.kind, part.name.to_string(), part.node().to_owned()));
    Ok(parts)
}

/// Parses `{{tiebeam, Kind, Name}, [{Pid, Meta}]}`. Returns no participants for other groups.
fn parts_of(group: &Term) -> Vec<Part> {
    let read = || {
        let [group, Term::List(members)] = group.as_tuple()? else {
            return None;
        };
        let [tiebeam, kind, name] = group.as_tuple()? else {
            return None;
        };
        let kind = match kind.as_atom()?.as_str() {
            "ring" if tiebeam.is_atom("tiebeam") => TaskKind::Ring,
            "pool" if tiebeam.is_atom("tiebeam") => TaskKind::Pool,
            _ => return None,
        };
        let part = |member: &Term| match member.as_tuple()? {
            [Term::Pid(pid), Term::Map(meta)] => Some(Part {
                kind,
                name: name.clone(),
                pid: pid.clone(),
                meta: meta.clone(),
            }),
            _ => None,
        };
        Some(members.iter().filter_map(part).collect())
    };
    read().unwrap_or_default()
}

// ---- tiebeam rings, tiebeam pools

#[derive(Debug, Serialize)]
struct Row {
    /// The name in Erlang syntax.
    name: String,
    node: String,
    state: &'static str,
    weight: i64,
    labels: BTreeMap<String, String>,
    pinned: Vec<i64>,
}

impl Row {
    fn of(part: &Part) -> Self {
        let weight = part.said("weight").and_then(Term::as_integer);
        Self {
            name: part.name.to_string(),
            node: part.node().to_owned(),
            state: match () {
                () if part.is("draining") => "draining",
                () if part.is("cordoned") => "cordoned",
                () => "open",
            },
            weight: weight.unwrap_or(100),
            labels: part.labels(),
            pinned: part.pinned(),
        }
    }
}

pub(crate) async fn list(kind: TaskKind, arguments: MembersArguments) -> Result<(), Failure> {
    let parts = parts(&arguments.member).await?;
    let of_kind = parts.iter().filter(|part| part.kind == kind);
    let rows: Vec<Row> = of_kind.map(Row::of).collect();
    if arguments.json {
        return visitor::print_json(&rows);
    }
    let head = match kind {
        TaskKind::Ring => "RING",
        TaskKind::Pool => "POOL",
    };
    visitor::print(format_args!("{}", table(head, &rows)))
}

fn table(head: &str, rows: &[Row]) -> String {
    let cells = |row: &Row| {
        let labels = row
            .labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"));
        let pinned = row.pinned.iter().map(i64::to_string);
        [
            row.name.clone(),
            row.node.clone(),
            row.state.to_owned(),
            row.weight.to_string(),
            labels.collect::<Vec<_>>().join(","),
            pinned.collect::<Vec<_>>().join(","),
        ]
    };
    let heads = [head, "NODE", "STATE", "WEIGHT", "LABELS", "PINNED"];
    table::table(heads, rows.iter().map(cells))
}

// ---- admin requests

/// A participant that was sent an admin request.
#[derive(Serialize)]
struct OrderResult {
    kind: TaskKind,
    /// The name in Erlang syntax.
    name: String,
    node: String,
}

impl fmt::Display for OrderResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, name, node } = self;
        write!(f, "{kind} {name} on {node}")
    }
}

/// Sends admin requests and prints the participants that applied them. Fails with a list of those
/// that did not. Requests within a step are concurrent, and the next step starts only after all of
/// them succeed.
async fn tell(
    member: &MemberArguments,
    steps: impl IntoIterator<Item = Vec<(Part, Term)>>,
    json: bool,
) -> Result<(), Failure> {
    let MemberArguments {
        node,
        cookie,
        network,
        timeout,
    } = member;
    let visitor = Visitor::to(node, cookie, network, *timeout).await?;
    let (mut told, mut failures) = (Vec::new(), Vec::new());
    for orders in steps {
        let asked: Vec<_> = orders
            .into_iter()
            .map(|(part, order)| {
                let row = OrderResult {
                    kind: part.kind,
                    name: part.name.to_string(),
                    node: part.node().to_owned(),
                };
                let answer = ask(visitor.node().clone(), part.pid, order, *timeout);
                (row, tokio::spawn(answer))
            })
            .collect();
        for (row, answer) in asked {
            match answer.await.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(()) => told.push(row),
                Err(why) => failures.push(format!("{row}: {why}")),
            }
        }
        if !failures.is_empty() {
            break;
        }
    }
    visitor.leave().await;
    if json {
        visitor::print_json(&told)?;
    } else {
        for row in &told {
            visitor::print(format_args!("{row}: ok"))?;
        }
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(failures.join("; "))),
    }
}

async fn ask(node: Node, pid: Pid, order: Term, timeout: u32) -> Result<(), String> {
    match node.call_term(&pid, order, seconds(timeout)).await {
        Ok(reply) if reply.is_atom("ok") => Ok(()),
        Ok(reply) => Err(match reply.as_tuple() {
            Some([error, reason]) if error.is_atom("error") => refusal(reason),
            _ => format!("unexpected reply: {reply}"),
        }),
        Err(error) => Err(error.to_string()),
    }
}

fn refusal(reason: &Term) -> String {
    match reason.as_atom().map(|reason| reason.as_str()) {
        Some("no_such_slot") => "no such partition or replica".to_owned(),
        Some("cordoned") => "the node is cordoned; uncordon it first".to_owned(),
        Some("draining") => "the node is draining".to_owned(),
        Some("not_eligible") => "the placement policy excludes that node".to_owned(),
        Some("too_many_pins") => {
            "too many slots are pinned to that node; set its weight instead".to_owned()
        }
        _ if is_of_labels(reason) => OperatorError::Labels.to_string(),
        _ => format!("request rejected: {reason}"),
    }
}

/// Whether an error is `{bad_request, {labels, Labels}}`.
fn is_of_labels(reason: &Term) -> bool {
    let request = reason.as_tuple().and_then(<[Term]>::last);
    let order = request.and_then(Term::as_tuple).and_then(<[Term]>::first);
    order.is_some_and(|order| order.is_atom("labels"))
}

/// Finds a node's participants, in one ring or pool or in all of them.
async fn of_node(arguments: &NodeOrderArguments) -> Result<Vec<Part>, Failure> {
    let NodeOrderArguments {
        member, ring, pool, ..
    } = arguments;
    let mut parts = parts(member).await?;
    parts.retain(|part| {
        let meant = match (part.kind, ring, pool) {
            (_, None, None) => true,
            (TaskKind::Ring, Some(name), _) | (TaskKind::Pool, _, Some(name)) => {
                part.is_called(name)
            }
            _ => false,
        };
        meant && part.node() == member.node
    });
    match parts.is_empty() {
        true => Err(Failure::new(format!(
            "no matching ring or pool on {}; see tiebeam rings and tiebeam pools",
            member.node
        ))),
        false => Ok(parts),
    }
}

/// Sends a node the same admin request in each selected ring and pool.
pub(crate) async fn order(
    order: &'static str,
    arguments: NodeOrderArguments,
) -> Result<(), Failure> {
    let parts = of_node(&arguments).await?;
    let orders = parts.into_iter().map(|part| (part, Term::atom(order)));
    tell(&arguments.member, [orders.collect()], arguments.json).await
}

pub(crate) async fn weigh(arguments: WeightArguments) -> Result<(), Failure> {
    let WeightArguments { on, weight } = arguments;
    let order = Term::tuple([Term::atom("weight"), Term::from(weight)]);
    let parts = of_node(&on).await?;
    let orders = parts.into_iter().map(|part| (part, order.clone()));
    tell(&on.member, [orders.collect()], on.json).await
}

/// Sets a label for `key=value` and removes it for `key-`. Other labels are unchanged.
pub(crate) async fn label(arguments: LabelArguments) -> Result<(), Failure> {
    let LabelArguments { on, labels } = arguments;
    let parts = of_node(&on).await?;
    let orders = parts.into_iter().map(|part| {
        let mut present = part.labels();
        for (key, value) in &labels {
            match value {
                Some(value) => drop(present.insert(key.clone(), value.clone())),
                None => drop(present.remove(key)),
            }
        }
        let mut map = Map::new();
        for (key, value) in &present {
            map.insert(Term::binary(key), Term::binary(value));
        }
        (part, Term::tuple([Term::atom("labels"), Term::from(map)]))
    });
    tell(&on.member, [orders.collect()], on.json).await
}

/// Finds the participants of one ring or pool.
async fn of_task(member: &MemberArguments, what: &WhatArguments) -> Result<Vec<Part>, Failure> {
    let WhatArguments { kind, name } = what;
    let mut parts = parts(member).await?;
    parts.retain(|part| part.kind == *kind && part.is_called(name));
    match parts.is_empty() {
        true => Err(Failure::new(format!(
            "{kind} {name} not found on {}; see tiebeam {kind}s",
            member.node
        ))),
        false => Ok(parts),
    }
}

pub(crate) async fn rebalance(arguments: RebalanceArguments) -> Result<(), Failure> {
    let RebalanceArguments { member, what, json } = arguments;
    let parts = of_task(&member, &what).await?;
    let orders = parts
        .into_iter()
        .map(|part| (part, Term::atom("rebalance")));
    tell(&member, [orders.collect()], json).await
}

pub(crate) async fn relocate(arguments: MoveArguments) -> Result<(), Failure> {
    let MoveArguments {
        member,
        what,
        slot,
        to,
        json,
    } = arguments;
    let parts = of_task(&member, &what).await?;
    let Some(target) = parts.iter().find(|part| part.node() == to).cloned() else {
        return Err(Failure::new(format!(
            "{to} is not a member of {} {}",
            what.kind, what.name
        )));
    };
    let order = |verb: &'static str| Term::tuple([Term::atom(verb), Term::from(slot)]);
    let elsewhere = parts
        .into_iter()
        .filter(|part| part.node() != to && part.pinned().contains(&i64::from(slot)));
    let unpin = elsewhere.map(|part| (part, order("unpin"))).collect();
    // Pin the slot on the target before unpinning it elsewhere. While two nodes pin it, the current
    // owner keeps it.
    tell(&member, [vec![(target, order("pin"))], unpin], json).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_read_from_groups_and_shown() {
        let group = "{{tiebeam, ring, <<\"users\">>}, [{#Pid<'a@h',1,0,1>, #{partitions => 12, \
                     cordoned => true, weight => 50, labels => #{<<\"zone\">> => <<\"a\">>}, \
                     pinned => [3, 300]}}, {#Pid<'b@h',1,0,1>, #{partitions => 12}}, \
                     {#Pid<'c@h',1,0,1>, nil}]}";
        let parts = parts_of(&Term::parse(group).unwrap());
        let rows: Vec<Row> = parts.iter().map(Row::of).collect();
        assert_eq!(
            table("RING", &rows),
            "RING         NODE  STATE     WEIGHT  LABELS  PINNED\n\
             <<\"users\">>  a@h   cordoned  50      zone=a  3,300\n\
             <<\"users\">>  b@h   open      100"
        );
        assert_eq!(
            serde_json::to_string(&rows[0]).unwrap(),
            r#"{"name":"<<\"users\">>","node":"a@h","state":"cordoned","weight":50,"labels":{"zone":"a"},"pinned":[3,300]}"#
        );
        for name in ["users", "<<\"users\">>"] {
            assert!(parts[0].is_called(name));
        }
        assert!(!parts[0].is_called("user"));
        for other in [
            "{workers, []}",
            "{{tiebeam, workers, a}, []}",
            "{{other, ring, a}, [1]}",
            "7",
        ] {
            assert_eq!(parts_of(&Term::parse(other).unwrap()), []);
        }
    }
}
