//! Connections inside TLS, as `erl -proto_dist inet_tls` has them.
//!
//! Source: OTP manual, *Secure Socket Layer User's Guide*, "Erlang Distribution over TLS"; `inet_tls_dist.erl`.
//! A node is server and client: it shows one certificate in both roles. TLS 1.2 and 1.3 are spoken.

#[cfg(not(feature = "tls"))]
mod absent;
#[cfg(feature = "tls")]
mod pem;
mod renewal;
#[cfg(feature = "tls")]
mod rustls;

use std::io;
use std::path::PathBuf;

#[cfg(not(feature = "tls"))]
pub(crate) use absent::{Tls, TlsStream};
pub(crate) use renewal::Renewal;
#[cfg(feature = "tls")]
pub(crate) use rustls::{Tls, TlsStream};

/// TLS for all connections of a node, with the crate's feature `tls`. All nodes of a cluster use it, or none.
///
/// The files are PEM. They are read when the node starts, and again for the next connection after they were replaced. If the new files are
/// unusable, the node logs a warning and keeps the old ones. A peer that is dialled is always verified: otherwise an attacker between two
/// nodes could pass on the handshake of the cookie, and then read and write messages.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct TlsConfig {
    /// The authorities that sign the certificates of peers.
    pub ca: PathBuf,
    /// The certificate of this node, followed by the intermediate ones, and its key. A node without one can dial peers
    /// that do not ask for it, and cannot be dialled: enough for [`EpmdMode::LookUpOnly`](crate::EpmdMode::LookUpOnly).
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Whether peers that dial must show a certificate, too, as with OTP's `{verify, verify_peer}, {fail_if_no_peer_cert, true}` of a
    /// server. If not, they are not asked for one, and only the cookie proves that they belong to the cluster. Default false.
    pub require_client_certificate: bool,
    /// Whether the certificate of a peer that is dialled must be made out for the host in the peer's name: in a subject alternative name,
    /// as `DNS` for a host name and as `IP` for an address. (OTP looks for an address under `DNS` as well: nodes of both kinds on such a
    /// host need it twice.) Default true, as OTP checks with `{verify, verify_peer}` of a client. The certificate of a peer that dials
    /// proves membership, not a name: neither this node nor OTP looks for the peer's name in it.
    pub verify_host: bool,
}

impl TlsConfig {
    /// Trusts these authorities, and shows no certificate.
    pub fn new(ca: impl Into<PathBuf>) -> Self {
        Self {
            ca: ca.into(),
            identity: None,
            require_client_certificate: false,
            verify_host: true,
        }
    }

    /// Shows this certificate.
    pub fn identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    /// Sets whether peers that dial must show a certificate.
    pub fn require_client_certificate(mut self, require: bool) -> Self {
        self.require_client_certificate = require;
        self
    }

    /// Sets whether the certificate of a peer that is dialled must have the host's name.
    pub fn verify_host(mut self, verify: bool) -> Self {
        self.verify_host = verify;
        self
    }
}

/// The reason why a node cannot use its TLS settings.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// This crate was built without TLS.
    #[error("this program was built without TLS: build it with the feature `tls` of tiebeam_node")]
    NotBuilt,
    /// A file cannot be read.
    #[error("cannot read the PEM file {}: {reason}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The fault in the file.
        reason: String,
    },
    /// A file does not have the content that it should have.
    #[error(
        "{} holds no {wanted}: it must be a PEM file with a section of that kind",
        .path.display()
    )]
    Empty {
        /// The file.
        path: PathBuf,
        /// The content that is missing.
        wanted: &'static str,
    },
    /// A certificate in the file of authorities does not belong to an authority.
    #[error("{} must hold certificates of authorities: {reason}", .path.display())]
    Authority {
        /// The file.
        path: PathBuf,
        /// The fault in the file.
        reason: String,
    },
    /// The certificate and the key are unusable, or do not belong together.
    #[error(
        "the certificate in {} cannot be used with the key in {}: {reason}",
        .certificate.display(),
        .key.display()
    )]
    Identity {
        /// The file of the certificate.
        certificate: PathBuf,
        /// The file of the key.
        key: PathBuf,
        /// The fault in them.
        reason: String,
    },
    /// Peers find this node by name and will dial it, but it has no certificate to show.
    #[error("a node that others dial over TLS needs a certificate and a key: give it both")]
    NoIdentity,
}

/// The reason why TLS with a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsFailure {
    /// The peer's certificate is not good enough for this node.
    #[error("the peer's certificate is refused: {0}")]
    Certificate(String),
    /// The peer ends the connection with this alert.
    #[error("the peer refuses TLS with this node: {0}")]
    Alert(String),
    /// The peer does not speak TLS.
    #[error(
        "the peer does not speak TLS and this node does: all nodes of a cluster use it (erl \
         -proto_dist inet_tls), or none"
    )]
    NotTls,
    /// The peer closes the stream without an alert, as a node that does not use TLS does.
    #[error(
        "the peer ended the TLS handshake without a word: it may not use TLS, and all nodes of a \
         cluster do (erl -proto_dist inet_tls), or none"
    )]
    Closed,
    /// The host in the peer's name cannot be in a certificate.
    #[error(
        "'{0}' is no host name that a certificate can hold: name the node by its host's name or \
         address"
    )]
    Host(String),
    /// The two nodes cannot agree, or the peer makes a mistake.
    #[error("TLS with the peer failed: {0}")]
    Protocol(String),
}

impl TlsFailure {
    /// Returns the failure of TLS in an error of a stream, or `None` if the error is the stream's own. In TLS 1.3 a client learns that its
    /// certificate is refused when it reads for the first time, so any read may fail for such a reason.
    pub(crate) fn of(error: &io::Error) -> Option<Self> {
        let own = error.get_ref()?.downcast_ref::<Self>();
        own.cloned().or_else(|| Tls::failure(error))
    }
}

impl From<TlsFailure> for io::Error {
    fn from(failure: TlsFailure) -> Self {
        Self::other(failure)
    }
}
