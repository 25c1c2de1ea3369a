//! A server's value, which its owner can read or drop between two callbacks.

use tiebeam_wire::Term;

use crate::node::gen_server::GenServer;
use crate::node::runtime::may_block;
use crate::term::message::DecodeError;

/// Builds a server from its state.
pub(crate) type Rebuild<S> = Box<dyn Fn(&Term) -> Result<S, DecodeError> + Send + Sync>;

/// Each callback holds its lock.
pub(super) struct Value<S> {
    /// `None` while it is parked, and after its process has exited.
    pub(super) server: Option<S>,
    /// Whether the server has completed its last callback, and has not decided to stop.
    pub(super) is_idle: bool,
    /// The state of a server that was dropped, until its successor's `init` has returned.
    pub(super) parked: Option<Term>,
}

/// A [`Value`] of any type.
pub(crate) trait AnyValue: Send {
    /// Returns the state, unless half a callback may have changed it.
    fn state(&self) -> Option<Term>;

    /// Drops the server, with the tasks that it owns. It is rebuilt from `state`.
    fn park(&mut self, state: Term);

    /// Returns the state that a server has left when its process exited.
    fn take_final_state(&mut self) -> Option<Term>;
}

impl<S: GenServer> AnyValue for Value<S> {
    fn state(&self) -> Option<Term> {
        match &self.server {
            Some(server) if self.is_idle => Some(server.state()),
            _ => self.parked.clone(),
        }
    }

    fn park(&mut self, state: Term) {
        self.parked = Some(state);
        may_block(|| self.server = None);
    }

    fn take_final_state(&mut self) -> Option<Term> {
        if self.server.is_some() {
            may_block(|| self.server = None);
        }
        self.parked.take()
    }
}
