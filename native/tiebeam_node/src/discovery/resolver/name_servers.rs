//! Queries name servers one after another, as the C library does.
//!
//! Hickory only encodes and decodes. Its resolver would cut a long datagram, lose the interface of a
//! link-local server, wait for a closed port, and give up at the first SERVFAIL.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_resolver::proto::op::{Edns, Message, MessageType, Query, ResponseCode};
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

/// UDP payload size to advertise with EDNS (RFC 6891). A longer datagram may be fragmented.
const EDNS_PAYLOAD: u16 = 1_232;

const TIMED_OUT: &str = "request timed out";

/// A response over UDP.
enum Datagram {
    Whole(Message),
    Truncated,
    Malformed,
}

impl Datagram {
    fn has_records(&self) -> bool {
        match self {
            Self::Whole(response) => !response.answers.is_empty(),
            Self::Truncated => true,
            Self::Malformed => false,
        }
    }
}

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
        let datagram = match self.conf.tcp {
            true => None,
            false => Some(longest_datagram(server, &request, limit).await?),
        };
        let response = match datagram {
            Some(Datagram::Whole(response)) => response,
            _ => (timeout(limit, tcp(server, &request)).await).map_err(|_| TIMED_OUT)??,
        };
        match response.metadata.response_code {
            _ if response.metadata.truncation => Err("the response is truncated".into()),
            ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
            code => Err(code.to_string().into()),
        }
    }
}

/// Repeats a request with EDNS if its answer has records: without EDNS, Consul returns only three,
/// and sets no TC flag. The plain request comes first, because some servers reject or drop EDNS.
async fn longest_datagram(
    server: SocketAddr,
    request: &Message,
    limit: Duration,
) -> Result<Datagram, DiscoveryError> {
    let plain = (timeout(limit, udp(server, request)).await).map_err(|_| TIMED_OUT)??;
    if !plain.has_records() {
        return Ok(plain);
    }
    let (mut extended, mut edns) = (request.clone(), Edns::new());
    edns.set_max_payload(EDNS_PAYLOAD);
    extended.set_edns(edns);
    match timeout(limit, udp(server, &extended)).await {
        Ok(Ok(datagram)) if datagram.has_records() => return Ok(datagram),
        _ if matches!(plain, Datagram::Truncated) => return Ok(plain),
        _ => {}
    }
    // The datagram may only have been lost. Consul cuts no answer over TCP.
    Ok(match timeout(limit, tcp(server, request)).await {
        Ok(Ok(response)) if !response.answers.is_empty() => Datagram::Whole(response),
        _ => plain,
    })
}

async fn udp(server: SocketAddr, request: &Message) -> Result<Datagram, DiscoveryError> {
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
            // A truncated response may end within a record, so its TC flag is read directly.
            return Ok(match datagram.get(2).is_some_and(|flags| flags & 2 != 0) {
                true => Datagram::Truncated,
                false => decode(datagram, request).map_or(Datagram::Malformed, Datagram::Whole),
            });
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
