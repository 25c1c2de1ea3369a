//! Handles: references to Rust values that callers hold between calls.

pub(crate) mod dropper;
pub(crate) mod methods;
pub(crate) mod scope;
pub(crate) mod table;

use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use self::dropper::Value;
use super::dispatcher::request::CURRENT;
use crate::term::{Pid, Term};

/// A shared pointer to a value that stays in the service. The caller gets an opaque
/// `Tiebeam.RustService.Handle`, and passes it to later calls.
///
/// ```
/// use std::sync::Mutex;
///
/// use tiebeam_node::service::Handle;
///
/// struct Buffers;
///
/// #[tiebeam_node::service]
/// impl Buffers {
///     fn open(&self) -> Handle<Mutex<String>> {
///         Handle::collected(Mutex::default())
///     }
///
///     fn append(&self, buffer: Handle<Mutex<String>>, text: &str) {
///         buffer.lock().unwrap().push_str(text);
///     }
/// }
/// ```
///
/// Each `Handle` in a reply or a stream item opens a handle, except that an argument of the same
/// call is returned as it is. It cannot be serialized anywhere else. The constructor decides when
/// the handle is closed. Calls run concurrently, so a mutable value needs a lock.
///
/// The value is dropped once its handles are closed and no clone remains. That happens on a
/// background thread, so a slow or panicking `Drop` affects no call.
#[doc(alias = "ResourceArc")]
pub struct Handle<T> {
    value: Arc<Value>,
    /// The open handle from which this one was decoded.
    id: Option<u64>,
    marker: PhantomData<Arc<T>>,
}

impl<T: Send + Sync + 'static> Handle<T> {
    /// Wraps a value whose handle is garbage collected, like a Rustler resource: it stays open
    /// while anything on the caller's VM refers to it.
    pub fn collected(value: T) -> Self {
        let mut value = Value::new(value);
        value.is_collected = true;
        Self::wrap(value)
    }

    /// Wraps a value whose handle the caller owns, like a file: it stays open until it is closed
    /// or its owner exits.
    pub fn new(value: T) -> Self {
        Self::wrap(Value::new(value))
    }

    fn wrap(value: Value) -> Self {
        Self {
            value: Arc::new(value),
            id: None,
            marker: PhantomData,
        }
    }
}

impl<T> Clone for Handle<T> {
    fn clone(&self) -> Self {
        let value = Arc::clone(&self.value);
        Self { value, ..*self }
    }
}

impl<T: 'static> Deref for Handle<T> {
    type Target = T;

    fn deref(&self) -> &T {
        let _ = CURRENT.try_with(|scope| scope.handles().touch(&self.value));
        self.value.get().expect("type was checked on creation")
    }
}

impl<T> fmt::Debug for Handle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handle<{}>", short_name(type_name::<T>()))
    }
}

impl<T> Serialize for Handle<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match CURRENT.try_with(|scope| scope.handles().encode(&self.value, self.id)) {
            Ok(Some(encoded)) => encoded.serialize(serializer),
            _ => Err(ser::Error::custom(
                "a handle can only be sent in the reply of a service method",
            )),
        }
    }
}

impl<'de, T: 'static> Deserialize<'de> for Handle<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let key = Key::deserialize(deserializer)?;
        let value = CURRENT
            .try_with(|scope| scope.handles().decode::<T>(key))
            .map_err(|_| de::Error::custom("a handle can only be read in a service method"))?
            .map_err(|error| de::Error::custom(format!("bad handle: {}", Term::from(error))))?;
        Ok(Self {
            value,
            id: Some(key.id),
            marker: PhantomData,
        })
    }
}

/// A handle as callers see it.
#[derive(Serialize)]
#[serde(rename = "Elixir.Tiebeam.RustService.Handle")]
struct Encoded {
    id: u64,
    instance: u64,
    service: &'static str,
    tags: Vec<String>,
    r#type: String,
    channel: Option<Pid>,
    dispatcher: Option<Pid>,
    /// Asks the caller to have the handle garbage collected. A caller that does not still owns it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    guard: bool,
}

/// The fields of [`Encoded`] that identify a handle.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename = "Elixir.Tiebeam.RustService.Handle", expecting = "a handle")]
struct Key {
    id: u64,
    instance: u64,
}

/// Why a handle was refused.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HandleError {
    Closed,
    OtherInstance,
    WrongType {
        expected: &'static str,
        actual: &'static str,
    },
}

impl From<HandleError> for Term {
    fn from(error: HandleError) -> Self {
        match error {
            HandleError::Closed => Self::atom("closed"),
            HandleError::OtherInstance => Self::atom("other_instance"),
            HandleError::WrongType { expected, actual } => {
                let [expected, actual] = match [expected, actual].map(short_name) {
                    [a, b] if a == b => [expected, actual].map(Self::from),
                    short => short.map(Self::from),
                };
                Self::tuple([Self::atom("wrong_type"), expected, actual])
            }
        }
    }
}

/// Removes the module paths from a type name.
pub(crate) fn short_name(name: &str) -> String {
    let paths = name.split_inclusive(|c: char| !(c.is_alphanumeric() || "_:".contains(c)));
    paths.filter_map(|path| path.rsplit(':').next()).collect()
}
