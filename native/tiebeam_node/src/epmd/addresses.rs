//! Selects the addresses that the embedded epmd binds.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::LOOPBACK;
use crate::util::list::split_list;

/// Returns the addresses in bind order: loopback, then those in `list`, or `default` if it is empty.
///
/// `list` is the value of `ERL_EPMD_ADDRESS`. As in OTP, commas or spaces separate its entries.
pub(super) fn to_bind(list: &str, default: IpAddr) -> io::Result<Vec<IpAddr>> {
    let entries = split_list(list);
    let mut requested = entries.map(parse).collect::<io::Result<Vec<_>>>()?;
    if requested.is_empty() {
        requested.push(default);
    }
    // A wildcard address covers its family. The IPv6 wildcard also covers IPv4.
    let any_v4 = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let any_v6 = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    if requested.contains(&any_v6) {
        return Ok(vec![any_v6]);
    }
    let mut addresses = Vec::new();
    for &ip in LOOPBACK.iter().chain(&requested) {
        let is_covered = ip.is_ipv4() && requested.contains(&any_v4);
        let ip = if is_covered { any_v4 } else { ip };
        if !addresses.contains(&ip) {
            addresses.push(ip);
        }
    }
    Ok(addresses)
}

fn parse(entry: &str) -> io::Result<IpAddr> {
    entry.parse().map_err(|_| {
        let message = format!("invalid IP address {entry:?} in ERL_EPMD_ADDRESS");
        io::Error::new(io::ErrorKind::InvalidInput, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_replaces_default_and_keeps_loopback() {
        for (list, default, expected) in [
            ("", "0.0.0.0", "[0.0.0.0, ::1]"),
            (" ", "192.0.2.1", "[127.0.0.1, ::1, 192.0.2.1]"),
            ("'0.0.0.0'\r", "::", "[0.0.0.0, ::1]"),
            ("", "::", "[::]"),
            ("127.0.0.1", "0.0.0.0", "[127.0.0.1, ::1]"),
            ("::1, 192.0.2.2", "::", "[127.0.0.1, ::1, 192.0.2.2]"),
            ("192.0.2.2,0.0.0.0", "127.0.0.1", "[0.0.0.0, ::1]"),
        ] {
            let addresses = to_bind(list, default.parse().unwrap()).unwrap();
            assert_eq!(format!("{addresses:?}"), expected, "{list}");
        }
    }
}
