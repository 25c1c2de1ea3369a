//! Bootstrap: creating the Raft group exactly once, or discovering an existing one.
//!
//! ```text
//! nothing ──> promised ──(all promised: the founder)──> agreed ──(on disk)──> the engine runs
//!    │            └──────────────(a member agreed to it)───────┘
//!    └──────────────(a member is in a group already)───────────┘
//! ```
//!
//! The member with the lowest node name coordinates the bootstrap, and is called the founder. Only
//! the founder decides that all members have promised, so it may withdraw a proposal and start
//! another until it has itself agreed. A promise is void once its founder withdraws the proposal,
//! requests another promise, or returns with a different member ID: no member can then agree to it.
//! While the founder is down, the others wait for it and report it as missing. If it does not
//! return, they may join another Raft group but not bootstrap one: the founder may have agreed, and
//! one of them may have learned of that.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::command::Answer;
use super::config::{Founding, Voters};
use super::message::Message;
use super::report::{Disk, Missing, Report, list};
use super::writes::Purpose;
use super::{Group, Hold};
use crate::identity::NodeName;
use crate::leadership::configuration::{Configuration, MAX_VOTERS};
use crate::leadership::consensus::Consensus;
use crate::leadership::entry::{MemberId, PersistToken};
use crate::leadership::snapshot::Write;
use crate::time::Duration;

/// Interval at which a node outside the Raft group announces itself, and a founder retries its
/// promise requests.
pub(super) const SEEK: Duration = Duration::from_millis(500);

/// This node's progress in bootstrapping or joining a Raft group.
#[derive(Debug)]
pub(super) enum Stage {
    /// No Raft group is known.
    Seeking,
    /// This node promised not to take part in any other bootstrap.
    Promised {
        founding: Founding,
        /// Whether the promise is persisted.
        saved: bool,
        /// Members that have promised. Only the founder counts them.
        promises: BTreeSet<MemberId>,
    },
    /// The Raft group exists, and this node is persisting that fact.
    Agreed(Founding),
    /// The Raft engine is running.
    Founded(Founding),
}

impl Stage {
    /// Whether this node has entered a bootstrap that it cannot announce until it is on disk.
    pub(super) const fn is_persisting(&self) -> bool {
        matches!(self, Self::Promised { saved: false, .. } | Self::Agreed(_))
    }
}

/// Returns the bootstrap coordinator: the voter with the lowest node name.
fn founder(founding: &Founding) -> Option<(MemberId, &NodeName)> {
    let configuration = &founding.configuration;
    let members = configuration
        .voters()
        .filter_map(|member| Some((member, configuration.node(member)?)));
    members.min_by(|a, b| a.1.cmp(b.1))
}

impl Group {
    /// The bootstrap record that this node may announce.
    pub(super) fn founding(&self) -> Option<&Founding> {
        match &self.stage {
            Stage::Seeking => None,
            // Never announce a record before it is persisted.
            Stage::Promised { saved: false, .. } | Stage::Agreed(_) => None,
            Stage::Promised { founding, .. } | Stage::Founded(founding) => Some(founding),
        }
    }

    /// ID of this node's Raft group.
    pub(super) fn group(&self) -> Option<u64> {
        match &self.stage {
            Stage::Founded(founding) => Some(founding.group),
            _ => None,
        }
    }

    /// Returns the nodes still needed for bootstrap, in this node's view. `None` if there are none,
    /// or if the Raft group exists or is being persisted.
    pub(super) fn missing(&self) -> Option<Missing> {
        if !matches!(self.stage, Stage::Seeking | Stage::Promised { .. }) {
            return None;
        }
        match &self.voters {
            Voters::Named(names) => {
                let here = |name: &&NodeName| {
                    let peer = self.peers.get(name).filter(|peer| peer.up);
                    **name == self.node
                        || peer.is_some_and(|peer| peer.said.is_some()) && !self.is_silent(name)
                };
                let missing: Vec<NodeName> =
                    names.iter().filter(|name| !here(name)).cloned().collect();
                (!missing.is_empty()).then_some(Missing::Voters(missing))
            }
            Voters::Expect(count) => {
                let founders = self.awaited_founders();
                if !founders.is_empty() {
                    return Some(Missing::Voters(founders));
                }
                let waiting = self.peers.present().filter(|(_, peer)| {
                    peer.said
                        .as_ref()
                        .is_some_and(|said| usize::from(said.expects) == *count)
                });
                let missing = count.saturating_sub(waiting.count() + 1);
                (missing > 0).then_some(Missing::Count(missing))
            }
        }
    }

