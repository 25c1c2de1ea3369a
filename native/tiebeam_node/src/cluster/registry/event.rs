//! Events about names and groups, for subscribers.

use std::sync::Arc;

use tiebeam_core::NodeName;
use tiebeam_core::registry::{Change, Departure, Entry, Gone, Key, Loss, What};
use tiebeam_wire::Pid;
use tokio::sync::broadcast;

use crate::cluster::codec::{Atoms, pid_of};
use crate::term::name::Name;

/// Events that are kept for a slow subscriber: enough for some turns of the driver while a node with many names joins. A
/// subscriber that falls further behind is told how many events it missed.
pub(in crate::cluster) const MAX_REGISTRY_EVENTS: usize = 4096;

/// A change of names or groups, as this node sees it. [`RegistryEvents::recv`] returns it; look-ups show the change already.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegistryEvent {
    /// A name was registered.
    Registered {
        /// The name.
        name: Name,
        /// Its process.
        pid: Pid,
    },
    /// A name has new metadata, and the same process as before.
    Updated {
        /// The name.
        name: Name,
        /// Its process.
        pid: Pid,
    },
    /// A name has another process. The earlier one lost a conflict, or ended while the new one was waiting for the name.
    Replaced {
        /// The name.
        name: Name,
        /// The process that has it now.
        pid: Pid,
        /// The process that had it.
        was: Pid,
    },
    /// A name was removed.
    Unregistered {
        /// The name.
        name: Name,
        /// The process that had it.
        pid: Pid,
        /// Why it was removed.
        gone: Gone,
    },
    /// A process of this node lost its name. Only the node of the process gets this event.
    Lost {
        /// The name.
        name: Name,
        /// The process.
        pid: Pid,
        /// The process that has the name now, if any.
        kept: Option<Pid>,
    },
    /// A process of this node got the name that it was waiting for.
    Promoted {
        /// The name.
        name: Name,
        /// The process.
        pid: Pid,
    },
    /// A process joined a group.
    Joined {
        /// The group.
        group: Name,
        /// The process.
        pid: Pid,
    },
    /// A member of a group has new metadata.
    Rejoined {
        /// The group.
        group: Name,
        /// The process.
        pid: Pid,
    },
    /// A process left a group.
    Left {
        /// The group.
        group: Name,
        /// The process.
        pid: Pid,
        /// Why it left.
        gone: Gone,
    },
    /// All names and memberships that a node answered for were removed at once. There are no further events for each of
    /// them.
    Purged {
        /// The node.
        node: NodeName,
        /// Why the node is gone.
        departure: Departure,
    },
    /// The subscriber was so slow that this many events, of all scopes, were dropped; look-ups have the present state.
    Missed(u64),
}

/// An event with the key that it is about, by which subscriptions choose their events.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct KeyedEvent {
    /// The name or membership; `None` for a purge, which all subscribers get.
    about: Option<Key>,
    event: RegistryEvent,
}

impl KeyedEvent {
    pub(in crate::cluster) fn change(change: &Change, atoms: &mut Atoms) -> Option<Self> {
        let name = |key: &Key| Name::of(key.name());
        let entry_of = |entry: &Entry, atoms: &mut Atoms| {
            Some((
                entry.key.clone(),
                name(&entry.key),
                pid_of(&entry.pid, atoms)?,
            ))
        };
        let (key, event) = match change {
            Change::Registered(entry) => {
                let (key, name, pid) = entry_of(entry, atoms)?;
                (key, RegistryEvent::Registered { name, pid })
            }
            Change::Updated(entry) => {
                let (key, name, pid) = entry_of(entry, atoms)?;
                (key, RegistryEvent::Updated { name, pid })
            }
            Change::Replaced { entry, was } => {
                let (key, name, pid) = entry_of(entry, atoms)?;
                let was = pid_of(was, atoms)?;
                (key, RegistryEvent::Replaced { name, pid, was })
            }
            Change::Unregistered { key, pid, gone } => {
                let (name, pid, gone) = (name(key), pid_of(pid, atoms)?, *gone);
                (key.clone(), RegistryEvent::Unregistered { name, pid, gone })
            }
            Change::Joined(entry) => {
                let (key, group, pid) = entry_of(entry, atoms)?;
                (key, RegistryEvent::Joined { group, pid })
            }
            Change::Rejoined(entry) => {
                let (key, group, pid) = entry_of(entry, atoms)?;
                (key, RegistryEvent::Rejoined { group, pid })
            }
            Change::Left { key, pid, gone } => {
                let (group, pid, gone) = (name(key), pid_of(pid, atoms)?, *gone);
                (key.clone(), RegistryEvent::Left { group, pid, gone })
            }
            Change::Purged {
                node, departure, ..
            } => {
                return Some(Self {
                    about: None,
                    event: RegistryEvent::Purged {
                        node: node.clone(),
                        departure: *departure,
                    },
                });
            }
        };
        Some(Self {
            about: Some(key),
            event,
        })
    }

