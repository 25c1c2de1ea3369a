//! Group members, as a multiset of pids.

use std::collections::HashMap;

use tiebeam_wire::Pid;

/// Members with multiplicity. Adding and removing take constant time, however large the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Members {
    times: HashMap<Pid, usize>,
    len: usize,
}

impl Members {
    pub(super) fn add(&mut self, pid: Pid) {
        *self.times.entry(pid).or_default() += 1;
        self.len += 1;
    }

    /// Removes one occurrence. Returns whether there was one.
    pub(super) fn remove(&mut self, pid: &Pid) -> bool {
        let Some(times) = self.times.get_mut(pid) else {
            return false;
        };
        *times -= 1;
        if *times == 0 {
            self.times.remove(pid);
        }
        self.len -= 1;
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns every occurrence, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Pid> {
        self.times
            .iter()
            .flat_map(|(pid, times)| std::iter::repeat_n(pid, *times))
    }

    /// Returns the occurrences that `other` does not have.
    pub(super) fn difference(&self, other: &Self) -> Vec<Pid> {
        let mut extra = Vec::new();
        for (pid, times) in &self.times {
            let others = other.times.get(pid).copied().unwrap_or_default();
            extra.extend(std::iter::repeat_n(pid, times.saturating_sub(others)).cloned());
        }
        extra
    }
}

impl FromIterator<Pid> for Members {
    fn from_iter<I: IntoIterator<Item = Pid>>(pids: I) -> Self {
        let mut members = Self::default();
        for pid in pids {
            members.add(pid);
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_wire::Atom;

    use super::*;

    fn pid(id: u32) -> Pid {
        Pid {
            node: Atom::of("a@h"),
            id,
            serial: 0,
            creation: 1,
        }
    }

    #[test]
    fn each_join_needs_one_leave() {
        let mut members: Members = [pid(1), pid(2), pid(1)].into_iter().collect();
        assert!(members.remove(&pid(1)));
        assert_eq!(members.iter().count(), 2);
        assert!(members.remove(&pid(1)));
        assert!(!members.remove(&pid(1)));
        assert!(members.remove(&pid(2)));
        assert!(members.is_empty());
    }

    #[test]
    fn difference_counts_occurrences() {
        let duplicate: Members = [pid(1), pid(1), pid(2)].into_iter().collect();
        let once: Members = [pid(1), pid(3)].into_iter().collect();
        let mut extra = duplicate.difference(&once);
        extra.sort();
        assert_eq!(extra, [pid(1), pid(2)]);
        assert_eq!(once.difference(&duplicate), [pid(3)]);
    }
}
