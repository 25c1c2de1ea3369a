//! Selects the voters among the nodes that could vote, by their zones and hosts.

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
    pub(super) seniority: Seniority,
}

/// Among equally placed nodes, the first is preferred, which avoids needless changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Seniority {
    Leader,
    Voter,
    Learner,
}

/// Selects as many voters as `count` allows: from each zone in turn, and within a zone from
/// different hosts. It stops earlier if further voters would let one zone take the quorum with it.
pub(super) fn select(
    mut candidates: Vec<Candidate<'_>>,
    count: RangeInclusive<usize>,
) -> BTreeSet<MemberId> {
    let zones: BTreeSet<_> = candidates.iter().map(|candidate| candidate.zone).collect();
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
        let best = candidates.iter().enumerate().min_by_key(|&(_, candidate)| {
            (
                in_zone(candidate.zone),
                candidate.seniority,
                on_host(&candidate.node),
                &candidate.node,
            )
        });
        let Some((at, best)) = best else {
            break;
        };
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
    /// Returns the letters of the selected nodes, with a dot for each other.
    fn selected(zones: &str, voters: usize, count: RangeInclusive<usize>) -> String {
        let candidate = |at: usize| Candidate {
            member: MemberId(at as u64),
            node: NodeName::parse(&format!("n{at}@h{at}")).unwrap(),
            zone: Some(&zones[at..=at]),
            seniority: if at < voters {
                Seniority::Voter
            } else {
                Seniority::Learner
            },
        };
        let members = select((0..zones.len()).map(candidate).collect(), count);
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
