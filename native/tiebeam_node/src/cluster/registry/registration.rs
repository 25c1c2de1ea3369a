//! Registry entries and registration options.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tiebeam_core::NodeName;
use tiebeam_core::registry::{OnConflict, Replace};
use tiebeam_wire::{DecodeError, Pid, Term, decode};

use super::RegistryError;
use crate::cluster::codec::term_bytes;
use crate::cluster::registry::table::Row;
use crate::term::name::Name;
use crate::term::typed;

// Tags of the external term format.
const COMPRESSED: u8 = 80;
const MAP: u8 = 116;

/// Registration options. Defaults to no metadata and [`OnConflict::Notify`]. A
/// [supervised child](crate::ChildSpec::registered) defaults to [`OnConflict::Standby`] if it is
/// static, and to [`OnConflict::Exit`] if it is started on demand.
#[derive(Clone, Debug)]
#[must_use]
pub struct RegisterOptions {
    pub(super) meta: Arc<[u8]>,
    pub(super) on_conflict: Option<OnConflict>,
    /// Whether the scope's conflict resolver applies.
    pub(super) uses_resolver: bool,
    pub(super) replace: Replace,
}

impl RegisterOptions {
    /// Creates options with `nil` metadata and the default conflict policy.
    pub fn new() -> Self {
        Self {
            meta: no_meta(),
            on_conflict: None,
            uses_resolver: true,
            replace: Replace::No,
        }
    }

    /// Creates options for one of Tiebeam's own names, which the older registration always keeps.
    pub(crate) fn internal() -> Self {
        Self {
            uses_resolver: false,
            ..Self::new()
        }
    }

    /// Sets the metadata, which is replicated to all nodes. The encoded size is limited to
    /// [`MAX_META_BYTES`](crate::MAX_META_BYTES).
    ///
    /// # Errors
    /// The value cannot be encoded as a term.
    pub fn meta<T: serde::Serialize + ?Sized>(mut self, meta: &T) -> Result<Self, RegistryError> {
        self.meta = meta_bytes(meta)?;
        Ok(self)
    }

    /// Sets a term as the metadata.
    ///
    /// # Panics
    /// Panics if the term holds a float that is not finite.
    pub fn meta_term(mut self, meta: &Term) -> Self {
        self.meta = term_bytes(meta);
        self
    }

    /// Takes the name from its holder, as the newest connection of a device must.
    ///
    /// The registration waits for no other node, even if the holder's node hangs or is cut off. The
    /// holder gets its own [conflict policy](Self::on_conflict), and subscribers get one
    /// [`Replaced`](crate::RegistryEvent::Replaced). While the new holder lives, the old one does
    /// not get the name back, except as a standby for a holder whose node is down.
    ///
    /// If two registrations have not seen each other, a replacing one wins against a plain one, and
    /// the newer of two replacing ones wins, by the nodes' clocks. No resolver is called.
    ///
    /// A [supervised child](crate::ChildSpec::registered_with) replaces only in its first start, or
    /// two of them would take turns forever.
    pub fn replace(mut self) -> Self {
        self.replace = Replace::Yes;
        self
    }

    /// Sets what happens if the process is replaced, or loses the name in a conflict:
    ///
    /// - `Exit`: it receives the exit signal `{shutdown, {name_conflict, Name, Kept}}`, where
    ///   `Kept` is the current holder or `nil`. The resulting restart does not count toward a
    ///   supervisor's intensity.
    /// - `Notify`: it receives the message `{tiebeam, Cluster, {lost, Scope, Name, Kept}}`.
    /// - `Standby`: like `Notify`, but it regains the name once it is free, and then receives
    ///   `{tiebeam, Cluster, {promoted, Scope, Name}}`. If another node holds the name already, the
    ///   registration succeeds, and the process loses the name immediately. It fails if another
    ///   local process holds the name or stands by for it.
    pub fn on_conflict(mut self, on_conflict: OnConflict) -> Self {
        self.on_conflict = Some(on_conflict);
        self
    }
}

impl Default for RegisterOptions {
    fn default() -> Self {
        Self::new()
    }
}

/// The encoded atom `nil`.
pub(in crate::cluster) fn no_meta() -> Arc<[u8]> {
    term_bytes(&Term::atom("nil"))
}

pub(in crate::cluster) fn meta_bytes<T: serde::Serialize + ?Sized>(
    meta: &T,
) -> Result<Arc<[u8]>, RegistryError> {
    match tiebeam_wire::value::to_vec(meta) {
        Ok(bytes) => Ok(bytes.into()),
        Err(error) => Err(RegistryError::Meta(error)),
    }
}

/// Whether encoded metadata may be a map, judging only by its tag.
pub(super) fn may_be_map(meta: &[u8]) -> bool {
    matches!(meta, [_, MAP | COMPRESSED, ..])
}

/// Whether encoded metadata may be a map with this ASCII atom as a key, which is much cheaper to
/// check than to decode it. Only compression hides an atom's text.
pub(super) fn may_have_key(meta: &[u8], key: &str) -> bool {
    match meta {
        [_, MAP, pairs @ ..] => pairs.windows(key.len()).any(|it| it == key.as_bytes()),
        _ => may_be_map(meta),
    }
}

/// A name holder or group member, with its node and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The process.
    pub pid: Pid,
    /// The node that owns the registration. For a process on a plain BEAM node, this is the member
    /// that it registered through.
    pub node: NodeName,
    meta: Arc<[u8]>,
}

impl Registration {
    pub(in crate::cluster) fn from_row(row: Row) -> Self {
        Self {
            pid: row.pid,
            node: row.node,
            meta: row.meta,
        }
    }

    /// Builds the registration for a `global` name. Returns `None` if the pid has an invalid node
    /// name, as a fabricated pid may.
    pub(super) fn from_global(pid: Pid) -> Option<Self> {
        Some(Self {
            node: NodeName::parse(pid.node.as_str()).ok()?,
            pid,
            meta: no_meta(),
        })
    }

    /// Decodes the metadata.
    ///
    /// # Errors
    /// The metadata does not decode as `T`, or another node sent bytes that are not a term.
    pub fn meta<T: DeserializeOwned>(&self) -> Result<T, typed::Error> {
        tiebeam_wire::value::from_bytes(&self.meta)
    }

    /// Returns the tags in the metadata. The metadata must be a map with a list under the key
    /// `tags`, such as a `struct` with the field `tags`; other metadata has no tags.
    pub fn tags(&self) -> Vec<Name> {
        self.meta_term().map(|meta| tags(&meta)).unwrap_or_default()
    }

    /// Returns the metadata as a term, or `nil` if another node sent bytes that are not a term.
    pub(crate) fn meta_or_nil(&self) -> Term {
        self.meta_term().unwrap_or_else(|_| Term::atom("nil"))
    }

    /// Returns the metadata as a term.
    ///
    /// # Errors
    /// Another node sent bytes that are not a term.
    pub fn meta_term(&self) -> Result<Term, DecodeError> {
        decode::decode(&Bytes::copy_from_slice(&self.meta))
    }
}

/// Reads the tags from metadata.
pub(in crate::cluster) fn tags(meta: &Term) -> Vec<Name> {
    let tags = meta.as_map().and_then(|map| map.get_atom("tags"));
    let tags = tags.and_then(Term::as_list).unwrap_or_default();
    tags.iter()
        .filter_map(|tag| Name::from_term(tag).ok())
        .collect()
}