    /// Whether this node's promise request to `node` is still unanswered.
    fn is_silent(&self, node: &NodeName) -> bool {
        let Stage::Promised {
            founding,
            saved: true,
            promises,
        } = &self.stage
        else {
            return false;
        };
        let member = founding.configuration.member_on(node);
        self.is_mine(founding) && member.is_some_and(|member| !promises.contains(&member))
    }

    /// The reply to a request that timed out waiting for a leader.
    pub(super) fn no_leader(&self) -> Answer {
        match (self.missing(), self.full) {
            (Some(missing), _) => Answer::Unfounded(missing),
            (None, Some(limit)) => Answer::NoReplica { limit },
            (None, None) => Answer::NoLeader,
        }
    }

    /// Handles an announcement from a node that is already in a Raft group.
    pub(super) fn on_founded(&mut self, from: &NodeName, founding: Founding) {
        match &self.stage {
            Stage::Founded(own) | Stage::Agreed(own) if own.group == founding.group => {
                self.peers.accepts(from);
            }
            Stage::Founded(_) => {
                if !self.follow_successor(&founding) && self.peers.refuses(from) {
                    self.ready
                        .reports
                        .push(Report::Foreign { node: from.clone() });
                }
            }
            Stage::Agreed(_) => {}
            Stage::Promised { founding: own, .. }
                if own.group != founding.group
                    && !self.is_void(own)
                    && !self.is_mine(own)
                    && !self.is_given_up(own) => {}
            Stage::Seeking | Stage::Promised { .. } => {
                self.withdraw();
                self.agree(founding);
            }
        }
    }

    /// Handles an announcement from a node that has given a promise, which may be void.
    pub(super) fn on_promised_elsewhere(
        &mut self,
        from: &NodeName,
        member: MemberId,
        founding: &Founding,
    ) {
        if founder(founding).is_some_and(|(founder, _)| founder == self.member) {
            let pursued = match &self.stage {
                Stage::Promised { founding: own, .. }
                | Stage::Agreed(own)
                | Stage::Founded(own) => own.group == founding.group,
                Stage::Seeking => false,
            };
            if !pursued {
                let group = founding.group;
                self.send(from, Message::Withdraw { group });
            }
            return;
        }
        // If two founders need the same member, the one with the lower node name wins.
        if let Stage::Promised { founding: own, .. } = &self.stage
            && self.is_mine(own)
            && own.configuration.contains(member)
            && founder(founding).is_some_and(|(_, node)| *node < self.node)
        {
            self.withdraw();
        }
    }

    /// Whether this node is the founder.
    fn is_mine(&self, founding: &Founding) -> bool {
        founder(founding).is_some_and(|(member, _)| member == self.member)
    }

    /// Whether the founder has returned with a different member ID.
    fn is_void(&self, founding: &Founding) -> bool {
        let Some((member, node)) = founder(founding) else {
            return true;
        };
        member != self.member
            && self
                .peers
                .member_of(node)
                .is_some_and(|present| present != member)
    }

    /// Whether other nodes are about to bootstrap this group, so that this node should join it
    /// afterwards.
    pub(super) fn is_under_way_elsewhere(&self, founding: &Founding) -> bool {
        matches!(self.stage, Stage::Seeking)
            && !founding.configuration.contains(self.member)
            && !self.is_void(founding)
    }

    /// Whether the founder has been down for so long that it is not expected to return.
    fn is_given_up(&self, founding: &Founding) -> bool {
        let Some((_, node)) = founder(founding) else {
            return true;
        };
        let gone = self.gone_for(node).min(self.now.since(self.waits));
        gone >= self.upkeep.replace_after
    }

    /// Returns the unreachable founders that this node or a peer is waiting for.
    fn awaited_founders(&self) -> Vec<NodeName> {
        let others = self.peers.present().filter_map(|(_, peer)| peer.founding());
        let promised = self.founding().into_iter().chain(others);
        let founders: BTreeSet<&NodeName> = promised
            .filter(|founding| !founding.agreed && !self.is_void(founding))
            .filter_map(|founding| Some(founder(founding)?.1))
            .filter(|node| **node != self.node && !self.peers.is_up(node))
            .collect();
        founders.into_iter().cloned().collect()
    }

    /// Withdraws this node's own bootstrap proposal, unless it is already agreed.
    fn withdraw(&mut self) {
        let Stage::Promised { founding, .. } = &self.stage else {
            return;
        };
        if !self.is_mine(founding) {
            return;
        }
        let (group, configuration) = (founding.group, founding.configuration.clone());
        self.stage = Stage::Seeking;
        for member in configuration.voters() {
            if let Some(node) = configuration.node(member).cloned()
                && member != self.member
            {
                self.send(&node, Message::Withdraw { group });
            }
        }
    }

