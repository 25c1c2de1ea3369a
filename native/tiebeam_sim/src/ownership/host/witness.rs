//! The driver's calls to the witness.

use tiebeam_core::Duration;
use tiebeam_core::raft::group::{WitnessCall, WitnessReply};

use super::{Message, Pid};
use crate::ownership::World;
use crate::platform::witness::Mode;

impl World {
    pub(crate) fn call_witness(&mut self, node: usize, call: Box<WitnessCall>) {
        let Some(server) = self.nodes[node].server else {
            return;
        };
        let failure = Message::WitnessReply(call.id, WitnessReply::Failed("timeout".into()));
        let delay = match self.witness.mode {
            Mode::Absent => return self.send(server, failure),
            Mode::Late if call.swap.is_some() => {
                self.send(server, failure);
                self.random_between(0, 10_000)
            }
            _ => self.witness_latency(),
        };
        self.send_after(delay, server, Message::WitnessCall(call));
    }

    /// Executes a call, whether or not its server still runs.
    pub(crate) fn serve_witness_call(&mut self, server: Pid, call: WitnessCall) {
        let stored = &mut self.witness.record;
        let reply = match (call.swap, &*stored) {
            (None, None) => WitnessReply::Empty,
            (None, Some((record, at))) => WitnessReply::Found(record.clone(), self.now.since(*at)),
            (Some(swap), old) if swap.expected.as_ref() == old.as_ref().map(|(old, _)| old) => {
                *stored = Some((swap.record, self.now));
                WitnessReply::Swapped
            }
            (Some(_), _) => WitnessReply::Conflict,
        };
        let delay = self.witness_latency();
        self.send_after(delay, server, Message::WitnessReply(call.id, reply));
    }

    fn witness_latency(&mut self) -> Duration {
        let is_slow = self.witness.mode == Mode::Slow;
        self.random_between(0, if is_slow { 3_000 } else { 10 })
    }
}
