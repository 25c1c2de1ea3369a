//! Sends starts and terminations to a child's owner, following a failover. See [`Ticket`] for why
//! the former owner never carries them out afterwards.

use std::time::Duration;

use tiebeam_core::dynamic_supervisor::partition::Ticket;
use tiebeam_wire::{Pid, Term};
use tokio::time::Instant;

use super::{ClusterChildError, DynamicSupervisor};
use crate::actor::supervisor::ChildError;
use crate::node::error::CallError;
use crate::placement::failover::is_replaced;
use crate::placement::ring::{Attempts, RingError};
use crate::term::name::Name;
use crate::util::paused_clock::pace;
use crate::util::time::{core_duration, std_duration};

impl DynamicSupervisor {
    pub(super) async fn call_owner(
        &self,
        id: &Name,
        request: Term,
        timeout: Duration,
    ) -> Result<Term, ClusterChildError> {
        let _pace = pace();
        let mut attempts = Attempts::new(&self.ring, id, timeout)?;
        // The error of an attempt that may have taken effect.
        let mut abandoned = None;
        loop {
            let owner = attempts.next_owner().await;
            let owner = owner.map_err(|error| abandoned.take().unwrap_or(error))?;
            let Some((request, expiry)) = self.add_ticket(&attempts, &owner, &request).await?
            else {
                continue;
            };
            match attempts.call(&owner, request, expiry).await {
                Ok(Some(reply)) => return unwrap_answer(reply),
                Ok(None) => {}
                Err(RingError::Call(error)) if is_replaced(&error) => {
                    abandoned = Some(error.into())
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the request to send and when it expires, or `None` if the owner gives no ticket.
    async fn add_ticket(
        &self,
        attempts: &Attempts<'_>,
        owner: &Pid,
        request: &Term,
    ) -> Result<Option<(Term, Instant)>, RingError> {
        let (request, sent) = (request.clone(), Instant::now());
        // A local owner is never abandoned.
        if owner.node == *self.settings.node().name() {
            return Ok(Some((request, sent)));
        }
        let ticket = match attempts
            .call(owner, tagged("ticket", Term::atom("nil")), sent)
            .await
        {
            Ok(Some(reply)) => parse_ticket(&reply).ok_or(RingError::BadRequest(reply))?,
            Err(error @ (RingError::BadRequest(_) | RingError::Call(CallError::Send(_)))) => {
                return Err(error);
            }
            Ok(None) | Err(_) => return Ok(None),
        };
        let [round_trip, remaining] = [sent.elapsed(), attempts.remaining()].map(core_duration);
        let validity = std_duration(Ticket::validity(round_trip, remaining));
        let millis = u32::try_from(validity.as_millis()).unwrap_or(u32::MAX);
        let request = tagged("expiring", Term::tuple([ticket, millis.into(), request]));
        Ok(Some((request, Instant::now() + validity)))
    }
}

pub(super) fn tagged(tag: &'static str, value: Term) -> Term {
    Term::tuple([Term::atom(tag), value])
}

pub(super) fn unwrap_answer(reply: Term) -> Result<Term, ClusterChildError> {
    match reply.as_tuple() {
        Some([tag, reply]) if tag.is_atom("answer") => Ok(reply.clone()),
        _ => Err(ClusterChildError::Child(ChildError::Start(reply))),
    }
}

fn parse_ticket(reply: &Term) -> Option<Term> {
    match unwrap_answer(reply.clone()).ok()?.as_tuple()? {
        [tag, ticket] if tag.is_atom("ticket") => Some(ticket.clone()),
        _ => None,
    }
}
