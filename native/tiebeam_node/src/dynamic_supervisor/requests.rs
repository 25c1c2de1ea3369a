//! Converts between the terms of a partition's callers and its requests and replies. The terms are
//! those of `Tiebeam.DynamicSupervisor`.

use std::collections::{BTreeMap, HashMap};

use tiebeam_core::Duration;
use tiebeam_core::dynamic_supervisor::MAX_PENDING;
use tiebeam_core::dynamic_supervisor::partition::{
    ChildId, Event, Reply, Request, RequestId, Ticket,
};
use tiebeam_core::placement::partition;
use tiebeam_wire::{Map, Pid, Term};

use super::child::Child;
use super::instance::{Instance, check_argument};
use super::owner::tagged;
use super::{Factory, PARTITIONS};
use crate::node::runtime::Work;
use crate::placement::gate;
use crate::placement::request::{Caller, SlotRequest, not_owner, tagged_error};
use crate::term::name::Name;
use crate::term::typed;

type Factories = BTreeMap<String, Factory>;

/// The callers that await a partition's reply, by child.
#[derive(Default)]
pub(super) struct Requests {
    pending: HashMap<ChildId, Pending>,
    last_id: RequestId,
}

#[derive(Default)]
struct Pending {
    /// Each with its request, without the ticket.
    callers: HashMap<RequestId, (Caller, Term)>,
    /// The tasks that pass requests to previous owners.
    forwards: HashMap<RequestId, Work<()>>,
    /// The child's latest process. A short job may exit before it is stored.
    started: Option<Pid>,
}

impl Requests {
    /// Converts a request to an event, unless it gets an immediate reply.
    pub(super) fn accept(
        &mut self,
        slot: u32,
        request: SlotRequest,
        instances: &HashMap<ChildId, Instance>,
        factories: &Factories,
    ) -> Option<Event> {
        let mut caller = request.from?;
        let term = request.request;
        let plain = parse_expiring(&term)
            .map_or(&term, |(_, _, inner)| inner)
            .clone();
        match parse(slot, request.key, term, instances, factories) {
            Ok((id, request)) => {
                caller.admit();
                self.last_id += 1;
                let pending = self.pending.entry(id.clone()).or_default();
                pending.callers.insert(self.last_id, (caller, plain));
                Some(Event::Request(self.last_id, id, request))
            }
            Err(error) => {
                caller.reply(wrap(error));
                None
            }
        }
    }

    /// Runs the task that `start` returns for a request's term, until the request has its reply.
    pub(super) fn forward(
        &mut self,
        request: RequestId,
        id: &ChildId,
        start: impl FnOnce(Term) -> Work<()>,
    ) {
        if let Some(pending) = self.pending.get_mut(id)
            && let Some((_, term)) = pending.callers.get(&request)
        {
            pending.forwards.insert(request, start(term.clone()));
        }
    }

    pub(super) fn record_start(&mut self, id: &ChildId, pid: &Pid) {
        if let Some(pending) = self.pending.get_mut(id) {
            pending.started = Some(pid.clone());
        }
    }

    /// Sends a reply, given the child's live process, and the reason for a failure or the answer of
    /// a previous owner.
    pub(super) fn reply(
        &mut self,
        request: RequestId,
        id: &ChildId,
        reply: &Reply,
        running: Option<&Pid>,
        reason: Option<&Term>,
    ) {
        let pid = match reply {
            Reply::Started => self
                .pending
                .get(id)
                .and_then(|pending| pending.started.as_ref()),
            _ => running,
        };
        let reply = encode(reply, pid, reason).map_or_else(|| not_owner(None), wrap);
        if let Some(caller) = self.take(request, id) {
            caller.reply(reply);
        }
    }

    pub(super) fn take(&mut self, request: RequestId, id: &ChildId) -> Option<Caller> {
        let pending = self.pending.get_mut(id)?;
        pending.forwards.remove(&request);
        let caller = pending.callers.remove(&request).map(|(caller, _)| caller);
        if pending.callers.is_empty() {
            self.pending.remove(id);
        }
        caller
    }
}

