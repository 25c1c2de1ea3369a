//! Limits unauthenticated sockets by evicting the oldest.
//!
//! A new socket is always admitted, and the oldest is evicted, preferably from the same address. A
//! peer that stalls a thousand sockets thus evicts its own, while a responsive node gets through.
//! If new sockets were refused instead, stalled ones would lock others out until they timed out.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::Notify;

use crate::util::sync::Mutex;

/// The unauthenticated sockets, oldest first.
#[derive(Debug)]
pub(crate) struct PendingSockets {
    /// Maximum number of sockets.
    max: usize,
    max_per_address: usize,
    waiting: Mutex<VecDeque<Waiting>>,
}

#[derive(Debug)]
struct Waiting {
    address: IpAddr,
    accepted: Instant,
    evicted: Arc<Notify>,
}

/// A guard for an admitted socket. Once it is dropped, the socket no longer counts and cannot be
/// evicted.
#[derive(Debug)]
pub(crate) struct Permit {
    sockets: Arc<PendingSockets>,
    evicted: Arc<Notify>,
}

impl PendingSockets {
    pub(crate) fn new(max: usize, max_per_address: usize) -> Arc<PendingSockets> {
        Arc::new(PendingSockets {
            max: max.max(1),
            max_per_address: max_per_address.max(1),
            waiting: Mutex::default(),
        })
    }

    /// Admits a socket from `address`. The returned future completes when the socket is evicted.
    ///
    /// Age is determined by `accepted` rather than call order, because tasks start in any order.
    pub(crate) fn enter(
        self: &Arc<Self>,
        address: IpAddr,
        accepted: Instant,
    ) -> (Permit, impl Future<Output = ()> + Send + 'static) {
        let evicted = Arc::new(Notify::new());
        let mut waiting = self.waiting.lock();
        let same_address = |other: &Waiting| other.address == address;
        if waiting.iter().filter(|other| same_address(other)).count() >= self.max_per_address {
            let oldest = waiting.iter().position(same_address);
            Self::evict(&mut waiting, oldest);
        } else if waiting.len() >= self.max {
            Self::evict(&mut waiting, Some(0));
        }
        let older = waiting.partition_point(|other| other.accepted <= accepted);
        let socket = Waiting {
            address,
            accepted,
            evicted: Arc::clone(&evicted),
        };
        waiting.insert(older, socket);
        drop(waiting);
        let permit = Permit {
            sockets: Arc::clone(self),
            evicted: Arc::clone(&evicted),
        };
        (permit, async move { evicted.notified().await })
    }

    fn evict(waiting: &mut VecDeque<Waiting>, at: Option<usize>) {
        if let Some(removed) = at.and_then(|at| waiting.remove(at)) {
            removed.evicted.notify_one();
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut waiting = self.sockets.waiting.lock();
        if let Some(at) = waiting
            .iter()
            .position(|other| Arc::ptr_eq(&other.evicted, &self.evicted))
        {
            waiting.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::time::Duration;

    fn is_evicted(evicted: impl Future<Output = ()>) -> bool {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        pin!(evicted).as_mut().poll(&mut context).is_ready()
    }

    #[test]
    fn oldest_socket_of_same_address_is_evicted() {
        let sockets = PendingSockets::new(3, 2);
        let enter = |address| sockets.enter(address, Instant::now());
        let [a, b] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse::<IpAddr>().unwrap());
        let (_permit_b, evicted_b) = enter(b);
        let (_permit_1, evicted_1) = enter(a);
        let (permit_2, evicted_2) = enter(a);
        let (_permit_3, evicted_3) = enter(a);
        assert!(is_evicted(evicted_1));
        drop(permit_2);
        let (_permit_4, evicted_4) = enter(a);
        assert!(!is_evicted(evicted_2), "it had left before");
        let (_permit_5, evicted_5) = enter("10.0.0.3".parse().unwrap());
        assert!(
            is_evicted(evicted_b),
            "the oldest of all, when the room is full"
        );
        assert!(!is_evicted(evicted_3) && !is_evicted(evicted_4) && !is_evicted(evicted_5));
    }

    /// A node dials just after a peer has stalled many sockets, but its task starts before theirs.
    #[test]
    fn newest_socket_is_never_evicted() {
        let sockets = PendingSockets::new(8, 2);
        let (address, started_at) = (IpAddr::from([10, 0, 0, 1]), Instant::now());
        let enter = |second| sockets.enter(address, started_at + Duration::from_secs(second));
        let (_permit, node) = enter(5);
        let stalled: Vec<_> = (0..5).map(enter).collect();
        assert!(!is_evicted(node));
        let (_permits, stalled): (Vec<_>, Vec<_>) = stalled.into_iter().unzip();
        let evicted: Vec<_> = stalled.into_iter().map(is_evicted).collect();
        assert_eq!(evicted, [true, true, true, true, false]);
    }
}
