//! Term encoding of replies and events, matching the Elixir package's structs and events.

use tiebeam_core::raft::group::{Condition, Missing, Standing as RaftMemberStatus, WitnessStatus};
use tiebeam_core::{Contest, Kind, Member, Metrics, NodeName, Status, View};
use tiebeam_wire::{Atom, Map, Term};

use crate::cluster::membership::event::ClusterEvent;

/// Converts a member to `%Tiebeam.Member{}`.
pub(super) fn member(member: &Member) -> Term {
    let kind = match member.kind {
        Kind::Beam => "beam",
        Kind::Rust => "rust",
        Kind::Plain => "plain",
    };
    let status = match member.status {
        Status::Alive => "alive",
        Status::Suspect => "suspect",
        Status::Dead => "dead",
        Status::Left => "left",
    };
    let round_trip = match member.round_trip {
        Some(micros) => Term::from(micros.as_micros()),
        None => Term::atom("nil"),
    };
    map([
        ("__struct__", Term::atom("Elixir.Tiebeam.Member")),
        ("node", node(&member.node)),
        ("kind", Term::atom(kind)),
        ("status", Term::atom(status)),
        ("creation", Term::from(member.creation)),
        ("incarnation", Term::from(member.incarnation)),
        ("metadata", Term::binary(&member.metadata)),
        ("round_trip", round_trip),
    ])
}

/// Converts a Raft member to the map that `Tiebeam.Leader.members/2` returns.
pub(super) fn member_status(status: &RaftMemberStatus) -> Term {
    let nil = || Term::atom("nil");
    map([
        ("node", node(&status.node)),
        ("member", Term::from(status.member.0)),
        ("voter", Term::from(status.voter)),
        ("heard", status.heard.map_or_else(nil, Term::from)),
        ("matched", status.matched.map_or_else(nil, Term::from)),
    ])
}

/// Converts the health to `%{multiplier: 1, stalls: 0, minority: false, group: :ok}`, with a
/// `reason` while the Raft group is unavailable, and any `witness`.
pub(super) fn health(view: &View<'_>) -> Term {
    let health = view.health();
    let fields = [
        ("multiplier", Term::from(health.multiplier)),
        ("stalls", Term::from(health.stalls)),
        ("minority", Term::from(health.minority)),
        (
            "group",
            view.group()
                .as_ref()
                .map_or_else(|| Term::atom("none"), condition),
        ),
    ];
    let reason = view
        .unavailable_reason()
        .map(|reason| ("reason", Term::binary(reason)));
    let witness = view.witness().map(|status| ("witness", witness(status)));
    map(fields.into_iter().chain(reason).chain(witness))
}

/// Converts the status to `t:Tiebeam.Witness.status/0`.
fn witness(status: WitnessStatus) -> Term {
    let nil = || Term::atom("nil");
    let lease = status.lease.map(|lease| lease.as_micros() / 1_000);
    map([
        ("state", Term::atom(status.state.name())),
        ("error", status.error.map_or_else(nil, Term::binary)),
        ("lease", lease.map_or_else(nil, Term::from)),
        ("can_take_over", Term::from(status.can_take_over)),
    ])
}

/// Returns `ok`, or the problem.
fn condition(condition: &Condition) -> Term {
    let pair = |name, value| Term::tuple([Term::atom(name), value]);
    match condition {
        Condition::Led => Term::atom("ok"),
        Condition::Leaderless => Term::atom("no_leader"),
        Condition::Unfounded(missing) => pair("not_founded", self::missing(missing)),
        Condition::NoReplica { limit } => pair("no_replica", Term::from(*limit as u64)),
        Condition::Foreign(nodes) => pair(
            "foreign",
            Term::list(nodes.iter().map(node).collect::<Vec<_>>()),
        ),
        Condition::Stopped(reason) => pair("stopped", Term::binary(reason.to_string())),
    }
}

