//! The errors of stages.

use std::fmt;

use tiebeam_wire::Term;

use crate::term::message::Misfit;

/// The reason why an event was not sent or received.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum StageError {
    /// The producer has ended, or the subscription was cancelled, for this reason.
    Ended(Term),
    /// The event cannot be sent; the text says which part.
    Encode(String),
    /// An event of another type came. It counts as handled, and the next one follows.
    Misfit {
        /// The event.
        event: Term,
        /// The reason why it cannot be read.
        misfit: Misfit,
    },
}

impl fmt::Display for StageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ended(reason) if reason.is_atom("noproc") => {
                f.write_str("there is no such producer: start it first, and compare its name")
            }
            Self::Ended(reason) if reason.is_atom("noconnection") => {
                f.write_str("the node of the producer cannot be reached")
            }
            Self::Ended(reason) => write!(f, "the stage has ended: {reason}"),
            Self::Encode(reason) => write!(f, "the event cannot be sent: {reason}"),
            Self::Misfit { event, misfit } => {
                write!(f, "the event {event} is not of the expected type: {misfit}")
            }
        }
    }
}

impl std::error::Error for StageError {}
