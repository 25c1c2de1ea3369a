//! Serializes IP addresses as `inet` tuples: `{127, 0, 0, 1}`.
//!
//! In binary formats, serde writes an [`IpAddr`] as an enum: `{'V4', {127, 0, 0, 1}}`. This module
//! writes the tuple that Erlang's functions expect. It reads both forms, and strings.
//!
//! ```
//! use std::net::IpAddr;
//!
//! use serde::{Deserialize, Serialize};
//! use tiebeam_wire::{Term, value};
//!
//! #[derive(Serialize, Deserialize)]
//! struct Host {
//!     #[serde(with = "tiebeam_wire::value::inet")]
//!     address: IpAddr,
//! }
//!
//! let host = Host { address: [127, 0, 0, 1].into() };
//! assert_eq!(value::to_term(&host)?, Term::parse("#{address => {127, 0, 0, 1}}")?);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::net::IpAddr;

use serde::de::{Deserialize, Deserializer, Error as _};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;
use super::{Error, from_term};
use crate::Term;

/// Serializes an address. Other formats use serde's default representation.
pub fn serialize<S: Serializer>(address: &IpAddr, serializer: S) -> Result<S::Ok, S::Error> {
    if !is_ours::<S::Error>() {
        return address.serialize(serializer);
    }
    match address {
        IpAddr::V4(address) => address.octets().serialize(serializer),
        IpAddr::V6(address) => address.segments().serialize(serializer),
    }
}

/// Deserializes an address.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<IpAddr, D::Error> {
    if !is_ours::<D::Error>() {
        return IpAddr::deserialize(deserializer);
    }
    let term = Term::deserialize(deserializer)?;
    let address = match &term {
        Term::Binary(_) | Term::List(_) => from_term::<String>(&term).and_then(|text| {
            let address = text.parse();
            address.map_err(|_| Error::shape("expected an IP address, found another text"))
        }),
        term => from_term(term),
    };
    address.map_err(D::Error::custom)
}
