//! Explains a refused connection to a node that may listen on loopback.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// Returns a clause for an error message, or nothing if loopback cannot be the cause.
pub(crate) fn loopback_hint(address: &SocketAddr, error: &io::Error) -> &'static str {
    let is_localhost = address.ip() == Ipv4Addr::LOCALHOST || address.ip() == Ipv6Addr::LOCALHOST;
    match error.kind() {
        io::ErrorKind::ConnectionRefused if !is_localhost => {
            "if the node listens only on loopback, put this address in its name and let it listen \
             there; otherwise "
        }
        _ => "",
    }
}
