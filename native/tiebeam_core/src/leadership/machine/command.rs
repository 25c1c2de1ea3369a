//! The commands of a machine, and their bytes.
//!
//! ```text
//! command = version:8 (1)  tag:8  session:64  number:64  known:64  time:64  body    integers are unsigned, big-endian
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
//! Times are in microseconds. Tags and numbers are append-only. All members must understand a command before a leader
//! proposes it: a machine that does not understand one answers [`Reply::Malformed`](super::Reply::Malformed) and goes
//! on, and then the members differ unless all run one version.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::claim::{Kind, MAX_NAME_BYTES};
use super::session::SessionId;
use crate::bytes::{DecodeError, Reader, Writer};
use crate::leadership::entry::{Index, MAX_COMMAND_BYTES};
use crate::time::{Duration, Instant};

const VERSION: u8 = 1;

/// The most bytes in a key.
pub const MAX_KEY_BYTES: usize = 1024;

/// The most bytes in a value: one command has room for two values, a key, and the rest of its fields.
pub const MAX_VALUE_BYTES: usize = 120 * 1024;

const _: () = assert!(2 * MAX_VALUE_BYTES + MAX_KEY_BYTES + 128 <= MAX_COMMAND_BYTES);

/// One command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The session that asks. Ignored for [`Operation::Tick`] and [`Operation::Open`].
    pub session: SessionId,
    /// The number of the request within its session. A repeated command has the same number.
    pub number: u64,
    /// The first request whose answer the session may not know: it knows all answers before this one.
    pub known: u64,
    /// The time of the leader that proposes it; see [`Stamp`](super::Stamp).
    pub time: Instant,
    /// The operation.
    pub operation: Operation,
}

/// The operation of a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Does nothing but let time pass.
    Tick,
    /// Opens a session. A repeated command opens another session, and the unused one ends by itself.
    Open {
        /// How long the session lasts without a command.
        ttl: Duration,
    },
    /// Does nothing but prolong the session.
    KeepAlive,
    /// Ends the session, and all its claims with it.
    Close,
    /// Gives a key a value.
    Put {
        /// At most [`MAX_KEY_BYTES`].
        key: Vec<u8>,
        /// At most [`MAX_VALUE_BYTES`].
        value: Arc<[u8]>,
        /// The condition on the key's current state.
        expect: Expect,
    },
    /// Removes a key. Removing a key that does not exist is no error.
    Delete {
        /// At most [`MAX_KEY_BYTES`].
        key: Vec<u8>,
        /// The condition on the key's current state.
        expect: Expect,
    },
    /// Claims a lock, a singleton or a name, if it is free.
    Acquire {
        /// The kind of the claim.
        kind: Kind,
        /// At most [`MAX_NAME_BYTES`].
        name: Vec<u8>,
        /// At most [`MAX_VALUE_BYTES`]; callers that ask for the holder see this value.
        value: Arc<[u8]>,
        /// How long the claim lasts; `None` for as long as the session.
        ttl: Option<Duration>,
    },
    /// Prolongs a claim. It never shortens one.
    Renew {
        /// The kind of the claim.
        kind: Kind,
        /// At most [`MAX_NAME_BYTES`].
        name: Vec<u8>,
        /// The token of the claim.
        token: Index,
        /// How long the claim lasts from now on.
        ttl: Duration,
    },
    /// Gives a claim back.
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
        /// At most [`MAX_VALUE_BYTES`]; replaces the value before.
        value: Arc<[u8]>,
    },
}

/// A condition on a key, which must hold before the key is changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expect {
    /// No condition.
    Anything,
    /// The key has this revision; 0 means that it does not exist.
    Revision(Index),
    /// The key has this value.
    Value(Arc<[u8]>),
}

/// Why a command or its bytes are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// A part is too long.
    #[error("a {part} of {bytes} bytes is too long, the limit is {limit}")]
    TooLong {
        /// The name of the part.
        part: &'static str,
        /// The length of the part.
        bytes: usize,
        /// The most bytes that it may have.
        limit: usize,
    },
    /// The bytes are no command.
    #[error("the bytes are no command, at byte {at}")]
    Malformed {
        /// The position of the error.
        at: usize,
    },
}

impl Command {
    /// Encodes the command for [`Consensus::propose`](crate::leadership::Consensus::propose).
    ///
    /// # Errors
    ///
    /// A part is too long.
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

    /// Reads only the session and the request number of a command. The result is right only if `bytes` are a valid
    /// command.
    pub fn origin(bytes: &[u8]) -> Option<(SessionId, u64)> {
        let mut input = Reader::new(bytes);
        let _version_and_tag = input.take(2).ok()?;
        Some((SessionId(input.u64().ok()?), input.u64().ok()?))
    }

    /// Reads one command, which must fill all of `bytes`.
    ///
    /// # Errors
    ///
    /// The bytes are no command.
    pub fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        let mut input = Reader::new(bytes);
        input.version(VERSION)?;
        let tag = input.u8()?;
        let (session, number) = (SessionId(input.u64()?), input.u64()?);
        let (known, time) = (input.u64()?, Instant::from_micros(input.u64()?));
        let operation = read_operation(&mut input, tag)?;
        input.end()?;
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
    /// Checks that all parts are short enough.
    ///
    /// # Errors
    ///
    /// A part is too long.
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
