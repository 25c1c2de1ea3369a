//! OTP's link protocol for one process, as a pure state machine.
//!
//! Both sides may link and unlink concurrently, so their signals can cross. An unlink completes
//! only when the other side acknowledges it. Until then the link remains as inactive, and its
//! signals are ignored. Source: *Distribution Protocol*, "Link Protocol" and "New Link Protocol".

use std::collections::HashMap;

use tiebeam_wire::Pid;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Active,
    /// This process unlinked, and is awaiting the acknowledgement with this id.
    Unlinking(u64),
    /// The connection was lost, and the process has not been notified yet.
    Lost,
}

/// The links of one process, keyed by the linked pid.
#[derive(Debug, Default)]
pub(crate) struct Links {
    links: HashMap<Pid, Link>,
    /// The last unlink id. Ids only need to be unique among unacknowledged unlinks.
    last_unlink: u64,
}

impl Links {
    /// Links this process to another. Returns true if LINK must be sent.
    pub(crate) fn link(&mut self, to: &Pid) -> bool {
        match self.links.get(to) {
            // A lost link still delivers its exit signal, as if this call had preceded the
            // disconnect.
            Some(Link::Active | Link::Lost) => false,
            Some(Link::Unlinking(_)) | None => {
                self.links.insert(to.clone(), Link::Active);
                true
            }
        }
    }

    /// Handles LINK. It is ignored during an unlink, because the sender will see our UNLINK_ID. If
    /// the link is lost, the signal arrived on a new connection: the link is restored, and the loss
    /// need not be reported.
    pub(crate) fn linked_by(&mut self, from: Pid) {
        let link = self.links.entry(from).or_insert(Link::Active);
        if *link == Link::Lost {
            *link = Link::Active;
        }
    }

    /// Unlinks this process from another. Returns the id to send in UNLINK_ID, if there was an
    /// active link.
    pub(crate) fn unlink(&mut self, to: &Pid) -> Option<u64> {
        if self.links.get(to) == Some(&Link::Lost) {
            // The other side has lost the link too. Sending the signal could remove a link made on
            // the next connection.
            self.links.remove(to);
        }
        let link = self
            .links
            .get_mut(to)
            .filter(|link| **link == Link::Active)?;
        self.last_unlink += 1;
        *link = Link::Unlinking(self.last_unlink);
        Some(self.last_unlink)
    }

    /// Handles UNLINK_ID, which must be acknowledged in any state.
    pub(crate) fn unlinked_by(&mut self, from: &Pid) {
        if self.links.get(from) == Some(&Link::Active) {
            self.links.remove(from);
        }
    }

    /// Handles UNLINK_ID_ACK.
    pub(crate) fn acknowledged(&mut self, from: &Pid, id: u64) {
        if self.links.get(from) == Some(&Link::Unlinking(id)) {
            self.links.remove(from);
        }
    }

    /// Handles EXIT. Returns whether it takes effect, which it does not if the link is inactive or
    /// absent.
    pub(crate) fn exited(&mut self, from: &Pid) -> bool {
        matches!(self.links.remove(from), Some(Link::Active | Link::Lost))
    }

    /// Marks the links to matching pids as lost after a disconnect. Returns the pids of the active
    /// links, each of which must be completed with [`Links::remove_lost`]. Inactive links are
    /// dropped silently, because their acknowledgement can no longer arrive.
    pub(crate) fn lose(&mut self, test: impl Fn(&Pid) -> bool) -> Vec<Pid> {
        self.links
            .retain(|pid, link| !matches!(link, Link::Unlinking(_)) || !test(pid));
        let mut lost = Vec::new();
        for (pid, link) in &mut self.links {
            if *link == Link::Active && test(pid) {
                *link = Link::Lost;
                lost.push(pid.clone());
            }
        }
        lost
    }

    /// Removes a lost link, and returns whether to notify the process. It may have unlinked in the
    /// meantime, or even relinked, in which case the link belongs to the next connection.
    pub(crate) fn remove_lost(&mut self, to: &Pid) -> bool {
        let lost = self.links.get(to) == Some(&Link::Lost);
        if lost {
            self.links.remove(to);
        }
        lost
    }

