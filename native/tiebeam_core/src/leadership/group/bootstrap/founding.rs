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

use super::{Bootstrap, Bootstrapped, Hold};
use crate::identity::NodeName;
use crate::leadership::configuration::{Configuration, MAX_VOTERS};
use crate::leadership::entry::{MemberId, PersistToken};
use crate::leadership::group::Context;
use crate::leadership::group::config::{Founding, Voters};
use crate::leadership::group::message::Message;
use crate::leadership::group::report::{Disk, Missing, Report, list};
use crate::leadership::group::writes::Purpose;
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

impl Bootstrap {
    /// The bootstrap record that this node may announce.
    pub(super) fn founding(&self) -> Option<&Founding> {
        match &self.stage {
            Stage::Seeking => None,
            // Never announce a record before it is persisted.
            Stage::Promised { saved: false, .. } | Stage::Agreed(_) => None,
            Stage::Promised { founding, .. } | Stage::Founded(founding) => Some(founding),
        }
    }

    /// Returns the nodes still needed for bootstrap, in this node's view. `None` if there are none,
    /// or if the Raft group exists or is being persisted.
    pub(crate) fn missing(&self, cx: &Context) -> Option<Missing> {
        if !matches!(self.stage, Stage::Seeking | Stage::Promised { .. }) {
            return None;
        }
        match &cx.voters {
            Voters::Named(names) => {
                let here = |name: &&NodeName| {
                    let peer = cx.peers.get(name).filter(|peer| peer.up);
                    **name == cx.node
                        || peer.is_some_and(|peer| peer.said.is_some()) && !self.is_silent(cx, name)
                };
                let missing: Vec<NodeName> =
                    names.iter().filter(|name| !here(name)).cloned().collect();
                (!missing.is_empty()).then_some(Missing::Voters(missing))
            }
            Voters::Expect(count) => {
                let founders = self.awaited_founders(cx);
                if !founders.is_empty() {
                    return Some(Missing::Voters(founders));
                }
                let waiting = cx.peers.present().filter(|(_, peer)| {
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
    fn is_silent(&self, cx: &Context, node: &NodeName) -> bool {
        let Stage::Promised {
            founding,
            saved: true,
            promises,
        } = &self.stage
        else {
            return false;
        };
        let member = founding.configuration.member_on(node);
        is_mine(cx, founding) && member.is_some_and(|member| !promises.contains(&member))
    }

    /// Handles an announcement from a node that is already in a Raft group.
    pub(super) fn on_founded(&mut self, cx: &mut Context, from: &NodeName, founding: Founding) {
        match &self.stage {
            Stage::Founded(own) | Stage::Agreed(own) if own.group == founding.group => {
                cx.peers.accepts(from);
            }
            Stage::Founded(_) => {
                if !self.follow_successor(cx, &founding) && cx.peers.refuses(from) {
                    cx.ready
                        .reports
                        .push(Report::Foreign { node: from.clone() });
                }
            }
            Stage::Agreed(_) => {}
            Stage::Promised { founding: own, .. }
                if own.group != founding.group
                    && !is_void(cx, own)
                    && !is_mine(cx, own)
                    && !self.is_given_up(cx, own) => {}
            Stage::Seeking | Stage::Promised { .. } => {
                self.withdraw(cx);
                self.agree(cx, founding);
            }
        }
    }

    /// Handles an announcement from a node that has given a promise, which may be void.
    pub(super) fn on_promised_elsewhere(
        &mut self,
        cx: &mut Context,
        from: &NodeName,
        member: MemberId,
        founding: &Founding,
    ) {
        if founder(founding).is_some_and(|(founder, _)| founder == cx.member) {
            let pursued = match &self.stage {
                Stage::Promised { founding: own, .. }
                | Stage::Agreed(own)
                | Stage::Founded(own) => own.group == founding.group,
                Stage::Seeking => false,
            };
            if !pursued {
                let group = founding.group;
                cx.send(from, Message::Withdraw { group });
            }
            return;
        }
        // If two founders need the same member, the one with the lower node name wins.
        if let Stage::Promised { founding: own, .. } = &self.stage
            && is_mine(cx, own)
            && own.configuration.contains(member)
            && founder(founding).is_some_and(|(_, node)| *node < cx.node)
        {
            self.withdraw(cx);
        }
    }

    /// Whether other nodes are about to bootstrap this group, so that this node should join it
    /// afterwards.
    pub(super) fn is_under_way_elsewhere(&self, cx: &Context, founding: &Founding) -> bool {
        matches!(self.stage, Stage::Seeking)
            && !founding.configuration.contains(cx.member)
            && !is_void(cx, founding)
    }

    /// Whether the founder has been down for so long that it is not expected to return.
    fn is_given_up(&self, cx: &Context, founding: &Founding) -> bool {
        let Some((_, node)) = founder(founding) else {
            return true;
        };
        let gone = cx.gone_for(node).min(cx.now.since(self.waits));
        gone >= cx.upkeep.replace_after
    }

    /// Returns the unreachable founders that this node or a peer is waiting for.
    fn awaited_founders(&self, cx: &Context) -> Vec<NodeName> {
        let others = cx.peers.present().filter_map(|(_, peer)| peer.founding());
        let promised = self.founding().into_iter().chain(others);
        let founders: BTreeSet<&NodeName> = promised
            .filter(|founding| !founding.agreed && !is_void(cx, founding))
            .filter_map(|founding| Some(founder(founding)?.1))
            .filter(|node| **node != cx.node && !cx.peers.is_up(node))
            .collect();
        founders.into_iter().cloned().collect()
    }

    /// Withdraws this node's own bootstrap proposal, unless it is already agreed.
    fn withdraw(&mut self, cx: &mut Context) {
        let Stage::Promised { founding, .. } = &self.stage else {
            return;
        };
        if !is_mine(cx, founding) {
            return;
        }
        let (group, configuration) = (founding.group, founding.configuration.clone());
        self.stage = Stage::Seeking;
        for member in configuration.voters() {
            if let Some(node) = configuration.node(member).cloned()
                && member != cx.member
            {
                cx.send(&node, Message::Withdraw { group });
            }
        }
    }

    /// Advances the bootstrap by one step.
    pub(crate) fn seek(&mut self, cx: &mut Context) {
        if cx.engine.is_some() || cx.stopped.is_some() || self.hold(cx) != Hold::None {
            return;
        }
        match &self.stage {
            Stage::Seeking => {
                if let Some(configuration) = candidates(cx) {
                    let founding = Founding {
                        group: cx.random.bits(),
                        configuration,
                        agreed: false,
                    };
                    self.promise(cx, founding);
                }
            }
            Stage::Promised {
                founding,
                saved,
                promises,
            } if is_mine(cx, founding) => {
                let others: Vec<(MemberId, NodeName)> = founding
                    .configuration
                    .voters()
                    .filter(|member| *member != cx.member)
                    .filter_map(|member| {
                        Some((member, founding.configuration.node(member)?.clone()))
                    })
                    .collect();
                let lost = others.iter().any(|(member, node)| {
                    !cx.peers.is_up(node)
                        || cx
                            .peers
                            .member_of(node)
                            .is_some_and(|present| present != *member)
                });
                // The promises must not bind the others: the next attempt may be another node's.
                if lost {
                    self.withdraw(cx);
                    self.seek(cx);
                } else if *saved && others.iter().all(|(member, _)| promises.contains(member)) {
                    let founding = founding.clone();
                    self.agree(cx, founding);
                } else if *saved {
                    let missing: Vec<NodeName> = others
                        .into_iter()
                        .filter(|(member, _)| !promises.contains(member))
                        .map(|(_, node)| node)
                        .collect();
                    let founding = founding.clone();
                    for node in missing {
                        cx.send(&node, Message::Ask(founding.clone()));
                    }
                }
            }
            Stage::Promised { founding, .. } => {
                if is_void(cx, founding) {
                    self.stage = Stage::Seeking;
                    self.seek(cx);
                }
            }
            Stage::Agreed(_) | Stage::Founded(_) => {}
        }
    }

    pub(crate) fn on_ask(&mut self, cx: &mut Context, from: &NodeName, founding: Founding) {
        let by_founder = founder(&founding).is_some_and(|(_, node)| node == from);
        let with_me = founding.configuration.node(cx.member) == Some(&cx.node);
        if !by_founder || !with_me || founding.agreed {
            cx.ignore(from, "invalid bootstrap request".into());
            return;
        }
        let nodes = || {
            founding
                .configuration
                .voters()
                .filter_map(|member| founding.configuration.node(member))
        };
        let as_configured = match &cx.voters {
            Voters::Named(names) => {
                nodes().count() == names.len() && nodes().all(|node| names.contains(node))
            }
            Voters::Expect(count) => nodes().count() == *count,
        };
        if !as_configured {
            let voters = match &cx.voters {
                Voters::Named(names) => list(names),
                Voters::Expect(count) => format!("any {count} nodes"),
            };
            let why = format!(
                "voter mismatch: the peer bootstraps with {}, but this node expects {voters}; \
                 start all nodes with the same voters",
                list(nodes().collect::<BTreeSet<_>>())
            );
            return cx.ignore(from, why);
        }
        if self.hold(cx) != Hold::None {
            return;
        }
        let free = match &self.stage {
            Stage::Seeking => true,
            Stage::Promised { founding: own, .. } if own.group == founding.group => {
                self.say_promise(cx);
                return;
            }
            Stage::Promised { founding: own, .. } => {
                let before = founder(own).map(|(_, node)| node);
                before == Some(from) || is_void(cx, own) || is_mine(cx, own) && *from < cx.node
            }
            Stage::Agreed(_) | Stage::Founded(_) => false,
        };
        if free {
            self.withdraw(cx);
            self.promise(cx, founding);
        } else {
            self.announce(cx, from);
        }
    }

    /// Sends the promise to the founder, once it is persisted.
    fn say_promise(&mut self, cx: &mut Context) {
        if let Stage::Promised {
            founding,
            saved: true,
            ..
        } = &self.stage
            && let Some((_, node)) = founder(founding)
        {
            let (group, node) = (founding.group, node.clone());
            if node != cx.node {
                cx.send(&node, Message::Promise { group });
            }
        }
    }

    pub(crate) fn on_promise(&mut self, cx: &mut Context, from: &NodeName, group: u64) {
        if let Stage::Promised {
            founding, promises, ..
        } = &mut self.stage
            && founding.group == group
            && let Some(member) = founding.configuration.member_on(from)
        {
            promises.insert(member);
            self.seek(cx);
        }
    }

    pub(crate) fn on_withdraw(&mut self, cx: &mut Context, from: &NodeName, group: u64) {
        if let Stage::Promised { founding, .. } = &self.stage
            && founding.group == group
            && founder(founding).is_some_and(|(_, node)| node == from)
        {
            self.stage = Stage::Seeking;
            self.announce_to_all(cx);
            self.seek(cx);
        }
    }

    fn promise(&mut self, cx: &mut Context, founding: Founding) {
        self.stage = Stage::Promised {
            founding: founding.clone(),
            saved: false,
            promises: BTreeSet::new(),
        };
        save_founding(cx, founding);
    }

    pub(super) fn agree(&mut self, cx: &mut Context, founding: Founding) {
        let founding = Founding {
            agreed: true,
            ..founding
        };
        self.stage = Stage::Agreed(founding.clone());
        save_founding(cx, founding);
    }

    /// Resumes the bootstrap after its record was persisted. Returns the Raft group once it exists.
    pub(crate) fn saved(
        &mut self,
        cx: &mut Context,
        group: u64,
        agreed: bool,
    ) -> Option<Bootstrapped> {
        match &mut self.stage {
            Stage::Promised {
                founding, saved, ..
            } if founding.group == group && !agreed => {
                *saved = true;
                self.say_promise(cx);
                self.seek(cx);
                self.announce_to_all(cx);
            }
            Stage::Agreed(founding) if founding.group == group && agreed => {
                let founding = founding.clone();
                let (call, restored) = self.forced.take().unzip();
                cx.peers.accept_all();
                return Some(Bootstrapped {
                    founding,
                    restored: restored.unwrap_or_default(),
                    call,
                });
            }
            _ => {}
        }
        None
    }
}

/// Whether this node is the founder.
fn is_mine(cx: &Context, founding: &Founding) -> bool {
    founder(founding).is_some_and(|(member, _)| member == cx.member)
}

/// Whether the founder has returned with a different member ID.
fn is_void(cx: &Context, founding: &Founding) -> bool {
    let Some((member, node)) = founder(founding) else {
        return true;
    };
    member != cx.member
        && cx
            .peers
            .member_of(node)
            .is_some_and(|present| present != member)
}

/// Returns the initial configuration to propose, if this node is the founder and all voters are
/// available.
fn candidates(cx: &Context) -> Option<Configuration> {
    let free = |node: &NodeName| {
        let peer = cx.peers.get(node).filter(|peer| peer.up)?;
        let member = peer.said.as_ref()?.member;
        // A node that has promised is still a candidate if its founder is this node or was
        // replaced. That node decides for itself whether its promise is void.
        let taken = peer.founding().is_some_and(|founding| {
            founding.agreed
                || founder(founding).is_none_or(|(_, node)| *node != cx.node)
                    && !is_void(cx, founding)
        });
        (!taken).then(|| (member, node.clone()))
    };
    let own = (cx.member, cx.node.clone());
    let members: Vec<(MemberId, NodeName)> = match &cx.voters {
        Voters::Named(names) => {
            if names.first() != Some(&cx.node) {
                return None;
            }
            let others = names.iter().filter(|name| **name != cx.node);
            let others: Option<Vec<_>> = others.map(free).collect();
            core::iter::once(own).chain(others?).collect()
        }
        Voters::Expect(count) => {
            let waiting = cx.peers.present().filter(|(_, peer)| {
                peer.said
                    .as_ref()
                    .is_some_and(|said| usize::from(said.expects) == *count)
            });
            let mut members: Vec<_> = waiting.filter_map(|(node, _)| free(node)).collect();
            if members.iter().any(|(_, node)| *node < cx.node) || members.len() + 1 < *count {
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

/// Persists a bootstrap record. The same write clears the data of any earlier bootstrap,
/// because this node was never part of the new Raft group.
fn save_founding(cx: &mut Context, founding: Founding) {
    cx.persist(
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

/// Sorts and deduplicates the names. Fails with the voter count if it is out of range.
pub(crate) fn check(voters: Voters) -> Result<Voters, usize> {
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
