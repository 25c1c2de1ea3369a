//! State machine commands and their encoding.
//!
//! ```text
//! Integers are unsigned and big-endian.
//!
//! command = version:8 (1)  tag:8  session:64  number:64  known:64  time:64  body
//! body      tag 1 Tick
//!           tag 2 Open      ttl:64
//!           tag 3 KeepAlive
//!           tag 4 Close
//!           tag 5 Put       key  value  expect
//!           tag 6 Delete    key  expect
//!           tag 7 Acquire   kind:8  key (name)  value  0:8 | 1:8 ttl:64
//!           tag 8 Renew     kind:8  key (name)  token:64  ttl:64
//!           tag 9 Release   kind:8  key (name)  token:64
//!           tag 10 Update   kind:8  key (name)  token:64  value
//! expect  = 0:8 | 1:8 revision:64 | 2:8 value
//! kind    = 0 lock | 1 singleton | 2 name
//! key     = length:16 bytes
//! value   = length:32 bytes
//! ```
//!
//! Times are in microseconds. Tags and enum values are append-only. All members must support a
//! command before a leader proposes it: one that does not replies with
//! [`Reply::Malformed`](super::Reply::Malformed) and continues, so replicas on different versions
//! would diverge.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::claim::{Kind, MAX_NAME_BYTES};
use super::session::SessionId;
use crate::bytes::{DecodeError, Reader, Writer};
use crate::raft::engine::entry::{Index, MAX_COMMAND_BYTES};
use crate::time::{Duration, Instant};

const VERSION: u8 = 1;

/// Maximum key size, in bytes.
pub const MAX_KEY_BYTES: usize = 1024;

/// Maximum value size, in bytes. A command must fit two values, a key and its other fields.
pub const MAX_VALUE_BYTES: usize = 120 * 1024;

const _: () = assert!(2 * MAX_VALUE_BYTES + MAX_KEY_BYTES + 128 <= MAX_COMMAND_BYTES);

/// A state machine command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The issuing session. Ignored for [`Operation::Tick`] and [`Operation::Open`].
    pub session: SessionId,
    /// Sequence number within the session. Retries reuse it.
    pub number: u64,
    /// Lowest sequence number whose reply the client may still need. Acknowledges all earlier
    /// replies.
    pub known: u64,
    /// Timestamp from the proposing leader; see [`Stamp`](super::Stamp).
    pub time: Instant,
    /// The operation.
    pub operation: Operation,
}

/// The operation of a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Only advances the clock.
    Tick,
    /// Opens a session. A retry opens another one, and the unused session expires.
    Open {
        /// How long the session lasts without a command.
        ttl: Duration,
    },
    /// Only renews the session.
    KeepAlive,
    /// Closes the session and frees all its claims.
    Close,
    /// Sets a key.
    Put {
        /// At most [`MAX_KEY_BYTES`].
        key: Vec<u8>,
        /// At most [`MAX_VALUE_BYTES`].
        value: Arc<[u8]>,
        /// The condition on the key's current state.
        expect: Expect,
    },
    /// Deletes a key. Deleting a missing key is not an error.
    Delete {
        /// At most [`MAX_KEY_BYTES`].
        key: Vec<u8>,
        /// The condition on the key's current state.
        expect: Expect,
    },
    /// Acquires a lock, a singleton or a name, if it is free.
    Acquire {
        /// The kind of the claim.
        kind: Kind,
        /// At most [`MAX_NAME_BYTES`].
        name: Vec<u8>,
        /// At most [`MAX_VALUE_BYTES`]. Returned to callers that look up the holder.
        value: Arc<[u8]>,
        /// How long the claim lasts; `None` for as long as the session.
        ttl: Option<Duration>,
    },
    /// Renews a claim. Never shortens it.
    Renew {
        /// The kind of the claim.
        kind: Kind,
        /// At most [`MAX_NAME_BYTES`].
        name: Vec<u8>,
        /// The token of the claim.
        token: Index,
        /// New TTL, measured from now.
        ttl: Duration,
    },
    /// Releases a claim.
    Release {
        /// The kind of the claim.
        kind: Kind,
        /// At most [`MAX_NAME_BYTES`].
        name: Vec<u8>,
        /// The token of the claim.
        token: Index,
    },
    /// Replaces the value of a claim.
    Update {
        /// The kind of the claim.
        kind: Kind,
        /// At most [`MAX_NAME_BYTES`].
        name: Vec<u8>,
        /// The token of the claim.
        token: Index,
        /// The new value, at most [`MAX_VALUE_BYTES`].
        value: Arc<[u8]>,
    },
}

/// A precondition for writing or deleting a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expect {
    /// No condition.
    Anything,
    /// The key has this revision; 0 means that it does not exist.
    Revision(Index),
    /// The key has this value.
    Value(Arc<[u8]>),
}

