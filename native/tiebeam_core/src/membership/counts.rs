//! Member counts, and whether this node sees a majority of the members.

use super::member::Status;

/// Peer counts by status, and the size of the last stable view.
///
/// A view is stable if it has no suspects and contains a majority of the previous stable view. A
/// partitioned node therefore keeps comparing itself with the full cluster, even after declaring
/// the others dead.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MemberCounts {
    pub(super) alive: u32,
    suspect: u32,
    /// The number of members in the last stable view, this node included.
    stable: u32,
}

impl MemberCounts {
    pub(super) const SINGLE_NODE: Self = Self {
        alive: 0,
        suspect: 0,
        stable: 1,
    };

    /// The number of members that are alive or suspect, this node included.
    pub(super) const fn count(&self) -> u32 {
        1 + self.alive + self.suspect
    }

    /// Whether `members`, which includes this node, is a majority of the last stable view.
    pub(super) const fn is_majority(&self, members: u32) -> bool {
        members as u64 * 2 > self.stable as u64
    }

    /// Whether this node sees no majority of the last stable view.
    pub(super) const fn minority(&self) -> bool {
        !self.is_majority(1 + self.alive)
    }

    /// Records a member's status change.
    pub(super) fn change(&mut self, before: Status, after: Status) {
        match before {
            Status::Alive => self.alive -= 1,
            Status::Suspect => self.suspect -= 1,
            Status::Dead | Status::Left => {}
        }
        match after {
            Status::Alive => self.alive += 1,
            Status::Suspect => self.suspect += 1,
            Status::Left => self.stable -= 1,
            Status::Dead => {}
        }
        if self.suspect == 0 && !self.minority() {
            self.stable = self.count();
        }
        self.stable = self.stable.max(self.count());
    }

    /// Removes a forgotten dead member from the last stable view, because it will not return.
    pub(super) fn forget_dead(&mut self) {
        if self.stable > self.count() {
            self.stable -= 1;
        }
    }

    /// Panics unless the peer counts match.
    #[cfg(any(test, debug_assertions))]
    pub(super) fn check(&self, alive: u32, suspect: u32) {
        assert_eq!((alive, suspect), (self.alive, self.suspect), "miscounted");
        assert!(self.stable >= self.count());
    }
}
