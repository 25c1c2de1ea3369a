//! A core's notices about a peer form a valid sequence: up, then down or left, then up again. A
//! superseded creation does not return unless it is the running one, and the incarnation never
//! decreases within a creation. (A restart is one nodedown, then one nodeup. See SWIM, section 4.2,
//! for incarnations.)

use std::collections::BTreeMap;

use tiebeam_core::{Identity, Kind, Member, NodeName, Notice};

use super::{Stepped, Violation};

/// Notice history, by observer and subject.
#[derive(Debug, Default)]
pub(crate) struct Histories(BTreeMap<(NodeName, NodeName), History>);

#[derive(Debug, Default)]
struct History {
    up: bool,
    latest: Option<Identity>,
    past_creations: Vec<u32>,
}

impl Histories {
    /// Clears the history observed by `node` when its core restarts.
    pub(crate) fn begin(&mut self, node: &NodeName) {
        self.0.retain(|(observer, _), _| observer != node);
    }

    /// Checks the notices of a step. `present` returns a node's current creation.
    pub(crate) fn check(
        &mut self,
        step: &Stepped<'_>,
        present: impl Fn(&NodeName) -> u32,
    ) -> Result<(), Violation> {
        for notice in &step.ready.notices {
            self.observe(step.node, notice, &present)
                .map_err(|seen| Violation {
                    property: "lives",
                    seen: format!("{} reported {notice:?}: {seen}", step.node),
                })?;
        }
        Ok(())
    }

    /// Adds the state of `member` to its history at the observer `observer`, and returns that
    /// history.
    fn history(
        &mut self,
        observer: &NodeName,
        member: &Member,
        present: u32,
    ) -> Result<&mut History, String> {
        let history = self
            .0
            .entry((observer.clone(), member.node.clone()))
            .or_default();
        // Creations are unordered. A node that saw the current creation first may accept a delayed
        // message from an earlier one with a higher incarnation, until the current one supersedes
        // it. Only the current creation may return in this way. A plain node has no creation.
        if member.kind != Kind::Plain
            && member.creation != present
            && history.past_creations.contains(&member.creation)
        {
            return Err(format!("creation {} was superseded", member.creation));
        }
        history
            .past_creations
            .retain(|creation| *creation != member.creation);
        match &history.latest {
            Some(latest) if latest.creation != member.creation => {
                history.past_creations.push(latest.creation)
            }
            Some(latest) if latest.incarnation > member.incarnation => {
                return Err(format!("the incarnation was {}", latest.incarnation));
            }
            Some(_) | None => {}
        }
        history.latest = Some(member.identity());
        Ok(history)
    }

    fn observe(
        &mut self,
        observer: &NodeName,
        notice: &Notice,
        present: impl Fn(&NodeName) -> u32,
    ) -> Result<(), String> {
        let present = match notice {
            Notice::Up(member)
            | Notice::Down(member)
            | Notice::Left(member)
            | Notice::Refreshed(member)
            | Notice::Suspect(member)
            | Notice::Recovered(member)
            | Notice::Updated(member)
            | Notice::Contested { member, .. } => present(&member.node),
            _ => 0,
        };
        match notice {
            Notice::Up(member) => match self.history(observer, member, present)? {
                history if history.up => return Err("it was up already".to_owned()),
                history => history.up = true,
            },
            Notice::Down(member) => match self.history(observer, member, present)? {
                history if !history.up => return Err("it was not up".to_owned()),
                history => history.up = false,
            },
            Notice::Left(member) => match self.history(observer, member, present)? {
                history if !history.up => return Err("it was not up".to_owned()),
                history => history.up = false,
            },
            Notice::Refreshed(member)
            | Notice::Suspect(member)
            | Notice::Recovered(member)
            | Notice::Updated(member)
            | Notice::Contested { member, .. } => {
                if !self.history(observer, member, present)?.up {
                    return Err("it was not up".to_owned());
                }
            }
            Notice::Forgotten(_)
            | Notice::Refused { .. }
            | Notice::Ignored { .. }
            | Notice::Stalled { .. }
            | Notice::Health { .. }
            | Notice::Conflict { .. }
            | Notice::Broadcast { .. } => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tiebeam_core::Status;

    fn member(creation: u32, incarnation: u64) -> Member {
        Member {
            node: crate::node(1),
            creation,
            incarnation,
            kind: Kind::Rust,
            status: Status::Alive,
            metadata: [].into(),
            round_trip: None,
        }
    }

    fn observe(notices: &[Notice]) -> Result<(), String> {
        let mut histories = Histories::default();
        notices
            .iter()
            .try_for_each(|notice| histories.observe(&crate::node(0), notice, |_| 2))
    }

    #[test]
    fn valid_event_sequences_pass() {
        let (first, second) = (member(1, 0), member(2, 0));
        observe(&[
            Notice::Up(first.clone()),
            Notice::Down(first.clone()),
            Notice::Up(first.clone()),
        ])
        .unwrap();
        observe(&[
            Notice::Up(first.clone()),
            Notice::Down(first.clone()),
            Notice::Up(second),
        ])
        .unwrap();
        observe(&[
            Notice::Up(first.clone()),
            Notice::Left(first),
            Notice::Up(member(1, 1)),
        ])
        .unwrap();
    }

    #[test]
    fn invalid_event_sequences_fail() {
        let (first, second) = (member(1, 5), member(2, 0));
        for history in [
            vec![Notice::Down(first.clone())],
            vec![Notice::Up(first.clone()), Notice::Up(second.clone())],
            vec![
                Notice::Up(first.clone()),
                Notice::Down(first.clone()),
                Notice::Down(first.clone()),
            ],
            vec![
                Notice::Up(first.clone()),
                Notice::Down(first.clone()),
                Notice::Up(second.clone()),
                Notice::Down(second),
                Notice::Up(first.clone()),
            ],
            vec![Notice::Up(first), Notice::Refreshed(member(1, 4))],
        ] {
            assert!(observe(&history).is_err(), "{history:?}");
        }
    }
}
