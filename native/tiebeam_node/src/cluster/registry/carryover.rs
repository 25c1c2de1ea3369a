//! Carries the application's names and memberships over to the node's next cluster server, so that
//! no process runs on without them. The BEAM counterpart is `Tiebeam.Server.Carryover`.

use std::fmt;
use std::sync::OnceLock;

use tiebeam_core::Cluster;
use tiebeam_core::registry::Command;

use super::Shared;
use crate::cluster::status::is_internal;
use crate::util::sync::Mutex;

/// What a cluster server leaves to its successor.
#[derive(Default)]
pub(in crate::cluster) struct Carryover {
    entries: OnceLock<Mutex<Vec<Command>>>,
    successor: OnceLock<Shared>,
}

impl Carryover {
    /// Keeps the entries of a core that has left, or whose server exits.
    pub(in crate::cluster) fn save(&self, core: &Cluster) {
        let is_carried = |entry: &Command| match entry {
            Command::Register { scope, name, .. }
            | Command::Join {
                scope, group: name, ..
            } => !is_internal(scope, name),
            _ => false,
        };
        (self.entries).get_or_init(|| Mutex::new(core.own_entries().filter(is_carried).collect()));
    }

    /// Returns the entries that the successor must restore.
    pub(in crate::cluster) fn hand_over(&self, successor: &Shared) -> Vec<Command> {
        self.successor.get_or_init(|| successor.clone());
        let entries = self.entries.get();
        entries.map_or_else(Vec::new, |entries| std::mem::take(&mut *entries.lock()))
    }
}

impl fmt::Debug for Carryover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Carryover").finish_non_exhaustive()
    }
}

impl Shared {
    /// This handle, or that of the latest cluster server if the node has rejoined.
    pub(super) fn latest(&self) -> &Self {
        let mut latest = self;
        while let Some(successor) = latest.table.carryover.successor.get() {
            latest = successor;
        }
        latest
    }

    /// Like [`Shared::latest`], with this handle's settings.
    pub(super) fn renewed(&self) -> Self {
        Self {
            scope: self.scope.clone(),
            hide_suspects: self.hide_suspects,
            ..self.latest().clone()
        }
    }
}
