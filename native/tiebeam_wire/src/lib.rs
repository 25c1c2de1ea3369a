//! A sans-I/O codec for Erlang distribution: frames, control messages and terms.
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
//! This crate uses no sockets, clocks, threads or random sources; callers pass in what it needs.
//! Untrusted input cannot cause a panic, unbounded recursion, or allocation beyond a small multiple
//! of its size. [`Limits`] documents each limit and its reason.
//!
//! Sources: the *External Term Format*, *Distribution Protocol* and *EPMD* chapters of the ERTS
//! user's guide.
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
mod opaque;
mod oversized;
pub mod slot;
mod splice;
pub mod term;
pub mod text;
pub mod value;

pub use atom::Atom;
pub use decode::{Decoder, Limits};
pub use encode::{AtomWriter, InlineAtoms};
pub use error::{DecodeError, DecodeErrorKind};
pub use term::{Binary, BitString, Export, Fun, Improper, Map, Opaque, Pid, Port, Reference, Term};
pub use text::ParseError;
