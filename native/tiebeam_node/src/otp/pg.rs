//! `pg`: process groups, shared between all nodes that run a scope with the same name.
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
use tokio::sync::broadcast::error::RecvError;

use crate::node::Node;
use crate::node::error::SpawnError;
use crate::otp::name_hint::warn_if_confused;
use crate::util::publisher::Receiver;
use crate::util::stream::{Source, SourceStream, impl_stream};
use crate::util::sync::Mutex;
pub(super) use functions::export;
use scope::Change;
use server::Server;

/// The name of OTP's default scope.
const DEFAULT_SCOPE: &str = "pg";

/// Maximum nesting depth of a group name. Messages nest it a few levels deeper, and a node that
/// cannot decode it fully would identify the group inconsistently between messages.
const GROUP_DEPTH_MAX: usize = 256;

/// A handle to the process groups of one scope, across this node and all connected nodes that run
/// the scope. Clones share the scope. See [`Node::pg`].
///
/// A group name is any term, and a group exists while it has members. A process may join many
/// groups, or one group several times, in which case it is listed, and must leave, that many times.
/// Each node is authoritative for its own processes, and remote changes arrive asynchronously.
///
/// A `&str` names a group by an Elixir string. For `:workers`, pass `Atom::of("workers")`. Using an
/// empty group while the other form has members logs a warning.
#[derive(Clone)]
pub struct Pg(Arc<Server>);

/// A join or leave, from [`PgEvents::recv`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum PgEvent {
    /// Processes joined a group, like `{Ref, join, Group, Pids}` from `pg:monitor`.
    Join {
        /// The group.
        group: Term,
        /// The processes, listed once per join.
        pids: Vec<Pid>,
    },
    /// Processes left a group, exited or were disconnected, like `{Ref, leave, Group, Pids}` from
    /// `pg:monitor`.
    Leave {
        /// The group.
        group: Term,
        /// The processes, listed once per leave.
        pids: Vec<Pid>,
    },
    /// The subscriber lagged, and missed this many of the scope's events. Use [`Pg::members`] to
    /// resynchronize.
    ///
    /// The buffered events follow. If the subscriber lags again before it reads one, some or all of
    /// them are dropped and counted too, so that it catches up.
    #[doc(alias = "Lagged")]
    Missed(u64),
}

/// A subscription from [`Pg::monitor`] or [`Pg::monitor_scope`]. Drop it to unsubscribe.
#[derive(Debug)]
pub struct PgEvents(SourceStream<PgSource>);

impl PgEvents {
    /// Returns the next event, or `None` when the node has stopped.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn recv(&mut self) -> Option<PgEvent> {
        self.0.recv().await
    }
}

impl_stream!(PgEvents.0 => PgEvent);

struct PgSource {
    changes: Receiver<Change>,
    /// The group whose events are reported; `None` for all groups.
    group: Option<Term>,
}

impl Source for PgSource {
    type Item = PgEvent;

