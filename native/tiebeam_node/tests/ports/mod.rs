//! TCP ports for tests that must name a port before anything listens on it.

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns a free port, another one each time. It lies below the ports that the system assigns, so no other socket gets it
/// between this check and its use.
pub(crate) fn free_port() -> u16 {
    free_port_at(&[Ipv4Addr::LOCALHOST.into()])
}

/// Like [`free_port`], for a port that is free at all these addresses.
pub(crate) fn free_port_at(addresses: &[IpAddr]) -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Test programs that run side by side have close process ids, so a large factor keeps their ports apart.
    let first = std::process::id() % 20_000 * 7_919;
    (0..20_000)
        .map(|_| 10_000 + ((first + NEXT.fetch_add(1, Ordering::Relaxed)) % 20_000) as u16)
        .find(|port| {
            addresses
                .iter()
                .all(|address| TcpListener::bind((*address, *port)).is_ok())
        })
        .expect("a free port from 10000 to 30000")
}
