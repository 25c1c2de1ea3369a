//! Packet format of libcluster's gossip. The functions are pure: the caller supplies the IV.
//!
//! ```text
//! heartbeat   "heartbeat::" term          the term is #{node => Name} in the external term format
//! encrypted   iv:16 ciphertext            AES-256-CBC of a heartbeat with PKCS #7 padding;
//!                                         the key is SHA-256(secret)
//! ```
//!
//! Source: `Cluster.Strategy.Gossip` in libcluster 3.5. Packets are not authenticated, so any host
//! that can send one can advertise a node. The distribution handshake then decides whether that
//! node may join. The secret only separates clusters.

use std::fmt;

use aes::Aes256;
use bytes::Bytes;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, BlockModeEncrypt, KeyIvInit};
use sha2::{Digest, Sha256};
use tiebeam_wire::encode::encode;
use tiebeam_wire::handshake::NodeName;
use tiebeam_wire::{Atom, Limits, Map, Term, decode};

/// Maximum packet size, in bytes. A heartbeat has an 11-byte prefix, 12 bytes of map overhead, and
/// a name of at most 255 characters.
pub(super) const MAX_PACKET: usize = 1024;

/// Prefix of every decrypted packet.
const PRELUDE: &[u8] = b"heartbeat::";

/// Size of the IV and of a cipher block, in bytes.
const BLOCK: usize = 16;

/// Decoding limits for a heartbeat, which is a map with one name.
const LIMITS: Limits = Limits {
    depth: 4,
    terms: 16,
    inflated: 0,
    integer: 16,
};

/// The key that encrypts packets.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key([u8; 32]);

impl Key {
    pub(super) fn new(secret: &[u8]) -> Self {
        Self(Sha256::digest(secret).into())
    }
}

/// Does not print the secret.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// Why a packet is ignored. Most such packets come from other clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ignored {
    /// The packet is longer than [`MAX_PACKET`].
    TooLong,
    /// The packet is not encrypted with this key, or not encrypted at all.
    Encryption,
    /// The packet lacks the heartbeat prefix.
    Prelude,
    /// The term is not a map with a node name.
    Term,
}

/// Encodes a heartbeat for the node `name`, encrypted if there is a key.
pub(super) fn write(name: &Atom, encryption: Option<(&Key, [u8; BLOCK])>) -> Vec<u8> {
    let mut map = Map::new();
    map.insert(Term::atom("node"), Term::from(name.clone()));
    let mut packet = PRELUDE.to_vec();
    encode(&Term::Map(map), &mut packet);
    match encryption {
        None => packet,
        Some((key, iv)) => {
            let cipher = cbc::Encryptor::<Aes256>::new(&key.0.into(), &iv.into());
            let mut encrypted = iv.to_vec();
            encrypted.extend(cipher.encrypt_padded_vec::<Pkcs7>(&packet));
            encrypted
        }
    }
}

/// Decodes the node name from a packet.
pub(super) fn read(packet: &[u8], key: Option<&Key>) -> Result<NodeName, Ignored> {
    if packet.len() > MAX_PACKET {
        return Err(Ignored::TooLong);
    }
    match key {
        None => heartbeat(packet),
        Some(key) => {
            let (iv, encrypted) = packet
                .split_first_chunk::<BLOCK>()
                .ok_or(Ignored::Encryption)?;
            let cipher = cbc::Decryptor::<Aes256>::new(&key.0.into(), &(*iv).into());
            let plain = cipher.decrypt_padded_vec::<Pkcs7>(encrypted);
            heartbeat(&plain.map_err(|_| Ignored::Encryption)?)
        }
    }
}

fn heartbeat(packet: &[u8]) -> Result<NodeName, Ignored> {
    let term = packet.strip_prefix(PRELUDE).ok_or(Ignored::Prelude)?;
    let term = decode::decode_with(&Bytes::copy_from_slice(term), &LIMITS);
    let node = match &term {
        Ok(Term::Map(map)) => map.get_atom("node").and_then(Term::as_atom),
        _ => None,
    };
    let name = node.and_then(|node| NodeName::parse(node.as_str()).ok());
    name.ok_or(Ignored::Term)
}

#[cfg(test)]
mod tests;
