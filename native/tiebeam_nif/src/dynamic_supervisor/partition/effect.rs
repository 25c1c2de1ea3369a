//! A partition's effects as Elixir terms.

use rustler::{Encoder, Env, NifResult, Term};
use tiebeam_core::dynamic_supervisor::MAX_PENDING;
use tiebeam_core::dynamic_supervisor::partition::{DropCause, Effect, Notice, Reply, Ticket};

use crate::mirror::{ToTerm, mirror};
use crate::terms::binary;

mirror! {
    encode Effect {
        Store(request),
        Start { id, spec, state, await_ready },
        Register(id),
        Drain(id, mode),
        Forward(number, id),
        ReadPeers,
        Admit(id),
        WarnLinks(id),
        Stop(id),
        Kill(id),
        Reply(number, id, reply),
        Notify(id, notice),
        Suspend, Resume, Relocate, Decline, Movable, Detach, Exit,
        RequestTurn(children),
        EndTurn,
        Stalled(total),
    }
}

mirror! {
    encode Reply {
        AlreadyStarted(spec),
        AlreadyPresent(spec),
        Busy + MAX_PENDING,
        Ticket(ticket),
        Started, NotStarted, Terminated, Discarded, InUse, Running, Restarting, NotFound, Rejected,
        NotOwner, Unknown, Forwarded,
    }
}

mirror! {
    encode Notice {
        Failing(failures),
        Unreadable(failures),
        StateDropped(cause),
        Recovered, Relocating, GaveUp, TemporaryEnded, NotDeleted, CrashedWithState, StateMissing,
        StateConsumed, ShutdownCutShort, MovePostponed, MovedWithoutState, StartedWithoutState,
        CopyStopped, CastsDropped,
    }
}

mirror! {
    encode DropCause {
        HandoffFailed, TooLarge, Busy, StoreFull, NotStored, StartFailed, Conflict, Interrupted,
        Lost,
    }
}

impl ToTerm for Ticket {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        Ok(binary(env, &self.to_bytes()).encode(env))
    }
}