    async fn recv(&mut self) -> Option<PgEvent> {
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

/// An error joining or leaving a group.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum PgError {
    /// The process does not belong to this node instance. Only local processes can join or leave.
    #[error("{0:?} is not a local process; join or leave from its own node")]
    NotLocal(Pid),
    /// None of the processes is in the group. Nothing has changed.
    #[error("none of the processes is in the group")]
    NotJoined,
    /// The term is not a valid group name, because nodes could disagree on its identity. The text
    /// gives the reason.
    #[error("invalid group name: {0}")]
    Group(&'static str),
    /// The join would exceed this limit on local memberships in the scope. No process joined.
    #[error("limit of {0} memberships per node exceeded; use fewer groups, or another scope")]
    Limit(usize),
    /// The scope has stopped: the node is stopping, or another process took its name.
    #[error("the scope has stopped")]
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

    /// Adds a local process to a group. It is a member when this returns, and other nodes receive
    /// changes in order. As in OTP, a process that has already exited is removed again immediately.
    pub fn join(&self, group: impl Into<Term>, pid: &Pid) -> Result<(), PgError> {
        self.join_many(group, [pid.clone()])
    }

    /// Adds local processes to a group atomically, with one message to each peer.
    pub fn join_many(
        &self,
        group: impl Into<Term>,
        pids: impl IntoIterator<Item = Pid>,
    ) -> Result<(), PgError> {
        let group = group.into();
        check_group(&group)?;
        self.warn_if_confused(&group);
        self.0.join(group, pids.into_iter().collect())
    }

    /// Removes one occurrence of a process from a group. A process leaves all its groups
    /// automatically when it exits.
    pub fn leave(&self, group: impl Into<Term>, pid: &Pid) -> Result<(), PgError> {
        self.leave_many(group, [pid.clone()])
    }

    /// Removes one occurrence of each process from a group, skipping non-members.
    pub fn leave_many(
        &self,
        group: impl Into<Term>,
        pids: impl IntoIterator<Item = Pid>,
    ) -> Result<(), PgError> {
        self.0.leave(group.into(), pids.into_iter().collect())
    }

    /// Returns the members of a group on all nodes, in no particular order. Reads a local table,
    /// and never waits for another node.
    pub fn members(&self, group: impl Into<Term>) -> Vec<Pid> {
        let group = group.into();
        let members: Vec<Pid> = self.0.table().members(&group).cloned().collect();
        if members.is_empty() {
            self.warn_if_confused(&group);
        }
        members
    }

    fn warn_if_confused(&self, group: &Term) {
        let exists = |group: &Term| self.0.table().members(group).next().is_some();
        if !exists(group) {
            warn_if_confused("pg group", group, exists);
        }
    }

    /// Returns the members of a group on this node.
    pub fn local_members(&self, group: impl Into<Term>) -> Vec<Pid> {
        let (group, table) = (group.into(), self.0.table());
        let members = table.members(&group);
        members.filter(|pid| self.0.is_own(pid)).cloned().collect()
    }

    /// Returns the non-empty groups after any step in progress completes, because a peer's groups
    /// are applied one at a time.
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

    /// Atomically returns the members of a group and subscribes to its joins and leaves, so that no
    /// event is missed.
    pub fn monitor(&self, group: impl Into<Term>) -> (Vec<Pid>, PgEvents) {
        let group = group.into();
        self.warn_if_confused(&group);
        let table = self.0.table();
        let members = table.members(&group).cloned().collect();
        let changes = table.subscribe();
        let source = PgSource {
            changes,
            group: Some(group),
        };
        (members, PgEvents(source.into()))
    }

    /// Atomically returns all groups with their members and subscribes to all joins and leaves, so
    /// that no event is missed.
    pub fn monitor_scope(&self) -> (HashMap<Term, Vec<Pid>>, PgEvents) {
        let table = self.0.table();
        let groups = table
            .groups()
            .map(|(group, members)| (group.clone(), members.iter().cloned().collect()));
        let groups = groups.collect();
        let changes = table.subscribe();
        (
            groups,
            PgEvents(SourceStream::from(PgSource {
                changes,
                group: None,
            })),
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
    /// Returns a handle to OTP's default scope. Equivalent to [`Node::pg_scope`] with the name
    /// `pg`.
    ///
    /// ```no_run
    /// # async fn part(node: tiebeam_node::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let pg = node.pg()?;
    /// let worker = node.spawn_anonymous()?;
    /// pg.join("workers", worker.pid())?; // listed by :pg.get_members("workers") on every node
    /// for member in pg.members("workers") {
    ///     node.send(member, "work")?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn pg(&self) -> Result<Pg, SpawnError> {
        self.pg_scope(DEFAULT_SCOPE)
    }

    /// Returns a handle to a scope. The first call starts the scope's process, which is registered
    /// as `name` and runs until the node stops. Scopes are independent of each other.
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
    /// Removes a local process from its groups in all scopes.
    pub(crate) fn leave_pg_groups(&self, pid: &Pid) {
        let scopes: Vec<_> = self.pg_scopes().0.lock().values().cloned().collect();
        scopes.iter().for_each(|scope| scope.leave_all(pid));
    }

    /// Returns a handle to a scope, if it was already started.
    fn running_pg_scope(&self, name: &Atom) -> Option<Pg> {
        let scopes = self.pg_scopes().0.lock();
        Some(Pg(Arc::clone(scopes.get(name)?)))
    }
}

/// The scopes that run on a node.
#[derive(Debug, Default)]
pub(crate) struct Scopes(Mutex<HashMap<Atom, Arc<Server>>>);

/// Checks that all nodes would agree on the identity of a group name. A disagreement crashes the
/// scope on a BEAM node, which would receive a leave for an unknown group.
fn check_group(group: &Term) -> Result<(), PgError> {
    // The encoder panics on non-finite floats, so check for them first.
    let mut rest = vec![group];
    while let Some(term) = rest.pop() {
        match term {
            Term::Float(float) if !float.is_finite() => {
                return Err(PgError::Group("non-finite floats are not supported"));
            }
            // -0.0 and 0.0 are equal until OTP 26.
            Term::Float(float) if *float == 0.0 && float.is_sign_negative() => {
                return Err(PgError::Group("some OTP releases treat -0.0 as 0.0"));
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
            "the term does not round-trip: too deep, too large, or not in normal form",
        )),
    }
}
