//! Membership properties, one per file. Each file starts with the property and its source.

mod accuracy;
mod agreement;
mod bounds;
mod completeness;
mod evidence;
mod garbage;
mod growth;
mod history;
mod identity;
mod self_view;

use std::fmt;

use tiebeam_core::{Kind, Member, NodeName, Ready};

pub(crate) use accuracy::accuracy;
pub(crate) use agreement::agreement;
pub(crate) use bounds::{bounds, small};
pub(crate) use completeness::completeness;
pub(crate) use evidence::Evidence;
pub(crate) use garbage::garbage;
pub(crate) use growth::Growth;
pub(crate) use history::Histories;
pub(crate) use identity::identity;
pub(crate) use self_view::self_view;

/// A property violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Property name, which is also its file name.
    pub property: &'static str,
    /// The observation that contradicts the property.
    pub seen: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} does not hold: {}", self.property, self.seen)
    }
}

impl std::error::Error for Violation {}

impl From<Violation> for String {
    fn from(violation: Violation) -> Self {
        violation.to_string()
    }
}

/// One step of one node, as input to the checks.
pub(crate) struct Stepped<'a> {
    pub(crate) node: &'a NodeName,
    pub(crate) cluster: &'a str,
    /// Whether the step received a malformed message.
    pub(crate) garbled: bool,
    pub(crate) before: &'a [Member],
    pub(crate) after: &'a [Member],
    pub(crate) ready: &'a Ready,
}

/// A node that is running at the end of a simulation.
pub(crate) struct Running<'a> {
    pub(crate) node: &'a NodeName,
    pub(crate) cluster: &'a str,
    pub(crate) kind: Kind,
    /// Whether its core has left the cluster.
    pub(crate) has_left: bool,
    pub(crate) creation: u32,
    /// Its membership view, or `None` for a plain node.
    pub(crate) view: Option<Vec<&'a Member>>,
}
