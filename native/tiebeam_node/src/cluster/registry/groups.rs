//! The Rust API for process groups.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tiebeam_core::registry::{Command, What};
use tiebeam_wire::{Pid, Term};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::membership::ClusterHandle;
use crate::cluster::registry::event::RegistryEvents;
use crate::cluster::registry::registration::may_have_key;
use crate::cluster::registry::table::{RingParticipants, Row};
use crate::cluster::registry::{Registration, RegistryError, Shared, meta_bytes, no_meta};
use crate::node::Node;
use crate::node::error::{CallError, SendError};
use crate::node::process::encoded;
use crate::node::router::envelope;
use crate::term::message::FromTerm;
use crate::term::name::Name;
use crate::util::paused_clock::pace;
use crate::util::time::deadline_in;

/// Maximum number of concurrent calls in one [`Groups::call`]. Each needs a task, and all replies
/// may arrive together.
const MAX_CONCURRENT_CALLS: usize = 1_000;

/// Cluster-wide process groups in one scope. A process can join any number of groups, each once.
/// Clones share the same groups.
///
/// Reads never block. Changes are visible immediately on the node that made them, and on other
/// nodes shortly after. A process leaves its groups when it exits or its node is known to be down.
///
/// ```no_run
/// # async fn workers(cluster: tiebeam_node::ClusterHandle, worker: tiebeam_node::Process)
/// #     -> Result<(), Box<dyn std::error::Error>> {
/// use tiebeam_node::Term;
///
/// let groups = cluster.groups();
/// groups.join("workers", worker.pid()).await?;
/// groups.publish("workers", Term::atom("work"))?; // to every member, on any node
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Groups {
    shared: Shared,
}

impl ClusterHandle {
    /// Like [`Groups::members`], without the cost of creating a handle.
    pub(crate) fn group_members(&self, group: &Name) -> Vec<Registration> {
        let shared = &self.registry;
        shared.visible(shared.table.members(&shared.scope, group))
    }

    /// Like [`group_members`](Self::group_members), but may omit those whose metadata lacks a key.
    pub(crate) fn group_members_with(&self, group: &Name, key: &str) -> Vec<Registration> {
        let shared = &self.registry;
        let keep = |row: &Row| may_have_key(&row.meta, key);
        shared.visible(shared.table.members_where(&shared.scope, group, keep))
    }

    /// Returns a ring's participants, whose partition count and draining flag `read` takes from
    /// their metadata. They are cached until the group changes.
    pub(crate) fn ring_participants(
        &self,
        group: &Name,
        read: fn(&Term) -> (Option<u32>, bool),
    ) -> Option<Arc<RingParticipants>> {
        let read = |row: &Row| read(&Registration::from_row(row.clone()).meta_or_nil());
        self.registry.table.ring_participants(group, read)
    }
}

impl Groups {
    pub(in crate::cluster) fn new(shared: Shared) -> Self {
        Self { shared }
    }

    /// Returns a handle to another scope; see [`Registry::scope`](crate::Registry::scope). For
    /// OTP's `pg` groups, use [`Node::pg`](crate::Node::pg).
    pub fn scope(&self, scope: &str) -> Self {
        Self {
            shared: Shared {
                scope: scope.into(),
                ..self.shared.clone()
            },
        }
    }

    /// Returns a handle that omits members on suspect nodes, which are unresponsive but may
    /// recover.
    pub fn hide_suspects(&self) -> Self {
        Self {
            shared: Shared {
                hide_suspects: true,
                ..self.shared.clone()
            },
        }
    }

    /// Adds a local process to a group until it exits. If it is already a member, this resets its
    /// metadata to `nil`. As with `pg`, the membership has been sent to the connected members when
    /// this returns, ahead of the caller's next message.
    ///
    /// # Cancel safety
    /// Once the request is enqueued, the process joins even if the future is dropped.
    pub async fn join(&self, group: impl Into<Name>, pid: &Pid) -> Result<(), RegistryError> {
        self.join_bytes(group.into(), pid, no_meta()).await
    }

