//! Indirect probes on behalf of other members (SWIM, section 3.1).

use super::{Membership, Timer};
use crate::identity::NodeName;
use crate::membership::message::Body;
use crate::membership::mutation::Mutation;
use crate::ready::Ready;
use crate::time::{Duration, Instant};

/// Maximum number of concurrent indirect probes. Further requests are dropped without a nack; the
/// requester has other helpers.
pub(super) const MAX_RELAYS: usize = 256;

/// Percentage of the probe timeout after which a helper sends a nack (Lifeguard, section 3.1).
const NACK_AT: u64 = 80;

/// A probe on behalf of another member.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) requester: NodeName,
    pub(super) number: u64,
    pub(super) target: NodeName,
    pub(super) nacked: bool,
}

impl Membership {
    /// Probes `node` on behalf of another member.
    pub(super) fn probe_for(
        &mut self,
        now: Instant,
        requester: NodeName,
        number: u64,
        node: NodeName,
        ready: &mut Ready,
    ) {
        if node == self.me.member.node {
            return self.send(now, &requester, self.me.ack(number), ready);
        }
        // Untrusted input must not make this node dial a non-member.
        if self.peers.member(&node).is_none() || self.probes.relays.len() >= MAX_RELAYS {
            return;
        }
        let own = self.probes.next_number();
        let relay = Relay {
            requester,
            number,
            target: node.clone(),
            nacked: false,
        };
        self.probes.relays.insert(own, relay);
        self.send_probe(now, &node, own, ready);
        let micros = self
            .timing
            .probe_timeout
            .as_micros()
            .saturating_mul(NACK_AT)
            / 100;
        self.timers
            .set(Timer::Nack(own), now + Duration::from_micros(micros));
    }

    /// Sends a nack to the requester. A late ack is still forwarded for a while.
    pub(super) fn nack(&mut self, now: Instant, number: u64, ready: &mut Ready) {
        let Some(relay) = self.probes.relays.get_mut(&number) else {
            return;
        };
        if relay.nacked {
            self.probes.relays.remove(&number);
            return;
        }
        relay.nacked = true;
        let (requester, body) = (
            relay.requester.clone(),
            Body::Nack {
                number: relay.number,
            },
        );
        self.timers.set(
            Timer::Nack(number),
            now + self.timing.probe_interval.times(8),
        );
        if !self.has_mutation(Mutation::NoNack) {
            self.send(now, &requester, body, ready);
        }
    }
}
