//! The process groups of a cluster, for Rust programs.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use tiebeam_core::registry::{Command, What};
use tiebeam_wire::{Pid, Term};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::debug;

use crate::cluster::registry::event::RegistryEvents;
use crate::cluster::registry::{Registration, RegistryError, Shared, meta_bytes, no_meta};
use crate::node::Node;
use crate::node::error::{CallError, SendError};
use crate::term::message::FromTerm;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::time::deadline_in;

/// The most members that one [`Groups::call`] asks at a time. Each of them needs a task, and all answers may come at the
/// same moment.
const MAX_ASKED: usize = 1_000;

/// Process groups that all nodes of a cluster share, in one scope. A process may join any number of groups, each once.
/// Clones use the same groups.
///
/// Reads never wait. They see each change that was made on this node; the other nodes see it a moment later. A process
/// leaves its groups when it ends or its node is known to be gone.
///
/// ```no_run
/// # async fn workers(cluster: tiebeam_node::ClusterHandle, worker: tiebeam_node::Process) -> Result<(), Box<dyn std::error::Error>> {
/// use tiebeam_node::Term;
///
/// let groups = cluster.groups();
/// groups.join("workers", worker.pid()).await?;
/// groups.publish("workers", Term::atom("work")); // a message to each, wherever it runs
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Groups {
    shared: Shared,
}

impl Groups {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns the groups of another scope; see [`Registry::scope`](crate::Registry::scope). The groups of OTP's `pg` are in
    /// [`Node::pg`](crate::Node::pg) instead.
    pub fn scope(&self, scope: &str) -> Self {
        Self {
            shared: Shared {
                scope: scope.into(),
                ..self.shared.clone()
            },
        }
    }

    /// Returns the same groups, but without members whose node is a suspect: one that did not answer lately and may still.
    pub fn hide_suspects(&self) -> Self {
        Self {
            shared: Shared {
                hide_suspects: true,
                ..self.shared.clone()
            },
        }
    }

    /// Adds a process of this node to a group, until the process ends. Does nothing if it is a member already.
    ///
    /// # Cancel safety
    /// Once polled, the process is a member even if the future is dropped, unless the request still waits for its turn.
    pub async fn join(&self, group: impl Into<Name>, pid: &Pid) -> Result<(), RegistryError> {
        self.join_bytes(group.into(), pid, no_meta()).await
    }

    /// Adds a process to a group with metadata: any value, at most [`MAX_META_BYTES`](crate::MAX_META_BYTES) when encoded.
    /// The metadata of an existing member is replaced. See [`Groups::join`].
    ///
    /// # Cancel safety
    /// See [`Groups::join`].
    pub async fn join_with<T: Serialize + ?Sized>(
        &self,
        group: impl Into<Name>,
        pid: &Pid,
        meta: &T,
    ) -> Result<(), RegistryError> {
        self.join_bytes(group.into(), pid, meta_bytes(meta)?).await
    }

    /// Adds a process to a group with a term as metadata; see [`Groups::join_with`].
    pub(crate) async fn join_term(
        &self,
        group: Name,
        pid: &Pid,
        meta: &Term,
    ) -> Result<(), RegistryError> {
        self.join_bytes(group, pid, meta_bytes(meta)?).await
    }

    async fn join_bytes(
        &self,
        group: Name,
        pid: &Pid,
        meta: std::sync::Arc<[u8]>,
    ) -> Result<(), RegistryError> {
        group.check().map_err(RegistryError::Name)?;
        self.shared.writable()?;
        let command = Command::Join {
            scope: self.shared.scope.as_ref().to_owned(),
            group: group.bytes().clone(),
            pid: self.shared.own(pid)?,
            meta,
        };
        self.shared.ask(command).await
    }

    /// Removes a process of this node from a group.
    ///
    /// # Cancel safety
    /// See [`Groups::join`].
    pub async fn leave(&self, group: impl Into<Name>, pid: &Pid) -> Result<(), RegistryError> {
        let group = group.into();
        group.check().map_err(RegistryError::Name)?;
        let command = Command::Leave {
            scope: self.shared.scope.as_ref().to_owned(),
            group: group.bytes().clone(),
            pid: crate::cluster::codec::pid_bytes(pid),
        };
        self.shared.ask(command).await
    }

