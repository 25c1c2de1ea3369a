//! Table changes are balanced: a row is registered, updated any number of times, then unregistered,
//! and each change refers to the current row. (syn calls its hooks twice, or not at all, after a
//! netsplit.)

use super::*;

pub(super) fn apply(host: &mut Host, change: Change) {
    let table = &mut host.table;
    match change {
        Change::Registered(entry) | Change::Joined(entry) => {
            host.purged.remove(&entry.key);
            let old = table.insert(entry.key.clone(), entry);
            assert_eq!(old, None, "there was one already");
        }
        Change::Updated(entry) | Change::Rejoined(entry) => {
            let old = table
                .insert(entry.key.clone(), entry.clone())
                .expect("there is one to update");
            assert_eq!(old.pid, entry.pid, "an update does not change the process");
            assert_ne!(old, entry, "an update changes something");
        }
        Change::Replaced { entry, was } => {
            assert_ne!(entry.pid, was);
            let old = table
                .insert(entry.key.clone(), entry)
                .expect("there is one to replace");
            assert_eq!(old.pid, was);
        }
        Change::Unregistered { key, pid, .. } | Change::Left { key, pid, .. } => {
            let old = table.remove(&key).expect("there is one to remove");
            assert_eq!(old.pid, pid);
        }
        Change::Purged { node, keys, .. } if keys.is_empty() => table.retain(|key, row| {
            if row.node == node {
                host.purged.insert(key.clone(), node.clone());
            }
            row.node != node
        }),
        Change::Purged {
            node,
            creation,
            keys,
            ..
        } => {
            for key in keys {
                let row = table.get(&key);
                if row.is_some_and(|row| row.node == node && row.creation == creation) {
                    table.remove(&key);
                }
            }
            let mut rows = table.values();
            assert!(
                rows.all(|row| row.node != node || row.creation != creation),
                "a row of {node} is not among the keys"
            );
        }
    }
}

/// The batches of a purge list only rows that are gone.
pub(super) fn apply_purge_batches(host: &mut Host) {
    let mut ready = Ready::default();
    if let Some(registry) = &mut host.registry {
        registry.drain_purges(&mut ready);
    }
    for batch in ready.purge_batches {
        for key in &batch.keys {
            let row = host.table.get(key);
            assert!(
                row.is_none_or(|row| row.node != batch.node),
                "{key:?} is back"
            );
            if host.purged.get(key) == Some(&batch.node) {
                host.purged.remove(key);
            }
        }
    }
}
