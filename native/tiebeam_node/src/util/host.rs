//! Resolves the host in a node name.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// Like [`tokio::net::lookup_host`], but this machine's own name falls back to the loopback
/// address, as in OTP. On a laptop, it is often in neither DNS nor the hosts file.
pub(crate) async fn lookup_host(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match tokio::net::lookup_host((host, port)).await {
        Ok(addresses) => Ok(addresses.collect()),
        Err(_) if is_own_host(host) => Ok(vec![(Ipv4Addr::LOCALHOST, port).into()]),
        Err(error) => Err(error),
    }
}

/// Whether this is the machine's own name, with or without its domain.
pub(crate) fn is_own_host(host: &str) -> bool {
    hostname::get().is_ok_and(|own| is_own(host, &own.to_string_lossy()))
}

fn is_own(host: &str, own: &str) -> bool {
    let short = own.split_once('.').map_or(own, |(short, _)| short);
    host.eq_ignore_ascii_case(own) || host.eq_ignore_ascii_case(short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_name_is_short_or_long_in_any_case() {
        assert!(is_own("laptop", "Laptop.local"));
        assert!(is_own("laptop.local", "Laptop.local"));
        assert!(!is_own("laptop.example.com", "Laptop.local"));
        assert!(!is_own("lap", "laptop"));
    }
}
