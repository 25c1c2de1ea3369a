//! Snapshot format of the state machine. Contains everything that affects later commands, and is
//! identical on all members at a given log index.
//!
//! ```text
//! Integers are unsigned and big-endian.
//!
//! machine  = version:8 (1)  applied:64  time:64  keys  sessions  claims
//! keys     = count:32  count × (name  revision:64  value)                   ascending
//! sessions = count:32  count × (session:64  ttl:64  until:64  known:64
//!                               count:16  count × (number:64  reply))
//! claims   = count:32  count × (kind:8  name  owner:64  token:64  (0:8 | 1:8 until:64)  value)
//! reply    = 1:8 (done) at:64 | 2:8 (differs) revision:64 | 3:8 (held) by:64 token:64
//!            | 4:8 (not held) | 5:8 (full) limit:8
//! limit    = 0:8 (sessions) | 1:8 (outstanding) | 2:8 (store) | 3:8 (claims)
//! kind     = 0:8 lock | 1:8 singleton | 2:8 name
//! name     = length:16 bytes       value = length:32 bytes
//! ```
//!
//! Times are in microseconds of the machine's time. Tags and enum values are append-only.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::claim::{Claim, Kind};
use super::command::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use super::session::SessionId;
use super::store::Stored;
use super::{Limit, Machine, Reply};
use crate::bytes::{DecodeError, Reader, Writer};
use crate::time::{Duration, Instant};

const VERSION: u8 = 1;

impl Machine {
    /// Encodes the whole state. Members that applied the same entries get the same bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64 + self.store.bytes());
        self.write(&mut out);
        out
    }

    pub(crate) fn encoded_len(&self) -> usize {
        let mut length = 0_usize;
        self.write(&mut length);
        length
    }

    /// Like [`Machine::encode`]. Converting its result would need the memory twice.
    pub(crate) fn encode_shared(&self) -> Arc<[u8]> {
        let mut state: Arc<[u8]> = core::iter::repeat_n(0, self.encoded_len()).collect();
        self.write(&mut Arc::make_mut(&mut state));
        state
    }

    fn write(&self, out: &mut impl Writer) {
        out.put_u8(VERSION);
        out.put_u64(self.applied);
        out.put_u64(self.time.as_micros());
        out.put_u32(self.store.len() as u32);
        for (key, stored) in self.store.list(&[]) {
            out.put_short(key);
            out.put_u64(stored.revision);
            out.put_long(&stored.value);
        }
        out.put_u32(self.sessions.count() as u32);
        for session in self.sessions.stored() {
            for number in [
                session.id.0,
                session.ttl.as_micros(),
                session.until.as_micros(),
                session.known,
            ] {
                out.put_u64(number);
            }
            out.put_u16(session.replies.len() as u16);
            for &(number, reply) in &session.replies {
                out.put_u64(number);
                put_reply(out, reply);
            }
        }
        out.put_u32(self.claims.count() as u32);
        for (kind, name, claim) in self.claims.iter() {
            out.put_u8(kind as u8);
            out.put_short(name);
            out.put_u64(claim.owner.0);
            out.put_u64(claim.token);
            out.put_option(claim.until, |out, until| out.put_u64(until.as_micros()));
            out.put_long(&claim.value);
        }
    }

    /// Decodes a state machine from a snapshot.
    ///
    /// # Errors
    ///
    /// The snapshot is invalid, or has an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(bytes);
        input.version(VERSION)?;
        let mut machine = Self {
            applied: input.u64()?,
            time: read_instant(&mut input)?,
            ..Self::default()
        };
        for _ in 0..input.u32()? {
            let (key, revision) = (read_name(&mut input)?, input.u64()?);
            let value = read_value(&mut input)?;
            if !machine.store.restore(key, Stored { revision, value }) {
                return Err(input.invalid("keys out of order or over the limit"));
            }
        }
        for _ in 0..input.u32()? {
            let session = read_session(&mut input)?;
            if !machine.sessions.restore(session) {
                return Err(input.invalid("sessions out of order or over the limit"));
            }
        }
        for _ in 0..input.u32()? {
            let (kind, name, claim) = read_claim(&mut input)?;
            if !machine.claims.restore(kind, name, claim) {
                return Err(input.invalid("claims out of order or over the limit"));
            }
        }
        input.finish()?;
        Ok(machine)
    }
}

/// A session as stored in a snapshot.
pub(super) struct StoredSession {
    pub(super) id: SessionId,
    pub(super) ttl: Duration,
    pub(super) until: Instant,
    pub(super) known: u64,
    pub(super) replies: Vec<(u64, Reply)>,
}

fn put_reply(out: &mut impl Writer, reply: Reply) {
    match reply {
        Reply::Done(at) => {
            out.put_u8(1);
            out.put_u64(at);
        }
        Reply::Differs { revision } => {
            out.put_u8(2);
            out.put_u64(revision);
        }
        Reply::Held { by, token } => {
            out.put_u8(3);
            out.put_u64(by.0);
            out.put_u64(token);
        }
        // NoSession, Stale and Malformed are never cached.
        Reply::NotHeld | Reply::NoSession | Reply::Stale | Reply::Malformed => out.put_u8(4),
        Reply::Full(limit) => out.put(&[5, limit as u8]),
    }
}

fn read_instant(input: &mut Reader<'_>) -> Result<Instant, DecodeError> {
    Ok(Instant::from_micros(input.u64()?))
}

fn read_name(input: &mut Reader<'_>) -> Result<Vec<u8>, DecodeError> {
    Ok(input
        .short("bytes in a key or a name", MAX_KEY_BYTES)?
        .to_vec())
}

fn read_value(input: &mut Reader<'_>) -> Result<Arc<[u8]>, DecodeError> {
    Ok(Arc::from(input.long("bytes in a value", MAX_VALUE_BYTES)?))
}

fn read_session(input: &mut Reader<'_>) -> Result<StoredSession, DecodeError> {
    let (id, ttl) = (SessionId(input.u64()?), Duration::from_micros(input.u64()?));
    let (until, known) = (read_instant(input)?, input.u64()?);
    let mut replies = Vec::new();
    for _ in 0..input.u16()? {
        replies.push((input.u64()?, read_reply(input)?));
    }
    Ok(StoredSession {
        id,
        ttl,
        until,
        known,
        replies,
    })
}

fn read_reply(input: &mut Reader<'_>) -> Result<Reply, DecodeError> {
    Ok(match input.u8()? {
        1 => Reply::Done(input.u64()?),
        2 => Reply::Differs {
            revision: input.u64()?,
        },
        3 => Reply::Held {
            by: SessionId(input.u64()?),
            token: input.u64()?,
        },
        4 => Reply::NotHeld,
        5 => Reply::Full(input.one_of("limit", &Limit::ALL)?),
        _ => return Err(input.invalid("unknown reply")),
    })
}

fn read_claim(input: &mut Reader<'_>) -> Result<(Kind, Vec<u8>, Claim), DecodeError> {
    let kind = input.one_of("kind of claim", &Kind::ALL)?;
    let (name, owner, token) = (read_name(input)?, SessionId(input.u64()?), input.u64()?);
    let until = input.option("end", read_instant)?;
    let claim = Claim {
        owner,
        token,
        until,
        value: read_value(input)?,
    };
    Ok((kind, name, claim))
}
