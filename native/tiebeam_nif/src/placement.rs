//! Stateless placement functions on Elixir terms. Keys and names are binaries in the registry's
//! encoding.

mod crash_loop;
pub(crate) mod release;
mod ring;

use std::collections::BTreeMap;

use rustler::{Atom, Binary, Env, Error, NifResult, NifUnitEnum, Term};
use tiebeam_core::placement::{
    self, Label, MAX_SLOTS, Participant, Policy, Presence, Rebalance, SharedSettings, Side, Task,
    View,
};
use tiebeam_core::{Duration, NodeName};

use crate::terms::{binary, node_atom, node_name};

mod atoms {
    rustler::atoms! {
        nil,
    }
}

/// `partition(key, partitions) :: partition`
#[rustler::nif]
fn partition(key: Binary<'_>, partitions: u32) -> u32 {
    placement::partition(key.as_slice(), partitions)
}

/// `score(key, node) :: score`
#[rustler::nif]
fn score(key: Binary<'_>, node: Term<'_>) -> NifResult<u64> {
    Ok(placement::score(key.as_slice(), &node_name(node)?))
}

/// `route(key, [{node, weight}]) :: node | nil`
#[rustler::nif]
fn route(env: Env<'_>, key: Binary<'_>, nodes: Vec<(Term<'_>, u32)>) -> NifResult<Option<Atom>> {
    let nodes = nodes
        .into_iter()
        .map(|(node, weight)| Ok((node_name(node)?, weight)));
    let node = placement::route(key.as_slice(), nodes.collect::<NifResult<Vec<_>>>()?);
    node.map(|node| node_atom(env, &node)).transpose()
}

#[derive(NifUnitEnum)]
enum SideTerm {
    Beam,
    Eventual,
    Strong,
}

/// `{has_children, partitions, is_eligible}`
type PresenceTerm = (bool, usize, bool);

fn presence(term: PresenceTerm) -> Presence {
    let (has_children, partitions, is_eligible) = term;
    Presence {
        has_children,
        partitions,
        is_eligible,
    }
}

/// `yields_supervisor(side, own, other) :: boolean`
#[rustler::nif]
fn yields_supervisor(side: SideTerm, own: PresenceTerm, other: PresenceTerm) -> bool {
    let side = match side {
        SideTerm::Beam => Side::Beam,
        SideTerm::Eventual => Side::Eventual,
        SideTerm::Strong => Side::Strong,
    };
    side.yields(presence(own), presence(other))
}

/// `settings_digest(is_eventual, replicas, followers, policy, away_from) :: digest`
#[rustler::nif]
fn settings_digest<'a>(
    env: Env<'a>,
    is_eventual: bool,
    replicas: usize,
    followers: usize,
    policy: PolicyTerm<'a>,
    away_from: Binary<'a>,
) -> NifResult<Binary<'a>> {
    let mut settings = SharedSettings::default();
    settings.is_eventual = is_eventual;
    settings.replicas = replicas;
    settings.followers = followers;
    settings.policy = self::policy(policy)?;
    settings.away_from = away_from.to_vec();
    Ok(binary(env, &settings.digest()))
}

/// `differing_settings(own, other) :: [name]`
#[rustler::nif]
fn differing_settings(env: Env<'_>, own: Binary<'_>, other: Binary<'_>) -> NifResult<Vec<Atom>> {
    SharedSettings::differences(&own, &other)
        .map(|setting| Atom::from_str(env, setting.as_str()))
        .collect()
}

/// `{node, weight, labels, draining, cordoned, pinned, keeps_states}`
pub(crate) type ParticipantTerm<'a> = (
    Term<'a>,
    u32,
    Vec<LabelTerm<'a>>,
    bool,
    bool,
    Vec<usize>,
    bool,
);
pub(crate) type LabelTerm<'a> = (Binary<'a>, Binary<'a>);

/// `{on | nil, label, avoid, prefer, {threshold, max_concurrent, cooldown}}`
pub(crate) type PolicyTerm<'a> = (
    Option<Vec<Term<'a>>>,
    Vec<LabelTerm<'a>>,
    Vec<LabelTerm<'a>>,
    Vec<LabelTerm<'a>>,
    (usize, usize, u64),
);

