//! A node's incarnation increases at most once per report of its suspicion or death, and once per
//! metadata change. (SWIM, section 4.2: refutation.)

use std::collections::BTreeMap;

use tiebeam_core::NodeName;

use super::Violation;
use crate::record::RecordKind;

#[derive(Debug, Default)]
pub(crate) struct Growth(BTreeMap<usize, Reasons>);

#[derive(Debug, Default, Clone, Copy)]
struct Reasons {
    first: u64,
    may_grow: u64,
}

impl Growth {
    /// Records a new core on `node` with this initial incarnation. Even without a suspicion, the
    /// core may increase it once, to supersede an earlier incarnation that peers remember.
    pub(crate) fn begin(&mut self, node: usize, incarnation: u64) {
        let reasons = self.0.entry(node).or_default();
        reasons.first = reasons.first.max(incarnation);
        reasons.may_grow += 1;
    }

    pub(crate) fn observe(&mut self, subject: usize, kind: RecordKind) {
        if matches!(
            kind,
            RecordKind::Suspect
                | RecordKind::Down
                | RecordKind::Contested(_)
                | RecordKind::Left
                | RecordKind::Conflict
        ) {
            self.may_grow(subject);
        }
    }

    pub(crate) fn may_grow(&mut self, node: usize) {
        self.0.entry(node).or_default().may_grow += 1;
    }

    pub(crate) fn check<'a>(
        &self,
        mut latest: impl Iterator<Item = (usize, &'a NodeName, u64)>,
    ) -> Result<(), Violation> {
        let grown = latest.find(|&(node, _, incarnation)| {
            let reasons = self.0.get(&node).copied().unwrap_or_default();
            incarnation > reasons.first + reasons.may_grow
        });
        match grown {
            None => Ok(()),
            Some((node, name, incarnation)) => Err(Violation {
                property: "growth",
                seen: format!(
                    "{name} has incarnation {incarnation}, with {:?}",
                    self.0.get(&node)
                ),
            }),
        }
    }
}
