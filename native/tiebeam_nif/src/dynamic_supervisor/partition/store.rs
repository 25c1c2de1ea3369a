//! A partition's store requests and replies as Elixir terms.

use rustler::{Binary, Encoder, Env, ListIterator, NifResult, Term};
use tiebeam_core::NodeName;
use tiebeam_core::dynamic_supervisor::Restart;
use tiebeam_core::dynamic_supervisor::partition::{Batch, Spec, State, StoreReply, StoreRequest};

use crate::mirror::{FromTerm, ToTerm, list, mirror};
use crate::terms::{binary, node_name};

mirror! {
    both Restart { Permanent, Transient, Temporary, }
}

mirror! {
    both StoreRequest {
        Load(ids),
        ReadReservation(ids),
        Create(id, spec),
        Update(id, spec),
        Delete(id),
        Abandon(id),
        Restore(id, spec),
        Finish(id, age),
        RestoreCopy(id, spec, age),
        Save(batch),
        SavePart(batch, following),
        Prune(batches),
        Reserve(ids),
    }
}

mirror! {
    both StoreReply {
        Done,
        Created(generation),
        Loaded { reserved, children, batches },
        Reserved(ids),
        Rejected,
        Unavailable,
    }
}

/// Skips anything invalid, because these terms come from other nodes.
pub(crate) fn valid_nodes(list: Term<'_>) -> NifResult<Vec<NodeName>> {
    let terms: Vec<Term<'_>> = list.decode().unwrap_or_default();
    Ok(terms.into_iter().flat_map(node_name).collect())
}

/// `{bytes, restart, failed_on, generation, supersedes}`
impl FromTerm for Spec {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        let (bytes, restart, failed_on, generation, supersedes) = term.decode()?;
        let mut spec = Self::new(FromTerm::from_term(bytes)?, Restart::from_term(restart)?);
        spec.failed_on = valid_nodes(failed_on)?;
        (spec.generation, spec.supersedes) = (generation, supersedes);
        Ok(spec)
    }
}

impl ToTerm for Spec {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        let (bytes, nodes) = (&self.bytes, &self.failed_on);
        (bytes, self.restart, nodes, self.generation, self.supersedes).to_term(env)
    }
}

/// `{key, [{id, bytes, age}]}`
impl FromTerm for Batch {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        let (key, states): (Binary<'_>, ListIterator<'_>) = term.decode()?;
        let states = states.map(|state| {
            let (id, bytes, age) = FromTerm::from_term(state)?;
            Ok((id, State::new(bytes, age)))
        });
        Ok(Self::new(key.to_vec(), states.collect::<NifResult<_>>()?))
    }
}

impl ToTerm for Batch {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        let states = self.states.iter();
        let states = states.map(|(id, state)| (id, &state.bytes, state.age));
        Ok((binary(env, &self.key), list(env, states)?).encode(env))
    }
}
