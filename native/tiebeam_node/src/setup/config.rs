//! Node configuration.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tiebeam_core::Setting;
use tiebeam_wire::flags::Flags;
use tiebeam_wire::handshake::NodeName;

use crate::epmd::EpmdMode;
use crate::transport::tls::TlsConfig;
use crate::transport::{
    MAX_UNAUTHENTICATED, MAX_UNAUTHENTICATED_PER_ADDRESS, SETUP_TIME, StartError, TransportConfig,
};
use crate::util::log::warn;

/// The shared secret of a cluster. Anybody who knows it has full control of every node.
#[derive(Clone, PartialEq, Eq)]
pub struct Cookie(String);

impl Cookie {
    /// Creates a cookie from its text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Reads the current user's cookie, as OTP does: from `~/.erlang.cookie`, or else
    /// `erlang/.erlang.cookie` in the XDG configuration directory. Fails if the file is accessible
    /// to anyone but its owner.
    pub fn from_home() -> Result<Self, CookieError> {
        let home = std::env::home_dir().ok_or(CookieError::NoHome)?;
        let xdg =
            std::env::var_os("XDG_CONFIG_HOME").map_or_else(|| home.join(".config"), PathBuf::from);
        let paths = [
            home.join(".erlang.cookie"),
            xdg.join("erlang/.erlang.cookie"),
        ];
        match paths.iter().find(|path| path.exists()) {
            Some(path) => {
                check_permissions(path)?;
                Self::from_file(path)
            }
            None => Err(CookieError::NotFound {
                places: paths.to_vec(),
            }),
        }
    }

    /// Reads a cookie file as OTP does: the cookie is the first line, including trailing spaces.
    /// File permissions are not checked, because mounted Kubernetes secrets are world-readable
    /// within the pod.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, CookieError> {
        let path = path.as_ref();
        let bytes = std::fs::read(path).map_err(|source| CookieError::Read {
            path: path.to_owned(),
            reason: source.to_string(),
        })?;
        // Source: `auth:check_cookie/2`.
        let printable = |byte: &&u8| (b' '..=b'~').contains(*byte);
        let text: String = bytes
            .iter()
            .take_while(printable)
            .copied()
            .map(char::from)
            .collect();
        let rest = &bytes[text.len()..];
        if text.is_empty() || rest.iter().any(|byte| !b"\n\r ".contains(byte)) {
            return Err(CookieError::Characters {
                path: path.to_owned(),
            });
        }
        Ok(Self(text))
    }

    /// Warns of a common cause of a cookie mismatch, such as the newline of a Kubernetes secret.
    pub(crate) fn warn_of_padding(&self) {
        if Setting::trim(&self.0) != self.0.trim() {
            warn!(
                "the cookie has quotes or a byte-order mark around it, which are significant, as \
                 in OTP; remove them from TIEBEAM_COOKIE or the cookie file, unless the other \
                 nodes have them too"
            );
        }
        let (first, last) = (self.0.chars().next(), self.0.chars().next_back());
        for (position, character) in [("begins", first), ("ends", last)] {
            if let Some(character) = character.filter(|it| it.is_whitespace()) {
                warn!(
                    "the cookie {position} with whitespace ({character:?}), which is significant, \
                     as in OTP; remove it from TIEBEAM_COOKIE or the cookie file, unless the \
                     other nodes have it too"
                );
            }
        }
    }

    /// The text of the cookie.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Redacts the secret.
impl fmt::Debug for Cookie {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cookie(..)")
    }
}

/// An error reading a cookie.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum CookieError {
    /// The `HOME` environment variable is not set.
    #[error("HOME is not set; specify the cookie or the path to a cookie file")]
    NoHome,
    /// There is no cookie file.
    #[error("no cookie found; specify one, or write it to {}", .places[0].display())]
    NotFound {
        /// The paths that were searched.
        places: Vec<PathBuf>,
    },
    /// The file cannot be read.
    #[error("failed to read the cookie file {}: {reason}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error message.
        reason: String,
    },
    /// The file is empty, or contains characters outside printable ASCII (space to tilde).
    #[error(
        "invalid cookie file {}: expected one line of printable ASCII characters, without tabs, \
         accents or a byte-order mark",
        .path.display()
    )]
    Characters {
        /// The file.
        path: PathBuf,
    },
}

