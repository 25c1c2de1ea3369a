//! The owners of the lookup table's rows. A departed node may have a million rows, so they are
//! hidden together through their owner, and deleted later.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tiebeam_core::NodeName;

use crate::util::sync::{Mutex, RwLock};

/// Name count per scope.
type Counts = HashMap<String, usize>;

/// A node instance with rows in the table, until its next purge.
#[derive(Debug, Default)]
pub(super) struct Owner {
    is_purged: AtomicBool,
    names: Mutex<Counts>,
}

impl Owner {
    pub(super) fn is_purged(&self) -> bool {
        self.is_purged.load(Ordering::SeqCst)
    }
}

/// The current owners, and the number of their names.
#[derive(Debug, Default)]
pub(super) struct Owners {
    by_instance: Mutex<HashMap<(NodeName, u32), Arc<Owner>>>,
    names: RwLock<Counts>,
}

impl Owners {
    /// Returns the owner for a new row of a node instance.
    pub(super) fn get(&self, node: &NodeName, creation: u32) -> Arc<Owner> {
        let mut owners = self.by_instance.lock();
        let instance = (node.clone(), creation);
        if let Some(owner) = owners.get(&instance) {
            return Arc::clone(owner);
        }
        // A node that departs without rows is not purged.
        owners.retain(|_, owner| Arc::strong_count(owner) > 1);
        Arc::clone(owners.entry(instance).or_default())
    }

    /// Hides and uncounts all rows of a node instance.
    pub(super) fn purge(&self, node: &NodeName, creation: u32) {
        let Some(owner) = self.by_instance.lock().remove(&(node.clone(), creation)) else {
            return;
        };
        owner.is_purged.store(true, Ordering::SeqCst);
        let mut total = self.names.write();
        for (scope, count) in owner.names.lock().iter() {
            subtract(&mut total, scope, *count);
        }
    }

    pub(super) fn clear(&self) {
        self.by_instance.lock().clear();
        self.names.write().clear();
    }

    /// Returns the number of visible names in a scope.
    pub(super) fn count(&self, scope: &str) -> usize {
        self.names.read().get(scope).copied().unwrap_or(0)
    }

    /// Updates the counts after a name's row has changed its owner. `None` stands for no row.
    pub(super) fn recount(&self, scope: &str, old: Option<&Owner>, new: Option<&Owner>) {
        let old = old.filter(|old| !old.is_purged());
        if let Some(old) = old {
            subtract(&mut old.names.lock(), scope, 1);
        }
        if let Some(new) = new {
            increment(&mut new.names.lock(), scope);
        }
        match (old, new) {
            (None, Some(_)) => increment(&mut self.names.write(), scope),
            (Some(_), None) => subtract(&mut self.names.write(), scope, 1),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }
}

fn increment(counts: &mut Counts, scope: &str) {
    match counts.get_mut(scope) {
        Some(count) => *count += 1,
        None => drop(counts.insert(scope.to_owned(), 1)),
    }
}

fn subtract(counts: &mut Counts, scope: &str, names: usize) {
    if let Some(count) = counts.get_mut(scope) {
        *count -= names;
        if *count == 0 {
            counts.remove(scope);
        }
    }
}
