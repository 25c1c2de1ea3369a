//! Finds the members that this node misses: those that are listed and dead, and those that are
//! alive without a connection.
//!
//! Indirect probes keep the far end of a broken link alive, but no member relays its registry
//! entries. Neither case fails a check, because a restart of this node would not help.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::activity::Activity;
use crate::cluster::listing::Listing;
use crate::identity::NodeName;
use crate::membership::{Kind, Membership, Status};
use crate::notice::Notice;
use crate::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Number of consecutive checks in which a link must be down: 10 s, which outlasts a dial and the
/// detection of a crash. Counting checks keeps a stall of this node from counting.
const CHECKS: u8 = 6;

/// Bounded by the size of the membership table.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Absences {
    dead: BTreeSet<NodeName>,
    /// The alive members without a connection, each with the number of checks that have seen that.
    unlinked: BTreeMap<NodeName, u8>,
    next_check: Instant,
}

impl Absences {
    /// The dead members that `join` or discovery lists.
    pub(in crate::cluster) fn dead(&self) -> Vec<NodeName> {
        self.dead.iter().cloned().collect()
    }

    /// The alive members to which the link is down.
    pub(in crate::cluster) fn unlinked(&self) -> Vec<NodeName> {
        let overdue = (self.unlinked.iter()).filter(|(_, checks)| **checks >= CHECKS);
        overdue.map(|(node, _)| node.clone()).collect()
    }

    /// Returns the messages for the log.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        notices: &[Notice],
        members: &Membership,
        listing: &Listing,
    ) -> Vec<Activity> {
        let is_listed = |node: &NodeName| members.is_seed(node) || listing.contains(node);
        for notice in notices {
            match notice {
                Notice::Down(member) if is_listed(&member.node) => {
                    self.dead.insert(member.node.clone());
                }
                Notice::Up(member) => {
                    self.dead.remove(&member.node);
                }
                _ => {}
            }
        }
        let mut logged = Vec::new();
        if now < self.next_check {
            return logged;
        }
        self.next_check = now + CHECK_INTERVAL;
        self.dead.clear();
        let (previous, me) = (core::mem::take(&mut self.unlinked), &members.me().node);
        for member in members.members().filter(|member| member.node != *me) {
            let node = &member.node;
            match member.status {
                Status::Dead if is_listed(node) => {
                    self.dead.insert(node.clone());
                }
                Status::Alive if member.kind != Kind::Plain && !members.is_connected(node) => {
                    let checks = previous.get(node).unwrap_or(&0).saturating_add(1);
                    self.unlinked.insert(node.clone(), checks);
                    logged.extend((checks == CHECKS).then(|| Activity::LinkDown {
                        from: me.clone(),
                        to: node.clone(),
                    }));
                }
                _ => {}
            }
        }
        logged
    }
}
