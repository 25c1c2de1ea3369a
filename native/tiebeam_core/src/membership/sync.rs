//! Anti-entropy: two members compare their tables to repair what gossip missed (memberlist's
//! push-pull; not part of SWIM).
//!
//! Tables are compared by per-bucket digests. A member sends its entries for the buckets that
//! differ, and requests the peer's in return. Tables are sent in bounded chunks, a few per step.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use super::member::Status;
use super::{Membership, Timer, scale};
use crate::identity::NodeName;
use crate::membership::message::{
    BUCKETS, Body, Broadcast, Claim, MAX_TABLE_BYTES, Message, Size, Update,
};
use crate::membership::mutation::Mutation;
use crate::ready::Ready;
use crate::time::Instant;

/// Maximum number of table chunks per step (64 KB). The rest follow after a gossip interval.
const PARTS_PER_STEP: usize = 4;

/// Maximum number of concurrent table transfers. Other members retry later.
const MAX_TABLES: usize = 64;

/// Sustained rate limit for table transfers. This is 0.5% of a gigabit link, and over ten
/// 1,000-member tables per second. A thousand nodes may contact a seed within seconds, which must
/// not delay its pings. Waiting nodes also sync with other members.
const TABLE_BYTES_PER_SECOND: u64 = 512 * 1024;

/// Burst size for table transfers, so that a few tables are sent without delay after an idle
/// period.
const TABLE_BURST_BYTES: u64 = 256 * 1024;

/// Token bucket for table transfers, in bytes.
#[derive(Debug)]
struct Budget {
    bytes: u64,
    at: Instant,
}

impl Budget {
    const fn full() -> Self {
        Self {
            bytes: TABLE_BURST_BYTES,
            at: Instant::ZERO,
        }
    }

    /// Refills the bucket for the elapsed time.
    fn refill(&mut self, now: Instant) {
        let micros = now.since(self.at).as_micros().min(1_000_000);
        let refill = micros * TABLE_BYTES_PER_SECOND / 1_000_000;
        self.bytes = (self.bytes + refill).min(TABLE_BURST_BYTES);
        self.at = now;
    }

    /// Whether there is room for one more message of any size.
    const fn has_capacity(&self) -> bool {
        self.bytes >= MAX_TABLE_BYTES as u64
    }

    /// Whether recent requests have used over half of the burst.
    const fn is_low(&self) -> bool {
        self.bytes < TABLE_BURST_BYTES / 2
    }

    const fn spend(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes as u64);
    }
}

/// 64-bit FNV-1a with a final mix. Not collision-resistant: a malicious member has simpler ways to
/// do harm.
#[derive(Debug)]
pub(super) struct Hash(u64);

impl Hash {
    pub(super) const fn new() -> Self {
        Self(0xCBF2_9CE4_8422_2325)
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3);
        }
        // The separator makes "ab", "c" and "a", "bc" differ.
        self.0 = (self.0 ^ 0xFF).wrapping_mul(0x0100_0000_01B3);
    }

    pub(super) fn number(&mut self, number: u64) {
        self.bytes(&number.to_be_bytes());
    }

    pub(super) const fn finish(&self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        mixed ^ (mixed >> 29)
    }

    pub(super) const fn folded(&self) -> u32 {
        (self.finish() >> 32) as u32 ^ self.finish() as u32
    }
}

/// The table bucket for a node name.
fn bucket(name: &NodeName) -> usize {
    let mut hash = Hash::new();
    hash.bytes(name.as_str().as_bytes());
    (hash.finish() % BUCKETS as u64) as usize
}

/// Table transfers in progress, and the last sync partner.
#[derive(Debug)]
pub(super) struct Tables {
    partner: Option<NodeName>,
    /// Whether this node has yet to complete its first sync.
    fresh: bool,
    sending: BTreeMap<NodeName, Sending>,
    /// Recipient of the last chunk. The next one by name is served next.
    served: Option<NodeName>,
    budget: Budget,
}

