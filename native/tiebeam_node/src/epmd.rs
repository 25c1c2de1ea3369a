//! The epmd client: lookups, and a registration that survives epmd restarts. On hosts without epmd,
//! the node runs an embedded one.
//!
//! Source: OTP manual, ERTS, *Distribution Protocol*, "EPMD Protocol"; `erl_epmd.erl` for retries
//! and timeouts.

mod addresses;
mod directory;
mod server;
#[cfg(test)]
mod tests;

use std::future::pending;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::epmd::{
    Alive2Response, Entry, MAX_RESPONSE, NamesResponse, PortResponse, Request, ResponseError,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::util::host::lookup_host;
use crate::util::log::{error, info, warn};
use crate::util::loopback::loopback_hint;
pub(crate) use directory::Directory;
use server::Server;

/// Timeout for each epmd response, as in `erl_epmd.erl`.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between attempts to re-register after losing epmd, as in `erl_epmd.erl`.
const RETRY: Duration = Duration::from_millis(2000);

/// How long to wait for a taken name to be released, and the retry interval.
const NAME_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
const NAME_RETRY_DELAY: Duration = Duration::from_millis(20);

/// How a node uses epmd.
///
/// The embedded epmd exits with its node. That node logs which other nodes can then no longer be
/// found. Another Rust node on the host takes over in about two seconds. If only BEAM nodes remain,
/// run `epmd -daemon`; the nodes register again automatically. Running epmd as a system service
/// avoids these gaps.
///
/// The embedded epmd listens on loopback and on its node's listen address, or on the addresses in
/// `ERL_EPMD_ADDRESS`. A node such as `app@127.0.0.1` therefore hides all nodes of its host from
/// other hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EpmdMode {
    /// Use the local epmd. If none is running, run an embedded one until this node stops.
    #[default]
    Auto,
    /// Use the local epmd; fail if none is running.
    Client,
    /// Run an embedded epmd; fail if one is already running.
    Serve,
    /// Look up peers through epmd, but do not register. For client nodes that peers never look up.
    LookUpOnly,
    /// No epmd: peers have static addresses or a common port.
    None,
}

/// An error from an epmd request.
#[derive(Debug, Clone, thiserror::Error)]
pub enum EpmdError {
    /// epmd is unreachable.
    #[error(
        "failed to reach epmd at {address} ({source}); {}start epmd (epmd -daemon), use the \
         node's embedded epmd, or check ERL_EPMD_PORT",
        loopback_hint(.address, .source)
    )]
    Unreachable {
        /// The epmd address.
        address: SocketAddr,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The response is invalid: it was truncated, or the listener is not epmd.
    #[error("invalid response from epmd at {address}: {source}")]
    Answer {
        /// The epmd address.
        address: SocketAddr,
        /// The decoding error.
        source: ResponseError,
    },
    /// The request timed out.
    #[error(
        "epmd at {address} did not respond within {} s; check that the listener is epmd and that \
         it is not suspended",
        REPLY_TIMEOUT.as_secs()
    )]
    Timeout {
        /// The epmd address.
        address: SocketAddr,
    },
    /// Another node on this host has registered the name.
    #[error(
        "the name '{name}' is already registered with epmd; stop the other node or choose another \
         name"
    )]
    NameTaken {
        /// The part of the name before the `@`.
        name: String,
    },
    /// The embedded epmd failed to bind its port.
    #[error(
        "failed to start the embedded epmd at {address} ({source}); use the running epmd, or \
         check ERL_EPMD_PORT and ERL_EPMD_ADDRESS"
    )]
    Serve {
        /// The address to bind.
        address: SocketAddr,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
}

impl EpmdError {
    /// Whether the connection was refused, meaning that the host runs no epmd.
    pub(crate) fn is_refusal(&self) -> bool {
        let Self::Unreachable { source, .. } = self else {
            return false;
        };
        source.kind() == io::ErrorKind::ConnectionRefused
    }
}

/// The settings for this host's epmd.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) mode: EpmdMode,
    pub(crate) port: u16,
    /// The node's listen address. By default, an embedded epmd binds it as well as loopback.
    pub(crate) listen: IpAddr,
    /// The host part of the node name, where peers look for its epmd.
    pub(crate) host: String,
}

/// The loopback addresses, in bind order. All embedded epmds on a host contend for the first, so
/// only one of them starts.
const LOOPBACK: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::LOCALHOST),
    IpAddr::V6(Ipv6Addr::LOCALHOST),
];

impl Settings {
    /// Returns the candidate addresses of the local epmd; nodes register over loopback only. The
    /// node's own address family is first, but epmd may be listening only on the other.
    fn addresses(&self) -> [SocketAddr; 2] {
        let mut addresses = LOOPBACK.map(|ip| SocketAddr::new(ip, self.port));
        if self.listen.is_ipv6() {
            addresses.reverse();
        }
        addresses
    }
}

