//! Kernel pings for nodes that do not run Tiebeam, or whose cluster server is unresponsive.
//!
//! The request is the one that `net_adm:ping/1` sends, but asynchronous:
//! `{'$gen_call', {Pid, Ref}, {is_auth, node()}}` to `net_kernel`, which replies `{Ref, yes}`.
//! Source: `gen:call/4`, `net_kernel`. Until the reply arrives, the remote cluster server is
//! monitored to detect whether it exists.

use std::collections::VecDeque;

use tiebeam_core::{Event, NodeName};
use tiebeam_wire::control::Control;
use tiebeam_wire::{Atom, Reference, Term};

use crate::node::process::{Destination, Process};
use crate::node::router::NotSent;

/// Maximum number of outstanding pings. The core sends a few per period, so at the limit the oldest
/// is minutes old. A reply to an evicted ping is dropped.
pub(super) const MAX_OBSERVATIONS: usize = 1024;

/// Outstanding pings, oldest first.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Observations(VecDeque<Observation>);

#[derive(Debug)]
struct Observation {
    reference: Reference,
    monitor: Reference,
    node: NodeName,
    probe: u64,
}

impl Observations {
    /// Pings a node's kernel over the existing connection. `registered` is the name of its cluster
    /// server.
    pub(in crate::cluster) fn ping(
        &mut self,
        node: NodeName,
        registered: &Atom,
        probe: u64,
        process: &Process,
    ) -> Result<(), NotSent> {
        let router = process.node().router();
        let Ok(peer) = Atom::new(node.as_str()) else {
            return Err(NotSent::NoConnection);
        };
        let reference = router.make_reference();
        let from = Term::tuple([Term::from(process.pid()), Term::from(&reference)]);
        let request = Term::tuple([Term::atom("is_auth"), Term::from(router.name().clone())]);
        let control = Control::RegSend {
            from: process.pid().clone(),
            name: Atom::of("net_kernel"),
        };
        let call = Term::tuple([Term::atom("$gen_call"), from, request]);
        router.send_if_connected(process.entry(), &peer, control, Some(call))?;
        let monitor = process.monitor(Destination::Name {
            name: registered.clone(),
            node: peer,
        });
        if self.0.len() == MAX_OBSERVATIONS
            && let Some(oldest) = self.0.pop_front()
        {
            process.demonitor(&oldest.monitor);
        }
        self.0.push_back(Observation {
            reference,
            monitor,
            node,
            probe,
        });
        Ok(())
    }

    /// Converts a `DOWN` signal to an event. Returns `None` unless the monitor belongs to a ping
    /// and the reason is `noproc`.
    pub(in crate::cluster) fn on_down(&self, monitor: &Reference, reason: &Term) -> Option<Event> {
        let ping = self.0.iter().find(|ping| ping.monitor == *monitor)?;
        let node = ping.node.clone();
        reason
            .is_atom("noproc")
            .then_some(Event::NoProcess { node })
    }

    /// Converts `{Ref, Reply}` to an event. Returns `None` if no such ping is outstanding.
    pub(in crate::cluster) fn on_reply(
        &mut self,
        reference: &Reference,
        process: &Process,
    ) -> Option<Event> {
        let at = self
            .0
            .iter()
            .position(|ping| ping.reference == *reference)?;
        let Observation {
            monitor,
            node,
            probe,
            ..
        } = self.0.remove(at)?;
        process.demonitor(&monitor);
        Some(Event::Observed { node, probe })
    }

    /// Drops the pings to a disconnected node, whose replies can no longer arrive.
    pub(super) fn forget(&mut self, node: &NodeName) {
        self.0.retain(|ping| ping.node != *node);
    }
}
