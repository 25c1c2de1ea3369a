//! Tracks which supervised children have lost their names in a conflict. `start_child` registers
//! those again, but not a child that has unregistered its name, which is probably about to stop.

use std::sync::Arc;

use dashmap::DashMap;
use tiebeam_wire::Pid;

use crate::node::gen_server::is_serving;
use crate::term::name::Name;

/// A scope and a name.
type Key = (Arc<str>, Name);

#[derive(Debug)]
struct Child {
    pid: Pid,
    /// Whether it has lost the name since it last gave it up.
    has_lost: bool,
}

/// The tracked children by name, with one row per running process.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct ChildNames(Arc<DashMap<Key, Vec<Child>>>);

/// Tracks a child until it is dropped.
pub(super) struct Tracked {
    names: ChildNames,
    key: Key,
    pid: Pid,
}

impl ChildNames {
    pub(super) fn track(&self, scope: &Arc<str>, name: &Name, pid: &Pid) -> Tracked {
        let key = (Arc::clone(scope), name.clone());
        let child = Child {
            pid: pid.clone(),
            has_lost: false,
        };
        // A name rarely has a second child.
        let single = || Vec::with_capacity(1);
        self.0.entry(key.clone()).or_insert_with(single).push(child);
        Tracked {
            names: self.clone(),
            key,
            pid: pid.clone(),
        }
    }

    /// Whether a child has lost the name, and has not given it up since. It may hold it again.
    pub(super) fn has_lost(&self, scope: &Arc<str>, name: &Name, pid: &Pid) -> bool {
        let children = self.0.get(&(Arc::clone(scope), name.clone()));
        children.is_some_and(|all| all.iter().any(|child| child.pid == *pid && child.has_lost))
    }

    /// Records that a process has lost a name in a conflict, if it is a tracked child.
    pub(in crate::cluster) fn lost(&self, scope: &str, name: Name, pid: &Pid) {
        self.set(&(scope.into(), name), |child| child == pid, true);
    }

    /// Records that a process has given up a name.
    pub(in crate::cluster) fn given_up(&self, scope: &str, name: Name, pid: &Pid) {
        self.set(&(scope.into(), name), |child| child == pid, false);
    }

    /// Like [`given_up`](Self::given_up), for the server that the current task runs. Another
    /// caller says nothing about a child that has lost the name: it means the winner.
    pub(super) fn given_up_by_caller(&self, scope: &Arc<str>, name: &Name) {
        self.set(&(Arc::clone(scope), name.clone()), is_serving, false);
    }

    fn set(&self, key: &Key, is_affected: impl Fn(&Pid) -> bool, has_lost: bool) {
        let Some(mut children) = self.0.get_mut(key) else {
            return;
        };
        for child in children.iter_mut() {
            if is_affected(&child.pid) {
                child.has_lost = has_lost;
            }
        }
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.names.0.remove_if_mut(&self.key, |_, children| {
            children.retain(|child| child.pid != self.pid);
            children.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use tiebeam_wire::Atom;

    use super::*;

    #[test]
    fn only_running_children_have_rows() {
        let names = ChildNames::default();
        let scope: Arc<str> = "s".into();
        let name = Name::from("lobby");
        let [first, second, untracked] = [1, 2, 3].map(|id| Pid {
            node: Atom::of("a@h"),
            id,
            serial: 0,
            creation: 1,
        });
        let tracked = [&first, &second].map(|pid| names.track(&scope, &name, pid));
        names.lost("other", name.clone(), &first);
        names.lost(&scope, name.clone(), &second);
        names.lost(&scope, name.clone(), &untracked);
        let lost = [&first, &second, &untracked].map(|pid| names.has_lost(&scope, &name, pid));
        assert_eq!(lost, [false, true, false]);
        drop(tracked);
        assert!(names.0.is_empty());
    }
}
