//! Matching for the status page's search.

use rustler::schedule::consume_timeslice;
use rustler::{Binary, Env, Resource, ResourceArc};
use tiebeam_core::search::{MAX_TEXT_BYTES, Query};

/// Length of a text whose matching takes up to a hundredth of a time slice, in bytes.
const PERCENT_BYTES: usize = 128;

pub(crate) struct Search(Query);

impl Resource for Search {}

/// `search_new(text) :: search | nil`
#[rustler::nif]
fn search_new(env: Env<'_>, text: Binary<'_>) -> Option<ResourceArc<Search>> {
    with_text(env, &text, Query::new).map(|query| ResourceArc::new(Search(query)))
}

/// `search_matches?(search, text) :: boolean`
#[rustler::nif(name = "search_matches?")]
fn search_matches(env: Env<'_>, search: ResourceArc<Search>, text: Binary<'_>) -> bool {
    with_text(env, &text, |text| search.0.matches(text))
}

/// Decodes a text as an HTTP server of a Rust node does, and charges the caller for its length.
fn with_text<T>(env: Env<'_>, text: &[u8], read: impl FnOnce(&str) -> T) -> T {
    let text = &text[..text.len().min(MAX_TEXT_BYTES)];
    consume_timeslice(env, (1 + text.len() / PERCENT_BYTES) as i32);
    read(&String::from_utf8_lossy(text))
}
