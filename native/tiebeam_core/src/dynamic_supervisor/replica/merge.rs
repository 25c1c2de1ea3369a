//! Merges a peer's entries into the table.

use alloc::vec::Vec;

use super::mutation::Mutation;
use super::{Effect, Entry, Replica};
use crate::dynamic_supervisor::partition::ChildId;
use crate::identity::NodeName;
use crate::time::Instant;

impl Replica {
    /// `from` is `None` for the entries of this replica's predecessor.
    pub(super) fn merge(
        &mut self,
        now: Instant,
        from: Option<&NodeName>,
        partition: u32,
        entries: Vec<Entry>,
        effects: &mut Vec<Effect>,
    ) {
        let is_history = from.is_some() && self.history_download.source(now) == from;
        let mut changed = Vec::new();
        if let Some(from) = from {
            self.object_to_abandonments(from, partition, &entries, effects);
        }
        for mut theirs in entries {
            let id = theirs.id.clone();
            let ours = self.table.get(partition, &id);
            // No partition runs a child that has never been stored here.
            let concerns_owner = ours.is_some() || theirs.spec.is_some();
            if ours.is_some_and(|ours| ours.abandons(&theirs)) && self.catch_up.is_healing() {
                let host = theirs.version.node.clone();
                let is_reachable = host == self.me || self.peers.contains_key(&host);
                self.disputes
                    .open(now, (partition, id.clone()), host, is_reachable);
                changed.push(id.clone());
            }
            if is_history && ours.is_some_and(|ours| ours.version == theirs.version) {
                self.table.renew_tombstone(partition, &id);
            }
            if self.share_endings(partition, &mut theirs, effects)
                && let Some(peer) = from.and_then(|from| self.peers.get_mut(from))
            {
                peer.enqueue(partition, &id);
            }
            if self.merge_entry(now, partition, theirs, effects) {
                self.table.mark_merged(partition, &id, now);
                changed.extend(concerns_owner.then_some(id));
            }
        }
        if !changed.is_empty() {
            effects.push(Effect::Changed(partition, changed));
        }
    }

    /// Sends a returning peer the entries that its abandonments are about to replace, which the
    /// handshake's repair would then no longer contain.
    fn object_to_abandonments(
        &mut self,
        from: &NodeName,
        partition: u32,
        entries: &[Entry],
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(from).filter(|peer| peer.is_joining()) else {
            return;
        };
        let abandoned = |theirs: &Entry| {
            let ours = self.table.get(partition, &theirs.id);
            ours.filter(|ours| theirs.abandons(ours)).cloned()
        };
        let entries: Vec<_> = entries.iter().filter_map(abandoned).collect();
        if !entries.is_empty() {
            peer.send_once(partition, entries, effects);
        }
    }

    /// Lets the newer of two entries record the lives that the other knows to have ended. A child
    /// may start on a node that has yet to receive its predecessor's tombstone.
    ///
    /// Returns whether the sender has missed such an ending.
    fn share_endings(
        &mut self,
        partition: u32,
        theirs: &mut Entry,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let forgets = self.has_mutation(Mutation::ForgetsExits)
            || self.has_mutation(Mutation::LaterStartWins);
        let Some(ours) = self.table.get(partition, &theirs.id) else {
            return false;
        };
        if ours.version < theirs.version {
            let is_later_life = ours.version.generation < theirs.version.generation;
            let Some(amended) = theirs.inherit(ours).filter(|_| !forgets) else {
                return false;
            };
            *theirs = amended;
            return is_later_life;
        }
        let has_ended = ours.spec.is_none() && theirs.spec.is_some();
        if let Some(amended) = ours.inherit(theirs).filter(|_| !forgets) {
            self.table.amend(partition, amended, effects);
        }
        has_ended
    }

    /// Returns whether the stored version has changed.
    fn merge_entry(
        &mut self,
        now: Instant,
        partition: u32,
        theirs: Entry,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let ours = self.table.get(partition, &theirs.id);
        let is_newer = ours.is_none_or(|ours| ours.version < theirs.version);
        let combined = match ours {
            _ if self.has_mutation(Mutation::LaterStartWins) => None,
            Some(ours) if is_newer => theirs.adopt_state(ours, &self.me),
            Some(ours) => ours.adopt_state(&theirs, &self.me),
            None => None,
        };
        let drops_state = ours.is_some_and(|ours| match combined {
            Some(_) => ours.state.is_some() && theirs.state.is_some(),
            // Every replica sees this loss, so it is left to the state's writer, if that is up.
            None => {
                is_newer
                    && !self.peers.contains_key(&ours.version.node)
                    && ours.loses_state_to(&theirs)
            }
        });
        if drops_state {
            effects.push(Effect::Conflict(partition, theirs.id.clone()));
        }
        if let Some(entry) = combined {
            self.write(partition, entry, effects);
            return true;
        }
        if is_newer {
            let writer = &theirs.version.node;
            if theirs.spec.is_some() && *writer != self.me && !self.peers.contains_key(writer) {
                match self.catch_up.is_healing() {
                    true => self.late_peers.on_child_after_netsplit(now, writer),
                    false => self.late_peers.on_child(now, writer),
                }
            }
            self.table.put_remote(partition, theirs, effects);
        }
        is_newer
    }

    /// Stores a local change, and queues it for all peers.
    pub(super) fn write(
        &mut self,
        partition: u32,
        entry: Entry,
        effects: &mut Vec<Effect>,
    ) -> ChildId {
        let id = entry.id.clone();
        self.children_download.on_local_entry();
        self.table.put(partition, entry, effects);
        for peer in self.peers.values_mut() {
            peer.enqueue(partition, &id);
        }
        id
    }
}
