//! Requests for a slot. Every call gets a reply, however the slot's runner exits.

use serde::Serialize;
use tiebeam_wire::Term;

use crate::node::process::ReplyTo;
use crate::term::typed;

/// The mark of a call that holds up other requests of a ring.
pub(crate) const CAST_WAITS: &str = "cast_waits";

/// The mark of a handler's call to its own key. It never leaves the node.
pub(crate) const OWN_LANE: &str = "own_lane";

/// The metadata key of a participant that fetches and passes on casts when a partition moves.
pub(crate) const PASSES_CASTS: &str = "passes_casts";

/// The metadata key of a participant that hands off and restores its partitions' states.
pub(crate) const HANDOFF: &str = "handoff";

/// A call or a cast.
pub(crate) struct SlotRequest {
    pub(crate) key: Term,
    /// It may be [deferred](Term::is_deferred) if the work reads typed requests.
    pub(crate) request: Term,
    /// `None` for a cast.
    pub(crate) from: Option<Caller>,
}

impl SlotRequest {
    pub(crate) fn has_mark(&self, mark: &str) -> bool {
        let from = self.from.as_ref().and_then(|caller| caller.from.as_ref());
        from.is_some_and(|from| from.has_mark(mark))
    }

    /// Whether this is a call that holds up other requests, directly or through other calls.
    pub(crate) fn is_marked(&self) -> bool {
        self.has_mark(CAST_WAITS) || self.has_mark(OWN_LANE)
    }
}

/// A caller awaiting a reply. Dropping it sends the caller to the current owner, unless its request
/// was [admitted](Caller::admit).
pub(crate) struct Caller {
    from: Option<ReplyTo>,
    is_admitted: bool,
}

impl Caller {
    pub(crate) fn new(from: ReplyTo) -> Self {
        Self {
            from: Some(from),
            is_admitted: false,
        }
    }

    /// Records that the request may take effect, so that it must not be retried.
    pub(crate) fn admit(&mut self) {
        self.is_admitted = true;
    }

    /// Converts a reply to a term for this caller, or to an error if it cannot be encoded.
    pub(crate) fn encode<R: Serialize>(&self, reply: &R) -> Term {
        let term = match &self.from {
            Some(from) => from.encode(reply),
            None => typed::to_term(reply),
        };
        term.unwrap_or_else(|error| failed(error.to_string()))
    }

    pub(crate) fn reply(mut self, reply: Term) {
        if let Some(from) = self.from.take() {
            // The caller may be gone.
            let _ = from.reply_term(reply);
        }
    }

    /// Replies with backpressure.
    pub(crate) async fn reply_paced(mut self, reply: Term) {
        if let Some(from) = self.from.clone() {
            let _ = from.reply_term_paced(reply).await;
            self.from = None;
        }
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        if let Some(from) = self.from.take() {
            let _ = from.reply_term(match self.is_admitted {
                true => failed("partition stopped while handling the request".to_owned()),
                false => not_owner(None),
            });
        }
    }
}

/// Builds `{error, {not_owner, Node}}`, with the current owner or `nil` if unknown.
pub(crate) fn not_owner(node: Option<Term>) -> Term {
    tagged_error("not_owner", node.unwrap_or_else(|| Term::atom("nil")))
}

/// Builds `{error, {failed, Text}}`.
pub(crate) fn failed(text: String) -> Term {
    tagged_error("failed", Term::from(text))
}

/// Builds `{error, {Tag, Detail}}`.
pub(crate) fn tagged_error(tag: &'static str, detail: Term) -> Term {
    Term::tuple([Term::atom("error"), Term::tuple([Term::atom(tag), detail])])
}
