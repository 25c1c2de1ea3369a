//! A child as the cluster keeps it, in the form of both languages.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tiebeam_core::NodeName;
use tiebeam_core::placement::supervision;
use tiebeam_wire::{Atom, Term};

use crate::actor::supervisor::{Restart, Shutdown};
use crate::term::typed;

/// A child that a factory of Rust nodes makes, with its rules: the argument of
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
    /// Describes a child by the name of its factory and the argument, which the node of the child gives to the factory at each
    /// start.
    pub fn new<A: Serialize + ?Sized>(factory: impl Into<String>, argument: &A) -> Self {
        Self {
            factory: factory.into(),
            argument: typed::to_term(argument),
            restart: Restart::Permanent,
            shutdown: Shutdown::Timeout(Duration::from_secs(5)),
        }
    }

    /// Sets whether the child is started again when it ends. A [temporary](Restart::Temporary) child also ends when it would
    /// move. Default [`Restart::Permanent`].
    pub fn restart(mut self, restart: Restart) -> Self {
        self.restart = restart;
        self
    }

    /// Sets how the child is ended. Default five seconds.
    pub fn shutdown(mut self, shutdown: Shutdown) -> Self {
        self.shutdown = shutdown;
        self
    }

    /// Returns the child in the form of the cluster.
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

/// A child with the keys of `Tiebeam.DynamicSupervisor.Child`, whose values a BEAM node may have written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Child {
    /// BEAM nodes write an id that their first releases cannot store under `key`.
    #[serde(alias = "key")]
    pub(super) id: Term,
    /// `{factory, Name, Argument}`, or a function of a BEAM node.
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
    /// Returns the name of the factory and the argument; `None` for a child that only BEAM nodes can start.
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

    /// Returns the restart type in the form of the core.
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
