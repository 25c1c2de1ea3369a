//! Decides by which partition count a ring's keys are hashed.

use alloc::vec::Vec;

use super::MAX_SLOTS;

/// The partition counts that a ring's participants have published. `P` identifies a participant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionCounts<P> {
    largest: u32,
    /// Empty if all counts are equal.
    differing: Vec<(P, u32)>,
}

impl<P: PartialEq> PartitionCounts<P> {
    /// Ignores counts outside 1 to [`MAX_SLOTS`], and returns `None` if that leaves none.
    pub fn new(published: impl IntoIterator<Item = (P, u32)>) -> Option<Self> {
        let mut counts = Vec::from_iter(published);
        counts.retain(|(_, count)| (1..=MAX_SLOTS as u32).contains(count));
        let largest = counts.iter().map(|(_, count)| *count).max()?;
        let are_equal = counts.iter().all(|(_, count)| *count == largest);
        let differing = if are_equal { Vec::new() } else { counts };
        Some(Self { largest, differing })
    }

    /// Returns the count by which all callers hash keys, whatever their own.
    ///
    /// A node that joins with another count gets no partitions, so it must not decide. While the
    /// counts differ, that of the lowest partition's owner applies, or without owners the largest.
    /// Only then is `owner` called, for partitions in ascending order.
    pub fn routing_count(&self, mut owner: impl FnMut(u32) -> Option<P>) -> u32 {
        if self.differing.is_empty() {
            return self.largest;
        }
        let lowest = (0..self.largest).find_map(|partition| self.count_of(&owner(partition)?));
        lowest.unwrap_or(self.largest)
    }

    fn count_of(&self, participant: &P) -> Option<u32> {
        let (_, count) = self.differing.iter().find(|(it, _)| it == participant)?;
        Some(*count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_counts_need_no_owner() {
        let counts = PartitionCounts::new([('a', 8), ('b', 8), ('c', 0), ('d', 4097)]).unwrap();
        assert_eq!(counts.routing_count(|_| panic!("asked for an owner")), 8);
        assert_eq!(PartitionCounts::new([('a', 0)]), None);
    }

    #[test]
    fn lowest_owner_that_participates_decides() {
        let counts = PartitionCounts::new([('a', 2), ('b', 8), ('c', 4)]).unwrap();
        // The owners by partition. `x` is no participant.
        for (owners, count) in [
            ("aa", 2),
            ("cbbbbbbb", 4),
            ("-xca", 4),
            ("-------a", 2),
            ("--------a", 8),
            ("", 8),
        ] {
            let owner = |partition| owners.chars().nth(partition as usize);
            let routed = counts.routing_count(|partition| owner(partition).filter(|it| *it != '-'));
            assert_eq!(routed, count, "{owners}");
        }
    }
}
