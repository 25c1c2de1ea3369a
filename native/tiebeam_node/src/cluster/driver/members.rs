//! Publishes the member list to handles.

use std::sync::Arc;

use tiebeam_core::{Cluster, Duration, Instant, Member, Notice};
use tokio::sync::watch;

/// Refresh interval for round-trip times, the only member field that changes without a notice.
const REFRESH: Duration = Duration::from_secs(1);

/// The published member list.
pub(in crate::cluster) struct Members {
    published: watch::Sender<Arc<[Member]>>,
    /// When `published` was set.
    since: Instant,
}

impl Members {
    pub(in crate::cluster) fn new(published: watch::Sender<Arc<[Member]>>) -> Self {
        Self {
            published,
            since: Instant::ZERO,
        }
    }

    /// Publishes the list if a notice reports a change, or if the round-trip times are stale.
    pub(super) fn show(&mut self, now: Instant, notices: &[Notice], core: &Cluster) {
        let changed = notices.iter().any(|notice| match notice {
            Notice::Up(_)
            | Notice::Down(_)
            | Notice::Left(_)
            | Notice::Refreshed(_)
            | Notice::Suspect(_)
            | Notice::Recovered(_)
            | Notice::Updated(_)
            | Notice::Contested { .. }
            | Notice::Conflict { .. }
            | Notice::Forgotten(_) => true,
            Notice::Stalled { .. }
            | Notice::Health { .. }
            | Notice::Broadcast { .. }
            | Notice::Refused { .. }
            | Notice::Ignored { .. } => false,
        });
        if changed || now.since(self.since) >= REFRESH {
            self.since = now;
            let members: Arc<[Member]> = core.view().members().cloned().collect();
            self.published.send_if_modified(|published| {
                let changed = *published != members;
                *published = members;
                changed
            });
        }
    }
}
