//! Calls and casts to children.

use std::time::Duration;

use serde::Serialize;
use tiebeam_wire::{Pid, Term};
use tokio::time::Instant;

use super::owner::{tagged, unwrap_answer};
use super::{ClusterChild, ClusterChildError, DynamicSupervisor};
use crate::actor::supervisor::ChildError;
use crate::node::Node;
use crate::placement::failover;
use crate::placement::gate::{self, Kind, Target};
use crate::placement::ring::RingError;
use crate::resilience::{Failure, Reason};
use crate::term::message::FromTerm;
use crate::term::name::Name;
use crate::term::typed;
use crate::util::time::deadline_in;

/// Timeout for asking one owner for a child's pid. The owner may be stalled and about to be
/// replaced.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(1);

impl DynamicSupervisor {
    /// Returns a handle whose [`call`](Self::call) and [`cast`](Self::cast) start this child if
    /// their id is unknown.
    ///
    /// A [transient](crate::Restart::Transient) child may then stop with `normal` whenever it is
    /// idle. A call that arrives at that moment starts the next process.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use tiebeam_node::{ClusterChild, ClusterChildError, DynamicSupervisor, Restart};
    /// # async fn total(carts: DynamicSupervisor, user: &str) -> Result<u32, ClusterChildError> {
    /// let cart = ClusterChild::new("cart", user).restart(Restart::Transient);
    /// carts.on_demand(cart).call(user, "total", Duration::from_secs(5)).await
    /// # }
    /// ```
    pub fn on_demand(&self, child: ClusterChild) -> Self {
        Self {
            on_demand: Some(child),
            ..self.clone()
        }
    }

    /// Calls a child on whichever node it runs, and returns its reply.
    ///
    /// If the child is moving or restarting, the call waits up to `timeout` for the next instance.
    /// It is retried only if it was definitely not handled, so no call is handled twice.
    ///
    /// # Errors
    /// - [`ClusterChildError::Call`]: see [`CallError`](crate::CallError) for whether the child may
    ///   have handled the request. After any other error it has not. If the child's node freezes,
    ///   the call ends when another takes over, with the exit reason `{replaced, Text}`.
    /// - [`ClusterChildError::Unavailable`]: the child did not become available in time.
    /// - [`ChildError::NotFound`], or with [`on_demand`](Self::on_demand) the errors of
    ///   [`start_child`](Self::start_child).
    ///
    /// # Cancel safety
    /// Dropping the future discards the reply; the request may still be handled.
    pub async fn call<R, T>(
        &self,
        id: impl Into<Name>,
        request: &R,
        timeout: Duration,
    ) -> Result<T, ClusterChildError>
    where
        R: Serialize + ?Sized,
        T: FromTerm,
    {
        let request = typed::to_term(request).map_err(ClusterChildError::Argument)?;
        let reply = self.send(id.into(), (Kind::Call, request), timeout).await?;
        Ok(Node::read_reply(reply)?)
    }

    /// Casts to a child, waiting like [`call`](Self::call) until the child has received the
    /// request. The child handles it before moving.
    ///
    /// # Errors
    /// As for [`call`](Self::call).
    ///
    /// # Cancel safety
    /// The request may be handled even if the future is dropped.
    pub async fn cast<R: Serialize + ?Sized>(
        &self,
        id: impl Into<Name>,
        request: &R,
        timeout: Duration,
    ) -> Result<(), ClusterChildError> {
        let request = typed::to_term(request).map_err(ClusterChildError::Argument)?;
        let sent = self.send(id.into(), (Kind::Cast, request), timeout).await;
        sent.map(drop)
    }

    async fn send(
        &self,
        id: Name,
        request: (Kind, Term),
        timeout: Duration,
    ) -> Result<Term, ClusterChildError> {
        id.check().map_err(RingError::Name)?;
        let (ring_spec, deadline) = (&self.settings.ring_spec, deadline_in(timeout));
        let find = || self.find(&id, deadline);
        let has_successor = |child: &Pid| self.has_successor(&id, child);
        let reply = gate::send(ring_spec, request, timeout, find, has_successor).await?;
        reply.ok_or_else(|| {
            ring_spec.warn_if_unknown();
            ClusterChildError::Unavailable
        })
    }

    /// The name of a frozen child can outlast its partition's claim.
    fn has_successor(&self, id: &Name, child: &Pid) -> bool {
        self.whereis(id).is_some_and(|next| next != *child)
            || self
                .ring
                .node_for(id)
                .is_some_and(|owner| owner != child.node)
    }

