//! The keys of one revision. The server passes them on as a resource, and the caller converts them
//! to terms, a page at a time.

use std::sync::{Arc, Mutex, PoisonError};

use rustler::schedule::consume_timeslice;
use rustler::{Binary, Env, Resource, ResourceArc};
use tiebeam_core::raft::fsm::Stored;

use crate::terms::binary;

/// The cost at which a page ends, in bytes. Converting it takes less than a millisecond.
const PAGE_BYTES: usize = 1 << 20;

/// Cost of a row beside its key and value, in bytes.
const ROW_BYTES: usize = 1 << 10;

type Rows = Arc<Vec<(Vec<u8>, Stored)>>;

/// A key, its encoded value and its revision.
type Row<'a> = (Binary<'a>, Binary<'a>, u64);

/// The rows, and how many of them have been taken.
pub(crate) struct Listing(Mutex<(Rows, usize)>);

impl Resource for Listing {}

impl Listing {
    pub(crate) fn new(rows: &Rows) -> ResourceArc<Self> {
        ResourceArc::new(Self(Mutex::new((Arc::clone(rows), 0))))
    }

    /// Removes all rows, for a caller that needs no terms.
    pub(crate) fn take_all(&self) -> Vec<(Vec<u8>, Stored)> {
        let mut listing = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::unwrap_or_clone(std::mem::take(&mut listing.0))
    }
}

/// `listing_take(listing) :: {[{key, value, revision}], more?}`
#[rustler::nif]
fn listing_take(env: Env<'_>, listing: ResourceArc<Listing>) -> (Vec<Row<'_>>, bool) {
    let mut listing = listing.0.lock().unwrap_or_else(PoisonError::into_inner);
    let (rows, taken) = &mut *listing;
    let mut page = Vec::new();
    let mut cost = 0;
    while cost < PAGE_BYTES
        && let Some((key, stored)) = rows.get(*taken)
    {
        page.push((
            binary(env, key),
            binary(env, &stored.value),
            stored.revision,
        ));
        cost += ROW_BYTES + key.len() + stored.value.len();
        *taken += 1;
    }
    let has_more = *taken < rows.len();
    if !has_more {
        // The server refers to the resource until its next garbage collection.
        *rows = Rows::default();
    }
    consume_timeslice(env, (cost * 50 / PAGE_BYTES).clamp(1, 100) as i32);
    (page, has_more)
}
