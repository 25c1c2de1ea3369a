//! Recognizes singletons among claims and registered names, and remembers where they ran.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::activity::Activity;
use crate::identity::NodeName;
use crate::raft::fsm::Kind;
use crate::raft::group::{Report, Row, holder_node};
use crate::registry::Change;

/// The encodings of `{ring, _, _}` and `{pool, _, _}` start like this. These claims are slots.
const SLOT_PREFIXES: [&[u8]; 2] = [b"\x83h\x03w\x04ring", b"\x83h\x03w\x04pool"];

/// The start of `{tiebeam, singleton, Name}`, the registered name of a singleton without voters.
const EVENTUAL_PREFIX: &[u8] = b"\x83h\x03w\x07tiebeamw\x09singleton";

/// The version byte of the external term format.
const VERSION: u8 = 131;

/// Maximum number of singletons whose last node is remembered. Beyond it, the message about a move
/// may omit the previous node.
const MAX_REMEMBERED: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Singletons {
    /// The last node of each singleton, with the token of its claim.
    last: BTreeMap<Vec<u8>, (NodeName, Option<u64>)>,
    /// Until then, this node replays claims that may have ended long ago.
    is_caught_up: bool,
}

impl Singletons {
    pub(super) fn claims_changed(&mut self, report: &Report) -> Option<Activity> {
        match report {
            Report::Row(Row::Claimed { kind, name, claim }) if is_singleton(*kind, name) => {
                let (node, _creation) = holder_node(&claim.value)?;
                let activity = self.activated(name.clone(), node, Some(claim.token));
                activity.filter(|_| self.is_caught_up)
            }
            Report::Row(Row::Freed { kind, name, .. })
                if is_singleton(*kind, name) && !self.is_caught_up =>
            {
                self.last.remove(name);
                None
            }
            Report::Lost(lost) if is_singleton(lost.kind, &lost.name) => {
                Some(Activity::SingletonLost(lost.name.clone()))
            }
            _ => None,
        }
    }

    /// Returns the singletons that are active once this node has caught up on the log.
    pub(super) fn caught_up(&mut self) -> Vec<Activity> {
        if core::mem::replace(&mut self.is_caught_up, true) {
            return Vec::new();
        }
        let claimed = self.last.iter().filter(|(_, (_, token))| token.is_some());
        let active = claimed.map(|(name, (node, _))| Activity::SingletonActive {
            name: name.clone(),
            node: node.clone(),
            from: None,
        });
        active.collect()
    }

    pub(super) fn registry_changed(&mut self, change: &Change) -> Option<Activity> {
        let (Change::Registered(entry) | Change::Replaced { entry, .. }) = change else {
            return None;
        };
        let name = entry.key.name().strip_prefix(EVENTUAL_PREFIX)?;
        self.activated([&[VERSION], name].concat(), entry.node.clone(), None)
    }

    fn activated(&mut self, name: Vec<u8>, node: NodeName, token: Option<u64>) -> Option<Activity> {
        let before = self.last.remove(&name);
        if self.last.len() >= MAX_REMEMBERED {
            self.last.pop_first();
        }
        self.last.insert(name.clone(), (node.clone(), token));
        // A claim is reported again when its value changes.
        if token.is_some() && before.as_ref().is_some_and(|(_, known)| *known == token) {
            return None;
        }
        let from = before.map(|(from, _)| from).filter(|from| *from != node);
        Some(Activity::SingletonActive { name, node, from })
    }
}

pub(super) fn is_singleton(kind: Kind, name: &[u8]) -> bool {
    kind == Kind::Singleton && !SLOT_PREFIXES.iter().any(|slot| name.starts_with(slot))
}
