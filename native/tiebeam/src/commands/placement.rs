//! `tiebeam rings`, `tiebeam pools` and the placement admin commands: list the participating nodes,
//! and send them admin requests.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;
use tiebeam_node::{Map, Node, OperatorError, Pid, Term};

use super::{singletons, work};
use crate::arguments::{
    LabelArguments, MemberArguments, MembersArguments, MoveArguments, NodeOrderArguments,
    RebalanceArguments, TargetArguments, TaskKind, WeightArguments, seconds,
};
use crate::client::{self, Client};
use crate::failure::Failure;
use crate::{log, member, registry, table};

/// A participant: one node's process in a ring or a pool.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Participant {
    pub(super) kind: TaskKind,
    pub(super) name: Term,
    pub(super) pid: Pid,
    meta: Map,
}

impl Participant {
    pub(super) fn metadata(&self, key: &'static str) -> Option<&Term> {
        self.meta.get(&Term::atom(key))
    }

    pub(super) fn is(&self, key: &'static str) -> bool {
        self.metadata(key)
            .is_some_and(|value| value.is_atom("true"))
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let text = |term: &Term| Some(String::from_utf8_lossy(term.as_binary()?).into_owned());
        let labels = self.metadata("labels").and_then(Term::as_map);
        let pairs = labels.into_iter().flat_map(Map::iter);
        pairs
            .filter_map(|(key, value)| Some((text(key)?, text(value)?)))
            .collect()
    }

    fn pinned(&self) -> Vec<i64> {
        let slots = self.metadata("pinned").and_then(Term::as_list);
        slots
            .unwrap_or_default()
            .iter()
            .filter_map(Term::as_integer)
            .collect()
    }

    fn is_called(&self, name: &str) -> bool {
        is_called(&self.name, name)
    }

    fn node(&self) -> &str {
        self.pid.node.as_str()
    }
}

/// Whether `text` refers to a name, either as the text of an atom or binary, or as a term in Erlang
/// syntax.
pub(super) fn is_called(name: &Term, text: &str) -> bool {
    let has_text = match name {
        Term::Atom(name) => name.as_str() == text,
        Term::Binary(name) => name.as_slice() == text.as_bytes(),
        _ => false,
    };
    has_text || name.to_string() == text
}

/// Fetches the process groups of the default scope from a member.
pub(super) async fn groups(member: &MemberArguments) -> Result<Vec<Term>, Failure> {
    let request = Term::tuple([Term::atom("groups"), Term::atom("default")]);
    match member::call(member, request).await? {
        Term::List(groups) => Ok(groups),
        reply => Err(registry::unexpected(&member.node, &reply)),
    }
}

/// Fetches the participants of all rings and pools from a member.
pub(super) async fn participants(member: &MemberArguments) -> Result<Vec<Participant>, Failure> {
    let groups = groups(member).await?;
    let mut participants: Vec<Participant> = groups.iter().flat_map(parts_of).collect();
    participants.sort_by_key(|participant| {
        (
            participant.kind,
            participant.name.to_string(),
            participant.node().to_owned(),
        )
    });
    Ok(participants)
}

/// Parses `{{tiebeam, Kind, Name}, [{Pid, Meta}]}`.
pub(super) fn parse_group(group: &Term) -> Option<(&str, &Term, &[Term])> {
    let [group, Term::List(members)] = group.as_tuple()? else {
        return None;
    };
    let [tiebeam, kind, name] = group.as_tuple()? else {
        return None;
    };
    let kind = kind.as_atom()?.as_str();
    tiebeam.is_atom("tiebeam").then_some((kind, name, members))
}