    /// Advances the bootstrap by one step.
    pub(super) fn seek(&mut self) {
        if self.engine.is_some() || self.stopped.is_some() || self.hold() != Hold::None {
            return;
        }
        match &self.stage {
            Stage::Seeking => {
                if let Some(configuration) = self.candidates() {
                    let founding = Founding {
                        group: self.random.bits(),
                        configuration,
                        agreed: false,
                    };
                    self.promise(founding);
                }
            }
            Stage::Promised {
                founding,
                saved,
                promises,
            } if self.is_mine(founding) => {
                let others: Vec<(MemberId, NodeName)> = founding
                    .configuration
                    .voters()
                    .filter(|member| *member != self.member)
                    .filter_map(|member| {
                        Some((member, founding.configuration.node(member)?.clone()))
                    })
                    .collect();
                let lost = others.iter().any(|(member, node)| {
                    !self.peers.is_up(node)
                        || self
                            .peers
                            .member_of(node)
                            .is_some_and(|present| present != *member)
                });
                // The promises must not bind the others: the next attempt may be another node's.
                if lost {
                    self.withdraw();
                    self.seek();
                } else if *saved && others.iter().all(|(member, _)| promises.contains(member)) {
                    let founding = founding.clone();
                    self.agree(founding);
                } else if *saved {
                    let missing: Vec<NodeName> = others
                        .into_iter()
                        .filter(|(member, _)| !promises.contains(member))
                        .map(|(_, node)| node)
                        .collect();
                    let founding = founding.clone();
                    for node in missing {
                        self.send(&node, Message::Ask(founding.clone()));
                    }
                }
            }
            Stage::Promised { founding, .. } => {
                if self.is_void(founding) {
                    self.stage = Stage::Seeking;
                    self.seek();
                }
            }
            Stage::Agreed(_) | Stage::Founded(_) => {}
        }
    }

    /// Returns the initial configuration to propose, if this node is the founder and all voters are
    /// available.
    fn candidates(&self) -> Option<Configuration> {
        let free = |node: &NodeName| {
            let peer = self.peers.get(node).filter(|peer| peer.up)?;
            let member = peer.said.as_ref()?.member;
            // A node that has promised is still a candidate if its founder is this node or was
            // replaced. That node decides for itself whether its promise is void.
            let taken = peer.founding().is_some_and(|founding| {
                founding.agreed
                    || founder(founding).is_none_or(|(_, node)| *node != self.node)
                        && !self.is_void(founding)
            });
            (!taken).then(|| (member, node.clone()))
        };
        let own = (self.member, self.node.clone());
        let members: Vec<(MemberId, NodeName)> = match &self.voters {
            Voters::Named(names) => {
                if names.first() != Some(&self.node) {
                    return None;
                }
                let others = names.iter().filter(|name| **name != self.node);
                let others: Option<Vec<_>> = others.map(free).collect();
                core::iter::once(own).chain(others?).collect()
            }
            Voters::Expect(count) => {
                let waiting = self.peers.present().filter(|(_, peer)| {
                    peer.said
                        .as_ref()
                        .is_some_and(|said| usize::from(said.expects) == *count)
                });
                let mut members: Vec<_> = waiting.filter_map(|(node, _)| free(node)).collect();
                if members.iter().any(|(_, node)| *node < self.node) || members.len() + 1 < *count {
                    return None;
                }
                members.truncate(count - 1);
                members.push(own);
                members
            }
        };
        let ids: Vec<MemberId> = members.iter().map(|&(member, _)| member).collect();
        Some(Configuration::new(ids, []).ok()?.on_nodes(members))
    }

    pub(super) fn on_ask(&mut self, from: &NodeName, founding: Founding) {
        let by_founder = founder(&founding).is_some_and(|(_, node)| node == from);
        let with_me = founding.configuration.node(self.member) == Some(&self.node);
        if !by_founder || !with_me || founding.agreed {
            self.ignore(from, "invalid bootstrap request".into());
            return;
        }
        let nodes = || {
            founding
                .configuration
                .voters()
                .filter_map(|member| founding.configuration.node(member))
        };
        let as_configured = match &self.voters {
            Voters::Named(names) => {
                nodes().count() == names.len() && nodes().all(|node| names.contains(node))
            }
            Voters::Expect(count) => nodes().count() == *count,
        };
        if !as_configured {
            let voters = match &self.voters {
                Voters::Named(names) => list(names),
                Voters::Expect(count) => format!("any {count} nodes"),
            };
            let why = format!(
                "voter mismatch: the peer bootstraps with {}, but this node expects {voters}; \
                 start all nodes with the same voters",
                list(nodes().collect::<BTreeSet<_>>())
            );
            return self.ignore(from, why);
        }
        if self.hold() != Hold::None {
            return;
        }
        let free = match &self.stage {
            Stage::Seeking => true,
            Stage::Promised { founding: own, .. } if own.group == founding.group => {
                self.say_promise();
                return;
            }
            Stage::Promised { founding: own, .. } => {
                let before = founder(own).map(|(_, node)| node);
                before == Some(from) || self.is_void(own) || self.is_mine(own) && *from < self.node
            }
            Stage::Agreed(_) | Stage::Founded(_) => false,
        };
        if free {
            self.withdraw();
            self.promise(founding);
        } else {
            self.announce(from);
        }
    }