#[derive(Debug)]
struct Sending {
    parts: u32,
    /// Buckets to request in return, with the first message.
    requested: u32,
    want_broadcasts: bool,
    /// The last member whose update was sent.
    after: Option<NodeName>,
    members_done: bool,
    broadcasts: Vec<Broadcast>,
}

impl Tables {
    pub(super) const fn new() -> Self {
        Self {
            partner: None,
            fresh: true,
            sending: BTreeMap::new(),
            served: None,
            budget: Budget::full(),
        }
    }

    /// Pops the recipient of the next chunk. Round-robin order prevents starvation.
    fn next_receiver(&mut self) -> Option<(NodeName, Sending)> {
        let next = match &self.served {
            Some(served) => {
                let following = (Bound::Excluded(served), Bound::Unbounded);
                self.sending.range::<NodeName, _>(following).next()
            }
            None => None,
        };
        let (name, _) = next.or_else(|| self.sending.first_key_value())?;
        let entry = self.sending.remove_entry(&name.clone())?;
        self.served = Some(entry.0.clone());
        Some(entry)
    }

    pub(super) fn stop(&mut self, name: &NodeName) {
        self.sending.remove(name);
    }
}

impl Membership {
    pub(super) fn schedule_sync(&mut self, now: Instant) {
        let interval = scale::sync_interval(self.timing.sync_interval, self.peers.count());
        let at = now + self.random.jitter(interval);
        self.timers.set(Timer::Sync, at);
    }

    /// Schedules an early sync after a membership change.
    pub(super) fn expedite_sync(&mut self, now: Instant) {
        let sync_at = now + self.random.jitter(self.timing.greet_first);
        self.timers.set_if_earlier(Timer::Sync, sync_at);
    }

    /// Compares tables with the next member.
    pub(super) fn sync(&mut self, now: Instant, ready: &mut Ready) {
        self.schedule_sync(now);
        if self.has_mutation(Mutation::NoPushPull) {
            return;
        }
        if let Some(partner) = self.next_partner() {
            self.compare_with(now, &partner, ready);
            self.tables.partner = Some(partner);
        }
    }

    /// Syncs immediately with a new or returning member, so that a joining node or a healed
    /// partition need not wait for the next round.
    pub(super) fn sync_new_member(
        &mut self,
        now: Instant,
        name: &NodeName,
        was_dead: bool,
        ready: &mut Ready,
    ) {
        if self.tables.fresh || (was_dead && !self.has_mutation(Mutation::NoPushPull)) {
            self.compare_with(now, name, ready);
        }
    }

    fn compare_with(&mut self, now: Instant, partner: &NodeName, ready: &mut Ready) {
        self.metrics.syncs += 1;
        self.gossip.broadcasts.sweep(now);
        let body = Body::Digest {
            members: self.digests(),
            broadcasts: self.gossip.broadcasts.digest(),
        };
        self.send(now, partner, body, ready);
    }

    /// The next sync partner in name order, so that each is reached within a bounded time. The
    /// first is random, so that nodes that start together spread their load.
    fn next_partner(&mut self) -> Option<NodeName> {
        let eligible = |(_, peer): &(&NodeName, &super::Peer)| peer.partner().is_some();
        let mut partners = self.peers.iter().filter(eligible);
        let next = match &self.tables.partner {
            Some(last) => {
                let following = self.peers.after(last).find(eligible);
                following.or_else(|| partners.next())
            }
            None => {
                let count = partners.clone().count() as u64;
                partners.nth(self.random.below(count) as usize)
            }
        };
        next.map(|(name, _)| name.clone())
    }

    /// The digests of all members that are alive or suspect, this node included. Dead members are
    /// left out, because later members never knew them.
    fn digests(&self) -> [u32; BUCKETS] {
        let mut digests = [0; BUCKETS];
        let live = self.peers.iter();
        let live = live.filter_map(|(_, peer)| Some((peer.live_member()?, peer.metadata_version)));
        let me = (&self.me.member, Some(self.me.metadata().version));
        for (member, version) in live.chain(core::iter::once(me)) {
            let mut hash = Hash::new();
            hash.bytes(member.node.as_str().as_bytes());
            hash.number(u64::from(member.creation));
            hash.number(member.incarnation);
            hash.number(u64::from(member.status == Status::Suspect));
            hash.number(version.map_or(0, |version| version.wrapping_add(1)));
            digests[bucket(&member.node)] ^= hash.folded();
        }
        digests
    }

