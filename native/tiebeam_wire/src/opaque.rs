//! Terms that stay encoded.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;

use crate::decode::{Backoff, scan, tag};
use crate::encode::AtomWriter;
use crate::splice::{References, append_prefix};

/// Size in bytes from which a request or a reply stays encoded. Below it, a tree costs next to
/// nothing.
pub(crate) const MIN_ENCODED_BYTES: usize = 512;

/// A term kept in encoded form so that it can be forwarded unchanged: a native record (OTP 29), a
/// node-local term, or a term beyond the decoder's [`Limits`](crate::Limits). It is validated,
/// including the UTF-8 of its atoms, but not checked for duplicate map keys. Opaque terms compare
/// bytewise.
#[derive(Clone)]
pub struct Opaque(Arc<(Bytes, Form)>);

/// Why a term is encoded. Applications only meet the first form.
pub(crate) enum Form {
    /// The decoder cannot or must not build it.
    Plain,
    /// Its receiver reads it as a Rust value.
    Deferred(Backoff),
    /// It is on its way to another node. The offsets include those of all its atoms, which go
    /// through the connection's atom cache.
    Outgoing(Vec<u32>),
}

impl Opaque {
    pub(crate) fn with_form(bytes: Bytes, form: Form) -> Self {
        Self(Arc::new((bytes, form)))
    }

    /// Wraps the serializer's output, unless it is small or needs the checks of the tree decoder. A
    /// peer would close the connection on a map with duplicate keys.
    pub(crate) fn outgoing(bytes: &Bytes) -> Option<Self> {
        if bytes.len() < MIN_ENCODED_BYTES {
            return None;
        }
        let outline = scan(bytes, &[]).filter(|outline| outline.len == bytes.len())?;
        let form = Form::Outgoing(outline.marks);
        Some(Self::with_form(bytes.clone(), form))
    }

    /// The encoded term without a version byte, valid in any packet.
    pub fn bytes(&self) -> &Bytes {
        &self.0.0
    }

    pub(crate) fn form(&self) -> &Form {
        &self.0.1
    }

    pub(crate) fn write<A: AtomWriter>(&self, out: &mut Vec<u8>, atoms: &mut A) {
        let bytes: &[u8] = self.bytes();
        let mut copied = 0;
        if let Form::Outgoing(marks) = self.form() {
            let mut references = References::default();
            for at in marks.iter().map(|at| *at as usize) {
                if let [tag::SMALL_ATOM_UTF8, len, rest @ ..] = &bytes[at..] {
                    let text = &rest[..usize::from(*len)];
                    append_prefix(out, &bytes[copied..], at - copied);
                    copied = match references.write(text, out, atoms) {
                        true => at + 2 + text.len(),
                        false => at,
                    };
                }
            }
        }
        out.extend_from_slice(&bytes[copied..]);
    }
}

impl PartialEq for Opaque {
    fn eq(&self, other: &Self) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for Opaque {}

impl Hash for Opaque {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.bytes().hash(state);
    }
}

impl fmt::Debug for Opaque {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Opaque").field(self.bytes()).finish()
    }
}