/// Returns no participants unless the group is that of a ring or a pool.
fn parts_of(group: &Term) -> Vec<Participant> {
    let read = || {
        let (kind, name, members) = parse_group(group)?;
        let kind = match kind {
            "ring" => TaskKind::Ring,
            "pool" => TaskKind::Pool,
            _ => return None,
        };
        let participant = |member: &Term| match member.as_tuple()? {
            [Term::Pid(pid), Term::Map(meta)] => Some(Participant {
                kind,
                name: name.clone(),
                pid: pid.clone(),
                meta: meta.clone(),
            }),
            _ => None,
        };
        Some(members.iter().filter_map(participant).collect())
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
    /// How many partitions of a ring the node owns. `None` for a pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<i64>,
}

impl Row {
    fn from_participant(participant: &Participant) -> Self {
        let weight = participant.metadata("weight").and_then(Term::as_integer);
        Self {
            name: participant.name.to_string(),
            node: participant.node().to_owned(),
            state: match () {
                () if participant.is("draining") => "draining",
                () if participant.is("cordoned") => "cordoned",
                () => "open",
            },
            weight: weight.unwrap_or(100),
            labels: participant.labels(),
            pinned: participant.pinned(),
            partitions: None,
        }
    }
}

pub(crate) async fn list(kind: TaskKind, arguments: MembersArguments) -> Result<(), Failure> {
    let participants = participants(&arguments.member).await?;
    let matching = participants
        .iter()
        .filter(|participant| participant.kind == kind);
    let mut rows: Vec<Row> = matching.map(Row::from_participant).collect();
    if kind == TaskKind::Ring {
        let owners = work::owners(&arguments.member, "partitions").await?;
        let parse = |owner: &Term| match owner.as_tuple()? {
            [ring, Term::Atom(node), count] => Some((
                (ring.to_string(), node.as_str().to_owned()),
                count.as_integer()?,
            )),
            _ => None,
        };
        let counts = BTreeMap::from_iter(owners.iter().filter_map(parse));
        for row in &mut rows {
            let count = counts.get(&(row.name.clone(), row.node.clone()));
            row.partitions = Some(count.copied().unwrap_or(0));
        }
    }
    if arguments.json {
        return client::print_json(&rows);
    }
    client::print(format_args!("{}", table(kind, &rows)))
}

fn table(kind: TaskKind, rows: &[Row]) -> String {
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
    if kind == TaskKind::Pool {
        let heads = ["POOL", "NODE", "STATE", "WEIGHT", "LABELS", "PINNED"];
        return table::table(heads, rows.iter().map(cells));
    }
    let cells = |row: &Row| {
        let [name, node, state, weight, labels, pinned] = cells(row);
        let partitions = row.partitions.map_or("-".to_owned(), |it| it.to_string());
        [name, node, state, weight, partitions, labels, pinned]
    };
    let heads = [
        "RING",
        "NODE",
        "STATE",
        "WEIGHT",
        "PARTITIONS",
        "LABELS",
        "PINNED",
    ];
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
async fn send_requests(
    member: &MemberArguments,
    steps: impl IntoIterator<Item = Vec<(Participant, Term)>>,
    json: bool,
) -> Result<(), Failure> {
    let MemberArguments {
        node,
        cookie,
        network,
        timeout,
    } = member;
    let client = Client::to(node, cookie, network, *timeout).await?;
    let (mut applied, mut failures) = (Vec::new(), Vec::new());
    for requests in steps {
        let calls: Vec<_> = requests
            .into_iter()
            .map(|(participant, request)| {
                let row = OrderResult {
                    kind: participant.kind,
                    name: participant.name.to_string(),
                    node: participant.node().to_owned(),
                };
                let reply = call(client.node().clone(), participant.pid, request, *timeout);
                (row, tokio::spawn(reply))
            })
            .collect();
        for (row, reply) in calls {
            match reply.await.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(()) => applied.push(row),
                Err(reason) => failures.push(format!("{row}: {reason}")),
            }
        }
        if !failures.is_empty() {
            break;
        }
    }
    client.leave().await;
    if json {
        client::print_json(&applied)?;
    } else {
        for row in &applied {
            client::print(format_args!("{row}: ok"))?;
        }
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(failures.join("; "))),
    }
}

