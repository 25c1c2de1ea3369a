//! Erlang terms, conversion to and from Rust values, and versioned messages.

mod correlated;
pub(crate) mod message;
pub(crate) mod name;
pub(crate) mod typed;

pub use correlated::Correlated;
pub use message::{
    DecodeError, FromTerm, Message, MessageVersion, Migration, VersionMismatch, Versioned,
};
#[doc(inline)]
pub use tiebeam_wire::elixir;
pub use tiebeam_wire::{Atom, Binary, Map, Pid, Reference, Term};
pub use typed::{Error as TypeError, from_term, to_term};
