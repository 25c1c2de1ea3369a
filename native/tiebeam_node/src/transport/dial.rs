//! Outgoing connections: name resolution, dialing and the initiator's handshake.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tiebeam_wire::handshake::{HandshakeError, NodeName, Status, send_name};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::messages::{Handshaken, Messages};
use super::slots::Attempt;
use super::{ConnectError, DialReason, HandshakeFailure, Inner, Stream, socket, total_setup_time};
use crate::epmd::{self, EpmdMode};
use crate::resilience::Backoff;
use crate::util::host::lookup_host;
use crate::util::log::debug;

/// Maximum number of addresses tried per host.
const MAX_ADDRESSES: usize = 8;

/// Initial retry delay after a `nok`. The peer's own connection normally arrives within it.
const NOK_BACKOFF: Duration = Duration::from_millis(100);

/// Rejects names that cannot be dialed, before any lookup, as OTP does.
pub(super) fn check_name(own: &NodeName, peer: &str) -> Result<NodeName, ConnectError> {
    if peer == "nonode@nohost" {
        return Err(ConnectError::NotDistributed);
    }
    let peer = NodeName::parse(peer)?;
    if peer == *own {
        return Err(ConnectError::OwnName(peer));
    }
    if peer.form() != own.form() {
        return Err(ConnectError::NameForm {
            peer,
            own: own.clone(),
        });
    }
    Ok(peer)
}

/// Runs a connection attempt that owns the slot for `peer`.
pub(super) async fn run(
    inner: Arc<Inner>,
    peer: NodeName,
    attempt: Attempt,
    dial_reason: DialReason,
) {
    let failed = |failure| ConnectError::handshake(peer.as_str(), failure);
    let total = total_setup_time(inner.config.setup_time);
    let dialled = tokio::select! {
        () = attempt.abandoned() => Err(failed(HandshakeFailure::Abandoned)),
        () = inner.stopped() => Err(ConnectError::Stopped),
        dialled = timeout(total, dial(&inner, &peer, &attempt, dial_reason)) => dialled.unwrap_or_else(|_| {
            Err(failed(HandshakeFailure::Timeout {
                awaited: "connection",
                after: total,
            }))
        }),
    };
    match dialled {
        Ok(handshaken) => match attempt.complete() {
            Ok(opening) => inner.open(opening, handshaken, true).await,
            Err(failure) => debug!(%peer, %failure, "connection attempt failed"),
        },
        Err(error) => {
            debug!(%peer, %error, "connection attempt failed");
            attempt.fail(error);
        }
    }
}

/// Dials until it connects or fails. A `nok` means that the peer is dialing this node, and its
/// connection will cancel this attempt. This node cannot see whether the peer's attempt fails, so
/// it retries with backoff.
async fn dial(
    inner: &Inner,
    peer: &NodeName,
    attempt: &Attempt,
    dial_reason: DialReason,
) -> Result<Handshaken<Stream>, ConnectError> {
    if let Some(handshaken) = dial_once(inner, peer, attempt, dial_reason).await? {
        return Ok(handshaken);
    }
    let waited = inner.config.setup_time;
    let retried = timeout(waited, async {
        let mut delays = Backoff::exponential(NOK_BACKOFF, Duration::MAX).start();
        loop {
            sleep(delays.next_delay()).await;
            if let Some(handshaken) = dial_once(inner, peer, attempt, dial_reason).await? {
                return Ok(handshaken);
            }
        }
    });
    retried.await.unwrap_or_else(|_| {
        let peer = peer.clone();
        Err(ConnectError::Nok { peer, waited })
    })
}

/// Opens one connection and performs the handshake. Returns `None` on `nok`.
async fn dial_once(
    inner: &Inner,
    peer: &NodeName,
    attempt: &Attempt,
    dial_reason: DialReason,
) -> Result<Option<Handshaken<Stream>>, ConnectError> {
    let failed = |failure| handshake_error(&inner.local.name, peer, failure);
    let stream = reach(inner, peer).await?;
    socket::configure(&stream).map_err(|error| failed(error.into()))?;
    let Some(tls) = &inner.tls else {
        let handshaken = handshake(inner, peer, attempt, dial_reason, stream).await;
        return Ok(handshaken
            .map_err(failed)?
            .map(|done| done.map(Stream::Tcp)));
    };
    let secured = async { tls.current().await.connect(peer.host(), stream).await };
    let stream = match timeout(inner.config.setup_time, secured).await {
        Ok(secured) => secured.map_err(|error| failed(error.into()))?,
        Err(_) => {
            return Err(failed(HandshakeFailure::Timeout {
                awaited: "TLS handshake",
                after: inner.config.setup_time,
            }));
        }
    };
    let handshaken = handshake(inner, peer, attempt, dial_reason, stream).await;
    let handshaken = handshaken.map_err(failed)?;
    Ok(handshaken.map(|done| done.map(|stream| Stream::Tls(Box::new(stream)))))
}

/// Discovery guesses the host part of a name, so only the handshake may reveal a mix of short and
/// long names.
fn handshake_error(own: &NodeName, peer: &NodeName, failure: HandshakeFailure) -> ConnectError {
    if let HandshakeFailure::Protocol(HandshakeError::OtherName { answered, .. }) = &failure
        && let Err(error @ ConnectError::NameForm { .. }) = check_name(own, answered)
    {
        return error;
    }
    ConnectError::handshake(peer.as_str(), failure)
}