    /// Like [`Groups::join`], with metadata of up to [`MAX_META_BYTES`](crate::MAX_META_BYTES) when
    /// encoded. Replaces the metadata of an existing member.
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
            pid: self.shared.encode_local_pid(pid)?,
            meta,
        };
        self.shared.request(command).await
    }

    /// Removes a local process from a group.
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
        self.shared.request(command).await
    }

    /// Returns a group's members with their metadata, in no particular order. Reads a local table
    /// without blocking.
    pub fn members(&self, group: impl Into<Name>) -> Vec<Registration> {
        let members = self.shared.table.members(&self.shared.scope, &group.into());
        self.shared.visible(members)
    }

    /// Returns the members of every group in the scope. Scans the whole local table without
    /// blocking.
    pub(in crate::cluster) fn entries(&self) -> Vec<(Name, Registration)> {
        let mut entries = Vec::new();
        self.shared
            .table
            .each_group(&self.shared.scope, |group, members| {
                let group = Name::from_bytes_unchecked(group);
                let rows = members.values().cloned().map(Registration::from_row);
                entries.extend(rows.map(|row| (group.clone(), row)));
            });
        entries.retain(|(_, entry)| self.shared.is_visible(&entry.pid));
        entries
    }

    /// Returns a group's members on this node. Reads a local table without blocking.
    pub fn local_members(&self, group: impl Into<Name>) -> Vec<Registration> {
        let Shared {
            node, table, scope, ..
        } = &self.shared;
        let is_local = |row: &Row| row.pid.node == *node.name();
        self.shared
            .visible(table.members_where(scope, &group.into(), is_local))
    }

    /// Returns the scope's non-empty groups, in no particular order. Scans the whole local table
    /// without blocking.
    pub fn groups(&self) -> Vec<Name> {
        let mut groups = Vec::new();
        self.shared
            .table
            .each_group(&self.shared.scope, |group, members| {
                if !members
                    .values()
                    .all(|row| self.shared.leadership.has_exited(&row.pid))
                {
                    groups.push(Name::from_bytes_unchecked(group));
                }
            });
        groups
    }

    /// Sends a message to each known member of a group without blocking, and returns their number.
    /// Delivery is not acknowledged; use [`Groups::call`] for that. [`Groups::publish_value`] takes
    /// a serde value.
    ///
    /// Each member receives the message in order with those of [`Node::send`]. Up to 2,048 members
    /// on another Rust node share one copy on the connection. A BEAM node gets one for each member.
    ///
    /// # Errors
    /// [`SendError::Partial`] if only some members were sent the message, usually because the
    /// connection to the others is [busy](SendError::Busy). After any other error, none was. For
    /// backpressure, pass the [members](Self::members) to [`Node::send_paced`].
    pub fn publish(
        &self,
        group: impl Into<Name>,
        message: impl Into<Term>,
    ) -> Result<usize, SendError> {
        let message = message.into();
        let (mut sent, mut skipped, mut cause) = (0, Vec::new(), None);
        let node = &self.shared.node;
        let mut members = Vec::from_iter(self.members(group).into_iter().map(|member| member.pid));
        members.sort_unstable_by(|one, other| one.node.cmp(&other.node));
        let batches = members
            .chunk_by(|one, other| one.node == other.node)
            .flat_map(|pids| match pids {
                [first, _, ..] => pids.chunks(node.router().fanout_limit(&first.node, &message)),
                _ => pids.chunks(1),
            });
        for pids in batches {
            let (to, message) = envelope(pids, message.clone());
            match node.send(to, message) {
                Ok(()) => sent += pids.len(),
                Err(error) => {
                    skipped.extend_from_slice(pids);
                    cause.get_or_insert(error);
                }
            }
        }
        match cause {
            None => Ok(sent),
            Some(cause) if sent == 0 => Err(cause),
            Some(cause) => Err(SendError::Partial {
                sent,
                skipped,
                cause: Box::new(cause),
            }),
        }
    }

    /// Like [`Groups::publish`], for any serializable value, encoded as in [`Node::call`].
    ///
    /// # Errors
    /// As for [`Groups::publish`].
    pub fn publish_value<T: Serialize + ?Sized>(
        &self,
        group: impl Into<Name>,
        message: &T,
    ) -> Result<usize, SendError> {
        self.publish(group, encoded(message)?)
    }

    /// Calls each known member of a group, like `GenServer.call`, and returns each reply or error.
    /// At most 1,000 calls run concurrently, and none is retried. Returns when all have completed
    /// or `timeout` elapses. After [`CallError::Timeout`], a member may have handled the request or
    /// may still do so.
    ///
    /// # Errors
    /// The request cannot be encoded as a term. No member was called.
    ///
    /// # Cancel safety
    /// If the future is dropped, requests already sent are still handled, and the rest are not
    /// sent.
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
        let _pace = pace();
        let deadline = deadline_in(timeout);
        let request = encoded(request)?;
        let members = self.members(group);
        let mut replies = Vec::with_capacity(members.len());
        let mut calls = JoinSet::new();
        for member in members {
            if calls.len() >= MAX_CONCURRENT_CALLS {
                replies.extend(calls.join_next().await.and_then(Result::ok));
            }
            let (node, request) = (self.shared.node.clone(), request.clone());
            calls.spawn(async move {
                let remaining = deadline.saturating_duration_since(Instant::now());
                let reply = node.call_term(&member.pid, request, remaining).await;
                (member.pid, reply)
            });
        }
        replies.extend(calls.join_all().await);
        // Decoding runs the caller's code. A panic in one of the tasks would lose that reply.
        let decoded = replies
            .into_iter()
            .map(|(pid, reply)| (pid, reply.and_then(Node::read_reply)));
        Ok(decoded.collect())
    }

    /// Subscribes to group changes in this scope. To avoid missing a change, read the members after
    /// subscribing.
    pub fn subscribe(&self) -> RegistryEvents {
        RegistryEvents::new(&self.shared, What::Member)
    }
}

impl fmt::Debug for Groups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups")
            .field("scope", &self.shared.scope)
            .finish_non_exhaustive()
    }
}
