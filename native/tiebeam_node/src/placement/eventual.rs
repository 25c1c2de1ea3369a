//! Claims for eventual singletons, which use a registry name instead of Raft.
//!
//! In the `default` scope, `{tiebeam, singleton, Name}` is both the name of the active node's
//! process and the group of all participants. `Tiebeam.Singleton.Eventual` uses the same names on
//! the BEAM.

use std::time::Duration;

use tiebeam_core::placement::keeper::{Event, Refused, Sharing};
use tiebeam_wire::Pid;

use super::singleton::SingletonHolder;
use super::task::Task;
use crate::cluster::leadership::Token;
use crate::cluster::registry::{RegisterOptions, RegistryError};
use crate::node::process::Signal;
use crate::util::time::core_duration;

/// Placeholder token for applications. Without consensus, a token cannot fence anything.
pub(super) const NO_TOKEN: Token = Token(0);

impl Task {
    /// Whether the claim is a registry name rather than a Raft claim.
    pub(super) fn is_eventual(&self) -> bool {
        matches!(self.sharing, Sharing::Eventual { .. })
    }

    pub(super) fn set_cooldown(&mut self, cooldown: Duration) {
        let cooldown = core_duration(cooldown);
        self.sharing = match self.is_eventual() {
            true => Sharing::Eventual { cooldown },
            false => Sharing::Standby { cooldown },
        };
    }

    /// Registers `own` under the name and returns the event for the slot reconciler. `token` is a
    /// node-local claim number.
    pub(super) async fn register(&self, own: &Pid, token: u64) -> Result<Event, RegistryError> {
        let options = RegisterOptions::internal().meta_term(&self.claim);
        let registry = self.cluster.registry();
        let reason = match registry.register_with(self.group(), own, options).await {
            Ok(()) => return Ok(Event::Granted { slot: 0, token }),
            Err(RegistryError::Taken { .. }) => Refused::Held,
            Err(RegistryError::Left | RegistryError::Ended) => Refused::Unanswered,
            Err(error) => return Err(error),
        };
        Ok(Event::Refused {
            slot: 0,
            why: reason,
        })
    }

    /// Releases the name. An error means that this node no longer holds it.
    pub(super) async fn unregister(&self, token: u64) -> Event {
        let _ = self.cluster.registry().unregister(self.group()).await;
        Event::GivenBack {
            slot: 0,
            token,
            done: true,
        }
    }

    /// Returns the active node, from a local table.
    pub(super) fn registered(&self) -> Option<SingletonHolder> {
        let found = self.cluster.registry().lookup(self.group())?;
        let meta = found.meta_term().ok()?;
        Some(SingletonHolder {
            pid: found.pid,
            token: NO_TOKEN,
            meta,
        })
    }
}

/// Whether this is the message `{tiebeam, Cluster, {lost, Scope, Name, Kept}}`: another node
/// registered the name earlier.
pub(super) fn is_name_lost(signal: &Signal) -> bool {
    let Signal::Message(message) = signal else {
        return false;
    };
    let event = match message.as_tuple() {
        Some([tag, _, event]) if tag.is_atom("tiebeam") => event.as_tuple(),
        _ => None,
    };
    matches!(event, Some([lost, _, _, _]) if lost.is_atom("lost"))
}
