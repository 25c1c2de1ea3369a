//! The name table: the pid and conflict resolver of each name.

use std::collections::HashMap;

use tiebeam_wire::{Atom, Pid, Term};

use super::machine::{Action, Machine, Watch};
use super::messages::{ExternalName, NameEntry, Op};
use crate::util::log::error;

/// Maximum number of names. Every node holds all names; a million use about 300 MB here, far more
/// names than BEAM nodes could handle. Further names are not inserted on this node.
pub(super) const NAMES_MAX: usize = 1 << 20;

#[derive(Debug)]
struct Entry {
    pid: Pid,
    method: Term,
    watch: Watch,
    /// The registration order, in which names are also sent to peers.
    sequence: u64,
}

/// The lock that authorizes a registration. It is only applied if that lock is still held.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Authority {
    /// This process requested the registration.
    Caller(Pid),
    /// A partition merge, with this requester of the `global` lock.
    Requester(Option<Term>),
}

/// All registered names.
#[derive(Debug, Default)]
pub(super) struct Names {
    by_name: HashMap<Term, Entry>,
    by_pid: HashMap<Pid, Vec<Term>>,
    by_watch: HashMap<Watch, Term>,
    external: Vec<ExternalName>,
    sequence: u64,
}

impl Names {
    pub(super) fn pid(&self, name: &Term) -> Option<&Pid> {
        self.by_name.get(name).map(|entry| &entry.pid)
    }

    /// Returns the names under which a process is registered.
    pub(super) fn by_pid(&self, pid: &Pid) -> &[Term] {
        self.by_pid.get(pid).map_or(&[], Vec::as_slice)
    }

    pub(super) fn entry(&self, name: &Term) -> Option<NameEntry> {
        let entry = self.by_name.get(name)?;
        Some(NameEntry {
            name: name.clone(),
            pid: entry.pid.clone(),
            method: entry.method.clone(),
        })
    }

    /// Returns all names, oldest first.
    pub(super) fn all(&self) -> Vec<NameEntry> {
        let mut entries: Vec<_> = self.by_name.iter().collect();
        entries.sort_unstable_by_key(|(_, entry)| entry.sequence);
        let entry = |(name, entry): (&Term, &Entry)| NameEntry {
            name: name.clone(),
            pid: entry.pid.clone(),
            method: entry.method.clone(),
        };
        entries.into_iter().map(entry).collect()
    }

    pub(super) fn external(&self) -> &[ExternalName] {
        &self.external
    }

    fn insert(&mut self, entry: NameEntry, watch: Watch) {
        let NameEntry { name, pid, method } = entry;
        self.sequence += 1;
        self.by_pid
            .entry(pid.clone())
            .or_default()
            .push(name.clone());
        self.by_watch.insert(watch, name.clone());
        let sequence = self.sequence;
        let entry = Entry {
            pid,
            method,
            watch,
            sequence,
        };
        self.by_name.insert(name, entry);
    }

    fn remove(&mut self, name: &Term) -> Option<Watch> {
        let entry = self.by_name.remove(name)?;
        if let Some(names) = self.by_pid.get_mut(&entry.pid) {
            names.retain(|other| other != name);
            if names.is_empty() {
                self.by_pid.remove(&entry.pid);
            }
        }
        self.by_watch.remove(&entry.watch);
        self.external
            .retain(|external| external.name != *name || external.pid != entry.pid);
        Some(entry.watch)
    }
}

impl Machine {
    /// Inserts a name, replacing any previous entry. Source: `global:ins_name/6`.
    pub(super) fn insert_name(
        &mut self,
        entry: NameEntry,
        external: Option<Atom>,
        authority: &Authority,
    ) {
        let replaced = self.names.remove(&entry.name);
        if let Some(watch) = replaced {
            self.act(Action::Unwatch { watch });
        }
        let is_locked = self.is_lock_held(authority);
        if !is_locked {
            // The lock holder went down before this change arrived, so the other nodes do not have
            // the name.
            if replaced.is_some() {
                self.notify_name(entry.name, None);
            }
            return;
        }
        if self.names.by_name.len() >= NAMES_MAX {
            error!(
                name = %entry.name,
                limit = NAMES_MAX,
                "too many global names, dropped one on this node; register fewer names"
            );
            return;
        }
        if let Some(node) = external {
            self.names.external.push(ExternalName {
                name: entry.name.clone(),
                pid: entry.pid.clone(),
                node,
            });
        }
        let watch = self.watch(&entry.pid);
        self.notify_name(entry.name.clone(), Some(entry.pid.clone()));
        self.names.insert(entry, watch);
    }

    pub(super) fn remove_name(&mut self, name: &Term) {
        if let Some(watch) = self.names.remove(name) {
            self.act(Action::Unwatch { watch });
            self.notify_name(name.clone(), None);
        }
    }

    /// Removes a name whose process exited or became unreachable. Each node monitors the process
    /// itself.
    pub(super) fn name_down(&mut self, watch: Watch) {
        if let Some(name) = self.names.by_watch.get(&watch).cloned() {
            self.names.remove(&name);
            self.notify_name(name, None);
        }
    }

    /// Applies the changes agreed in a merge. Source: `global:do_ops/5`.
    pub(super) fn apply_ops(
        &mut self,
        ops: &[Op],
        external: &[ExternalName],
        requester: Option<&Term>,
    ) {
        let authority = Authority::Requester(requester.cloned());
        for op in ops {
            if let Op::Insert(entry) = op {
                let external = external
                    .iter()
                    .find(|external| external.name == entry.name && external.pid == entry.pid);
                let node = external.map(|external| external.node.clone());
                self.insert_name(entry.clone(), node, &authority);
            }
        }
        for op in ops {
            if let Op::Delete(name) = op {
                self.remove_name(name);
            }
        }
    }

    fn notify_name(&mut self, name: Term, pid: Option<Pid>) {
        self.act(Action::NameChanged { name, pid });
    }

    /// Whether the lock under which a change was decided is still held. Source:
    /// `global:lock_still_set/3`.
    fn is_lock_held(&self, authority: &Authority) -> bool {
        match (self.locks.global(), authority) {
            (Some(lock), Authority::Caller(pid)) => lock.is_held_by(pid),
            (Some(lock), Authority::Requester(requester)) => {
                requester.as_ref() == Some(lock.requester())
            }
            (None, _) => !self.locks.global_lost(),
        }
    }

    /// Adds the changes that follow from a resolver's verdict, for both sides. Source:
    /// `global:exchange_names/4`.
    pub(super) fn settle(
        conflict: &Conflict,
        verdict: &Verdict,
        local: &mut Vec<Op>,
        remote: &mut Vec<Op>,
    ) {
        let Conflict { theirs, ours } = conflict;
        match verdict {
            Verdict::Replied(Term::Pid(pid)) if *pid == theirs.pid => {
                local.push(Op::Insert(theirs.clone()));
            }
            Verdict::Replied(Term::Pid(pid)) if *pid == ours.pid => {
                remote.push(Op::Insert(ours.clone()));
            }
            Verdict::Replied(_) => {
                local.push(Op::Delete(theirs.name.clone()));
                remote.push(Op::Delete(theirs.name.clone()));
            }
            // The node of our process did not reply, so it is most likely down.
            Verdict::Failed => local.push(Op::Insert(theirs.clone())),
        }
    }
}

/// A name registered to different processes in two partitions.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Conflict {
    pub(crate) theirs: NameEntry,
    pub(crate) ours: NameEntry,
}

/// The result of `global:resolve_it/4` on the node of our process.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verdict {
    Replied(Term),
    Failed,
}
