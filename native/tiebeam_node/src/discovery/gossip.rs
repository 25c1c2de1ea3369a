//! Multicast discovery, wire-compatible with libcluster's `Cluster.Strategy.Gossip`.
//!
//! Packets match libcluster's byte for byte, except that OTP 25 encodes atoms in Latin-1. This
//! module writes UTF-8, like OTP 26 and later, and reads both.

mod packet;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until};

use self::packet::{Key, MAX_PACKET};
use super::{Discovery, DiscoveryError, Found};
use crate::node::Node;
use crate::util::log::event;

/// Default port of libcluster's gossip.
pub const GOSSIP_PORT: u16 = 45892;

/// Default multicast group of libcluster's gossip. (Releases before 3.3.0 used 230.1.1.251.)
pub const GOSSIP_ADDRESS: Ipv4Addr = Ipv4Addr::new(233, 252, 1, 32);

/// Maximum heartbeat interval. As in libcluster, each interval is random, up to this value.
const MAX_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of packets read per batch. The delay between batches bounds the cost of a packet
/// flood.
const BATCH: usize = 64;

/// Multicasts this node's name, and discovers the nodes that multicast theirs: Rust nodes, and BEAM
/// nodes using libcluster's `Gossip` or `Tiebeam.Discovery.Gossip`. All must use the same multicast
/// group, port and secret. IPv4 only.
///
/// The secret separates clusters on one network and hides node names. It does not authenticate:
/// packets can be replayed. The cookie decides which nodes may join a cluster.
#[derive(Debug)]
#[must_use]
pub struct Gossip {
    port: u16,
    listen: Ipv4Addr,
    group: Ipv4Addr,
    interface: Option<Ipv4Addr>,
    ttl: u32,
    broadcast: bool,
    key: Option<Key>,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    socket: UdpSocket,
    /// The time of the next heartbeat.
    next: Instant,
}

impl Default for Gossip {
    fn default() -> Self {
        Self::new()
    }
}

impl Gossip {
    /// Creates a strategy with libcluster's defaults: port 45892, group 233.252.1.32, a TTL of 1,
    /// no secret.
    pub fn new() -> Self {
        Self {
            port: GOSSIP_PORT,
            listen: Ipv4Addr::UNSPECIFIED,
            group: GOSSIP_ADDRESS,
            interface: None,
            ttl: 1,
            broadcast: false,
            key: None,
            open: None,
        }
    }

    /// The port that all nodes send to and listen on: libcluster's `port`.
    pub fn port(mut self, port: u16) -> Self {
        self.port = port;
        self
    }

    /// The secret that encrypts all packets: libcluster's `secret`. Packets with another secret, or
    /// without encryption, are ignored.
    pub fn secret(mut self, secret: impl AsRef<[u8]>) -> Self {
        self.key = Some(Key::new(secret.as_ref()));
        self
    }

    /// The multicast group that all nodes join and send to: libcluster's `multicast_addr`.
    pub fn multicast(mut self, group: Ipv4Addr) -> Self {
        self.group = group;
        self.broadcast = false;
        self
    }

    /// Broadcasts to this address instead, either `255.255.255.255` or a subnet's broadcast
    /// address: libcluster's `broadcast_only` with that `multicast_addr`.
    pub fn broadcast(mut self, address: Ipv4Addr) -> Self {
        self.group = address;
        self.broadcast = true;
        self
    }

    /// Sends and joins the multicast group on the interface with this address: libcluster's
    /// `multicast_if`. Defaults to [`Gossip::listen`], or to the system's choice.
    pub fn interface(mut self, address: Ipv4Addr) -> Self {
        self.interface = Some(address);
        self
    }

    /// The multicast TTL (hop limit): libcluster's `multicast_ttl`. Defaults to 1, the local
    /// network.
    pub fn ttl(mut self, ttl: u32) -> Self {
        self.ttl = ttl;
        self
    }

    /// Address of the interface to listen and send on: libcluster's `if_addr`. Defaults to the
    /// system's choice.
    pub fn listen(mut self, address: Ipv4Addr) -> Self {
        self.listen = address;
        self
    }

