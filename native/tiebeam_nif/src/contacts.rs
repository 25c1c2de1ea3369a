//! Reports about the nodes that may already be in a Raft group.

use rustler::{Atom, NifResult, NifTaggedEnum, ResourceArc};
use tiebeam_core::{Contact, Instant, NodeName};

use crate::{Member, with};

#[derive(NifTaggedEnum)]
enum ContactTerm {
    Searching(bool),
    Found(String),
    Listed(Vec<String>),
    NotRunning(String),
}

/// `contacts(cluster, now, contacts) :: :ok`
///
/// A discovery may report thousands of nodes. Invalid names are skipped.
#[rustler::nif(schedule = "DirtyCpu")]
fn contacts(member: ResourceArc<Member>, now: u64, terms: Vec<ContactTerm>) -> NifResult<Atom> {
    let reports = terms.into_iter().filter_map(|contact| match contact {
        ContactTerm::Searching(searching) => Some(Contact::Searching(searching)),
        ContactTerm::Found(node) => NodeName::parse(&node).ok().map(Contact::Found),
        ContactTerm::Listed(nodes) => {
            let valid = nodes.iter().filter_map(|node| NodeName::parse(node).ok());
            Some(Contact::Listed(valid.collect()))
        }
        ContactTerm::NotRunning(node) => NodeName::parse(&node).ok().map(Contact::NotRunning),
    });
    with(&member, |cluster| {
        reports.for_each(|contact| cluster.contact(Instant::from_micros(now), contact));
        Ok(rustler::types::atom::ok())
    })
}
