//! Address families in node names.

use core::net::IpAddr;

/// Whether one host is an IPv4 address and the other an IPv6 address.
///
/// A dual-stack platform lists each machine under both, but its node answers to only one name. So a
/// node never waits for a discovered address of the other family.
pub fn is_other_family(own_host: &str, host: &str) -> bool {
    let is_ipv6 = |host: &str| host.parse().map(|address: IpAddr| address.is_ipv6());
    matches!((is_ipv6(own_host), is_ipv6(host)), (Ok(own), Ok(other)) if own != other)
}
