//! Erlang distribution on the wire: bytes to frames, control messages and terms, and back. Pure.
//!
//! ```text
//! bytes ── frame ── atom_cache ── fragment ──► control + term
//! bytes ── handshake (slot decides who may finish it) ──► a session
//! bytes ── epmd ──► names and ports
//!
//! bytes ── decode ──► term ── encode ──► bytes
//! text ──────────────► term ──────────────► text
//! bytes ── value ──► Rust value (serde) ──► bytes
//! ```
//!
//! This crate opens no socket, reads no clock, starts no thread and draws no random number: the logic takes these as
//! arguments. Bytes from outside cannot panic, recurse without bound, or make this crate allocate more than a small
//! multiple of their length; [`Limits`] names each limit with its reason.
//!
//! Sources: the *External Term Format*, *Distribution Protocol* and *EPMD* chapters of the ERTS user's guide.
#![forbid(unsafe_code)]

pub mod atom;
mod atom_cache;
pub mod control;
pub mod decode;
pub mod elixir;
pub mod encode;
pub mod epmd;
#[cfg(feature = "erlang-term")]
pub mod erlang_term;
pub mod error;
pub mod flags;
mod fragment;
pub mod frame;
pub mod handshake;
mod oversized;
pub mod slot;
pub mod term;
pub mod text;
pub mod value;

pub use atom::Atom;
pub use decode::{Decoder, Limits};
pub use encode::{AtomWriter, InlineAtoms};
pub use error::{DecodeError, DecodeErrorKind};
pub use term::{Binary, BitString, Export, Fun, Improper, Map, Opaque, Pid, Port, Reference, Term};
pub use text::ParseError;