/// `{name, most, policy, holders, participants}`
type ViewTerm<'a> = (
    Binary<'a>,
    usize,
    PolicyTerm<'a>,
    Vec<Term<'a>>,
    Vec<ParticipantTerm<'a>>,
);

/// The data that a [`View`] borrows.
struct ViewData<'a> {
    name: Binary<'a>,
    max_per_node: usize,
    policy: Policy,
    holders: Vec<Option<NodeName>>,
    participants: BTreeMap<NodeName, Participant>,
}

impl<'a> ViewData<'a> {
    fn from_term(
        (name, max_per_node, policy, holders, participants): ViewTerm<'a>,
    ) -> NifResult<Self> {
        if holders.len() > MAX_SLOTS {
            return Err(Error::BadArg);
        }
        let nil = |holder: &Term<'_>| atoms::nil() == *holder;
        let holder = |holder: Term<'_>| (!nil(&holder)).then(|| node_name(holder)).transpose();
        Ok(Self {
            name,
            max_per_node,
            policy: self::policy(policy)?,
            holders: holders.into_iter().map(holder).collect::<NifResult<_>>()?,
            participants: participants
                .into_iter()
                .map(participant)
                .collect::<NifResult<_>>()?,
        })
    }

    fn view(&self) -> View<'_> {
        View {
            task: Task {
                name: self.name.as_slice(),
                most: self.max_per_node,
            },
            policy: &self.policy,
            holders: &self.holders,
            participants: &self.participants,
        }
    }
}

/// `unsettled(view) :: slots`
///
/// Runs on a dirty scheduler: hashing thousands of slots for a hundred nodes takes on the order of
/// 10 ms.
#[rustler::nif(schedule = "DirtyIo")]
fn unsettled(view: ViewTerm<'_>) -> NifResult<usize> {
    Ok(ViewData::from_term(view)?.view().unsettled())
}

/// `open_nodes(view) :: nodes`
#[rustler::nif]
fn open_nodes<'a>(env: Env<'a>, view: ViewTerm<'a>) -> NifResult<Vec<Atom>> {
    let data = ViewData::from_term(view)?;
    data.view().open().map(|it| node_atom(env, it)).collect()
}

/// `followers(view, slot, most) :: nodes`
#[rustler::nif]
fn followers<'a>(
    env: Env<'a>,
    view: ViewTerm<'a>,
    slot: usize,
    max_per_node: usize,
) -> NifResult<Vec<Atom>> {
    atoms_of(
        env,
        &ViewData::from_term(view)?
            .view()
            .followers(slot, max_per_node),
    )
}

pub(crate) fn policy(term: PolicyTerm<'_>) -> NifResult<Policy> {
    let (allowed, label, avoid, prefer, (threshold, max_concurrent, cooldown)) = term;
    let allowed =
        allowed.map(|allowed| allowed.into_iter().map(node_name).collect::<NifResult<_>>());
    Ok(Policy {
        on: allowed.transpose()?,
        label: labels(label),
        avoid: labels(avoid),
        prefer: labels(prefer),
        rebalance: Rebalance {
            threshold,
            max_concurrent,
            cooldown: Duration::from_millis(cooldown),
        },
    })
}

pub(crate) fn participant(term: ParticipantTerm<'_>) -> NifResult<(NodeName, Participant)> {
    let (node, weight, labelled, draining, cordoned, pinned, keeps_states) = term;
    let participant = Participant {
        weight,
        labels: labels(labelled).into_iter().collect(),
        draining,
        cordoned,
        pinned: pinned.into_iter().collect(),
        keeps_states,
    };
    Ok((node_name(node)?, participant))
}

pub(crate) fn labels(terms: Vec<LabelTerm<'_>>) -> Vec<Label> {
    let label = |(key, value): LabelTerm<'_>| (key.as_slice().into(), value.as_slice().into());
    terms.into_iter().map(label).collect()
}

pub(crate) fn atoms_of(env: Env<'_>, nodes: &[NodeName]) -> NifResult<Vec<Atom>> {
    nodes.iter().map(|node| node_atom(env, node)).collect()
}
