//! Startup and connection errors. Their messages include a remedy.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_core::discovery::DialFailure;
use tiebeam_wire::epmd::VERSION;
use tiebeam_wire::handshake::{NameError, NodeName};

use super::HandshakeFailure;
use crate::epmd::EpmdError;
use crate::transport::tls::TlsError;
use crate::util::loopback::loopback_hint;
use crate::util::resolver::is_unknown_host;

/// An error starting a node.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The node name is invalid.
    #[error("{0}")]
    Name(#[source] NameError),
    /// The node failed to bind its listener.
    #[error(
        "failed to listen on {address} ({source}); choose a local address and a port that this \
         user may bind"
    )]
    Listen {
        /// The address to listen on.
        address: SocketAddr,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// All configured ports are in use.
    #[error(fmt = ports_in_use)]
    PortsInUse {
        /// The address.
        ip: IpAddr,
        /// The ports.
        ports: RangeInclusive<u16>,
    },
    /// The node could not register with epmd.
    #[error("{0}")]
    Epmd(#[source] EpmdError),
    /// The TLS configuration is invalid.
    #[error("{0}")]
    Tls(#[source] TlsError),
    /// The node failed to spawn its threads.
    #[error("failed to spawn the node's threads: {0}")]
    Threads(#[source] Arc<io::Error>),
}

/// An error connecting to a peer.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The node name is invalid.
    #[error("{0}")]
    Name(#[source] NameError),
    /// The name is this node's own.
    #[error("cannot connect to '{0}': it is this node itself")]
    OwnName(NodeName),
    /// The name is `nonode@nohost`, which a BEAM node has until it starts distribution.
    #[error(
        "cannot connect to 'nonode@nohost': that BEAM is not distributed; start it with --name \
         or --sname, or set RELEASE_DISTRIBUTION if it is a release"
    )]
    NotDistributed,
    /// One node has a short name, and the other a long name.
    #[error(
        "node name mismatch: '{peer}' has a {} name and this node, '{own}', a {} one; use the \
         same kind of host name on all nodes, with dots (erl -name, RELEASE_DISTRIBUTION=name) or \
         without (erl -sname, RELEASE_DISTRIBUTION=sname)",
        .peer.form(),
        .own.form()
    )]
    NameForm {
        /// The peer.
        peer: NodeName,
        /// This node.
        own: NodeName,
    },
    /// The peer's host name failed to resolve.
    #[error(
        "failed to resolve host '{}' of '{peer}' ({source}); correct the name, or add the host to \
         DNS or /etc/hosts",
        .peer.host()
    )]
    Host {
        /// The peer.
        peer: NodeName,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// epmd is disabled, and neither a static address nor a common port is configured.
    #[error(
        "no address for '{0}' and epmd is disabled; configure its address or a common port, or \
         enable epmd"
    )]
    NoAddress(NodeName),
    /// The epmd lookup on the peer's host failed.
    #[error("failed to look up '{peer}': {source}")]
    Epmd {
        /// The peer.
        peer: NodeName,
        /// The underlying error.
        source: EpmdError,
    },
    /// The peer is not registered with the epmd on its host.
    #[error(
        "node '{}' is not registered with epmd at {epmd}; start '{peer}', or check its name",
        .peer.alive()
    )]
    NotRegistered {
        /// The peer.
        peer: NodeName,
        /// The address of that epmd.
        epmd: SocketAddr,
    },
    /// The peer's distribution protocol versions are incompatible.
    #[error(
        "incompatible distribution protocol: '{peer}' supports versions {lowest} to {highest}, \
         and this node version {VERSION}; the peer must run OTP 23 or later"
    )]
    Version {
        /// The peer.
        peer: NodeName,
        /// The lowest version that the peer supports.
        lowest: u16,
        /// The highest version that the peer supports.
        highest: u16,
    },
    /// The TCP connection to the peer failed.
    #[error(
        "failed to connect to '{peer}' at {address} ({source}); {}it may have just exited, or a \
         firewall may be blocking the port",
        loopback_hint(.address, .source)
    )]
    Unreachable {
        /// The peer.
        peer: NodeName,
        /// The address where the peer was expected.
        address: SocketAddr,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The peer replied `nok` because it was dialing this node simultaneously, but its connection
    /// never arrived.
    #[error(
        "timed out after {:.1} s waiting for the simultaneous connection from '{peer}'; check \
         that it can reach this host, then try again",
        .waited.as_secs_f64()
    )]
    Nok {
        /// The peer.
        peer: NodeName,
        /// How long this node waited for the peer's connection.
        waited: Duration,
    },
    /// The handshake failed.
    #[error("handshake with '{peer}' failed: {failure}")]
    Handshake {
        /// The peer.
        peer: String,
        /// The underlying error.
        #[source]
        failure: HandshakeFailure,
    },
    /// This node is shutting down.
    #[error("this node is shutting down")]
    Stopped,
}

