//! The stored child specification, in the format shared with Elixir.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_core::NodeName;
use tiebeam_core::placement::supervision;
use tiebeam_wire::{Atom, Term};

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
            argument: typed::to_term(argument),
            restart: Restart::Permanent,
            shutdown: Shutdown::Timeout(Duration::from_secs(5)),
        }
    }

    /// Sets the restart type. Defaults to [`Restart::Permanent`]. A [temporary](Restart::Temporary)
    /// child is terminated instead of moved.
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets how the child is terminated. Defaults to a five-second timeout.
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
    /// BEAM nodes use the field `key` for ids that early releases cannot store.
    #[serde(alias = "key")]
    pub(super) id: Term,
    /// `{factory, Name, Argument}`, or a BEAM start function.
    start: Term,
    restart: Term,
    shutdown: Term,
    #[serde(rename = "type")]
    kind: Term,
    modules: Term,
    /// The nodes that could not run the child. Earlier releases ignore the key.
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

    pub(super) fn restart(&self) -> Restart {
        match &self.restart {
            restart if restart.is_atom("transient") => Restart::Transient,
            restart if restart.is_atom("temporary") => Restart::Temporary,
            _ => Restart::Permanent,
        }
    }

    /// Converts the restart type for the core.
    pub(super) fn rule(&self) -> supervision::Restart {
        match self.restart() {
            Restart::Permanent => supervision::Restart::Permanent,
            Restart::Transient => supervision::Restart::Transient,
            Restart::Temporary => supervision::Restart::Temporary,
        }
    }

    pub(super) fn failed_on(&self) -> Vec<NodeName> {
        let names = self.failed_on.iter();
        names
            .flat_map(|node| NodeName::parse(node.as_str()))
            .collect()
    }

    /// Returns whether this changes the child.
    pub(super) fn set_failed_on(&mut self, nodes: &[NodeName]) -> bool {
        let nodes = nodes.iter().flat_map(|node| Atom::new(node.as_str()));
        let before = std::mem::replace(&mut self.failed_on, nodes.collect());
        before != self.failed_on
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
    fn a_child_may_take_any_time_to_end() {
        let child = ClusterChild::new("lamp", &()).shutdown(Shutdown::Timeout(Duration::MAX));
        let longest = Shutdown::Timeout(Duration::from_millis(i64::MAX as u64));
        assert_eq!(child.with_id(Term::from(1)).unwrap().shutdown(), longest);
    }
}