pub(super) async fn call(node: Node, pid: Pid, request: Term, timeout: u32) -> Result<(), String> {
    match node.call_term(&pid, request, seconds(timeout)).await {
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
        Some("passive") => "the node is no longer active".to_owned(),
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
    let request = request.and_then(Term::as_tuple).and_then(<[Term]>::first);
    request.is_some_and(|request| request.is_atom("labels"))
}

/// Finds a node's participants, in one ring or pool or in all of them.
async fn node_participants(arguments: &NodeOrderArguments) -> Result<Vec<Participant>, Failure> {
    let NodeOrderArguments {
        member, ring, pool, ..
    } = arguments;
    let mut participants = participants(member).await?;
    participants.retain(|participant| {
        let selected = match (participant.kind, ring, pool) {
            (_, None, None) => true,
            (TaskKind::Ring, Some(name), _) | (TaskKind::Pool, _, Some(name)) => {
                participant.is_called(name)
            }
            _ => false,
        };
        selected && participant.node() == member.node
    });
    match participants.is_empty() {
        true => Err(Failure::new(format!(
            "no matching ring or pool on {}; see tiebeam rings and tiebeam pools",
            member.node
        ))),
        false => Ok(participants),
    }
}

/// Sends a node the same admin request in each selected ring and pool.
pub(crate) async fn request_on_node(
    request: &'static str,
    arguments: &NodeOrderArguments,
) -> Result<(), Failure> {
    let participants = node_participants(arguments).await?;
    let is_drained = |participants: &[Participant]| participants.iter().any(|it| it.is("draining"));
    let undoes_drain = request == "uncordon" && is_drained(&participants);
    let requests = participants
        .into_iter()
        .map(|participant| (participant, Term::atom(request)));
    send_requests(&arguments.member, [requests.collect()], arguments.json).await?;
    if undoes_drain
        && node_participants(arguments)
            .await
            .is_ok_and(|now| is_drained(&now))
    {
        log::note(format_args!(
            "tiebeam: {} is still draining; if its application drained it, restart it to give it \
             work again",
            arguments.member.node
        ));
    }
    Ok(())
}

/// Drains a node, and names the singletons that stay on it, even if it has no other work.
pub(crate) async fn drain(arguments: NodeOrderArguments) -> Result<(), Failure> {
    let drained = request_on_node("drain", &arguments).await;
    if arguments.ring.is_some() || arguments.pool.is_some() {
        return drained;
    }
    match singletons::describe_remaining(&arguments.member).await {
        Ok(lines) if lines.is_empty() => {}
        Ok(lines) if arguments.json => log::note(format_args!("{}", lines.join("\n"))),
        Ok(lines) => client::print(format_args!("{}", lines.join("\n")))?,
        Err(failure) if drained.is_ok() => log::note(format_args!(
            "tiebeam: {}",
            failure.line().unwrap_or_default()
        )),
        // The drain's own error explains it.
        Err(_) => {}
    }
    drained
}

pub(crate) async fn set_weight(arguments: WeightArguments) -> Result<(), Failure> {
    let WeightArguments { on, weight } = arguments;
    let request = Term::tuple([Term::atom("weight"), Term::from(weight)]);
    let participants = node_participants(&on).await?;
    let requests = participants
        .into_iter()
        .map(|participant| (participant, request.clone()));
    send_requests(&on.member, [requests.collect()], on.json).await
}

/// Sets a label for `key=value` and removes it for `key-`. Other labels are unchanged.
pub(crate) async fn label(arguments: LabelArguments) -> Result<(), Failure> {
    let LabelArguments { on, labels } = arguments;
    let participants = node_participants(&on).await?;
    let requests = participants.into_iter().map(|participant| {
        let mut present = participant.labels();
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
        (
            participant,
            Term::tuple([Term::atom("labels"), Term::from(map)]),
        )
    });
    send_requests(&on.member, [requests.collect()], on.json).await
}

/// Finds the participants of one ring or pool.
async fn task_participants(
    member: &MemberArguments,
    target: &TargetArguments,
) -> Result<Vec<Participant>, Failure> {
    let TargetArguments { kind, name } = target;
    let mut participants = participants(member).await?;
    participants.retain(|participant| participant.kind == *kind && participant.is_called(name));
    match participants.is_empty() {
        true => Err(Failure::new(format!(
            "{kind} {name} not found on {}; see tiebeam {kind}s",
            member.node
        ))),
        false => Ok(participants),
    }
}

pub(crate) async fn rebalance(arguments: RebalanceArguments) -> Result<(), Failure> {
    let RebalanceArguments { member, what, json } = arguments;
    let participants = task_participants(&member, &what).await?;
    let requests = participants
        .into_iter()
        .map(|participant| (participant, Term::atom("rebalance")));
    send_requests(&member, [requests.collect()], json).await
}

pub(crate) async fn relocate(arguments: MoveArguments) -> Result<(), Failure> {
    let MoveArguments {
        member,
        what,
        slot,
        to,
        json,
    } = arguments;
    let participants = task_participants(&member, &what).await?;
    let Some(target) = participants
        .iter()
        .find(|participant| participant.node() == to)
        .cloned()
    else {
        return Err(Failure::new(format!(
            "{to} is not a member of {} {}",
            what.kind, what.name
        )));
    };
    let request = |verb: &'static str| Term::tuple([Term::atom(verb), Term::from(slot)]);
    let others = participants.into_iter().filter(|participant| {
        participant.node() != to && participant.pinned().contains(&i64::from(slot))
    });
    let unpin = others
        .map(|participant| (participant, request("unpin")))
        .collect();
    // Pin the slot on the target before unpinning it elsewhere. While two nodes pin it, the current
    // owner keeps it.
    send_requests(&member, [vec![(target, request("pin"))], unpin], json).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_groups_print_as_table() {
        let group = "{{tiebeam, ring, <<\"users\">>}, [{#Pid<'a@h',1,0,1>, #{partitions => 12, \
                     cordoned => true, weight => 50, labels => #{<<\"zone\">> => <<\"a\">>}, \
                     pinned => [3, 300]}}, {#Pid<'b@h',1,0,1>, #{partitions => 12}}, \
                     {#Pid<'c@h',1,0,1>, nil}]}";
        let participants = parts_of(&Term::parse(group).unwrap());
        let rows: Vec<Row> = participants.iter().map(Row::from_participant).collect();
        assert_eq!(
            table(TaskKind::Ring, &rows),
            "RING         NODE  STATE     WEIGHT  PARTITIONS  LABELS  PINNED\n\
             <<\"users\">>  a@h   cordoned  50      -           zone=a  3,300\n\
             <<\"users\">>  b@h   open      100     -"
        );
        assert_eq!(
            serde_json::to_string(&rows[0]).unwrap(),
            r#"{"name":"<<\"users\">>","node":"a@h","state":"cordoned","weight":50,"labels":{"zone":"a"},"pinned":[3,300]}"#
        );
        for name in ["users", "<<\"users\">>"] {
            assert!(participants[0].is_called(name));
        }
        assert!(!participants[0].is_called("user"));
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
