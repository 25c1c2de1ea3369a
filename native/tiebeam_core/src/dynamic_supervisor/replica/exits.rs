//! The exits that ended the earlier lives of an id.
//!
//! An exit ends the copies of its generation that are no older than the one that exited. A new
//! start overwrites the tombstone, so its entry carries the exit on.

use alloc::vec::Vec;

/// Maximum number of exits in an entry, so that an id can be reused forever.
const MAX_EXITS: usize = 8;

/// A process that began this soon after its child's request is unlikely to have an older copy,
/// because a failover takes longer. In milliseconds.
const FIRST_START: u64 = 500;

/// The generation and the [origin](super::Entry::origin) of a copy that has exited by itself.
type Exit = (u64, u64);

/// Whether an exit has ended this copy. One without an origin has not started yet.
pub(super) fn have_ended(exits: &[Exit], generation: u64, origin: Option<u64>) -> bool {
    exits.iter().any(|&(last_generation, oldest)| {
        generation <= last_generation && origin.is_none_or(|origin| origin >= oldest)
    })
}

/// Appends an exit. Beyond the limit, one is folded into its predecessor: whatever had ended stays
/// ended, but an older copy of that one life is no longer spared.
pub(super) fn push(exits: &mut Vec<Exit>, exit: Exit) {
    while exits.len() >= MAX_EXITS {
        let was_first =
            |&(generation, origin): &Exit| origin.saturating_sub(generation) < FIRST_START;
        let predecessor = exits[1..].iter().position(was_first).unwrap_or(0);
        let (generation, origin) = exits.remove(predecessor + 1);
        exits[predecessor] = (generation, origin.min(exits[predecessor].1));
    }
    exits.push(exit);
}

/// Combines two lists of exits.
pub(super) fn union(ours: &[Exit], mut theirs: Vec<Exit>) -> Vec<Exit> {
    theirs.extend(ours);
    theirs.sort_unstable();
    let mut exits = Vec::new();
    for exit in theirs {
        push(&mut exits, exit);
    }
    exits
}
