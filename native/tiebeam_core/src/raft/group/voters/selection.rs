//! Selects the voters among the nodes that could vote, by their disks and their zones.
//!
//! A voter without a disk cannot return from a crash, and the nodes of one application tend to
//! crash together. So wherever there are durable voters, they should be a quorum by themselves.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use crate::identity::NodeName;
use crate::raft::engine::entry::MemberId;

/// Minimum number of zones with which a quorum can survive the loss of any one.
const MIN_ZONES: usize = 3;

/// A voter, or a learner that could become one.
#[derive(Debug)]
pub(super) struct Candidate<'a> {
    pub(super) member: MemberId,
    pub(super) node: NodeName,
    /// Nodes without a zone count as one zone.
    pub(super) zone: Option<&'a str>,
    pub(super) storage: Storage,
    pub(super) seniority: Seniority,
}

/// Whether a member has a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Durable,
    Diskless,
    /// The node has not announced itself, or an operator has promoted it. It neither gains nor loses
    /// a vote because of disks.
    Unknown,
}

/// Among equally placed nodes, the first is preferred, which avoids needless changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Seniority {
    Leader,
    Voter,
    Learner,
}

impl Candidate<'_> {
    fn ranks_as_diskless(&self) -> bool {
        match self.storage {
            Storage::Durable => false,
            Storage::Diskless => true,
            Storage::Unknown => self.seniority == Seniority::Learner,
        }
    }
}

