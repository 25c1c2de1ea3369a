//! A name's registrations and its visible row.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::entry::Item;
use super::replica::Slot;

/// The registrations of one name. Every node stores one per name in the cluster, so the common
/// variant is small.
#[derive(Debug)]
pub(crate) enum NameRegistrations {
    /// One replica has the name. The table shows its item, unless the replica is hidden.
    Sole(Slot),
    Crowded(Box<ContestedName>),
}

/// A name that is registered in several replicas, or whose only registration must stay hidden.
#[derive(Debug)]
pub(crate) struct ContestedName {
    pub(super) slots: Vec<Slot>,
    /// The visible row.
    pub(super) shown: Option<Row>,
}

/// The visible row of a name.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub(super) slot: Slot,
    pub(super) seq: u64,
    pub(super) pid: Arc<[u8]>,
}

impl Row {
    pub(super) fn new(slot: Slot, item: &Item) -> Self {
        Self {
            slot,
            seq: item.seq,
            pid: item.pid.clone(),
        }
    }
}

impl NameRegistrations {
    /// The replicas with a registration of the name.
    pub(super) fn slots(&self) -> &[Slot] {
        match self {
            Self::Sole(slot) => core::slice::from_ref(slot),
            Self::Crowded(crowd) => &crowd.slots,
        }
    }

    pub(super) fn is_sole(&self, slot: Slot) -> bool {
        matches!(self, Self::Sole(sole) if *sole == slot)
    }

    /// Removes a replica from a contested name.
    pub(super) fn remove(&mut self, slot: Slot) {
        if let Self::Crowded(crowd) = self {
            crowd.slots.retain(|&other| other != slot);
        }
    }
}
