//! The stored child specification, in the format shared with Elixir.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_core::dynamic_supervisor::partition::Spec;
use tiebeam_core::{NodeName, dynamic_supervisor};
use tiebeam_wire::{Atom, Term, value};

use crate::actor::supervisor::{Restart, Shutdown};
use crate::term::typed;

/// Specification of a child built by a Rust factory, for
/// [`DynamicSupervisor::start_child`](super::DynamicSupervisor::start_child).
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterChild {
    pub(super) factory: String,
    pub(super) argument: Result<Term, typed::Error>,
    restart: Restart,
    shutdown: Shutdown,
}

impl ClusterChild {
    /// Creates a specification from a factory name and the argument passed to it on each start.
    pub fn new<A: Serialize + ?Sized>(factory: impl Into<String>, argument: &A) -> Self {
        Self {
            factory: factory.into(),
            argument: value::storing(|| typed::to_term(argument)),
            restart: Restart::Permanent,
            shutdown: Shutdown::Timeout(Duration::from_secs(5)),
        }
    }

    /// Sets the restart type. Defaults to [`Restart::Permanent`]. A [temporary](Restart::Temporary)
    /// child moves only if it [hands off](super::DynamicSupervisor::handoff) its state. Otherwise it
    /// is deleted, with a warning, when its node stops or is drained.
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets how the child is terminated. Defaults to a five-second timeout. A move or a graceful
    /// stop waits for it, up to an explicit [`Ring::release_timeout`](crate::Ring::release_timeout)
    /// and the stop's [grace period](crate::ClusterConfig::shutdown_grace_period).
    pub fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self
    }

    /// Converts the specification to its stored form.
    pub(super) fn with_id(self, id: Term) -> Result<Child, typed::Error> {
        let atom = Term::atom;
        Ok(Child {
            id,
            start: Term::tuple([atom("factory"), Term::from(self.factory), self.argument?]),
            restart: match self.restart {
                Restart::Permanent => atom("permanent"),
                Restart::Transient => atom("transient"),
                Restart::Temporary => atom("temporary"),
            },
            shutdown: match self.shutdown {
                Shutdown::Brutal => atom("brutal_kill"),
                Shutdown::Timeout(time) => {
                    Term::from(i64::try_from(time.as_millis()).unwrap_or(i64::MAX))
                }
                Shutdown::Infinity => atom("infinity"),
            },
            kind: atom("worker"),
            modules: Term::list([]),
            failed_on: Vec::new(),
        })
    }
}

/// A stored child, with the fields of `Tiebeam.DynamicSupervisor.Child`. It may have been written
/// by a BEAM node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Child {
    /// Stored descriptions may have the id under `key`.
    #[serde(alias = "key")]
    pub(super) id: Term,
    /// `{factory, Name, Argument}`, or a BEAM start function.
    start: Term,
    restart: Term,
    shutdown: Term,
    #[serde(rename = "type")]
    kind: Term,
    modules: Term,
    /// The nodes that could not run the child.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    failed_on: Vec<Atom>,
}

impl Child {
    /// Returns the name of the factory and the argument; `None` for a child that only BEAM nodes
    /// can start.
    pub(super) fn factory(&self) -> Option<(&str, &Term)> {
        match self.start.as_tuple()? {
            [tag, Term::Binary(name), argument] if tag.is_atom("factory") => {
                Some((std::str::from_utf8(name.as_slice()).ok()?, argument))
            }
            _ => None,
        }
    }

    pub(super) fn to_spec(&self) -> Result<Spec, typed::Error> {
        let restart = match &self.restart {
            restart if restart.is_atom("transient") => dynamic_supervisor::Restart::Transient,
            restart if restart.is_atom("temporary") => dynamic_supervisor::Restart::Temporary,
            _ => dynamic_supervisor::Restart::Permanent,
        };
        let mut spec = Spec::new(value::to_vec(self)?.into(), restart);
        let nodes = self.failed_on.iter();
        spec.failed_on = nodes
            .flat_map(|node| NodeName::parse(node.as_str()))
            .collect();
        Ok(spec)
    }

    pub(super) fn from_spec(spec: &Spec) -> Result<Self, typed::Error> {
        let nodes = spec.failed_on.iter();
        let failed_on = nodes.flat_map(|node| Atom::new(node.as_str())).collect();
        Ok(Self {
            failed_on,
            ..value::from_bytes(&spec.bytes)?
        })
    }

    pub(super) fn shutdown(&self) -> Shutdown {
        match self.shutdown.as_integer() {
            Some(millis) => Shutdown::Timeout(Duration::from_millis(millis.max(0) as u64)),
            None if self.shutdown.is_atom("brutal_kill") => Shutdown::Brutal,
            None => Shutdown::Infinity,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_shutdown_may_be_infinite() {
        let child = ClusterChild::new("lamp", &()).shutdown(Shutdown::Timeout(Duration::MAX));
        let max_timeout = Shutdown::Timeout(Duration::from_millis(i64::MAX as u64));
        assert_eq!(
            child.with_id(Term::from(1)).unwrap().shutdown(),
            max_timeout
        );
    }
}