    /// Sends the promise to the founder, once it is persisted.
    fn say_promise(&mut self) {
        if let Stage::Promised {
            founding,
            saved: true,
            ..
        } = &self.stage
            && let Some((_, node)) = founder(founding)
        {
            let (group, node) = (founding.group, node.clone());
            if node != self.node {
                self.send(&node, Message::Promise { group });
            }
        }
    }

    pub(super) fn on_promise(&mut self, from: &NodeName, group: u64) {
        if let Stage::Promised {
            founding, promises, ..
        } = &mut self.stage
            && founding.group == group
            && let Some(member) = founding.configuration.member_on(from)
        {
            promises.insert(member);
            self.seek();
        }
    }

    pub(super) fn on_withdraw(&mut self, from: &NodeName, group: u64) {
        if let Stage::Promised { founding, .. } = &self.stage
            && founding.group == group
            && founder(founding).is_some_and(|(_, node)| node == from)
        {
            self.stage = Stage::Seeking;
            self.announce_to_all();
            self.seek();
        }
    }

    fn promise(&mut self, founding: Founding) {
        self.stage = Stage::Promised {
            founding: founding.clone(),
            saved: false,
            promises: BTreeSet::new(),
        };
        self.save_founding(founding);
    }

    pub(super) fn agree(&mut self, founding: Founding) {
        let founding = Founding {
            agreed: true,
            ..founding
        };
        self.stage = Stage::Agreed(founding.clone());
        self.save_founding(founding);
    }

    /// Persists a bootstrap record. The same write clears the data of any earlier bootstrap,
    /// because this node was never part of the new Raft group.
    fn save_founding(&mut self, founding: Founding) {
        self.persist(
            Purpose::Founding(founding.group, founding.agreed),
            Disk {
                founding: Some(founding),
                clear: true,
                write: Write {
                    token: PersistToken(0),
                    hard: None,
                    committed: 0,
                    snapshot: None,
                    purge: 0,
                    truncate: None,
                    entries: Vec::new(),
                },
            },
        );
    }

    /// Assigns a token to a write and enqueues it for the driver.
    pub(super) fn persist(&mut self, purpose: Purpose, mut disk: Disk) {
        disk.write.token = self.writes.add(purpose);
        self.ready.writes.push(disk);
    }

    /// Resumes the bootstrap after its record was persisted.
    pub(super) fn saved(&mut self, group: u64, agreed: bool) {
        match &mut self.stage {
            Stage::Promised {
                founding, saved, ..
            } if founding.group == group && !agreed => {
                *saved = true;
                self.say_promise();
                self.seek();
                self.announce_to_all();
            }
            Stage::Agreed(founding) if founding.group == group && agreed => {
                let founding = founding.clone();
                let (call, restored) = self.forced.take().unzip();
                self.peers.accept_all();
                self.open(founding, restored.unwrap_or_default());
                if let Some(call) = call {
                    let term = self
                        .engine
                        .as_ref()
                        .map_or(0, |engine| engine.status().term);
                    self.answer(call, Answer::Done(term));
                }
                self.announce_to_all();
            }
            _ => {}
        }
    }
}

/// Sorts and deduplicates the names. Fails with the voter count if it is out of range.
pub(super) fn check(voters: Voters) -> Result<Voters, usize> {
    let count = match &voters {
        Voters::Named(names) => names.iter().collect::<BTreeSet<_>>().len(),
        Voters::Expect(count) => *count,
    };
    if !(1..=MAX_VOTERS).contains(&count) {
        return Err(count);
    }
    Ok(match voters {
        Voters::Named(mut names) => {
            names.sort_unstable();
            names.dedup();
            Voters::Named(names)
        }
        expect @ Voters::Expect(_) => expect,
    })
}
