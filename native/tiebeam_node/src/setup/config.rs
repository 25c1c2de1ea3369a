//! The settings that a node needs before it starts.

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tiebeam_wire::flags::Flags;
use tiebeam_wire::handshake::NodeName;
use tracing::warn;

use crate::epmd::EpmdMode;
use crate::transport::tls::TlsConfig;
use crate::transport::{
    MAX_UNAUTHENTICATED, MAX_UNAUTHENTICATED_PER_ADDRESS, SETUP_TIME, StartError, TransportConfig,
};

/// The shared secret of a cluster. Anybody who knows it has full control of every node.
#[derive(Clone, PartialEq, Eq)]
pub struct Cookie(String);

impl Cookie {
    /// Creates a cookie from its text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Reads the cookie of the current user, as OTP does: `~/.erlang.cookie`, else `erlang/.erlang.cookie` in the XDG configuration
    /// directory. Fails if anybody but the owner has access to the file.
    pub fn from_home() -> Result<Self, CookieError> {
        let home = std::env::var_os("HOME")
            .map(PathBuf::from)
            .ok_or(CookieError::NoHome)?;
        let xdg =
            std::env::var_os("XDG_CONFIG_HOME").map_or_else(|| home.join(".config"), PathBuf::from);
        let places = [
            home.join(".erlang.cookie"),
            xdg.join("erlang/.erlang.cookie"),
        ];
        match places.iter().find(|path| path.exists()) {
            Some(path) => {
                check_permissions(path)?;
                Self::from_file(path)
            }
            None => Err(CookieError::NotFound {
                places: places.to_vec(),
            }),
        }
    }

    /// Reads a cookie file as OTP does: the cookie is the first line, and blanks at the end of that line belong to it. The permissions of
    /// the file are not checked, because files of Kubernetes secrets are readable for everybody in the pod.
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
        if text.ends_with(' ') {
            let path = path.display();
            warn!(
                "the cookie in {path} ends with a blank, which is a part of it for OTP, too: remove it if the other nodes have none"
            );
        }
        Ok(Self(text))
    }

    /// The text of the cookie.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Hides the secret.
impl fmt::Debug for Cookie {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cookie(..)")
    }
}

/// The reason why no cookie could be read.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum CookieError {
    /// The variable HOME is not set.
    #[error("HOME is not set: give the cookie or the path of a cookie file")]
    NoHome,
    /// There is no cookie file.
    #[error("no cookie: give one, or write it to {}", .places[0].display())]
    NotFound {
        /// The paths that were searched.
        places: Vec<PathBuf>,
    },
    /// The file cannot be read.
    #[error("cannot read the cookie file {}: {reason}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's error message.
        reason: String,
    },
    /// The file is empty, or has characters other than the printable ones of ASCII (blank to tilde).
    #[error(
        "the cookie file {} must hold one line of printable ASCII characters, without a tab, an \
         accent or a byte-order mark",
        .path.display()
    )]
    Characters {
        /// The file.
        path: PathBuf,
    },
}

/// What a `main` prints that returns the error.
impl fmt::Debug for CookieError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Checks that only the owner has access to the cookie file, as OTP demands for a cookie from the home directory.
fn check_permissions(path: &Path) -> Result<(), CookieError> {
    #[cfg(unix)]
    if let Ok(metadata) = path.metadata()
        && std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o077 != 0
    {
        let reason =
            "others than its owner have access to it, so OTP refuses it, too: chmod 600".to_owned();
        let path = path.to_owned();
        return Err(CookieError::Read { path, reason });
    }
    #[cfg(not(unix))]
    let _ = path;
    Ok(())
}

