//! An embedded epmd, for hosts that run none.
//!
//! It serves IPv4 and IPv6. All embedded epmds on a host first compete for the IPv4 loopback
//! address, so only one serves. A node whose address family has no epmd registers over the other.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tiebeam_wire::epmd::{Answer, Entry, NamesResponse, Registrations, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{EpmdError, LOOPBACK, REPLY_TIMEOUT, Settings, addresses, wait_closed};
use crate::transport::socket;
use crate::util::log::{debug, warn};
use crate::util::log_throttle::LogThrottle;
use crate::util::pending_sockets::PendingSockets;
use crate::util::sync::{Mutex, MutexGuard};

/// Maximum number of sockets without a registration. A request takes one round trip, and each node
/// sends one at a time, so this suffices for hundreds of nodes starting together.
const MAX_PENDING: usize = 512;

/// Maximum number of sockets without a registration per address, which leaves capacity for other
/// hosts.
const MAX_PENDING_PER_ADDRESS: usize = 256;

/// A running epmd. Dropping it closes its port and all registrations.
#[derive(Debug)]
pub(super) struct Server {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

#[derive(Debug)]
struct Shared {
    registrations: Mutex<Registrations>,
    next_socket: AtomicU64,
    pending: Arc<PendingSockets>,
}

impl Server {
    /// Listens on the loopback addresses and on those in `ERL_EPMD_ADDRESS` or else the node's.
    pub(super) fn start(settings: &Settings) -> Result<Server, EpmdError> {
        let listen = |ip: IpAddr| {
            let address = SocketAddr::new(ip, settings.port);
            socket::listen(address).map_err(|source| EpmdError::Serve {
                address,
                source: Arc::new(source),
            })
        };
        let own = settings.listen;
        let variable = std::env::var_os("ERL_EPMD_ADDRESS").unwrap_or_default();
        let addresses = addresses::to_bind(&variable.to_string_lossy(), own);
        let addresses = addresses.map_err(|source| EpmdError::Serve {
            address: SocketAddr::new(LOOPBACK[0], settings.port),
            source: Arc::new(source),
        })?;
        let mut listeners = Vec::new();
        for ip in addresses {
            match listen(ip) {
                Ok(listener) => listeners.push(listener),
                // IPv6 may be unavailable.
                Err(error) if ip == LOOPBACK[1] && ip != own => {
                    debug!(%error, "the embedded epmd serves IPv4 only");
                }
                Err(error) => return Err(error),
            }
        }
        let shared = Arc::new(Shared {
            registrations: Mutex::new(Registrations::new(settings.port, first_creation())),
            next_socket: AtomicU64::new(0),
            pending: PendingSockets::new(MAX_PENDING, MAX_PENDING_PER_ADDRESS),
        });
        let mut tasks = JoinSet::new();
        for listener in listeners {
            tasks.spawn(serve(listener, Arc::clone(&shared)));
        }
        Ok(Server {
            shared,
            _tasks: tasks,
        })
    }

    /// Returns the names of all registered nodes but `own`.
    pub(super) fn others(&self, own: &Entry) -> Vec<String> {
        let names = (self.shared.registrations()).answer(u64::MAX, true, Request::Names);
        let Answer::Close(names) = names else {
            return Vec::new();
        };
        let nodes = NamesResponse::decode(&names).map_or(Vec::new(), |names| names.nodes);
        let others = nodes.into_iter().map(|node| node.name);
        others.filter(|name| name.as_bytes() != own.name).collect()
    }
}

/// Returns the first creation to assign. It is random, so that a new epmd does not reuse its
/// predecessor's creations.
fn first_creation() -> u32 {
    rand::random()
}

async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let mut sockets = JoinSet::new();
    let mut throttle = LogThrottle::default();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => {
                    let peer = peer.ip().to_canonical();
                    sockets.spawn(serve_client(stream, peer, Instant::now(), Arc::clone(&shared)));
                }
                Err(error) => {
                    if throttle.is_due(&error.to_string()) {
                        warn!(%error, "the embedded epmd failed to accept a connection");
                    }
                    sleep(socket::ACCEPT_BACKOFF).await;
                }
            },
            Some(_) = sockets.join_next() => {}
        }
    }
}

async fn serve_client(mut stream: TcpStream, peer: IpAddr, since: Instant, shared: Arc<Shared>) {
    let (permit, evicted) = shared.pending.enter(peer, since);
    let request = tokio::select! {
        () = evicted => return,
        request = timeout(REPLY_TIMEOUT, read_request(&mut stream)) => match request {
            Ok(Ok(request)) => request,
            Ok(Err(error)) => {
                debug!(%peer, %error, "the embedded epmd failed to read a request");
                return;
            }
            Err(_) => return,
        },
    };
    let socket = shared.next_socket.fetch_add(1, Ordering::Relaxed);
    let reply = shared
        .registrations()
        .answer(socket, peer.is_loopback(), request);
    match reply {
        Answer::Registered(bytes) => {
            let _registered = Registered {
                shared: &shared,
                socket,
            };
            drop(permit);
            if stream.write_all(&bytes).await.is_ok() {
                wait_closed(&mut stream).await;
            }
        }
        Answer::Close(bytes) => {
            let written = async {
                stream.write_all(&bytes).await?;
                stream.shutdown().await
            };
            if let Ok(Err(error)) = timeout(REPLY_TIMEOUT, written).await {
                debug!(%peer, %error, "the embedded epmd failed to reply");
            }
        }
    }
}

async fn read_request(stream: &mut TcpStream) -> io::Result<Request> {
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut prefix = [0; 2];
    stream.read_exact(&mut prefix).await?;
    let mut body = vec![0; Request::length(prefix).map_err(invalid)?];
    stream.read_exact(&mut body).await?;
    Request::decode(&body).map_err(invalid)
}

/// A guard that unregisters the node when its socket's task exits, even on panic.
struct Registered<'a> {
    shared: &'a Shared,
    socket: u64,
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.shared.registrations().unregister(self.socket);
    }
}

impl Shared {
    fn registrations(&self) -> MutexGuard<'_, Registrations> {
        self.registrations.lock()
    }
}
