//! Inventory of singletons, supervisors, rings, pools, locks and failing work, by node, and of
//! this node's state machines and outboxes.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::Serialize;
use tiebeam_core::Status;
use tiebeam_core::health::failing::Failure;
use tiebeam_core::health::problems::Facts;
use tiebeam_core::raft::fsm::Kind;
use tiebeam_wire::{Atom, Term};

use super::failing::{self, FailingRow};
use super::machines::{self, MachineRow};
use super::names::{self, NameRow};
use super::{CHILDREN_SCOPE, MAX_ROWS, Rows, is_internal, text};
use crate::cluster::delivery::OutboxStatus;
use crate::cluster::membership::ClusterHandle;
use crate::cluster::raft::replica::holder;
use crate::cluster::raft::{LeaseReader, Token};
use crate::cluster::registry::DEFAULT_SCOPE;
use crate::cluster::term;
use crate::term::name::term_of;

/// This node's view of the application's names, groups, claims and placed work.
#[derive(Debug, Serialize)]
pub(super) struct Inventory {
    names: Names,
    groups: usize,
    singletons: Rows<Singleton>,
    locks: Rows<Holder>,
    failing: Rows<FailingRow>,
    #[serde(skip)]
    failures: Vec<Failure>,
    unowned: Rows<Unowned>,
    placement: Rows<Placed>,
    state_machines: Rows<MachineRow>,
    outbox: OutboxStatus,
}

#[derive(Debug, Serialize)]
struct Names {
    count: usize,
    /// `None` for more than [`MAX_ROWS`] names.
    list: Option<Vec<NameRow>>,
}

