//! What a Rust replica needs to rebuild its state, which a failed command may have changed in part.
//!
//! Loading from the store would do as well. But a snapshot could then cover batches whose callers
//! still wait here, and their replies would be lost.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::effect::{Effect, Question};
use super::keys::{Commands, Digest};

#[derive(Debug)]
pub(super) struct History {
    /// The state when it was last loaded or encoded. `None` for the initial state.
    pub(super) base: Option<(Arc<[u8]>, Digest)>,
    /// The batches that were applied since, and their size.
    batches: Vec<Commands>,
    pub(super) bytes: usize,
}

impl History {
    pub(super) fn new(base: Option<(Arc<[u8]>, Digest)>) -> Self {
        Self {
            base,
            batches: Vec::new(),
            bytes: 0,
        }
    }

    pub(super) fn push(&mut self, commands: Commands) {
        self.bytes += commands.as_bytes().len();
        self.batches.push(commands);
    }

    /// The question that puts the host into the base state.
    pub(super) fn restore(&self) -> Question {
        match self.base.clone() {
            Some((state, digest)) => Question::Restore { state, digest },
            None => Question::Initialize,
        }
    }

    /// The effect at this index of those that rebuild the state.
    pub(super) fn step<C, Q, E>(&self, index: usize) -> Option<Effect<C, Q, E>> {
        Some(match index.checked_sub(1) {
            None => Effect::Ask(self.restore()),
            Some(batch) => Effect::Apply {
                batch: None,
                commands: self.batches.get(batch)?.clone(),
            },
        })
    }
}
