//! TCP ports for tests that must name a port before anything listens on it.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

/// Returns a different free port on each call. It is below the ephemeral range, so the OS cannot
/// assign it to another socket before it is used.
pub(crate) fn free_port() -> u16 {
    free_port_at(&[Ipv4Addr::LOCALHOST.into()])
}

/// Like [`free_port`], for a port that is free at all these addresses.
pub(crate) fn free_port_at(addresses: &[IpAddr]) -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Concurrent test binaries have similar process ids, so a large factor separates their ports.
    let first = std::process::id() % 20_000 * 7_919;
    (0..20_000)
        .map(|_| 10_000 + ((first + NEXT.fetch_add(1, Ordering::Relaxed)) % 20_000) as u16)
        .find(|port| {
            addresses
                .iter()
                .all(|address| probe(*address, *port).is_ok())
        })
        .expect("a free port from 10000 to 30000")
}

/// Binds without listening. A process that another test is spawning holds a copy of the socket
/// until it calls `exec`, and a copy of a listener would keep the port in use.
fn probe(address: IpAddr, port: u16) -> io::Result<()> {
    let socket = match address {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind((address, port).into())
}
