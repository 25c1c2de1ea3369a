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
pub(crate) struct WaitingRoom {
    /// Maximum number of sockets.
    most: usize,
    /// Maximum number of sockets per address.
    most_per_address: usize,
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
pub(crate) struct Place {
    room: Arc<WaitingRoom>,
    evicted: Arc<Notify>,
}

impl WaitingRoom {
    pub(crate) fn new(most: usize, most_per_address: usize) -> Arc<WaitingRoom> {
        Arc::new(WaitingRoom {
            most: most.max(1),
            most_per_address: most_per_address.max(1),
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
    ) -> (Place, impl Future<Output = ()> + Send + 'static) {
        let evicted = Arc::new(Notify::new());
        let mut waiting = self.waiting.lock();
        let from_there = |other: &Waiting| other.address == address;
        if waiting.iter().filter(|other| from_there(other)).count() >= self.most_per_address {
            let oldest = waiting.iter().position(from_there);
            Self::evict(&mut waiting, oldest);
        } else if waiting.len() >= self.most {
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
        let place = Place {
            room: Arc::clone(self),
            evicted: Arc::clone(&evicted),
        };
        (place, async move { evicted.notified().await })
    }

    fn evict(waiting: &mut VecDeque<Waiting>, at: Option<usize>) {
        if let Some(gone) = at.and_then(|at| waiting.remove(at)) {
            gone.evicted.notify_one();
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut waiting = self.room.waiting.lock();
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
    fn the_oldest_of_the_same_address_makes_room() {
        let room = WaitingRoom::new(3, 2);
        let enter = |address| room.enter(address, Instant::now());
        let [a, b] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse::<IpAddr>().unwrap());
        let (_place_b, evicted_b) = enter(b);
        let (_place_1, evicted_1) = enter(a);
        let (place_2, evicted_2) = enter(a);
        let (_place_3, evicted_3) = enter(a);
        assert!(is_evicted(evicted_1));
        drop(place_2);
        let (_place_4, evicted_4) = enter(a);
        assert!(!is_evicted(evicted_2), "it had left before");
        let (_place_5, evicted_5) = enter("10.0.0.3".parse().unwrap());
        assert!(
            is_evicted(evicted_b),
            "the oldest of all, when the room is full"
        );
        assert!(!is_evicted(evicted_3) && !is_evicted(evicted_4) && !is_evicted(evicted_5));
    }

    /// A node dials just after a peer has stalled many sockets, but its task starts before theirs.
    #[test]
    fn the_newest_socket_stays_although_it_entered_first() {
        let room = WaitingRoom::new(8, 2);
        let (address, began) = (IpAddr::from([10, 0, 0, 1]), Instant::now());
        let enter = |second| room.enter(address, began + Duration::from_secs(second));
        let (_place, node) = enter(5);
        let stalled: Vec<_> = (0..5).map(enter).collect();
        assert!(!is_evicted(node));
        let (_places, stalled): (Vec<_>, Vec<_>) = stalled.into_iter().unzip();
        let evicted: Vec<_> = stalled.into_iter().map(is_evicted).collect();
        assert_eq!(evicted, [true, true, true, true, false]);
    }
}
