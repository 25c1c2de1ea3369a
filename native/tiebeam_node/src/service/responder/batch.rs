//! The unsent items of a stream.

use tiebeam_wire::value::{Error, Layout};

use super::reply::{Body, Reply, write_reply};
use crate::node::connection::held;
use crate::service::channel::frame::{Kind, Packet};
use crate::service::invocation::Failure;
use crate::term::Term;

/// Maximum number of struct layouts that a batch lists. With more, the caller checks each item.
const MAX_LAYOUTS: usize = 32;

/// The tags that begin and end an encoded list.
const LIST: u8 = 108;
const NIL: u8 = 106;

/// The items of a stream are either all terms, or all encoded.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) terms: Vec<Term>,
    encoded: Vec<u8>,
    /// The structs in `encoded`, unless it has unknown ones.
    layouts: Vec<Layout>,
    has_unknown_structs: bool,
    count: u32,
    /// In bytes.
    pub(crate) size: usize,
}

impl Batch {
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn is_encoded(&self) -> bool {
        self.terms.is_empty()
    }

    pub(crate) fn push(&mut self, item: Reply) -> Result<(), Failure> {
        if let Body::Item(bytes, layouts) = item.0 {
            self.size += bytes.len();
            self.encoded.extend_from_slice(&bytes);
            self.has_unknown_structs |= layouts.is_none();
            for layout in layouts.into_iter().flatten() {
                self.has_unknown_structs |= self.layouts.len() == MAX_LAYOUTS;
                if !self.has_unknown_structs && !self.layouts.contains(&layout) {
                    self.layouts.push(layout);
                }
            }
        } else {
            let term = item.into_term()?;
            self.size += held(&term);
            self.terms.push(term);
        }
        self.count += 1;
        Ok(())
    }

    /// Writes encoded items as `{id, :items, values, layouts | nil}`.
    pub(crate) fn into_packet(self, call: i64) -> Result<Packet, Error> {
        let mut packet = Packet::with_capacity(self.size + 256);
        packet.push_with(Kind::Items, call, |out| {
            write_reply(call, "items", out, |out| {
                out.push(LIST);
                out.extend(self.count.to_be_bytes());
                out.extend_from_slice(&self.encoded);
                out.push(NIL);
                Ok((!self.has_unknown_structs).then_some(self.layouts))
            })
        })?;
        Ok(packet)
    }
}