    /// Removes the links to matching pids, and returns those that were active.
    pub(crate) fn take(&mut self, mut test: impl FnMut(&Pid) -> bool) -> Vec<Pid> {
        let removed: Vec<(Pid, Link)> = self.links.extract_if(|pid, _| test(pid)).collect();
        removed
            .into_iter()
            .filter(|(_, link)| *link == Link::Active)
            .map(|(pid, _)| pid)
            .collect()
    }

    /// The number of links, active or not.
    pub(crate) fn len(&self) -> usize {
        self.links.len()
    }

    /// The actively linked pids.
    pub(crate) fn active(&self) -> impl Iterator<Item = &Pid> {
        self.links
            .iter()
            .filter(|(_, link)| **link == Link::Active)
            .map(|(pid, _)| pid)
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_wire::Atom;

    use super::*;

    fn pid(id: u32) -> Pid {
        Pid {
            node: Atom::of("a@h"),
            id,
            serial: 0,
            creation: 1,
        }
    }

    #[test]
    fn linking_twice_sends_once() {
        let mut links = Links::default();
        assert!(links.link(&pid(1)));
        assert!(!links.link(&pid(1)));
    }

    #[test]
    fn link_crossing_unlink_is_ignored() {
        let mut links = Links::default();
        links.link(&pid(1));
        let id = links.unlink(&pid(1)).unwrap();
        links.linked_by(pid(1));
        assert!(
            !links.exited(&pid(1)),
            "the unlink came last, the exit must not count"
        );
        links.acknowledged(&pid(1), id);
        assert_eq!(links.active().count(), 0);
    }

    #[test]
    fn relink_survives_unlink_ack() {
        let mut links = Links::default();
        links.link(&pid(1));
        let id = links.unlink(&pid(1)).unwrap();
        assert!(
            links.link(&pid(1)),
            "LINK must be sent: the other side has removed its entry"
        );
        links.acknowledged(&pid(1), id);
        assert!(links.exited(&pid(1)));
    }

    #[test]
    fn stale_unlink_ack_is_ignored() {
        let mut links = Links::default();
        links.link(&pid(1));
        let first = links.unlink(&pid(1)).unwrap();
        links.link(&pid(1));
        let second = links.unlink(&pid(1)).unwrap();
        links.acknowledged(&pid(1), first);
        assert!(!links.exited(&pid(1)));
        links.link(&pid(1));
        links.acknowledged(&pid(1), second);
        assert_eq!(links.active().count(), 1);
    }

    /// A process relinks while a disconnect is being processed. Its LINK is sent on the next
    /// connection, so the earlier disconnect must not remove the new link.
    #[test]
    fn relink_during_disconnect_uses_next_connection() {
        let mut links = Links::default();
        links.link(&pid(1));
        assert_eq!(links.lose(|_| true), [pid(1)]);
        assert!(
            !links.link(&pid(1)),
            "it is still linked, and will hear of the loss"
        );
        assert_eq!(links.unlink(&pid(1)), None, "there is nobody to tell");
        assert!(
            !links.remove_lost(&pid(1)),
            "who has unlinked hears nothing"
        );
        assert!(links.link(&pid(1)));
        assert!(!links.remove_lost(&pid(1)));
        assert_eq!(links.active().count(), 1);
    }

    #[test]
    fn new_link_survives_previous_disconnect() {
        let mut links = Links::default();
        links.link(&pid(1));
        links.lose(|_| true);
        links.linked_by(pid(1));
        assert!(!links.remove_lost(&pid(1)));
        assert_eq!(links.active().count(), 1);
    }

    #[test]
    fn lost_link_fires_once() {
        let mut links = Links::default();
        links.link(&pid(1));
        links.link(&pid(2));
        links.unlink(&pid(2));
        assert_eq!(links.lose(|_| true), [pid(1)]);
        assert_eq!(links.lose(|_| true), []);
        assert!(links.remove_lost(&pid(1)));
        assert!(!links.remove_lost(&pid(1)));
        assert_eq!(links.len(), 0);
    }

    #[test]
    fn unlinking_without_link_sends_nothing() {
        assert_eq!(Links::default().unlink(&pid(1)), None);
    }

    #[test]
    fn exit_without_link_is_ignored() {
        assert!(!Links::default().exited(&pid(1)));
    }
}