/// Same as `Display`, so that the error is readable when returned from `main`.
impl fmt::Debug for CookieError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Checks that only the owner can access the file, as OTP requires of a cookie in the home
/// directory.
fn check_permissions(path: &Path) -> Result<(), CookieError> {
    #[cfg(unix)]
    if let Ok(metadata) = path.metadata()
        && std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o077 != 0
    {
        let reason = "accessible to other users, which OTP also rejects; run chmod 600".to_owned();
        let path = path.to_owned();
        return Err(CookieError::Read { path, reason });
    }
    #[cfg(not(unix))]
    let _ = path;
    Ok(())
}

/// Node configuration. [`Config::new`] provides defaults for everything but the name and cookie.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Config {
    /// The full node name, `alive@host`. Peers must be able to resolve the host, and a cluster
    /// cannot mix short and long names.
    pub name: String,
    /// The shared secret that authenticates peers.
    pub cookie: Cookie,
    /// Per-peer cookie overrides, by node name.
    pub cookies: HashMap<String, Cookie>,
    /// Whether this is a hidden node: absent from `nodes()`, and not part of the mesh. Default
    /// false.
    pub hidden: bool,
    /// The address to listen on. Default: the loopback address if the node name has one
    /// (`x@127.0.0.1`, `x@localhost`), `::` if its host is an IPv6 address, and `0.0.0.0`
    /// otherwise. `::` also accepts IPv4 where the OS allows it. When dialing a dual-stack host,
    /// the node tries this address family first.
    pub listen: IpAddr,
    /// The port to listen on. Default 0, which selects a free port.
    pub port: u16,
    /// How the node uses epmd to publish and look up ports. Default [`EpmdMode::Auto`].
    pub epmd: EpmdMode,
    /// The epmd port. Default: the `ERL_EPMD_PORT` environment variable, or 4369.
    pub epmd_port: u16,
    /// Static peer addresses, by node name. These bypass epmd.
    pub addresses: HashMap<String, SocketAddr>,
    /// A fixed port for all other peers, like `erl -erl_epmd_port`. Bypasses epmd lookups. Default
    /// none.
    pub common_port: Option<u16>,
    /// TLS configuration for all connections. Default none: plain TCP.
    pub tls: Option<TlsConfig>,
    /// How long a peer may be silent before it is considered down. Must be the same on all nodes.
    /// Default 60 s, like OTP's `net_ticktime`.
    pub net_ticktime: Duration,
    /// Timeout for each handshake step. Default 7 s, like OTP's `net_setuptime`. The timeout for
    /// the whole handshake is four times this, and at least 30 s.
    pub net_setuptime: Duration,
    /// Whether the node joins the full mesh: it connects to every node in its peers' clusters, and
    /// shares their global names. Default true, like the OTP kernel parameter.
    pub connect_all: bool,
    /// Whether a node disconnects from the whole cluster when some nodes cannot reach it, so that
    /// partitions do not overlap. Must be the same on all nodes. Default true, like the OTP kernel
    /// parameter.
    pub prevent_overlapping_partitions: bool,
    /// Whether a node that has lost all its peers tries to rejoin, every 1 to 30 s for an hour.
    /// Otherwise, a node that BEAM nodes have removed stays disconnected, unless it uses
    /// [`Node::keep_connected`](crate::Node::keep_connected). Default false.
    pub rejoin: bool,
    /// A peer at which this node yields to an already connected node with a duplicate name:
    /// connecting then fails with
    /// [`HandshakeFailure::Abandoned`](crate::HandshakeFailure::Abandoned). Needed by applications
    /// that share a small pool of node names. Default none: the peer treats the other node as an
    /// earlier instance of this one, and replaces its connection.
    pub gives_way_at: Option<String>,
    /// Resource limits; see [`Limits`].
    pub limits: Limits,
}

