//! `pg`: process groups. Every node that runs a scope of one name shares its groups.
//!
//! ```text
//! handles ──► Server ──► Scope (pure) ──► messages to the scope's processes on other nodes
//!               │                    └──► monitors
//!               └──► Table ──► readers and subscribers
//! ```

mod functions;
mod members;
mod messages;
mod scope;
mod server;
mod table;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use tiebeam_wire::decode::{Limits, decode_with};
use tiebeam_wire::encode::encode;
use tiebeam_wire::{Atom, Pid, Term};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::node::Node;
use crate::node::error::SpawnError;
use crate::util::sync::Mutex;
pub(super) use functions::export;
use scope::Change;
use server::Server;

/// The name of OTP's default scope.
const DEFAULT_SCOPE: &str = "pg";

/// The deepest nesting of a group's term. A message holds the term a few levels further down, and a node that cannot decode
/// all of it would take it for another group in one message than in the next.
const GROUP_DEPTH_MAX: usize = 256;

/// The process groups of one scope: those of this node's processes, and those of all nodes that are connected and run the
/// scope. All clones share them. See [`Node::pg`].
///
/// A group is any term, and exists while it has members. A process may be in many groups, and several times in one: it is
/// then listed as often, and leaves as often. Each node is the authority for its own processes; changes on other nodes
/// arrive a moment later.
#[derive(Clone)]
pub struct Pg(Arc<Server>);

/// A join or leave, from [`PgEvents::recv`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum PgEvent {
    /// Processes joined a group: `{Ref, join, Group, Pids}` of `pg:monitor`.
    Join {
        /// The group.
        group: Term,
        /// The processes that joined, each as often as it did.
        pids: Vec<Pid>,
    },
    /// Processes left a group, or ended, or their node is gone: `{Ref, leave, Group, Pids}` of `pg:monitor`.
    Leave {
        /// The group.
        group: Term,
        /// The processes that left, each as often as it did.
        pids: Vec<Pid>,
    },
    /// The subscriber was so slow that this many events of the scope were dropped; [`Pg::members`] has the present state.
    Missed(u64),
}

/// A subscription; from [`Pg::monitor`] and [`Pg::monitor_scope`]. Dropping it ends it.
#[derive(Debug)]
pub struct PgEvents {
    changes: broadcast::Receiver<Change>,
    /// The group whose events are reported; `None` for all groups.
    group: Option<Term>,
}

impl PgEvents {
    /// Returns the next event, or `None` when the node has stopped.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
    pub async fn recv(&mut self) -> Option<PgEvent> {
        loop {
            let event = match self.changes.recv().await {
                Ok(Change::Join { group, pids }) => PgEvent::Join { group, pids },
                Ok(Change::Leave { group, pids }) => PgEvent::Leave { group, pids },
                Err(RecvError::Lagged(count)) => return Some(PgEvent::Missed(count)),
                Err(RecvError::Closed) => return None,
            };
            match (&event, &self.group) {
                (PgEvent::Join { group, .. } | PgEvent::Leave { group, .. }, Some(only))
                    if group != only => {}
                _ => return Some(event),
            }
        }
    }
}

/// The reason why a process did not join or leave.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum PgError {
    /// The process does not belong to this incarnation of this node. Only its own node can make it join or leave.
    #[error("{0:?} is no process of this node; only its own node can have it join or leave")]
    NotLocal(Pid),
    /// None of the processes is in the group. Nothing has changed.
    #[error("none of the processes is in the group")]
    NotJoined,
    /// The term cannot name a group, because not all nodes would take it for the same one; the text says what is wrong.
    #[error("the term cannot name a group: {0}")]
    Group(&'static str),
    /// The node's processes would have more memberships in this scope than this limit. None of them joined.
    #[error("the scope takes {0} memberships of one node; use fewer groups, or another scope")]
    Limit(usize),
    /// The scope has ended: the node stops, or another process took its name.
    #[error("the scope has ended")]
    Stopped,
}

impl Pg {
    /// Returns the scope's name, under which its process is registered.
    pub fn scope(&self) -> &Atom {
        self.0.name()
    }

    /// Returns the pid of the scope's process.
    pub fn pid(&self) -> Pid {
        self.0.pid()
    }

    /// Makes a process of this node join a group. It is a member when this returns; other nodes hear of changes in order. As
    /// in OTP, a process that is dead leaves again at once.
    pub fn join(&self, group: impl Into<Term>, pid: &Pid) -> Result<(), PgError> {
        self.join_many(group, [pid.clone()])
    }

    /// Makes processes of this node join a group, all of them or none. Each other node gets one message.
    pub fn join_many(
        &self,
        group: impl Into<Term>,
        pids: impl IntoIterator<Item = Pid>,
    ) -> Result<(), PgError> {
        let group = group.into();
        check_group(&group)?;
        self.0.join(group, pids.into_iter().collect())
    }

    /// Makes a process leave a group, once. A process that ends leaves its groups by itself.
    pub fn leave(&self, group: impl Into<Term>, pid: &Pid) -> Result<(), PgError> {
        self.leave_many(group, [pid.clone()])
    }

    /// Makes processes leave a group, each once. Processes that are not in the group are skipped.
    pub fn leave_many(
        &self,
        group: impl Into<Term>,
        pids: impl IntoIterator<Item = Pid>,
    ) -> Result<(), PgError> {
        self.0.leave(group.into(), pids.into_iter().collect())
    }

