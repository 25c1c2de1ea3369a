//! Pids and terms in the encoding that the core stores.

use std::sync::Arc;

use tiebeam_wire::{Atom, Decoder, Limits, Pid, Term, encode};

/// Caches the last row's node name and metadata. Rows arrive in runs from one node, mostly with
/// identical or no metadata. Sharing both improves memory locality when many rows are copied.
#[derive(Debug, Default)]
pub(super) struct Atoms {
    node: Option<Atom>,
    meta: Option<Arc<[u8]>>,
}

impl Atoms {
    pub(super) fn shared(&mut self, meta: &Arc<[u8]>) -> Arc<[u8]> {
        match &self.meta {
            Some(last) if last == meta => Arc::clone(last),
            _ => Arc::clone(self.meta.insert(Arc::clone(meta))),
        }
    }
}

/// Decodes a pid from the core. Returns `None` if the bytes are not a pid.
pub(super) fn pid_of(bytes: &[u8], Atoms { node: last, .. }: &mut Atoms) -> Option<Pid> {
    let mut decoder = Decoder::from_slice(bytes, &Limits::DEFAULT);
    decoder.version().ok()?;
    let mut pid = decoder.pid().ok()?;
    decoder.end().ok()?;
    match last {
        Some(last) if *last == pid.node => pid.node = last.clone(),
        last => *last = Some(pid.node.clone()),
    }
    Some(pid)
}

/// Encodes a pid for the core.
pub(super) fn pid_bytes(pid: &Pid) -> Arc<[u8]> {
    term_bytes(&Term::from(pid))
}

/// Encodes a term for the core.
pub(super) fn term_bytes(term: &Term) -> Arc<[u8]> {
    let mut bytes = Vec::with_capacity(64);
    encode::encode(term, &mut bytes);
    bytes.into()
}
