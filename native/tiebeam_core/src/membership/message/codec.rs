//! Wire format of membership messages.
//!
//! ```text
//! message   = version:8 (1)  tag:8  cluster:32  creation:32  incarnation:64
//!             body  updates  broadcasts                    integers are unsigned, big-endian
//! body      tag 1  Hello     hello
//!           tag 2  Welcome   hello
//!           tag 3  Refused   text (cluster)
//!           tag 4  Leave
//!           tag 5  Ping      number:64
//!                            only a node that accepts traffic acknowledges the number 2^64 - 2
//!           tag 6  Ack       number:64  creation:32  incarnation:64
//!           tag 7  PingReq   number:64  text (node name)
//!           tag 8  Nack      number:64
//!           tag 9  Gossip
//!           tag 10 Digest    32 × members:32  broadcasts:32
//!           tag 11 Table     requested:32  broadcasts:8 (0 | 1)
//!           tag 16           registry message; see `registry/message/codec.rs`
//!
//! updates   = count:16  count × update
//! update    = text (node name)  status:8  kind:8  creation:32  incarnation:64
//!             status = 1: text (reporter)         known:8 (0 | 1)  known = 1: metadata
//! broadcasts = count:8  count × broadcast
//! broadcast = text (node name)  creation:32  number:64  remaining:32  blob
//! hello     = text (cluster)  text (node name)  kind:8  metadata  held
//! metadata  = version:64  blob
//! kind      = 0 beam | 1 rust | 2 plain
//! held      = 0:8 | 1:8  creation:32  incarnation:64  status:8
//! status    = 0 alive | 1 suspect | 2 dead | 3 left
//! text      = length:16  UTF-8
//! blob      = length:16  bytes
//! ```
//!
//! `cluster` is the FNV-1a digest of the cluster identifier, which only hellos carry in full. Tags
//! and enum values are append-only, and never change meaning. Trailing bytes are rejected, so any
//! change that an older node would misread needs a new tag.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{BUCKETS, Body, Broadcast, BroadcastId, Claim, Held, Hello, Message, Metadata, Update};
use crate::bytes::{DecodeError, Reader, Writer};
use crate::config::MAX_CLUSTER_BYTES;
use crate::membership::{Kind, MAX_BROADCAST_BYTES, MAX_METADATA_BYTES, Status};

pub(super) const VERSION: u8 = 1;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REFUSED: u8 = 3;
const LEAVE: u8 = 4;
const PING: u8 = 5;
const ACK: u8 = 6;
const PING_REQ: u8 = 7;
const NACK: u8 = 8;
const GOSSIP: u8 = 9;
const DIGEST: u8 = 10;
const TABLE: u8 = 11;

/// Member kinds, indexed by wire value.
const KINDS: [Kind; 3] = [Kind::Beam, Kind::Rust, Kind::Plain];

/// Member statuses, indexed by wire value.
const STATUSES: [Status; 4] = [Status::Alive, Status::Suspect, Status::Dead, Status::Left];

/// Maximum size of a ping, ack, ping-req, nack or gossip message, in bytes. Fits a datagram on any
/// path, including IPv6 and tunnels. Updates and broadcasts are piggybacked up to this size.
pub const MAX_DATAGRAM_BYTES: usize = 1200;

/// Maximum size of a table chunk, in bytes, to limit head-of-line blocking.
pub(crate) const MAX_TABLE_BYTES: usize = 16 * 1024;