/// Resource limits for a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum number of signals in one mailbox. Beyond it, the process exits with `mailbox_full`,
    /// which its links and monitors see, whereas a dropped signal would go unnoticed. A million
    /// small messages use about 100 MB. Default 1,048,576.
    pub mailbox: usize,
    /// Maximum in-memory size of the remote messages in one mailbox, in bytes. Beyond it, the
    /// process also exits with `mailbox_full`. An empty mailbox accepts a message of any size.
    /// Default 512 MiB: two messages of the maximum size.
    pub mailbox_bytes: usize,
    /// Number of bytes queued for one peer above which paced (async) sends wait, like the BEAM's
    /// `+zdbbl`. Default 1 MiB.
    pub send_buffer: usize,
    /// Maximum number of bytes queued for one peer, excluding the largest message in flight. Beyond
    /// it, sends fail with [`SendError::Busy`](crate::SendError::Busy). Signals that cannot fail
    /// (exits, `DOWN`s, acknowledgements) may use twice as much; beyond that, the peer is not
    /// reading, and the node closes the connection. Default 128 MiB: two of the largest messages in
    /// common use.
    pub send_queue: usize,
    /// Maximum number of signals queued for a peer during connection setup. [`Limits::send_queue`]
    /// limits their total size. Signals that remove a link or monitor may use twice as much, so
    /// that a queued link or monitor can always be removed. Default 10,000.
    pub connecting: usize,
    /// Maximum number of links and monitors on one process. Each uses about 200 bytes on this node,
    /// at no cost to the peer. Further ones fire immediately, as if the process had exited with
    /// reason `system_limit`. Default 1,048,576.
    pub relations: usize,
    /// Maximum number of live processes. Default 262,144, as on the BEAM.
    pub processes: usize,
    /// Maximum number of calls per exported function that are waiting for a thread. Further calls
    /// raise `{:overloaded, text}` without running. Calls suspended at an `await` do not count.
    /// Default 10,000.
    pub queued_calls: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            mailbox: 1 << 20,
            mailbox_bytes: 512 << 20,
            send_buffer: 1 << 20,
            send_queue: 128 << 20,
            connecting: 10_000,
            relations: 1 << 20,
            processes: 262_144,
            queued_calls: 10_000,
        }
    }
}

/// The default listen address for a node name. A node named after a loopback address listens only
/// there, because other hosts cannot reach it by that name.
fn listens_at(name: &str) -> IpAddr {
    let host = name.split_once('@').map_or("", |(_, host)| host);
    match host.parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => address,
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_) if host == "localhost" => Ipv4Addr::LOCALHOST.into(),
        Ok(IpAddr::V4(_)) | Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    }
}

impl Config {
    /// Creates a configuration with this node name and cookie, and defaults for everything else.
    pub fn new(name: impl Into<String>, cookie: Cookie) -> Self {
        let name = name.into();
        Self {
            listen: listens_at(&name),
            name,
            cookie,
            cookies: HashMap::new(),
            hidden: false,
            port: 0,
            epmd: EpmdMode::Auto,
            epmd_port: default_epmd_port(),
            addresses: HashMap::new(),
            common_port: None,
            tls: None,
            net_ticktime: Duration::from_secs(60),
            net_setuptime: SETUP_TIME,
            connect_all: true,
            prevent_overlapping_partitions: true,
            rejoin: false,
            gives_way_at: None,
            limits: Limits::default(),
        }
    }

    /// Sets whether this is a hidden node: absent from `nodes()`, and not part of the mesh.
    pub fn hidden(mut self, hidden: bool) -> Self {
        self.hidden = hidden;
        self
    }

    /// Sets the port to listen on.
    pub fn port(mut self, port: u16) -> Self {
        self.port = port;
        self
    }

    /// Sets the address to listen on.
    pub fn listen(mut self, address: IpAddr) -> Self {
        self.listen = address;
        self
    }

    /// Sets the epmd mode and port.
    pub fn epmd(mut self, mode: EpmdMode, port: u16) -> Self {
        self.epmd = mode;
        self.epmd_port = port;
        self
    }

    /// Sets a static address for a peer, bypassing epmd.
    pub fn address(mut self, peer: impl Into<String>, address: SocketAddr) -> Self {
        self.addresses.insert(peer.into(), address);
        self
    }

    /// Uses one fixed port for this node and all peers, and disables epmd, like
    /// `erl -erl_epmd_port`.
    pub fn common_port(mut self, port: u16) -> Self {
        self.port = port;
        self.common_port = Some(port);
        self.epmd = EpmdMode::None;
        self
    }

    /// Enables TLS for all connections.
    pub fn tls(mut self, tls: TlsConfig) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sets whether the node joins the full mesh, or only connects on demand.
    pub fn connect_all(mut self, connect_all: bool) -> Self {
        self.connect_all = connect_all;
        self
    }

