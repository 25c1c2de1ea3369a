//! Lazy JSON access to API responses, from which the core extracts the pods. Each access parses
//! only the requested level, which bounds memory use to thirty times the input size.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::super::DiscoveryError;

pub(super) struct Json<'a>(&'a RawValue);

impl<'a> Json<'a> {
    /// Validates the JSON text.
    pub(super) fn parse(text: &'a [u8]) -> Result<Self, DiscoveryError> {
        let value = serde_json::from_slice(text).map(Self);
        Ok(value.map_err(|error| format!("invalid resource list from the API server: {error}"))?)
    }

    fn read<T: Deserialize<'a>>(&self) -> Option<T> {
        serde_json::from_str(self.0.get()).ok()
    }
}

impl tiebeam_core::discovery::Json for Json<'_> {
    fn get<const N: usize>(&self, keys: [&str; N]) -> [Option<Self>; N] {
        let mut members: HashMap<String, &RawValue> = self.read().unwrap_or_default();
        keys.map(|key| members.remove(key).map(Self))
    }

    fn elements(&self) -> Vec<Self> {
        let elements: Vec<&RawValue> = self.read().unwrap_or_default();
        elements.into_iter().map(Self).collect()
    }

    fn text(&self) -> Option<String> {
        self.read()
    }
}
