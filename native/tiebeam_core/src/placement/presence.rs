//! Decides whether BEAM or Rust nodes run a dynamic supervisor that both have started. Neither can
//! start the other's children.

use crate::membership::Kind;

/// What the nodes of one kind have in a dynamic supervisor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Presence {
    /// Whether the store has children for this kind of node.
    pub has_children: bool,
    /// The number of partitions that such nodes hold.
    pub partitions: usize,
    /// Whether one of them is [eligible](super::View::eligible) for partitions.
    pub is_eligible: bool,
}

impl Presence {
    /// Creates a presence from its fields, in order.
    pub fn new(has_children: bool, partitions: usize, is_eligible: bool) -> Self {
        Self {
            has_children,
            partitions,
            is_eligible,
        }
    }

    /// Whether the nodes of `kind`, which have this presence, must leave all partitions to the
    /// other kind.
    ///
    /// Stored children decide first, so that they wait while their nodes restart. Otherwise the
    /// incumbent stays, and the BEAM wins a tie.
    pub fn yields_to(self, other: Self, kind: Kind) -> bool {
        let rank = |it: Self, is_beam| (it.has_children, it.partitions, it.is_eligible, is_beam);
        other != Self::default() && rank(other, kind == Kind::Rust) > rank(self, kind != Kind::Rust)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_outrank_partitions_and_eligibility() {
        let ascending = [
            Presence::default(),
            Presence::new(false, 0, true),
            Presence::new(false, 1, false),
            Presence::new(false, 255, true),
            Presence::new(true, 0, false),
            Presence::new(true, 1, false),
        ];
        for (i, beam) in ascending.into_iter().enumerate() {
            for (j, rust) in ascending.into_iter().enumerate() {
                assert_eq!(beam.yields_to(rust, Kind::Beam), i < j);
                assert_eq!(rust.yields_to(beam, Kind::Rust), i >= j && i > 0);
            }
        }
    }
}
