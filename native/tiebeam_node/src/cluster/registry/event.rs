//! Name and group events.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use tiebeam_core::NodeName;
use tiebeam_core::registry::{Change, Departure, Entry, Gone as RemovalReason, Key, Loss, What};
use tiebeam_wire::Pid;
use tokio::sync::broadcast;

use crate::cluster::codec::{Atoms, pid_of};
use crate::cluster::registry::Shared;
use crate::cluster::registry::table::{Removed, Row};
use crate::term::name::Name;
use crate::util::publisher::Subscription;
use crate::util::stream::{SourceStream, impl_stream};

/// Maximum number of events buffered for a slow subscriber: enough for several driver steps while a
/// node with many names joins. Beyond that, it gets a count of missed events.
pub(in crate::cluster) const MAX_REGISTRY_EVENTS: usize = 4096;

/// A name or group change observed by this node, returned by [`RegistryEvents::recv`]. Lookups
/// already reflect it.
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
    /// A name's metadata changed. Its holder is the same.
    Updated {
        /// The name.
        name: Name,
        /// Its process.
        pid: Pid,
    },
    /// A name changed holders. The previous holder was [replaced](crate::RegisterOptions::replace),
    /// lost a conflict, or exited while the new one was on standby.
    Replaced {
        /// The name.
        name: Name,
        /// The new holder.
        pid: Pid,
        /// The previous holder.
        was: Pid,
    },
    /// A name was removed.
    Unregistered {
        /// The name.
        name: Name,
        /// The previous holder.
        pid: Pid,
        /// Why it was removed.
        gone: RemovalReason,
    },
    /// A local process lost its name. Only that process's node emits this event.
    Lost {
        /// The name.
        name: Name,
        /// The process.
        pid: Pid,
        /// The current holder, if any.
        kept: Option<Pid>,
    },
    /// A local standby process acquired the name.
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
    /// A group member's metadata changed.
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
        gone: RemovalReason,
    },
    /// All names and memberships registered through a node were removed together, without
    /// individual events, unless the subscription is [with
    /// metadata](RegistryEvents::with_metadata).
    Purged {
        /// The node.
        node: NodeName,
        /// Why the node departed.
        departure: Departure,
    },
    /// The subscriber lagged, and this many events (across all scopes) were dropped. Lookups return
    /// the current state.
    ///
    /// The buffered events follow. If the subscriber lags again before it reads one, some or all of
    /// them are dropped and counted too, so that it catches up.
    Missed(u64),
}

/// An event with the key that subscriptions filter on.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct KeyedEvent {
    /// The name or membership; `None` for a purge, which all subscribers get.
    key: Option<Key>,
    /// `None` for a further batch of a purge.
    pub(super) event: Option<RegistryEvent>,
    pub(super) previous: Option<Row>,
    pub(super) current: Option<Row>,
    /// The rows of a departed node that were deleted before the event.
    pub(super) purged: Option<Arc<[(Key, Row)]>>,
}

impl KeyedEvent {
    fn new(key: Option<Key>, event: RegistryEvent) -> Self {
        Self {
            key,
            event: Some(event),
            ..Self::default()
        }
    }

    /// Adds the rows that the table has given up.
    pub(in crate::cluster) fn with_removed(self, removed: Removed) -> Self {
        Self {
            previous: removed.visible,
            purged: (!removed.purged.is_empty()).then(|| removed.purged.into()),
            ..self
        }
    }

    pub(in crate::cluster) fn change(change: &Change, atoms: &mut Atoms) -> Option<Self> {
        let name = |key: &Key| Name::from_bytes_unchecked(key.name());
        let mut current = None;
        let mut entry_of = |entry: &Entry, atoms: &mut Atoms| {
            let row = current.insert(Row::from_entry(entry, atoms)?);
            Some((entry.key.clone(), name(&entry.key), row.pid.clone()))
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
                let (node, departure) = (node.clone(), *departure);
                return Some(Self::new(None, RegistryEvent::Purged { node, departure }));
            }
        };
        Some(Self {
            current,
            ..Self::new(Some(key), event)
        })
    }

    pub(in crate::cluster) fn lost(loss: &Loss, atoms: &mut Atoms) -> Option<Self> {
        let winner = loss.kept.as_ref();
        let event = RegistryEvent::Lost {
            name: Name::from_bytes_unchecked(loss.key.name()),
            pid: pid_of(&loss.pid, atoms)?,
            kept: winner.and_then(|winner| pid_of(winner, atoms)),
        };
        Some(Self::new(Some(loss.key.clone()), event))
    }

    pub(in crate::cluster) fn promoted(key: &Key, pid: &[u8], atoms: &mut Atoms) -> Option<Self> {
        let event = RegistryEvent::Promoted {
            name: Name::from_bytes_unchecked(key.name()),
            pid: pid_of(pid, atoms)?,
        };
        Some(Self::new(Some(key.clone()), event))
    }
}

/// A subscription to the names or the groups of one scope; see
/// [`Registry::subscribe`](crate::Registry::subscribe) and
/// [`Groups::subscribe`](crate::Groups::subscribe).
#[derive(Debug)]
pub struct RegistryEvents {
    receiver: SourceStream<Subscription<KeyedEvent>>,
    scope: Arc<str>,
    kind: What,
    filter: Filter,
    pub(super) purge_interest: Weak<()>,
}

/// Which names in the scope a subscription covers.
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
            Self::Prefix(prefix) => Name::from_bytes_unchecked(key.name()).starts_with(prefix),
        }
    }
}

impl RegistryEvents {
    pub(in crate::cluster) fn new(shared: &Shared, kind: What) -> Self {
        Self {
            receiver: shared.events.subscribe().into(),
            scope: shared.scope.clone(),
            kind,
            filter: Filter::All,
            purge_interest: Arc::downgrade(&shared.table.purge_interest),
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

    /// Discards the next queued event, from any scope. Returns whether it did.
    pub(in crate::cluster) fn skip(&mut self) -> bool {
        use broadcast::error::TryRecvError;
        let event = self.receiver.idle_source().map(Subscription::try_recv);
        matches!(event, Some(Ok(_) | Err(TryRecvError::Lagged(_))))
    }

    /// Receives the next event, or `None` once the local cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<RegistryEvent> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<RegistryEvent>> {
        while let Some(keyed) = ready!(self.poll_relevant(cx)) {
            if keyed.event.is_some() {
                return Poll::Ready(keyed.event);
            }
        }
        Poll::Ready(None)
    }

    pub(super) fn poll_relevant(&mut self, cx: &mut Context<'_>) -> Poll<Option<KeyedEvent>> {
        while let Some(received) = ready!(self.receiver.poll_recv(cx)) {
            let keyed = received
                .unwrap_or_else(|count| KeyedEvent::new(None, RegistryEvent::Missed(count)));
            if keyed.key.as_ref().is_none_or(|key| self.covers(key)) {
                return Poll::Ready(Some(keyed));
            }
        }
        Poll::Ready(None)
    }

    pub(super) fn covers(&self, key: &Key) -> bool {
        key.what() == self.kind && key.scope() == &*self.scope && self.filter.accepts(key)
    }
}

impl_stream!(RegistryEvents => RegistryEvent);