/// The settings of a node. [`Config::new`] has defaults for all but the name and the cookie.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Config {
    /// The full name, `alive@host`. Other nodes must be able to resolve the host, and all names of a cluster must be of one kind, short or
    /// long.
    pub name: String,
    /// The secret that peers must prove to know.
    pub cookie: Cookie,
    /// Other secrets for certain peers, by node name.
    pub cookies: HashMap<String, Cookie>,
    /// Whether the node connects as a hidden one: absent from `nodes()`, and no part of the mesh. Default false.
    pub hidden: bool,
    /// The address to listen on. Default: the loopback address if the host in the name is one (`x@127.0.0.1`, `x@localhost`), else all of
    /// IPv6 if the host is an IPv6 address, and all of IPv4 otherwise. `::` stands for all of IPv6, and for all of IPv4 where the system
    /// allows it. The node dials a host that has addresses of both families at those of this family first.
    pub listen: IpAddr,
    /// The port to listen on; 0 takes a free one (the default).
    pub port: u16,
    /// How nodes find one another's ports. Default [`EpmdMode::Auto`].
    pub epmd: EpmdMode,
    /// The port of epmd. Default: the variable `ERL_EPMD_PORT`, else 4369.
    pub epmd_port: u16,
    /// The addresses of peers, by node name. The node does not ask an epmd for these.
    pub addresses: HashMap<String, SocketAddr>,
    /// The port that all other peers listen on, as `erl -erl_epmd_port` sets it. The node then asks no epmd for them. Default none.
    pub common_port: Option<u16>,
    /// The settings of TLS, which then protects all connections. Default none: plain TCP.
    pub tls: Option<TlsConfig>,
    /// How long a peer may be silent before the node takes it for dead. All nodes of a cluster must agree. Default 60 s, as OTP's
    /// `net_ticktime`.
    pub net_ticktime: Duration,
    /// The longest time that a peer may take for each step of a handshake. Default 7 s, as OTP's `net_setuptime`. A whole
    /// handshake has four times as long, and at least 30 s.
    pub net_setuptime: Duration,
    /// Whether the node becomes part of a full mesh: it connects to all nodes of the clusters that it meets, and shares their global names.
    /// Default true, as OTP's kernel parameter of this name.
    pub connect_all: bool,
    /// Whether a node leaves a cluster altogether when some of its nodes cannot reach it, so that partitions do not overlap. All nodes of a
    /// cluster must agree. Default true, as OTP's kernel parameter of this name.
    pub prevent_overlapping_partitions: bool,
    /// Whether a node that has lost all its peers looks for the cluster again, after 1 to 30 s, for an hour. Without this, a node that BEAM
    /// nodes have removed stays away, unless [`Node::keep_connected`](crate::Node::keep_connected) says where the cluster is. Default
    /// false.
    pub rejoin: bool,
    /// A peer where this node gives way if another node of its name is connected there: connecting then fails with
    /// [`HandshakeFailure::Abandoned`](crate::HandshakeFailure::Abandoned). Programs that share a few names need this. Default none: the
    /// peer takes the other node for an earlier incarnation of this one, and replaces its connection.
    pub gives_way_at: Option<String>,
    /// The bounds of this node; see [`Limits`].
    pub limits: Limits,
}

/// The bounds of a node: how much of everything it holds at a time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// The signals that may wait in one mailbox. A process that falls further behind ends with the reason `mailbox_full`: links and
    /// monitors see that, while nobody would see a dropped signal. A million small messages take about 100 MB. Default 1,048,576.
    pub mailbox: usize,
    /// The bytes of messages from other nodes that may wait in one mailbox, in memory. An empty mailbox takes a message of any size. A
    /// process that falls further behind ends with `mailbox_full`, too. Default 512 MiB: two of the largest messages.
    pub mailbox_bytes: usize,
    /// The bytes that may wait to be written to one peer before an asynchronous sender must wait: the BEAM's `+zdbbl`. Default 1 MiB.
    pub send_buffer: usize,
    /// The bytes that may wait before a send fails with [`SendError::Busy`](crate::SendError::Busy). The largest message under way does
    /// not count. Signals that cannot fail (exits, downs, acknowledgements) may use twice as much; beyond that the peer is not reading,
    /// and the node closes the connection. Default 128 MiB: two of the largest messages in common use.
    pub send_queue: usize,
    /// The signals kept for a peer while a connection to it is set up, as long as their size stays below [`Limits::send_queue`]. Signals
    /// that end a link or a monitor may use twice as much, so that none is lost whose beginning was kept. Default 10,000.
    pub connecting: usize,
    /// The links and monitors that others may hold on one process. Each takes about 200 bytes here and costs the peer nothing. The node
    /// answers one more as if the process had ended, with the reason `system_limit`. Default 1,048,576.
    pub relations: usize,
    /// The processes that may live at one time. Default 262,144, as the BEAM's.
    pub processes: usize,
    /// The calls of one exported function that may wait for a thread. Further calls raise
    /// `{:overloaded, text}` without running. Calls suspended at an `await` do not count.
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