fn with_storage(candidates: &[Candidate<'_>], storage: Storage) -> usize {
    let has_storage = |candidate: &&Candidate<'_>| candidate.storage == storage;
    candidates.iter().filter(has_storage).count()
}

/// Selects as many voters as `count` allows: durable ones first, from each zone in turn, and within
/// a zone from different hosts. It stops earlier if further voters would let one zone, or the
/// diskless voters, take the quorum with them. With a witness, either voter of a pair is a quorum.
pub(super) fn select(
    mut candidates: Vec<Candidate<'_>>,
    count: RangeInclusive<usize>,
    has_witness: bool,
) -> BTreeSet<MemberId> {
    let zones: BTreeSet<_> = candidates.iter().map(|candidate| candidate.zone).collect();
    let has_durable = with_storage(&candidates, Storage::Durable) > 0;
    let limits_diskless = has_durable && with_storage(&candidates, Storage::Unknown) == 0;
    let mut selected: Vec<Candidate<'_>> = Vec::new();
    let (mut largest_zone, mut resilient) = (0, None);
    while selected.len() < *count.end() {
        let in_zone = |zone| selected.iter().filter(|other| other.zone == zone).count();
        let on_host = |node: &NodeName| {
            selected
                .iter()
                .filter(|other| other.node.host() == node.host())
                .count()
        };
        let is_minority_full = limits_diskless
            && with_storage(&selected, Storage::Diskless) + 1
                >= with_storage(&selected, Storage::Durable);
        let exceeds_minority =
            |candidate: &Candidate<'_>| is_minority_full && candidate.storage == Storage::Diskless;
        let best = candidates.iter().enumerate().min_by_key(|&(_, candidate)| {
            let lacks_disk = has_durable && candidate.ranks_as_diskless();
            (
                exceeds_minority(candidate),
                // A zone outweighs a disk only if the quorum can survive the loss of any zone.
                lacks_disk && zones.len() < MIN_ZONES,
                in_zone(candidate.zone),
                lacks_disk,
                candidate.seniority,
                on_host(&candidate.node),
                &candidate.node,
            )
        });
        let Some((at, best)) = best else {
            break;
        };
        let is_required = match selected.len() {
            1 if has_witness => true,
            // A pair is weaker than a sole voter, so it is no step towards a larger count.
            1 if candidates.len() == 1 && best.seniority == Seniority::Learner => {
                *count.start() == 2
            }
            voters => voters < *count.start(),
        };
        if exceeds_minority(best) && !is_required {
            break;
        }
        largest_zone = largest_zone.max(in_zone(best.zone) + 1);
        selected.push(candidates.swap_remove(at));
        if 2 * largest_zone < selected.len() && count.contains(&selected.len()) {
            resilient = Some(selected.len());
        }
    }
    if let Some(resilient) = resilient.filter(|_| zones.len() >= MIN_ZONES) {
        selected.truncate(resilient);
    }
    selected.iter().map(|candidate| candidate.member).collect()
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::String;

    use super::*;

    /// Selects among nodes in these zones, one letter each, of which the first `voters` vote.
    /// A capital has a disk, and `?` has unknown storage in zone `a`. Returns the letters of
    /// the selected nodes, with a dot for each other.
    fn selected(zones: &str, voters: usize, count: RangeInclusive<usize>) -> String {
        let names = zones.to_lowercase().replace('?', "a");
        let candidate = |at: usize| Candidate {
            member: MemberId(at as u64),
            node: NodeName::parse(&format!("n{at}@h{at}")).unwrap(),
            zone: Some(&names[at..=at]),
            storage: match zones.as_bytes()[at] {
                b'?' => Storage::Unknown,
                b'A'..=b'Z' => Storage::Durable,
                _ => Storage::Diskless,
            },
            seniority: if at < voters {
                Seniority::Voter
            } else {
                Seniority::Learner
            },
        };
        let members = select((0..zones.len()).map(candidate).collect(), count, false);
        let zone = |(at, zone)| {
            if members.contains(&MemberId(at as u64)) {
                zone
            } else {
                '.'
            }
        };
        zones.chars().enumerate().map(zone).collect()
    }

    #[test]
    fn voters_spread_over_zones() {
        assert_eq!(selected("aabbc", 3, 3..=3), "a.b.c");
        assert_eq!(selected("aaab", 3, 1..=3), "aa.b");
        assert_eq!(selected("aaabbc", 0, 1..=5), "aa.bbc");
    }

    #[test]
    fn durable_nodes_are_preferred() {
        assert_eq!(selected("aaAAA", 3, 1..=3), "..AAA");
        assert_eq!(selected("bAAA", 3, 3..=3), ".AAA");
        assert_eq!(selected("abcABC", 3, 1..=3), "...ABC");
    }

    #[test]
    fn diskless_voters_stay_a_minority() {
        assert_eq!(selected("Aa", 1, 1..=3), "A.");
        assert_eq!(selected("bcA", 2, 1..=3), "..A");
        assert_eq!(selected("AAaaa", 0, 1..=5), "AAa..");
    }

    #[test]
    fn diskless_nodes_complete_the_count_or_the_zones() {
        assert_eq!(selected("Aaa", 1, 3..=3), "Aaa");
        assert_eq!(selected("Aa", 1, 2..=2), "Aa");
        assert_eq!(selected("Aa", 1, 3..=3), "A.");
        assert_eq!(selected("AABc", 3, 1..=3), "A.Bc");
    }

    #[test]
    fn unknown_storage_neither_gains_nor_loses_by_disks() {
        assert_eq!(selected("???A", 3, 1..=3), "???.");
        assert_eq!(selected("AAa?", 3, 1..=3), "AAa.");
        assert_eq!(selected("A?", 1, 1..=3), "A?");
        assert_eq!(selected("?a", 1, 1..=3), "?a");
    }

    #[test]
    fn balanced_voters_are_kept() {
        assert_eq!(selected("cbaabc", 3, 1..=3), "cba...");
    }

    #[test]
    fn range_stops_growing_where_one_zone_would_hold_the_quorum() {
        assert_eq!(selected("aabc", 0, 1..=5), "a.bc");
        assert_eq!(selected("aaabc", 5, 1..=5), "a..bc");
        assert_eq!(selected("aaabc", 0, 5..=5), "aaabc");
        assert_eq!(selected("aabb", 0, 1..=5), "aabb");
    }
}
