//! Keeps this node out of a supervisor that runs on BEAM nodes.

use std::sync::atomic::{AtomicBool, Ordering};

use tiebeam_core::placement::{Presence, Side};

use super::child::Child;
use super::prefix;
use crate::placement::spec::Spec;
use crate::util::log::warn;

/// Number of stored children that are read, as on the BEAM. They normally all have the same kind.
const SAMPLE: usize = 16;

#[derive(Default)]
pub(super) struct Exclusion {
    was_excluded: AtomicBool,
}

impl Exclusion {
    /// Reads the local tables, and logs when this node becomes excluded.
    pub(super) fn is_excluded(&self, ring_spec: &Spec) -> bool {
        let [rust, beam] = presences(ring_spec);
        let is_excluded = Side::Rust.yields(rust, beam);
        if !self.was_excluded.swap(is_excluded, Ordering::Relaxed) && is_excluded {
            warn!(
                "this node gets no partitions of the supervisor {}, which belongs to BEAM nodes; \
                 give the Rust supervisor another name",
                ring_spec.name
            );
        }
        is_excluded
    }
}

/// Returns the presence of Rust nodes, and that of BEAM nodes.
fn presences(ring_spec: &Spec) -> [Presence; 2] {
    let mut presences = [Presence::default(); 2];
    for node in ring_spec.eligible() {
        presences[usize::from(ring_spec.is_beam(&node))].is_eligible = true;
    }
    for node in ring_spec.holders().iter().flatten() {
        presences[usize::from(ring_spec.is_beam(node))].partitions += 1;
    }
    let [rust, beam] = presences;
    // An unopposed incumbent need not decode children.
    if rust.partitions == 0 || beam != Presence::default() {
        let rows = ring_spec
            .cluster
            .kv()
            .first_local(&prefix("child", &ring_spec.name, None), SAMPLE);
        for (_format, child) in rows.iter().flat_map(|row| row.value::<(u32, Child)>()) {
            presences[usize::from(child.factory().is_none())].has_children = true;
        }
    }
    presences
}