/// A node's epmd registration. If epmd exits, the node re-registers with the same name and port.
#[derive(Debug)]
pub(crate) struct Registration {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Registration {
    /// Registers `entry`, first starting an embedded epmd if the mode allows it and none is
    /// running.
    pub(crate) async fn start(settings: Settings, entry: Entry) -> Result<Registration, EpmdError> {
        let mut server = None;
        if settings.mode == EpmdMode::Serve {
            server = Some(Server::start(&settings)?);
        }
        let stream = establish(&settings, &entry, &mut server).await?;
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(keep_registered(settings, entry, stream, server, stopped));
        Ok(Registration { stop, task })
    }

    /// Unregisters, and stops the embedded epmd, if any. Another node then takes over for the host.
    pub(crate) async fn stop(self) {
        // An error means that the task has already exited.
        let _ = self.stop.send(());
        if let Err(error) = self.task.await {
            error!(%error, "the epmd registration task failed");
        }
    }
}

/// Re-registers whenever the epmd connection closes, until stopped.
async fn keep_registered(
    settings: Settings,
    entry: Entry,
    mut stream: TcpStream,
    mut server: Option<Server>,
    mut stopped: oneshot::Receiver<()>,
) {
    loop {
        let hidden = async {
            if server.is_none()
                && let Some(address) = unserved_address(&settings).await
            {
                warn!(
                    "other hosts cannot look up this node at {address}, because the local epmd \
                     listens on loopback only; start `epmd -daemon` before the node that now \
                     serves epmd, or start that node last"
                );
            }
            pending().await
        };
        tokio::select! {
            _ = &mut stopped => return log_shutdown(&entry, server.as_ref()),
            () = wait_closed(&mut stream) => {}
            () = hidden => {}
        }
        warn!(
            port = settings.port,
            "epmd closed the registration; registering again"
        );
        let mut logged = false;
        stream = loop {
            tokio::select! {
                _ = &mut stopped => return,
                () = sleep(RETRY) => {}
            }
            match establish(&settings, &entry, &mut server).await {
                Ok(stream) => break stream,
                Err(error) if !logged => {
                    warn!(
                        %error,
                        "failed to register with epmd; retrying every {RETRY:?}"
                    );
                    logged = true;
                }
                Err(_) => {}
            }
        };
        info!(port = settings.port, "registered with epmd again");
    }
}

/// Returns the local address at which peers would look up this node, if no epmd is listening there.
/// This happens after registering with the embedded epmd of a node whose name has a loopback
/// address, because that epmd is only reachable locally.
async fn unserved_address(settings: &Settings) -> Option<SocketAddr> {
    let mut unserved = None;
    for address in lookup_host(&settings.host, settings.port).await.ok()? {
        // Behind a gateway, the name may resolve to another machine, which this node should not
        // probe.
        let is_own = TcpListener::bind((address.ip(), 0)).await.is_ok();
        // Send a real request: OTP's epmd logs an error for each connection that closes without
        // one.
        if is_own && !matches!(names(address).await, Err(EpmdError::Unreachable { .. })) {
            return None;
        }
        unserved = unserved.or(is_own.then_some(address));
    }
    unserved
}

/// Logs the nodes that cannot be looked up once the embedded epmd stops, until another takes over.
fn log_shutdown(own: &Entry, server: Option<&Server>) {
    let others = server.map_or(Vec::new(), |server| server.others(own));
    if !others.is_empty() {
        warn!(
            "stopping the embedded epmd: {} cannot be looked up until another Rust node takes \
             over, in about {RETRY:?}, or `epmd -daemon` is started",
            others.join(", ")
        );
    }
}

/// Completes when epmd closes the stream. epmd sends nothing on a registered stream; if it does,
/// the bytes are ignored.
async fn wait_closed(stream: &mut TcpStream) {
    let mut ignored = [0; 64];
    while matches!(stream.read(&mut ignored).await, Ok(length) if length > 0) {}
}

/// Registers with the running epmd, or starts an embedded one.
async fn establish(
    settings: &Settings,
    entry: &Entry,
    server: &mut Option<Server>,
) -> Result<TcpStream, EpmdError> {
    let unreachable = match register_when_free(settings, entry).await {
        Err(error @ EpmdError::Unreachable { .. }) => error,
        outcome => return outcome,
    };
    if settings.mode == EpmdMode::Client {
        return Err(unreachable);
    }
    // This node's previous embedded epmd, if any, is dead.
    *server = None;
    match Server::start(settings) {
        Ok(started) => {
            info!(
                port = settings.port,
                "no epmd found, started an embedded one"
            );
            *server = Some(started);
        }
        // A node that started concurrently is already serving epmd, so register with it.
        Err(EpmdError::Serve { source, .. }) if source.kind() == io::ErrorKind::AddrInUse => {}
        Err(error) => return Err(error),
    }
    register_when_free(settings, entry).await
}

/// Registers, retrying briefly if the name is taken. epmd releases a name when it sees the
/// connection close, and an immediate restart can race with that.
async fn register_when_free(settings: &Settings, entry: &Entry) -> Result<TcpStream, EpmdError> {
    let deadline = Instant::now() + NAME_RELEASE_TIMEOUT;
    loop {
        match register_at_any(settings, entry).await {
            Err(EpmdError::NameTaken { .. }) if Instant::now() < deadline => {
                sleep(NAME_RETRY_DELAY).await
            }
            outcome => return outcome,
        }
    }
}

/// Registers at the first address where epmd is reachable. If there is none, returns the error for
/// the node's own address family.
async fn register_at_any(settings: &Settings, entry: &Entry) -> Result<TcpStream, EpmdError> {
    let [own, other] = settings.addresses();
    match register(own, entry).await {
        Err(unreachable @ EpmdError::Unreachable { .. }) => match register(other, entry).await {
            Err(EpmdError::Unreachable { .. }) => Err(unreachable),
            outcome => outcome,
        },
        outcome => outcome,
    }
}

/// Registers at `address`. The registration lasts as long as the stream.
async fn register(address: SocketAddr, entry: &Entry) -> Result<TcpStream, EpmdError> {
    let request = Request::Alive2(entry.clone()).encode();
    let exchange = async {
        let mut stream = send_request(address, &request).await?;
        let mut received = Vec::with_capacity(8);
        loop {
            let length = stream
                .read_buf(&mut received)
                .await
                .map_err(|source| unreachable_at(address, source))?;
            let reply = Alive2Response::decode(&received)
                .map_err(|source| EpmdError::Answer { address, source })?;
            match reply {
                Some(Alive2Response::Ok { .. }) => return Ok(stream),
                Some(Alive2Response::Error { .. }) => {
                    return Err(EpmdError::NameTaken {
                        name: String::from_utf8_lossy(&entry.name).into_owned(),
                    });
                }
                None if length == 0 => {
                    let length = received.len();
                    let source = ResponseError::Truncated { length };
                    return Err(EpmdError::Answer { address, source });
                }
                None => {}
            }
        }
    };
    timeout(REPLY_TIMEOUT, exchange)
        .await
        .unwrap_or(Err(EpmdError::Timeout { address }))
}

/// Looks up the node `alive` in the epmd at `address`. Returns `None` if it is not registered.
///
/// Times out after 10 s. Cancel safe: lookups are stateless.
#[doc(alias = "lookup")]
pub async fn look_up(address: SocketAddr, alive: &str) -> Result<Option<Entry>, EpmdError> {
    let request = Request::PortPlease2(alive.as_bytes().to_vec());
    let reply = read_response(address, &request).await?;
    match PortResponse::decode(&reply) {
        Ok(PortResponse::Found(entry)) => Ok(Some(entry)),
        Ok(PortResponse::Unknown) => Ok(None),
        Err(source) => Err(EpmdError::Answer { address, source }),
    }
}

/// Lists the nodes registered with the epmd at `address`.
///
/// Times out after 10 s. Cancel safe: lookups are stateless.
pub async fn names(address: SocketAddr) -> Result<NamesResponse, EpmdError> {
    let reply = read_response(address, &Request::Names).await?;
    NamesResponse::decode(&reply).map_err(|source| EpmdError::Answer { address, source })
}

async fn read_response(address: SocketAddr, request: &Request) -> Result<Vec<u8>, EpmdError> {
    let exchange = async {
        let stream = send_request(address, &request.encode()).await?;
        let mut reply = Vec::new();
        stream
            .take(MAX_RESPONSE as u64 + 1)
            .read_to_end(&mut reply)
            .await
            .map_err(|source| unreachable_at(address, source))?;
        if reply.len() > MAX_RESPONSE {
            let source = ResponseError::TooLong;
            return Err(EpmdError::Answer { address, source });
        }
        Ok(reply)
    };
    timeout(REPLY_TIMEOUT, exchange)
        .await
        .unwrap_or(Err(EpmdError::Timeout { address }))
}

async fn send_request(address: SocketAddr, request: &[u8]) -> Result<TcpStream, EpmdError> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request).await?;
        Ok(stream)
    };
    exchange
        .await
        .map_err(|source| unreachable_at(address, source))
}

fn unreachable_at(address: SocketAddr, source: io::Error) -> EpmdError {
    EpmdError::Unreachable {
        address,
        source: Arc::new(source),
    }
}
