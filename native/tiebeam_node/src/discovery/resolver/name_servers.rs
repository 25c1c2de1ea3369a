//! Queries name servers one after another, as the C library does.
//!
//! Hickory only encodes and decodes. Its resolver would cut a long datagram, lose the interface of a
//! link-local server, wait for a closed port, and give up at the first SERVFAIL.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::conf::Conf;
use crate::discovery::DiscoveryError;

/// Timeout per query for a server that the application names.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Limits of the system's timeout. The maximum is its default, and leaves time for a third server.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of times that a query is sent to each server.
const ROUNDS: usize = 2;

/// Maximum number of queries along a chain of aliases, for a server that does not follow it.
const MAX_QUERIES: usize = 8;

/// Size of the receive buffer. Some servers exceed the 512 bytes of RFC 1035 instead of truncating.
const MAX_DATAGRAM: usize = 65_535;

/// A list of name servers, and the search list that goes with it.
pub(super) struct NameServers {
    pub(super) conf: Conf,
}

impl NameServers {
    /// Reads the system's configuration.
    pub(super) fn of_system() -> Result<Self, DiscoveryError> {
        let mut conf = Conf::of_system()?;
        conf.timeout = conf.timeout.clamp(MIN_TIMEOUT, MAX_TIMEOUT);
        Ok(Self { conf })
    }

    /// Uses these servers, without search domains.
    pub(super) fn at(addresses: &[SocketAddr]) -> Self {
        let conf = Conf {
            servers: addresses.to_vec(),
            timeout: QUERY_TIMEOUT,
            ..Conf::default()
        };
        Self { conf }
    }

    /// Queries one record type. A negative answer yields an empty list.
    pub(super) async fn query<T>(
        &self,
        name: &Name,
        kind: RecordType,
        read: impl Fn(&RData) -> Option<T>,
    ) -> Result<Vec<T>, DiscoveryError> {
        // RFC 6761, section 6.3.
        if name.is_localhost() {
            let loopback = match kind {
                RecordType::AAAA => RData::from(Ipv6Addr::LOCALHOST),
                _ => RData::from(Ipv4Addr::LOCALHOST),
            };
            return Ok(read(&loopback).into_iter().collect());
        }
        let mut query = Query::query(name.clone(), kind);
        for _ in 0..MAX_QUERIES {
            let response = self.first_response(&query).await?;
            let data = || response.answers.iter().map(|record| &record.data);
            let records: Vec<_> = data().filter_map(&read).collect();
            // A recursive server has followed the aliases already.
            let is_final = !records.is_empty() || response.metadata.recursion_available;
            match data().next_back() {
                Some(RData::CNAME(alias)) if !is_final => {
                    query = Query::query(alias.0.clone(), kind);
                }
                _ => return Ok(records),
            }
        }
        Err(format!("DNS query failed for {name} {kind}: too many aliases").into())
    }

    /// The first server with an answer decides.
    async fn first_response(&self, query: &Query) -> Result<Message, DiscoveryError> {
        let mut failure = None;
        for &server in (0..ROUNDS).flat_map(|_| &self.conf.servers) {
            match self.exchange(server, query).await {
                Ok(response) => return Ok(response),
                Err(error) => failure = failure.or(Some(format!("{server}: {error}"))),
            }
        }
        let reason = failure.as_deref().unwrap_or("no name server is configured");
        let (name, kind) = (query.name(), query.query_type());
        Err(format!("DNS query failed for {name} {kind}: {reason}").into())
    }

    async fn exchange(&self, server: SocketAddr, query: &Query) -> Result<Message, DiscoveryError> {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(query.clone());
        let limit = self.conf.timeout;
        let timed_out = |_| "request timed out";
        let datagram = match self.conf.tcp {
            true => None,
            false => (timeout(limit, udp(server, &request)).await).map_err(timed_out)??,
        };
        let response = match datagram {
            Some(response) => response,
            None => (timeout(limit, tcp(server, &request)).await).map_err(timed_out)??,
        };
        match response.metadata.response_code {
            _ if response.metadata.truncation => Err("the response is truncated".into()),
            ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
            code => Err(code.to_string().into()),
        }
    }
}

/// Returns `None` if the response is truncated or malformed, so that TCP is worth a try.
async fn udp(server: SocketAddr, request: &Message) -> Result<Option<Message>, DiscoveryError> {
    let local: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((local, 0)).await?;
    socket.connect(server).await?;
    let bytes = request.to_vec()?;
    socket.send(&bytes).await?;
    let mut buffer = vec![0; MAX_DATAGRAM];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let datagram = &buffer[..length];
        if datagram.starts_with(&request.metadata.id.to_be_bytes()) {
            let response = decode(datagram, request).ok();
            return Ok(response.filter(|response| !response.metadata.truncation));
        }
    }
}

async fn tcp(server: SocketAddr, request: &Message) -> Result<Message, DiscoveryError> {
    let bytes = request.to_vec()?;
    let frame = [&u16::try_from(bytes.len())?.to_be_bytes()[..], &bytes].concat();
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&frame).await?;
    let mut buffer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut buffer).await?;
    decode(&buffer, request)
}

/// Decodes the response to a request. An error response need not repeat the question.
fn decode(bytes: &[u8], request: &Message) -> Result<Message, DiscoveryError> {
    let response = Message::from_vec(bytes)?;
    let matches = response.metadata.id == request.metadata.id
        && response.metadata.message_type == MessageType::Response
        && (response.queries == request.queries
            || response.queries.is_empty() && response.answers.is_empty());
    match matches {
        true => Ok(response),
        false => Err("the response does not match the query".into()),
    }
}