/// Returns the missing nodes, or their count.
pub(super) fn missing(missing: &Missing) -> Term {
    match missing {
        Missing::Voters(nodes) => Term::list(nodes.iter().map(node).collect::<Vec<_>>()),
        Missing::Count(count) => Term::from(*count as u64),
    }
}

/// Converts the metrics to `%{sent: 12, ...}`, with the fields of [`Metrics`].
pub(super) fn metrics(metrics: Metrics) -> Term {
    let counts = [
        ("sent", metrics.sent),
        ("sent_bytes", metrics.sent_bytes),
        ("received", metrics.received),
        ("received_bytes", metrics.received_bytes),
        ("probes", metrics.probes),
        ("probes_failed", metrics.probes_failed),
        ("indirect", metrics.indirect),
        ("suspicions", metrics.suspicions),
        ("recovered", metrics.recovered),
        ("refutations", metrics.refutations),
        ("deaths", metrics.deaths),
        ("evictions", metrics.evictions),
        ("contested", metrics.contested),
        ("syncs", metrics.syncs),
        ("syncs_equal", metrics.syncs_equal),
        ("ignored", metrics.ignored),
        ("queued", metrics.queued),
        ("name_conflicts", metrics.name_conflicts),
        ("name_replacements", metrics.name_replacements),
    ];
    map(counts.map(|(name, count)| (name, Term::from(count))))
}

/// Converts an event to the term in `{:tiebeam, cluster, event}`.
pub(super) fn event(event: &ClusterEvent) -> Term {
    let change =
        |change, subject| Term::tuple([Term::atom("member"), Term::atom(change), member(subject)]);
    match event {
        ClusterEvent::Up(member) => change("up", member),
        ClusterEvent::Suspect(member) => change("suspect", member),
        ClusterEvent::Recovered(member) => change("recovered", member),
        ClusterEvent::Updated(member) => change("updated", member),
        ClusterEvent::Down(member) => change("down", member),
        ClusterEvent::Left(member) => change("left", member),
        ClusterEvent::Contested {
            member: subject,
            reason,
        } => Term::tuple([
            Term::atom("contested"),
            member(subject),
            Term::atom(match reason {
                Contest::Off => "off",
                Contest::Minority => "minority",
                Contest::Heard => "heard",
                Contest::Unhealthy => "unhealthy",
                Contest::Unreachable => "unreachable",
                Contest::Alone => "alone",
            }),
        ]),
        ClusterEvent::Conflict { kept, refused } => {
            Term::tuple([Term::atom("conflict"), member(kept), Term::from(*refused)])
        }
        ClusterEvent::Refused {
            node: subject,
            cluster,
        } => Term::tuple([Term::atom("refused"), node(subject), Term::binary(cluster)]),
        ClusterEvent::Stalled(duration) => Term::tuple([
            Term::atom("stalled"),
            Term::from(duration.as_millis() as u64),
        ]),
        ClusterEvent::Health { multiplier } => {
            Term::tuple([Term::atom("health"), Term::from(*multiplier)])
        }
        ClusterEvent::Broadcast { from, bytes } => {
            Term::tuple([Term::atom("broadcast"), node(from), Term::binary(bytes)])
        }
        ClusterEvent::Leader { leader, term } => {
            let leader = leader.as_ref().map_or_else(|| Term::atom("nil"), node);
            Term::tuple([Term::atom("leader"), leader, Term::from(*term)])
        }
        ClusterEvent::Group(group) => Term::tuple([Term::atom("group"), condition(group)]),
        ClusterEvent::Missed(count) => Term::tuple([Term::atom("missed"), Term::from(*count)]),
    }
}

/// Converts a node name to an atom. The core limits node names to the maximum atom length.
fn node(node: &NodeName) -> Term {
    Atom::new(node.as_str()).map_or_else(|_| Term::atom("undefined"), Term::from)
}

pub(super) fn map(pairs: impl IntoIterator<Item = (&'static str, Term)>) -> Term {
    Term::from(
        pairs
            .into_iter()
            .map(|(key, value)| (Term::atom(key), value))
            .collect::<Map>(),
    )
}