/// Error returned when a command fails to validate or decode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// A field exceeds its size limit.
    #[error("{part} too long: {bytes} bytes, the limit is {limit}")]
    TooLong {
        /// Name of the field.
        part: &'static str,
        /// Its size, in bytes.
        bytes: usize,
        /// Its maximum size, in bytes.
        limit: usize,
    },
    /// The input is not a valid command.
    #[error("malformed command at byte {at}")]
    Malformed {
        /// Byte offset of the error.
        at: usize,
    },
}

/// The session of a tick that advances revisions and tokens to its `number`.
pub(crate) const ADVANCE: SessionId = SessionId(u64::MAX);

/// Maximum value from which tokens start counting. They stay below 2^53, so that JSON and
/// floating-point numbers represent them exactly.
pub(crate) const MAX_TOKEN: Index = (1 << 52) - 1;

impl Command {
    /// A tick after which all revisions and tokens are above `revision`.
    pub(crate) fn advance(revision: Index) -> Self {
        Self {
            session: ADVANCE,
            number: revision,
            known: 0,
            time: Instant::ZERO,
            operation: Operation::Tick,
        }
    }

    pub(super) fn advances_to(&self) -> Option<Index> {
        (self.session == ADVANCE).then_some(self.number.min(MAX_TOKEN))
    }

    /// Encodes the command for [`Consensus::propose`](crate::raft::Consensus::propose).
    ///
    /// # Errors
    ///
    /// A field exceeds its size limit.
    pub fn encode(&self) -> Result<Vec<u8>, CommandError> {
        let mut out = Vec::with_capacity(64);
        out.put(&[VERSION, self.operation.tag()]);
        for number in [
            self.session.0,
            self.number,
            self.known,
            self.time.as_micros(),
        ] {
            out.put_u64(number);
        }
        match &self.operation {
            Operation::Tick | Operation::KeepAlive | Operation::Close => {}
            Operation::Open { ttl } => out.put_u64(ttl.as_micros()),
            Operation::Put { key, value, expect } => {
                put_key(&mut out, key)?;
                put_value(&mut out, value)?;
                put_expect(&mut out, expect)?;
            }
            Operation::Delete { key, expect } => {
                put_key(&mut out, key)?;
                put_expect(&mut out, expect)?;
            }
            Operation::Acquire {
                kind,
                name,
                value,
                ttl,
            } => {
                out.put_u8(*kind as u8);
                put_name(&mut out, name)?;
                put_value(&mut out, value)?;
                out.put_option(*ttl, |out, ttl| out.put_u64(ttl.as_micros()));
            }
            Operation::Renew {
                kind,
                name,
                token,
                ttl,
            } => {
                out.put_u8(*kind as u8);
                put_name(&mut out, name)?;
                out.put_u64(*token);
                out.put_u64(ttl.as_micros());
            }
            Operation::Release { kind, name, token } => {
                out.put_u8(*kind as u8);
                put_name(&mut out, name)?;
                out.put_u64(*token);
            }
            Operation::Update {
                kind,
                name,
                token,
                value,
            } => {
                out.put_u8(*kind as u8);
                put_name(&mut out, name)?;
                out.put_u64(*token);
                put_value(&mut out, value)?;
            }
        }
        Ok(out)
    }

    /// Decodes only the session and sequence number. The result is meaningful only for a valid
    /// command.
    pub fn origin(bytes: &[u8]) -> Option<(SessionId, u64)> {
        let mut input = Reader::new(bytes);
        let _version_and_tag = input.take(2).ok()?;
        Some((SessionId(input.u64().ok()?), input.u64().ok()?))
    }

    /// Decodes one command, which must span all of `bytes`.
    ///
    /// # Errors
    ///
    /// The input is not a valid command.
    pub fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        let mut input = Reader::new(bytes);
        input.version(VERSION)?;
        let tag = input.u8()?;
        let (session, number) = (SessionId(input.u64()?), input.u64()?);
        let (known, time) = (input.u64()?, Instant::from_micros(input.u64()?));
        let operation = read_operation(&mut input, tag)?;
        input.finish()?;
        Ok(Self {
            session,
            number,
            known,
            time,
            operation,
        })
    }
}

impl Operation {
    /// Validates the size of every field.
    ///
    /// # Errors
    ///
    /// A field exceeds its size limit.
    pub fn check(&self) -> Result<(), CommandError> {
        match self {
            Self::Tick | Self::Open { .. } | Self::KeepAlive | Self::Close => Ok(()),
            Self::Put { key, value, expect } => {
                check("key", key, MAX_KEY_BYTES)?;
                check("value", value, MAX_VALUE_BYTES)?;
                expect.check()
            }
            Self::Delete { key, expect } => {
                check("key", key, MAX_KEY_BYTES)?;
                expect.check()
            }
            Self::Acquire { name, value, .. } | Self::Update { name, value, .. } => {
                check("name", name, MAX_NAME_BYTES)?;
                check("value", value, MAX_VALUE_BYTES)
            }
            Self::Renew { name, .. } | Self::Release { name, .. } => {
                check("name", name, MAX_NAME_BYTES)
            }
        }
    }