fn parse(
    slot: u32,
    key: Term,
    term: Term,
    instances: &HashMap<ChildId, Instance>,
    factories: &Factories,
) -> Result<(ChildId, Request), Term> {
    let id = Name::try_from(key).ok().map(|id| id.bytes().clone());
    let id = id.filter(|id| partition(id, PARTITIONS) == slot);
    let Some(id) = id else {
        return Err(tagged_error("bad_request", term));
    };
    let current = instances.get(&id).map(|instance| instance.server().pid());
    let request = match parse_expiring(&term) {
        Some((ticket, validity, inner)) => Request::Expiring(
            ticket,
            validity,
            Box::new(parse_plain(inner, current, factories)?),
        ),
        None => parse_plain(&term, current, factories)?,
    };
    Ok((id, request))
}

/// Parses `{expiring, {Ticket, Milliseconds, Request}}`.
fn parse_expiring(term: &Term) -> Option<(Ticket, Duration, &Term)> {
    match term.as_tuple()? {
        [tag, fields] if tag.is_atom("expiring") => {
            let [ticket, millis, request] = fields.as_tuple()? else {
                return None;
            };
            let validity = Duration::from_millis(millis.as_integer()?.try_into().ok()?);
            Some((Ticket::from_bytes(ticket.as_binary()?), validity, request))
        }
        _ => None,
    }
}

/// Parses a request for the child whose process is `current`.
fn parse_plain(term: &Term, current: Option<&Pid>, factories: &Factories) -> Result<Request, Term> {
    let Some([Term::Atom(tag), argument]) = term.as_tuple() else {
        return Err(tagged_error("bad_request", term.clone()));
    };
    Ok(match (tag.as_str(), argument) {
        ("start_child", child) => {
            let invalid = |reason: typed::Error| error(Term::from(reason.to_string()));
            let child: Child = typed::from_term(child).map_err(invalid)?;
            if let Some((name, argument)) = child.factory().filter(|_| current.is_none())
                && let Some(factory) = factories.get(name)
            {
                check_argument(factory, argument).map_err(error)?;
            }
            Request::Start(child.to_spec().map_err(invalid)?)
        }
        ("terminate_child", any) if any.is_atom("nil") => Request::Terminate,
        ("terminate_child", Term::Pid(pid)) if current.is_none_or(|current| current == pid) => {
            Request::TerminateProcess
        }
        ("terminate_child", _) => return Err(error(Term::atom("not_found"))),
        ("discard_state", _) => Request::DiscardState,
        ("locate", _) => Request::Locate,
        ("ticket", _) => Request::Ticket,
        _ => return Err(tagged_error("bad_request", term.clone())),
    })
}

/// Returns `None` if the caller should retry, as it does if the process has just exited.
fn encode(reply: &Reply, pid: Option<&Pid>, reason: Option<&Term>) -> Option<Term> {
    let ok = Term::atom("ok");
    Some(match reply {
        Reply::NotOwner => return None,
        Reply::NotStarted if reason == Some(&gate::killed()) => return None,
        Reply::NotStarted | Reply::Rejected => error(reason?.clone()),
        Reply::Started => Term::tuple([ok, pid?.into()]),
        Reply::AlreadyStarted(_) => tagged_error("already_started", pid?.into()),
        Reply::AlreadyPresent(_) => error(Term::atom("already_present")),
        Reply::Terminated | Reply::Discarded => ok,
        Reply::InUse => error(Term::atom("running")),
        Reply::Forwarded => reason?.clone(),
        Reply::Running => Term::tuple([ok, pid?.into(), gate::publish(Map::new(), pid?)]),
        Reply::Restarting => Term::atom("restarting"),
        Reply::NotFound => error(Term::atom("not_found")),
        Reply::Ticket(ticket) => tagged("ticket", Term::binary(&ticket.to_bytes()[..])),
        Reply::Busy => tagged_error("busy", Term::from(MAX_PENDING as u64)),
        Reply::Unknown => error(Term::atom("unknown")),
    })
}

/// Distinguishes a partition's reply from a ring error.
fn wrap(reply: Term) -> Term {
    tagged("answer", reply)
}

fn error(reason: Term) -> Term {
    tagged("error", reason)
}