#[derive(Debug, Serialize)]
struct Holder {
    name: String,
    #[serde(skip)]
    term: Term,
    node: String,
    /// `None` for a singleton without voters.
    token: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Singleton {
    #[serde(flatten)]
    holder: Holder,
    /// `active`, `suspended`, or `unknown` if its node does not respond.
    state: &'static str,
}

#[derive(Debug, Serialize)]
struct Unowned {
    kind: &'static str,
    name: String,
    /// The number of partitions without an owner. `None` for a pool or a singleton.
    partitions: Option<usize>,
    /// The number of stored children of a supervisor that runs on no node.
    children: Option<usize>,
}

/// A supervisor, a ring or a pool.
#[derive(Debug, Serialize)]
struct Placed {
    kind: &'static str,
    name: String,
    nodes: Vec<Share>,
}

#[derive(Debug, Serialize)]
struct Share {
    node: String,
    state: &'static str,
    /// Why the node is cordoned, if it says so.
    reason: Option<&'static str>,
    #[serde(skip)]
    is_supervisor: bool,
    #[serde(skip)]
    has_handoff: bool,
    /// The name of the work.
    #[serde(skip)]
    term: Term,
    /// Number of ring or supervisor partitions, or pool replicas.
    slots: usize,
    /// Number of supervisor children or pool workers.
    processes: usize,
}

/// Per-node shares, keyed by kind (`ring` or `pool`) and name.
#[derive(Default)]
struct Shares(BTreeMap<(&'static str, String), BTreeMap<String, Share>>);

impl Inventory {
    /// Reads the local tables, in time linear in their size.
    pub(super) fn read(cluster: &ClusterHandle) -> Self {
        let table = &cluster.registry.table;
        let (mut count, mut groups) = (0, 0);
        let (mut singletons, mut locks, mut shares) = (Vec::new(), Vec::new(), Shares::default());

        // Defer decoding until the table is unlocked.
        let (mut internal, mut members) = (Vec::new(), Vec::new());
        table.each_key(|key, row| match is_internal(key.scope(), key.name()) {
            true => internal.push((key.clone(), row.pid.node.clone())),
            false => count += 1,
        });
        table.each_group_key(|key, rows| match is_internal(key.scope(), key.name()) {
            true => members.extend(rows.values().map(|row| (key.clone(), row.clone()))),
            false => groups += 1,
        });

        for (key, node) in internal {
            let name = term_of(key.name());
            match (key.scope(), name.as_tuple().unwrap_or_default()) {
                (CHILDREN_SCOPE, [name, _id]) => {
                    shares.share_mut("ring", name, &node).processes += 1
                }
                (DEFAULT_SCOPE, [_, kind, name]) if kind.is_atom("singleton") => {
                    singletons.push(Holder::new(name, &node, None));
                }
                (DEFAULT_SCOPE, [_, kind, name, _slot]) if kind.is_atom("ring") => {
                    shares.share_mut("ring", name, &node).slots += 1;
                }
                _ => {}
            }
        }
        for (key, row) in members {
            let group = term_of(key.name());
            let (DEFAULT_SCOPE, Some([_, kind, name])) = (key.scope(), group.as_tuple()) else {
                continue;
            };
            if kind.is_atom("workers") {
                shares.share_mut("pool", name, &row.pid.node).processes += 1;
            } else if let Some(kind) = placed_kind(kind) {
                let share = shares.share_mut(kind, name, &row.pid.node);
                share.read_metadata(&term_of(&row.meta));
            }
        }
        for ((kind, name), claim) in cluster.leadership.replica.claims() {
            let Some((pid, _)) = holder(&claim.value) else {
                continue;
            };
            let name = term_of(&name);
            let held = || Holder::new(&name, &pid.node, Some(claim.token));
            match (kind, slot_of(&name)) {
                (Kind::Name, _) => count += 1,
                (Kind::Lock, _) if is_reservation(&name) => {}
                (Kind::Lock, _) => locks.push(held()),
                (Kind::Singleton, None) => singletons.push(held()),
                (Kind::Singleton, Some((kind, name))) => {
                    shares.share_mut(kind, name, &pid.node).slots += 1;
                }
            }
        }

        singletons.sort_by(Holder::order);
        locks.sort_by(Holder::order);
        let failures = failing::read(cluster);
        let list = (count <= MAX_ROWS).then(|| names::first(cluster));
        Self {
            names: Names { count, list },
            groups,
            singletons: singleton_rows(cluster, singletons),
            locks: locks.into_iter().collect(),
            failing: failing::rows(&failures),
            failures,
            unowned: cluster.unowned().iter().map(Unowned::new).collect(),
            placement: shares.0.into_iter().map(Placed::new).collect(),
            state_machines: machines::read(cluster).into_iter().map(quoted).collect(),
            outbox: cluster.outbox_status(),
        }
    }

    /// Returns the facts about the work, and cuts the lists to the rows that the status has.
    pub(super) fn finish(&mut self) -> Facts {
        let shares = self.placement.list.iter().flat_map(|work| &work.nodes);
        let avoided = shares.filter(|share| share.reason.is_some_and(|it| it != "operator"));
        let halted = self
            .singletons
            .list
            .iter()
            .filter(|it| it.state != "active");
        let unowned = |it: &Unowned| (it.kind.into(), it.name.clone(), it.children.unwrap_or(0));
        let facts = Facts {
            avoided: avoided.map(|share| share.node.clone()).collect(),
            halted: (halted.map(|it| (it.holder.name.clone(), it.state.into()))).collect(),
            unowned: self.unowned.list.iter().map(unowned).collect(),
            failing: std::mem::take(&mut self.failures),
            ..Facts::default()
        };
        self.singletons.truncate();
        self.locks.truncate();
        self.unowned.truncate();
        self.placement.truncate();
        self.state_machines.truncate();
        facts
    }
}

/// Returns the reply to the request `owners`.
pub(in crate::cluster) fn owners(cluster: &ClusterHandle) -> Term {
    let inventory = Inventory::read(cluster);
    let singleton = |Singleton { holder, state }| {
        let token = holder.token.map_or(Term::atom("nil"), Term::from);
        Term::tuple([
            holder.term,
            names::atom(&holder.node),
            token,
            Term::atom(state),
        ])
    };
    let share = |it: Share| Term::tuple([it.term, names::atom(&it.node), (it.slots as u64).into()]);
    let rings = (inventory.placement.list.into_iter()).filter(|work| work.kind != "pool");
    let singletons = Vec::from_iter(inventory.singletons.list.into_iter().map(singleton));
    let partitions = Vec::from_iter(rings.flat_map(|ring| ring.nodes).map(share));
    term::map([
        ("singletons", Term::list(singletons)),
        ("partitions", Term::list(partitions)),
    ])
}

fn quoted(machine: MachineRow) -> MachineRow {
    let name = text(&Term::binary(&machine.name));
    MachineRow { name, ..machine }
}

impl Holder {
    fn new(name: &Term, node: &Atom, token: Option<u64>) -> Self {
        Self {
            name: text(name),
            term: name.clone(),
            node: node.as_str().to_owned(),
            token,
        }
    }

    fn order(&self, other: &Self) -> Ordering {
        (&self.name, &self.node).cmp(&(&other.name, &other.node))
    }
}

impl Unowned {
    fn new(work: &tiebeam_core::Unowned) -> Self {
        Self {
            kind: work.kind,
            name: text(&term_of(&work.name)),
            partitions: work.partitions,
            children: work.children,
        }
    }
}

impl Placed {
    fn new(((kind, name), mut shares): ((&'static str, String), BTreeMap<String, Share>)) -> Self {
        let supervisor = shares.values().any(|share| share.is_supervisor);
        let has_handoff = (shares.values()).any(|it| it.has_handoff && it.state != "draining");
        for share in shares.values_mut() {
            if has_handoff && !share.has_handoff && share.state == "open" {
                (share.state, share.reason) = ("cordoned", Some("no_handoff"));
            }
        }
        Self {
            kind: if supervisor { "supervisor" } else { kind },
            name,
            nodes: shares.into_values().collect(),
        }
    }
}

impl Share {
    fn read_metadata(&mut self, metadata: &Term) {
        let has = |key: &str, atom: &str| {
            let value = metadata.as_map().and_then(|map| map.get_atom(key));
            value.is_some_and(|value| value.is_atom(atom))
        };
        let mut states = ["draining", "cordoned"].into_iter();
        self.state = states.find(|key| has(key, "true")).unwrap_or("open");
        let mut reasons = ["operator", "unable", "failing", "no_handoff"].into_iter();
        self.reason = reasons.find(|reason| has("cordon_reason", reason));
        self.is_supervisor = has("reservations", "true");
        self.has_handoff = has("handoff", "true");
    }
}

impl Shares {
    fn share_mut(&mut self, kind: &'static str, name: &Term, node: &Atom) -> &mut Share {
        let shares = self.0.entry((kind, text(name))).or_default();
        let share = shares.entry(node.as_str().to_owned());
        share.or_insert_with_key(|node| Share {
            node: node.clone(),
            // Until the node is found among the participants.
            state: "absent",
            reason: None,
            is_supervisor: false,
            has_handoff: false,
            term: name.clone(),
            slots: 0,
            processes: 0,
        })
    }
}

/// Only a node itself knows its lease. One that is connected to a node without a quorum is taken to
/// have none either.
fn singleton_rows(cluster: &ClusterHandle, holders: Vec<Holder>) -> Rows<Singleton> {
    let (members, lease) = (cluster.members(), LeaseReader::new(&cluster.leadership));
    let has_quorum = cluster.unavailable_reason().is_none();
    let is_alive = |node: &str| {
        let mut alive = members
            .iter()
            .filter(|member| member.status == Status::Alive);
        alive.any(|member| member.node.as_str() == node)
    };
    let state = |is_active| if is_active { "active" } else { "suspended" };
    let row = |holder: Holder| {
        let state = match holder.token {
            Some(token) if holder.node == cluster.node().name().as_str() => {
                state(lease.covers(Token(token)))
            }
            _ if !is_alive(&holder.node) => "unknown",
            token => state(token.is_none() || has_quorum),
        };
        Singleton { holder, state }
    };
    holders.into_iter().map(row).collect()
}

/// Whether a lock is `{tiebeam, reservation, Supervisor, Partition}`.
pub(super) fn is_reservation(lock: &Term) -> bool {
    let Some([tag, kind, _, _]) = lock.as_tuple() else {
        return false;
    };
    tag.is_atom("tiebeam") && kind.is_atom("reservation")
}

fn placed_kind(kind: &Term) -> Option<&'static str> {
    ["ring", "pool"]
        .into_iter()
        .find(|known| kind.is_atom(known))
}

/// Parses a slot's claim name, `{Kind, Name, Slot}`.
pub(super) fn slot_of(claim: &Term) -> Option<(&'static str, &Term)> {
    match claim.as_tuple()? {
        [kind, name, Term::Integer(_)] => Some((placed_kind(kind)?, name)),
        _ => None,
    }
}
