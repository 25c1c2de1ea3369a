//! Connection options: addresses, ports, TLS and timeouts.

use std::path::PathBuf;

use clap::Args;

use super::values::Values;

/// Options shared by `tiebeam node` and the client commands.
#[derive(Debug, Args)]
pub(crate) struct NetworkArguments {
    #[command(flatten)]
    pub(crate) values: Values,
    /// Static node addresses, which bypass the epmd lookup.
    #[arg(long, value_name = "NAME@HOST=IP:PORT,...")]
    address: Vec<String>,
    /// Port that all nodes listen on, one node per host, so that epmd is not needed. Like erl
    /// -erl_epmd_port.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    common_port: Option<u16>,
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
