//! Tests of the codec in both directions, and with invalid bytes.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use std::vec;

use super::*;
use crate::bytes::ErrorKind;
use crate::bytes::tests::{assert_sound, assert_unchanged};
use crate::membership::{MAX_BROADCAST_BYTES, MAX_METADATA_BYTES};

fn name(text: &str) -> NodeName {
    NodeName::parse(text).unwrap()
}

fn message(body: Body) -> Message {
    Message {
        cluster: 0xAABB_CCDD,
        creation: 0x0102_0304,
        incarnation: 5,
        body,
        updates: Vec::new(),
        broadcasts: Vec::new(),
    }
}

fn hello() -> Hello {
    Hello {
        cluster: String::from("default"),
        node: name("a@h"),
        kind: Kind::Rust,
        metadata: Metadata {
            version: 4,
            bytes: Arc::from(*b"meta"),
        },
        held: Some(Held {
            creation: 9,
            incarnation: 8,
            status: Status::Left,
        }),
    }
}

fn updates() -> Vec<Update> {
    let update = |claim, metadata| Update {
        node: name("b@h"),
        creation: 2,
        incarnation: 3,
        kind: Kind::Plain,
        claim,
        metadata,
    };
    let reporter = name("c@h");
    vec![
        update(Claim::Alive, Some(hello().metadata)),
        update(Claim::Suspect { reporter }, None),
        update(Claim::Dead, None),
        update(Claim::Left, None),
    ]
}

fn broadcast() -> Broadcast {
    Broadcast {
        id: BroadcastId {
            origin: name("d@h"),
            creation: 6,
            number: 7,
        },
        remaining: 60_000,
        bytes: Arc::from(*b"hi"),
    }
}

fn samples() -> Vec<Message> {
    let number = 10;
    let mut samples: Vec<Message> = [
        Body::Hello(hello()),
        Body::Welcome(Hello {
            held: None,
            ..hello()
        }),
        Body::Refused {
            cluster: String::from("blue"),
        },
        Body::Leave,
        Body::Ping { number },
        Body::Ack {
            number,
            creation: 11,
            incarnation: 12,
        },
        Body::PingReq {
            number,
            node: name("e@h"),
        },
        Body::Nack { number },
        Body::Gossip,
        Body::Digest {
            members: core::array::from_fn(|at| at as u32),
            broadcasts: 13,
        },
        Body::Table {
            requested: 14,
            broadcasts: true,
        },
    ]
    .map(message)
    .into();
    samples.push(Message {
        updates: updates(),
        broadcasts: vec![broadcast()],
        ..message(Body::Gossip)
    });
    samples
}

#[test]
fn gossip_matches_golden_bytes() {
    let expected = [
        &[1, 9][..],
        &[0xAA, 0xBB, 0xCC, 0xDD, 1, 2, 3, 4, 0, 0, 0, 0, 0, 0, 0, 5],
        &[0, 4],
        // Alive, with metadata.
        &[0, 3],
        b"b@h",
        &[0, 2, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3],
        &[1, 0, 0, 0, 0, 0, 0, 0, 4, 0, 4],
        b"meta",
        // Suspect, with its reporter.
        &[0, 3],
        b"b@h",
        &[1, 2, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 3],
        b"c@h",
        &[0],
        // Dead.
        &[0, 3],
        b"b@h",
        &[2, 2, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0],
        // Left.
        &[0, 3],
        b"b@h",
        &[3, 2, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0],
        // A broadcast.
        &[1, 0, 3],
        b"d@h",
        &[0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0xEA, 0x60, 0, 2],
        b"hi",
    ]
    .concat();
    assert_eq!(encode(samples().last().unwrap()), expected);
}

#[test]
fn hello_matches_golden_bytes() {
    let expected = [
        &[
            1, 1, 0xAA, 0xBB, 0xCC, 0xDD, 1, 2, 3, 4, 0, 0, 0, 0, 0, 0, 0, 5,
        ][..],
        &[0, 7],
        b"default",
        &[0, 3],
        b"a@h",
        &[1],
        &[0, 0, 0, 0, 0, 0, 0, 4, 0, 4],
        b"meta",
        &[1, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 8, 3],
        &[0, 0, 0],
    ]
    .concat();
    assert_eq!(encode(&samples()[0]), expected);
}