/// The address where a node of this name listens. A node with a loopback address in its name listens only there, since others cannot reach
/// it.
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
    /// Creates settings with defaults for all but the name and the cookie.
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

    /// Sets whether the node connects as a hidden one, absent from `nodes()` and no part of the mesh.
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

    /// Sets how nodes find one another's ports, and the port of epmd.
    pub fn epmd(mut self, mode: EpmdMode, port: u16) -> Self {
        self.epmd = mode;
        self.epmd_port = port;
        self
    }

    /// Sets the address of a peer, so that the node asks no epmd for it.
    pub fn address(mut self, peer: impl Into<String>, address: SocketAddr) -> Self {
        self.addresses.insert(peer.into(), address);
        self
    }

    /// Sets one port for this node and all peers, and uses no epmd: as `erl -erl_epmd_port`.
    pub fn common_port(mut self, port: u16) -> Self {
        self.port = port;
        self.common_port = Some(port);
        self.epmd = EpmdMode::None;
        self
    }

    /// Protects all connections with TLS.
    pub fn tls(mut self, tls: TlsConfig) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sets whether the node becomes part of a full mesh, or connects only where it is told to.
    pub fn connect_all(mut self, connect_all: bool) -> Self {
        self.connect_all = connect_all;
        self
    }

    /// Sets whether partitions are kept from overlapping: a node then leaves a cluster that it can reach only in part.
    pub fn prevent_overlapping_partitions(mut self, prevent: bool) -> Self {
        self.prevent_overlapping_partitions = prevent;
        self
    }

    /// Sets whether the node looks for a cluster that it has lost, or stays alone.
    pub fn rejoin(mut self, rejoin: bool) -> Self {
        self.rejoin = rejoin;
        self
    }

    /// Sets how long a peer may be silent before the node takes it for dead.
    pub fn net_ticktime(mut self, time: Duration) -> Self {
        self.net_ticktime = time;
        self
    }

    /// Sets how long a peer may take for each step of a handshake.
    pub fn net_setuptime(mut self, time: Duration) -> Self {
        self.net_setuptime = time;
        self
    }
}

impl Config {
    /// The settings that the transport needs.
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
            gives_way_at: self.gives_way_at.clone(),
            tls: self.tls.clone(),
            setup_time: self.net_setuptime,
            max_unauthenticated: MAX_UNAUTHENTICATED,
            max_unauthenticated_per_address: MAX_UNAUTHENTICATED_PER_ADDRESS,
        })
    }
}

/// Returns the port of epmd: `ERL_EPMD_PORT` if it holds a port, else 4369.
pub fn default_epmd_port() -> u16 {
    std::env::var("ERL_EPMD_PORT")
        .ok()
        .and_then(|port| port.parse().ok())
        .unwrap_or(4369)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_on_loopback_listens_there_alone() {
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

    /// OTP drops blanks only if they follow a line end. A blank right behind the cookie therefore belongs to it.
    #[test]
    fn a_cookie_file_holds_what_otp_reads_in_it() {
        let path = std::env::temp_dir().join(format!("tiebeam_cookie_{}", std::process::id()));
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
        for wrong in [
            &b""[..],
            b"\n",
            b"secret\t\n",
            b"one\ntwo\n",
            "\u{feff}secret".as_bytes(),
            "s\u{e9}cret".as_bytes(),
            b"s\xe9cret",
        ] {
            let error = read(wrong).unwrap_err();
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
        std::fs::remove_file(path).unwrap();
    }
}