    /// Returns the members of a group on all nodes, in no particular order. Reads a table of this node, and never waits for
    /// another.
    pub fn members(&self, group: impl Into<Term>) -> Vec<Pid> {
        self.0.table().members(&group.into()).cloned().collect()
    }

    /// Returns the members of a group on this node.
    pub fn local_members(&self, group: impl Into<Term>) -> Vec<Pid> {
        let (group, table) = (group.into(), self.0.table());
        let members = table.members(&group);
        members.filter(|pid| self.0.is_own(pid)).cloned().collect()
    }

    /// Returns the groups that have members, once the step that is under way is complete: the groups of another node come one by one.
    pub(crate) fn settled_groups(&self) -> Vec<Term> {
        self.0.settle();
        self.groups()
    }

    /// Returns the groups that have members.
    pub fn groups(&self) -> Vec<Term> {
        self.0
            .table()
            .groups()
            .map(|(group, _)| group.clone())
            .collect()
    }

    /// Returns the groups that have members on this node.
    pub fn local_groups(&self) -> Vec<Term> {
        let table = self.0.table();
        let own = table
            .groups()
            .filter(|(_, members)| members.iter().any(|pid| self.0.is_own(pid)));
        own.map(|(group, _)| group.clone()).collect()
    }

    /// Returns the members of a group, and a subscription to every join and leave from then on. No event between the two is
    /// missed.
    pub fn monitor(&self, group: impl Into<Term>) -> (Vec<Pid>, PgEvents) {
        let group = group.into();
        let table = self.0.table();
        let members = table.members(&group).cloned().collect();
        let changes = table.subscribe();
        let events = PgEvents {
            changes,
            group: Some(group),
        };
        (members, events)
    }

    /// Returns all groups with their members, and a subscription to every join and leave from then on. No event between the
    /// two is missed.
    pub fn monitor_scope(&self) -> (HashMap<Term, Vec<Pid>>, PgEvents) {
        let table = self.0.table();
        let groups = table
            .groups()
            .map(|(group, members)| (group.clone(), members.iter().cloned().collect()));
        let groups = groups.collect();
        let changes = table.subscribe();
        (
            groups,
            PgEvents {
                changes,
                group: None,
            },
        )
    }
}

impl fmt::Debug for Pg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pg")
            .field("scope", self.scope())
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Returns the process groups of OTP's default scope, `pg`; the same as [`Node::pg_scope`] of that name.
    ///
    /// ```no_run
    /// # async fn part(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let pg = node.pg()?;
    /// let worker = node.spawn_anonymous()?;
    /// pg.join("workers", worker.pid())?; // :pg.get_members("workers") on every node has it
    /// for member in pg.members("workers") {
    ///     node.send(member, "work")?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn pg(&self) -> Result<Pg, SpawnError> {
        self.pg_scope(DEFAULT_SCOPE)
    }

    /// Returns the process groups of a scope. The first call starts the scope on this node, as a process with its name,
    /// which runs until the node stops. Scopes with different names know nothing of each other.
    pub fn pg_scope(&self, name: &str) -> Result<Pg, SpawnError> {
        let atom = Atom::new(name).map_err(|error| SpawnError::Invalid(error.to_string()))?;
        let mut scopes = self.pg_scopes().0.lock();
        if let Some(server) = scopes.get(&atom).filter(|server| !server.is_stopped()) {
            return Ok(Pg(Arc::clone(server)));
        }
        let server = Server::start(atom.clone(), self.spawn(name)?);
        scopes.insert(atom, Arc::clone(&server));
        Ok(Pg(server))
    }
}

impl Node {
    /// Returns the process groups of a scope that was started before.
    fn running_pg_scope(&self, name: &Atom) -> Option<Pg> {
        let scopes = self.pg_scopes().0.lock();
        let scopes = scopes;
        Some(Pg(Arc::clone(scopes.get(name)?)))
    }
}

/// The scopes that run on a node.
#[derive(Debug, Default)]
pub(crate) struct Scopes(Mutex<HashMap<Atom, Arc<Server>>>);

/// Checks that all nodes take a term for the same group. A term on which they disagree ends the scope of a BEAM: it would
/// get a leave from a group that it knows under another name, or not at all.
fn check_group(group: &Term) -> Result<(), PgError> {
    // Encoding refuses such floats with a panic, so they are looked for first.
    let mut rest = vec![group];
    while let Some(term) = rest.pop() {
        match term {
            Term::Float(float) if !float.is_finite() => {
                return Err(PgError::Group("a BEAM has no such float"));
            }
            // -0.0 and 0.0 are equal until OTP 26.
            Term::Float(float) if *float == 0.0 && float.is_sign_negative() => {
                return Err(PgError::Group("some releases of OTP take -0.0 for 0.0"));
            }
            Term::Fun(fun) => rest.extend(&fun.free),
            Term::Tuple(elements) | Term::List(elements) => rest.extend(elements),
            Term::Improper(list) => {
                rest.extend(&list.elements);
                rest.push(&list.tail);
            }
            Term::Map(map) => rest.extend(map.iter().flat_map(|(key, value)| [key, value])),
            _ => {}
        }
    }
    let mut bytes = Vec::new();
    encode(group, &mut bytes);
    let limits = Limits {
        depth: GROUP_DEPTH_MAX,
        ..Limits::default()
    };
    match decode_with(&bytes.into(), &limits) {
        Ok(decoded) if decoded == *group => Ok(()),
        _ => Err(PgError::Group(
            "it is not what a node reads after it was sent: too deep, too large, or not in normal form",
        )),
    }
}
