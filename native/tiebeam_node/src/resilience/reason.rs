//! Classifies the error reasons that other nodes send as terms, as `Tiebeam.Retry.Outage` does.

use tiebeam_wire::Term;

use crate::resilience::Failure;

/// The reason in a reply `{error, Reason}`.
pub(crate) struct Reason<'a>(pub(crate) &'a Term);

impl Reason<'_> {
    fn is_any(&self, atoms: &[&str]) -> bool {
        atoms.iter().any(|atom| self.0.is_atom(atom))
    }

    /// Splits `{Tag, Detail}`.
    fn pair(&self) -> Option<(&str, &Term)> {
        match self.0.as_tuple()? {
            [Term::Atom(tag), detail] => Some((tag.as_str(), detail)),
            _ => None,
        }
    }
}

impl Failure for Reason<'_> {
    fn is_retryable(&self) -> bool {
        match self.pair() {
            Some(("busy" | "noconnection" | "not_founded", _)) => true,
            Some(("draining" | "overloaded" | "full", Term::Binary(_))) => true,
            Some(("full", limit)) => limit.is_atom("outstanding"),
            Some(("bad_handle", cause)) => cause.is_atom("unreachable"),
            Some(_) => false,
            None => self.is_any(&[
                "busy",
                "no_owner",
                "no_quorum",
                "no_worker",
                "noconnection",
                "noproc",
                "overloaded",
                "restoring",
                "unavailable",
            ]),
        }
    }

    fn is_outage(&self) -> bool {
        self.is_retryable()
            || match self.pair() {
                Some(("down", reason)) => !is_rejection(reason),
                Some(("partial", skipped)) => skipped.as_list().is_some(),
                Some(("erpc", cause)) => Reason(cause).is_any(&["noconnection", "timeout"]),
                Some(_) => false,
                None => self.is_any(&[
                    "lost",
                    "not_started",
                    "stopped",
                    "timeout",
                    "unknown",
                    "unreadable",
                ]),
            }
    }
}

/// Whether a Rust server failed a call with this exit reason, and keeps running.
fn is_rejection(reason: &Term) -> bool {
    match reason.as_tuple() {
        Some([tag, Term::Binary(_)]) => Reason(tag).is_any(&["bad_request", "bad_reply"]),
        Some([tag, _, _]) => tag.is_atom("$tiebeam_version"),
        _ => false,
    }
}
