//! Name and group events with the registrations that they concern.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tiebeam_core::registry::{Gone, Key, What};

use crate::cluster::registry::table::Row;
use crate::cluster::registry::{Registration, RegistryEvent, RegistryEvents};
use crate::term::name::Name;
use crate::util::stream::impl_stream;

/// An event with the entry's registration before and after it, returned by [`EntryEvents::recv`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryEvent {
    /// The change.
    pub event: RegistryEvent,
    /// The registration that the change removed or overwrote, with its last metadata.
    pub previous: Option<Registration>,
    /// The registration that the change added.
    pub current: Option<Registration>,
}

/// A subscription whose events carry metadata; see [`RegistryEvents::with_metadata`].
#[derive(Debug)]
pub struct EntryEvents {
    events: RegistryEvents,
    /// The rows of a departed node, and how many of them have been considered.
    purged: (Arc<[(Key, Row)]>, usize),
    /// The event that follows them.
    next: Option<EntryEvent>,
    /// Makes the table collect the rows that it purges.
    _interest: Option<Arc<()>>,
}

impl RegistryEvents {
    /// Adds the entry's registration before and after each change, so that a subscriber can keep
    /// totals by metadata without a copy of the registry.
    ///
    /// Each entry of a departed node gets an event of its own, with the reason
    /// [`Missed`](crate::RemovalReason::Missed), before or after [`RegistryEvent::Purged`]. After
    /// [`RegistryEvent::Missed`], subscribe again, and count the current entries.
    ///
    /// ```no_run
    /// # async fn run(names: tiebeam_node::Registry) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut online = std::collections::HashMap::<String, i64>::new();
    /// let mut events = names.subscribe().with_metadata();
    /// while let Some(event) = events.recv().await {
    ///     for (device, change) in [(event.previous, -1), (event.current, 1)] {
    ///         if let Some(device) = device {
    ///             *online.entry(device.meta()?).or_default() += change;
    ///         }
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_metadata(self) -> EntryEvents {
        EntryEvents {
            _interest: self.purge_interest.upgrade(),
            events: self,
            purged: Default::default(),
            next: None,
        }
    }
}

impl EntryEvents {
    /// Receives the next event, or `None` once the local cluster server has exited.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<EntryEvent> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<EntryEvent>> {
        loop {
            if let Some(event) = self.next_purged().or_else(|| self.next.take()) {
                return Poll::Ready(Some(event));
            }
            let Some(keyed) = ready!(self.events.poll_relevant(cx)) else {
                return Poll::Ready(None);
            };
            self.purged = (keyed.purged.unwrap_or_default(), 0);
            self.next = keyed.event.map(|event| EntryEvent {
                event,
                previous: keyed.previous.map(Registration::from_row),
                current: keyed.current.map(Registration::from_row),
            });
        }
    }

    fn next_purged(&mut self) -> Option<EntryEvent> {
        let (rows, index) = &mut self.purged;
        let mut rest = rows[*index..].iter().inspect(|_| *index += 1);
        let (key, row) = rest.find(|(key, _)| self.events.covers(key))?;
        let name = Name::from_bytes_unchecked(key.name());
        let (pid, gone) = (row.pid.clone(), Gone::Missed);
        Some(EntryEvent {
            event: match key.what() {
                What::Name => RegistryEvent::Unregistered { name, pid, gone },
                What::Member => RegistryEvent::Left {
                    group: name,
                    pid,
                    gone,
                },
            },
            previous: Some(Registration::from_row(row.clone())),
            current: None,
        })
    }
}

impl_stream!(EntryEvents => EntryEvent);
