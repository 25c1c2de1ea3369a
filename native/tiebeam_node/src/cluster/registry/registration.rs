//! What is registered: a process with its metadata, and the options of that.

use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tiebeam_core::NodeName;
use tiebeam_core::registry::OnConflict;
use tiebeam_wire::{DecodeError, Pid, Term, decode};

use super::RegistryError;
use crate::cluster::codec::term_bytes;
use crate::cluster::registry::table::Row;
use crate::term::name::Name;
use crate::term::typed;

/// Options of a registration. The default is no metadata and [`OnConflict::Notify`].
#[derive(Clone, Debug)]
#[must_use]
pub struct RegisterOptions {
    pub(super) meta: Arc<[u8]>,
    pub(super) on_conflict: OnConflict,
}

impl RegisterOptions {
    /// Makes options without metadata (`nil`), and with [`OnConflict::Notify`].
    pub fn new() -> Self {
        Self {
            meta: no_meta(),
            on_conflict: OnConflict::default(),
        }
    }

    /// Sets the metadata, which all nodes hold: any value, at most [`MAX_META_BYTES`](crate::MAX_META_BYTES) when encoded.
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

    /// Sets what happens to the process if it loses the name to an older registration that was found after a split:
    ///
    /// - `Exit`: it gets the exit signal `{shutdown, {name_conflict, Name, Kept}}`, where `Kept` is the pid that has the name, or
    ///   `nil`. A supervisor starts it again without counting that as a restart.
    /// - `Notify`: it gets the message `{tiebeam, Cluster, {lost, Scope, Name, Kept}}`.
    /// - `Standby`: the same, and it has the name again as soon as it is free: `{tiebeam, Cluster, {promoted, Scope, Name}}`.
    pub fn on_conflict(mut self, on_conflict: OnConflict) -> Self {
        self.on_conflict = on_conflict;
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

/// The process that has a name or is a member of a group, with its node and metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The process.
    pub pid: Pid,
    /// The node that answers for the process: the one where it was registered. A process of a plain BEAM node is registered
    /// at a member.
    pub node: NodeName,
    meta: Arc<[u8]>,
}

impl Registration {
    pub(in crate::cluster) fn of(row: Row) -> Self {
        Self {
            pid: row.pid,
            node: row.node,
            meta: row.meta,
        }
    }

    /// Makes the registration of a name of `global`; `None` if the node name in the pid is invalid, as in an invented pid.
    pub(super) fn of_global(pid: Pid) -> Option<Self> {
        Some(Self {
            node: NodeName::parse(pid.node.as_str()).ok()?,
            pid,
            meta: no_meta(),
        })
    }

    /// Returns the metadata as a Rust value.
    ///
    /// # Errors
    /// The value has another type, or another node sent bytes that are not a term.
    pub fn meta<T: DeserializeOwned>(&self) -> Result<T, typed::Error> {
        tiebeam_wire::value::from_bytes(&self.meta)
    }

    /// Returns the tags in the metadata. The metadata must be a map with a list under the key `tags`, such as a `struct`
    /// with the field `tags`; other metadata has no tags.
    pub fn tags(&self) -> Vec<Name> {
        self.meta_term().map(|meta| tags(&meta)).unwrap_or_default()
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
