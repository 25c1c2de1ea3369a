//! Runs the user's code on a state: encodes, restores and compares it, and applies commands.
//!
//! All replicas must agree, so even the terms that this code converts itself follow the rules for
//! [`stored`] values.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use md5::Digest as _;
use serde::de::DeserializeOwned;
use tiebeam_core::state_machine::Digest;
use tiebeam_wire::Term;
use tiebeam_wire::elixir::inspect;
use tiebeam_wire::value::{from_bytes, stored, to_vec};

use super::{StateMachine, encoding};
use crate::util::panic;

/// Maximum length of a command in an error, in bytes.
const MAX_COMMAND_TEXT: usize = 200;

/// The external term format of a list with one element, before and after that element.
const LIST_START: &[u8] = &[131, 108, 0, 0, 0, 1];
const LIST_END: &[u8] = &[106];

pub(super) fn initial<M>(init: &(dyn Fn() -> M + Send)) -> M {
    stored(init)
}

/// Runs the user's code, and turns its panic into an error.
fn guarded<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(|| stored(work)))
        .unwrap_or_else(|payload| Err(format!("panicked: {}", panic::message(&*payload))))
}

/// After an error, the state may be partly changed.
pub(super) fn apply<M: StateMachine>(
    state: &mut M,
    command: M::Command,
) -> Result<M::Reply, String> {
    guarded(|| Ok(state.handle_command(command)))
}

/// Decodes a stored state or command.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    guarded(|| from_bytes(bytes).map_err(|error| error.to_string()))
}

/// Checks that a command can be decoded as part of a batch. The error names it.
pub(super) fn check<M: StateMachine>(command: &[u8]) -> Result<(), String> {
    let batch = [LIST_START, command.get(1..).unwrap_or_default(), LIST_END].concat();
    let decoded = decode::<Vec<M::Command>>(&batch);
    decoded
        .map(drop)
        .map_err(|reason| describe_failure(&batch, 0, &reason))
}

/// Applies a batch, and passes on each reply. The error has the index of the command that has
/// failed, and names it.
pub(super) fn apply_batch<M: StateMachine>(
    state: &mut M,
    batch: &[u8],
    mut reply: impl FnMut(M::Reply),
) -> Result<(), (usize, String)> {
    let commands = decode::<Vec<M::Command>>(batch).map_err(|reason| {
        let terms = decode::<Vec<Term>>(batch).unwrap_or_default();
        let failure = (terms.iter().enumerate())
            .find_map(|(index, term)| Some((index, check::<M>(&to_vec(term).ok()?).err()?)));
        failure.unwrap_or_else(|| (0, format!("failed to decode a command: {reason}")))
    })?;
    for (index, command) in commands.into_iter().enumerate() {
        let describe = |reason: String| (index, describe_failure(batch, index, &reason));
        reply(apply(state, command).map_err(describe)?);
    }
    Ok(())
}

fn describe_failure(batch: &[u8], index: usize, reason: &str) -> String {
    let terms = decode::<Vec<Term>>(batch).unwrap_or_default();
    match terms
        .get(index)
        .map(|term| inspect(term).limit(MAX_COMMAND_TEXT))
    {
        Some(command) => format!("failed to apply the command {command}: {reason}"),
        None => format!("failed to decode a command: {reason}"),
    }
}

/// Encodes a state canonically, for snapshots and digests.
pub(super) fn encode<M: StateMachine>(state: &M) -> Result<Arc<[u8]>, Term> {
    Ok(encoding::encode_state(state)?.into())
}

pub(super) fn digest(bytes: &[u8]) -> Digest {
    md5::Md5::digest(bytes).into()
}

/// Decodes a snapshot's state, and returns whether encoding it again would lose nothing.
pub(super) fn restore<M: StateMachine>(
    stored: &[u8],
    expected: Digest,
) -> Result<(M, bool), String> {
    if digest(stored) != expected {
        return Err("its chunks are damaged".to_owned());
    }
    let state = decode(stored)?;
    let own = encode(&state).map_err(|reason| reason.to_string())?;
    let term = |bytes: &[u8]| tiebeam_wire::decode::decode(&Bytes::copy_from_slice(bytes)).ok();
    let is_reproduced = *own == *stored
        || (term(stored).zip(term(&own))).is_some_and(|(stored, own)| preserves(&stored, &own));
    Ok((state, is_reproduced))
}

/// Encodes a state as cheaply as possible, which is not canonical.
pub(super) fn encode_plain<M: StateMachine>(state: &M) -> Option<Vec<u8>> {
    guarded(|| to_vec(state).map_err(|error| error.to_string())).ok()
}

/// Whether `own` equals `stored`, except for keys that it adds to maps.
fn preserves(stored: &Term, own: &Term) -> bool {
    let all = |stored: &[Term], own: &[Term]| {
        stored.len() == own.len() && stored.iter().zip(own).all(|(a, b)| preserves(a, b))
    };
    match (stored, own) {
        (Term::Map(stored), Term::Map(own)) => {
            let own: HashMap<_, _> = own.iter().collect();
            stored
                .iter()
                .all(|(key, value)| own.get(key).is_some_and(|own| preserves(value, own)))
        }
        (Term::Tuple(stored), Term::Tuple(own)) => all(stored, own),
        (Term::List(stored), Term::List(own)) => all(stored, own),
        _ => stored == own,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_matches_shared_vectors() {
        let vectors = include_str!("../../tests/vectors/machine_preserves.txt");
        crate::vectors::replay(vectors, |words| {
            let ["preserves", stored, own] = *words else {
                panic!("invalid operation: {words:?}");
            };
            let term = |text| Term::parse(text).unwrap();
            preserves(&term(stored), &term(own)).to_string()
        });
    }
}