impl From<EpmdError> for StartError {
    fn from(error: EpmdError) -> StartError {
        StartError::Epmd(error)
    }
}

impl From<TlsError> for StartError {
    fn from(error: TlsError) -> StartError {
        StartError::Tls(error)
    }
}

impl ConnectError {
    /// Whether the error shows that the peer is not running: its host does not resolve or refuses
    /// the connection, epmd does not list it, or no peer can have that name. If the port came from
    /// epmd, `Transport::is_absence` checks again.
    pub(super) fn is_absence(&self) -> bool {
        match self {
            ConnectError::Name(_)
            | ConnectError::OwnName(_)
            | ConnectError::NotDistributed
            | ConnectError::NotRegistered { .. } => true,
            ConnectError::Host { source, .. } => is_unknown_host(source),
            ConnectError::Unreachable { source, .. } => {
                source.kind() == io::ErrorKind::ConnectionRefused
            }
            ConnectError::Epmd { source, .. } => source.is_refusal(),
            _ => false,
        }
    }

    /// Classifies the error for the log.
    pub(crate) fn failure(&self) -> DialFailure {
        match self {
            ConnectError::Host { .. }
            | ConnectError::Epmd { .. }
            | ConnectError::NotRegistered { .. }
            | ConnectError::Unreachable { .. }
            | ConnectError::Nok { .. }
            | ConnectError::Stopped => DialFailure::Unreachable,
            _ => DialFailure::Rejected,
        }
    }

    /// Selects the most informative of the errors from a host's addresses, some of which may be
    /// unroutable from this node.
    pub(super) fn most_relevant(failures: Vec<ConnectError>) -> Option<ConnectError> {
        failures.into_iter().max_by_key(|failure| match failure {
            // epmd returned a port. Without epmd all errors are of this kind, and a refusal shows
            // that the peer is not running.
            ConnectError::Version { .. } => 4,
            ConnectError::Unreachable { .. } => 3 + u8::from(failure.is_absence()),
            ConnectError::NotRegistered { .. } => 2,
            ConnectError::Epmd { source, .. } => u8::from(source.is_refusal()),
            _ => 0,
        })
    }

    /// Whether the attempt yielded to another connection.
    pub(super) fn is_abandonment(&self) -> bool {
        let ConnectError::Handshake { failure, .. } = self else {
            return false;
        };
        matches!(failure, HandshakeFailure::Abandoned)
    }
}

impl From<NameError> for ConnectError {
    fn from(error: NameError) -> ConnectError {
        ConnectError::Name(error)
    }
}

/// Same as `Display`, so that the error is readable when returned from `main`.
impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn ports_in_use(
    ip: &IpAddr,
    ports: &RangeInclusive<u16>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    match (ports.start(), ports.end()) {
        (first, last) if first == last => write!(
            f,
            "port {first} on {ip} is in use; stop the process using it or choose another port"
        ),
        (first, last) => write!(
            f,
            "all ports from {first} to {last} on {ip} are in use; free one or widen the range"
        ),
    }
}

impl ConnectError {
    pub(super) fn handshake(peer: impl Into<String>, failure: HandshakeFailure) -> Self {
        Self::Handshake {
            peer: peer.into(),
            failure,
        }
    }
}
