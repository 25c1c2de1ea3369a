//! The CLI's client node: a hidden, unregistered node that lives for one command, and
//! takes its name from a small shared pool.

use std::fmt;
use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use serde::Serialize;
use tiebeam_node::wire::handshake::NodeName;
use tiebeam_node::{CallError, ConnectError, Cookie, EpmdMode, HandshakeFailure, Node, StartError};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::arguments::{CookieArguments, NetworkArguments, seconds};
use crate::failure::Failure;

/// Size of the name pool, which limits the concurrent clients of a node. Node names are atoms,
/// which a BEAM never collects. With a new name per request, polling every ten seconds would fill
/// the atom table within months and crash the node.
const NAMES: u32 = 32;

/// Notified when a write to stdout finds its pipe closed.
static READER_GONE: Notify = Notify::const_new();

/// Retry delay after finding all names in use.
const NAME_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Maximum number of retries when the node closes the connection without a handshake status.
const CLOSED_MAX: u32 = 3;

/// Keepalive ping interval. The target closes a connection that is silent for its `net_ticktime`,
/// which is unknown here but at least a second. The client's own ticks only suit nodes with the
/// same `net_ticktime`.
const PING_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Client {
    node: Node,
    pings: JoinHandle<()>,
}

impl Client {
    /// Starts a client node and connects it to `host`, with a timeout of `time` seconds.
    pub(crate) async fn to(
        host: &str,
        cookie: &CookieArguments,
        network: &NetworkArguments,
        time: u32,
    ) -> Result<Self, Failure> {
        let host = NodeName::parse(host).map_err(Failure::usage)?;
        let cookie = cookie.read()?;
        let mut conflicts = 0;
        let session = async {
            // Start at a random name, so that concurrent clients rarely collide.
            let mut number = rand::random_range(0..NAMES);
            let mut closed = 0;
            loop {
                match Self::start_numbered(number, &host, &cookie, network).await? {
                    Ok(client) => return Ok(client),
                    // Another client is connected or connecting under this name.
                    Err(ConnectError::Handshake {
                        failure: HandshakeFailure::Abandoned,
                        ..
                    }) => conflicts += 1,
                    // The node is replacing a connection with this name, or does not speak the
                    // protocol.
                    Err(ConnectError::Handshake {
                        failure: HandshakeFailure::Closed { awaited: "status" },
                        ..
                    }) if closed < CLOSED_MAX => closed += 1,
                    Err(error) => return Err(error.into()),
                }
                number = (number + 1) % NAMES;
                if conflicts > 0 && conflicts % NAMES == 0 {
                    sleep(NAME_RETRY_DELAY).await;
                }
            }
        };
        let time = seconds(time);
        match timeout(time, session).await {
            Ok(visited) => visited,
            Err(_) if conflicts > 0 => Err(Failure::new(format!(
                "too many CLI connections to {host}: {conflicts} client names were in use within \
                 {time:?}; stop other commands, such as tiebeam watch, or try again"
            ))),
            Err(_) => Err(CallError::Timeout(time).into()),
        }
    }

    /// Starts a client node under one name from the pool, which may be in use.
    async fn start_numbered(
        number: u32,
        host: &NodeName,
        cookie: &Cookie,
        network: &NetworkArguments,
    ) -> Result<Result<Self, ConnectError>, Failure> {
        // No node dials a client, so the host in its name only needs the right form. If two clients
        // handshake under the same name concurrently, the node drops the first unless its own name
        // is greater. The leading hyphen sorts before almost any other character.
        let name = format!("-tiebeam-{number}@{}", host.host());
        let config = network.values.settings(&name, cookie)?.node;
        let mut config = config
            .hidden(true)
            .listen(IpAddr::V4(Ipv4Addr::LOCALHOST))
            .port(0);
        config.epmd = EpmdMode::LookUpOnly;
        config.gives_way_at = Some(host.to_string());
        let node = Node::start(config).await.map_err(not_started)?;
        match node.connect(host.as_str()).await {
            Ok(()) => {
                let pings = tokio::spawn(ping(node.clone(), host.to_string()));
                Ok(Ok(Self { node, pings }))
            }
            Err(error) => {
                node.stop().await;
                Ok(Err(error))
            }
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) async fn leave(self) {
        self.pings.abort();
        self.node.stop().await;
    }
}

/// Keeps the connection to a node alive while a command waits.
async fn ping(node: Node, host: String) {
    loop {
        sleep(PING_INTERVAL).await;
        // The command detects a lost node by itself.
        let _ = node.ping(&host, PING_INTERVAL).await;
    }
}

/// Converts a node startup error. An invalid name or TLS file is a usage error.
pub(crate) fn not_started(error: StartError) -> Failure {
    match error {
        StartError::Name(_) | StartError::Tls(_) => Failure::usage(error),
        error => error.into(),
    }
}

/// Prints a line to stdout. See [`write()`].
pub(crate) fn print(line: fmt::Arguments<'_>) -> Result<(), Failure> {
    write(format!("{line}\n").as_bytes())
}

/// Writes exactly these bytes to stdout, or discards them if the reader of its pipe has left.
///
/// The command then still finishes its work, and its exit code reports that work.
pub(crate) fn write(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            READER_GONE.notify_one();
            Ok(())
        }
        result => {
            result.map_err(|error| Failure::new(format!("failed to write to stdout: {error}")))
        }
    }
}

/// Completes once nothing reads stdout any more. For commands that exist only for their output.
pub(crate) async fn reader_gone() {
    tokio::select! {
        () = READER_GONE.notified() => {}
        Ok(()) = stdout_closed() => {}
    }
}

/// Notices a closed pipe without a write, for which an idle cluster may give no occasion. Only
/// Linux reports it. Fails if stdout cannot be polled, as for a regular file.
#[cfg(unix)]
async fn stdout_closed() -> io::Result<()> {
    use std::os::fd::AsFd;

    use tokio::io::Interest;
    use tokio::net::unix::pipe::Sender;

    // The checked constructor would make stdout non-blocking.
    let stdout = Sender::from_owned_fd_unchecked(io::stdout().as_fd().try_clone_to_owned()?)?;
    stdout.ready(Interest::ERROR).await.map(drop)
}

#[cfg(not(unix))]
async fn stdout_closed() -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Prints a value as one line of JSON.
pub(crate) fn print_json(value: &impl Serialize) -> Result<(), Failure> {
    print(format_args!("{}", serde_json::to_string(value)?))
}