/// Performs the handshake as the initiator. On `nok`, closes the stream and returns `None`.
async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    inner: &Inner,
    peer: &NodeName,
    attempt: &Attempt,
    dial_reason: DialReason,
    stream: S,
) -> Result<Option<Handshaken<S>>, HandshakeFailure> {
    let mut messages = Messages::new(stream, inner.width(), inner.config.setup_time);
    let should_yield = inner.config.yield_at.as_deref() == Some(peer.as_str());
    let (name_sent, name) = send_name(inner.local.clone(), peer.clone());
    messages.write(&[&name]).await?;
    let body = messages.read("status").await?;
    let admitted = match name_sent.status(&body)? {
        Status::Ok(admitted) => admitted,
        // A node with a duplicate name is handshaking with the peer.
        Status::Nok if should_yield => return Err(HandshakeFailure::Abandoned),
        Status::Nok => return Ok(None),
        Status::Alive(alive)
            if !should_yield
                && inner
                    .duplicate_names
                    .may_replace(peer.as_str(), dial_reason)
                && attempt.alive_reply() =>
        {
            let (admitted, reply) = alive.proceed();
            messages.write(&[reply]).await?;
            admitted
        }
        Status::Alive(alive) => {
            messages.write(&[alive.give_up()]).await?;
            return Err(HandshakeFailure::Abandoned);
        }
    };
    let body = messages.read("challenge").await?;
    let cookie = inner.cookie(peer.as_str());
    let (replied, reply) = admitted.challenge(&body, &cookie, rand::random())?;
    messages.write(&[&reply]).await?;
    let body = match messages.read("proof of the cookie").await {
        // OTP closes the connection silently if our digest is wrong.
        Err(HandshakeFailure::Closed { .. }) => return Err(HandshakeFailure::CookieRefused),
        body => body?,
    };
    let session = replied.ack(&body)?;
    Ok(Some(messages.finish(session)))
}

/// Returns all addresses where `peer` listens. Does not connect to them.
pub(super) async fn locate(inner: &Inner, peer: &NodeName) -> Vec<SocketAddr> {
    if let Some(&address) = inner.config.addresses.get(peer.as_str()) {
        return vec![address];
    }
    let mut found = Vec::new();
    for host in hosts(inner, peer).await.unwrap_or_default() {
        if let Ok(port) = port_of(inner, peer, host).await {
            found.push(SocketAddr::new(host.ip(), port));
        }
    }
    found
}

/// Returns a TCP connection to the port where `peer` listens.
async fn reach(inner: &Inner, peer: &NodeName) -> Result<TcpStream, ConnectError> {
    if let Some(&address) = inner.config.addresses.get(peer.as_str()) {
        return connect(inner, peer, address).await;
    }
    // The peer may not listen on all of its host's addresses, so use the first that works.
    let mut failures = Vec::new();
    for host in hosts(inner, peer).await? {
        let attempt = async {
            let port = port_of(inner, peer, host).await?;
            connect(inner, peer, SocketAddr::new(host.ip(), port)).await
        };
        match attempt.await {
            Ok(stream) => return Ok(stream),
            Err(error) => failures.push(error),
        }
    }
    Err(ConnectError::most_relevant(failures)
        .unwrap_or_else(|| ConnectError::NoAddress(peer.clone())))
}

/// Resolves the peer's host. Addresses in this node's listen address family come first.
async fn hosts(inner: &Inner, peer: &NodeName) -> Result<Vec<SocketAddr>, ConnectError> {
    if inner.config.common_port.is_none() && inner.config.epmd == EpmdMode::None {
        // There is no way to learn the port.
        return Err(ConnectError::NoAddress(peer.clone()));
    }
    let found = timeout(inner.config.setup_time, lookup_host(peer.host(), 0));
    let found = found.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let mut hosts = found.map_err(|source| ConnectError::Host {
        peer: peer.clone(),
        source: Arc::new(source),
    })?;
    hosts.sort_by_key(|host| host.is_ipv6() != inner.config.listen.is_ipv6());
    hosts.truncate(MAX_ADDRESSES);
    Ok(hosts)
}

async fn port_of(inner: &Inner, peer: &NodeName, host: SocketAddr) -> Result<u16, ConnectError> {
    if let Some(port) = inner.config.common_port {
        return Ok(port);
    }
    let address = SocketAddr::new(host.ip(), inner.config.epmd_port);
    let lookup = timeout(
        inner.config.setup_time,
        inner.epmds.lookup(address, peer.alive()),
    );
    let found = lookup
        .await
        .unwrap_or(Err(epmd::EpmdError::Timeout { address }));
    match found {
        Ok(Some(entry)) if entry.is_compatible() => Ok(entry.port),
        Ok(Some(entry)) => Err(ConnectError::Version {
            peer: peer.clone(),
            lowest: entry.lowest,
            highest: entry.highest,
        }),
        Ok(None) => Err(ConnectError::NotRegistered {
            peer: peer.clone(),
            epmd: address,
        }),
        Err(source) => Err(ConnectError::Epmd {
            peer: peer.clone(),
            source,
        }),
    }
}

async fn connect(
    inner: &Inner,
    peer: &NodeName,
    address: SocketAddr,
) -> Result<TcpStream, ConnectError> {
    let connected = timeout(inner.config.setup_time, TcpStream::connect(address)).await;
    connected
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .map_err(|source| ConnectError::Unreachable {
            peer: peer.clone(),
            address,
            source: Arc::new(source),
        })
}
