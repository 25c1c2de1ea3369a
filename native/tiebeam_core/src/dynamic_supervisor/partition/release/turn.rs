//! Paces the moves of a node as a whole.
//!
//! A node that stops releases all its partitions at once. If each drained its children right away,
//! all of them would stop serving calls until the next owners had started the last one. A partition
//! that waits for its turn gives up its claim as usual, while its children run on, reserved.

use super::{Effect, Partition, ReleaseTimer, Timer};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// The release needs no turn, or has had it.
    None,
    Awaited,
    Held,
}

impl Partition {
    pub(super) fn request_turn(&mut self) {
        let needs_turn = self.settings.takes_turns && !self.children.is_empty();
        if let Some(release) = &mut self.release
            && release.is_paced
            && needs_turn
        {
            release.turn = Turn::Awaited;
            self.effects.push(Effect::RequestTurn(self.children.len()));
            self.limit_turn();
        }
    }

    /// The wait ends before a stop would give up.
    pub(super) fn limit_turn(&mut self) {
        if self.awaits_turn() {
            let limit = self.random.jitter(self.patience().times(2));
            let limit = limit.minus(limit.divided(10));
            self.timers
                .set_if_earlier(Timer::Release(ReleaseTimer::Turn), self.now + limit);
        }
    }

    pub(super) fn awaits_turn(&self) -> bool {
        let release = self.release.as_ref();
        release.is_some_and(|release| release.turn == Turn::Awaited)
    }

    pub(in super::super) fn on_turn(&mut self) {
        if let Some(release) = &mut self.release
            && release.turn == Turn::Awaited
        {
            release.turn = Turn::Held;
            self.timers.cancel(&Timer::Release(ReleaseTimer::Turn));
            self.record_handoff();
        }
    }

    pub(super) fn end_turn_if_done(&mut self) {
        if let Some(release) = &mut self.release
            && release.turn == Turn::Held
            && release.window.is_idle()
        {
            release.turn = Turn::None;
            self.effects.push(Effect::EndTurn);
        }
    }
}
