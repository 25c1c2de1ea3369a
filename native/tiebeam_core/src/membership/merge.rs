//! Precedence of membership updates. The result is independent of arrival order.
//!
//! The higher incarnation wins (SWIM, section 4.2), regardless of creation. Creations are
//! unordered: a restarted node learns the incarnation recorded for its name, and supersedes it.
//! Within an incarnation, left overrides dead, which overrides suspect, which overrides alive. A
//! death at an older incarnation is therefore ignored, and a member can refute its death like a
//! suspicion. This is memberlist's rule; the paper's "confirm overrides all" lets one stale message
//! kill a member.
//!
//! An update about a Tiebeam node overrides one that lists it as plain, because only the node
//! itself can show that it runs Tiebeam.

use core::cmp::Ordering;

use super::member::{Kind, Member, Status};
use crate::membership::message::Update;
use crate::membership::mutation::Mutation;

/// An update's precedence, compared lexicographically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Precedence {
    runs_core: bool,
    incarnation: u64,
    severity: u8,
    /// Deterministic tie-breaker.
    creation: u32,
}

const fn severity(status: Status) -> u8 {
    match status {
        Status::Alive => 0,
        Status::Suspect => 1,
        Status::Dead => 2,
        Status::Left => 3,
    }
}

impl Precedence {
    pub(super) fn from_member(member: &Member) -> Self {
        Self {
            runs_core: member.kind != Kind::Plain,
            incarnation: member.incarnation,
            severity: severity(member.status),
            creation: member.creation,
        }
    }

    pub(super) fn from_update(update: &Update) -> Self {
        Self {
            runs_core: update.kind != Kind::Plain,
            incarnation: update.incarnation,
            severity: severity(update.claim.status()),
            creation: update.creation,
        }
    }
}

/// Compares `update` with the current state. A greater update wins, and an equal one is a repeat.
pub(super) fn compare(update: &Update, held: &Member, mutation: Option<Mutation>) -> Ordering {
    let is_death = update.claim.status() == Status::Dead;
    if mutation == Some(Mutation::StaleDeadWins) && is_death && held.status < Status::Dead {
        return Ordering::Greater;
    }
    let is_revival = held.status == Status::Dead && update.claim.status() < Status::Dead;
    if mutation == Some(Mutation::DeadCannotRefute)
        && is_revival
        && update.creation == held.creation
    {
        return Ordering::Less;
    }
    Precedence::from_update(update).cmp(&Precedence::from_member(held))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeName;
    use crate::membership::message::Claim;
    use crate::random::Random;
    use alloc::sync::Arc;
    use alloc::vec::Vec;

    fn update(creation: u32, incarnation: u64, claim: Claim) -> Update {
        Update {
            node: NodeName::parse("x@h").unwrap(),
            creation,
            incarnation,
            kind: Kind::Rust,
            claim,
            metadata: None,
        }
    }

    fn member(update: &Update) -> Member {
        Member {
            node: update.node.clone(),
            creation: update.creation,
            incarnation: update.incarnation,
            kind: update.kind,
            status: update.claim.status(),
            metadata: Arc::from(&[][..]),
            round_trip: None,
        }
    }

    fn suspect() -> Claim {
        Claim::Suspect {
            reporter: NodeName::parse("a@h").unwrap(),
        }
    }

    /// SWIM, section 4.2, with memberlist's rule for dead members. Each update beats those before
    /// it.
    #[test]
    fn updates_follow_precedence_order() {
        let order = [
            Update {
                kind: Kind::Plain,
                ..update(0, 9, Claim::Dead)
            },
            update(1, 1, Claim::Alive),
            update(2, 1, Claim::Alive),
            update(1, 1, suspect()),
            update(1, 1, Claim::Dead),
            update(1, 1, Claim::Left),
            update(1, 2, Claim::Alive),
            update(1, u64::MAX, Claim::Alive),
        ];
        for (at, first) in order.iter().enumerate() {
            for (other, second) in order.iter().enumerate() {
                assert_eq!(
                    compare(second, &member(first), None),
                    other.cmp(&at),
                    "{second:?} after {first:?}"
                );
            }
        }
    }

    #[test]
    fn merge_is_order_independent() {
        let seed = 0x51C;
        let mut random = Random::from_seed(seed);
        for round in 0..2000 {
            let mut updates: Vec<Update> = (0..6)
                .map(|_| {
                    let claim = [Claim::Alive, suspect(), Claim::Dead, Claim::Left]
                        [random.below(4) as usize]
                        .clone();
                    Update {
                        kind: [Kind::Rust, Kind::Plain][random.below(2) as usize],
                        ..update(random.below(3) as u32, random.below(3), claim)
                    }
                })
                .collect();
            let outcome = |updates: &[Update]| {
                let held = updates[1..]
                    .iter()
                    .fold(member(&updates[0]), |held, update| {
                        match compare(update, &held, None) {
                            Ordering::Greater => member(update),
                            Ordering::Less | Ordering::Equal => held,
                        }
                    });
                Precedence::from_member(&held)
            };
            let expected = outcome(&updates);
            for _ in 0..10 {
                let (a, b) = (random.below(6) as usize, random.below(6) as usize);
                updates.swap(a, b);
                assert_eq!(
                    outcome(&updates),
                    expected,
                    "seed {seed:#x}, round {round}: {updates:?}"
                );
            }
        }
    }
}
