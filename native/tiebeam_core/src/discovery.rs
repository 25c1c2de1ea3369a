//! Node discovery rules.
//!
//! A driver polls a source such as DNS or epmd, and reports the results to [`Candidates`], which
//! decides which nodes to dial and which have vanished. [`pause`] returns the delay before the next
//! poll. [`PodNaming`] converts Kubernetes responses to node names, and [`full_names`] expands a
//! name with the DNS search list. [`Basename`] selects an application's nodes among those that
//! epmd lists on a host. [`Outage`] decides when failed dials are logged as a fault, and
//! [`Lookup`] what a failed lookup lists. [`Sources`] refuses the start of a node that has no list.

mod backoff;
mod basename;
mod candidates;
mod family;
mod lookup;
mod outage;
mod pods;
mod search_list;
mod sources;

pub use backoff::pause;
pub use basename::{Basename, Identified};
pub use candidates::{Candidates, MAX_CANDIDATES, MISSED_ANSWERS};
pub use family::is_other_family;
pub use lookup::Lookup;
pub(crate) use outage::STARTUP_GRACE;
pub use outage::{DialFailure, Outage};
pub use pods::{Json, PodNames, PodNaming, pod_address};
pub use search_list::full_names;
pub use sources::Sources;
