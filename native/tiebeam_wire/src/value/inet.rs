//! Serializes IP addresses as `inet` tuples: `{127, 0, 0, 1}`.
//!
//! In binary formats, serde writes an [`IpAddr`] as an enum: `{'V4', {127, 0, 0, 1}}`. This module
//! writes the tuple that Erlang's functions expect. Both forms are always read.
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

use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

use super::embedded::is_ours;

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

/// Deserializes an address as usual.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<IpAddr, D::Error> {
    IpAddr::deserialize(deserializer)
}