    const fn tag(&self) -> u8 {
        match self {
            Self::Tick => 1,
            Self::Open { .. } => 2,
            Self::KeepAlive => 3,
            Self::Close => 4,
            Self::Put { .. } => 5,
            Self::Delete { .. } => 6,
            Self::Acquire { .. } => 7,
            Self::Renew { .. } => 8,
            Self::Release { .. } => 9,
            Self::Update { .. } => 10,
        }
    }
}

impl Expect {
    fn check(&self) -> Result<(), CommandError> {
        match self {
            Self::Anything | Self::Revision(_) => Ok(()),
            Self::Value(value) => check("value", value, MAX_VALUE_BYTES),
        }
    }
}

fn put_key(out: &mut Vec<u8>, key: &[u8]) -> Result<(), CommandError> {
    check("key", key, MAX_KEY_BYTES)?;
    out.put_short(key);
    Ok(())
}

fn put_name(out: &mut Vec<u8>, name: &[u8]) -> Result<(), CommandError> {
    check("name", name, MAX_NAME_BYTES)?;
    out.put_short(name);
    Ok(())
}

fn put_value(out: &mut Vec<u8>, value: &[u8]) -> Result<(), CommandError> {
    check("value", value, MAX_VALUE_BYTES)?;
    out.put_long(value);
    Ok(())
}

fn put_expect(out: &mut Vec<u8>, expect: &Expect) -> Result<(), CommandError> {
    match expect {
        Expect::Anything => out.put_u8(0),
        Expect::Revision(revision) => {
            out.put_u8(1);
            out.put_u64(*revision);
        }
        Expect::Value(value) => {
            out.put_u8(2);
            put_value(out, value)?;
        }
    }
    Ok(())
}

fn check(part: &'static str, bytes: &[u8], limit: usize) -> Result<(), CommandError> {
    let bytes = bytes.len();
    if bytes > limit {
        return Err(CommandError::TooLong { part, bytes, limit });
    }
    Ok(())
}

impl From<DecodeError> for CommandError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed { at: error.at() }
    }
}

fn read_span(input: &mut Reader<'_>) -> Result<Duration, DecodeError> {
    Ok(Duration::from_micros(input.u64()?))
}

fn read_key(input: &mut Reader<'_>) -> Result<Vec<u8>, DecodeError> {
    Ok(input.short("bytes in a key", MAX_KEY_BYTES)?.to_vec())
}

fn read_name(input: &mut Reader<'_>) -> Result<Vec<u8>, DecodeError> {
    Ok(input.short("bytes in a name", MAX_NAME_BYTES)?.to_vec())
}

fn read_value(input: &mut Reader<'_>) -> Result<Arc<[u8]>, DecodeError> {
    Ok(Arc::from(input.long("bytes in a value", MAX_VALUE_BYTES)?))
}

fn read_expect(input: &mut Reader<'_>) -> Result<Expect, DecodeError> {
    Ok(match input.one_of("condition", &[0, 1, 2])? {
        0 => Expect::Anything,
        1 => Expect::Revision(input.u64()?),
        _ => Expect::Value(read_value(input)?),
    })
}

fn read_kind(input: &mut Reader<'_>) -> Result<Kind, DecodeError> {
    input.one_of("kind of claim", &Kind::ALL)
}

fn read_operation(input: &mut Reader<'_>, tag: u8) -> Result<Operation, DecodeError> {
    Ok(match tag {
        1 => Operation::Tick,
        2 => Operation::Open {
            ttl: read_span(input)?,
        },
        3 => Operation::KeepAlive,
        4 => Operation::Close,
        5 => Operation::Put {
            key: read_key(input)?,
            value: read_value(input)?,
            expect: read_expect(input)?,
        },
        6 => Operation::Delete {
            key: read_key(input)?,
            expect: read_expect(input)?,
        },
        7 => Operation::Acquire {
            kind: read_kind(input)?,
            name: read_name(input)?,
            value: read_value(input)?,
            ttl: input.option("time", read_span)?,
        },
        8 => Operation::Renew {
            kind: read_kind(input)?,
            name: read_name(input)?,
            token: input.u64()?,
            ttl: read_span(input)?,
        },
        9 => Operation::Release {
            kind: read_kind(input)?,
            name: read_name(input)?,
            token: input.u64()?,
        },
        10 => Operation::Update {
            kind: read_kind(input)?,
            name: read_name(input)?,
            token: input.u64()?,
            value: read_value(input)?,
        },
        value => return Err(DecodeError::unknown_tag(value, 1)),
    })
}
