//! Links between members: loss, duplication, delay, partitions, stalls, and messages from a newer
//! version.

use tiebeam_core::raft::{MemberId, RequestId};

use super::machine::machine_of;
use super::{Event, MS, World};
use crate::raft::Violation;
use crate::raft::engine::Engine;

/// A stalled link: its buffer is full, or it is carrying a multi-megabyte message.
#[derive(Debug)]
pub(super) struct Busy {
    pub(super) until: u64,
    /// Whether messages are queued rather than dropped.
    pub(super) holds: bool,
}

impl<E: Engine> World<E> {
    pub(super) fn send(&mut self, from: usize, to: MemberId, bytes: Vec<u8>) {
        self.counters.sent += 1;
        self.counters.bytes += bytes.len() as u64;
        let link = (from, machine_of(to));
        if self.cut.contains(&link) || self.chance(self.plan.loss) {
            return;
        }
        let mut free = self.now;
        if let Some(busy) = self.busy.get(&link)
            && self.now < busy.until
        {
            self.counters.held += 1;
            if !busy.holds {
                return;
            }
            free = busy.until;
        }
        let copies = 1 + u64::from(self.chance(self.plan.duplicate_rate));
        for _ in 0..copies {
            let mut delay = self.random_between(self.plan.delay);
            if self.chance(self.plan.delay_rate) {
                delay += self.random.below(1000 * MS);
            }
            // Queued messages arrive together, in order, when the link recovers.
            if free > self.now {
                delay = free - self.now;
            }
            self.after(
                delay,
                Event::Deliver {
                    to,
                    bytes: bytes.clone(),
                },
            );
        }
    }

    /// Stalls one or all of a member's outgoing links.
    pub(super) fn make_busy(&mut self, member: usize) {
        let count = self.machines.len();
        let (until, holds) = (
            self.now + self.random_between((50 * MS, 2000 * MS)),
            self.chance(500),
        );
        let (one, all) = (self.random.below(count as u64) as usize, self.chance(300));
        for other in (0..count).filter(|&other| other != member && (all || other == one)) {
            self.busy.insert((member, other), Busy { until, holds });
        }
    }

    /// Delivers `bytes` as a newer version would send them. The engine must reject them without
    /// changing state.
    pub(super) fn deliver_newer_version(&mut self, member: usize, bytes: &[u8]) {
        let variant = self.random.bits();
        let Some(modified) = E::as_newer_version(bytes, variant) else {
            return;
        };
        let mut refused = true;
        self.dispatch(member, |engine, now| {
            let before = engine.status();
            refused = engine.receive(now, &modified).is_err() && engine.status() == before;
        });
        self.counters.newer_version += 1;
        if !refused {
            self.record_violation(Err(Violation {
                property: "unknown messages are rejected",
                seen: format!("member {member} accepts {modified:?}"),
            }));
        }
    }

    /// Proposes a command from a newer version. It is replicated normally and applied as a no-op.
    pub(super) fn propose_newer_version(&mut self, leader: usize) {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.dispatch(leader, |engine, now| {
            // A non-leader rejects the proposal, which is harmless.
            let _refused = engine.propose(now, request, vec![u8::MAX; 9]);
        });
    }
}
