//! Discards the stored state of a partition that cannot start with it.
//!
//! The caller lists the state's keys, calls the owner with `{discard_state, Partition}`, and deletes
//! the keys that have not changed. The owner's next attempt then finds no state. The CLI is no member
//! of the cluster, so it calls any manager with `{discard, Id}`.

use std::collections::HashMap;
use std::time::Duration;

use tiebeam_core::placement::MAX_SLOTS;
use tiebeam_wire::Term;
use tokio::time::{sleep, timeout};

use super::{Ring, RingError, store};
use crate::cluster::raft::LeadershipError;
use crate::node::error::CallError;
use crate::node::process::ReplyTo;
use crate::placement::request::not_owner;
use crate::placement::spec::{Spec, SpecKind};
use crate::term::name::Name;
use crate::util::sync::Mutex;

const REQUEST: &str = "discard_state";

/// How long a caller waits for an owner that has tried to start the partition.
const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Error returned by [`Ring::discard_state`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DiscardError {
    /// The partition has started, so its state is in use.
    #[error("the partition is running, so its state is in use")]
    Running,
    /// No owner confirmed in time that the partition is down.
    #[error("timed out waiting for the partition's owner; try again")]
    NoOwner,
    /// The owner does not know the request, because it runs a supervisor of this name.
    #[error("the owner rejected the request: {0}")]
    Refused(Term),
    /// The Raft group did not answer.
    #[error(transparent)]
    Store(#[from] LeadershipError),
}

/// The result of a partition's last start on this node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Running,
    Failed,
    /// It failed, and the runner must forget a state that it has in memory.
    Discarded,
}

/// The partitions that have tried to start under their current claim.
#[derive(Default)]
pub(super) struct Starts(Mutex<HashMap<u32, Start>>);

impl Starts {
    pub(super) fn set(&self, partition: u32, start: Start) {
        let mut starts = self.0.lock();
        let entry = starts.entry(partition).or_insert(start);
        if (*entry, start) != (Start::Discarded, Start::Failed) {
            *entry = start;
        }
    }

    pub(super) fn remove(&self, partition: u32) {
        self.0.lock().remove(&partition);
    }

    pub(super) fn is_discarded(&self, partition: u32) -> bool {
        self.0.lock().get(&partition) == Some(&Start::Discarded)
    }

    /// Returns the reply, if this is a request to discard a state.
    pub(super) fn reply(&self, request: &Term) -> Option<Term> {
        let partition = match request.as_tuple()? {
            [tag, partition] if tag.is_atom(REQUEST) => partition.as_integer()?,
            _ => return None,
        };
        let mut starts = self.0.lock();
        Some(match starts.get_mut(&u32::try_from(partition).ok()?) {
            None => not_owner(None),
            Some(Start::Running) => Term::tuple([Term::atom("error"), Term::atom("running")]),
            Some(start) => {
                *start = Start::Discarded;
                Term::atom("ok")
            }
        })
    }
}

impl Ring {
    /// Deletes the stored state of a partition that fails to start with it. The partition then
    /// starts without a state within about a second. Succeeds also if no state is stored.
    ///
    /// It works on any node, whatever this handle's partition count. `tiebeam discard` does the
    /// same.
    ///
    /// # Cancel safety
    /// Once polled, the state may be deleted even if the future is dropped.
    pub async fn discard_state(&self, partition: u32) -> Result<(), DiscardError> {
        let kv = self.spec.cluster.kv();
        let mut rows = kv
            .list(store::started_key(&self.spec.name, partition))
            .await?;
        rows.extend(kv.list(store::prefix(&self.spec.name, partition)).await?);
        let confirmed = timeout(OWNER_TIMEOUT, self.confirm_down(partition)).await;
        confirmed.unwrap_or(Err(DiscardError::NoOwner))?;
        for row in &rows {
            let is_replaced = store::delete_unchanged(&kv, &row.key, row.revision).await?;
            if is_replaced && store::is_first(row) {
                return Err(DiscardError::Running);
            }
        }
        Ok(())
    }

    async fn confirm_down(&self, partition: u32) -> Result<(), DiscardError> {
        let request = Term::tuple([Term::atom(REQUEST), partition.into()]);
        while self.routing_count().is_some_and(|count| partition < count) {
            let node = self.spec.node();
            let reply = match self.owner(partition) {
                Some(owner) => (node.call_term(&owner.pid, request.clone(), OWNER_TIMEOUT)).await,
                None => Err(CallError::NoProcess),
            };
            if let Ok(reply) = reply {
                let reason = match reply.as_tuple() {
                    Some([_, reason]) => reason,
                    _ if reply.is_atom("ok") => return Ok(()),
                    _ => &reply,
                };
                match reason.as_tuple() {
                    Some([tag, _]) if tag.is_atom("not_owner") => {}
                    _ if reason.is_atom("running") => return Err(DiscardError::Running),
                    _ => return Err(DiscardError::Refused(reason.clone())),
                }
            }
            sleep(RETRY_DELAY).await;
        }
        Ok(())
    }
}

/// Serves `{discard, Id}` in the background. Returns the caller of any other request.
pub(crate) fn serve_discard(spec: &Spec, request: &Term, from: ReplyTo) -> Option<ReplyTo> {
    let id = match request.as_tuple() {
        Some([tag, id]) if tag.is_atom("discard") => id.clone(),
        _ => return Some(from),
    };
    let ring = Ring::new(spec.clone());
    spec.node().runtime().services().spawn(async move {
        let result = match ring.spec.kind {
            SpecKind::Supervisor => discard_child(&ring, id).await,
            _ => discard_partition(&ring, &id).await,
        };
        // The caller may be gone.
        let _ = from.reply_term(match result {
            Ok(reply) => reply,
            Err(reason) => Term::tuple([Term::atom("error"), reason]),
        });
    });
    None
}

async fn discard_partition(ring: &Ring, id: &Term) -> Result<Term, Term> {
    let partition = id.as_integer().and_then(|id| u32::try_from(id).ok());
    let partition = partition.filter(|partition| (*partition as usize) < MAX_SLOTS);
    let partition = partition.ok_or_else(|| Term::atom("no_such_slot"))?;
    match ring.discard_state(partition).await {
        Ok(()) => Ok(Term::atom("ok")),
        Err(DiscardError::Running) => Err(Term::atom("running")),
        Err(DiscardError::NoOwner) => Err(Term::atom("no_owner")),
        Err(DiscardError::Refused(reason)) => Err(reason),
        Err(DiscardError::Store(error)) => Err(error.reason()),
    }
}

async fn discard_child(ring: &Ring, id: Term) -> Result<Term, Term> {
    let id = Name::try_from(id).map_err(|_| Term::atom("not_found"))?;
    let request = Term::tuple([Term::atom(REQUEST), Term::atom("nil")]);
    let reply = ring.call_term(id, request, OWNER_TIMEOUT).await;
    reply.map_err(|error| match error {
        RingError::NoOwner { .. } => Term::atom("no_owner"),
        error => Term::from(error.to_string()),
    })
}
