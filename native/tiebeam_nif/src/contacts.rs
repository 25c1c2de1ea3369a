//! Reports about the nodes that may already be in a Raft group, and about the application.

use rustler::{Atom, NifResult, NifTaggedEnum, ResourceArc};
use tiebeam_core::{Contact, Instant, NodeName};

use crate::health_check::PhaseTerm;
use crate::shutdown::PlanTerm;
use crate::{Member, with};

#[derive(NifTaggedEnum)]
enum ContactTerm {
    Searching(bool),
    Found(String),
    Listed(Vec<String>),
    Static(Vec<String>),
    NotRunning(String),
    Unreachable(String),
    WithoutTiebeam(String),
}

/// `contacts(cluster, now, contacts) :: :ok`
///
/// Invalid names are skipped. The server calls this during deploys, so it must not queue behind the
/// application's dirty NIFs. A thousand names take a fraction of a millisecond.
#[rustler::nif]
fn contacts(member: ResourceArc<Member>, now: u64, terms: Vec<ContactTerm>) -> NifResult<Atom> {
    let reports = terms.into_iter().filter_map(|contact| match contact {
        ContactTerm::Searching(searching) => Some(Contact::Searching(searching)),
        ContactTerm::Found(node) => NodeName::parse(&node).ok().map(Contact::Found),
        ContactTerm::Listed(nodes) => Some(Contact::Listed(valid_names(&nodes))),
        ContactTerm::Static(nodes) => Some(Contact::Static(valid_names(&nodes))),
        ContactTerm::NotRunning(node) => NodeName::parse(&node).ok().map(Contact::NotRunning),
        ContactTerm::Unreachable(node) => NodeName::parse(&node).ok().map(Contact::Unreachable),
        ContactTerm::WithoutTiebeam(node) => {
            NodeName::parse(&node).ok().map(Contact::WithoutTiebeam)
        }
    });
    with(&member, |cluster| {
        reports.for_each(|contact| cluster.contact(Instant::from_micros(now), contact));
        Ok(rustler::types::atom::ok())
    })
}

fn valid_names(nodes: &[String]) -> Vec<NodeName> {
    let valid = nodes.iter().filter_map(|node| NodeName::parse(node).ok());
    valid.collect()
}

/// `set_stop(cluster, now, plan, saving?) :: :ok`
#[rustler::nif]
fn set_stop(
    member: ResourceArc<Member>,
    now: u64,
    plan: PlanTerm,
    is_saving: bool,
) -> NifResult<Atom> {
    with(&member, |cluster| {
        cluster.set_stop(Instant::from_micros(now), plan.into(), is_saving);
        Ok(rustler::types::atom::ok())
    })
}

/// `set_phase(cluster, now, phase) :: :ok`
#[rustler::nif]
fn set_phase(member: ResourceArc<Member>, now: u64, phase: PhaseTerm) -> NifResult<Atom> {
    with(&member, |cluster| {
        cluster.set_phase(Instant::from_micros(now), phase.into());
        Ok(rustler::types::atom::ok())
    })
}

/// `accept_traffic(cluster) :: :ok`
#[rustler::nif]
fn accept_traffic(member: ResourceArc<Member>) -> NifResult<Atom> {
    with(&member, |cluster| {
        cluster.accept_traffic();
        Ok(rustler::types::atom::ok())
    })
}
