//! A copy of a `tracing` event that can move to another thread.

use std::fmt::Debug;

use tracing::field::{Field, Value, Visit, display};
use tracing::{Dispatch, Event, Metadata};

/// Maximum number of fields that are passed on, because a value set needs an array. No event of
/// Tiebeam has half as many.
const MAX_FIELDS: usize = 32;

type OwnedField = (Field, Box<dyn Value + Send>);

pub(crate) struct OwnedEvent {
    metadata: &'static Metadata<'static>,
    fields: Vec<OwnedField>,
    text_bytes: usize,
}

impl OwnedEvent {
    /// Copies the values of the callsite's fields, which are in the same order.
    pub(crate) fn new(metadata: &'static Metadata<'static>, values: &[&dyn Value]) -> Self {
        let mut copy = Self {
            metadata,
            fields: Vec::new(),
            text_bytes: 0,
        };
        for (field, value) in metadata.fields().iter().zip(values) {
            value.record(&field, &mut copy);
        }
        copy
    }

    /// Approximate memory use, in bytes.
    pub(super) fn size(&self) -> usize {
        size_of::<Self>() + self.fields.capacity() * size_of::<OwnedField>() + self.text_bytes
    }

    pub(super) fn dispatch(&self, subscriber: &Dispatch) {
        let Some((padding, _)) = self.fields.first() else {
            return;
        };
        let mut values = [(padding, None); MAX_FIELDS];
        for (entry, (field, value)) in values.iter_mut().zip(&self.fields) {
            *entry = (field, Some(&**value as &dyn Value));
        }
        if subscriber.enabled(self.metadata) {
            let values = self.metadata.fields().value_set(&values);
            subscriber.event(&Event::new(self.metadata, &values));
        }
    }

    fn push(&mut self, field: &Field, value: impl Value + Send + 'static) {
        self.fields.push((field.clone(), Box::new(value)));
    }
}

impl Visit for OwnedEvent {
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.text_bytes += value.len();
        self.push(field, value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = format!("{value:?}");
        self.text_bytes += text.len();
        self.push(field, display(text));
    }
}
