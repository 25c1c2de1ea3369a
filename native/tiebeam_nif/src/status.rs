//! What the checks, the metrics and the status page read beside the health.

mod problems;

use rustler::{Atom, Binary, Env, NifMap, NifResult, ResourceArc};
use tiebeam_core::raft::fsm::MAX_STORE_BYTES;
use tiebeam_core::raft::group;
use tiebeam_core::registry::Entry;
use tiebeam_core::{NodeName, Unowned};

use crate::health_check::ObservationTerm;
use crate::terms::{binary, node_atom};
use crate::{Member, with};

#[derive(NifMap)]
struct Status<'a> {
    observation: ObservationTerm,
    quorum: Option<Quorum>,
    store: Option<Store>,
    zones: Vec<(Atom, String)>,
    unreached: Vec<Atom>,
    outdated: Vec<Atom>,
    dead_listed: Vec<Atom>,
    unlinked: Vec<Atom>,
    unowned: Vec<UnownedTerm<'a>>,
    unavailable: Option<problems::AdviceTerm>,
    /// The name, the node and the metadata of each.
    orphaned_failures: Vec<(Binary<'a>, Atom, Binary<'a>)>,
}

#[derive(NifMap)]
struct UnownedTerm<'a> {
    kind: Atom,
    name: Binary<'a>,
    partitions: Option<usize>,
    children: Option<usize>,
    is_overdue: bool,
}

#[derive(NifMap)]
struct Store {
    bytes: usize,
    limit: usize,
}

#[derive(NifMap)]
struct Quorum {
    voters: Vec<Atom>,
    lost: Vec<Atom>,
    alive: usize,
    needed: usize,
    expected: usize,
    tolerates: usize,
    majority_zone: Option<String>,
}

impl Quorum {
    fn new(env: Env<'_>, quorum: &group::Quorum) -> NifResult<Self> {
        Ok(Self {
            voters: atoms(env, &quorum.voters)?,
            lost: atoms(env, &quorum.lost)?,
            alive: quorum.alive,
            needed: quorum.needed,
            expected: quorum.expected,
            tolerates: quorum.tolerates,
            majority_zone: quorum.majority_zone.clone(),
        })
    }
}

fn atoms(env: Env<'_>, nodes: &[NodeName]) -> NifResult<Vec<Atom>> {
    nodes.iter().map(|node| node_atom(env, node)).collect()
}

/// `status(cluster) :: status`
#[rustler::nif]
fn status(env: Env<'_>, member: ResourceArc<Member>) -> NifResult<Status<'_>> {
    with(&member, |cluster| {
        let (view, limit) = (cluster.view(), MAX_STORE_BYTES);
        let zone = |(node, zone): (_, &str)| Ok((node_atom(env, node)?, zone.to_owned()));
        let unowned = |work: &Unowned| {
            Ok(UnownedTerm {
                kind: Atom::from_str(env, work.kind)?,
                name: binary(env, &work.name),
                partitions: work.partitions,
                children: work.children,
                is_overdue: work.is_overdue,
            })
        };
        let unreached = view.unreached().map(|node| node_atom(env, node));
        let orphan = |entry: &Entry| {
            let (name, meta) = (binary(env, entry.key.name()), binary(env, &entry.meta));
            Ok((name, node_atom(env, &entry.node)?, meta))
        };
        Ok(Status {
            unavailable: view.unavailable_advice().map(Into::into),
            orphaned_failures: (view.orphaned_failures().iter().map(orphan))
                .collect::<NifResult<_>>()?,
            outdated: atoms(env, &view.outdated_nodes())?,
            dead_listed: atoms(env, &view.dead_listed())?,
            unlinked: atoms(env, &view.unlinked())?,
            unreached: unreached.collect::<NifResult<_>>()?,
            unowned: (view.unowned().iter().map(unowned)).collect::<NifResult<_>>()?,
            observation: view.observation().into(),
            quorum: (view.quorum().map(|quorum| Quorum::new(env, &quorum))).transpose()?,
            store: view.store_bytes().map(|bytes| Store { bytes, limit }),
            zones: view.zones().map(zone).collect::<NifResult<_>>()?,
        })
    })
}