    /// Returns the members of a group with their metadata, in no particular order. Reads a local table and never waits.
    pub fn members(&self, group: impl Into<Name>) -> Vec<Registration> {
        let members = self.shared.table.members(&self.shared.scope, &group.into());
        members
            .into_iter()
            .filter(|row| self.shared.shows(&row.pid))
            .map(Registration::of)
            .collect()
    }

    /// Returns all members of all groups of the scope. Reads the whole local table and never waits.
    pub(in crate::cluster) fn entries(&self) -> Vec<(Name, Registration)> {
        let mut entries = Vec::new();
        self.shared
            .table
            .each_group(&self.shared.scope, |group, members| {
                let group = Name::of(group);
                let rows = members.values().cloned().map(Registration::of);
                entries.extend(rows.map(|row| (group.clone(), row)));
            });
        entries.retain(|(_, entry)| self.shared.shows(&entry.pid));
        entries
    }

    /// Returns the members of a group that run on this node. Reads a local table and never waits.
    pub fn local_members(&self, group: impl Into<Name>) -> Vec<Registration> {
        let mut members = self.members(group);
        members.retain(|member| member.pid.node == *self.shared.node.name());
        members
    }

    /// Returns all groups of the scope that have members, in no particular order. Reads the whole local table and never
    /// waits.
    pub fn groups(&self) -> Vec<Name> {
        let mut groups = Vec::new();
        self.shared
            .table
            .each_group(&self.shared.scope, |group, _| groups.push(Name::of(group)));
        groups
    }

    /// Sends a message to each member of a group that this node knows, and returns how many it was sent to. Never waits: a
    /// member behind a full link does not get the message, and is not counted. There is no confirmation that a message
    /// arrived; use [`Groups::call`] for that.
    pub fn publish(&self, group: impl Into<Name>, message: impl Into<Term>) -> usize {
        let message = message.into();
        let mut sent = 0;
        for member in self.members(group) {
            match self.shared.node.send(&member.pid, message.clone()) {
                Ok(()) => sent += 1,
                Err(error) => {
                    debug!(member = ?member.pid, "a message to a group was not sent: {error}");
                }
            }
        }
        sent
    }

    /// Calls each member of a group that this node knows, as `GenServer.call` does, and returns the reply or the error of
    /// each. At most 1,000 members are asked at a time, and nothing is sent twice. The call ends when all have answered or
    /// failed, and after `timeout` at the latest. A member with [`CallError::Timeout`] may have handled the request, or may
    /// still do so.
    ///
    /// # Errors
    /// The request cannot be encoded as a term. No member was asked.
    ///
    /// # Cancel safety
    /// If the future is dropped, members that were asked already handle the request, and the others are not asked.
    pub async fn call<R, T>(
        &self,
        group: impl Into<Name>,
        request: &R,
        timeout: Duration,
    ) -> Result<Vec<(Pid, Result<T, CallError>)>, SendError>
    where
        R: Serialize + ?Sized,
        T: FromTerm + Send + 'static,
    {
        let deadline = deadline_in(timeout);
        let request =
            typed::to_term(request).map_err(|error| SendError::Encode(error.to_string()))?;
        let members = self.members(group);
        let mut answers = Vec::with_capacity(members.len());
        let mut calls = JoinSet::new();
        for member in members {
            if calls.len() >= MAX_ASKED {
                answers.extend(calls.join_next().await.and_then(Result::ok));
            }
            let (node, request) = (self.shared.node.clone(), request.clone());
            calls.spawn(async move {
                let left = deadline.saturating_duration_since(Instant::now());
                let reply = node.call_term(&member.pid, request, left).await;
                let reply = reply.and_then(Node::read_reply);
                (member.pid, reply)
            });
        }
        answers.extend(calls.join_all().await);
        Ok(answers)
    }

    /// Subscribes to all changes of the groups of this scope. Read the members after this call: then no change is missed.
    pub fn subscribe(&self) -> RegistryEvents {
        RegistryEvents::new(
            self.shared.subscribe(),
            self.shared.scope.clone(),
            What::Member,
        )
    }
}

impl fmt::Debug for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups")
            .field("scope", &self.shared.scope)
            .finish_non_exhaustive()
    }
}
