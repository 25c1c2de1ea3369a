//! Finds the placeholder key by which a partition is called: the first `{'$tiebeam_partition', N}`
//! that hashes to it. An owner thus gets an ordinary call, and checks the partition count as usual.
//! `Tiebeam.Ring.PartitionKey` finds the same keys in Elixir.

use std::collections::BTreeMap;

use tiebeam_core::placement::partition;
use tiebeam_wire::{Atom, Term};

use crate::term::name::Name;

const TAG: &str = "$tiebeam_partition";

/// Whether a key stands for a whole partition.
pub(super) fn is_placeholder(key: &Term) -> bool {
    matches!(key.as_tuple(), Some([tag, _]) if tag.is_atom(TAG))
}

/// Returns a partition's key, after `count` hashes on average, if the partition exists.
pub(super) fn find(number: u32, count: u32) -> Option<Name> {
    if number >= count {
        return None;
    }
    candidates().find(|key| partition(key.bytes(), count) == number)
}

/// Returns the keys of all partitions, in order.
pub(super) fn all(count: u32) -> Vec<Name> {
    let mut keys = BTreeMap::new();
    for key in candidates() {
        if keys.len() == count as usize {
            break;
        }
        keys.entry(partition(key.bytes(), count)).or_insert(key);
    }
    keys.into_values().collect()
}

fn candidates() -> impl Iterator<Item = Name> {
    let tag = Name::from(Atom::of(TAG));
    (0..u32::MAX).map(move |number| Name::from((&tag, number)))
}
