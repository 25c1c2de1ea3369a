//! A partition's events as Elixir terms.

use rustler::{Binary, NifResult, Term};
use tiebeam_core::dynamic_supervisor::partition::{Event, Handoff, Request, Ticket};

use super::store::valid_nodes;
use crate::mirror::{FromTerm, mirror};

mirror! {
    decode Event {
        Timer,
        Request(number, id, request),
        Store(reply),
        Changed(ids),
        Peers(nodes = valid_nodes),
        Forwarded(number, id, is_answered),
        Progress(id),
        StoreProgress,
        Started { id, hands_off },
        RunsElsewhere(id),
        Drained(id, handoff),
        Stopping(id, timeout),
        CastsLeft { id, made_progress },
        Exited(id, exit),
        Suspend,
        Resume,
        Lost,
        Turn,
        Complete(is_complete),
        Release(mode),
    }
}

mirror! {
    decode Request {
        Start(spec),
        Terminate,
        TerminateProcess,
        DiscardState,
        Locate,
        Ticket,
        Expiring(ticket, validity, request),
    }
}

mirror! {
    decode Handoff { State(bytes), Stateless, Failed, Kept, GaveUp, }
}

impl FromTerm for Ticket {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        Ok(Self::from_bytes(&term.decode::<Binary<'_>>()?))
    }
}
