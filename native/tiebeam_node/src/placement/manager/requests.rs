//! Dispatches a manager's messages: admin requests to the reconciler, and the rest to slots.

use tiebeam_core::placement::reconciler::{AdminRequest, Event};
use tiebeam_wire::{Pid, Term};

use super::{Caller, Manager};
use crate::node::process::{Process, ReplyTo, Signal};
use crate::placement::eventual;
use crate::placement::queue::Cast;
use crate::placement::request::{self, SlotRequest, not_owner, tagged_error};

impl Manager {
    /// Handles the mailbox's current contents, so that a release does not overtake earlier casts.
    pub(super) async fn receive_queued(&mut self, process: &mut Process, own: &Pid) {
        for _ in 0..process.entry().mailbox.len() {
            if let Some(event) = process.try_recv().and_then(|signal| self.receive(signal)) {
                self.step(event, own).await;
            }
        }
    }

    pub(super) fn submit_admin_request(
        &mut self,
        request: AdminRequest,
        caller: Option<Caller>,
    ) -> Event {
        let is_final = matches!(caller, Some(Caller::Handle(_))) || self.spec.ends_drained();
        if request == AdminRequest::Drain && is_final {
            self.is_drained = true;
            self.reconciler.end_when_drained();
        } else if !matches!(request, AdminRequest::Pin(_)) {
            // The reconciler may refuse a pin, so that is kept only with its reply.
            let mut participant = self.participant.lock();
            participant.draining &= request != AdminRequest::Cordon(false);
            request.clone().change(&mut participant);
        }
        self.calls += 1;
        let call = self.calls;
        let request = match request {
            // The caller cannot know the node-local token.
            AdminRequest::StepDown(_) if self.spec.is_eventual() => {
                AdminRequest::StepDown(self.registered)
            }
            request => request,
        };
        self.callers.extend(caller.map(|caller| (call, caller)));
        Event::AdminRequest { request, call }
    }

    /// Handles a call `{ring_call, Slot, Key, Request}`, a cast `{ring_cast, Slot, Key, Request}`,
    /// a peer's message about such casts, or an admin request for the reconciler.
    pub(super) fn receive(&mut self, signal: Signal) -> Option<Event> {
        let (tag, request, from) = match signal {
            signal if self.spec.is_eventual() && eventual::is_name_lost(&signal) => {
                let (slot, token) = (0, self.registered);
                return Some(Event::Lost { slot, token });
            }
            Signal::Call(call) => {
                let (request, from) = call.into_parts();
                match self.work.parse_admin_request(&request) {
                    Some(Ok(request)) => {
                        let caller = match request {
                            AdminRequest::Drain => Caller::Drain(from),
                            AdminRequest::Pin(slot) => Caller::Pin(from, slot),
                            _ => Caller::Process(from),
                        };
                        return Some(self.submit_admin_request(request, Some(caller)));
                    }
                    Some(Err(reply)) => {
                        // The caller may be gone.
                        let _ = from.reply_term(reply);
                        return None;
                    }
                    None => {
                        let from = self.work.serve(&self.spec, &request, from)?;
                        ("ring_call", request, Some(from))
                    }
                }
            }
            Signal::Cast(message) => {
                let request = self.casts.receive(message, &self.runners)?;
                ("ring_cast", request, None)
            }
            _ => return None,
        };
        let (from, refusal) = self.forward(tag, request, from)?;
        // The caller may be gone.
        let _ = from.reply_term(refusal);
        None
    }

    /// Forwards a request to its slot. On failure, returns the caller and the error reply.
    fn forward(
        &mut self,
        tag: &str,
        mut request: Term,
        from: Option<ReplyTo>,
    ) -> Option<(ReplyTo, Term)> {
        let Some((slot, key, request)) = open(tag, &mut request) else {
            return Some((from?, tagged_error("bad_request", request)));
        };
        let Some(from) = from else {
            let cast = Cast::new(key, request);
            self.casts.accept(slot, cast, &self.runners);
            return None;
        };
        let runner = self.runners.get(slot as usize);
        let Some(runner) = runner.filter(|_| !self.casts.is_fetching(slot)) else {
            let holder = self.spec.holder(slot);
            let node = holder.map(|holder| Term::from(holder.pid.node));
            return Some((from, not_owner(node)));
        };
        let from = Some(request::Caller::new(from));
        runner.requests.send(SlotRequest { key, request, from });
        None
    }
}

/// Takes the parts out of `{Tag, Slot, Key, Request}`. Any other message is left as it is.
fn open(tag: &str, message: &mut Term) -> Option<(u32, Term, Term)> {
    let Term::Tuple(elements) = message else {
        return None;
    };
    let slot = match elements.as_slice() {
        [kind, Term::Integer(slot), _, _] if kind.is_atom(tag) => u32::try_from(*slot).ok()?,
        _ => return None,
    };
    let [_, _, key, request] = std::mem::take(elements).try_into().ok()?;
    Some((slot, key, request))
}
