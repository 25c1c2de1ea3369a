//! Per-node state of the layers above the node, looked up by type.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;

use crate::node::Node;
use crate::util::sync::Mutex;

#[derive(Default)]
pub(super) struct Extensions(Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>);

impl Node {
    /// Returns this node's `T`, creating it on first use. It lives as long as the node, so it
    /// must not hold a [`Node`]: neither would be freed.
    pub(crate) fn extension<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut extensions = self.0.extensions.0.lock();
        let extension = extensions
            .entry(TypeId::of::<T>())
            .or_insert_with(|| Arc::new(T::default()));
        Arc::clone(extension)
            .downcast()
            .expect("extensions are keyed by their type")
    }
}