    /// Locates a child's process. Every request that this sends is safe to retry.
    async fn find(&self, id: &Name, until: Instant) -> Result<Option<Target>, ClusterChildError> {
        let node = self.settings.node();
        if let Some(target) = self.registered(id)
            && (target.pid.node == *node.name()
                || (node.router().connection(&target.pid.node).is_some()
                    && (failover::is_alive(&self.settings.ring_spec.cluster, &target.pid)
                        || !self.has_successor(id, &target.pid))))
        {
            return Ok(Some(target));
        }
        if let Some(own) = Target::own(&self.settings.name, Some(id.bytes())) {
            return Ok(Some(own));
        }
        let error = match self.locate(id, until).await {
            Ok(target) => return Ok(target),
            Err(error) => error,
        };
        // An unknown id starts its child on demand. The caller retries after other errors.
        match (&self.on_demand, error) {
            (None, error @ ClusterChildError::Child(ChildError::NotFound)) => Err(error),
            (None, _) => Ok(None),
            (Some(child), _) => self.start_and_find(id, child.clone(), until).await,
        }
    }

    fn registered(&self, id: &Name) -> Option<Target> {
        let entry = self.settings.names().lookup((&self.settings.name, id));
        entry.map(Target::from)
    }

    /// Asks the child's owner. Returns `None` while the child or its partition is moving.
    async fn locate(&self, id: &Name, until: Instant) -> Result<Option<Target>, ClusterChildError> {
        let remaining = until.saturating_duration_since(Instant::now());
        let request = tagged("locate", Term::atom("nil"));
        let located = self
            .ring
            .call_term(id, request, remaining.min(LOCATE_TIMEOUT));
        match located.await.map_err(Into::into).and_then(unwrap_answer) {
            Ok(reply) => match reply.as_tuple() {
                Some([_ok, Term::Pid(pid), meta]) => Ok(Some(Target::new(pid.clone(), meta))),
                Some(error) => Err(ClusterChildError::from_reply(Some(error))),
                None => Ok(None),
            },
            Err(error @ ClusterChildError::Ring(RingError::BadRequest(_))) => Err(error),
            Err(_) => Ok(None),
        }
    }

    async fn start_and_find(
        &self,
        id: &Name,
        child: ClusterChild,
        until: Instant,
    ) -> Result<Option<Target>, ClusterChildError> {
        let remaining = until.saturating_duration_since(Instant::now());
        let pid = match self.start_within(id, child, remaining).await {
            Ok(pid) => pid,
            Err(error) if is_transient(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        // The name usually arrives before the reply. If the child has exited, the caller retries.
        match self.registered(id).filter(|target| target.pid == pid) {
            Some(target) => Ok(Some(target)),
            None => Ok(self.locate(id, until).await.ok().flatten()),
        }
    }

    /// Whether a process is the child with this id, according to its name or its owner.
    pub(super) async fn is_child(&self, id: &Name, pid: &Pid) -> bool {
        if self.whereis(id).as_ref() == Some(pid) {
            return true;
        }
        let request = tagged("locate", Term::atom("nil"));
        let reply = self.ring.call_term(id, request, LOCATE_TIMEOUT).await;
        let reply = reply.ok().and_then(|reply| unwrap_answer(reply).ok());
        matches!(reply.as_ref().and_then(Term::as_tuple), Some([_, Term::Pid(child), _]) if child == pid)
    }
}

/// Whether the child may soon be running despite this start error.
fn is_transient(error: &ClusterChildError) -> bool {
    match error {
        ClusterChildError::Child(ChildError::AlreadyStarted(_) | ChildError::AlreadyPresent)
        | ClusterChildError::Ring(_) => true,
        ClusterChildError::Child(ChildError::Start(reason)) => {
            reason.is_atom("no_quorum") || reason.is_atom("unknown")
        }
        _ => false,
    }
}

impl Failure for ClusterChildError {
    fn is_retryable(&self) -> bool {
        match self {
            Self::Unavailable => true,
            Self::Ring(error) => error.is_retryable(),
            Self::Call(error) => error.is_retryable(),
            Self::Child(ChildError::Start(reason)) => Reason(reason).is_retryable(),
            Self::Child(_) | Self::NoFactory(_) | Self::Argument(_) => false,
        }
    }

    fn is_outage(&self) -> bool {
        match self {
            Self::Unavailable => true,
            Self::Ring(error) => error.is_outage(),
            Self::Call(error) => error.is_outage(),
            Self::Child(ChildError::Start(reason)) => Reason(reason).is_outage(),
            Self::Child(_) | Self::NoFactory(_) | Self::Argument(_) => false,
        }
    }
}