    /// Sets whether to prevent overlapping partitions, by leaving a cluster that is only partly
    /// reachable.
    pub fn prevent_overlapping_partitions(mut self, prevent: bool) -> Self {
        self.prevent_overlapping_partitions = prevent;
        self
    }

    /// Sets whether the node tries to rejoin its cluster after losing all peers.
    pub fn rejoin(mut self, rejoin: bool) -> Self {
        self.rejoin = rejoin;
        self
    }

    /// Sets how long a peer may be silent before it is considered down.
    pub fn net_ticktime(mut self, time: Duration) -> Self {
        self.net_ticktime = time;
        self
    }

    /// Sets the timeout for each handshake step.
    pub fn net_setuptime(mut self, time: Duration) -> Self {
        self.net_setuptime = time;
        self
    }
}

impl Config {
    /// Builds the transport configuration.
    pub(crate) fn transport(&self) -> Result<TransportConfig, StartError> {
        let name = NodeName::parse(&self.name).map_err(StartError::Name)?;
        let cookies = self
            .cookies
            .iter()
            .map(|(peer, cookie)| (peer.clone(), cookie.as_str().to_owned()));
        Ok(TransportConfig {
            name,
            cookie: self.cookie.as_str().to_owned(),
            peer_cookies: cookies.collect(),
            flags: if self.hidden {
                Flags::OFFERED_HIDDEN
            } else {
                Flags::OFFERED
            },
            listen: self.listen,
            ports: self.port..=self.port,
            epmd: self.epmd,
            epmd_port: self.epmd_port,
            addresses: self.addresses.clone(),
            common_port: self.common_port,
            yield_at: self.gives_way_at.clone(),
            tls: self.tls.clone(),
            setup_time: self.net_setuptime,
            max_unauthenticated: MAX_UNAUTHENTICATED,
            max_unauthenticated_per_address: MAX_UNAUTHENTICATED_PER_ADDRESS,
        })
    }
}

/// Returns the default epmd port: `ERL_EPMD_PORT` if it is a valid port, otherwise 4369.
pub fn default_epmd_port() -> u16 {
    std::env::var("ERL_EPMD_PORT")
        .ok()
        .and_then(|port| Setting::trim(&port).parse().ok())
        .unwrap_or(tiebeam_wire::epmd::DEFAULT_PORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_name_binds_only_loopback() {
        let expected = [
            ("a@127.0.0.1", "127.0.0.1"),
            ("a@::1", "::1"),
            ("a@localhost", "127.0.0.1"),
            ("a@10.0.0.5", "0.0.0.0"),
            ("a@fd00::5", "::"),
            ("a@host.example", "0.0.0.0"),
        ];
        for (name, listens) in expected {
            let config = Config::new(name, Cookie::new("secret"));
            assert_eq!(config.listen.to_string(), listens, "{name}");
        }
    }

    /// OTP strips spaces only after a line break, so a trailing space is part of the cookie.
    #[test]
    fn cookie_file_parsing_matches_otp() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            Cookie::from_file(&path).map(|cookie| cookie.0)
        };
        for (bytes, cookie) in [
            ("secret", "secret"),
            ("secret\n", "secret"),
            ("secret\r\n", "secret"),
            ("secret \n", "secret "),
            ("secret\n \n", "secret"),
            (" two words", " two words"),
        ] {
            assert_eq!(read(bytes.as_bytes()), Ok(cookie.to_owned()), "{bytes:?}");
        }
        for invalid in [
            &b""[..],
            b"\n",
            b"secret\t\n",
            b"one\ntwo\n",
            "\u{feff}secret".as_bytes(),
            "s\u{e9}cret".as_bytes(),
            b"s\xe9cret",
        ] {
            let error = read(invalid).unwrap_err();
            assert!(matches!(error, CookieError::Characters { .. }), "{error}");
        }
        #[cfg(unix)]
        {
            let open_to = |mode| {
                let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
                std::fs::set_permissions(&path, mode).unwrap();
                check_permissions(&path)
            };
            assert_eq!(open_to(0o400), Ok(()));
            let refused = open_to(0o440).unwrap_err().to_string();
            assert!(refused.contains("chmod 600"), "{refused}");
        }
    }
}
