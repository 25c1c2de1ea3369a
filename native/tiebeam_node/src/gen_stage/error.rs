//! GenStage errors.

use std::fmt;

use tiebeam_wire::Term;

use crate::term::message::DecodeError;
use crate::util::excerpt::Excerpt;

/// Error returned when sending or receiving an event fails.
#[derive(Clone, PartialEq)]
#[non_exhaustive]
pub enum StageError {
    /// The producer exited, or the subscription was cancelled, with this reason.
    Ended(Term),
    /// The event failed to encode. The message identifies the offending part.
    Encode(String),
    /// The event has the wrong type. It counts as handled, and the subscription continues.
    Misfit {
        /// The event.
        event: Term,
        /// The decoding error.
        misfit: DecodeError,
    },
    /// A batch exceeded this node's message size limit, which the text states. Its events are lost,
    /// and the subscription is cancelled.
    Oversized(String),
}

impl fmt::Debug for StageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended(reason) => write!(f, "Ended({reason:?})"),
            Self::Encode(reason) => write!(f, "Encode({reason:?})"),
            Self::Oversized(limit) => write!(f, "Oversized({limit:?})"),
            Self::Misfit { event, misfit } => f
                .debug_struct("Misfit")
                .field("misfit", misfit)
                .field("event", &Excerpt(event))
                .finish(),
        }
    }
}

impl fmt::Display for StageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended(reason) if reason.is_atom("noproc") => {
                f.write_str("no such producer; start it first, and check its name")
            }
            Self::Ended(reason) if reason.is_atom("noconnection") => {
                f.write_str("the producer's node is unreachable")
            }
            Self::Ended(reason) => write!(f, "the stage exited: {reason}"),
            Self::Encode(reason) => write!(f, "failed to encode the event: {reason}"),
            Self::Misfit { event, misfit } => {
                write!(f, "{misfit}, in the event {:?}", Excerpt(event))
            }
            Self::Oversized(limit) => write!(f, "dropped a batch with {limit}; lower max_demand"),
        }
    }
}

impl std::error::Error for StageError {}
