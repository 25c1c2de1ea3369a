//! Finds out whether a command would shrink an oversized state.
//!
//! Copying the state takes much longer than measuring it. So one copy serves for all commands that
//! do not shrink it, although they add up there. Only the others are repeated on a fresh copy.

use super::{StateMachine, state};

/// A copy of the current state, which earlier trials may have changed.
pub(super) struct Scratch<M> {
    state: M,
    /// The size of the original, and that of the copy.
    original_size: usize,
    size: usize,
}

impl<M: StateMachine> Scratch<M> {
    fn new(original: &M) -> Option<Self> {
        let bytes = state::encode_plain(original)?;
        Some(Self {
            state: state::decode(&bytes).ok()?,
            original_size: bytes.len(),
            size: bytes.len(),
        })
    }

    /// Returns the size that the original would have after the same change. Leaves the copy in
    /// `slot`, unless it has shrunk or doubled.
    fn apply(mut self, command: &[u8], slot: &mut Option<Self>) -> Option<usize> {
        state::apply(&mut self.state, state::decode(command).ok()?).ok()?;
        let (before, after) = (self.size, state::encode_plain(&self.state)?.len());
        let size = (self.original_size + after).saturating_sub(before);
        self.size = after;
        *slot = (before..2 * self.original_size)
            .contains(&after)
            .then_some(self);
        Some(size)
    }
}

/// Estimates the size of the state after a command, or returns `None` if that fails. The caller
/// must clear `scratch` when the state changes.
pub(super) fn size_after<M: StateMachine>(
    state: &M,
    scratch: &mut Option<Scratch<M>>,
    command: &[u8],
) -> Option<usize> {
    state::check::<M>(command).ok()?;
    if let Some(copy) = scratch.take() {
        let size = copy.apply(command, scratch);
        if scratch.is_some() {
            return size;
        }
    }
    Scratch::new(state)?.apply(command, scratch)
}
