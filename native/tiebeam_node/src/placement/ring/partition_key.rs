//! Finds the placeholder key by which a partition is called: the first `{'$tiebeam_partition', N}`
//! that hashes to it. An owner thus gets an ordinary call, and checks the partition count as usual.
//! `Tiebeam.Ring.PartitionKey` finds the same keys in Elixir.

use std::collections::BTreeMap;
use std::sync::Arc;

use tiebeam_core::placement::partition;
use tiebeam_wire::{Atom, Term};

use crate::node::Node;
use crate::term::name::Name;
use crate::util::sync::Mutex;

const TAG: &str = "$tiebeam_partition";

/// Whether a key stands for a whole partition.
pub(super) fn is_placeholder(key: &Term) -> bool {
    matches!(key.as_tuple(), Some([tag, _]) if tag.is_atom(TAG))
}

/// The keys by partition count. That is at most 4,096, which limits the entries.
#[derive(Default)]
struct Cache(Mutex<BTreeMap<u32, Arc<[Name]>>>);

/// Returns the keys of all partitions, in order.
pub(super) fn all(node: &Node, count: u32) -> Arc<[Name]> {
    let cache = node.extension::<Cache>();
    let mut keys = cache.0.lock();
    Arc::clone(keys.entry(count).or_insert_with(|| search(count)))
}

fn search(count: u32) -> Arc<[Name]> {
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
