//! Distribution over TLS, compatible with `erl -proto_dist inet_tls`.
//!
//! A node acts as both server and client, and presents the same certificate in both roles. TLS 1.2
//! and 1.3 are supported.
//!
//! Source: OTP manual, *Secure Socket Layer User's Guide*, "Erlang Distribution over TLS";
//! `inet_tls_dist.erl`.

#[cfg(not(feature = "tls-no-provider"))]
mod disabled;
#[cfg(feature = "tls-no-provider")]
mod pem;
mod reload;
#[cfg(feature = "tls-no-provider")]
mod rustls;

use std::io;
use std::path::PathBuf;

#[cfg(not(feature = "tls-no-provider"))]
pub(crate) use disabled::{Tls, TlsStream};
pub(crate) use reload::ReloadingConfig;
#[cfg(feature = "tls-no-provider")]
pub(crate) use rustls::{Tls, TlsStream};

/// TLS configuration for all of a node's connections. Requires the `tls` feature. Either all nodes
/// in a cluster use TLS, or none. See [Crypto providers](crate::guide::networking#crypto-providers)
/// if your application also uses rustls.
///
/// The files are in PEM format. They are loaded at startup, and reloaded for the next connection
/// after they change. If the new files are invalid, the node logs a warning and keeps the old ones.
/// Outgoing connections always verify the peer. Otherwise a man in the middle could relay the
/// cookie handshake, and then read and inject messages.
///
/// TLS 1.2 and 1.3 are supported. A BEAM node renegotiates a TLS 1.2 connection after 2^28 records,
/// which a Rust node refuses, so the connection closes.
///
/// Every certificate but the root must be X.509 version 3. A certificate for an IP address must
/// list it both as an IP name and as a DNS name, because OTP 25 looks only among the DNS names, and
/// Rust nodes only among the IP names. If node names contain addresses, a certificate for a
/// service's name fails the host check, also for `bin/my_app rpc`.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct TlsConfig {
    /// The CA certificates used to verify peers.
    pub ca: PathBuf,
    /// This node's certificate chain (leaf first) and private key. Without them, a node cannot
    /// accept connections, and can only dial peers that do not require a client certificate. That
    /// suffices for [`EpmdMode::LookUpOnly`](crate::EpmdMode::LookUpOnly).
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Whether incoming connections must present a client certificate, like OTP's server options
    /// `{verify, verify_peer}, {fail_if_no_peer_cert, true}`. Otherwise none is requested, and only
    /// the cookie authenticates them. Default false.
    pub require_client_certificate: bool,
    /// Whether outgoing connections verify the peer's certificate against the host in its node
    /// name. Default true, like OTP's client option `{verify, verify_peer}`.
    ///
    /// The host must be a subject alternative name: `DNS` for a host name, and `IP` for an address.
    /// OTP expects addresses under `DNS` too, so mixed clusters need both entries. A client
    /// certificate only proves membership: neither this node nor OTP checks it for the peer's name.
    pub verify_host: bool,
}

impl TlsConfig {
    /// Creates a configuration that trusts the CAs in this file, and presents no certificate.
    pub fn new(ca: impl Into<PathBuf>) -> Self {
        Self {
            ca: ca.into(),
            identity: None,
            require_client_certificate: false,
            verify_host: true,
        }
    }

    /// Sets this node's certificate chain and private key.
    pub fn identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    /// Sets whether incoming connections must present a client certificate.
    pub fn require_client_certificate(mut self, require: bool) -> Self {
        self.require_client_certificate = require;
        self
    }

    /// Sets whether outgoing connections verify the peer's host name.
    pub fn verify_host(mut self, verify: bool) -> Self {
        self.verify_host = verify;
        self
    }
}

/// An invalid TLS configuration.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// This crate was built without TLS.
    #[error("this application was built without TLS; enable the `tls` feature of tiebeam_node")]
    NotBuilt,
    /// A file cannot be read.
    #[error("failed to read the PEM file {}: {reason}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error message.
        reason: String,
    },
    /// A file lacks the expected PEM section.
    #[error(
        "no {wanted} found in {}; expected a PEM file with a section of that type",
        .path.display()
    )]
    Empty {
        /// The file.
        path: PathBuf,
        /// The expected content.
        wanted: &'static str,
    },
    /// The CA file contains an invalid CA certificate.
    #[error("invalid CA certificate in {}: {reason}", .path.display())]
    Authority {
        /// The file.
        path: PathBuf,
        /// The error message.
        reason: String,
    },
    /// The certificate or key is invalid, or they do not match.
    #[error(
        "the certificate in {} cannot be used with the key in {}: {reason}",
        .certificate.display(),
        .key.display()
    )]
    Identity {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The error message.
        reason: String,
    },
    /// The node accepts incoming connections, but has no certificate to present.
    #[error("missing TLS identity; a node that accepts connections needs a certificate and a key")]
    NoIdentity,
    /// This crate was built with `tls-no-provider`, and no rustls crypto provider is installed.
    #[error(
        "no rustls crypto provider is installed; call CryptoProvider::install_default before the \
         node starts, or enable the `tls` feature of tiebeam_node"
    )]
    NoProvider,
    /// This node's certificate cannot be used with any key.
    #[error("invalid certificate in {}: {reason}", .path.display())]
    Certificate {
        /// The file.
        path: PathBuf,
        /// The error message.
        reason: String,
    },
}

/// A TLS error on a connection to a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsFailure {
    /// This node rejected the peer's certificate.
    #[error("invalid peer certificate: {0}")]
    Certificate(String),
    /// The peer closed the connection with this alert.
    #[error("the peer rejected the TLS connection: {0}")]
    Alert(String),
    /// The peer does not use TLS.
    #[error(
        "the peer does not speak TLS and this node does; enable it on all nodes (erl -proto_dist \
         inet_tls), or on none"
    )]
    NotTls,
    /// The peer closed the stream without an alert, which is typical of a node without TLS.
    #[error(
        "the peer closed the TLS handshake without an alert, so it may not use TLS; enable it on \
         all nodes (erl -proto_dist inet_tls), or on none"
    )]
    Closed,
    /// The host in the peer's node name is not a valid TLS server name.
    #[error("invalid TLS server name '{0}'; use a valid host name or IP address in the node name")]
    Host(String),
    /// Negotiation failed, or the peer violated the protocol.
    #[error("TLS with the peer failed: {0}")]
    Protocol(String),
}

impl TlsFailure {
    /// Extracts the TLS error from an I/O error, if it wraps one. Any read may fail this way,
    /// because a TLS 1.3 client only learns on its first read that its certificate was rejected.
    pub(crate) fn from_io_error(error: &io::Error) -> Option<Self> {
        let own = error.get_ref()?.downcast_ref::<Self>();
        own.cloned().or_else(|| Tls::failure(error))
    }
}

impl From<TlsFailure> for io::Error {
    fn from(failure: TlsFailure) -> Self {
        Self::other(failure)
    }
}
