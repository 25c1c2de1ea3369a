//! The errors of starting a node and of connecting to a peer. Their texts say what to do.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::epmd::VERSION;
use tiebeam_wire::handshake::{NameError, NodeName};

use super::HandshakeFailure;
use crate::epmd::EpmdError;
use crate::transport::tls::TlsError;

/// The reason why a node could not start.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The name is not a valid name of a node.
    #[error("{0}")]
    Name(#[source] NameError),
    /// The system does not let the node listen.
    #[error(
        "cannot listen at {address} ({source}): choose an address of this host and a port that \
         this user may open"
    )]
    Listen {
        /// The address to listen on.
        address: SocketAddr,
        /// The error of the system.
        source: Arc<io::Error>,
    },
    /// All ports that the node may use are taken.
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
    /// The node cannot use its TLS settings.
    #[error("{0}")]
    Tls(#[source] TlsError),
    /// The system gives the node no threads.
    #[error("the system starts no threads for the node: {0}")]
    Threads(#[source] Arc<io::Error>),
}

/// The reason why there is no connection to a peer.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The name is not a valid name of a node.
    #[error("{0}")]
    Name(#[source] NameError),
    /// The name is that of this node.
    #[error("'{0}' is this node itself")]
    OwnName(NodeName),
    /// The name is `nonode@nohost`, which a BEAM has until it starts distribution.
    #[error(
        "cannot connect to 'nonode@nohost': that BEAM is not distributed; start it with --name \
         or --sname"
    )]
    NotDistributed,
    /// One of the two nodes has a short and the other a long name.
    #[error(
        "'{peer}' has a {} name and this node, '{own}', a {} one: all nodes of a cluster must \
         have host names of one kind, with dots (erl -name) or without (erl -sname)",
        .peer.form(),
        .own.form()
    )]
    NameForm {
        /// The peer.
        peer: NodeName,
        /// This node.
        own: NodeName,
    },
    /// The host of the peer has no address.
    #[error(
        "the host '{}' of '{peer}' does not resolve ({source}): correct the name, or add the host \
         to DNS or /etc/hosts",
        .peer.host()
    )]
    Host {
        /// The peer.
        peer: NodeName,
        /// The error of the system.
        source: Arc<io::Error>,
    },
    /// There is no epmd, and neither the peer's address nor a common port was given.
    #[error(
        "there is no epmd to ask where '{0}' listens: give its address or the port that all nodes \
         share, or use epmd"
    )]
    NoAddress(NodeName),
    /// The epmd of the peer's host could not be asked.
    #[error("cannot look up '{peer}': {source}")]
    Epmd {
        /// The peer.
        peer: NodeName,
        /// The failure.
        source: EpmdError,
    },
    /// The epmd of the peer's host does not know the peer.
    #[error(
        "the epmd at {epmd} knows no node '{}': start '{peer}', or check its name",
        .peer.alive()
    )]
    NotRegistered {
        /// The peer.
        peer: NodeName,
        /// The address of that epmd.
        epmd: SocketAddr,
    },
    /// The peer speaks other versions of the distribution protocol.
    #[error(
        "'{peer}' speaks versions {lowest} to {highest} of the distribution protocol and this \
         node version {VERSION}: it must run OTP 23 or later"
    )]
    Version {
        /// The peer.
        peer: NodeName,
        /// The lowest version of the peer.
        lowest: u16,
        /// The highest version of the peer.
        highest: u16,
    },
    /// No program listens at the address of the peer.
    #[error(
        "'{peer}' should listen at {address} but does not answer ({source}): it may have just \
         ended, or a firewall is between"
    )]
    Unreachable {
        /// The peer.
        peer: NodeName,
        /// The address where the peer was expected.
        address: SocketAddr,
        /// The error of the system.
        source: Arc<io::Error>,
    },
    /// The peer answered `nok`, because it was dialling this node, but its connection did not come.
    #[error(
        "'{peer}' wanted to connect by itself but did not within {:.1} s: check that it reaches \
         this host, then try again",
        .waited.as_secs_f64()
    )]
    Nok {
        /// The peer.
        peer: NodeName,
        /// The time for which this node waited for the peer's connection.
        waited: Duration,
    },
    /// The handshake failed.
    #[error("no connection to '{peer}': {failure}")]
    Handshake {
        /// The peer.
        peer: String,
        /// The failure.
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
    /// Whether the failure says that no such peer runs: its host has no address, or refuses connections, or does not know its name; or
    /// there can be none of that name. For a port that epmd named, `Transport::is_absence` looks again.
    pub(super) fn is_absence(&self) -> bool {
        match self {
            ConnectError::Name(_)
            | ConnectError::OwnName(_)
            | ConnectError::NotDistributed
            | ConnectError::NotRegistered { .. } => true,
            // Name servers that do not answer say nothing of the peer.
            ConnectError::Host { source, .. } => source.kind() != io::ErrorKind::TimedOut,
            ConnectError::Unreachable { source, .. } => {
                source.kind() == io::ErrorKind::ConnectionRefused
            }
            ConnectError::Epmd { source, .. } => source.is_refusal(),
            _ => false,
        }
    }

    /// Returns the failure that says most of the peer, among those at all addresses of its host. This node may have no way to some of them.
    pub(super) fn most_relevant(failures: Vec<ConnectError>) -> Option<ConnectError> {
        failures.into_iter().max_by_key(|failure| match failure {
            // epmd named a port. Without epmd all failures are of this kind, and a refusal says that no peer runs.
            ConnectError::Version { .. } => 4,
            ConnectError::Unreachable { .. } => 3 + u8::from(failure.is_absence()),
            ConnectError::NotRegistered { .. } => 2,
            ConnectError::Epmd { source, .. } => u8::from(source.is_refusal()),
            _ => 0,
        })
    }

    /// Whether the attempt gave way to another connection.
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

/// What a `main` prints that returns the error.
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
            "port {first} of {ip} is in use: stop who has it or choose another port"
        ),
        (first, last) => write!(
            f,
            "all ports from {first} to {last} of {ip} are in use: free one or widen the range"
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