    /// Returns the bind address, and the interface address if one is set. Linux delivers multicasts
    /// and broadcasts only to sockets bound to the wildcard address or to the packet's destination.
    fn addresses(&self) -> (Ipv4Addr, Option<Ipv4Addr>) {
        if self.listen.is_unspecified() || self.listen == self.group {
            return (self.listen, self.interface);
        }
        (Ipv4Addr::UNSPECIFIED, self.interface.or(Some(self.listen)))
    }

    fn open(&self) -> io::Result<UdpSocket> {
        let (listen, interface) = self.addresses();
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        // All nodes on a host share the port, including those that use libcluster.
        socket.set_reuse_address(true)?;
        #[cfg(all(
            unix,
            not(any(
                target_os = "linux",
                target_os = "android",
                target_os = "solaris",
                target_os = "illumos"
            ))
        ))]
        socket.set_reuse_port(true)?;
        socket.set_broadcast(true)?;
        socket.set_nonblocking(true)?;
        if !self.broadcast {
            if let Some(interface) = interface {
                socket.set_multicast_if_v4(&interface)?;
            }
            socket.set_multicast_ttl_v4(self.ttl)?;
            socket.set_multicast_loop_v4(true)?;
            let interface = interface.unwrap_or(Ipv4Addr::UNSPECIFIED);
            socket.join_multicast_v4(&self.group, &interface)?;
        }
        socket.bind(&SockAddr::from(SocketAddrV4::new(listen, self.port)))?;
        UdpSocket::from_std(socket.into())
    }

    async fn send(&self, socket: &UdpSocket, packet: &[u8]) -> io::Result<usize> {
        match self.addresses() {
            // A broadcast leaves through the interface that its socket is bound to.
            (_, Some(interface)) if self.broadcast => {
                let socket = UdpSocket::bind((interface, 0)).await?;
                socket.set_broadcast(true)?;
                socket.send_to(packet, self.target()).await
            }
            _ => socket.send_to(packet, self.target()).await,
        }
    }

    fn target(&self) -> SocketAddr {
        SocketAddr::new(IpAddr::V4(self.group), self.port)
    }
}

impl Discovery for Gossip {
    fn describe(&self) -> String {
        format!("gossip {}", self.target())
    }

    fn interval(&self) -> Duration {
        // `find` itself waits for packets.
        Duration::ZERO
    }

    async fn find(&mut self, node: &Node) -> Result<Found, DiscoveryError> {
        let target = self.target();
        let mut open = match self.open.take() {
            Some(open) => open,
            None => Open {
                socket: self
                    .open()
                    .map_err(|error| format!("failed to listen for gossip at {target}: {error}"))?,
                next: Instant::now(),
            },
        };
        let mut buffer = [0; MAX_PACKET + 1];
        // A failed socket is dropped, and the next lookup opens a new one.
        let first = loop {
            tokio::select! {
                () = sleep_until(open.next) => {
                    open.next = Instant::now() + MAX_INTERVAL.mul_f64(rand::random());
                    let encryption = self.key.as_ref().map(|key| (key, rand::random()));
                    let packet = packet::write(node.name(), encryption);
                    self.send(&open.socket, &packet)
                        .await
                        .map_err(|error| format!("failed to send to {target}: {error}"))?;
                }
                received = open.socket.recv(&mut buffer) => break received?,
            }
        };
        let mut found = Found::default();
        self.take(&buffer[..first], node, &mut found);
        for _ in 1..BATCH {
            match open.socket.try_recv(&mut buffer) {
                Ok(length) => self.take(&buffer[..length], node, &mut found),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        self.open = Some(open);
        Ok(found)
    }
}

impl Gossip {
    fn take(&self, bytes: &[u8], node: &Node, found: &mut Found) {
        match packet::read(bytes, self.key.as_ref()) {
            Ok(name) if name.as_str() == node.name().as_str() => {}
            Ok(name) => {
                let name = name.as_str().to_owned();
                if !found.nodes.contains(&name) {
                    found.nodes.push(name);
                }
            }
            // Any host on the network may send any packet to this port.
            Err(ignored) => event!(
                TRACE,
                ?ignored,
                length = bytes.len(),
                "ignored a gossip packet"
            ),
        }
    }
}
