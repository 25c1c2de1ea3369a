//! Incoming connections: the accept loop and the acceptor's handshake.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use tiebeam_wire::handshake::{
    AcceptorStatus, HandshakeError, Introduced, NodeName, Peer, receive_name,
};
use tiebeam_wire::slot::TakeOver;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::messages::{Handshaken, Messages};
use super::slots::{Admission, Attempt, Opening};
use super::{HandshakeFailure, Inner, StartError, Stream, socket, total_setup_time};
use crate::transport::tls::TlsFailure;
use crate::util::log::{debug, warn};
use crate::util::log_throttle::LogThrottle;
use crate::util::pending_sockets::Permit;

/// Maximum time to wait for a peer's previous connection to close. C nodes such as `erl_call` reuse
/// one name for consecutive calls, and treat the status `alive` as a refusal.
const LAST_END: Duration = Duration::from_millis(200);

/// Polling interval while waiting for that connection to close.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Listens on the first free port of the range.
pub(super) fn bind(ip: IpAddr, ports: RangeInclusive<u16>) -> Result<TcpListener, StartError> {
    for port in ports.clone() {
        let address = SocketAddr::new(ip, port);
        match socket::listen(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            outcome => {
                return outcome.map_err(|source| StartError::Listen {
                    address,
                    source: Arc::new(source),
                });
            }
        }
    }
    Err(StartError::PortsInUse { ip, ports })
}