/// Fowler, Noll and Vo's own test vectors for FNV-1a, 32 bits.
#[test]
fn cluster_digest_is_fnv_1a() {
    assert_eq!(cluster_digest(""), 0x811C_9DC5);
    assert_eq!(cluster_digest("a"), 0xE40C_292C);
    assert_eq!(cluster_digest("foobar"), 0xBF9C_F968);
}

#[test]
fn encoding_is_backward_compatible() {
    let vectors = include_str!("../../../vectors/membership.txt");
    assert_unchanged(vectors, samples().iter().map(encode));
}

#[test]
fn size_matches_encoded_length() {
    for message in samples() {
        assert_eq!(encode(&message).len(), message.size(), "{message:?}");
    }
}

/// Even with maximum-length names and metadata, each small message fits the largest update or
/// broadcast.
#[test]
fn largest_update_fits_datagram() {
    let long = name(&("ÿ".repeat(250) + "@host"));
    let metadata = Some(Metadata {
        version: 0,
        bytes: Arc::from([0; MAX_METADATA_BYTES]),
    });
    let reporter = long.clone();
    for (claim, metadata) in [
        (Claim::Alive, metadata),
        (Claim::Suspect { reporter }, None),
    ] {
        let update = Update {
            node: long.clone(),
            claim,
            metadata,
            ..updates()[0].clone()
        };
        for body in [
            Body::Gossip,
            Body::Ping { number: 0 },
            Body::Ack {
                number: 0,
                creation: 0,
                incarnation: 0,
            },
        ] {
            let updates = vec![update.clone()];
            let largest = Message {
                updates,
                ..message(body)
            };
            assert!(largest.size() <= MAX_DATAGRAM_BYTES, "{}", largest.size());
        }
    }
    let mut largest = broadcast();
    largest.id.origin = long;
    largest.bytes = Arc::from([0; MAX_BROADCAST_BYTES]);
    let broadcasts = vec![largest];
    let largest = Message {
        broadcasts,
        ..message(Body::Gossip)
    };
    assert!(largest.size() <= MAX_DATAGRAM_BYTES);
}

#[test]
fn truncated_message_is_rejected() {
    for message in samples() {
        let bytes = encode(&message);
        for cut in 0..bytes.len() {
            let error = decode(&bytes[..cut]).unwrap_err();
            assert!(error.at() <= cut, "{error}");
        }
    }
}

#[test]
fn trailing_bytes_are_rejected() {
    for message in samples() {
        let mut bytes = encode(&message);
        bytes.push(0);
        let error = decode(&bytes).unwrap_err();
        assert_eq!(
            (error.kind, error.at),
            (ErrorKind::Trailing, bytes.len() - 1)
        );
    }
}

#[test]
fn oversized_blob_is_rejected_early() {
    let mut bytes = encode(&samples()[0]);
    let at = bytes.windows(4).position(|four| four == b"meta").unwrap() - 2;
    bytes[at..at + 2].copy_from_slice(&513_u16.to_be_bytes());
    let error = decode(&bytes).unwrap_err().to_string();
    let expected = std::format!(
        "513 bytes in metadata, more than the limit of 512 (at byte {})",
        at + 2
    );
    assert_eq!(error, expected);
}

#[test]
fn forged_count_is_rejected() {
    let mut bytes = encode(&message(Body::Gossip));
    let count = bytes.len() - 3;
    bytes[count..].fill(0xFF);
    assert!(decode(&bytes).is_err(), "65,535 updates in three bytes");
}

#[test]
fn version_mismatch_error_has_hint() {
    let error = decode(&[2, 1]).unwrap_err().to_string();
    assert_eq!(
        error,
        "unsupported version 2, expected 1; run the same release on both nodes (at byte 0)"
    );
}

#[test]
fn flipped_bytes_never_panic() {
    assert_sound(&samples(), encode, decode);
}
