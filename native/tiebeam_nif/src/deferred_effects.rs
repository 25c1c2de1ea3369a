//! Effects that wait outside the server's heap, to be performed in chunks. The VM collects a large
//! heap on a dirty CPU scheduler, and the application may hold them all.

use std::collections::{HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use rustler::env::SavedTerm;
use rustler::{Env, NifResult, OwnedEnv, ResourceArc, Term};
use tiebeam_core::registry::Change;

/// The usual maximum of effects, or of table changes, in a chunk.
pub(crate) const CHUNK: usize = 256;

pub(crate) struct DeferredEffects(Mutex<(OwnedEnv, VecDeque<SavedTerm>)>);

impl rustler::Resource for DeferredEffects {}

impl DeferredEffects {
    /// Stores the chunks that `encode` returns.
    pub(crate) fn new(
        encode: impl for<'a> FnOnce(Env<'a>) -> NifResult<Vec<Term<'a>>>,
    ) -> NifResult<ResourceArc<Self>> {
        let owner = OwnedEnv::new();
        let save = |chunks: Vec<Term<'_>>| chunks.into_iter().map(|it| owner.save(it)).collect();
        let chunks = owner.run(|env| encode(env).map(save))?;
        Ok(ResourceArc::new(Self(Mutex::new((owner, chunks)))))
    }
}

/// `next_effects(deferred) :: ready | nil`
#[rustler::nif]
fn next_effects(env: Env<'_>, deferred: ResourceArc<DeferredEffects>) -> Option<Term<'_>> {
    let (owner, chunks) = &mut *deferred.0.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(chunk) = chunks.pop_front() else {
        owner.clear();
        return None;
    };
    Some(owner.run(|source| chunk.load(source).in_env(env)))
}

/// Splits table changes into chunks. A name that is freed and registered again stays in one chunk,
/// because a caller could claim it in between.
pub(crate) fn split(changes: &[Change]) -> Vec<&[Change]> {
    let registers = |change: &Change| matches!(change, Change::Registered(_));
    if changes.len() <= CHUNK || !changes.iter().any(registers) {
        return changes.chunks(CHUNK).collect();
    }
    let mut freed = HashMap::new();
    // For each change, the last one that must be in its chunk.
    let mut reaches: Vec<usize> = (0..changes.len()).collect();
    for (index, change) in changes.iter().enumerate() {
        match change {
            Change::Unregistered { key, .. } => _ = freed.insert(key, index),
            Change::Registered(entry) => {
                if let Some(earlier) = freed.remove(&entry.key) {
                    reaches[earlier] = index;
                }
            }
            _ => {}
        }
    }
    let (mut chunks, mut start, mut end) = (Vec::new(), 0, 0);
    for (index, reach) in reaches.into_iter().enumerate() {
        end = end.max(reach);
        if end == index && (index + 1 - start >= CHUNK || index + 1 == changes.len()) {
            chunks.push(&changes[start..=index]);
            start = index + 1;
        }
    }
    chunks
}