/// Accepts connections until the node stops.
pub(super) async fn run(inner: Arc<Inner>, listener: TcpListener) {
    let stopped = inner.stopped();
    tokio::pin!(stopped);
    let mut throttle = LogThrottle::default();
    loop {
        let accepted = tokio::select! {
            () = &mut stopped => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => inner.spawn(handle_connection(
                Arc::clone(&inner),
                stream,
                peer,
                Instant::now(),
            )),
            Err(error) => {
                if throttle.is_due(&error.to_string()) {
                    warn!(%error, "failed to accept a connection");
                }
                sleep(socket::ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn handle_connection(
    inner: Arc<Inner>,
    stream: TcpStream,
    address: SocketAddr,
    since: Instant,
) {
    if let Err(error) = socket::configure(&stream) {
        debug!(%address, %error, "peer disconnected before the handshake");
        return;
    }
    let (permit, evicted) = inner
        .pending_sockets
        .enter(address.ip().to_canonical(), since);
    let total = total_setup_time(inner.config.setup_time);
    let accepted = tokio::select! {
        () = evicted => Err(Rejected::Evicted),
        () = inner.stopped() => Err(HandshakeFailure::Stopped.into()),
        accepted = timeout(total, secure(&inner, stream, permit)) => {
            accepted.unwrap_or(Err(Rejected::TooSlow(total)))
        }
    };
    match accepted {
        Ok((opening, handshaken)) => inner.open(opening, handshaken, false).await,
        Err(Rejected::Failed(HandshakeFailure::Protocol(
            error @ (HandshakeError::Cookie { .. }
            | HandshakeError::MissingFlags { .. }
            | HandshakeError::OwnName(_)),
        ))) => refused(&inner, address, &error),
        Err(Rejected::Failed(HandshakeFailure::Tls(
            failure @ (TlsFailure::Certificate(_) | TlsFailure::Alert(_) | TlsFailure::NotTls),
        ))) => refused(&inner, address, &failure),
        Err(reason) => debug!(%address, %reason, "connection attempt failed"),
    }
}

/// Logs why a peer was refused. It may retry forever, so repeats are logged at debug level.
fn refused(inner: &Inner, address: SocketAddr, reason: &dyn fmt::Display) {
    let text = format!("{}: {reason}", address.ip());
    match inner.refusals.lock().is_due(&text) {
        true => warn!(%address, "connection refused: {reason}"),
        false => debug!(%address, "connection refused again: {reason}"),
    }
}

/// Why an incoming connection was rejected.
#[derive(Debug)]
pub(super) enum Rejected {
    /// The handshake failed.
    Failed(HandshakeFailure),
    /// The peer has to wait for this node's own attempt.
    Nok(NodeName),
    /// Another attempt to replace the connection is already in progress.
    Pending(NodeName),
    Withdrawn,
    /// The handshake as a whole timed out.
    TooSlow(Duration),
    /// The socket was evicted by the limit on unauthenticated sockets.
    Evicted,
}

/// Sets up TLS if it is enabled, then performs the handshake.
async fn secure(
    inner: &Arc<Inner>,
    stream: TcpStream,
    permit: Permit,
) -> Result<(Opening, Handshaken<Stream>), Rejected> {
    let Some(tls) = &inner.tls else {
        let (opening, handshaken) = accept(inner, stream, permit).await?;
        return Ok((opening, handshaken.map(Stream::Tcp)));
    };
    let after = inner.config.setup_time;
    let secured = async { tls.current().await.accept(stream).await };
    let stream = match timeout(after, secured).await {
        Ok(secured) => secured.map_err(HandshakeFailure::from)?,
        Err(_) => {
            let awaited = "TLS handshake";
            return Err(HandshakeFailure::Timeout { awaited, after }.into());
        }
    };
    let (opening, handshaken) = accept(inner, stream, permit).await?;
    Ok((
        opening,
        handshaken.map(|stream| Stream::Tls(Box::new(stream))),
    ))
}

/// Performs the handshake as the acceptor, and marks the slot as up.
pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    inner: &Arc<Inner>,
    stream: S,
    permit: Permit,
) -> Result<(Opening, Handshaken<S>), Rejected> {
    let mut messages = Messages::new(stream, inner.width(), inner.config.setup_time);
    let body = messages.read("name").await?;
    let introduced = match receive_name(inner.local.clone(), &body) {
        Ok(introduced) => introduced,
        Err(error) => {
            if let Some(rejection) = error.farewell() {
                messages.write(&[rejection]).await?;
            }
            return Err(error.into());
        }
    };
    if let Peer::Named(peer) = introduced.peer() {
        let closed = async {
            while inner.slots.is_up(peer.as_str()) {
                sleep(POLL_INTERVAL).await;
            }
        };
        // If the old connection is still up after that, the peer is asked whether it wants to
        // replace it.
        let _ = timeout(LAST_END, closed).await;
    }
    let (attempt, status) = match introduced.peer() {
        Peer::Named(peer) => match inner.slots.incoming(peer.as_str()) {
            Admission::Ok(attempt) => (attempt, Status::Ok),
            Admission::OkSimultaneous(attempt) => (attempt, Status::OkSimultaneous),
            Admission::Alive(attempt) => (attempt, Status::Alive),
            Admission::Nok => {
                messages.write(&[AcceptorStatus::Nok.body()]).await?;
                return Err(Rejected::Nok(peer.clone()));
            }
            Admission::Refuse => return Err(Rejected::Pending(peer.clone())),
        },
        Peer::Dynamic { host } => match inner.slots.name_peer(host, rand::random) {
            Some((name, creation, attempt)) => (attempt, Status::Named(name, creation)),
            None => {
                messages.write(&[AcceptorStatus::NotAllowed.body()]).await?;
                let host = host.clone();
                return Err(HandshakeError::DynamicName { host }.into());
            }
        },
    };
    let handshaken = tokio::select! {
        () = attempt.abandoned() => return Err(HandshakeFailure::Abandoned.into()),
        finished = finish(inner, &attempt, introduced, status, messages, permit) => finished?,
    };
    Ok((attempt.complete()?, handshaken))
}

/// A handshake status that lets the peer proceed.
enum Status {
    Ok,
    OkSimultaneous,
    Alive,
    Named(NodeName, u32),
}

/// Performs the rest of the handshake, starting with the status.
async fn finish<S: AsyncRead + AsyncWrite + Unpin>(
    inner: &Arc<Inner>,
    attempt: &Attempt,
    introduced: Introduced,
    status: Status,
    mut messages: Messages<S>,
    permit: Permit,
) -> Result<Handshaken<S>, Rejected> {
    let admitted = match status {
        Status::Ok | Status::OkSimultaneous => {
            let simultaneous = matches!(status, Status::OkSimultaneous);
            let (admitted, status) = introduced.ok(simultaneous)?;
            messages.write(&[status]).await?;
            admitted
        }
        Status::Named(name, creation) => {
            let (admitted, status) = introduced.named(name, creation);
            messages.write(&[&status]).await?;
            admitted
        }
        Status::Alive => {
            let (awaiting, status) = introduced.alive()?;
            messages.write(&[status]).await?;
            let body = messages.read("status reply").await?;
            awaiting.reply(&body)?.ok_or(Rejected::Withdrawn)?
        }
    };
    let (challenged, challenge) = admitted.challenge(rand::random());
    messages.write(&[&challenge]).await?;
    let body = messages.read("challenge reply").await?;
    let cookie = inner.cookie(challenged.peer().as_str());
    let verified = challenged.reply(&body, &cookie)?;
    // The peer is authenticated, so its socket can no longer be evicted.
    drop(permit);
    if let TakeOver::Close(old) = attempt.take_over() {
        let peer = verified.peer().as_str();
        inner.supersede(attempt, peer, old).await;
    }
    if attempt.take_over() != TakeOver::Ready {
        return Err(HandshakeFailure::Abandoned.into());
    }
    let (session, ack) = verified.ack();
    messages.write(&[&ack]).await?;
    Ok(messages.finish(session))
}

impl From<HandshakeFailure> for Rejected {
    fn from(failure: HandshakeFailure) -> Rejected {
        Rejected::Failed(failure)
    }
}

impl From<HandshakeError> for Rejected {
    fn from(error: HandshakeError) -> Rejected {
        Rejected::Failed(error.into())
    }
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejected::Failed(failure) => failure.fmt(f),
            Rejected::Nok(peer) => write!(f, "'{peer}' has to wait for our own attempt"),
            Rejected::Pending(peer) => {
                write!(
                    f,
                    "another connection from '{peer}' is already being set up"
                )
            }
            Rejected::Withdrawn => f.write_str("the peer withdrew its attempt"),
            Rejected::TooSlow(total) => {
                write!(f, "the handshake took more than {} s", total.as_secs())
            }
            Rejected::Evicted => f.write_str("too many pending handshakes, evicted the oldest"),
        }
    }
}
