//! Connection options: addresses, ports, TLS and timeouts.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use tiebeam_node::wire::handshake::NodeName;
use tiebeam_node::{Config, TlsConfig, split_list};

use super::seconds;

/// One occurrence of `--address`.
type Addresses = Vec<(String, SocketAddr)>;

/// Options shared by `tiebeam node` and the client commands.
#[derive(Debug, Args)]
pub(crate) struct NetworkArguments {
    /// Static node addresses, which bypass the epmd lookup.
    #[arg(long, value_name = "NAME@HOST=IP:PORT,...", value_parser = addresses)]
    address: Vec<Addresses>,
    /// Port that all nodes listen on, one node per host, so that epmd is not needed. Like erl
    /// -erl_epmd_port.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) common_port: Option<u16>,
    /// Enable TLS and trust the CA certificates in this PEM file. Like erl -proto_dist inet_tls.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// This node's certificate (PEM). Required to accept connections, and to connect to peers that
    /// require a client certificate.
    #[arg(long, value_name = "FILE", requires_all = ["tls_ca", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Skip host name verification of the peer's certificate.
    #[arg(long, requires = "tls_ca")]
    tls_any_host: bool,
    /// How long a peer may be silent before it is considered down. Must be the same on all nodes.
    /// Client commands do not need it.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    net_ticktime: u32,
    /// Timeout for each handshake step, like OTP's net_setuptime.
    #[arg(long, value_name = "SECONDS", default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..))]
    net_setuptime: u32,
}

impl NetworkArguments {
    pub(crate) fn apply_to(&self, mut config: Config) -> Config {
        config.addresses.extend(self.address.concat());
        config.common_port = self.common_port;
        config.net_ticktime = seconds(self.net_ticktime);
        config.net_setuptime = seconds(self.net_setuptime);
        if let Some(ca) = &self.tls_ca {
            let mut tls = TlsConfig::new(ca).verify_host(!self.tls_any_host);
            tls.identity = self.tls_cert.clone().zip(self.tls_key.clone());
            config.tls = Some(tls);
        }
        config
    }
}

fn addresses(text: &str) -> Result<Addresses, String> {
    split_list(text).map(address).collect()
}

fn address(text: &str) -> Result<(String, SocketAddr), String> {
    let (name, address) = text
        .rsplit_once('=')
        .ok_or("expected NAME@HOST=IP:PORT, such as name@host=127.0.0.1:9100")?;
    let name = NodeName::parse(name).map_err(|error| error.to_string())?;
    let address = address.parse().map_err(|_| {
        format!(
            "invalid address '{address}'; expected IP:PORT, such as 127.0.0.1:9100 or [::1]:9100"
        )
    })?;
    Ok((name.as_str().to_owned(), address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_option_parses_ipv4_and_ipv6() {
        for (text, name, port) in [
            ("b@127.0.0.1=127.0.0.1:9100", "b@127.0.0.1", 9100),
            ("b@::1=[::1]:1", "b@::1", 1),
            ("b@h=x=10.0.0.1:2", "b@h=x", 2),
        ] {
            let (parsed, address) = address(text).unwrap();
            assert_eq!((parsed.as_str(), address.port()), (name, port));
        }
        for text in [
            "b@h",
            "b@h=9100",
            "b@h=::1:9100:x",
            "b=127.0.0.1:1",
            "=127.0.0.1:1",
        ] {
            assert!(address(text).is_err(), "{text}");
        }
    }
}
