//! The process groups that connect the nodes of one pubsub.
//!
//! The `Phoenix.PubSub.PG2` adapter runs one process per pool partition. Each has a registered
//! name, and joins the group with that name in a `pg` scope shared by all pubsubs. A BEAM process
//! sends all its broadcasts to one of these groups, selected by its pid. Version 2.0 has only the
//! first group.

use tiebeam_wire::{Atom, Term};

use crate::node::error::SpawnError;

/// The `pg` scope that `Phoenix.PubSub` starts.
pub(super) const SCOPE: &str = "Elixir.Phoenix.PubSub";

/// Maximum pool size whose groups a node joins. Exceeds the CPU count of any machine.
const POOL_MAX: usize = 4096;

/// The names of a pubsub's groups.
#[derive(Debug)]
pub(super) struct Groups {
    /// Name of the adapter and of the first group. Every node is in this group, regardless of pool
    /// size.
    first: Atom,
    /// The name of the pubsub itself.
    pubsub: Atom,
}

impl Groups {
    /// Returns the groups of a pubsub, whose name is written as in Elixir: `MyApp.PubSub` for a
    /// module, `my_pubsub` for `:my_pubsub`.
    pub(super) fn new(pubsub: &str) -> Result<Self, SpawnError> {
        let module = pubsub.strip_prefix("Elixir.").unwrap_or(pubsub);
        let adapter = Atom::new(&format!("Elixir.{module}.Adapter"));
        let first = adapter.map_err(|error| SpawnError::Invalid(error.to_string()))?;
        let pubsub = match module.starts_with(char::is_uppercase) {
            true => Atom::new(&format!("Elixir.{module}")),
            false => Atom::new(pubsub),
        };
        let pubsub = pubsub.map_err(|error| SpawnError::Invalid(error.to_string()))?;
        Ok(Self { first, pubsub })
    }

    pub(super) fn pubsub(&self) -> &Atom {
        &self.pubsub
    }

    pub(super) fn first(&self) -> &Atom {
        &self.first
    }

    /// Returns a group's name if it belongs to this pubsub.
    pub(super) fn group_name<'a>(&self, group: &'a Term) -> Option<&'a Atom> {
        let group = group.as_atom()?;
        let part = group.as_str().strip_prefix(self.first.as_str())?;
        let number = part.strip_prefix('_').map(str::parse::<usize>);
        let own = part.is_empty() || matches!(number, Some(Ok(2..=POOL_MAX)));
        own.then_some(group)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names match Phoenix.PubSub 2.2 with a pool size of 3, and Phoenix.PubSub 2.0.
    #[test]
    fn group_names_match_adapter() {
        for (pubsub, first) in [
            ("MyApp.PubSub", "Elixir.MyApp.PubSub.Adapter"),
            ("Elixir.MyApp.PubSub", "Elixir.MyApp.PubSub.Adapter"),
            ("my_pubsub", "Elixir.my_pubsub.Adapter"),
        ] {
            let groups = Groups::new(pubsub).unwrap();
            assert_eq!(groups.first().as_str(), first);
            for (part, own) in [
                ("", true),
                ("_2", true),
                ("_3", true),
                ("_0", false),
                ("_99999999", false),
                ("_supervisor", false),
                (".Adapter", false),
            ] {
                let group = Term::from(Atom::new(&format!("{first}{part}")).unwrap());
                assert_eq!(groups.group_name(&group).is_some(), own, "{group}");
            }
        }
        assert!(Groups::new(&"x".repeat(250)).is_err());
    }
}