    /// Compares a member's digests with the local ones, and sends the buckets that differ.
    pub(super) fn handle_digest(
        &mut self,
        now: Instant,
        from: NodeName,
        members: &[u32; BUCKETS],
        broadcasts: u32,
        ready: &mut Ready,
    ) {
        self.gossip.broadcasts.sweep(now);
        let own = self.digests();
        let is_different = |at: &usize| own[*at] != members[*at];
        let parts = (0..BUCKETS)
            .filter(is_different)
            .fold(0, |parts, at| parts | 1 << at);
        // Under load, request nothing in return. Periodic syncs will fetch any missing entries.
        self.tables.budget.refill(now);
        let requested = match self.tables.budget.is_low() {
            true => 0,
            false => parts,
        };
        let want_broadcasts = broadcasts != self.gossip.broadcasts.digest();
        if parts == 0 && !want_broadcasts {
            self.metrics.syncs_equal += 1;
            self.tables.fresh = false;
            return;
        }
        self.send_table(
            now,
            from,
            parts,
            requested,
            want_broadcasts,
            want_broadcasts,
            ready,
        );
    }

    /// Replies to a table chunk whose updates were already applied.
    pub(super) fn handle_table(
        &mut self,
        now: Instant,
        from: NodeName,
        requested: u32,
        broadcasts: bool,
        ready: &mut Ready,
    ) {
        self.tables.fresh = false;
        if requested != 0 || broadcasts {
            self.send_table(now, from, requested, 0, broadcasts, false, ready);
        }
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "what is sent and what is wanted, of two kinds"
    )]
    fn send_table(
        &mut self,
        now: Instant,
        to: NodeName,
        parts: u32,
        requested: u32,
        broadcasts: bool,
        want_broadcasts: bool,
        ready: &mut Ready,
    ) {
        let full = self.tables.sending.len() >= MAX_TABLES;
        if full && !self.tables.sending.contains_key(&to) {
            return;
        }
        let broadcasts = match broadcasts {
            true => self.gossip.broadcasts.all(now),
            false => Vec::new(),
        };
        let sending = Sending {
            parts,
            requested,
            want_broadcasts,
            after: None,
            members_done: parts == 0,
            broadcasts,
        };
        self.tables.sending.insert(to, sending);
        self.send_tables(now, ready);
    }

    /// Sends the next table chunks, within the rate limit.
    pub(super) fn send_tables(&mut self, now: Instant, ready: &mut Ready) {
        self.tables.budget.refill(now);
        for _ in 0..PARTS_PER_STEP {
            if !self.tables.budget.has_capacity() {
                break;
            }
            let Some((to, mut sending)) = self.tables.next_receiver() else {
                return;
            };
            let message = self.next_part(&mut sending);
            self.tables.budget.spend(message.size());
            self.transmit(&to, &message, ready);
            if !(sending.members_done && sending.broadcasts.is_empty()) {
                self.tables.sending.insert(to, sending);
            }
        }
        if !self.tables.sending.is_empty() {
            self.timers
                .set(Timer::Tables, now + self.timing.gossip_interval);
        }
    }

    fn next_part(&self, sending: &mut Sending) -> Message {
        let mut message = self.me.message(Body::Table {
            requested: core::mem::take(&mut sending.requested),
            broadcasts: core::mem::take(&mut sending.want_broadcasts),
        });
        let mut budget = MAX_TABLE_BYTES - message.size();
        if !sending.members_done {
            sending.members_done = true;
            let me = core::iter::once((&self.me.member.node, None));
            let others = self.peers.iter().map(|(name, peer)| (name, Some(peer)));
            let after = sending.after.clone();
            // This node's own update goes first; `after` is always one of the others.
            let first = me.filter(|_| after.is_none());
            let others =
                others.filter(|(name, _)| after.as_ref().is_none_or(|after| *name > after));
            for (name, peer) in first.chain(others) {
                if sending.parts & 1 << bucket(name) == 0 {
                    continue;
                }
                let update = match peer {
                    None => Some(self.me.update()),
                    Some(peer) => self.table_update(peer),
                };
                let Some(update) = update else {
                    continue;
                };
                let size = update.size();
                if size > budget {
                    sending.members_done = false;
                    break;
                }
                budget -= size;
                message.updates.push(update);
                if peer.is_some() {
                    sending.after = Some(name.clone());
                }
            }
        }
        while let Some(broadcast) = sending.broadcasts.last() {
            let size = broadcast.size();
            if size > budget || message.broadcasts.len() >= usize::from(u8::MAX) {
                break;
            }
            budget -= size;
            message.broadcasts.extend(sending.broadcasts.pop());
        }
        message
    }

    /// A member's update for a table transfer, which always includes the metadata.
    fn table_update(&self, peer: &super::Peer) -> Option<Update> {
        let mut update = self.update_of(peer)?;
        update.metadata = peer.metadata();
        Some(update)
    }

    /// Handles an entry of `from`'s table. A death is downgraded to a suspicion (memberlist's
    /// rule), because the table may be stale, and a live member can still refute it.
    pub(super) fn handle_entry(
        &mut self,
        now: Instant,
        from: &NodeName,
        mut update: Update,
        ready: &mut Ready,
    ) {
        let live = self
            .peers
            .get(&update.node)
            .is_some_and(|peer| peer.live_member().is_some());
        if update.claim == Claim::Dead && update.node != self.me.member.node {
            if !live {
                return;
            }
            update.claim = Claim::Suspect {
                reporter: from.clone(),
            };
        }
        self.handle_update(now, update, ready);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the maximum-size messages sent between `from` and `until`, with an attempt every 10
    /// ms.
    fn messages(budget: &mut Budget, from: u64, until: u64) -> u64 {
        let mut sent = 0;
        for millis in (from..until).step_by(10) {
            budget.refill(Instant::from_millis(millis));
            while budget.has_capacity() {
                budget.spend(MAX_TABLE_BYTES);
                sent += 1;
            }
        }
        sent
    }

    #[test]
    fn sync_replies_are_rate_limited() {
        let size = MAX_TABLE_BYTES as u64;
        let mut budget = Budget::full();
        assert_eq!(messages(&mut budget, 0, 1), TABLE_BURST_BYTES / size);
        assert!(budget.is_low());
        let sent = messages(&mut budget, 10, 10_000) * size;
        assert!(
            sent <= TABLE_BYTES_PER_SECOND * 10,
            "{sent} bytes in ten seconds"
        );
        assert!(
            sent >= TABLE_BYTES_PER_SECOND * 9,
            "{sent} bytes in ten seconds"
        );
        // An idle minute refills only one burst.
        assert_eq!(
            messages(&mut budget, 70_000, 70_001),
            TABLE_BURST_BYTES / size
        );
    }

    #[test]
    fn sync_requests_are_served_in_order() {
        let sending = || Sending {
            parts: 0,
            requested: 0,
            want_broadcasts: false,
            after: None,
            members_done: true,
            broadcasts: Vec::new(),
        };
        let mut tables = Tables::new();
        for name in ["a@h", "b@h", "c@h"] {
            tables
                .sending
                .insert(NodeName::parse(name).unwrap(), sending());
        }
        let served: Vec<_> = (0..6)
            .map(|_| {
                let (name, sending) = tables.next_receiver().unwrap();
                tables.sending.insert(name.clone(), sending);
                name
            })
            .collect();
        let order: Vec<_> = served.iter().map(NodeName::as_str).collect();
        assert_eq!(order, ["a@h", "b@h", "c@h", "a@h", "b@h", "c@h"]);
    }
}
