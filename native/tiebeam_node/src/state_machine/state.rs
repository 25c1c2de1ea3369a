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
use tiebeam_wire::value::{from_bytes, stored};

use super::{StateMachine, encoding};

pub(super) fn initial<M>(init: &(dyn Fn() -> M + Send)) -> M {
    stored(init)
}

pub(super) fn apply<M: StateMachine>(state: &mut M, command: M::Command) -> M::Reply {
    stored(|| state.handle_command(command))
}

/// Decodes a stored state or command.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    stored(|| from_bytes(bytes)).map_err(|error| error.to_string())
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

/// Returns the size of an encoded state after a command, or `None` if that fails.
pub(super) fn size_after<M: StateMachine>(state: &[u8], command: &[u8]) -> Option<usize> {
    let trial = || {
        let mut copy: M = decode(state).ok()?;
        apply(&mut copy, decode(command).ok()?);
        Some(encode(&copy).ok()?.len())
    };
    catch_unwind(AssertUnwindSafe(trial)).ok()?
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
