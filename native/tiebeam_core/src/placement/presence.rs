//! Decides which side runs a dynamic supervisor that two sides have started. BEAM and Rust nodes
//! cannot start each other's children, and eventual and strong nodes store them in different places.

/// A set of nodes that cannot share a dynamic supervisor with the opposite set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    /// BEAM nodes, against Rust nodes.
    Beam,
    /// Rust nodes, against BEAM nodes.
    Rust,
    /// Nodes with eventual consistency, against strong ones.
    Eventual,
    /// Nodes with strong consistency, against eventual ones.
    Strong,
}

/// What the nodes of one [`Side`] have in a dynamic supervisor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Presence {
    /// Whether they have stored children.
    pub has_children: bool,
    /// The number of partitions that they hold.
    pub partitions: usize,
    /// Whether one of them is [eligible](super::View::eligible) for partitions.
    pub is_eligible: bool,
}

impl Presence {
    /// Stored children decide first, so that they wait while their nodes restart. Otherwise the
    /// incumbent stays.
    fn rank(self) -> (bool, usize, bool) {
        (self.has_children, self.partitions, self.is_eligible)
    }
}

impl Side {
    /// Whether this side must leave all partitions to the other.
    ///
    /// BEAM nodes and eventual nodes win a tie. A side that holds partitions never yields to another
    /// consistency, so no running child is stopped for that.
    pub fn yields(self, own: Presence, other: Presence) -> bool {
        match self {
            Self::Beam => own.rank() < other.rank(),
            Self::Rust => own.rank() <= other.rank() && other != Presence::default(),
            Self::Eventual => own.rank() < other.rank() && own.partitions == 0,
            Self::Strong => own.rank() <= other.rank() && own.partitions == 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn children_outrank_partitions_and_eligibility() {
        let presence = |has_children, partitions, is_eligible| Presence {
            has_children,
            partitions,
            is_eligible,
        };
        let ascending = [
            Presence::default(),
            presence(false, 0, true),
            presence(false, 1, false),
            presence(false, 255, true),
            presence(true, 0, false),
            presence(true, 1, false),
        ];
        for (i, own) in ascending.into_iter().enumerate() {
            for (j, other) in ascending.into_iter().enumerate() {
                let is_idle = own.partitions == 0;
                assert_eq!(Side::Beam.yields(own, other), i < j);
                assert_eq!(Side::Rust.yields(own, other), i <= j && j > 0);
                assert_eq!(Side::Eventual.yields(own, other), i < j && is_idle);
                assert_eq!(Side::Strong.yields(own, other), i <= j && is_idle);
            }
        }
    }
}
