//! Conversions to and from `uuid`.

use crate::elixir::{InvalidValue, Uuid};

convert!(uuid::Uuid => Uuid);

impl From<uuid::Uuid> for Uuid {
    fn from(uuid: uuid::Uuid) -> Self {
        Self::from_bytes(uuid.into_bytes())
    }
}

impl From<Uuid> for uuid::Uuid {
    fn from(uuid: Uuid) -> Self {
        Self::from_bytes(uuid.to_bytes())
    }
}
