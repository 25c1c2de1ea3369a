//! TCP socket setup.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The listen backlog. Beyond it the OS drops connection attempts, which peers retry after a
/// second. OTP uses 128, which is too small for hundreds of nodes starting together.
const BACKLOG: u32 = 1024;

/// Delay after an accept error such as "too many open files", which an immediate retry would hit
/// again.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Listens on `address`; port 0 selects a free port. Sets `SO_REUSEADDR`, so that a port can be
/// rebound immediately. The IPv6 wildcard address also accepts IPv4, regardless of the OS default.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Enables `TCP_NODELAY` and keepalive, as OTP does.
pub(super) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_keepalive(true)
}
