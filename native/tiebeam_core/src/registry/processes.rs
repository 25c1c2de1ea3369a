//! The index from each local process to the names and memberships that it holds or awaits.
//!
//! It stores hashes of pids and keys, so an entry needs no allocation. Hashes can collide, so each
//! read confirms its result in the entries themselves.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;

use super::Registry;
use super::key::Key;
use crate::hash::siphash;

/// Pairs of a process's [`position`] and a key's hash.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Processes(BTreeSet<(u64, u64)>);

/// Returns a process's place in the index: its pid number, followed by a hash of the pid.
///
/// A pid in the external term format ends with its number, serial and creation. New processes have
/// nearby numbers, which gives inserts good cache locality. Other encodings work, but are slower.
fn position(pid: &[u8]) -> u64 {
    let number = match pid.last_chunk::<12>() {
        Some(&[a, b, c, d, ..]) => u32::from_be_bytes([a, b, c, d]),
        None => 0,
    };
    u64::from(number) << 32 | siphash(pid) >> 32
}

impl Processes {
    pub(super) fn insert(&mut self, pid: &[u8], key: &Key) {
        self.0.insert((position(pid), key.hash()));
    }

    /// The hashes of a process's keys, and of those of any process in the same place.
    pub(super) fn hashes(&self, pid: &[u8]) -> impl Iterator<Item = u64> + use<'_> {
        let position = position(pid);
        let pairs = self.0.range((position, 0)..);
        pairs.map_while(move |&(other, hash)| (other == position).then_some(hash))
    }
}

impl Registry {
    /// Returns any key that the process holds or awaits.
    pub(super) fn any_key_of(&self, pid: &[u8]) -> Option<Key> {
        self.processes.hashes(pid).find_map(|hash| {
            self.items.keys_of(pid, hash).next().or_else(|| {
                let (key, _) = self.standbys_at(hash).find(|(_, other)| ***other == *pid)?;
                Some(key.clone())
            })
        })
    }

    /// Updates the index after a process has lost an entry. Its pair stays if another entry has it.
    pub(super) fn unindex(&mut self, pid: &[u8], key: &Key) {
        let (place, hash) = (position(pid), key.hash());
        let is_shared = self.items.pids_at(hash).any(|pid| position(&pid) == place)
            || self
                .standbys_at(hash)
                .any(|(_, pid)| position(pid) == place);
        if !is_shared {
            self.processes.0.remove(&(place, hash));
        }
    }

    fn standbys_at(&self, hash: u64) -> impl Iterator<Item = (&Key, &Arc<[u8]>)> {
        let standbys = self.waiting.range(Key::floor(hash)..);
        standbys.map_while(move |(key, it)| (key.hash() == hash).then_some((key, &it.pid)))
    }

    #[cfg(test)]
    pub(super) fn check_processes(&self) {
        let mut expected = Processes::default();
        for (key, item) in self.items.after(None).filter(|(_, it)| !it.is_tombstone()) {
            expected.insert(&item.pid, &key);
        }
        for (key, standby) in &self.waiting {
            expected.insert(&standby.pid, key);
        }
        assert_eq!(self.processes, expected, "the process index is stale");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeName;
    use crate::random::Random;
    use crate::ready::Ready;
    use crate::registry::entry::Item;
    use crate::registry::standby::Waiting;
    use crate::registry::{Config, Gone, Limits};
    use alloc::collections::BTreeMap;

    #[test]
    fn exits_remove_exactly_their_entries_although_hashes_collide() {
        for seed in 0..20 {
            let (mut random, mut ready) = (Random::from_seed(seed), Ready::default());
            let mut registry = Registry::new(Config {
                node: NodeName::parse("a@h").unwrap(),
                creation: 1,
                epoch: 1,
                limits: Limits::default(),
            });
            // The process of each key, and whether it holds the name.
            let mut model = BTreeMap::new();
            for _ in 0..300 {
                let (number, pid) = (random.below(12), Arc::from([random.below(3) as u8]));
                let key = Key::name_in("s", &[number as u8]);
                let key = Key::with_hash(number % 3, key.bytes().into());
                match (random.below(8), model.get(&key)) {
                    (0, _) => {
                        registry.on_process_exit(&pid, &mut ready);
                        model.retain(|_, (other, _)| *other != pid);
                    }
                    (_, Some(_)) => {
                        registry.stop_waiting(&key, None);
                        registry.drop_own(&key, Gone::Unregistered, &mut ready);
                        model.remove(&key);
                    }
                    (1, None) => {
                        let standby = Waiting {
                            pid: pid.clone(),
                            meta: Arc::default(),
                            resolve: false,
                            attempts: 0,
                        };
                        registry.start_waiting(&key, standby);
                        model.insert(key, (pid, false));
                    }
                    (_, None) => {
                        let item = Item::new(pid.clone(), Arc::default(), 1);
                        registry.put_own(key.clone(), item, &mut ready);
                        model.insert(key, (pid, true));
                    }
                }
                let held = registry.items.after(None);
                let held = held.map(|(key, item)| (key, (item.pid, true)));
                let awaited = registry.waiting.iter();
                let awaited = awaited.map(|(key, it)| (key.clone(), (it.pid.clone(), false)));
                let entries: BTreeMap<_, _> = held.chain(awaited).collect();
                assert_eq!(entries, model, "seed {seed}");
                registry.check_processes();
            }
        }
    }
}