/// Maximum message size, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// Digest of the cluster identifier in every message header (32-bit FNV-1a).
pub(crate) fn cluster_digest(cluster: &str) -> u32 {
    cluster.bytes().fold(0x811C_9DC5, |digest, byte| {
        (digest ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}

pub(crate) fn encode(message: &Message) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.put(&[VERSION, tag(&message.body)]);
    out.put_u32(message.cluster);
    out.put_u32(message.creation);
    out.put_u64(message.incarnation);
    put_body(&mut out, &message.body);
    out.put_u16(message.updates.len() as u16);
    for update in &message.updates {
        put_update(&mut out, update);
    }
    out.put_u8(message.broadcasts.len() as u8);
    for broadcast in &message.broadcasts {
        out.put_node(&broadcast.id.origin);
        out.put_u32(broadcast.id.creation);
        out.put_u64(broadcast.id.number);
        out.put_u32(broadcast.remaining);
        out.put_short(&broadcast.bytes);
    }
    debug_assert!(
        out.len() <= MAX_MESSAGE_BYTES,
        "encoded message exceeds the decoder's size limit"
    );
    out
}

fn tag(body: &Body) -> u8 {
    match body {
        Body::Hello(_) => HELLO,
        Body::Welcome(_) => WELCOME,
        Body::Refused { .. } => REFUSED,
        Body::Leave => LEAVE,
        Body::Ping { .. } => PING,
        Body::Ack { .. } => ACK,
        Body::PingReq { .. } => PING_REQ,
        Body::Nack { .. } => NACK,
        Body::Gossip => GOSSIP,
        Body::Digest { .. } => DIGEST,
        Body::Table { .. } => TABLE,
    }
}

fn put_body(out: &mut Vec<u8>, body: &Body) {
    match body {
        Body::Hello(hello) | Body::Welcome(hello) => put_hello(out, hello),
        Body::Refused { cluster } => out.put_short(cluster.as_bytes()),
        Body::Leave | Body::Gossip => {}
        Body::Ping { number } | Body::Nack { number } => {
            out.put_u64(*number);
        }
        Body::Ack {
            number,
            creation,
            incarnation,
        } => {
            out.put_u64(*number);
            out.put_u32(*creation);
            out.put_u64(*incarnation);
        }
        Body::PingReq { number, node } => {
            out.put_u64(*number);
            out.put_node(node);
        }
        Body::Digest {
            members,
            broadcasts,
        } => {
            for digest in members {
                out.put_u32(*digest);
            }
            out.put_u32(*broadcasts);
        }
        Body::Table {
            requested,
            broadcasts,
        } => {
            out.put_u32(*requested);
            out.put_flag(*broadcasts);
        }
    }
}

fn put_hello(out: &mut Vec<u8>, hello: &Hello) {
    out.put_short(hello.cluster.as_bytes());
    out.put_node(&hello.node);
    out.put_u8(hello.kind as u8);
    put_metadata(out, &hello.metadata);
    out.put_option(hello.held, |out, held| {
        out.put_u32(held.creation);
        out.put_u64(held.incarnation);
        out.put_u8(held.status as u8);
    });
}

fn put_update(out: &mut Vec<u8>, update: &Update) {
    out.put_node(&update.node);
    out.put_u8(update.claim.status() as u8);
    out.put_u8(update.kind as u8);
    out.put_u32(update.creation);
    out.put_u64(update.incarnation);
    if let Claim::Suspect { reporter } = &update.claim {
        out.put_node(reporter);
    }
    out.put_option(update.metadata.as_ref(), put_metadata);
}

fn put_metadata(out: &mut Vec<u8>, metadata: &Metadata) {
    out.put_u64(metadata.version);
    out.put_short(&metadata.bytes);
}

/// Decodes `bytes` as exactly one message. Allocates at most a small multiple of the input size.
pub(crate) fn decode(bytes: &[u8]) -> Result<Message, DecodeError> {
    let mut input = Reader::new(bytes);
    input.count("bytes", bytes.len(), MAX_MESSAGE_BYTES, 1)?;
    input.version(VERSION)?;
    let tag = input.u8()?;
    let (cluster, creation, incarnation) = (input.u32()?, input.u32()?, input.u64()?);
    let body = read_body(&mut input, tag)?;
    let updates = (0..input.u16()?)
        .map(|_| read_update(&mut input))
        .collect::<Result<_, _>>()?;
    let broadcasts = (0..input.u8()?)
        .map(|_| read_broadcast(&mut input))
        .collect::<Result<_, _>>()?;
    input.finish()?;
    Ok(Message {
        cluster,
        creation,
        incarnation,
        body,
        updates,
        broadcasts,
    })
}

fn read_cluster(input: &mut Reader<'_>) -> Result<String, DecodeError> {
    let invalid = input.invalid("invalid cluster identifier: empty or not UTF-8");
    let bytes = input.short("bytes in the cluster identifier", MAX_CLUSTER_BYTES)?;
    let text = core::str::from_utf8(bytes).map_err(|_| invalid)?;
    (!text.is_empty())
        .then(|| String::from(text))
        .ok_or(invalid)
}

fn read_metadata(input: &mut Reader<'_>) -> Result<Metadata, DecodeError> {
    Ok(Metadata {
        version: input.u64()?,
        bytes: Arc::from(input.short("bytes in metadata", MAX_METADATA_BYTES)?),
    })
}

fn read_held(input: &mut Reader<'_>) -> Result<Held, DecodeError> {
    Ok(Held {
        creation: input.u32()?,
        incarnation: input.u64()?,
        status: input.one_of("status", &STATUSES)?,
    })
}

fn read_hello(input: &mut Reader<'_>) -> Result<Hello, DecodeError> {
    Ok(Hello {
        cluster: read_cluster(input)?,
        node: input.node()?,
        kind: input.one_of("kind", &KINDS)?,
        metadata: read_metadata(input)?,
        held: input.option("held", read_held)?,
    })
}

fn read_body(input: &mut Reader<'_>, tag: u8) -> Result<Body, DecodeError> {
    Ok(match tag {
        HELLO => Body::Hello(read_hello(input)?),
        WELCOME => Body::Welcome(read_hello(input)?),
        REFUSED => Body::Refused {
            cluster: read_cluster(input)?,
        },
        LEAVE => Body::Leave,
        PING => Body::Ping {
            number: input.u64()?,
        },
        ACK => Body::Ack {
            number: input.u64()?,
            creation: input.u32()?,
            incarnation: input.u64()?,
        },
        PING_REQ => Body::PingReq {
            number: input.u64()?,
            node: input.node()?,
        },
        NACK => Body::Nack {
            number: input.u64()?,
        },
        GOSSIP => Body::Gossip,
        DIGEST => {
            let mut members = [0; BUCKETS];
            for digest in &mut members {
                *digest = input.u32()?;
            }
            Body::Digest {
                members,
                broadcasts: input.u32()?,
            }
        }
        TABLE => Body::Table {
            requested: input.u32()?,
            broadcasts: input.flag("broadcasts")?,
        },
        value => {
            return Err(DecodeError::unknown_tag(value, 1));
        }
    })
}

fn read_update(input: &mut Reader<'_>) -> Result<Update, DecodeError> {
    let node = input.node()?;
    let status = input.one_of("status", &STATUSES)?;
    let kind = input.one_of("kind", &KINDS)?;
    let (creation, incarnation) = (input.u32()?, input.u64()?);
    let claim = match status {
        Status::Alive => Claim::Alive,
        Status::Suspect => Claim::Suspect {
            reporter: input.node()?,
        },
        Status::Dead => Claim::Dead,
        Status::Left => Claim::Left,
    };
    let metadata = input.option("known", read_metadata)?;
    Ok(Update {
        node,
        creation,
        incarnation,
        kind,
        claim,
        metadata,
    })
}

fn read_broadcast(input: &mut Reader<'_>) -> Result<Broadcast, DecodeError> {
    Ok(Broadcast {
        id: BroadcastId {
            origin: input.node()?,
            creation: input.u32()?,
            number: input.u64()?,
        },
        remaining: input.u32()?,
        bytes: Arc::from(input.short("bytes in a broadcast", MAX_BROADCAST_BYTES)?),
    })
}