    pub(in crate::cluster) fn lost(loss: &Loss, atoms: &mut Atoms) -> Option<Self> {
        let kept = loss.kept.as_ref();
        Some(Self {
            about: Some(loss.key.clone()),
            event: RegistryEvent::Lost {
                name: Name::of(loss.key.name()),
                pid: pid_of(&loss.pid, atoms)?,
                kept: kept.and_then(|kept| pid_of(kept, atoms)),
            },
        })
    }

    pub(in crate::cluster) fn promoted(key: &Key, pid: &[u8], atoms: &mut Atoms) -> Option<Self> {
        Some(Self {
            about: Some(key.clone()),
            event: RegistryEvent::Promoted {
                name: Name::of(key.name()),
                pid: pid_of(pid, atoms)?,
            },
        })
    }
}

/// A subscription to the names or the groups of one scope; see [`Registry::subscribe`](crate::Registry::subscribe) and
/// [`Groups::subscribe`](crate::Groups::subscribe).
#[derive(Debug)]
pub struct RegistryEvents {
    receiver: broadcast::Receiver<KeyedEvent>,
    scope: Arc<str>,
    what: What,
    filter: Filter,
}

/// The names of a scope that a subscription is about.
#[derive(Debug)]
enum Filter {
    All,
    Name(Name),
    Prefix(Name),
}

impl Filter {
    fn accepts(&self, key: &Key) -> bool {
        match self {
            Self::All => true,
            Self::Name(name) => **name.bytes() == *key.name(),
            Self::Prefix(prefix) => Name::of(key.name()).starts_with(prefix),
        }
    }
}

impl RegistryEvents {
    pub(in crate::cluster) fn new(
        receiver: broadcast::Receiver<KeyedEvent>,
        scope: Arc<str>,
        what: What,
    ) -> Self {
        Self {
            receiver,
            scope,
            what,
            filter: Filter::All,
        }
    }

    /// Restricts the subscription to one name or group, replacing an earlier restriction.
    /// [`RegistryEvent::Purged`] and [`RegistryEvent::Missed`] still arrive.
    #[must_use]
    pub fn name(self, name: impl Into<Name>) -> Self {
        let filter = Filter::Name(name.into());
        Self { filter, ..self }
    }

    /// Like [`name`](Self::name), for all names that [start with](Name::starts_with) a binary or
    /// with the elements of a tuple.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<Name>) -> Self {
        let filter = Filter::Prefix(prefix.into());
        Self { filter, ..self }
    }

    /// Drops the next event that has arrived already, of any scope, and returns whether there was one.
    pub(in crate::cluster) fn skip(&mut self) -> bool {
        use broadcast::error::TryRecvError;
        match self.receiver.try_recv() {
            Ok(_) | Err(TryRecvError::Lagged(_)) => true,
            Err(TryRecvError::Empty | TryRecvError::Closed) => false,
        }
    }

    /// Waits for the next event, and returns it; `None` when the cluster's process on this node has ended.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<RegistryEvent> {
        loop {
            match self.receiver.recv().await {
                Ok(KeyedEvent { about, event }) => {
                    let concerns = about.is_none_or(|key| {
                        key.what() == self.what
                            && key.scope() == &*self.scope
                            && self.filter.accepts(&key)
                    });
                    if concerns {
                        return Some(event);
                    }
                }
                Err(broadcast::error::RecvError::Lagged(count)) => {
                    return Some(RegistryEvent::Missed(count));
                }
                Err(broadcast::error::RecvError::Closed) => return None,
            }
        }
    }
}
