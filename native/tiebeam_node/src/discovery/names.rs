//! Pure functions that convert DNS records to node names.

#[cfg(feature = "discovery")]
use std::net::IpAddr;

/// Returns `basename@address`, formatted like OTP's `inet:ntoa/1`, because node names are compared
/// bytewise.
#[cfg(feature = "discovery")]
pub(super) fn at_address(basename: &str, address: IpAddr) -> String {
    format!("{basename}@{address}")
}

/// Returns `basename@host`, without the trailing dot of an FQDN.
pub(super) fn at_host(basename: &str, host: &str) -> String {
    format!("{basename}@{}", host.strip_suffix('.').unwrap_or(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected strings are the output of `inet:ntoa/1` on OTP 25.
    #[cfg(feature = "discovery")]
    #[test]
    fn address_format_matches_otp() {
        for (input, written) in [
            ("10.0.0.5", "10.0.0.5"),
            ("fd00::5", "fd00::5"),
            ("fdaa:0:1a2b:a7b:7b:0:a:2", "fdaa:0:1a2b:a7b:7b:0:a:2"),
            ("fdaa:0:0:1:0:0:0:2", "fdaa:0:0:1::2"),
            ("1:0:0:2:0:0:3:4", "1::2:0:0:3:4"),
            ("::ffff:1.2.3.4", "::ffff:1.2.3.4"),
            ("::", "::"),
            ("::1", "::1"),
            ("1:2:3:4:5:6:7:0", "1:2:3:4:5:6:7:0"),
            ("0:2:3:4:5:6:7:8", "0:2:3:4:5:6:7:8"),
            ("64:ff9b::1.2.3.4", "64:ff9b::102:304"),
            ("FD00:ABCD::F", "fd00:abcd::f"),
        ] {
            let address = input.parse().unwrap();
            assert_eq!(at_address("app", address), format!("app@{written}"));
        }
    }

    #[test]
    fn trailing_dot_is_stripped() {
        assert_eq!(at_host("app", "a.example."), "app@a.example");
        assert_eq!(at_host("app", "a.example"), "app@a.example");
    }
}
